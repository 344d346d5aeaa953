//! Every limit and time-out of the running agent, with its unit and its reason.

use std::time::Duration;

/// Limits and time-outs of an [`RmAgent`](super::RmAgent). The defaults suit production.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentLimits {
    /// Maximum number of commit orders whose undo records are deleted by one DELETE.
    pub commit_batch: usize,
    /// Pause after a DELETE of undo records. Commit orders that come in it share the next DELETE, and
    /// an order that comes later does not wait. The decision has already released their row locks.
    pub commit_gather: Duration,
    /// Maximum number of AT branches that are rolled back in one local transaction.
    /// These are the branches whose orders came while the last such
    /// transaction ran. A rollback never waits for further orders, because its rows stay locked
    /// meanwhile.
    pub rollback_batch: usize,
    /// Maximum number of rollbacks that run at the same time in one database, each in a local
    /// transaction of its own, together with the confirms and cancels of the database's actions. It
    /// is below the number of phase-two connections, so that commits have a connection even if all
    /// these rollbacks wait for local locks.
    pub rollbacks: usize,
    /// Maximum number of prepared transactions of one database that are committed at the same time.
    /// These commits wait for no lock. If applications prepare transactions faster than they are
    /// committed, prepared transactions pile up until the database accepts no more.
    pub commits: usize,
    /// Maximum number of XA branches that the pool of one database keeps open. The first branch of
    /// a transaction stays open until it is known whether it is the only one. It occupies its
    /// connection meanwhile, so at most [`XA_OPEN_PERCENT`](crate::limits::XA_OPEN_PERCENT) of the
    /// pool's connections are used for this. With 0, every branch is prepared at once.
    pub kept_open: usize,
    /// Maximum number of saga steps that the actions of one database run at the same time. Each
    /// step needs one of the connections for steps, so their number is a limit, too.
    pub steps: usize,
    /// Maximum number of orders for one resource that the agent has accepted but not finished. It
    /// answers further ones with "unavailable", and the coordinator repeats them.
    pub orders: usize,
    /// How long one step of phase two may take before the database counts as unavailable.
    pub phase_two: Duration,
    /// How often the agent searches each database for what ended transactions left behind.
    pub sweep_interval: Duration,
    /// The search looks only at undo records and prepared transactions that are older than this.
    /// Younger ones usually belong to transactions that have not ended yet.
    pub leftover_age: Duration,
    /// How long the markers of finished branches are kept at least. A marker stops a local commit
    /// that comes late. So this must be longer than ten minutes, after which no branch of AT or XA
    /// commits, and longer than any try of TCC, promise of 3PC or step of a saga takes.
    pub marker_age: Duration,
    /// Maximum number of leftovers that are read, and asked about, at once.
    pub sweep_batch: usize,
    /// How long a participant of 3PC waits for news about a promise. After that, it asks the
    /// coordinator, and does by itself what is certain. A value that is too low causes needless
    /// work, but no harm.
    pub three_phase_timeout: Duration,
    /// Pause before the agent tries again to reach a database. It doubles with each further
    /// failure.
    pub database_backoff_first: Duration,
    /// Longest pause before the agent tries again to reach a database.
    pub database_backoff_longest: Duration,
    /// How long one attempt to reach and check a database may take.
    pub database_check: Duration,
    /// How long the start of the agent waits for the first answer of a coordinator that is up. If
    /// the coordinator refuses a name within this time, the start fails. A later refusal is in the
    /// log and in the state of the resource.
    pub first_answer: Duration,
    /// How long [`RmAgent::shutdown`](super::RmAgent::shutdown) waits for open branches, then for
    /// orders that are being carried out, and then for confirmations from the coordinator.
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

/// A branch's request to the coordinator may take this much longer than its wait limit there, so
/// that the answer arrives before the agent gives up.
pub(super) const ANSWER_MARGIN: Duration = Duration::from_millis(500);

/// Longest text that says why a branch's transaction must not commit, in bytes; the rest is cut
/// off.
pub(super) const MAX_DETAIL_BYTES: usize = 1024;

/// How long the agent waits for the coordinator to say which transactions have ended.
pub(super) const ASK_ENDED: Duration = Duration::from_secs(30);

/// How long the agent waits for the coordinator to say whether a name that it refused is free now.
pub(super) const ASK_NAME: Duration = Duration::from_secs(10);
/// How long commits that found no undo record wait for the coordinator to say whether they were repeats.
pub(super) const REPORT_MISSING_UNDO: Duration = Duration::from_secs(2);
/// How often an attached database is asked for its identity, as a multiple of
/// [`AgentLimits::database_backoff_longest`]. The database may have been created anew, or handed
/// over to another cluster.
pub(super) const LOOKS_BETWEEN: u32 = 6;

/// Longest time that a participant of 3PC waits for the coordinator's answer about its promises.
pub(super) const ASK_STANDING_LONGEST: Duration = Duration::from_secs(5);

/// Shortest pause between two checks of the promises of 3PC. The pause is a quarter of
/// [`AgentLimits::three_phase_timeout`], within these two limits.
pub(super) const ALONE_LOOK_SHORTEST: Duration = Duration::from_millis(100);
/// Longest pause between two checks of the promises of 3PC, unless reading them is slow.
pub(super) const ALONE_LOOK_LONGEST: Duration = Duration::from_secs(30);
/// After reading promises, the agent pauses for at least this many times as long as it took to read
/// them. Reading is slow if the table holds many finished branches.
pub(super) const ALONE_LOOK_SHARE: u32 = 10;

/// New XA branches wait while their database has this many prepared transactions that are decided
/// but not ended. Otherwise, applications that prepare transactions faster than the database ends
/// them would use up its `max_prepared_transactions`.
pub(super) const XA_BEHIND: usize = 64;

/// Longest time that new XA branches wait for prepared transactions to be ended. If this is not
/// enough, waiting does not help.
pub(super) const XA_BEHIND_LONGEST: Duration = Duration::from_secs(5);

/// Maximum number of orphans that the agent remembers, and names in the log, for each resource.
pub(super) const MAX_ORPHANS: usize = 10_000;

/// Maximum size of the payloads of all unfinished orders for one resource, in bytes. The agent
/// answers further orders with "unavailable", and the coordinator repeats them.
pub(super) const MAX_PAYLOAD_BYTES_IN_HAND: usize = 64 * 1024 * 1024;

/// Longest name of an agent or a resource, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 128;

/// Maximum number of resources of one agent.
pub(super) const MAX_RESOURCES: usize = 64;

/// Maximum number of messages that are read from a database, and sent, at once.
pub(super) const RELAY_BATCH: usize = 500;
/// A request with messages is closed once it has this many bytes of them.
pub(super) const RELAY_BATCH_BYTES: usize = 1024 * 1024;
/// How long the agent waits for the coordinator to take messages.
pub(super) const PUBLISH: Duration = Duration::from_secs(10);
/// How long an agent is the only one that sends the messages of a database. It renews this after a
/// third of the time.
pub(super) const RELAY_TERM: Duration = Duration::from_secs(10);
/// First pause before the agent looks for messages again. It doubles as long as there are none.
pub(super) const RELAY_IDLE_FIRST: Duration = Duration::from_millis(2);
/// Longest pause before the agent looks for messages again.
pub(super) const RELAY_IDLE_LONGEST: Duration = Duration::from_millis(500);
/// The agent pauses about this many times as long as a slow look for messages took.
pub(super) const RELAY_IDLE_SHARE: u32 = 10;
/// How long the agent sends no messages of a topic after the coordinator has refused one, unless the
/// coordinator names a time.
pub(super) const RELAY_CLOSED: Duration = Duration::from_secs(2);
/// How long the agent reads messages only together with their global decisions, after a cheaper read was
/// not enough.
pub(super) const RELAY_THOROUGH: Duration = Duration::from_secs(1);
/// How often the agent deletes the rows of messages that it has sent, while they keep coming.
pub(super) const RELAY_DELETE_AFTER: Duration = Duration::from_millis(40);
/// So many rows of sent messages are deleted without a wait for that time.
pub(super) const RELAY_LEAVING: usize = 128;
/// Pause between two looks for the table of messages where there is none.
pub(super) const RELAY_NO_TABLE: Duration = Duration::from_secs(5);
/// Pause after the database, the coordinator or the broker could not do what was asked for messages.
pub(super) const RELAY_PAUSE: Duration = Duration::from_secs(1);
/// A look for messages that takes no longer than this is followed by the next as soon as one is written.
pub(super) const RELAY_QUICK_LOOK: Duration = Duration::from_millis(20);
/// How long the start waits for a broker's answer. One that is slower is checked when it is used.
pub(super) const BROKER_FIRST_LOOK: Duration = Duration::from_secs(10);
/// Pause between two looks for messages that a broker has settled, or lost.
pub(super) const SETTLE_LOOK: Duration = Duration::from_secs(2);
/// Pause between two reports of the messages that wait in a database.
pub(super) const BACKLOG_LOOK: Duration = Duration::from_secs(5);
/// How long it is remembered that a message or a request was received, beyond the age of the oldest
/// message that still waits anywhere.
pub(super) const INBOX_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Pause between two looks for what was received long ago.
pub(super) const INBOX_LOOK: Duration = Duration::from_secs(600);
