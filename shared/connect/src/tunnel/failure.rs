//! Tells sqlx why the tunnel could not reach the server, in the form of the server's own errors.

use std::io::{self, ErrorKind};

use sqlx::{error::DatabaseError, mysql::MySqlDatabaseError};

use crate::Kind;

/// The SQLSTATE with which a client says that it cannot establish a connection.
const POSTGRES_TLS_FAILED: &str = "08001";
const POSTGRES_CONNECTION_FAILED: &str = "08006";
/// sqlx's pools try again after this error, as they do after a refused connection.
const POSTGRES_CANNOT_CONNECT_NOW: &str = "57P03";
/// The numbers that MySQL's own client gives to these failures.
const MYSQL_TLS_FAILED: u16 = 2026;
const MYSQL_CONNECTION_FAILED: u16 = 2003;

const UNREACHABLE: &str = "the server cannot be reached";

pub(super) enum Failure {
    /// The URL's options do not fit the server, so another attempt would fail too.
    Tls(String),
    Unreachable(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Unreachable(error)
    }
}

impl Failure {
    pub(super) fn of_handshake(error: io::Error) -> Self {
        match error.kind() {
            // The first is an error of rustls, and the second an unusable file.
            ErrorKind::InvalidData | ErrorKind::Other => Self::Tls(error.to_string()),
            _ => Self::Unreachable(error),
        }
    }

    pub(super) fn encode(&self, kind: Kind) -> Vec<u8> {
        let (sqlstate, number, message) = match self {
            Self::Tls(why) => (POSTGRES_TLS_FAILED, MYSQL_TLS_FAILED, why.clone()),
            Self::Unreachable(error) => {
                let sqlstate = match error.kind() {
                    ErrorKind::ConnectionRefused => POSTGRES_CANNOT_CONNECT_NOW,
                    _ => POSTGRES_CONNECTION_FAILED,
                };
                let message = format!("{UNREACHABLE}: {error}");
                (sqlstate, MYSQL_CONNECTION_FAILED, message)
            }
        };
        let length = |bytes: usize| u32::try_from(bytes).expect("the message is short");
        match kind {
            Kind::Postgres => {
                let fields = format!("SFATAL\0VFATAL\0C{sqlstate}\0M{message}\0\0");
                let length = length(fields.len() + 4).to_be_bytes();
                [b"E", &length[..], fields.as_bytes()].concat()
            }
            Kind::MySql => {
                let text = format!("#HY000{message}");
                // The fourth byte is the sequence number, which sqlx does not check.
                let header = length(text.len() + 3).to_le_bytes();
                [&header[..], &[0xFF], &number.to_le_bytes(), text.as_bytes()].concat()
            }
        }
    }
}

/// Whether a tunnel has reported that the URL's TLS options do not fit the server.
#[must_use]
pub fn is_tls_failure(error: &dyn DatabaseError) -> bool {
    match error.try_downcast_ref::<MySqlDatabaseError>() {
        Some(error) => error.number() == MYSQL_TLS_FAILED,
        None => error.code().as_deref() == Some(POSTGRES_TLS_FAILED),
    }
}

/// Whether a tunnel has reported that it has no connection to the server, for whatever reason.
#[must_use]
pub fn is_tunnel_failure(error: &dyn DatabaseError) -> bool {
    // The codes would not tell, because PostgreSQL itself sends them too.
    error.message().starts_with(UNREACHABLE) || is_tls_failure(error)
}
