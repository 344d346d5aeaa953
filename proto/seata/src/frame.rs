//! Encodes and decodes Seata frames: a 16-byte header, an unused map and one message.

use std::io;

use bytes::{Buf as _, BufMut as _, BytesMut, TryGetError};
use tokio_util::codec::{Decoder, Encoder};

use crate::{Incoming, Outgoing};

const MAGIC: [u8; 2] = [0xda, 0xda];
const HEAD: usize = 16;
/// The id of Seata's own codec. The other codecs can instantiate any Java class that the sender
/// names.
const CODEC: u8 = 1;

/// The kinds of frames.
const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const ONE_WAY: u8 = 2;
const PING: u8 = 3;
const PONG: u8 = 4;

/// A fatal error on a connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unreadable {
    /// The first bytes are not those of Seata's protocol.
    #[error(
        "it does not speak Seata's protocol; use a client of 1.4.2 or later with transport.protocol=seata"
    )]
    Protocol,
    /// The client is configured for another codec.
    #[error(
        "it uses codec {0} and compressor {1}; set transport.serialization=seata and transport.compressor=none"
    )]
    Codec(u8, u8),
    /// A frame is too large.
    #[error(
        "a frame has {0} bytes, and at most {1} are allowed; change fewer rows in one local transaction"
    )]
    Size(usize, usize),
    /// The message type or branch type is not supported.
    #[error("it sent the {0} type {1}, which is not supported")]
    Type(&'static str, u16),
    /// The lengths in a frame are inconsistent.
    #[error("a frame is damaged")]
    Damaged,
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<TryGetError> for Unreadable {
    fn from(_: TryGetError) -> Self {
        Self::Damaged
    }
}

/// Reads and writes the frames of one connection, each with its id.
#[derive(Clone, Copy, Debug)]
pub struct Frames {
    /// The maximum size of an incoming frame.
    pub most_bytes: usize,
}

impl Decoder for Frames {
    type Item = (u32, Incoming);
    type Error = Unreadable;

    /// Decodes the next frame, without reserving memory for bytes that have not arrived.
    fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Self::Item>, Unreadable> {
        // Accept protocol version 2 too, because such a client falls back to the version 1 of the
        // response.
        if bytes.len() > 2 && !(bytes.starts_with(&MAGIC) && matches!(bytes[2], 1 | 2)) {
            return Err(Unreadable::Protocol);
        }
        let Some(mut head) = bytes.get(3..HEAD) else {
            return Ok(None);
        };
        let (length, start) = (head.get_u32() as usize, usize::from(head.get_u16()));
        let (kind, codec, compressor, id) =
            (head.get_u8(), head.get_u8(), head.get_u8(), head.get_u32());
        if length > self.most_bytes {
            return Err(Unreadable::Size(length, self.most_bytes));
        }
        if !(HEAD..=length).contains(&start) || kind > PING {
            return Err(Unreadable::Damaged);
        }
        if kind != PING && (codec, compressor) != (CODEC, 0) {
            return Err(Unreadable::Codec(codec, compressor));
        }
        if bytes.len() < length {
            return Ok(None);
        }
        let frame = bytes.split_to(length);
        Ok(Some(match kind {
            PING => (id, Incoming::Heartbeat),
            _ => (id, Incoming::read(&frame[start..], kind == ONE_WAY)?),
        }))
    }
}

impl Encoder<(u32, Outgoing)> for Frames {
    type Error = Unreadable;

    fn encode(
        &mut self,
        (id, message): (u32, Outgoing),
        bytes: &mut BytesMut,
    ) -> Result<(), Unreadable> {
        let kind = match message {
            Outgoing::Heartbeat => PONG,
            Outgoing::Order(_) => REQUEST,
            Outgoing::Reply(_) | Outgoing::Merged(_) => RESPONSE,
        };
        let body = message.to_bytes();
        bytes.put_slice(&MAGIC);
        bytes.put_u8(1);
        bytes.put_u32((HEAD + body.len()) as u32);
        bytes.put_u16(HEAD as u16);
        bytes.put_slice(&[kind, CODEC, 0]);
        bytes.put_u32(id);
        bytes.put_slice(&body);
        Ok(())
    }
}
