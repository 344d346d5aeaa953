//! PostgreSQL's error message, from the server or from the proxy.

use std::fmt;

use bytes::{Bytes, BytesMut};

use crate::postgres::{
    codes,
    message::{self, backend},
};

/// The body of an ErrorResponse. An error from the server reaches the client unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorResponse(Bytes);

impl ErrorResponse {
    /// An error of the proxy, after which the connection remains usable.
    #[must_use]
    pub fn new(code: &str, message: &str) -> Self {
        Self::own("ERROR", code, message)
    }

    /// An error of the proxy, after which it closes the connection.
    #[must_use]
    pub fn fatal(code: &str, message: &str) -> Self {
        Self::own("FATAL", code, message)
    }

    fn own(severity: &str, code: &str, message: &str) -> Self {
        let message = message.replace('\0', "");
        Self(format!("S{severity}\0V{severity}\0C{code}\0Maccede: {message}\0\0").into())
    }

    /// Wraps the body of a server's ErrorResponse.
    #[must_use]
    pub fn read(body: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(body))
    }

    /// Returns a fatal error if this notice says that a commit has stopped waiting for the
    /// synchronous standby. PostgreSQL goes on to report success, though a failover would lose the
    /// commit.
    #[must_use]
    pub fn of_unreplicated_commit(notice: &[u8]) -> Option<Self> {
        // The warning has no SQLSTATE of its own, and its text may be translated.
        (field(notice, b'R') == Some("SyncRepWaitForLSN")).then(|| {
            let message = "the commit's wait for the synchronous standby was canceled";
            Self::fatal(codes::CONNECTION_FAILURE, message)
        })
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.0
    }

    /// Returns the field with this type byte, such as `b't'` for the table.
    #[must_use]
    pub fn field(&self, tag: u8) -> Option<&str> {
        field(&self.0, tag)
    }

    /// Returns the SQLSTATE.
    #[must_use]
    pub fn code(&self) -> &str {
        self.field(b'C').unwrap_or_default()
    }

    /// Returns the primary message.
    #[must_use]
    pub fn message(&self) -> &str {
        self.field(b'M').unwrap_or_default()
    }

    /// Whether this error ends the connection.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        // Poolers send only the localized severity field, `S`.
        self.field(b'V').or_else(|| self.field(b'S')) != Some("ERROR")
    }

    /// Moves the error's position in its statement back by this many characters.
    pub(crate) fn moved_back(self, distance: usize) -> Self {
        let position = self.field(b'P').and_then(|text| text.parse::<usize>().ok());
        let Some(position) = position.and_then(|position| position.checked_sub(distance)) else {
            return self;
        };
        let moved = format!("P{position}");
        let fields = self.0.split(|&byte| byte == 0).map(|field| match field {
            [b'P', ..] => moved.as_bytes(),
            _ => field,
        });
        Self(Vec::from_iter(fields).join(&0).into())
    }

    /// Adds a hint, unless the error has one.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        match self.0.strip_suffix(&[0]) {
            Some(fields) if self.field(b'H').is_none() => {
                Self([fields, b"H", hint.as_bytes(), &[0, 0]].concat().into())
            }
            _ => self,
        }
    }

    /// Appends this error to `output` as an ErrorResponse message.
    pub fn write(&self, output: &mut BytesMut) {
        message::write(output, backend::ERROR_RESPONSE, &[&self.0]);
    }
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for ErrorResponse {}

/// Returns the field with this type byte from the body of an error or a notice.
pub(crate) fn field(body: &[u8], tag: u8) -> Option<&str> {
    let mut fields = body.split(|&byte| byte == 0);
    let value = fields.find_map(|field| field.strip_prefix(&[tag]))?;
    std::str::from_utf8(value).ok()
}
