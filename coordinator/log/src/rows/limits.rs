//! Limits and timeouts of a log in a database. The timeouts grow in proportion to
//! `election_timeout`.

use std::time::Duration;

/// How often a standby looks for new rows, and how often a failed statement is repeated.
pub const POLL: Duration = Duration::from_millis(50);
/// After this long without a new row, a standby holds requests instead of sending them to the leader.
pub(super) const LATE: Duration = Duration::from_millis(400);
/// Timeout for connecting to the database, and for each statement. The connection is then replaced.
pub const STATEMENT: Duration = Duration::from_secs(5);
/// Timeout for a statement that writes a snapshot or trims the log.
pub const MAINTENANCE: Duration = Duration::from_secs(60);
/// The leader adds no further entry to a row that would grow beyond this many bytes.
pub const ROW_BYTES: usize = 1024 * 1024;
/// Largest entry of a log in a database, in bytes.
pub const ENTRY_BYTES: usize = 8 * 1024 * 1024;
/// Size of the rows in which a snapshot is stored, in bytes.
pub const PART_BYTES: usize = 1024 * 1024;
/// Maximum number of rows that one statement reads.
pub const READ_ROWS: usize = 512;
/// Maximum number of rows that one statement deletes.
pub const TRIM_ROWS: usize = 1000;
/// How much of the log each instance keeps in memory, in bytes, to refill a database that has lost
/// its newest rows.
pub const REMEMBERED_BYTES: usize = 64 * 1024 * 1024;
/// With `store_failover = "continue"`, how long the standbys wait for the last leader to refill
/// the database before they continue without it.
pub const AWAIT_REFILL: Duration = Duration::from_secs(10);
/// After a failover of the database, how long the leader waits for other instances to refill rows
/// that it does not know.
pub const AWAIT_OTHERS: Duration = Duration::from_millis(500);
/// How often each instance writes its status to the database and reads that of the others.
pub const BEAT: Duration = Duration::from_millis(500);
/// After this many updates of its status, the leader checks that a new instance could load the log.
pub(super) const BEATS_PER_CHECK: u64 = 10;
/// An instance whose status has not changed for this long is shown as absent.
pub const ABSENT: Duration = Duration::from_secs(3);
/// An instance whose status has not changed for this long is removed from the list.
pub const FORGOTTEN: Duration = Duration::from_secs(60);
