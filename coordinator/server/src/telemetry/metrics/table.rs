//! The table of all counters and gauges.

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only increases, and resets to zero when the daemon starts.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// The definition of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// The name on `/metrics`.
    pub name: &'static str,
    /// The metric's type.
    pub kind: Kind,
    /// The label that distinguishes its series; empty if there is only one.
    pub label: &'static str,
    /// The unit of the value.
    pub unit: &'static str,
    /// The help text.
    pub meaning: &'static str,
}

const fn counter(
    name: &'static str,
    label: &'static str,
    unit: &'static str,
    meaning: &'static str,
) -> Metric {
    Metric {
        name,
        kind: Kind::Counter,
        label,
        unit,
        meaning,
    }
}

const fn gauge(
    name: &'static str,
    label: &'static str,
    unit: &'static str,
    meaning: &'static str,
) -> Metric {
    Metric {
        name,
        kind: Kind::Gauge,
        label,
        unit,
        meaning,
    }
}

pub(super) const TRANSACTIONS: Metric = gauge(
    "accede_transactions",
    "status",
    "transactions",
    "Transactions by status. Ended transactions count for as long as they are retained.",
);
pub(super) const BEGUN: Metric = counter(
    "accede_begun_total",
    "",
    "transactions",
    "Transactions begun.",
);
pub(super) const DECIDED: Metric = counter(
    "accede_decided_total",
    "decision",
    "transactions",
    "Decided transactions, by decision: commit or roll_back.",
);
pub(super) const ROLLED_BACK: Metric = counter(
    "accede_rolled_back_total",
    "reason",
    "transactions",
    "Transactions that were decided to roll back, by reason.",
);
pub(super) const STUCK: Metric = counter(
    "accede_stuck_total",
    "",
    "branches",
    "Branches that became stuck and need manual repair.",
);
pub(super) const LATE_RETRIES: Metric = counter(
    "accede_late_retries_total",
    "",
    "attempts",
    "Attempts after the 16th, for branches that are retried indefinitely. Messages are not counted.",
);
pub(super) const REGISTRATION_FAILURES: Metric = counter(
    "accede_registration_failures_total",
    "",
    "attempts",
    "Failed registrations and heartbeats in Nacos, Eureka or etcd.",
);
pub(super) const UNDO_MISSING: Metric = counter(
    "accede_undo_missing_total",
    "",
    "branches",
    "Branches of committed transactions that their database has lost, in a failover or a restore.",
);
pub(super) const REFUSED_WRITES: Metric = counter(
    "accede_refused_writes_total",
    "",
    "writes",
    "Writes that proxies and agents have refused, because they had neither an XID nor a mark.",
);
pub(super) const SERVER_CHANGES: Metric = counter(
    "accede_database_server_changes_total",
    "",
    "changes",
    "Times that another server took over a service's database, as in a failover.",
);
pub(super) const ORPHANS: Metric = gauge(
    "accede_orphans",
    "",
    "transactions",
    "Ended or unknown transactions with unfinished branches, counted once for each database.",
);
pub(super) const REFUSED_COPIES: Metric = gauge(
    "accede_refused_databases",
    "",
    "databases",
    "Databases that are refused because they may be copies.",
);
pub(super) const REWOUND: Metric = gauge(
    "accede_log_rewound",
    "",
    "0 or 1",
    "1 if the log has lost entries that an agent has seen, and waits for a recovery.",
);
pub(super) const STEPS_OVER: Metric = counter(
    "accede_saga_attempts_total",
    "outcome",
    "attempts",
    "Saga step attempts, by outcome: done, failed, unavailable, timed_out or refused.",
);
pub(super) const COMMANDS: Metric = counter(
    "accede_commands_total",
    "verb",
    "commands",
    "Commands logged and applied, by verb.",
);
pub(super) const REFUSALS: Metric = counter(
    "accede_refusals_total",
    "code",
    "requests",
    "Requests refused, by code.",
);
pub(super) const ENTRIES: Metric = counter(
    "accede_log_entries_total",
    "",
    "entries",
    "Log entries written. Divide accede_commands_total by this for the average number of \
     commands per entry.",
);
pub(super) const FSYNCS: Metric = counter(
    "accede_log_forced_writes_total",
    "",
    "writes",
    "Log fsyncs (fdatasync), or commits in the store, that requests wait for.",
);
pub(super) const LOG_BYTES: Metric = counter(
    "accede_log_bytes_total",
    "",
    "bytes",
    "Bytes written to the log.",
);
pub(super) const FLUSH: Metric = counter(
    "accede_log_flush_seconds_total",
    "",
    "seconds",
    "Time spent writing and fsyncing log entries.",
);
pub(super) const FLUSH_SUM: Metric = gauge(
    "accede_log_flush_seconds_sum",
    "",
    "seconds",
    "The former name of accede_log_flush_seconds_total, with the same value.",
);
pub(super) const FLUSH_MAX: Metric = gauge(
    "accede_log_flush_seconds_max",
    "",
    "seconds",
    "Duration of the slowest log write since startup, including its fsync.",
);
pub(super) const FLUSH_PENDING: Metric = gauge(
    "accede_log_flush_pending_seconds",
    "",
    "seconds",
    "How long the log write in progress has taken so far; 0 if there is none, and on a store.",
);
pub(super) const PREPARE_FAILURES: Metric = counter(
    "accede_log_prepare_failures_total",
    "",
    "times",
    "Failures to prepare the next log segment, usually because the disk is nearly full.",
);
pub(super) const STORE: Metric = gauge(
    "accede_store",
    "",
    "0 or 1",
    "1 if the log is in a database, otherwise 0.",
);
pub(super) const STORE_TROUBLE: Metric = gauge(
    "accede_store_trouble",
    "cause",
    "0 or 1",
    "1 while this instance cannot serve: unavailable, needs_recovery, cannot_refill or other.",
);
pub(super) const STORE_FAILURES: Metric = counter(
    "accede_store_maintenance_failures_total",
    "",
    "times",
    "Failures to write a snapshot to the store, or to trim the log there.",
);
pub(super) const LOG_INDEX: Metric = gauge(
    "accede_log_applied_index",
    "",
    "index",
    "Index of the last applied log entry.",
);
pub(super) const SNAPSHOT_INDEX: Metric = gauge(
    "accede_log_snapshot_index",
    "",
    "index",
    "Index of the last log entry that the newest snapshot covers.",
);
pub(super) const SEGMENTS: Metric =
    gauge("accede_log_segments", "", "files", "Log segments in use.");
pub(super) const ROW_LOCKS: Metric = gauge("accede_row_locks", "", "locks", "Row locks held.");
pub(super) const WAITING: Metric = gauge(
    "accede_waiting_requests",
    "",
    "requests",
    "Requests that wait for a row lock, a turn at a row, undecided rows, a database lock or a pool's connection.",
);
pub(super) const WAIT_LONGEST: Metric = gauge(
    "accede_wait_longest_seconds",
    "",
    "seconds",
    "The longest current wait of those requests, apart from waits for named locks.",
);
pub(super) const DATABASE_WAITS: Metric = gauge(
    "accede_database_waits",
    "kind",
    "sessions",
    "Sessions that wait for a database lock around held sessions, by who waits for whom: \
     global_for_global, global_for_plain, plain_for_global or plain_for_plain.",
);
pub(super) const PLAIN_WAIT_LONGEST: Metric = gauge(
    "accede_plain_wait_longest_seconds",
    "",
    "seconds",
    "The longest current wait of a plain session for a database lock of a global transaction.",
);
pub(super) const DEADLOCKS: Metric = counter(
    "accede_deadlocks_total",
    "",
    "transactions",
    "Transactions that were rolled back to end a deadlock across databases.",
);
pub(super) const PAYLOAD_BYTES: Metric = gauge(
    "accede_payload_bytes",
    "",
    "bytes",
    "Payloads held in memory: arguments of unfinished TCC, saga and 3PC branches, saga \
     results, messages (counted once per subscription), and a few bytes per XA branch on \
     MariaDB.",
);
pub(super) const WORKERS: Metric = gauge(
    "accede_workers",
    "",
    "processes",
    "Client processes with a lease.",
);
pub(super) const AGENTS: Metric = gauge("accede_agents", "", "processes", "Attached agents.");
pub(super) const SESSIONS: Metric = gauge(
    "accede_sessions",
    "kind",
    "sessions",
    "Open sessions, by kind: transactions (clients) or branches (agents).",
);
pub(super) const OPEN_ORDERS: Metric = gauge(
    "accede_open_orders",
    "",
    "orders",
    "Phase-two orders whose outcome is not logged yet.",
);
pub(super) const UNATTACHED: Metric = gauge(
    "accede_unattached_orders",
    "",
    "orders",
    "Orders waiting because no agent is attached for their resource, or none has capacity.",
);
pub(super) const PROMISES: Metric = gauge(
    "accede_promises",
    "",
    "promises",
    "3PC promises that have received no notification within their timeout, as last reported \
     by attached agents.",
);
pub(super) const PROMISES_OLDEST: Metric = gauge(
    "accede_promises_oldest_seconds",
    "",
    "seconds",
    "Age of the oldest promise in accede_promises.",
);
pub(super) const PROMISES_IMPOSSIBLE: Metric = gauge(
    "accede_impossible_promises",
    "",
    "promises",
    "Promises in accede_promises that contradict the coordinator's state. They need manual repair.",
);
pub(super) const PROMISES_ALONE: Metric = counter(
    "accede_promises_alone_total",
    "",
    "steps",
    "Steps that 3PC participants took on their own, without an order.",
);
pub(super) const MESSAGES_WAITING: Metric = gauge(
    "accede_messages_waiting",
    "subscription",
    "messages",
    "Messages waiting for delivery, by subscription.",
);
pub(super) const MESSAGES_OLDEST: Metric = gauge(
    "accede_messages_oldest_seconds",
    "subscription",
    "seconds",
    "Age of the oldest message in accede_messages_waiting, by subscription. Use this for alerting.",
);
pub(super) const MESSAGES_UNSENT: Metric = gauge(
    "accede_outbox_messages",
    "database",
    "messages",
    "Unsent messages, by database. 0 unless a message has been waiting there for several \
     seconds.",
);
pub(super) const MESSAGES_PARKED: Metric = gauge(
    "accede_messages_parked",
    "database",
    "messages",
    "Messages from a broker whose handler failed, and those queued behind them, by database.",
);
pub(super) const OUTBOX_OLDEST: Metric = gauge(
    "accede_outbox_oldest_seconds",
    "database",
    "seconds",
    "Age of the oldest unsent or parked message, by database. Use this for alerting.",
);
pub(super) const RELAY_SILENT: Metric = gauge(
    "accede_outbox_relay_silent_seconds",
    "database",
    "seconds",
    "Time since an agent or relay last reported, for each database that has sent messages.",
);
pub(super) const MESSAGES_BACKLOG: Metric = gauge(
    "accede_messages_backlog_ratio",
    "subscription",
    "ratio",
    "The backlog as a share of the limit at which the subscription stops its topic.",
);
pub(super) const MESSAGES_OUTAGE: Metric = gauge(
    "accede_messages_outage",
    "subscription",
    "0 or 1",
    "1 while messages fail and none gets through, so that failures do not use up attempts.",
);
pub(super) const MESSAGES_DELIVERED: Metric = counter(
    "accede_messages_delivered_total",
    "subscription",
    "messages",
    "Messages delivered since the subscription was created. Not reset by restarts.",
);
pub(super) const MESSAGES_DROPPED: Metric = counter(
    "accede_messages_dropped_total",
    "subscription",
    "messages",
    "Messages that operators skipped since the subscription was created. Not reset by restarts.",
);
pub(super) const QUEUE: Metric = gauge(
    "accede_queued_commands",
    "",
    "commands",
    "Commands waiting to be logged.",
);
pub(super) const ARCHIVED: Metric = counter(
    "accede_archived_total",
    "",
    "transactions",
    "Ended transactions written to the archive.",
);
pub(super) const ARCHIVE_DROPPED: Metric = counter(
    "accede_archive_dropped_total",
    "reason",
    "transactions",
    "Ended transactions that are missing from the archive: it could not keep up (behind), they \
     were forgotten too early (forgotten), or it could not be written (failed).",
);
pub(super) const ARCHIVE_REMOVED: Metric = counter(
    "accede_archive_removed_files_total",
    "",
    "files",
    "Archive files deleted to stay within the size limit.",
);
pub(super) const LEADER: Metric = gauge(
    "accede_leader",
    "",
    "0 or 1",
    "1 if this daemon is the leader, otherwise 0.",
);
pub(super) const MEMBERS: Metric = gauge(
    "accede_members",
    "",
    "members",
    "Voting members of the cluster, or running instances on a store.",
);
pub(super) const MEMBERS_PRESENT: Metric = gauge(
    "accede_members_present",
    "",
    "members",
    "Voting members that respond to this member, including itself.",
);
pub(super) const CERTIFICATE_EXPIRY: Metric = gauge(
    accede_connect::certificate::EXPIRY_METRIC,
    "",
    "seconds",
    "When the TLS certificate or its authority expires, as Unix time; 0 without TLS.",
);
pub(super) const RELOAD_FAILED: Metric = gauge(
    accede_connect::certificate::RELOAD_FAILED_METRIC,
    "",
    "0 or 1",
    "1 if a changed certificate or clients file cannot be used, otherwise 0.",
);
pub(super) const REFUSED_LOGINS: Metric = counter(
    "accede_refused_logins_total",
    "",
    "times",
    "Failed TLS handshakes, and requests with a wrong token or without the role that they need.",
);
pub(super) const UPTIME: Metric = gauge(
    "accede_uptime_seconds",
    "",
    "seconds",
    "Time since the daemon started.",
);

pub(super) const SPANS: Metric = counter(
    "accede_spans_total",
    "outcome",
    "spans",
    "Trace spans, by outcome: exported, or dropped because the collector did not accept them \
     in time.",
);

/// All counters and gauges of the daemon.
pub const TABLE: &[Metric] = &[
    TRANSACTIONS,
    BEGUN,
    DECIDED,
    ROLLED_BACK,
    STUCK,
    LATE_RETRIES,
    REGISTRATION_FAILURES,
    UNDO_MISSING,
    REFUSED_WRITES,
    SERVER_CHANGES,
    ORPHANS,
    REFUSED_COPIES,
    REWOUND,
    STEPS_OVER,
    COMMANDS,
    REFUSALS,
    ENTRIES,
    FSYNCS,
    LOG_BYTES,
    FLUSH,
    FLUSH_SUM,
    FLUSH_MAX,
    FLUSH_PENDING,
    PREPARE_FAILURES,
    STORE,
    STORE_TROUBLE,
    STORE_FAILURES,
    LOG_INDEX,
    SNAPSHOT_INDEX,
    SEGMENTS,
    ROW_LOCKS,
    WAITING,
    WAIT_LONGEST,
    DATABASE_WAITS,
    PLAIN_WAIT_LONGEST,
    DEADLOCKS,
    PAYLOAD_BYTES,
    WORKERS,
    AGENTS,
    SESSIONS,
    OPEN_ORDERS,
    UNATTACHED,
    PROMISES,
    PROMISES_OLDEST,
    PROMISES_IMPOSSIBLE,
    PROMISES_ALONE,
    MESSAGES_WAITING,
    MESSAGES_OLDEST,
    MESSAGES_DELIVERED,
    MESSAGES_DROPPED,
    MESSAGES_BACKLOG,
    MESSAGES_OUTAGE,
    MESSAGES_UNSENT,
    MESSAGES_PARKED,
    OUTBOX_OLDEST,
    RELAY_SILENT,
    QUEUE,
    ARCHIVED,
    ARCHIVE_DROPPED,
    ARCHIVE_REMOVED,
    SPANS,
    LEADER,
    MEMBERS,
    MEMBERS_PRESENT,
    CERTIFICATE_EXPIRY,
    RELOAD_FAILED,
    REFUSED_LOGINS,
    UPTIME,
];
