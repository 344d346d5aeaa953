//! Checks that following a response as a stream, cut anywhere, equals following it packet by packet.

use accede_proxy_wire::mysql::{
    Error, Malformed, Part, Response, Shape, answer::Correction, packet,
};
use bytes::{Bytes, BytesMut};

use super::packets;
use crate::input::Input;

const SHAPES: [Shape; 6] = [
    Shape::Results,
    Shape::Cursor,
    Shape::Prepared,
    Shape::Rows,
    Shape::One,
    Shape::Nothing,
];

/// The first four bytes of an input.
#[derive(Clone, Copy)]
struct Relay {
    shape: Shape,
    deprecates_eof: bool,
    sequence: u8,
    added: u16,
}

impl Relay {
    fn read(input: &mut Input<'_>) -> Self {
        let choice = input.u8();
        Self {
            shape: SHAPES[usize::from(choice & 0x7f) % SHAPES.len()],
            deprecates_eof: choice & 0x80 != 0,
            sequence: input.u8(),
            added: input.u16(),
        }
    }

    /// The response's state and the bytes for the client, if `stream` arrives in such pieces.
    fn scan(mut self, stream: &[u8], piece: usize) -> Result<(String, Vec<u8>), Malformed> {
        let mut response = Response::new(self.shape, self.deprecates_eof);
        let (mut input, mut output) = (Vec::new(), Vec::new());
        for bytes in stream.chunks(piece) {
            input.extend_from_slice(bytes);
            loop {
                let seen = response.scan(&mut input, &mut self.sequence, self.added)?;
                output.extend(input.drain(..seen));
                if !response.is_file_due() {
                    break;
                }
                response.awaits_file = false;
            }
        }
        Ok((format!("{response:?}"), output))
    }

    /// The same for whole packets. Notes the part that each one has.
    fn advance(
        mut self,
        packets: &[Bytes],
        parts: &mut Vec<(Part, Bytes)>,
    ) -> Result<(String, Vec<u8>), Malformed> {
        let (mut response, mut output) = (
            Response::new(self.shape, self.deprecates_eof),
            BytesMut::new(),
        );
        for packet in packets {
            if response.is_done() {
                break;
            }
            let part = response.advance(packet)?;
            response.awaits_file = false;
            response.keep(part, packet.clone(), parts);
            let mut payload = packet.to_vec();
            let at = match part {
                Part::End if !self.deprecates_eof => Some(3),
                Part::Ok | Part::End => Some(after_number(packet, after_number(packet, 1))),
                _ => None,
            };
            if let Some(at) = at {
                let flags = response.status.expect("a result has a status") | self.added;
                payload[at..at + 2].copy_from_slice(&flags.to_le_bytes());
            }
            packet::write(&mut output, &mut self.sequence, &payload);
        }
        Ok((format!("{response:?}"), output.into()))
    }
}

/// The position after the length-encoded integer at `at`.
fn after_number(packet: &[u8], at: usize) -> usize {
    at + match packet[at] {
        0xfc => 3,
        0xfd => 4,
        0xfe => 9,
        _ => 1,
    }
}

/// The sizes of the pieces in which a stream arrives.
const PIECES: [usize; 5] = [1, 3, 7, 29, usize::MAX];

/// Any bytes, which may end in the middle of a frame.
pub(super) fn check_stream(mut input: Input<'_>) {
    let relay = Relay::read(&mut input);
    let whole = relay.scan(input.0, usize::MAX);
    for piece in PIECES {
        assert_eq!(relay.scan(input.0, piece), whole, "in pieces of {piece}");
    }
}

/// Any packets in well-formed frames.
pub(super) fn check_packets(mut input: Input<'_>) {
    let relay = Relay::read(&mut input);
    let packets: Vec<Bytes> = packets(input).collect();
    let (mut stream, mut sequence, mut parts) = (BytesMut::new(), 1, Vec::new());
    for payload in &packets {
        packet::write(&mut stream, &mut sequence, payload);
    }
    let expected = relay.advance(&packets, &mut parts);
    for piece in PIECES {
        assert_eq!(relay.scan(&stream, piece), expected, "in pieces of {piece}");
    }
    let _ = Error::of(&parts);
    for is_binary in [false, true] {
        let correction = Correction {
            added_columns: usize::from(relay.sequence % 3),
            is_binary,
            deprecates_eof: relay.deprecates_eof,
            ..Correction::default()
        };
        let _ = correction.apply(&parts);
    }
}
