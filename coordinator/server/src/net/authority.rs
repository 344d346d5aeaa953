//! Replaces a malformed `:authority` in the frames that an HTTP/2 client sends.
//!
//! gRPC for Go sends the path of its target there, such as `a:36790,b:36790`. Go's servers take any
//! value, but the h2 crate resets the stream before we see the request (hyperium/h2#525).
//!
//! HPACK (RFC 7541) is stateful: both sides keep a table of recent fields, and evict them by their
//! decoded length. The replacement has the same decoded length, so the two tables stay in step, and
//! this module needs none. A later reference to the entry finds the replacement.
//!
//! Whatever this module does not understand passes unchanged, for h2 to judge. That includes an
//! authority in a CONTINUATION frame, or with a name from the dynamic table; gRPC sends neither.

use std::{
    borrow::Cow,
    io,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use httlib_huffman::DecoderSpeed;
use http::uri::Authority;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

/// The length (3 bytes), type, flags and stream id (4 bytes) before each frame's payload.
const FRAME_HEADER_BYTES: usize = 9;
/// The largest frame payload. This is HTTP/2's default, which our listeners do not raise, so the h2
/// crate refuses a longer frame.
const MAX_PAYLOAD_BYTES: usize = 16_384;
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The bit in the first byte of an HPACK string that marks it as Huffman-encoded.
const HUFFMAN: u8 = 0x80;

/// Holds back each HEADERS frame until it is complete and checked. It buffers at most one frame and
/// one read.
pub(super) struct AuthorityFilter {
    received: Vec<u8>,
    /// Where the next unchecked frame begins. This is beyond `received` while the rest of a frame
    /// that needs no check is still to come.
    checked: usize,
}

impl AuthorityFilter {
    /// Creates a filter from the first bytes of a connection, `received`, which start with an
    /// HTTP/2 preface of `preface` bytes.
    pub(super) fn new(received: Vec<u8>, preface: usize) -> Self {
        Self {
            received,
            checked: preface,
        }
    }

    pub(super) fn poll_read(
        &mut self,
        source: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            while self.check_frame().is_some() {}
            let available = self.checked.min(self.received.len());
            if available > 0 {
                let bytes = available.min(buffer.remaining());
                buffer.put_slice(&self.received[..bytes]);
                self.received.drain(..bytes);
                self.checked -= bytes;
                return Poll::Ready(Ok(()));
            }
            self.received.reserve(MAX_PAYLOAD_BYTES);
            let read = poll_read_buf(Pin::new(&mut *source), context, &mut self.received);
            if ready!(read)? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Checks the next HTTP/2 frame, and replaces a malformed `:authority` in it. Returns `None` if
    /// more bytes are needed.
    fn check_frame(&mut self) -> Option<()> {
        let frame = self.received.get(self.checked..)?;
        let &[high, middle, low, kind, flags, ..] = frame.first_chunk::<FRAME_HEADER_BYTES>()?;
        let mut length = (usize::from(high) << 16) | (usize::from(middle) << 8) | usize::from(low);
        let start = self.checked + FRAME_HEADER_BYTES;
        if kind == HEADERS && length <= MAX_PAYLOAD_BYTES {
            let payload = self.received.get(start..start + length)?;
            if let Some((old, new)) = replacement(payload, flags) {
                length = length - old.len() + new.len();
                self.received
                    .splice(start + old.start..start + old.end, new);
                self.received[self.checked..][..3]
                    .copy_from_slice(&(length as u64).to_be_bytes()[5..]);
            }
        }
        self.checked = start + length;
        Some(())
    }
}

/// The range of a malformed authority in the payload of a HEADERS frame, and the bytes that replace
/// it.
fn replacement(payload: &[u8], flags: u8) -> Option<(Range<usize>, Vec<u8>)> {
    let (mut at, mut end) = (0, payload.len());
    if flags & PADDED != 0 {
        (at, end) = (1, end.checked_sub(usize::from(*payload.first()?))?);
    }
    if flags & PRIORITY != 0 {
        at += 5;
    }
    let mut fields = Fields {
        bytes: &payload[..end],
        at,
    };
    fields.skip_to_authority()?;
    let start = fields.at;
    let value = fields.string()?.decode()?;
    if Authority::try_from(&*value).is_ok() {
        return None;
    }
    Some((start..fields.at, filler(value.len())?))
}

/// Encodes a placeholder host name of this length, to replace a malformed `:authority`. No Huffman
/// code is shorter than that of `a`, so the frame never grows.
fn filler(length: usize) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    httlib_huffman::encode(&vec![b'a'; length], &mut name).ok()?;
    let mut encoded = vec![HUFFMAN | u8::try_from(name.len().min(0x7f)).ok()?];
    if let Some(mut rest) = name.len().checked_sub(0x7f) {
        while rest > 0x7f {
            encoded.push(0x80 | rest.to_le_bytes()[0]);
            rest >>= 7;
        }
        encoded.push(rest.to_le_bytes()[0]);
    }
    encoded.extend(name);
    Some(encoded)
}

/// A cursor in HPACK fields. Its methods return `None` at the end of the bytes.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Fields<'a> {
    /// Advances to the value of the first `:authority` header that is spelled out, rather than a
    /// reference to an HPACK table.
    fn skip_to_authority(&mut self) -> Option<()> {
        loop {
            let (prefix, has_value) = match self.bytes.get(self.at)? {
                0x80.. => (0x7f, false),     // A reference to a table.
                0x40..0x80 => (0x3f, true),  // A field that enters the dynamic table.
                0x20..0x40 => (0x1f, false), // A new size for that table.
                _ => (0x0f, true),           // A field that stays out of it.
            };
            let index = self.integer(prefix)?;
            if !has_value {
                continue;
            }
            let is_authority = match index {
                0 => self.string()?.is_authority(),
                _ => index == AUTHORITY_INDEX,
            };
            if is_authority {
                return Some(());
            }
            self.string()?;
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.at += 1;
        self.bytes.get(self.at - 1).copied()
    }

    /// Reads an HPACK integer. `prefix` masks the bits of the first byte that belong to the number.
    fn integer(&mut self, prefix: u8) -> Option<usize> {
        let mut number = usize::from(self.byte()? & prefix);
        if number < usize::from(prefix) {
            return Some(number);
        }
        // The h2 crate accepts at most four continuation bytes.
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn string(&mut self) -> Option<Literal<'a>> {
        let is_huffman = self.bytes.get(self.at)? & HUFFMAN != 0;
        let length = self.integer(0x7f)?;
        let bytes = self.bytes.get(self.at..self.at + length)?;
        self.at += length;
        Some(Literal { bytes, is_huffman })
    }
}

/// A header's name or value as HPACK encodes it, with or without Huffman coding.
struct Literal<'a> {
    bytes: &'a [u8],
    is_huffman: bool,
}

impl<'a> Literal<'a> {
    fn decode(&self) -> Option<Cow<'a, [u8]>> {
        if !self.is_huffman {
            return Some(self.bytes.into());
        }
        let mut text = Vec::new();
        httlib_huffman::decode(self.bytes, &mut text, DecoderSpeed::OneBit).ok()?;
        Some(text.into())
    }

    fn is_authority(&self) -> bool {
        const NAME: &[u8] = b":authority";
        // The Huffman code of `:authority` has 8 bytes. Comparing lengths avoids decoding most
        // other names.
        let length = if self.is_huffman { 8 } else { NAME.len() };
        self.bytes.len() == length && self.decode().is_some_and(|name| *name == *NAME)
    }
}
