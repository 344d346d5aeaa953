//! Relays a login. The client authenticates with the server, and the proxy stores no password.

use bytes::BytesMut;

use crate::{
    ErrorResponse,
    postgres::{
        codes,
        message::{self, backend},
        state,
    },
};

const OK: [u8; 4] = 0_u32.to_be_bytes();
const SASL: [u8; 4] = 10_u32.to_be_bytes();

/// How a client has reached the proxy.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// The client's connection is encrypted.
    pub has_tls: bool,
    /// The listener is on loopback or a Unix socket.
    pub is_local: bool,
}

/// A login that the server has not yet finished.
#[derive(Debug)]
pub(crate) struct Login {
    client: Client,
    challenged: bool,
}

impl Login {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            challenged: false,
        }
    }

    /// Forwards one message from the server to the client.
    pub(crate) fn relay(
        &mut self,
        tag: u8,
        body: &[u8],
        output: &mut BytesMut,
    ) -> Result<(), ErrorResponse> {
        match (tag, body.split_first_chunk()) {
            // The server asked for no password. It sees only the proxy's address, so a `trust` rule
            // for that address would admit every client of the proxy.
            (backend::AUTHENTICATION, Some((&OK, _)))
                if !self.challenged && !self.client.is_local =>
            {
                return Err(ErrorResponse::fatal(
                    codes::INVALID_AUTHORIZATION,
                    "the database accepted this login without a password, which the proxy allows \
                     only when it listens on loopback; require a password for the proxy's address \
                     in pg_hba.conf",
                ));
            }
            // Clients abort if they are offered channel binding without TLS.
            (backend::AUTHENTICATION, Some((&SASL, mechanisms))) if !self.client.has_tls => {
                let mechanisms = mechanisms.split_inclusive(|&byte| byte == 0);
                let mut parts = vec![&SASL[..]];
                parts.extend(mechanisms.filter(|name| !name.ends_with(b"-PLUS\0")));
                message::write(output, tag, &parts);
            }
            (backend::ERROR_RESPONSE, _) if is_about_channel_binding(body) => {
                return Err(ErrorResponse::fatal(
                    codes::INVALID_AUTHORIZATION,
                    "SCRAM channel binding failed, because TLS ends at the proxy; connect with \
                     channel_binding=disable, or give the proxy the database's own certificate",
                ));
            }
            _ => message::write(output, tag, &[body]),
        }
        if tag == backend::AUTHENTICATION && body == OK {
            state::announce_proxy(output);
        }
        if let (backend::BACKEND_KEY_DATA, Some(pid)) = (tag, body.first_chunk()) {
            state::announce_pid(output, u32::from_be_bytes(*pid));
        }
        self.challenged |= tag == backend::AUTHENTICATION;
        Ok(())
    }
}

fn is_about_channel_binding(error: &[u8]) -> bool {
    let message = crate::postgres::error::field(error, b'M');
    message.is_some_and(|message| message.contains("SCRAM channel binding"))
}
