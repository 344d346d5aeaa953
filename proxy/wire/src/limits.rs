//! Limits on the memory and the time that one connection can use in the proxy.

use std::time::Duration;

use crate::{ErrorResponse, postgres::codes};

/// The longest message that PostgreSQL itself accepts.
pub const MAX_MESSAGE_BYTES: usize = 1 << 30;

/// The longest statement under an XID, where the whole text is read before it is forwarded. On
/// MySQL and MariaDB, the limit also applies to prepared texts, under `'local'`, and to all statements
/// unless unmarked writes are let through.
pub const MAX_STATEMENT_BYTES: usize = 64 << 20;

/// How much of any other message is read before it is forwarded. The rest is streamed.
pub const HEAD_BYTES: usize = 64 << 10;

/// The longest text of a prepared query that a session keeps. It has room for 65,535 parameters.
pub(crate) const KEPT_QUERY_BYTES: usize = 1 << 20;

/// The longest startup packet that PostgreSQL itself accepts.
pub const MAX_STARTUP_BYTES: usize = 10_000;

/// On PostgreSQL, the proxy stops reading a connection's input while this much output waits for its
/// recipient. XA mode also buffers this much of a response until the commit.
pub const BUFFERED_BYTES: usize = 256 << 10;

/// In AT mode on PostgreSQL, how much of a write's response is buffered until its commit. Beyond
/// that, earlier rows are forwarded, but never the last command tag.
pub const HELD_BYTES: usize = 16 << 20;

/// How many bytes of a transaction's announced row images are kept. The capture sends fewer.
pub(crate) const IMAGE_BYTES: usize = 64 << 10;

/// How many messages may be unanswered before the next one waits.
pub const MAX_UNANSWERED: usize = 2_048;

/// How many prepared statements and portals of a PostgreSQL connection the proxy remembers. Beyond
/// that, it refuses those that are not queries or writes.
pub const MAX_NAMES: usize = 65_536;

/// How long after its deadline the server ends an idle held session. The proxy normally does so
/// first, with a better message.
pub(crate) const SERVER_GRACE: Duration = Duration::from_secs(1);

/// How many of its recurring statements the proxy keeps prepared on a server. They vary with the
/// names of a client's settings, so their number needs a bound.
pub(crate) const MAX_COMMANDS: usize = 100;

/// How many variants of the clients' prepared statements a server keeps for their waiting reads.
pub(crate) const MAX_VARIANTS: usize = 256;

/// How many rows a read can return or aggregate, and still count as small enough to be run twice.
pub(crate) const MAX_EVIDENCE_ROWS: u64 = 1000;

/// How many queries that have not waited a connection in held mode remembers for its next writes, for how
/// long, and the greatest size of each.
pub(crate) const MAX_STALE_READS: usize = 64;
pub(crate) const STALE_READS_KEPT: Duration = Duration::from_secs(10);
pub(crate) const MAX_STALE_READ_BYTES: usize = 16 * 1024;

/// How long such a read can take. The evidence of a slower one may cost more than it saves.
pub(crate) const MAX_EVIDENCE_TIME: Duration = Duration::from_millis(10);

/// How many reads of a shape run without evidence after a large or failed one.
pub(crate) const LONGEST_EVIDENCE_PAUSE: u32 = 1000;

/// The same after a read whose evidence was in doubt. A row can stay in doubt until it is next locked.
pub(crate) const DOUBT_PAUSE: u32 = 4;

/// How many new transaction ids, and how many running ones, the server is asked about at a time.
pub(crate) const MAX_EXAMINED_IDS: usize = 1000;

/// The length up to which SQL without parameters counts as a fixed command, such as
/// `SAVEPOINT accede`, whose prepared statement is reused.
pub(crate) const COMMAND_BYTES: usize = 32;

/// How much of a write is searched for the name of its table.
pub(crate) const TARGET_BYTES: usize = 4096;

/// How many locks a local transaction can have, and still let the other connections of its XID use
/// the held session.
pub(crate) const MAX_CLAIMED_LOCKS: usize = 1000;

/// The error for a statement above [`MAX_STATEMENT_BYTES`].
#[must_use]
pub fn too_long(length: usize) -> ErrorResponse {
    let message = format!(
        "a statement of {length} bytes is above the limit of {} in a global transaction; split it, \
         or pass its values as parameters",
        MAX_STATEMENT_BYTES
    );
    ErrorResponse::new(codes::PROGRAM_LIMIT_EXCEEDED, &message)
}
