//! Reads and writes the frames of messages.

use bytes::{Buf as _, BufMut as _, BytesMut};

use crate::{ErrorResponse, limits, postgres::codes};

/// The type bytes of a client's messages.
#[allow(missing_docs, reason = "named as in PostgreSQL's manual")]
pub mod frontend {
    pub const BIND: u8 = b'B';
    pub const CLOSE: u8 = b'C';
    pub const COPY_DATA: u8 = b'd';
    pub const COPY_DONE: u8 = b'c';
    pub const COPY_FAIL: u8 = b'f';
    pub const DESCRIBE: u8 = b'D';
    pub const EXECUTE: u8 = b'E';
    pub const FLUSH: u8 = b'H';
    pub const FUNCTION_CALL: u8 = b'F';
    pub const PARSE: u8 = b'P';
    pub const PASSWORD: u8 = b'p';
    pub const QUERY: u8 = b'Q';
    pub const SYNC: u8 = b'S';
    pub const TERMINATE: u8 = b'X';
}

/// The type bytes of the server's messages.
#[allow(missing_docs, reason = "named as in PostgreSQL's manual")]
pub mod backend {
    pub const AUTHENTICATION: u8 = b'R';
    pub const BACKEND_KEY_DATA: u8 = b'K';
    pub const BIND_COMPLETE: u8 = b'2';
    pub const CLOSE_COMPLETE: u8 = b'3';
    pub const COMMAND_COMPLETE: u8 = b'C';
    pub const COPY_IN_RESPONSE: u8 = b'G';
    pub const DATA_ROW: u8 = b'D';
    pub const EMPTY_QUERY_RESPONSE: u8 = b'I';
    pub const ERROR_RESPONSE: u8 = b'E';
    pub const NO_DATA: u8 = b'n';
    pub const NOTICE_RESPONSE: u8 = b'N';
    pub const NOTIFICATION_RESPONSE: u8 = b'A';
    pub const PARAMETER_DESCRIPTION: u8 = b't';
    pub const PARAMETER_STATUS: u8 = b'S';
    pub const PARSE_COMPLETE: u8 = b'1';
    pub const PORTAL_SUSPENDED: u8 = b's';
    pub const READY_FOR_QUERY: u8 = b'Z';
    pub const ROW_DESCRIPTION: u8 = b'T';
}

/// The size of a message's type and length.
pub const HEADER_BYTES: usize = 5;

/// The header of a message: its type and length.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    /// The type byte.
    pub tag: u8,
    /// The size of the body.
    pub length: usize,
}

impl Header {
    /// Parses a message's header. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// If the length is impossible.
    pub fn read(input: &[u8]) -> Result<Option<Self>, ErrorResponse> {
        let Some(&[tag, a, b, c, d]) = input.first_chunk() else {
            return Ok(None);
        };
        let declared = u32::from_be_bytes([a, b, c, d]) as usize;
        match declared.checked_sub(4) {
            Some(length) if declared <= i32::MAX as usize => Ok(Some(Self { tag, length })),
            _ => Err(damaged(&format!("its length is {declared} bytes"))),
        }
    }

    /// The size of the whole message.
    #[must_use]
    pub fn size(self) -> usize {
        HEADER_BYTES + self.length
    }

    /// The body, or its first `most` bytes, once they have arrived.
    #[must_use]
    pub fn body(self, input: &[u8], most: usize) -> Option<&[u8]> {
        input.get(HEADER_BYTES..HEADER_BYTES + self.length.min(most))
    }

    /// Checks the type and the length of a message from a client that has logged in.
    pub(crate) fn check_from_client(self) -> Result<(), ErrorResponse> {
        use frontend::*;
        match self.tag {
            QUERY | PARSE | BIND | FUNCTION_CALL | COPY_DATA => {
                self.check_length(limits::MAX_MESSAGE_BYTES)
            }
            CLOSE | DESCRIBE | EXECUTE | FLUSH | SYNC | TERMINATE | COPY_DONE | COPY_FAIL => {
                self.check_length(limits::HEAD_BYTES)
            }
            tag => Err(damaged(&format!("its type is {tag:#04x}"))),
        }
    }

    pub(crate) fn check_length(self, most: usize) -> Result<(), ErrorResponse> {
        if self.length <= most {
            return Ok(());
        }
        let length = self.length;
        Err(damaged(&format!(
            "its length is {length} bytes, above the limit of {most}"
        )))
    }
}

pub(crate) fn damaged(why: &str) -> ErrorResponse {
    let message = format!(
        "invalid message: {why}; check that the client speaks PostgreSQL's protocol version 3"
    );
    ErrorResponse::fatal(codes::PROTOCOL_VIOLATION, &message)
}

/// Appends a message whose body is the concatenation of `parts`.
pub fn write(output: &mut BytesMut, tag: u8, parts: &[&[u8]]) {
    let length = 4 + parts.iter().map(|part| part.len()).sum::<usize>();
    debug_assert!(length <= limits::MAX_MESSAGE_BYTES);
    output.put_u8(tag);
    output.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    for part in parts {
        output.put_slice(part);
    }
}

/// Removes the first message from `input` if all of it has arrived, and returns its type and body.
///
/// # Errors
/// If its length is impossible.
pub fn take(input: &mut BytesMut) -> Result<Option<(u8, BytesMut)>, ErrorResponse> {
    let header = Header::read(input)?.filter(|header| header.size() <= input.len());
    Ok(header.map(|header| {
        input.advance(HEADER_BYTES);
        (header.tag, input.split_to(header.length))
    }))
}

/// Splits off a NUL-terminated string. Without a NUL, all of `body` is the string.
#[must_use]
pub fn string(body: &[u8]) -> (&[u8], &[u8]) {
    match std::ffi::CStr::from_bytes_until_nul(body) {
        Ok(text) => (text.to_bytes(), &body[text.count_bytes() + 1..]),
        Err(_) => (body, &[]),
    }
}

/// The formats and values of the parameters in the end of a Bind message, unless that is truncated.
pub(crate) fn parameter_values(body: &[u8]) -> Option<&[u8]> {
    let (formats, rest) = body.split_first_chunk()?;
    let rest = rest.get(2 * usize::from(u16::from_be_bytes(*formats))..)?;
    let (count, mut rest) = rest.split_first_chunk()?;
    for _ in 0..u16::from_be_bytes(*count) {
        rest = after_value(rest)?;
    }
    Some(&body[..body.len() - rest.len()])
}

/// The end of a Bind message with these values, in which all formats are text.
pub(crate) fn text_parameters(values: &[String]) -> Vec<u8> {
    let count = u16::try_from(values.len()).expect("the proxy's statements have few parameters");
    let mut end = [[0, 0], count.to_be_bytes()].concat();
    for value in values {
        let length = u32::try_from(value.len()).expect("a value comes from one message");
        end.extend(length.to_be_bytes());
        end.extend(value.as_bytes());
    }
    end.extend([0, 0]);
    end
}

/// Skips the first value of a Bind or a DataRow, and its length.
pub(crate) fn after_value(values: &[u8]) -> Option<&[u8]> {
    let (length, rest) = values.split_first_chunk()?;
    rest.get(usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0)..)
}

/// The columns of a DataRow in text format. NULL is read as an empty string.
#[must_use]
pub fn columns(body: &[u8]) -> Vec<String> {
    let mut rest = body.get(2..).unwrap_or_default();
    let next = || {
        let (length, values) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0);
        let value;
        (value, rest) = values.split_at_checked(length)?;
        Some(String::from_utf8_lossy(value).into_owned())
    };
    std::iter::from_fn(next).collect()
}
