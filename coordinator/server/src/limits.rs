//! The daemon's limits and timeouts, each with its unit and rationale.

use std::time::Duration;

/// Maximum number of commands in one log entry. It bounds how long the entry takes to apply, and
/// how long each response waits for the entry's other commands.
pub const BATCH_COMMANDS: usize = 4096;
/// A log entry accepts no more commands once it holds this many bytes.
pub const BATCH_BYTES: usize = 1024 * 1024;
/// The commands and bytes that are proposed but not yet applied are limited to the capacity of this
/// many maximum-size entries. Further commands wait in the queue.
pub const ENTRIES_IN_FLIGHT: usize = 2;
/// A log entry counts as at least this many commands toward the limit on commands in flight. This
/// keeps the number of entries in flight below the 300 that one Raft request replicates.
pub const ENTRY_COMMANDS_LEAST: usize = 32;
/// A burst is logged in parts of this many commands, so that the disk, the daemon and the clients
/// work in parallel.
pub const PART_COMMANDS: usize = 256;
/// If an fsync takes longer than this, the parts of a burst grow proportionally.
pub const PART_WRITE: Duration = Duration::from_millis(1);
/// A begin or a branch-done report has no waiting caller, so it shares the next request's fsync. If
/// no request arrives within the time that this many log entries recently took, it is written on
/// its own.
pub const ANNOUNCED_ENTRIES: u32 = 4;
/// How long a begin or a branch-done report waits for a request to share its fsync, before any log
/// entry has been timed.
pub const ANNOUNCED_WAIT: Duration = Duration::from_millis(2);
/// Maximum time that a begin or a branch-done report waits for a request to share its fsync,
/// however slow the disk has been.
pub const ANNOUNCED_WAIT_LONGEST: Duration = Duration::from_millis(50);
/// Begins and messages are refused once this many commands are queued. The rest of the queue is
/// reserved for transactions that have begun.
pub const QUEUE_FOR_NEW_WORK: usize = 16_384;
/// Branch registrations are refused once this many commands are queued. The rest of the queue is
/// reserved for commands that finish transactions.
pub const QUEUE_FOR_BRANCHES: usize = 30_720;
/// The daemon stops reading requests from sessions once this many commands are queued.
pub const QUEUE_FOR_ALL: usize = 32_768;
/// How many of the latest victims of deadlocks on row locks are remembered. Each is needed only until
/// its caller has rolled it back.
pub(crate) const DEADLOCK_VICTIMS_KEPT: usize = 16_384;
/// Milliseconds after which a client may retry a request that was refused because the daemon is
/// overloaded, or because the holder of a row lock is rolling back or blocked.
pub const RETRY_AFTER_MS: u32 = 100;
/// Milliseconds after which a client may retry a request that was refused because a limit was
/// reached, such as the number of open transactions.
pub const RETRY_AFTER_LIMIT_MS: u32 = 1000;

/// Maximum number of callers that wait for the same response. A further caller replaces the oldest
/// one.
pub const CALLERS_PER_WAITER: usize = 16;

/// Maximum number of unread events per session. This is twice what a well-behaved client can have
/// outstanding, so only a client that stops reading reaches it. Its session is then closed.
pub const SESSION_EVENTS: usize = 65_536;
/// A session receives no new orders while this many events are queued for it. The rest of its queue
/// is reserved for responses.
pub const SESSION_ORDERS: usize = 32_768;
/// Maximum number of requests from one session that are handled in one batch.
pub const READ_CHUNK: usize = 256;
/// Largest message that the daemon accepts, in bytes. Clients keep their messages below 4 MiB.
pub const MESSAGE_BYTES: usize = 4 * 1024 * 1024;
/// How long a new stream may take to send its opening frame.
pub const OPENING: Duration = Duration::from_secs(10);

/// Maximum length of the reason why a transaction rolls back or must not commit, in bytes. Longer
/// text is truncated.
pub const DETAIL_BYTES: usize = 1024;
/// Maximum number of endpoints that one session announces, and of services that it watches.
pub const SERVICES_PER_SESSION: usize = 1024;
/// For a caller without a session, a lock is first begun and then acquired. This is the timeout
/// between the two steps, in milliseconds.
pub const AWAIT_TAKE_MS: u32 = 10_000;
/// Maximum number of resources of one agent.
pub const RESOURCES_PER_AGENT: usize = 64;
/// Maximum number of transactions that an agent can ask about in one request.
pub const ASK_ENDED: usize = 10_000;

/// Maximum number of a table's writers that an agent is told of. With more, it reads its undo records.
pub const WRITERS_LISTED: usize = 50_000;
/// How many of the latest undone branches a leader remembers. For a search that began before them, an
/// agent reads its undo records.
pub(crate) const UNDOS_REMEMBERED: usize = 50_000;
/// How long the changes of held sessions are remembered after their commit, and their greatest
/// [weight](accede_proto::rows::Changes::weight) together.
pub(crate) const COMMITS_REMEMBERED: (Duration, usize) = (Duration::from_secs(10), 2_000_000);
/// How long a table must not have been written before an agent is told that it is quiet. Otherwise each
/// write to a moderately busy table could be delayed.
pub(crate) const QUIET_AFTER: Duration = Duration::from_secs(1);
/// For how many tables a leader remembers whether they are quiet. With more, it starts again.
pub(crate) const WATCHED_TABLES: usize = 100_000;
/// Default number of transactions or row locks in one response to an operator.
pub const LIST_DEFAULT: usize = 100;
/// Maximum number of transactions or row locks in one response to an operator.
pub const LIST_MOST: usize = 10_000;
/// Number of transactions that a search scans before it lets other tasks access the state.
pub const SCAN_CHUNK: usize = 4096;
/// Time limit for one console search. The response contains a cursor for continuing.
pub const SEARCH_TIME: Duration = Duration::from_millis(80);
/// Maximum number of contended rows that the console shows.
pub const CONTENDED_ROWS: usize = 50;
/// Maximum number of holders and waiters listed for each contended row.
pub const NAMED_PER_ROW: usize = 10;
/// Maximum number of lock waits in databases that the console and `tx why` are given.
pub const DATABASE_WAITS_SHOWN: usize = 100;
/// Maximum number of sessions in an agent's report of who blocks whom.
pub const REPORTED_SESSIONS: usize = 4_096;
/// Maximum number of blockers in that report, over all its waiters.
pub const REPORTED_BLOCKERS: usize = 65_536;
/// How long such a report is shown, in milliseconds. Agents repeat it at least once a second.
pub const DATABASE_WAITS_KEPT_MS: u64 = 3_000;
/// How many waiting transactions, and how many admitted ones, are read from a report about a
/// connection pool.
pub const REPORTED_POOL_USERS: usize = 10_000;
/// How long a reported wait for a connection pool counts, in milliseconds.
pub const POOL_WAITS_KEPT_MS: u64 = 500;
/// How long a transaction is kept out of a pool that has a connection for each of its users, in
/// milliseconds.
pub const POOL_PATIENCE_MS: u64 = 2_000;
/// How often the waits for turns are searched for deadlocks and timeouts.
pub(crate) const TURN_REVIEW: Duration = Duration::from_millis(50);
/// The greatest head start that a search gets on the next one that has waited for the same writer.
pub(crate) const SEARCH_HEAD_START_MS: u64 = 1_000;
/// The least head start in a queue of searches that write, and that on a search which has not waited.
pub(crate) const SEARCH_TURN_MS: u64 = 100;
/// How long it is remembered that a search was followed by a write.
pub(crate) const SEARCH_REMEMBERED_MS: u64 = 10_000;
/// How far the head starts of others may delay a search beyond the limit of its wait.
pub(crate) const SEARCH_LATENESS: Duration = Duration::from_millis(250);
/// How often an agent is told again that a table is busy, in milliseconds.
pub(crate) const BUSY_TABLE_REPEAT_MS: u64 = 1_000;
/// For how many tables that is remembered in each session.
pub(crate) const BUSY_TABLES: usize = 10_000;
/// How old a report of lock waits may be to prove a deadlock, in milliseconds.
pub const DEADLOCK_REPORT_AGE_MS: u64 = 1_500;
/// How long a deadlock among the sessions of one database is left to that database, in
/// milliseconds. PostgreSQL's `deadlock_timeout` is one second by default.
pub const LOCAL_DEADLOCK_MS: u64 = 1_200;
/// Sampling interval for the console's charts and alerts.
pub const HISTORY_STEP: Duration = Duration::from_secs(2);
/// Number of samples kept for the console, which covers 15 minutes.
pub const HISTORY_STEPS: usize = 450;
/// Maximum number of spans queued for the collector. Further spans are dropped and counted.
pub const SPANS_QUEUED: usize = 32_768;
/// Maximum number of spans in one request to the collector.
pub const SPANS_PER_EXPORT: usize = 512;
/// Delay after an export request that failed or was not full.
pub const EXPORT_PAUSE: Duration = Duration::from_millis(250);
/// Timeout for a request to the collector.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of attempts to send a request to an unavailable collector. The backoff doubles each time.
pub const EXPORT_ATTEMPTS: u32 = 8;
/// An attempt that is ordered more than this long after the decision starts its own trace.
pub const TRACE_OPEN: Duration = Duration::from_secs(60);
/// How long a Seata client's request waits for row locks. The client retries about 30 times, and
/// holds its database row locks in the meantime.
pub const SEATA_LOCK_WAIT: Duration = Duration::from_millis(20);
/// How long the response to a Seata commit or rollback waits for a slow phase two. Java clients time
/// out after 30 s.
pub const SEATA_END_WAIT: Duration = Duration::from_secs(25);
/// How long the response to a commit or rollback of `seata-go` waits for a slow phase two. That
/// client times out after 20 s.
pub const SEATA_GO_END_WAIT: Duration = Duration::from_secs(15);
/// How much earlier than the coordinator a Seata client may have started counting a timeout.
pub const SEATA_CLOCK_LEAD: Duration = Duration::from_secs(30);
/// How much earlier than the coordinator `seata-go` may have started counting a timeout. It counts
/// from the whole second before the begin. The time for which the begin may have been delayed is
/// added.
pub const SEATA_GO_CLOCK_LEAD: Duration = Duration::from_millis(1_200);
/// How long the response to a rollback waits for an XA branch of `seata-go`, which stays silent if the
/// branch was never prepared.
pub const SEATA_GO_XA_WAIT: Duration = Duration::from_secs(1);
/// How often a response that waits for phase two checks whether an attempt has failed.
pub const SEATA_END_POLL: Duration = Duration::from_millis(25);
/// How long the first branches of a Seata connection wait for the client to register there.
pub const SEATA_HELLO: Duration = Duration::from_millis(500);
/// A Java client is sent a heartbeat after this long without a frame. It disconnects after 15 s.
pub const SEATA_KEEPALIVE: Duration = Duration::from_secs(5);
/// Maximum size of a Seata client's frame, in bytes. This is Seata's own limit.
pub const SEATA_FRAME_BYTES: usize = 8_388_608;
/// How long a Seata client may go without sending, reading or responding to an order.
pub const SEATA_SILENCE: Duration = Duration::from_secs(30);
/// How long a Seata client's database must report an XA branch as unknown before the branch counts
/// as finished.
pub const SEATA_XA_DOUBT: Duration = Duration::from_secs(60);
/// Maximum number of frames in progress per Seata connection. Reading pauses at this limit.
pub const SEATA_REQUESTS: usize = 4_096;
/// Maximum number of orders in flight per Seata connection.
pub const SEATA_ORDERS: usize = 256;
/// Maximum number of databases and actions per Seata connection.
pub const SEATA_RESOURCES: usize = 1_024;
/// Interval between heartbeats to a service registry.
pub const REGISTRY_HEARTBEAT: Duration = Duration::from_secs(5);
/// Timeout of one request to a service registry.
pub const REGISTRY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the addresses of a service are cached. They are kept for longer while etcd is down.
pub const REGISTRY_CACHE: Duration = Duration::from_secs(1);
/// Maximum size of a DTM client's request or a DTM service's response, in bytes.
pub const DTM_BYTES: usize = 2_097_152;
/// How long `wait_result` waits, in addition to the request timeouts of the transaction's branches.
pub const DTM_END_WAIT: Duration = Duration::from_secs(2);
/// Delay before the commit of an XA branch is sent to a DTM service again.
pub const DTM_XA_AGAIN: Duration = Duration::from_millis(200);
/// Number of DTM branch URLs that are cached as allowed.
pub const DTM_URLS_KNOWN: usize = 1_024;
/// Number of transactions scanned for one page of DTM's `all`.
pub const DTM_PAGE: usize = 10_000;
/// How often a follower that proxies a Seata or DTM client checks whether the leader has changed.
pub const PASSED_ON_LOOK: Duration = Duration::from_millis(250);

/// Maximum number of messages in one publish request.
pub const MESSAGES_PER_PUBLISH: usize = 1024;
/// Maximum size of a message's headers, in bytes.
pub const HEADER_BYTES: usize = 16 * 1024;
/// Maximum number of messages in flight per subscription and agent. Further messages wait in the
/// coordinator.
pub const DELIVERIES_AT_ONCE: usize = 1024;
/// Default number of concurrent deliveries to a subscription's URL.
pub const URL_DELIVERIES_AT_ONCE: usize = 8;
/// A delivery that has had no response for this long no longer counts toward its subscription's
/// default concurrency, so that it blocks only its own key.
pub const URL_DELIVERY_OVERDUE: Duration = Duration::from_secs(5);
/// Maximum number of overdue deliveries to a URL per subscription.
pub const URL_DELIVERIES_OVERDUE: usize = 56;
/// Default timeout for delivering one message to a URL.
pub const URL_DELIVERY: Duration = Duration::from_secs(30);
/// Maximum size of the response to a half message's check-back, in bytes.
pub const CHECK_BACK_BYTES: usize = 65_536;
/// How long a failed delivery keeps its turn. Without it, a large backlog would flood a failing
/// service, and fill the log with failures.
pub const URL_DELIVERY_PAUSE: Duration = Duration::from_millis(100);
/// How often a message that waits out a `Retry-After` checks whether its subscription has a new URL.
pub const URL_CHANGE_POLL: Duration = Duration::from_secs(5);
/// Default delay before the check-back of a half message that was prepared without a session.
pub const ASK_AFTER: Duration = Duration::from_secs(30);
/// A database's relay counts as gone if it has not reported for this long. It reports every 5 s.
pub const RELAY_SILENCE: Duration = Duration::from_secs(60);
/// Maximum number of databases whose waiting messages are shown in the metrics.
pub const OUTBOX_REPORTS: usize = 4096;
/// How long the metrics show a database's waiting messages after a relay last reported them.
pub const OUTBOX_REPORT_STALE: Duration = Duration::from_secs(3600);
/// An order is resent if an attached agent does not respond to it for this long. This is longer
/// than the agent's timeout for one step of phase two.
pub const ORDER_SILENCE: Duration = Duration::from_secs(60);
/// How long an order for a branch that an agent keeps open waits for that agent to reconnect. This
/// is longer than reconnecting takes after a restart. The order then goes to another agent, which
/// rolls the branch back.
pub const OWN_AGENT_WAIT: Duration = Duration::from_secs(2);
/// How long the response to a commit or rollback waits for held branches to finish after the
/// decision. They need milliseconds unless their agent or database is down.
pub const HELD_WAIT: Duration = Duration::from_secs(5);
/// How often a response that waits for held branches checks them without being notified, which
/// matters only after a leader change.
pub const HELD_POLL: Duration = Duration::from_millis(100);
/// A name can be reassigned to another database once no agent has served it for this long. A
/// running agent reconnects sooner than this after a connection or coordinator failure.
pub const NAME_IDLE: Duration = Duration::from_millis(accede_core::limits::GRACE_MS);
/// How often the daemon retries orders that could not be sent.
pub const ORDER_TICK: Duration = Duration::from_millis(500);
/// Number of [`ORDER_TICK`]s between sweeps for unresponsive agents and disconnected callers.
pub const SWEEP_TICKS: u32 = 10;

/// Default number of threads that run the daemon's tasks. Decisions are sequential in any case, and
/// a message that crosses threads waits for each of them to wake up: on two cores, the daemon was
/// 1.4 to 1.7 times as fast with one thread as with two. The log and snapshots are written on
/// separate threads.
pub const WORKER_THREADS: usize = 1;
/// Maximum value of the `worker_threads` setting.
pub const MOST_WORKER_THREADS: u64 = 64;

/// Maximum number of client connections, on all listeners together. It is lower if the process may
/// open fewer than 18,000 files.
pub const CONNECTIONS: usize = 8192;
/// Maximum number of connections from other members.
pub const PEER_CONNECTIONS: usize = 256;
/// File descriptors that neither clients nor callbacks can use up. They are for the log and the other
/// members. A process that may open fewer than 2,048 files reserves fewer.
pub const RESERVED_FILES: usize = 512;
/// File descriptors that clients leave for callbacks and deliveries, or a third of the unreserved ones if
/// that is less. Callbacks and deliveries also get what clients cannot use, up to 16 times this number.
pub const CALLBACK_FILES: usize = 1024;
/// Maximum number of host names of services that are resolved at once. Each lookup takes a thread.
pub const LOOKUPS_AT_ONCE: usize = 64;
/// How long a request may take to send its body, unless it is a session.
pub const WHOLE_BODY: Duration = Duration::from_secs(15);
/// How long a client may leave a response unread or unacknowledged before its connection is closed.
pub const UNREAD_RESPONSE: Duration = Duration::from_secs(60);
/// A decoded request may take this many bytes of memory, plus eight times its own size.
pub const DECODED_BYTES: usize = 4 * 1024 * 1024;
/// A warning that clients can cause is logged at most this often.
pub const WARNING_PAUSE: Duration = Duration::from_secs(10);
/// How long before a certificate expires the status and the alerts report it.
pub const CERTIFICATE_NOTICE: Duration = accede_connect::limits::CERTIFICATE_NOTICE;
/// Maximum number of open streams on one connection. hyper's default of 200 is too low for clients
/// that make unary calls.
pub const STREAMS: u32 = 16_384;
/// HTTP/2 flow-control window of a stream, in bytes.
pub const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// HTTP/2 flow-control window of a connection, in bytes.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Interval between keepalive probes on an idle connection.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a keepalive probe may go unanswered before the connection is closed.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new connection may take to send its first byte, and to send the head of an HTTP/1
/// request.
pub const FIRST_BYTES: Duration = Duration::from_secs(10);
/// Delay after accepting a connection failed, for example because the process has too many open
/// files.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// If the daemon is paused for this long, as on a suspended machine, that time does not count
/// toward deadlines and leases.
pub const STOOD_STILL: Duration = Duration::from_millis(1500);
/// How long a member holds a request during a leader election. Clients wait slightly longer for the
/// response to an opening frame.
pub const AWAIT_LEADER: Duration = Duration::from_secs(4);
/// How often an instance on a store updates the status for gRPC health checks.
pub const HEALTH_LOOK: Duration = Duration::from_millis(100);
/// With `peer_listen = "off"`, how long an instance that does not lead accepts requests on a new
/// connection. That is enough for a probe, and then the client reconnects through its load balancer.
pub const STANDBY_CONNECTION: Duration = Duration::from_secs(1);
/// The default of `snapshot_entries` on a store. Instances start more often than members, and each
/// start reads the entries after the last snapshot.
pub const STORE_SNAPSHOT_ENTRIES: u64 = 100_000;
/// The default of `snapshot_bytes` on a store.
pub const STORE_SNAPSHOT_BYTES: u64 = 32 * 1024 * 1024;
/// How often a member that holds a request checks for a new leader.
pub const LEADER_LOOK: Duration = Duration::from_millis(20);
/// A package's begin is answered before its fsync, unless earlier ones have waited this long for
/// theirs.
pub const EARLY_BEGIN_LAG: Duration = Duration::from_millis(100);
/// How long a new leader reports the begins that its predecessors have lost as rollbacks.
pub const LOST_BEGINS_KEPT: Duration = Duration::from_secs(600);
/// For how many predecessors a leader reports lost begins. Each occupies a worker id meanwhile.
pub const LOST_BEGIN_LEADERS: usize = 16;
/// How long a leader that shuts down waits for its requests in progress before it transfers
/// leadership.
pub const BEFORE_HANDOVER: Duration = Duration::from_millis(200);
/// A follower that lags its leader by more than this is not ready.
pub const READY_BEHIND: Duration = Duration::from_secs(5);
/// How often certificates, keys and the clients file are checked for changes.
pub const RELOAD: Duration = accede_connect::limits::RELOAD;
/// How long a database counts as running after an agent has seen it.
pub const SIGHTING_KEPT: Duration = Duration::from_secs(5);
/// A database is a copy if the original is still seen this long after the copy appeared. An earlier
/// report may have been on its way during a restart or a failover.
pub const COPY_PROVEN_AFTER: Duration = Duration::from_secs(3);
/// The most addresses, and the most copies, that are remembered for one database.
pub const PLACES_KEPT: usize = 16;
/// How long `accede status` lists a refused copy or orphans after the last report of them.
pub const FINDING_KEPT: Duration = Duration::from_secs(15);
/// How many of a database's latest committed branches are remembered, in order to name those that it loses.
pub const AUDITED_BRANCHES: usize = 100_000;
/// For how long after an AT commit without a receipt a repeated order's missing receipt does not count as a loss.
pub const UNPROVEN_KEPT: Duration = Duration::from_secs(60 * 60);
/// How long `accede status` names the transactions of which a database has lost a part.
pub const LOSS_KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a single node waits at startup to become the leader. After that, startup fails.
pub const TAKE_OFFICE: Duration = Duration::from_secs(30);
/// How long a shutdown waits for open requests before it ends the sessions, and then for
/// connections to close before it drops them.
pub const DRAIN: Duration = Duration::from_secs(3);

/// Maximum number of ended transactions queued for the archive. Further ones are not archived. Only
/// ids and times are queued, so the queue takes less than 2 MiB.
pub const ARCHIVE_QUEUE: usize = 65_536;
/// Number of ended transactions that are looked up for the archive in one batch. Other tasks can
/// access the state between batches.
pub const ARCHIVE_BATCH: usize = 128;
/// Buffered lines are written to the archive once they reach this many bytes.
pub const ARCHIVE_BATCH_BYTES: usize = 256 * 1024;
/// Maximum length of an archive line, in bytes. If a transaction needs more, its problems and
/// repairs are omitted.
pub const ARCHIVE_LINE_BYTES: usize = 512 * 1024;
/// Number of files into which the archive is divided. To make room, the oldest file is deleted as a
/// whole.
pub const ARCHIVE_FILES: u64 = 8;
/// Default size of the archive, in bytes.
pub const ARCHIVE_BYTES: u64 = 1024 * 1024 * 1024;
/// Minimum configurable size of the archive, in bytes. Each of its files must hold the largest
/// single write.
pub const MIN_ARCHIVE_BYTES: u64 = 16 * 1024 * 1024;

/// Maximum number of URL prefixes in the allowlist for saga callbacks.
pub const CALLBACK_PREFIXES: usize = 256;
/// Maximum number of concurrent callbacks; fewer under a low limit on open files. Further ones wait. A
/// saga step that has waited for half of its attempt's timeout is rescheduled without using up an attempt.
pub const CALLBACKS_AT_ONCE: usize = 1024;
/// Maximum number of concurrent callbacks to one host, so that a slow host cannot starve the
/// others.
pub const CALLBACKS_PER_HOST: usize = 64;
/// How long a service may still be processing a callback that got no response, counted from the end
/// of the attempt. Servers and proxies end requests sooner. During this time, a 409 response to a
/// retry means "still being processed"; afterwards, it means "cannot be done" again.
pub const CALLBACK_UNDER_WAY: Duration = Duration::from_secs(300);
/// The least time that an action's confirm or cancel may take, in milliseconds. An action with a
/// longer timeout gets that.
pub const ACTION_CALL_MS: u32 = 10_000;
/// Timeout for connecting to the host of a callback.
pub const CALLBACK_CONNECT: Duration = Duration::from_secs(5);
/// Maximum number of idle connections that are kept to one host for callbacks.
pub const CALLBACK_IDLE_PER_HOST: usize = 64;
/// How long an idle connection for callbacks is kept.
pub const CALLBACK_IDLE: Duration = Duration::from_secs(90);
/// Maximum number of idle connections to one host of a registry, or to the trace collector.
pub const REGISTRY_IDLE_PER_HOST: usize = 2;
/// Delay before the daemon retries logging the outcome of a callback.
pub const TELL_AGAIN: Duration = Duration::from_millis(200);

/// Minimum configurable size of a log segment, in bytes. It must hold the largest log entry: a full
/// one plus one more message.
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
// Whatever fits in the smallest segment must also fit in a row of a store.
const _: () = assert!(MIN_SEGMENT_BYTES <= accede_log::rows::limits::ENTRY_BYTES as u64);

/// The first pause before an action is added again, if its transaction's begin has not arrived. It
/// doubles each time.
pub(crate) const BEGIN_PAUSE: Duration = Duration::from_millis(8);

/// The longest such pause. Together they last as long as a branch waits for the begin.
pub(crate) const LAST_BEGIN_PAUSE: Duration = Duration::from_millis(1024);

/// How long a repeated call waits to hear that its earlier attempt had no effect.
pub const CALL_WAIT: Duration = Duration::from_secs(2);

/// The longest pause between two checks during that wait.
pub(crate) const CALL_PAUSE: Duration = Duration::from_millis(32);

/// The processes that `accede status` can list. The one that has been silent longest makes room.
pub const MAX_PROCESSES: usize = 10_000;

/// How long a service without a session is listed after its latest call.
pub(crate) const PROCESS_KEPT: Duration = Duration::from_secs(3600);

/// The same, if others of its name and host go on calling, or if it does not describe itself.
pub(crate) const REPLICA_KEPT: Duration = Duration::from_secs(300);

/// The hosts that are named for each group of processes.
pub(crate) const SHOWN_HOSTS: usize = 3;
