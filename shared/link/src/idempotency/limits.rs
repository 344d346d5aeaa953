//! The limits of requests with an `Idempotency-Key`.

/// Maximum size of an `Idempotency-Key`, in bytes.
pub const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;

/// Maximum body size of a request with an `Idempotency-Key`, and of a response that is buffered
/// until the commit, in bytes.
pub const MAX_IDEMPOTENT_BODY_BYTES: usize = 4 * 1024 * 1024;
