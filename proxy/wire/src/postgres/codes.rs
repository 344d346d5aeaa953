//! The SQLSTATEs of the proxy's own errors on PostgreSQL.
//!
//! The manual's table is generated from these comments. Each cause is one paragraph, followed by a
//! paragraph that starts with `Remedy:`.

/// The proxy has lost the database or cannot reach it, and closes the client's connection. If that
/// happens during a commit, the global transaction rolls back.
///
/// Remedy: connect again, and start a new global transaction.
///
/// In held mode, the proxy has lost the other replica's proxy that has this XID's session.
///
/// Remedy: connect again, and start a new global transaction.
pub const CONNECTION_FAILURE: &str = "08006";

/// A message is malformed, so the proxy closes the connection.
///
/// Remedy: check that the client speaks version 3 of PostgreSQL's protocol.
pub const PROTOCOL_VIOLATION: &str = "08P01";

/// The proxy refuses the statement, for example because AT could not undo its work.
///
/// Remedy: follow the advice in the message.
///
/// A write has lost its XID: it has none, although the connection requires one.
///
/// Remedy: pass the XID to this code, or mark the write as an ordinary write with `local`.
///
/// In AT mode, a write came after its request had responded, so `accede.xid` was `closed`.
///
/// Remedy: finish the write before the response, or move it into a commit hook.
pub const FEATURE_NOT_SUPPORTED: &str = "0A000";

/// The value for `accede.xid` or `accede.reads` is invalid.
///
/// Remedy: correct the value as the message describes.
pub const INVALID_PARAMETER_VALUE: &str = "22023";

/// In XA mode or held mode, a write came after its request had responded, so `accede.xid` was
/// `closed`.
///
/// Remedy: finish the write before the response, or move it into a commit hook.
pub const READ_ONLY_TRANSACTION: &str = "25006";

/// In held mode, the client's role is not the role in the proxy's URL.
///
/// Remedy: use one role for the service and its proxies.
///
/// The proxy requires TLS, and the client has connected without it.
///
/// Remedy: connect with `sslmode=require` or stricter.
///
/// The database has accepted a login without a password, and the proxy listens on an address other
/// than loopback.
///
/// Remedy: require a password for the proxy's address in `pg_hba.conf`.
///
/// SCRAM channel binding has failed, because TLS ends at the proxy.
///
/// Remedy: connect with `channel_binding=disable`, or give the proxy the database's own
/// certificate.
pub const INVALID_AUTHORIZATION: &str = "28000";

/// The global transaction is already decided, or the coordinator does not know it.
///
/// Remedy: roll back the global transaction. Finish all writes before its commit and its timeout.
///
/// The proxy cannot reach the coordinator.
///
/// Remedy: roll back the global transaction, and check the coordinator with `accede status`.
///
/// In AT mode, a wait for a row lock has timed out.
///
/// Remedy: roll back the global transaction.
///
/// A statement's results were sent to the client before its commit failed.
///
/// Remedy: roll back the global transaction. To keep such a statement retryable, run it in a local
/// transaction.
///
/// An earlier error or a lost write has doomed the global transaction.
///
/// Remedy: roll back the global transaction, and look for the earlier error.
///
/// In held mode, the session's connection to the database was lost.
///
/// Remedy: roll back the global transaction.
///
/// In held mode, the session was held for too long.
///
/// Remedy: roll back the global transaction. Shorten it, or raise its timeout and `--max-hold`.
pub const TRANSACTION_ROLLBACK: &str = "40000";

/// In AT mode, a row is locked by a global transaction that is rolling back or blocked.
///
/// Remedy: roll back the local transaction, and repeat it with its reads.
///
/// In AT mode, a row was undone after the local transaction had read it.
///
/// Remedy: roll back the local transaction, and repeat it with its reads.
///
/// In AT mode, a table's definition has just changed.
///
/// Remedy: roll back the local transaction, and repeat it with its reads.
///
/// The coordinator is overloaded, or its leader is changing.
///
/// Remedy: roll back the local transaction, and repeat it with its reads.
///
/// In held or XA mode, a write would overwrite a change that an earlier query did not wait for.
///
/// Remedy: roll back the local transaction, and repeat it with its reads.
///
/// In held or XA mode, a search has waited too long for rows that another transaction hides.
///
/// Remedy: run `accede tx why XID` to see what that one waits for, and retry the global transaction.
///
/// In held mode, PostgreSQL has reported a serialization failure. This error dooms the global
/// transaction if the session must keep its snapshot. The session must keep it once an earlier
/// local transaction has written or, with `--isolation repeatable-read`, has read.
///
/// Remedy: retry the local transaction. If the retry fails with 40000, retry the global
/// transaction.
pub const SERIALIZATION_FAILURE: &str = "40001";

/// In held mode, the transaction is part of a deadlock, in one database or across several. This
/// error dooms the global transaction.
///
/// Remedy: retry the global transaction.
pub const DEADLOCK_DETECTED: &str = "40P01";

/// The proxy cannot read the statement, because it is malformed or, in held mode, uses a `U&`
/// identifier.
///
/// Remedy: correct the statement, and write identifiers without `U&`.
pub const SYNTAX_ERROR: &str = "42601";

/// In held mode, all held sessions have stayed in use for `--lock-wait`. This error dooms the
/// global transaction.
///
/// Remedy: shorten the global transactions, or raise `--max-held-sessions`.
///
/// The proxy already has `--max-connections` clients.
///
/// Remedy: shrink the service's connection pools, or raise that flag.
pub const TOO_MANY_CONNECTIONS: &str = "53300";

/// A branch exceeds a limit, such as 10,000 changed rows.
///
/// Remedy: split the work into several local transactions.
///
/// The global transaction has more branches than `max_branches`, which is 100,000 by default.
///
/// Remedy: put many small writes into one local transaction.
///
/// A statement under an XID has more than 64 MiB of text.
///
/// Remedy: split the statement, or pass its values as parameters.
pub const PROGRAM_LIMIT_EXCEEDED: &str = "54000";

/// In held mode, a session-level advisory lock was released when its global transaction was
/// decided.
///
/// Remedy: unlock inside the global transaction.
///
/// In held mode, the value of `lastval()` or `currval()` is unknown.
///
/// Remedy: read the generated key with `RETURNING`.
pub const NOT_IN_PREREQUISITE_STATE: &str = "55000";

/// In held mode, a statement has waited longer than `--lock-wait` for a lock or an undecided row.
///
/// Remedy: run `accede tx why XID` to see what the transaction waits for.
///
/// In held mode, another connection of the same XID has not ended its local transaction within
/// `--lock-wait`.
///
/// Remedy: commit that local transaction first, or do the work on its connection.
///
/// In held mode, a statement takes an advisory lock while another connection of the same XID owns a
/// session-level advisory lock.
///
/// Remedy: use `pg_advisory_xact_lock`, or take all advisory locks on one connection.
pub const LOCK_NOT_AVAILABLE: &str = "55P03";

/// The client has canceled a statement that was waiting for the coordinator or for a held session.
///
/// Remedy: roll back the local transaction.
pub const QUERY_CANCELED: &str = "57014";

/// The proxy is stopping, and has closed an idle connection.
///
/// Remedy: connect again.
pub const ADMIN_SHUTDOWN: &str = "57P01";

// The manual omits the codes below, which mean the same as on a direct connection.

/// A write has violated a NOT NULL constraint.
pub const NOT_NULL_VIOLATION: &str = "23502";

/// A write has violated a unique constraint.
pub const UNIQUE_VIOLATION: &str = "23505";

/// The statement cannot run at this point of a transaction.
pub const ACTIVE_TRANSACTION: &str = "25001";

/// The statement needs an open transaction.
pub const NO_ACTIVE_TRANSACTION: &str = "25P01";

/// An earlier statement has failed the local transaction.
pub const FAILED_TRANSACTION: &str = "25P02";

/// The savepoint does not exist.
pub const INVALID_SAVEPOINT: &str = "3B001";

/// A prepared statement already has this name.
pub const DUPLICATE_STATEMENT: &str = "42P05";

/// The server has no room, for example for another prepared transaction.
pub const OUT_OF_MEMORY: &str = "53200";

/// Not an error: the notice with which the capture announces a transaction's first changes.
pub const FIRST_CHANGE: &str = "AC000";
