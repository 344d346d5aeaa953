//! Limits and timeouts for communication between cluster members.

use std::time::Duration;

/// Interval between the leader's heartbeats.
pub const HEARTBEAT: Duration = Duration::from_millis(200);
/// Smallest value of `election_timeout`.
pub const ELECTION_LEAST: Duration = Duration::from_millis(600);
/// Default for `election_timeout`: the longest that a leader goes on serving without any response from
/// a quorum. The other timeouts between members grow in proportion to that setting.
pub const ELECTION_MOST: Duration = Duration::from_millis(1400);
/// How long a quorum must have been without a leader before the first election. A member that is
/// restarted or a leadership transfer needs none.
pub const BEFORE_ELECTION: Duration = Duration::from_millis(700);
/// The wait for a leader after an election is initially twice the election timeout. It doubles with
/// each failed election, up to this many times.
pub const ELECTION_DOUBLINGS: u32 = 3;
/// How long a leader goes on while a quorum responds to probes but confirms nothing, as with slow disks.
pub const SLOW_QUORUM: Duration = Duration::from_secs(7);
/// A member whose log write has taken this long is not ready, and gives up the leadership.
pub const DISK_HANGS: Duration = Duration::from_secs(5);
/// How often a member checks for a change of leader or membership.
pub const LOOK: Duration = Duration::from_millis(50);
/// How often each member probes the others for their identity and progress.
pub const ROLL_CALL: Duration = Duration::from_millis(250);
/// Timeout for a probe of another member, after which that member is considered unreachable.
pub const GREETING: Duration = Duration::from_millis(1200);
/// Timeout for connecting to a member, including name resolution and the TLS handshake.
pub const CONNECT: Duration = Duration::from_secs(2);
/// Timeout for a request to a member, including its fsync.
pub const ANSWER: Duration = Duration::from_secs(5);
/// Timeout for installing a snapshot on a member.
pub const INSTALL: Duration = Duration::from_secs(300);
/// Idle timeout for a connection from another member.
pub const IDLE: Duration = Duration::from_secs(600);
/// Maximum number of requests in flight on one connection.
pub const REQUESTS_AT_ONCE: usize = 8;
/// Approximate chunk size for sending entries and snapshots, in bytes.
pub const PIECE_BYTES: usize = 1024 * 1024;
/// Largest message accepted from a peer that has not been verified as a member, in bytes.
pub const HELLO_BYTES: usize = 16 * 1024;
/// Longest time that a commit notification is delayed so that it can be sent with the next entries.
pub const DECISION_WAIT: Duration = Duration::from_millis(10);
/// Largest message between members, in bytes. It has room for one chunk plus the largest entry.
pub const MESSAGE_BYTES: usize = 20 * 1024 * 1024;
/// Maximum number of commit notifications from the leader that a member queues while it cannot
/// apply entries, for example during a snapshot. Above this, it stops responding to heartbeats.
pub const WAITING_TO_APPLY: u64 = 1_000_000;
/// Maximum lag behind the leader at which a member may become a voter or the next leader.
pub const CAUGHT_UP: Duration = Duration::from_secs(1);
/// How long a voter must be unreachable before a new node with the same name replaces it.
pub const REPLACE_AFTER: Duration = Duration::from_secs(3);
/// How long a leader waits for its successor during a leadership transfer.
pub const HAND_OVER: Duration = Duration::from_secs(5);
/// How long a replacement member may take to catch up.
pub const CATCH_UP: Duration = Duration::from_secs(600);
/// How often a member logs that it is still waiting for other members.
pub const REMINDER: Duration = Duration::from_secs(10);

const _: () = assert!(PIECE_BYTES + crate::MAX_ENTRY_BYTES < MESSAGE_BYTES);
