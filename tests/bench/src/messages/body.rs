//! The message body: a timestamp, padded to the size of a small JSON object.

use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::clock;

/// The size of a body in bytes.
pub(super) const BYTES: usize = 200;

/// Builds a body that carries the current time, relative to `start`.
pub(super) fn written(start: Instant) -> Vec<u8> {
    let mut body = vec![b'x'; BYTES];
    let micros = (clock::now() - start).as_micros() as u64;
    body[..8].copy_from_slice(&micros.to_be_bytes());
    body
}

/// How long ago a body was written.
///
/// # Errors
/// Fails if the body is too short to hold a timestamp.
pub(super) fn age(start: Instant, body: &[u8]) -> anyhow::Result<Duration> {
    let micros = body
        .first_chunk()
        .context("received a message that this benchmark did not send")?;
    let written = start + Duration::from_micros(u64::from_be_bytes(*micros));
    Ok(clock::now().saturating_duration_since(written))
}
