//! Seeded mutations of byte strings.

use crate::Random;

/// Boundary values, which are likely to expose bugs in lengths and counts.
const EDGES: [u8; 8] = [0, 1, 0x7f, 0x80, 0x81, 0xfe, 0xff, 0x40];

/// Returns `bytes` with one to four mutations. Splices copy from `other`.
#[must_use]
pub fn mutate(random: &mut Random, bytes: &[u8], other: &[u8]) -> Vec<u8> {
    let mut out = bytes.to_vec();
    for _ in 0..=random.below(4) {
        damage(random, &mut out, other);
    }
    out
}

fn damage(random: &mut Random, out: &mut Vec<u8>, other: &[u8]) {
    let at = random.below(out.len());
    let span = at..out.len().min(at + random.below(64));
    match random.below(8) {
        // Remove the end, or a span in the middle.
        0 => out.truncate(at),
        1 => drop(out.drain(span)),
        // Splice in part of the other input: its tail as the new end, or a span in the middle.
        2 => {
            out.truncate(at);
            out.extend_from_slice(&other[random.below(other.len())..]);
        }
        3 => {
            let from = random.below(other.len());
            let piece = &other[from..other.len().min(from + random.below(64))];
            drop(out.splice(at..at, piece.iter().copied()));
        }
        // Duplicate a span.
        4 => {
            let piece = out[span.clone()].to_vec();
            drop(out.splice(span.start..span.start, piece));
        }
        // Write a boundary value to one byte, as for a length or tag, or sometimes to eight bytes.
        5 => {
            let edge = EDGES[random.below(EDGES.len())];
            let count = if random.below(4) == 0 { 8 } else { 1 };
            out.iter_mut().skip(at).take(count).for_each(|b| *b = edge);
        }
        // Increment or decrement a byte.
        6 => {
            if let Some(byte) = out.get_mut(at) {
                *byte = byte.wrapping_add(if random.below(2) == 0 { 1 } else { 0xff });
            }
        }
        _ => {
            if let Some(byte) = out.get_mut(at) {
                *byte ^= 1 << random.below(8);
            }
        }
    }
}
