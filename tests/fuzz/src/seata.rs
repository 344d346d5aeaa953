//! Fuzzes the frames of Seata clients.

use accede_seata::{Frames, Incoming, names};
use bytes::BytesMut;
use tokio_util::codec::Decoder as _;

/// Checks that the same messages are decoded however the bytes are split, and that any text maps to
/// a valid resource name and valid lock keys.
///
/// # Panics
/// If either property is violated.
pub fn check_seata(input: &[u8]) {
    assert_eq!(read(input, 1), read(input, input.len().max(1)));
    let text = String::from_utf8_lossy(input);
    assert!(names::Resource::of("shop", &text, 128).name.len() <= 128);
    assert!(names::lock_keys(&text).all(|(_, key)| !key.contains([',', ';'])));
}

fn read(input: &[u8], chunk_size: usize) -> Vec<(u32, Incoming)> {
    let (mut frames, mut bytes, mut all) = (
        Frames {
            most_bytes: 4 << 20,
        },
        BytesMut::new(),
        Vec::new(),
    );
    for piece in input.chunks(chunk_size) {
        bytes.extend_from_slice(piece);
        while let Some(read) = frames.decode(&mut bytes).transpose() {
            let Ok(message) = read else { return all };
            all.push(message);
        }
    }
    all
}
