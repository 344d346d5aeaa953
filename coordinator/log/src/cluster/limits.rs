//! Every limit and time-out between the members of a cluster.

use std::time::Duration;

/// How often the leader tells the others that it lives.
pub const HEARTBEAT: Duration = Duration::from_millis(200);
/// Shortest time that a member waits before it stands for election, once it is free to.
pub const ELECTION_LEAST: Duration = Duration::from_millis(600);
/// Longest such time. For as long after the last heartbeat, a member votes for no other leader. A
/// leader that no majority has answered for as long stops serving.
pub const ELECTION_MOST: Duration = Duration::from_millis(1400);
/// How often a member looks whether the leader or the members have changed.
pub const LOOK: Duration = Duration::from_millis(50);
/// How often each member asks each other one who it is and how far it has come.
pub const ROLL_CALL: Duration = Duration::from_millis(250);
/// A member counts as absent if it does not answer that question within this time.
pub const GREETING: Duration = Duration::from_millis(1200);
/// How long it may take to connect to a member, the name's look-up and TLS included.
pub const CONNECT: Duration = Duration::from_secs(2);
/// How long a member may take to answer a request, its forced write included.
pub const ANSWER: Duration = Duration::from_secs(5);
/// How long a member may take to install a snapshot.
pub const INSTALL: Duration = Duration::from_secs(300);
/// A connection from another member is closed when it has been silent for this long.
pub const IDLE: Duration = Duration::from_secs(600);
/// Maximum number of requests on one connection that wait for their answers.
pub const REQUESTS_AT_ONCE: usize = 8;
/// Entries and snapshots travel in pieces of about this many bytes.
pub const PIECE_BYTES: usize = 1024 * 1024;
/// Largest message from somebody who has not shown to be a member, in bytes.
pub const HELLO_BYTES: usize = 16 * 1024;
/// Longest time that the news of a decision waits to travel with the next entries.
pub const DECISION_WAIT: Duration = Duration::from_millis(10);
/// Largest message between members, in bytes. It has room for a piece and the largest entry.
pub const MESSAGE_BYTES: usize = 20 * 1024 * 1024;
/// Maximum number of decisions that wait to be applied, as they do while a snapshot is taken.
/// Beyond it, the member answers no heartbeats.
pub const WAITING_TO_APPLY: u64 = 1_000_000;
/// A member that is at most this far behind the leader may become a voter, or the next leader.
pub const CAUGHT_UP: Duration = Duration::from_secs(1);
/// A voter is replaced by a new node of the same name once it has been silent for this long.
pub const REPLACE_AFTER: Duration = Duration::from_secs(3);
/// How long a leader waits for its successor to take over.
pub const HAND_OVER: Duration = Duration::from_secs(2);
/// How long a member that replaces another one may take to catch up.
pub const CATCH_UP: Duration = Duration::from_secs(600);
/// How often a member that waits for others says so in its log.
pub const REMINDER: Duration = Duration::from_secs(10);

const _: () = assert!(PIECE_BYTES + crate::MAX_ENTRY_BYTES < MESSAGE_BYTES);
