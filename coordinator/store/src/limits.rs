//! Limits that the database server enforces or must allow.

/// How long a statement waits for a lock, in seconds. It is below the client's timeout because a
/// server does not notice that a waiting client has left, so each retry would use up a connection.
pub(crate) const LOCK_TIMEOUT_SECS: u64 = 2;
/// Replaces PostgreSQL's statement timeout, in seconds. A short one would fail a large row forever.
pub(crate) const STATEMENT_TIMEOUT_SECS: u64 = accede_log::rows::limits::MAINTENANCE.as_secs();
/// The lowest `max_allowed_packet`, in bytes. The largest entry fits in it as base64.
pub(crate) const PACKET_BYTES: u64 = 16 * 1024 * 1024;
