//! Keeps `ROW_COUNT()` true, although the proxy sends statements of its own between the client's.

use accede_proxy_wire::mysql::Error;
use accede_rm_agent::proxied::mysql::{mentions_row_count, with_row_count};

/// What the proxy knows of the value that `ROW_COUNT()` must return.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum RowCount {
    /// The latest statement was simply relayed.
    #[default]
    Untracked,
    /// The server still has this count of an ordinary write.
    Current(i64),
    /// The proxy has sent other statements since the ordinary write with this count.
    Overwritten(i64),
    /// The agent has run the latest statement.
    Lost,
}

impl RowCount {
    /// Precedes a statement of the proxy's own.
    pub(super) fn overwrite(&mut self) {
        if let Self::Current(count) = *self {
            *self = Self::Overwritten(count);
        }
    }

    /// The text to run instead of the client's, if that would get a wrong count.
    pub(super) fn substitute(self, sql: &[u8]) -> Result<Option<String>, Error> {
        let count = match self {
            Self::Untracked | Self::Current(_) => return Ok(None),
            _ if !mentions_row_count(sql) => return Ok(None),
            Self::Overwritten(count) => Some(count),
            Self::Lost => None,
        };
        match count.and_then(|count| with_row_count(str::from_utf8(sql).ok()?, count)) {
            Some(text) => Ok((text.as_bytes() != sql).then_some(text)),
            None => Err(Error::unsupported(
                "ROW_COUNT() would count the rows of the proxy's own statements; use the row count \
                 that the driver reports",
            )),
        }
    }
}
