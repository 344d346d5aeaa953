//! The server's greeting and the client's login, which the proxy passes on with fewer capabilities.

use super::{Malformed, packet::Fields};
use crate::Scope;

const LONG_PASSWORD: u32 = 1;
const FOUND_ROWS: u32 = 1 << 1;
const PROTOCOL_41: u32 = 1 << 9;
const SSL: u32 = 1 << 11;
const SECURE_CONNECTION: u32 = 1 << 15;
const MULTI_STATEMENTS: u32 = 1 << 16;
const DEPRECATE_EOF: u32 = 1 << 24;

/// The capabilities that the proxy cannot follow: zlib, optional metadata, zstd and query attributes.
const HIDDEN: u32 = 1 << 5 | 1 << 25 | 1 << 26 | 1 << 27;

/// The only one of MariaDB's own capabilities that stays on offer. Drivers need it to recognize
/// JSON and UUID columns.
const EXTENDED_TYPES: u32 = 1 << 3;

/// The length of a request for TLS, which is also the fixed start of a login.
const TLS_REQUEST_BYTES: usize = 32;

/// The server's first packet.
#[derive(Clone, Debug)]
pub struct Greeting {
    /// The packet for the client.
    pub packet: Vec<u8>,
    /// The id by which KILL names the session.
    pub connection_id: u32,
    /// The server offers TLS.
    pub offers_tls: bool,
    /// The server is MariaDB, and not MySQL.
    pub is_mariadb: bool,
    /// The capabilities that the client is shown.
    shown: u32,
    offers_extended_types: bool,
}

impl Greeting {
    /// Reads the greeting. `has_certificate` says whether the proxy can offer TLS.
    ///
    /// # Errors
    /// If the packet is not a greeting of protocol 10.
    pub fn read(packet: &[u8], has_certificate: bool) -> Result<Self, Malformed> {
        let mut fields = Fields(packet);
        if fields.integer(1)? != 10 {
            return Err(Malformed);
        }
        fields.terminated()?;
        let connection_id = fields.u32()?;
        fields.bytes(9)?;
        let at = packet.len() - fields.0.len();
        let (low, _, high) = (fields.u16()?, fields.bytes(3)?, fields.u16()?);
        fields.bytes(7)?;
        let extended = fields.u32()? & EXTENDED_TYPES;
        let offered = u32::from(low) | u32::from(high) << 16;
        let tls = if has_certificate { SSL } else { 0 };
        let shown = (offered & !HIDDEN & !SSL | tls).to_le_bytes();
        let mut packet = packet.to_vec();
        packet[at..at + 2].copy_from_slice(&shown[..2]);
        packet[at + 5..at + 7].copy_from_slice(&shown[2..]);
        packet[at + 14..at + 18].copy_from_slice(&extended.to_le_bytes());
        Ok(Self {
            packet,
            connection_id,
            offers_tls: offered & SSL != 0,
            is_mariadb: offered & LONG_PASSWORD == 0,
            shown: u32::from_le_bytes(shown),
            offers_extended_types: offered & LONG_PASSWORD == 0 && extended != 0,
        })
    }
}

/// What the client and the server have agreed on.
#[derive(Clone, Copy, Debug)]
pub struct Capabilities {
    /// A write's count includes the rows that it finds and does not change.
    pub counts_found_rows: bool,
    /// A text may hold several statements.
    pub has_multi_statements: bool,
    /// Column definitions have MariaDB's additional field.
    pub has_extended_types: bool,
    /// No EOF packet follows definitions, and an OK packet follows rows.
    pub deprecates_eof: bool,
}

/// Whether the client's first packet asks for TLS.
#[must_use]
pub fn asks_for_tls(packet: &[u8]) -> bool {
    packet.len() == TLS_REQUEST_BYTES && Fields(packet).u32().is_ok_and(|flags| flags & SSL != 0)
}

/// The client's response to the greeting.
#[derive(Clone, Debug)]
pub struct Login {
    packet: Vec<u8>,
    /// What it asks for.
    pub capabilities: Capabilities,
    /// It contains a password or a proof of one.
    pub has_secret: bool,
    /// The user's name, as the server gets it.
    pub user: Vec<u8>,
    /// The scope of the connection while it has no XID.
    pub default_scope: Scope,
}

impl Login {
    /// Reads a login, and prepares it for a server that is reached with or without TLS.
    ///
    /// # Errors
    /// If the packet is not a login of protocol 4.1.
    pub fn read(packet: &[u8], greeting: &Greeting, uses_tls: bool) -> Result<Self, Malformed> {
        let mut fields = Fields(packet);
        let (wanted, _, extended) = (fields.u32()?, fields.bytes(24)?, fields.u32()?);
        if wanted & PROTOCOL_41 == 0 {
            return Err(Malformed);
        }
        let has_extended_types = greeting.offers_extended_types
            && wanted & LONG_PASSWORD == 0
            && extended & EXTENDED_TYPES != 0;
        let extended = if has_extended_types {
            EXTENDED_TYPES
        } else {
            0
        };
        let unoffered = DEPRECATE_EOF & !greeting.shown;
        let flags = wanted & !(HIDDEN | unoffered | SSL) | if uses_tls { SSL } else { 0 };
        let (credentials, default_scope) = without_local_suffix(fields.0);
        let packet = [
            &flags.to_le_bytes(),
            &packet[4..28],
            &extended.to_le_bytes(),
            &credentials,
        ];
        Ok(Self {
            packet: packet.concat(),
            capabilities: Capabilities {
                counts_found_rows: wanted & FOUND_ROWS != 0,
                has_multi_statements: wanted & MULTI_STATEMENTS != 0,
                has_extended_types,
                deprecates_eof: flags & DEPRECATE_EOF != 0,
            },
            has_secret: has_secret(fields.0)?,
            user: Fields(&credentials).terminated()?.to_vec(),
            default_scope,
        })
    }

    /// The packet for the server.
    #[must_use]
    pub fn packet(&self) -> &[u8] {
        &self.packet
    }

    /// The packet that precedes the TLS handshake with the server.
    #[must_use]
    pub fn tls_request(&self) -> &[u8] {
        &self.packet[..TLS_REQUEST_BYTES]
    }
}

/// Removes `~local` from the user's name, with which `packet` starts. That suffix asks for
/// [`Scope::Local`], because MySQL's URLs have no option that all drivers pass on.
#[must_use]
pub fn without_local_suffix(packet: &[u8]) -> (Vec<u8>, Scope) {
    let end = packet.iter().position(|byte| *byte == 0).unwrap_or(0);
    match packet[..end].strip_suffix(b"~local") {
        Some(user) => ([user, &packet[end..]].concat(), Scope::Local),
        None => (packet.to_vec(), Scope::Plain),
    }
}

/// Whether a password or a proof of one follows the user's name, with which `packet` starts.
///
/// # Errors
/// If the packet ends too early.
pub fn has_secret(packet: &[u8]) -> Result<bool, Malformed> {
    let mut fields = Fields(packet);
    fields.terminated()?;
    fields.string().map(is_secret)
}

/// Whether a client's answer to a challenge is more than an empty password.
#[must_use]
pub fn is_secret(answer: &[u8]) -> bool {
    answer.len() > 1
}

/// A login without a password, as a user that does not exist.
#[must_use]
pub fn doomed_login() -> Vec<u8> {
    let flags = (LONG_PASSWORD | PROTOCOL_41 | SECURE_CONNECTION).to_le_bytes();
    let user = b"accede_proxy_client_left\0\0";
    [&flags[..], &[0, 0, 0, 1, 45], &[0; 23], user].concat()
}

/// The greeting by which the proxy lends a session to the agent. It asks for no password.
#[must_use]
pub fn greeting_for_agent() -> Vec<u8> {
    let flags = (LONG_PASSWORD | PROTOCOL_41 | SECURE_CONNECTION).to_le_bytes();
    [&b"\x0a8.0.0\0"[..], &[0; 13], &flags[..2], &[45], &[0; 28]].concat()
}
