//! Escapes untrusted text in the log, so that each event stays on one line and cannot control a
//! terminal.

use std::{fmt, io};

use tracing_subscriber::{
    field::RecordFields,
    fmt::{
        FormatFields,
        format::{DefaultFields, Writer},
    },
};

use crate::escape;

/// Formats the message and the fields of events and spans in the text log.
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut to: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        to.write_str(&escape::line(&text))
    }
}

/// Writes the JSON log to stderr with control characters escaped. Each `write` call receives one
/// whole log event.
pub(crate) struct EscapedJson;

impl io::Write for EscapedJson {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(escape::json(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
