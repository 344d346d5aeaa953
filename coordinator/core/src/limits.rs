//! The state machine's limits and timeouts, with their units and rationale.

pub use accede_rules::limits::{BACKOFF_CAP_MS, BACKOFF_FIRST_MS, MAX_TEXT_BYTES, RETRY_BUDGET};

/// Longest name of a transaction, worker or resource, in bytes. Names appear in tables and logs.
pub const MAX_NAME_BYTES: usize = 128;
/// Longest text in each field of a [`crate::Problem`], in bytes. Longer text is truncated. This is
/// enough to show the differences in a wide row.
pub const MAX_PROBLEM_BYTES: usize = 8_192;
/// Longest transaction timeout, in milliseconds: one day. An undecided transaction can hold its row
/// locks for this long.
pub const MAX_TIMEOUT_MS: u32 = 86_400_000;
/// The timeout used for a lock or DTM transaction that has none, in milliseconds: 100 years.
pub const NO_TIMEOUT_MS: u64 = 3_153_600_000_000;
/// Maximum number of row locks per branch: four for each of 10,000 rows. At 50 bytes each, they
/// fill [`MAX_LOCK_BYTES_PER_BRANCH`].
pub const MAX_LOCKS_PER_BRANCH: usize = 40_000;
/// Longest row lock key, in bytes: enough for any reasonable primary key.
pub const MAX_LOCK_KEY_BYTES: usize = 1_024;
/// Maximum number of escrow columns that a branch can change in one row.
pub const MAX_ESCROW_COLUMNS: usize = 16;
/// Maximum total size of a branch's row lock keys, in bytes. They must fit in one log entry with
/// room for other commands.
pub const MAX_LOCK_BYTES_PER_BRANCH: usize = 2_097_152;
/// Maximum number of rows in a branch of a Seata client.
pub const MAX_SEATA_LOCKS: usize = 500_000;
/// Maximum total size of the row keys in a branch of a Seata client, each with its table name, in
/// bytes. They must fit in one log entry, so a `segment_bytes` below 16 MiB lowers this limit.
pub const MAX_SEATA_LOCK_BYTES: usize = 12_582_912;
/// Largest branch payload, in bytes. Payloads are meant for the arguments of one call, not for
/// documents.
pub const MAX_PAYLOAD_BYTES: usize = 65_536;
/// Largest description of a held branch's holder, in bytes: an address, a certificate's digest and
/// a secret.
pub const MAX_HOLDER_BYTES: usize = 1_024;
/// Maximum total size of the payloads of unfinished branches and the retained saga results, in
/// bytes. They are kept in memory. At the limit, new payloads are refused, but results are still
/// accepted because their steps have already run.
pub const MAX_PAYLOAD_BYTES_IN_ALL: u64 = 1_073_741_824;
/// Maximum number of steps per saga.
pub const MAX_STEPS: usize = 64;
/// Maximum total size of a saga's step inputs, in bytes. They must fit in one log entry with room
/// for other commands.
pub const MAX_PLAN_BYTES: usize = 1_048_576;
/// Largest result of a saga step, in bytes. A step's order includes the results of the steps before
/// it, so many results must fit in one order.
pub const MAX_STEP_RESULT_BYTES: usize = 16_384;
/// Longest callback URL, in bytes.
pub const MAX_URL_BYTES: usize = 1_024;
/// Maximum number of failed attempts that a saga can allow for a step before it rolls back.
pub const MAX_STEP_ATTEMPTS: u32 = 1_000;
/// Longest retry delay that a participant can request, in milliseconds.
pub const MAX_RETRY_AFTER_MS: u32 = 600_000;
/// Maximum number of action names: enough for a large application, but too few to exhaust memory.
pub const MAX_ACTIONS: usize = 16_384;
/// Largest message as delivered to subscribers, in bytes: a body of [`MAX_PAYLOAD_BYTES`], 16 KiB
/// of headers, and the topic, key and id.
pub const MAX_MESSAGE_BYTES: usize = 86_016;
/// Longest message key, in bytes. A key identifies the entity whose messages must stay in order.
pub const MAX_MESSAGE_KEY_BYTES: usize = 1_024;
/// Maximum number of subscriptions. Each has its own metrics.
pub const MAX_SUBSCRIPTIONS: usize = 1_024;
/// Maximum number of subscriptions per topic. Each message creates one delivery per subscription.
pub const MAX_SUBSCRIPTIONS_PER_TOPIC: usize = 64;
/// Maximum number of pending messages per subscription. At the limit, new messages on the topic are
/// refused and stay in their senders' databases.
pub const MAX_WAITING_MESSAGES: usize = 100_000;
/// Maximum total size of the pending messages per subscription, in bytes. They are kept in memory.
pub const MAX_WAITING_BYTES: u64 = 268_435_456;
/// Maximum number of pending messages across all subscriptions. This leaves half of
/// [`MAX_OPEN_TRANSACTIONS`] for other transactions.
pub const MAX_WAITING_MESSAGES_IN_ALL: u64 = 524_288;
/// Maximum total size of the pending messages across all subscriptions, in bytes. This leaves half
/// of [`MAX_PAYLOAD_BYTES_IN_ALL`] for other transactions.
pub const MAX_WAITING_BYTES_IN_ALL: u64 = 536_870_912;
/// A subscription that shares its topic can exceed its limits until its oldest message is this many
/// milliseconds old, or three quarters of the room for all subscriptions are in use. The others
/// keep receiving while an operator reacts to the alert.
pub const OVERFILL_MS: u64 = 900_000;
/// Maximum for a subscription's `--concurrency`.
pub const MAX_DELIVERY_CONCURRENCY: u32 = 1_024;
/// Maximum for a subscription's `--timeout`, in milliseconds.
pub const MAX_DELIVERY_TIMEOUT_MS: u32 = 3_600_000;
/// Maximum for a subscription's `--attempts`.
pub const MAX_DELIVERY_ATTEMPTS: u32 = 1_000_000;
/// Maximum number of dropped messages that stay listed after their subscription is removed. Without
/// this limit, they would evict all other ended transactions from memory.
pub const MAX_DROPPED_KNOWN: usize = 1_000;
/// Maximum nesting depth of named locks around a transaction.
pub const MAX_LOCK_DEPTH: usize = 64;
/// Maximum number of permits of a named lock. Each request for a permit scans all holders.
pub const MAX_PERMITS: u32 = 10_000;
/// A named lock's fencing token is at least this factor times the milliseconds since 2026. The
/// factor exceeds the possible grant rate and keeps tokens below 2^53, the limit of exact integers
/// in JavaScript.
pub const TOKENS_PER_MILLISECOND: u64 = 1_000;
/// Maximum number of sequences. Sequences are never deleted.
pub const MAX_SEQUENCES: usize = 100_000;
/// Maximum count of numbers that one request can allocate from a sequence.
pub const MAX_NUMBERS_AT_ONCE: u32 = 1_000_000_000;
/// Maximum number of branches that a transaction can begin with. It is also the limit for all its
/// branches in logs without [`Command::LimitBranches`](crate::Command::LimitBranches).
pub const MAX_BRANCHES: usize = 1_024;
/// Default for `max_branches`: how many branches a transaction can have. Each autocommit statement
/// is a branch, and takes about 500 bytes of memory.
pub const BRANCHES: u32 = 100_000;
/// Maximum for `max_branches`.
pub const MAX_BRANCH_LIMIT: u32 = 1_000_000;
/// Maximum number of requests remembered for each [`MAX_BRANCHES`] branches that a transaction can
/// have, including refused and withdrawn requests.
pub const MAX_REQUESTS: usize = 4_096;
/// Maximum number of open transactions. At about 1 KiB each, they use 1 GiB.
pub const MAX_OPEN_TRANSACTIONS: usize = 1_048_576;
/// Default for `retention_transactions`: how many ended transactions are retained. The oldest are
/// forgotten first.
pub const RETENTION_TRANSACTIONS: u64 = 100_000;
/// Number of recently ended transactions that stay uncompressed, for waiting callers and the
/// archive. Older ones are compressed.
pub const ENDED_UNPACKED: usize = 1024;
/// Minimum for `retention_transactions`. A client that lost a response may still query these
/// transactions.
pub const MIN_RETENTION_TRANSACTIONS: u64 = 1_000;
/// Maximum for `retention_transactions`. At about 150 bytes each, these transactions use 150 MiB,
/// plus up to 1 GiB after a search has read all of them.
pub const MAX_RETENTION_TRANSACTIONS: u64 = 1_048_576;
/// Default for `retention`, in milliseconds: how long an ended transaction is retained.
pub const RETENTION_MS: u64 = 600_000;
/// Minimum for `retention`, in milliseconds. It gives a client that lost a response time to
/// reconnect and retry.
pub const MIN_RETENTION_MS: u64 = 10_000;
/// Maximum for `retention`, in milliseconds: 30 days.
pub const MAX_RETENTION_MS: u64 = 2_592_000_000;
/// Maximum number of requests waiting for row locks.
pub const MAX_WAITING_REQUESTS: usize = 65_536;
/// Longest time that a request can wait for row locks, in milliseconds.
pub const MAX_LOCK_WAIT_MS: u32 = 600_000;
/// Maximum number of requests waiting for their transaction's begin to arrive.
pub const MAX_PARKED_REQUESTS: usize = 16_384;
/// How long a request waits for its transaction's begin, in milliseconds. A begin that was sent
/// earlier and has not arrived by then is considered lost.
pub const PARK_MS: u64 = 2_000;
/// How long a commit waits for branches whose "done" report is still in flight, in milliseconds.
pub const DONE_WAIT_MS: u64 = 3_000;
/// How long a commit waits for all its 3PC branches to pre-commit, in milliseconds. An unreachable
/// branch must not delay the others any longer.
pub const PRE_COMMIT_WAIT_MS: u64 = 3_000;
/// How long a worker's lease lasts without renewal, in milliseconds.
pub const LEASE_TTL_MS: u32 = 15_000;
/// How far ahead of the clock a lease allows the time part of an XID to be, in milliseconds.
pub const LEASE_RANGE_MS: u64 = 60_000;
/// Shortest range of a lease, in milliseconds: enough for one lease period without a renewal.
pub const MIN_LEASE_RANGE_MS: u64 = LEASE_TTL_MS as u64;
/// How long a restore or a recovery waits, in milliseconds. Meanwhile, the lost leases expire in
/// their holders, and the clock makes room for new ranges above theirs.
pub const PAUSE_AFTER_LOSS_MS: u64 = MIN_LEASE_RANGE_MS;
/// How many worker ids a restore retires beyond the known ones, if the backup is of level 7 or
/// before. The lost entries may have leased them to additional processes.
pub const RETIRED_UNKNOWN_WORKERS: u16 = 1_024;
/// Maximum number of retired worker ids. It leaves half of all ids for new leases.
pub const MAX_RETIRED_WORKERS: u16 = 4_096;
/// Grace period after a leader change during which nothing expires, in milliseconds. It gives
/// clients time to reconnect.
pub const GRACE_MS: u64 = 5_000;
/// Number of failed attempts shown in a branch's timeline.
pub const FAILED_ATTEMPTS_KEPT: usize = 16;
/// Longest reason that the timeline keeps for the latest failed attempt, in bytes.
pub const FAILED_REASON_BYTES: usize = 200;
/// Maximum number of repairs remembered per transaction. The oldest are dropped first.
pub const MAX_REPAIRS: usize = 64;
/// Maximum number of due events that one `Expire` command handles, so that it does not delay other
/// commands for long.
pub const EXPIRE_BATCH: usize = 256;

/// The calls that may have written, in one transaction.
pub const MAX_CALLS: usize = 100_000;

/// The same in all undecided transactions.
pub const MAX_CALLS_IN_ALL: usize = 1_000_000;

const _: () = {
    // A request that waits for its transaction's begin times out sooner than a new leader's grace
    // period lasts.
    assert!(PARK_MS < GRACE_MS);
    // A lease that is renewed in time never runs out of ids.
    assert!(LEASE_RANGE_MS > 2 * LEASE_TTL_MS as u64);
    // A new leader's grace period is shorter than a worker's lease, so it ends before a lease that
    // was renewed just before the election.
    assert!(GRACE_MS < LEASE_TTL_MS as u64);
    assert!(MAX_BRANCHES <= MAX_REQUESTS);
    assert!(MAX_PAYLOAD_BYTES as u64 <= MAX_PAYLOAD_BYTES_IN_ALL);
    assert!(MAX_STEPS <= MAX_BRANCHES && MAX_STEPS <= u16::MAX as usize);
    // The results of all of a saga's steps fit in one order, and in one reply.
    assert!(MAX_STEPS * MAX_STEP_RESULT_BYTES <= MAX_PLAN_BYTES);
    assert!(MAX_PAYLOAD_BYTES <= MAX_PLAN_BYTES);
    assert!(MAX_SUBSCRIPTIONS_PER_TOPIC <= MAX_BRANCHES && MAX_SUBSCRIPTIONS <= MAX_ACTIONS);
    assert!(MAX_PAYLOAD_BYTES < MAX_MESSAGE_BYTES);
    assert!(MAX_WAITING_BYTES <= MAX_WAITING_BYTES_IN_ALL);
    assert!(MAX_WAITING_BYTES_IN_ALL <= MAX_PAYLOAD_BYTES_IN_ALL / 2);
    assert!(MAX_WAITING_MESSAGES as u64 <= MAX_WAITING_MESSAGES_IN_ALL);
    assert!(MAX_WAITING_MESSAGES_IN_ALL <= MAX_OPEN_TRANSACTIONS as u64 / 2);
    assert!(MAX_DROPPED_KNOWN as u64 <= MIN_RETENTION_TRANSACTIONS);
    assert!(MIN_RETENTION_MS > GRACE_MS && RETENTION_MS <= MAX_RETENTION_MS);
    assert!(RETENTION_TRANSACTIONS <= MAX_RETENTION_TRANSACTIONS);
    assert!(RETENTION_TRANSACTIONS >= MIN_RETENTION_TRANSACTIONS);
    assert!(BACKOFF_FIRST_MS < BACKOFF_CAP_MS);
};

/// The most turns at rows that are held or waited for. Further writers go ahead without one.
pub(crate) const MAX_TURNS: usize = 1_000_000;

/// The most writers that wait for their turn at one row. Further ones go ahead.
pub(crate) const MAX_TURN_WAITERS: usize = 10_000;

/// How long a queue stands still before its waiters go ahead, although their locks are unlikely to
/// be the cause, in milliseconds.
pub(crate) const BLOCKED_PATIENCE_MS: u64 = 2_000;

/// How long a transaction counts as blocked after a report that it is, in milliseconds.
pub(crate) const BLOCKED_REPORT_GAP_MS: u64 = 250;
