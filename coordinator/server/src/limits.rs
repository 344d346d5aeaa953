//! Every limit and time-out of the daemon, with its unit and its reason.

use std::time::Duration;

/// Maximum number of commands in one log entry. It limits how long the entry takes to apply, and
/// how long each answer waits for the other commands of its entry.
pub const BATCH_COMMANDS: usize = 4096;
/// Once the commands of a log entry have this many bytes, it takes no further command.
pub const BATCH_BYTES: usize = 1024 * 1024;
/// Maximum number of log entries that are proposed but not yet applied: one is being written, and
/// one is queued behind it. Further commands wait, so that they share the next entry. The full parts
/// of a burst may be more, up to what so many entries of the largest size hold.
pub const ENTRIES_IN_FLIGHT: usize = 2;
/// A burst is logged in parts of this many commands, so that disk, daemon and clients work side by
/// side.
pub const PART_COMMANDS: usize = 256;
/// If a forced write takes longer than this, the parts are larger in proportion.
pub const PART_WRITE: Duration = Duration::from_millis(1);
/// A begin or a done branch, which nobody waits for, shares the forced write of the next request. If
/// none comes in the time that so many log entries have lately taken, it is written alone.
pub const ANNOUNCED_ENTRIES: u32 = 4;
/// The same time, as long as no log entry has been timed.
pub const ANNOUNCED_WAIT: Duration = Duration::from_millis(2);
/// The most that this time can be, however slow the disk has been.
pub const ANNOUNCED_WAIT_LONGEST: Duration = Duration::from_millis(50);
/// Begins and messages are refused once this many commands are queued. The rest of the queue is
/// reserved for transactions that have begun.
pub const QUEUE_FOR_NEW_WORK: usize = 16_384;
/// Their registrations are refused once this many commands are queued. The rest is reserved for
/// commands that finish transactions.
pub const QUEUE_FOR_BRANCHES: usize = 30_720;
/// The daemon stops reading requests from sessions once this many commands are queued.
pub const QUEUE_FOR_ALL: usize = 32_768;
/// Milliseconds after which a client may repeat a request that was refused because the daemon is
/// overloaded, or because the transaction that holds a row lock rolls back or is blocked.
pub const RETRY_AFTER_MS: u32 = 100;
/// Milliseconds after which a client may repeat a request that was refused because a limit is
/// reached, such as the number of open transactions.
pub const RETRY_AFTER_LIMIT_MS: u32 = 1000;

/// Maximum number of callers that wait for the same answer. A further caller replaces the oldest
/// one.
pub const CALLERS_PER_WAITER: usize = 16;

/// Maximum number of events that wait until a session reads them. This is twice what a well-behaved
/// client can have open at once, so only a client that does not read reaches it. Its session is
/// then ended.
pub const SESSION_EVENTS: usize = 65_536;
/// A session gets no more orders for now once this many events wait for it. The rest of its queue
/// is reserved for answers.
pub const SESSION_ORDERS: usize = 32_768;
/// Maximum number of requests of one session that are handled at once.
pub const READ_CHUNK: usize = 256;
/// Largest message that the daemon accepts, in bytes. Clients keep their messages below 4 MiB.
pub const MESSAGE_BYTES: usize = 4 * 1024 * 1024;
/// How long a new stream may take to send its opening frame.
pub const OPENING: Duration = Duration::from_secs(10);

/// Longest text that says why a transaction rolls back or must not commit, in bytes; the rest is
/// cut off.
pub const DETAIL_BYTES: usize = 1024;
/// Maximum number of endpoints that one session announces, and of services that it watches.
pub const SERVICES_PER_SESSION: usize = 1024;
/// A lock for a caller without a session is begun, and then taken. The time-out between the two, in
/// milliseconds.
pub const AWAIT_TAKE_MS: u32 = 10_000;
/// Maximum number of resources of one agent.
pub const RESOURCES_PER_AGENT: usize = 64;
/// Maximum number of transactions that an agent can ask about in one request.
pub const ASK_ENDED: usize = 10_000;
/// Number of transactions or row locks in one answer to an operator by default.
pub const LIST_DEFAULT: usize = 100;
/// Maximum number of transactions or row locks in one answer to an operator.
pub const LIST_MOST: usize = 10_000;
/// Number of transactions that a search looks at before it lets others use the state.
pub const SCAN_CHUNK: usize = 4096;
/// How long one search of the console goes through transactions. Its answer says where to go on.
pub const SEARCH_TIME: Duration = Duration::from_millis(80);
/// Rows that the console is told of when it asks who holds up whom.
pub const CONTENDED_ROWS: usize = 50;
/// Holders and waiters that are named for each of those rows.
pub const NAMED_PER_ROW: usize = 10;
/// How often the figures for the console's charts and alarms are taken.
pub const HISTORY_STEP: Duration = Duration::from_secs(2);
/// How many of them are kept: those of 15 minutes.
pub const HISTORY_STEPS: usize = 450;
/// Spans that wait for the collector. More are left out, and counted.
pub const SPANS_QUEUED: usize = 32_768;
/// Spans in one request to the collector.
pub const SPANS_PER_EXPORT: usize = 512;
/// The pause after a request that was not full, or has failed.
pub const EXPORT_PAUSE: Duration = Duration::from_millis(250);
/// How long the collector may take to answer.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request is sent to a collector that is away. The pause doubles each time.
pub const EXPORT_ATTEMPTS: u32 = 8;
/// An attempt that is ordered later after the decision begins a trace of its own.
pub const TRACE_OPEN: Duration = Duration::from_secs(60);
/// How long a request of a Seata client waits for row locks. The client repeats it some 30 times, and
/// keeps its rows locked in the database meanwhile.
pub const SEATA_LOCK_WAIT: Duration = Duration::from_millis(20);
/// How long the answer to its commit or rollback waits for phase two.
pub const SEATA_END_WAIT: Duration = Duration::from_secs(10);
/// How much earlier than the coordinator it may have begun to count a time-out.
pub const SEATA_CLOCK_LEAD: Duration = Duration::from_secs(30);
/// How long it may send or read nothing, or leave an order unanswered.
pub const SEATA_SILENCE: Duration = Duration::from_secs(30);
/// How long its database must know nothing of a branch of XA until that counts as finished.
pub const SEATA_XA_DOUBT: Duration = Duration::from_secs(60);
/// Frames of one of its connections that are being answered. Further ones are not read meanwhile.
pub const SEATA_REQUESTS: usize = 4_096;
/// Orders that one of its connections has in hand.
pub const SEATA_ORDERS: usize = 256;
/// Databases and actions of one of its connections.
pub const SEATA_RESOURCES: usize = 1_024;
/// Largest request of a DTM client, and largest answer of its services, in bytes.
pub const DTM_BYTES: usize = 2_097_152;
/// How long `wait_result` waits, in addition to the request time-outs of the transaction's branches.
pub const DTM_END_WAIT: Duration = Duration::from_secs(2);
/// Pause before a DTM service is told once more to commit a branch of XA.
pub const DTM_XA_AGAIN: Duration = Duration::from_millis(200);
/// URLs of DTM's branches that are remembered as allowed.
pub const DTM_URLS_KNOWN: usize = 1_024;
/// Transactions that one page of DTM's `all` looks at.
pub const DTM_PAGE: usize = 10_000;
/// How often a follower that passes a Seata or DTM client on looks whether the leader has changed.
pub const PASSED_ON_LOOK: Duration = Duration::from_millis(250);

/// Maximum number of messages in one request to publish them.
pub const MESSAGES_PER_PUBLISH: usize = 1024;
/// Maximum size of a message's headers, in bytes.
pub const HEADER_BYTES: usize = 16 * 1024;
/// Maximum number of messages of one subscription that an agent has at once. Further ones wait in the
/// coordinator until it has finished some.
pub const DELIVERIES_AT_ONCE: usize = 1024;
/// Maximum number of messages that are delivered to the URL of one subscription at once.
pub const URL_DELIVERIES_AT_ONCE: usize = 8;
/// How long the service at a URL may take for one message.
pub const URL_DELIVERY: Duration = Duration::from_secs(30);
/// Shortest pause after the service at a URL was not there for a message. Without it, a large backlog
/// would fill the log with failures.
pub const URL_DELIVERY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of databases whose waiting messages are shown in the metrics.
pub const OUTBOX_REPORTS: usize = 4096;
/// How long the metrics show the waiting messages of a database after a relay last told of them.
pub const OUTBOX_REPORT_STALE: Duration = Duration::from_secs(3600);
/// If an attached agent says nothing about an order for this long, the order is sent again. This is
/// longer than the agent's time-out for one step of phase two.
pub const ORDER_SILENCE: Duration = Duration::from_secs(60);
/// How long an order about a branch that an agent keeps open waits for that agent to come back:
/// longer than reconnecting takes after a restart. Then the order goes to another agent, which
/// rolls the branch back.
pub const OWN_AGENT_WAIT: Duration = Duration::from_secs(2);
/// A name can pass to another database once no agent has served it for this long. A running agent
/// is away for a shorter time when a connection or the coordinator fails.
pub const NAME_IDLE: Duration = Duration::from_millis(accede_core::limits::GRACE_MS);
/// How often the daemon tries again to send the orders that could not be sent.
pub const ORDER_TICK: Duration = Duration::from_millis(500);
/// Number of [`ORDER_TICK`]s between two searches for silent agents and for callers that went away.
pub const SWEEP_TICKS: u32 = 10;

/// Default number of threads that run the daemon's tasks. Decisions are made one after the other in
/// any case, and a message that passes from thread to thread waits for each of them to wake up: on
/// two cores, the daemon was 1.4 to 1.7 times as fast with one thread as with two. Writing the log
/// and the snapshots has its own threads.
pub const WORKER_THREADS: usize = 1;
/// Largest value of the setting `worker_threads`.
pub const MOST_WORKER_THREADS: u64 = 64;

/// Maximum number of open connections.
pub const CONNECTIONS: usize = 8192;
/// Maximum number of open streams on one connection. hyper's default of 200 is too low for clients
/// that make unary calls.
pub const STREAMS: u32 = 16_384;
/// HTTP/2 flow-control window of a stream, in bytes.
pub const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// HTTP/2 flow-control window of a connection, in bytes.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// How often a silent connection is probed.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a probe may stay unanswered before the connection is closed.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new connection may take to send its first byte, and to send the head of an HTTP/1
/// request.
pub const FIRST_BYTES: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, for example because the process has too many
/// open files.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// If the daemon has not run for this long, as in a suspended machine, that time does not count
/// towards deadlines and leases.
pub const STOOD_STILL: Duration = Duration::from_millis(1500);
/// How long a member holds a request while its cluster elects a leader. Clients wait a little longer
/// for the answer to an opening frame.
pub const AWAIT_LEADER: Duration = Duration::from_secs(4);
/// How often it looks meanwhile whether there is one.
pub const LEADER_LOOK: Duration = Duration::from_millis(20);
/// A follower that is further behind its leader is not ready.
pub const READY_BEHIND: Duration = Duration::from_secs(5);
/// How often certificates, keys and the file of clients are checked for changes.
pub const RELOAD: Duration = Duration::from_secs(1);

/// How long the start of a daemon without members waits until it leads. After that, the start fails.
pub const TAKE_OFFICE: Duration = Duration::from_secs(30);
/// How long a shutdown waits for open requests before it ends the sessions, and then for the
/// connections to close before it cuts them.
pub const DRAIN: Duration = Duration::from_secs(3);

/// Maximum number of ended transactions that wait to be written to the archive. Further ones are
/// left out of it. Only ids and times are queued, so the queue takes less than 2 MiB.
pub const ARCHIVE_QUEUE: usize = 65_536;
/// Number of ended transactions that are looked up for the archive at once. Between two batches,
/// others can use the state.
pub const ARCHIVE_BATCH: usize = 128;
/// The collected lines are written to the archive once they have this many bytes.
pub const ARCHIVE_BATCH_BYTES: usize = 256 * 1024;
/// Longest line of the archive, in bytes. If a transaction needs more, its problems and repairs are
/// left out.
pub const ARCHIVE_LINE_BYTES: usize = 512 * 1024;
/// Number of files into which the archive is divided. To make room, the oldest file is deleted as a
/// whole.
pub const ARCHIVE_FILES: u64 = 8;
/// Default size of the archive, in bytes.
pub const ARCHIVE_BYTES: u64 = 1024 * 1024 * 1024;
/// Smallest size of the archive that can be configured, in bytes. Each of its files must hold
/// everything that is written at once.
pub const MIN_ARCHIVE_BYTES: u64 = 16 * 1024 * 1024;

/// Maximum number of URL prefixes that can be allowed for callbacks to steps of sagas.
pub const CALLBACK_PREFIXES: usize = 256;
/// Maximum number of callbacks that run at once. Further ones wait, while the time-out of their
/// attempt is already running.
pub const CALLBACKS_AT_ONCE: usize = 256;
/// Maximum number of callbacks to one host that run at once, so that a slow host leaves room for
/// the others.
pub const CALLBACKS_PER_HOST: usize = 64;
/// How long a service may still be working on a callback that got no answer, counted from the end
/// of the attempt. Servers and proxies end requests sooner. Until then, the answer 409 to a
/// repeated callback means "still being processed"; after that, it means "cannot be done" again.
pub const CALLBACK_UNDER_WAY: Duration = Duration::from_secs(300);
/// How long it may take to connect to the host of a callback.
pub const CALLBACK_CONNECT: Duration = Duration::from_secs(5);
/// Maximum number of idle connections that are kept to one host for callbacks.
pub const CALLBACK_IDLE_PER_HOST: usize = 64;
/// Pause before the daemon tries again to log the outcome of a callback.
pub const TELL_AGAIN: Duration = Duration::from_millis(200);

/// Smallest log segment that can be configured, in bytes. The largest log entry must fit into it: a
/// full one to which one more message was added.
pub const MIN_SEGMENT_BYTES: u64 = 8 * 1024 * 1024;

const _: () =
    assert!(QUEUE_FOR_NEW_WORK < QUEUE_FOR_BRANCHES && QUEUE_FOR_BRANCHES < QUEUE_FOR_ALL);
const _: () = assert!(CALLBACKS_PER_HOST < CALLBACKS_AT_ONCE);
const _: () = assert!(SESSION_ORDERS < SESSION_EVENTS);
const _: () = assert!((BATCH_BYTES + 2 * MESSAGE_BYTES) as u64 <= 2 * MIN_SEGMENT_BYTES);
const _: () = assert!(LIST_DEFAULT <= LIST_MOST);
const _: () = assert!(
    (ARCHIVE_BATCH_BYTES + 2 * ARCHIVE_LINE_BYTES) as u64 <= MIN_ARCHIVE_BYTES / ARCHIVE_FILES
);
const _: () = assert!(MIN_ARCHIVE_BYTES <= ARCHIVE_BYTES);
