//! The limits that apply to the coordinator and to an agent's relay alike.

/// Longest free-form text, such as a rollback reason, in bytes. Longer text is truncated. It is
/// kept until the transaction is forgotten.
pub const MAX_TEXT_BYTES: usize = 1_024;
/// Number of failed attempts after which a branch is stuck. The backoff adds up to between two and
/// four minutes, unless a participant requests longer delays.
pub const RETRY_BUDGET: u32 = 16;
/// Delay after the first failed attempt, in milliseconds. It doubles with each further failure.
pub const BACKOFF_FIRST_MS: u64 = 100;
/// Longest delay between two attempts, in milliseconds.
pub const BACKOFF_CAP_MS: u64 = 30_000;
