//! Frames and the fields inside them.
//!
//! A frame is a length of three bytes, a sequence number and a payload. A packet goes on in the next
//! frame for as long as its frames are full.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::Malformed;

/// The length of a frame's header.
pub const HEADER_BYTES: usize = 4;

/// The length of a full frame's payload.
pub const FULL_FRAME: usize = 0xff_ffff;

/// The length of the payload that the first header in `input` announces.
#[must_use]
pub fn length(input: &[u8]) -> Option<usize> {
    let &[low, middle, high, _] = input.first_chunk()?;
    Some(usize::from(low) | usize::from(middle) << 8 | usize::from(high) << 16)
}

/// Takes the next frame's sequence number and payload, once all of it has arrived.
pub fn take_frame(input: &mut BytesMut) -> Option<(u8, Bytes)> {
    let length = length(input).filter(|length| input.len() >= HEADER_BYTES + length)?;
    let sequence = input[3];
    input.advance(HEADER_BYTES);
    Some((sequence, input.split_to(length).freeze()))
}

/// Appends one frame, whose payload must fit.
pub fn write_frame(output: &mut BytesMut, sequence: &mut u8, payload: &[u8]) {
    output.put_uint_le(payload.len() as u64, 3);
    output.put_u8(*sequence);
    output.extend_from_slice(payload);
    *sequence = sequence.wrapping_add(1);
}

/// Appends a packet of any length.
pub fn write(output: &mut BytesMut, sequence: &mut u8, payload: &[u8]) {
    for start in (0..=payload.len()).step_by(FULL_FRAME) {
        let end = payload.len().min(start + FULL_FRAME);
        write_frame(output, sequence, &payload[start..end]);
    }
}

/// Appends a length-encoded integer.
pub(super) fn put_number(output: &mut Vec<u8>, number: u64) {
    let (prefix, width): (&[u8], _) = match number {
        0..251 => (&[], 1),
        251..0x1_0000 => (&[0xfc], 2),
        0x1_0000..0x100_0000 => (&[0xfd], 3),
        _ => (&[0xfe], 8),
    };
    output.extend_from_slice(prefix);
    output.put_uint_le(number, width);
}

/// Appends a string with its length.
pub(super) fn put_string(output: &mut Vec<u8>, string: &[u8]) {
    put_number(output, string.len() as u64);
    output.extend_from_slice(string);
}

/// The unread rest of a payload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn bytes(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..count).ok_or(Malformed)
    }

    /// A little-endian integer of up to eight bytes.
    pub(super) fn integer(&mut self, width: usize) -> Result<u64, Malformed> {
        Ok(self.bytes(width)?.get_uint_le(width))
    }

    pub(super) fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(self.bytes(2)?.get_u16_le())
    }

    pub(super) fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(self.bytes(4)?.get_u32_le())
    }

    /// A length-encoded integer.
    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        match self.integer(1)? {
            0xfb | 0xff => Err(Malformed),
            0xfc => self.integer(2),
            0xfd => self.integer(3),
            0xfe => self.integer(8),
            small => Ok(small),
        }
    }

    /// A string with a length-encoded length.
    pub(super) fn string(&mut self) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(self.number()?).map_err(|_| Malformed)?;
        self.bytes(length)
    }

    /// A string that ends with a zero byte.
    pub(super) fn terminated(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.0.iter().position(|&byte| byte == 0).ok_or(Malformed)?;
        Ok(&self.bytes(length + 1)?[..length])
    }

    /// A value of a text row; `None` for NULL.
    pub(super) fn text_value(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.0.first() {
            Some(0xfb) => self.bytes(1).map(|_| None),
            _ => self.string().map(Some),
        }
    }

    /// A value of the binary protocol as it is written, including its length if its type has one.
    pub(super) fn binary_value(&mut self, kind: u8) -> Result<&'a [u8], Malformed> {
        let width = match kind {
            0x06 => 0,
            0x01 => 1,
            0x02 | 0x0d => 2,
            0x03 | 0x04 | 0x09 => 4,
            0x05 | 0x08 => 8,
            _ => {
                let mut ahead = *self;
                ahead.string()?;
                self.0.len() - ahead.0.len()
            }
        };
        self.bytes(width)
    }
}

/// Whether a bit of a NULL bitmap is set.
pub(super) fn is_set(bitmap: &[u8], bit: usize) -> bool {
    bitmap[bit / 8] >> (bit % 8) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_that_fills_its_frames_ends_with_an_empty_one() {
        let (mut output, mut sequence) = (BytesMut::new(), 255);
        write(&mut output, &mut sequence, &vec![7; FULL_FRAME]);
        let frames = std::iter::from_fn(|| take_frame(&mut output));
        let frames: Vec<_> = frames
            .map(|(number, frame)| (number, frame.len()))
            .collect();
        assert_eq!(frames, [(255, FULL_FRAME), (0, 0)]);
    }

    #[test]
    fn numbers_of_each_width_are_read_as_they_were_written() {
        for number in [
            0,
            250,
            251,
            0xffff,
            0x1_0000,
            0xff_ffff,
            0x100_0000,
            u64::MAX,
        ] {
            let mut output = Vec::new();
            put_number(&mut output, number);
            assert_eq!(Fields(&output).number(), Ok(number));
            assert_eq!(Fields(&output[..output.len() - 1]).number(), Err(Malformed));
        }
    }
}
