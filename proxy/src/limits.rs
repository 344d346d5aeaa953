//! The proxy's limits and timeouts. Those of the protocols are in [`accede_proxy_wire::limits`].

use std::time::Duration;

use accede_proxy_wire::limits::BUFFERED_BYTES;

// Starting, connecting and stopping

/// How long open transactions have to end once the proxy is stopping.
pub const DRAIN: Duration = Duration::from_secs(15);

/// How long the startup check waits for a database that does not respond.
pub(crate) const START_CHECK: Duration = Duration::from_secs(3);

/// How long `/readyz` waits for the database.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// The listen backlog. It is large because pools open all their connections at the same time.
pub(crate) const BACKLOG: u32 = 4096;

/// The pause after a failed accept, which usually means that the process has no free descriptor.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// How long a PostgreSQL client may take to send its startup packet, and a MySQL client to complete
/// its login.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the proxy waits for a new connection to the database or to another proxy.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a closing connection may take to write its remaining output.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

// Buffers and caches

/// The minimum buffer size for one read. The size grows while reads fill the buffer.
pub(crate) const SMALL_READ: usize = 4 << 10;

/// The size to which the buffer for one read grows.
pub(crate) const LARGE_READ: usize = 64 << 10;

/// The capacity from which an empty buffer is freed.
pub(crate) const LARGE_BUFFER: usize = 2 * BUFFERED_BYTES;

/// The capacity of the pipe between a client's tap and its session, in bytes.
pub(crate) const PIPE_BYTES: usize = 64 << 10;

/// The length from which reading a text takes noticeable time.
pub(crate) const LONG_TEXT_BYTES: usize = 64 << 10;

/// How many SQL texts are cached. A service's frequent texts rarely collide in so many slots.
pub(crate) const CACHED_TEXTS: usize = 2048;

/// The longest text that is cached, in bytes. An ORM's query over a few tables fits.
pub(crate) const MAX_CACHED_TEXT_BYTES: usize = 8 << 10;

// Held sessions

/// How long a stopping proxy stays after its last vote, so that it can still carry out the
/// decision. Otherwise the branch would stay prepared until another proxy starts.
pub(crate) const LAST_ORDER: Duration = Duration::from_millis(500);

/// How long the global commit waits for a local transaction that has written or locked rows and is
/// still open. The global transaction then rolls back.
pub(crate) const COMMIT_WAIT: Duration = Duration::from_secs(2);

/// How long after a transaction's timeout the proxy ends its session. A running coordinator does so
/// first, and records the timeout as the reason.
pub(crate) const TIMEOUT_GRACE: Duration = Duration::from_millis(300);

/// How long the database has to prepare or commit a held session's transaction. After that, the
/// proxy's agent looks up the outcome.
pub(crate) const END_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a running statement is canceled until its held session has ended.
pub(crate) const CANCEL_AGAIN: Duration = Duration::from_millis(200);

/// How many times that statement is canceled at most.
pub(crate) const MAX_CANCELS: usize = 10;

/// How long the proxy caches the database's catalog. A replaced function or an altered constraint
/// can go unnoticed for this long.
pub(crate) const CATALOG_MAX_AGE: Duration = Duration::from_secs(5);

/// How many kinds of statement a script can alternate between, and still share their descriptions.
pub(crate) const RECENT_KINDS: usize = 16;

/// With `--reads wait`, how many statements of one text can wait for undecided rows. Later reads in
/// the text do not wait.
///
/// Each waiting statement needs its own description.
pub(crate) const MAX_WAITING_STATEMENTS: usize = 10_000;

/// With `--reads wait`, how many SELECTs of one query are checked for undecided rows.
pub(crate) const MAX_SELECTS: usize = 32;

/// With `--reads wait`, for how many shapes of reads the proxy remembers whether they are cheap.
pub(crate) const MAX_SHAPES: usize = 16_384;

/// How long a local transaction that has only read can be idle before another connection of its XID
/// may use the held session.
pub(crate) const READER_IDLE: Duration = Duration::from_millis(50);

/// How long a local transaction that has only locked can be idle before that. It is longer, because
/// such a transaction often goes on to write, and the other connection may need its locks.
pub(crate) const LOCKER_IDLE: Duration = Duration::from_millis(500);

/// How often a connection looks whether another one of its XID has given up a lock.
pub(crate) const CLAIM_POLL: Duration = Duration::from_millis(5);

/// How long a peer's connection stays open without a held session. It has a database session too.
pub(crate) const PEER_IDLE: Duration = Duration::from_secs(5);

/// How long a client's response waits until the coordinator knows why its transaction has failed.
/// Otherwise the client's own rollback request could overtake the reason.
pub(crate) const REPORT_WAIT: Duration = Duration::from_secs(1);

/// How long after `--lock-wait` the proxy itself ends a wait for a lock.
pub(crate) const LOCK_WAIT_GRACE: Duration = Duration::from_millis(100);

/// The capacity from which an empty buffer is freed. It is low, because each open transaction has
/// six buffers.
pub(crate) const KEPT_BYTES: usize = 16 << 10;

/// How long a database connection is reused for held sessions. A new connection picks up changed
/// defaults of the role.
pub(crate) const SESSION_LIFETIME: Duration = Duration::from_secs(10 * 60);

// MySQL and MariaDB

/// The longest packet of a MySQL client that has not logged in. The server allows connection
/// attributes of 64 KiB.
pub(crate) const MAX_LOGIN_BYTES: usize = 128 << 10;

/// How long a MySQL client may take to send its login packet. The server's `connect_timeout` is 10
/// s by default.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(8);

/// The size of an idle connection's buffer.
pub(crate) const IDLE_BYTES: usize = 4 << 10;

/// How much is read at once from a peer that has much to send.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// How many leading tokens are kept of a statement other than SET and ALTER.
pub(crate) const FIRST_TOKENS: usize = 12;

/// On MySQL and MariaDB, the largest response to a statement that the proxy's agent runs in a
/// client's session. This is far above what a branch can record.
pub(crate) const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// The maximum number of packets in such a response.
pub(crate) const MAX_RESPONSE_PACKETS: usize = 200_000;

/// How long the agent must have been silent after a KILL before it counts as waiting for the
/// coordinator. Otherwise the server has reported the interruption itself.
pub(crate) const CANCEL_AFTER: Duration = Duration::from_millis(50);

/// How many pairs of a client and a table are logged for their unmarked writes.
pub(crate) const NAMED_WRITERS: usize = 1000;
