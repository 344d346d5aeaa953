//! Every limit and timeout of the running agent, with its unit and rationale.

use std::time::Duration;

/// Limits and timeouts of an [`RmAgent`](super::RmAgent). The defaults suit production.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentLimits {
    /// Maximum number of commit orders whose undo records are deleted by one DELETE.
    pub commit_batch: usize,
    /// Delay after a DELETE of undo records. Commit orders that arrive during the delay share the
    /// next DELETE, and an order that arrives later does not wait. The delay blocks no other
    /// transaction, because the commit decision has already released the row locks.
    pub commit_gather: Duration,
    /// Maximum number of AT branches that are rolled back in one local transaction. A batch holds
    /// the branches whose orders arrived while the previous batch ran. A rollback never waits for
    /// more orders, because its rows would stay locked in the meantime.
    pub rollback_batch: usize,
    /// Maximum number of concurrent rollbacks in one database, each in its own local transaction,
    /// including the confirms and cancels of the database's actions. It is below the number of
    /// phase-two connections, so that commits get a connection even if all these rollbacks wait for
    /// local locks.
    pub rollbacks: usize,
    /// Maximum number of prepared transactions that are committed concurrently in one database.
    /// These commits never wait for a lock. If applications prepare transactions faster than they
    /// are committed, prepared transactions pile up until the database accepts no more.
    pub commits: usize,
    /// Maximum number of XA branches that one database's pool keeps open. The first branch of a
    /// transaction stays open until it is known whether it is the only one. An open branch holds
    /// its connection, so at most [`XA_OPEN_PERCENT`](crate::limits::XA_OPEN_PERCENT) of the pool's
    /// connections are used for this. With 0, every branch is prepared immediately.
    pub kept_open: usize,
    /// Maximum number of saga steps that run concurrently in one database. Each step needs a
    /// connection from the step pool, so the size of that pool is also a limit.
    pub steps: usize,
    /// Maximum number of orders for one resource that the agent has accepted but not finished. It
    /// responds to further orders with "unavailable", and the coordinator retries them.
    pub orders: usize,
    /// How long one step of phase two may take before the database counts as unavailable.
    pub phase_two: Duration,
    /// How often the agent sweeps each database, that is, searches it for undo records, fences and
    /// prepared transactions that ended transactions have left behind.
    pub sweep_interval: Duration,
    /// Minimum age of the undo records and prepared transactions that the periodic cleanup
    /// examines. Newer ones usually belong to transactions that have not ended yet.
    pub leftover_age: Duration,
    /// Minimum time that a marker, the row that records a branch as finished, is kept. A marker
    /// blocks a late local commit, so this must exceed ten minutes, after which no AT or XA branch
    /// commits. It must also exceed the duration of any TCC try, 3PC branch or saga step.
    ///
    /// Give all agents of a database the same value, or one takes the markers that another has deleted for lost
    /// commits.
    pub marker_age: Duration,
    /// Maximum number of old undo records, fences or prepared transactions that are read and
    /// checked with the coordinator in one batch.
    pub sweep_batch: usize,
    /// How long a 3PC participant waits for an order for a promise. It then asks the coordinator,
    /// and proceeds on its own where the outcome is certain. Too low a value causes needless work,
    /// but is safe.
    pub three_phase_timeout: Duration,
    /// Initial delay before the agent retries an unreachable database. It doubles with each
    /// failure.
    pub database_backoff_first: Duration,
    /// Maximum delay before the agent retries an unreachable database.
    pub database_backoff_longest: Duration,
    /// How long one attempt to reach and check a database may take.
    pub database_check: Duration,
    /// How long the agent waits at startup for the first response from a coordinator that is up. If
    /// the coordinator refuses a name within this time, startup fails. A later refusal appears in
    /// the log and in the resource's state.
    pub first_answer: Duration,
    /// How long [`RmAgent::shutdown`](super::RmAgent::shutdown) waits for open branches, then for
    /// orders in progress, and then for confirmations from the coordinator.
    pub shutdown: Duration,
}

impl Default for AgentLimits {
    fn default() -> Self {
        Self {
            commit_batch: 500,
            commit_gather: Duration::from_millis(10),
            rollback_batch: 64,
            rollbacks: 3,
            commits: 7,
            kept_open: 64,
            steps: 8,
            orders: 65_536,
            phase_two: Duration::from_secs(45),
            sweep_interval: Duration::from_secs(5 * 60),
            leftover_age: Duration::from_secs(10 * 60),
            marker_age: Duration::from_secs(60 * 60),
            sweep_batch: 500,
            three_phase_timeout: Duration::from_secs(10),
            database_backoff_first: Duration::from_millis(200),
            database_backoff_longest: Duration::from_secs(5),
            database_check: Duration::from_secs(10),
            first_answer: Duration::from_secs(3),
            shutdown: Duration::from_secs(10),
        }
    }
}

/// How much longer than its wait limit a branch's request to the coordinator may take, so that the
/// response arrives before the agent gives up.
pub(super) const ANSWER_MARGIN: Duration = Duration::from_millis(500);

/// Maximum length of the reason why a branch's transaction must not commit, in bytes. A longer text
/// is truncated.
pub(super) const MAX_DETAIL_BYTES: usize = 1024;

/// How long the agent waits for the coordinator to report which transactions have ended.
pub(super) const ENDED_QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the agent waits for the coordinator to report whether a resource name that it refused
/// is now free.
pub(super) const NAME_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the agent checks that its database still has the latest committed branches.
pub(super) const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
/// How long after missing some of them it looks again. By then, it knows if it has read a standby or a copy.
pub(super) const AUDIT_RECHECK: Duration = Duration::from_secs(4);
/// Audits leave out the transactions that are this close to [`AgentLimits::marker_age`], because clocks differ.
pub(super) const AUDIT_MARGIN: Duration = Duration::from_secs(5 * 60);
/// How many of its own latest commits the agent remembers for audits, which a new leader does not know.
pub(super) const JOURNAL_BRANCHES: usize = 50_000;
/// Timeout for reporting who blocks whom. A later response would be about stale waits.
pub(super) const REPORT_LOCK_WAITS: Duration = Duration::from_secs(1);
/// How often the agent checks the identity of an attached database, as a multiple of
/// [`AgentLimits::database_backoff_longest`]. The database may have been recreated or moved to
/// another cluster.
pub(super) const IDENTITY_CHECK_FACTOR: u32 = 6;

/// Maximum time that a 3PC participant waits for the coordinator to report the state of the
/// transactions in which it has voted yes.
pub(super) const STANDING_QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between polls for 3PC branches whose order is overdue. The interval is a
/// quarter of [`AgentLimits::three_phase_timeout`], clamped to this minimum and `PROMISE_POLL_MAX`.
pub(super) const PROMISE_POLL_MIN: Duration = Duration::from_millis(100);
/// Maximum interval between polls for 3PC branches whose order is overdue, unless the query is
/// slow.
pub(super) const PROMISE_POLL_MAX: Duration = Duration::from_secs(30);
/// After a poll for 3PC branches whose order is overdue, the agent waits at least this multiple of
/// the time that the query took. It is slow if `accede_fence` holds many finished branches.
pub(super) const PROMISE_POLL_FACTOR: u32 = 10;

/// The first and the longest delay before a request to hold a branch is repeated, while its
/// transaction is being committed.
pub(super) const HOLD_RETRY: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(250)];

/// How long the owner of a held branch waits for the coordinator to log that the branch is doomed.
/// A client's error is delayed meanwhile.
pub(super) const DOOM_WAIT: Duration = Duration::from_secs(1);

/// How often the agent asks about held branches that have waited this long for an order. Another
/// agent may have received the order while this one was disconnected.
pub(super) const HELD_CHECK_EVERY: Duration = Duration::from_secs(2);

/// How long a statement with SKIP LOCKED waits to learn which transactions have committed. Without
/// a response, it skips their rows too.
pub(super) const SETTLED_TIMEOUT: Duration = Duration::from_secs(2);

/// How many transactions the agent asks about for such a statement in one request.
pub(super) const SETTLED_BATCH: usize = 500;

/// How many held branches the agent asks about in one request.
pub(super) const HELD_CHECK_BATCH: usize = 500;

/// New XA branches wait while their database has this many prepared transactions that are decided
/// but not finished. Otherwise, applications that prepare transactions faster than the database
/// finishes them would exhaust `max_prepared_transactions`.
pub(super) const XA_MAX_BACKLOG: usize = 64;

/// Maximum time that new XA branches wait for prepared transactions to finish. Waiting longer would
/// not help.
pub(super) const XA_BACKLOG_MAX_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of orphans per resource that the agent tracks and logs. An orphan is an
/// unfinished branch whose transaction has ended or is unknown to the coordinator.
pub(super) const MAX_ORPHANS: usize = 10_000;

/// Maximum total payload size of the unfinished orders for one resource, in bytes. The agent
/// responds to further orders with "unavailable", and the coordinator retries them.
pub(super) const MAX_PAYLOAD_BYTES_IN_FLIGHT: usize = 64 * 1024 * 1024;

/// Maximum length of an agent or resource name, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 128;

/// Maximum number of resources of one agent.
pub(super) const MAX_RESOURCES: usize = 64;

/// Maximum number of messages that are read from a database and sent in one batch.
pub(super) const RELAY_BATCH: usize = 500;
/// A batch of messages is sent once it reaches this many bytes.
pub(super) const RELAY_BATCH_BYTES: usize = 1024 * 1024;
/// How long the agent waits for the coordinator to accept messages.
pub(super) const PUBLISH: Duration = Duration::from_secs(10);
/// Term of the lease that makes one agent the only sender of a database's messages. The agent
/// renews it after a third of the term.
pub(super) const RELAY_TERM: Duration = Duration::from_secs(10);
/// Initial delay between polls of the outbox. It doubles while the outbox is empty.
pub(super) const RELAY_IDLE_FIRST: Duration = Duration::from_millis(2);
/// Maximum delay between polls of the outbox.
pub(super) const RELAY_IDLE_LONGEST: Duration = Duration::from_millis(500);
/// After a slow poll of the outbox, the agent waits about this multiple of the time that it took.
pub(super) const RELAY_IDLE_FACTOR: u32 = 10;
/// How long the agent stops sending a topic's messages after the coordinator has refused one,
/// unless the coordinator specifies a delay.
pub(super) const RELAY_TOPIC_PAUSE: Duration = Duration::from_secs(2);
/// How long the relay keeps using the full outbox query, which also looks up each message's global
/// decision, after the fast query returned a full page or a message that may have to wait.
pub(super) const RELAY_FULL_READ_PERIOD: Duration = Duration::from_secs(1);
/// How often the agent deletes the rows of sent messages while new ones keep arriving.
pub(super) const RELAY_DELETE_AFTER: Duration = Duration::from_millis(40);
/// Number of sent messages at which their outbox rows are deleted without waiting for
/// `RELAY_DELETE_AFTER`.
pub(super) const RELAY_MAX_PENDING_DELETES: usize = 128;
/// Interval between checks for the outbox table while it does not exist.
pub(super) const RELAY_NO_TABLE: Duration = Duration::from_secs(5);
/// Delay before a retry after a message operation failed in the database, coordinator or broker.
pub(super) const RELAY_PAUSE: Duration = Duration::from_secs(1);

/// How long a subscription waits for the coordinator to say whether a database that has just become available is
/// a copy. Its messages must also flow without a coordinator.
pub(super) const FIRST_VERDICT: Duration = Duration::from_secs(3);
/// Delay between the attempts of a parked message while all messages of its subscription fail.
pub(super) const PARKED_OUTAGE_PAUSE: Duration = Duration::from_secs(2);
/// If a poll of the outbox takes no longer than this, the next one starts as soon as a message is
/// written.
pub(super) const RELAY_FAST_POLL: Duration = Duration::from_millis(20);
/// How long the agent waits for a broker's response at startup. A slower broker is checked on first
/// use.
pub(super) const BROKER_STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks whether a broker has durably stored, or may have lost, the messages that
/// it acknowledged.
pub(super) const SETTLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between reports of a database's message backlog.
pub(super) const BACKLOG_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long the inbox remembers a received message or request, in addition to the age of the oldest
/// message that is still waiting anywhere.
pub(super) const INBOX_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval between purges of expired inbox rows.
pub(super) const INBOX_PURGE_INTERVAL: Duration = Duration::from_secs(600);

/// The first and the longest pause between the searches for orphans that follow a change of leader.
pub(super) const ORPHAN_SEARCH_PAUSE: [Duration; 2] =
    [Duration::from_secs(1), Duration::from_secs(15)];
/// How many XIDs of orphans the coordinator is told.
pub(super) const REPORTED_ORPHANS: usize = 100;
