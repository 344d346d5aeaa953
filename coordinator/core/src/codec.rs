//! The binary encoding of command batches in the log and of the records in a snapshot.
//!
//! A batch consists of a version byte, the leader's timestamp and wall-clock time, the command
//! count and the commands. A command is a tag byte followed by its fields in declaration order.
//! Numbers that are usually small are varints (LEB128, shortest form only), random numbers are 8
//! bytes little-endian, and strings and keys have a varint length prefix. Tags and versions are
//! never reused, so old logs stay readable.

mod command;
mod id;
mod keyed;
mod lock;
mod message;
mod named_lock;
mod request;
mod saga;
mod tag;
#[cfg(test)]
mod tests;
mod wire;

use alloc::vec::Vec;
use core::fmt;

use crate::{
    command::Command,
    id::{Timestamp, WallTime},
};

// Snapshots reuse these encoders and decoders.
pub(crate) use self::{
    command::{
        get_command, get_mode, get_problem, get_repair_verb, put_command, put_mode, put_problem,
        put_repair_verb,
    },
    id::{
        get_branch_id, get_process, get_request, get_requester_xid, get_worker, get_xid,
        put_request, put_xid,
    },
    lock::{get_row_lock, put_row_lock},
    message::{get_delivery_settings, put_delivery_settings},
    saga::{get_step, is_acyclic, put_step},
    wire::{Reader, Writer},
};

/// The version that [`encode_batch`] writes.
pub const BATCH_VERSION: u8 = 1;

/// The format level that cluster members compare. Raise it for every new batch or snapshot version,
/// every new tag, and every change in what an entry does. Such a change takes effect only after
/// [`Command::RaiseLevel`].
pub const LEVEL: u32 = 13;

/// The contents of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The leader's timestamp.
    pub at: Timestamp,
    /// The leader's wall-clock time.
    pub wall: WallTime,
    /// The commands, applied in order. All share the log entry's index.
    pub commands: Vec<Command>,
}

/// A decoding failure. The data is damaged or comes from a newer version, so retrying does not
/// help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeError {
    /// The data ends inside a value, or a length exceeds the remaining bytes.
    Truncated,
    /// The value is complete and bytes are left over.
    TrailingBytes {
        /// The number of extra bytes.
        left: usize,
    },
    /// A variable-length number has more than 64 bits or is not in its shortest form.
    BadNumber,
    /// A number is out of range for its field.
    OutOfRange {
        /// The field being decoded.
        what: &'static str,
    },
    /// The data was written by a newer version.
    UnknownVersion {
        /// The kind of data being decoded.
        what: &'static str,
        /// The version that was found.
        version: u8,
    },
    /// A tag that this version does not have.
    UnknownTag {
        /// The kind of data being decoded.
        what: &'static str,
        /// The tag that was found.
        tag: u8,
    },
    /// A string is not valid UTF-8.
    NotText,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated => f.write_str("the data ends in the middle of a value"),
            Self::TrailingBytes { left } => {
                write!(f, "{left} unexpected bytes follow the last value")
            }
            Self::BadNumber => f.write_str("a variable-length number is malformed"),
            Self::OutOfRange { what } => write!(f, "a number is not a valid {what}"),
            Self::UnknownVersion { what, version } => write!(
                f,
                "unsupported {what} version {version}; a newer accede wrote it, so use that \
                 version or a later one"
            ),
            Self::UnknownTag { what, tag } => write!(f, "{tag} is not a known {what}"),
            Self::NotText => f.write_str("a string is not valid UTF-8"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// Encodes one log entry, which [`decode_batch`] reads back unchanged.
#[must_use]
pub fn encode_batch(at: Timestamp, wall: WallTime, commands: &[Command]) -> Vec<u8> {
    let mut writer = Writer::with_capacity(24 + commands.len() * TYPICAL_COMMAND_BYTES);
    writer.u8(BATCH_VERSION);
    writer.varint(at.0);
    writer.varint(wall.0);
    writer.list(commands, put_command);
    writer.into_bytes()
}

/// Decodes the output of [`encode_batch`]. Never panics, and allocates at most a small multiple of
/// the input size.
///
/// # Errors
/// The data is malformed or has an unknown version.
pub fn decode_batch(bytes: &[u8]) -> Result<Batch, DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.u8()?;
    if version != BATCH_VERSION {
        return Err(DecodeError::UnknownVersion {
            what: "command batch",
            version,
        });
    }
    let at = Timestamp(reader.varint()?);
    let wall = WallTime(reader.varint()?);
    let commands = reader.list(get_command)?;
    reader.end()?;
    Ok(Batch { at, wall, commands })
}

/// The buffer space to reserve per command: the size of a registration with one lock.
const TYPICAL_COMMAND_BYTES: usize = 72;
