//! The first packet of a connection, which has no type byte.

use std::borrow::Cow;

use crate::{
    ErrorResponse, Scope, limits,
    postgres::{
        codes,
        message::{damaged, string},
    },
};

const CANCEL: u32 = 80_877_102;
const TLS: u32 = 80_877_103;
const GSS: u32 = 80_877_104;

/// The first byte of a TLS handshake.
pub const HANDSHAKE: u8 = 0x16;

/// Asks a server for TLS.
pub const TLS_REQUEST: [u8; 8] = ((8 << 32) | TLS as u64).to_be_bytes();

/// The request in a startup packet.
#[derive(Debug, PartialEq, Eq)]
pub enum Startup<'a> {
    /// Switch to TLS. Another startup packet follows.
    Tls,
    /// Switch to GSSAPI encryption. Another startup packet follows.
    Gss,
    /// Cancel the running statement of the connection that has this key.
    Cancel(&'a [u8]),
    /// Log in to this database.
    Login(&'a [u8]),
}

/// Returns the size of the packet that starts with these bytes.
///
/// # Errors
/// If it cannot be a startup packet.
pub fn size(start: [u8; 4]) -> Result<usize, ErrorResponse> {
    match u32::from_be_bytes(start) as usize {
        size @ 8..=limits::MAX_STARTUP_BYTES => Ok(size),
        _ if start[0] == HANDSHAKE => Err(unsupported(
            "the client began with TLS, but the proxy has no certificate; start it with \
             --tls-certificate, or remove sslnegotiation=direct",
        )),
        size => Err(damaged(&format!("a startup packet of {size} bytes"))),
    }
}

/// Reads a whole packet.
///
/// # Errors
/// If the proxy cannot serve the client.
pub fn read(packet: &[u8]) -> Result<Startup<'_>, ErrorResponse> {
    let body = packet.get(4..).and_then(<[u8]>::split_first_chunk);
    let (code, body) = body.ok_or_else(|| damaged("the startup packet is too short"))?;
    match u32::from_be_bytes(*code) {
        TLS => Ok(Startup::Tls),
        GSS => Ok(Startup::Gss),
        CANCEL => Ok(Startup::Cancel(body)),
        version if version >> 16 == 3 => login(packet),
        version => Err(damaged(&format!("protocol version {}", version >> 16))),
    }
}

/// The names and values in the packet of a [`Startup::Login`].
pub fn parameters(packet: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = packet.get(8..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (name, after) = string(rest);
        let value;
        (value, rest) = string(after);
        (!name.is_empty()).then_some((name, value))
    })
}

/// Builds the packet that logs in with these parameters.
#[must_use]
pub fn login_packet(parameters: &[(&str, &str)]) -> Vec<u8> {
    let pairs = parameters
        .iter()
        .map(|(name, value)| format!("{name}\0{value}\0"));
    packet(3 << 16, (pairs.collect::<String>() + "\0").as_bytes())
}

/// Builds the packet that cancels the statement of the connection with this key.
#[must_use]
pub fn cancel_packet(key: &[u8]) -> Vec<u8> {
    packet(CANCEL, key)
}

fn packet(code: u32, body: &[u8]) -> Vec<u8> {
    let size = u32::try_from(8 + body.len()).unwrap_or(u32::MAX);
    [&size.to_be_bytes(), &code.to_be_bytes(), body].concat()
}

fn login(packet: &[u8]) -> Result<Startup<'_>, ErrorResponse> {
    let (mut user, mut database): (&[u8], &[u8]) = (b"", b"");
    for (name, value) in parameters(packet) {
        match name {
            b"user" => user = value,
            b"database" => database = value,
            b"replication" if !matches!(value, b"0" | b"false" | b"no" | b"off") => {
                return Err(unsupported(
                    "replication is not supported; connect to the database directly",
                ));
            }
            _ => {}
        }
    }
    xids(packet).try_for_each(check_xid)?;
    Ok(Startup::Login(if database.is_empty() {
        user
    } else {
        database
    }))
}

/// Whether the packet of a [`Startup::Login`] sets `accede.xid` to `required`.
#[must_use]
pub fn requires_xid(packet: &[u8]) -> bool {
    xids(packet).any(|value| value == b"required")
}

/// Whether the connection is in `local` whenever it has no XID.
#[must_use]
pub fn is_local(packet: &[u8]) -> bool {
    xids(packet).any(|value| value == b"local")
}

/// Returns the packet of a [`Startup::Login`] as the server must get it, and the scope of a connection
/// without an XID. The server would take `local` for an XID.
pub(crate) fn for_server(login: &[u8]) -> (Cow<'_, [u8]>, Scope) {
    if !is_local(login) {
        return (login.into(), Scope::Plain);
    }
    let mut body = Vec::new();
    for (name, value) in parameters(login).filter(|(name, _)| *name != b"accede.xid") {
        let value = match name {
            b"options" => without_xid(value),
            _ => value.to_vec(),
        };
        // A pooler behind the proxy may refuse any `options`.
        if name != b"options" || !value.is_empty() {
            body.extend([name, b"\0", &value, b"\0"].concat());
        }
    }
    body.push(0);
    let version = login[4..8]
        .try_into()
        .expect("parameters follow the version");
    (
        packet(u32::from_be_bytes(version), &body).into(),
        Scope::Local,
    )
}

fn without_xid(options: &[u8]) -> Vec<u8> {
    let mut kept: Vec<&[u8]> = Vec::new();
    for word in options.split_inclusive(u8::is_ascii_whitespace) {
        if word.trim_ascii().ends_with(b"accede.xid=local") {
            kept.pop_if(|flag| flag.trim_ascii() == b"-c");
        } else {
            kept.push(word);
        }
    }
    kept.concat()
}

/// The values that a packet gives to `accede.xid`, as a parameter or in `options`.
fn xids(packet: &[u8]) -> impl Iterator<Item = &[u8]> {
    parameters(packet).flat_map(|(name, value)| {
        let options = value.split(u8::is_ascii_whitespace);
        let options = options.filter(move |_| name == b"options");
        let in_options = options.filter_map(|option| {
            let setting = option.strip_prefix(b"-c").or(option.strip_prefix(b"--"));
            setting.unwrap_or(option).strip_prefix(b"accede.xid=")
        });
        in_options.chain((name == b"accede.xid").then_some(value))
    })
}

/// Refuses an XID in the startup packet, because only the server would see it and the proxy would
/// not track it.
fn check_xid(value: &[u8]) -> Result<(), ErrorResponse> {
    match value {
        b"" | b"required" | b"local" => Ok(()),
        _ => Err(unsupported(
            "in the connection string, accede.xid can only be `required` or `local`; send SET \
             accede.xid = '…' after connecting",
        )),
    }
}

fn unsupported(message: &str) -> ErrorResponse {
    ErrorResponse::fatal(codes::FEATURE_NOT_SUPPORTED, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(parameters: &str) -> Vec<u8> {
        [b"\0\0\0\0\0\x03\0\0", parameters.as_bytes()].concat()
    }

    #[test]
    fn database_name_defaults_to_the_user_name() {
        let named = packet("user\0ann\0database\0shop\0\0");
        assert_eq!(read(&named), Ok(Startup::Login(b"shop")));
        assert_eq!(read(&packet("user\0ann\0\0")), Ok(Startup::Login(b"ann")));
        assert_eq!(read(&TLS_REQUEST), Ok(Startup::Tls));
    }

    #[test]
    fn local_does_not_reach_the_server() {
        for (given, expected) in [
            (
                "options\0-c accede.xid=local\0user\0ann\0\0",
                "user\0ann\0\0",
            ),
            ("accede.xid\0local\0user\0ann\0\0", "user\0ann\0\0"),
            (
                "options\0-c accede.xid=local -c a=local\0user\0\0\0",
                "options\0-c a=local\0user\0\0\0",
            ),
        ] {
            let given = packet(given);
            let (sent, scope) = for_server(&given);
            assert_eq!((&sent[4..], scope), (&packet(expected)[4..], Scope::Local));
        }
    }

    #[test]
    fn unsupported_startup_packets_are_refused_with_a_reason() {
        let replication = read(&packet("user\0ann\0replication\0database\0\0")).map(drop);
        for (result, expected) in [
            (replication, "replication is not supported"),
            (
                read(&packet("options\0-c accede.xid=1f\0\0")).map(drop),
                "send SET accede.xid",
            ),
            (size(*b"GET ").map(drop), "protocol version 3"),
            (size([HANDSHAKE, 3, 1, 0]).map(drop), "sslnegotiation"),
        ] {
            let error = result.expect_err(expected);
            assert!(error.is_fatal() && error.message().contains(expected));
        }
    }
}
