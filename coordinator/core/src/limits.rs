//! Every limit and time-out of the state machine, with its unit and its reason.

/// Longest name of a transaction, worker or resource, in bytes. Names appear in tables and logs.
pub const MAX_NAME_BYTES: usize = 128;
/// Longest free text, such as the reason of a rollback, in bytes; the rest is cut off. It is kept
/// until the transaction is forgotten.
pub const MAX_TEXT_BYTES: usize = 1_024;
/// Longest text of each field of a [`crate::Problem`], in bytes; the rest is cut off. It is enough
/// to show how a wide row differs.
pub const MAX_PROBLEM_BYTES: usize = 8_192;
/// Longest time-out of a transaction, in milliseconds: one day. An undecided transaction keeps its
/// row locks for that long.
pub const MAX_TIMEOUT_MS: u32 = 86_400_000;
/// The time-out of a lock or a DTM transaction that has none, in milliseconds: 100 years.
pub const NO_TIMEOUT_MS: u64 = 3_153_600_000_000;
/// Maximum number of row locks of one branch: four for each of 10,000 rows. At 50 bytes each, they
/// fill [`MAX_LOCK_BYTES_PER_BRANCH`].
pub const MAX_LOCKS_PER_BRANCH: usize = 40_000;
/// Longest key of one row lock, in bytes: enough for the widest key that makes sense.
pub const MAX_LOCK_KEY_BYTES: usize = 1_024;
/// Maximum number of columns of one row that a branch can change in escrow.
pub const MAX_ESCROW_COLUMNS: usize = 16;
/// Maximum size of all row lock keys of one branch together, in bytes. They fit into one log entry
/// and leave room for other commands.
pub const MAX_LOCK_BYTES_PER_BRANCH: usize = 2_097_152;
/// Largest payload of a branch, in bytes. It is meant for the arguments of one call, not for
/// documents.
pub const MAX_PAYLOAD_BYTES: usize = 65_536;
/// Maximum size of all payloads of unfinished branches and all remembered results of sagas
/// together, in bytes. They are kept in memory. When there is no room, new payloads are refused,
/// but results are still accepted, because their steps are already done.
pub const MAX_PAYLOAD_BYTES_IN_ALL: u64 = 1_073_741_824;
/// Maximum number of steps of one saga.
pub const MAX_STEPS: usize = 64;
/// Maximum size of the inputs of all steps of one saga together, in bytes. They fit into one log
/// entry and leave room for other commands.
pub const MAX_PLAN_BYTES: usize = 1_048_576;
/// Largest result of one step of a saga, in bytes. The order for a step contains the results of the
/// steps before it, so many results must fit into one order.
pub const MAX_STEP_RESULT_BYTES: usize = 16_384;
/// Longest URL of a callback, in bytes.
pub const MAX_URL_BYTES: usize = 1_024;
/// Maximum number of failed attempts that a saga can allow for a step before it rolls back.
pub const MAX_STEP_ATTEMPTS: u32 = 1_000;
/// Longest time for which a participant can postpone the next attempt, in milliseconds.
pub const MAX_RETRY_AFTER_MS: u32 = 600_000;
/// Maximum number of names of actions: enough for a large application, but too few to fill the
/// memory.
pub const MAX_ACTIONS: usize = 16_384;
/// Largest message as subscribers get it, in bytes: a body of [`MAX_PAYLOAD_BYTES`], 16 KiB of
/// headers, and its topic, key and id.
pub const MAX_MESSAGE_BYTES: usize = 86_016;
/// Longest key of a message, in bytes. Keys are ids of what must stay in order.
pub const MAX_MESSAGE_KEY_BYTES: usize = 1_024;
/// Maximum number of subscriptions. Each has its own metrics.
pub const MAX_SUBSCRIPTIONS: usize = 1_024;
/// Maximum number of subscriptions to one topic. Each message becomes a delivery for every one.
pub const MAX_SUBSCRIPTIONS_PER_TOPIC: usize = 64;
/// Maximum number of messages that wait for one subscription. When so many wait, new messages of
/// the topic are refused, and stay in the databases of their senders.
pub const MAX_WAITING_MESSAGES: usize = 100_000;
/// Maximum size of all messages that wait for one subscription together, in bytes. They are kept in
/// memory.
pub const MAX_WAITING_BYTES: u64 = 268_435_456;
/// Maximum number of messages that wait for all subscriptions together. Half of
/// [`MAX_OPEN_TRANSACTIONS`] is left for other transactions.
pub const MAX_WAITING_MESSAGES_IN_ALL: u64 = 524_288;
/// Maximum size of all messages that wait for all subscriptions together, in bytes. Half of
/// [`MAX_PAYLOAD_BYTES_IN_ALL`] is left for other transactions.
pub const MAX_WAITING_BYTES_IN_ALL: u64 = 536_870_912;
/// Maximum number of dropped messages that are listed after their subscription was removed. Without
/// this limit, they would push all other ended transactions out of the coordinator's memory.
pub const MAX_DROPPED_KNOWN: usize = 1_000;
/// Maximum number of named locks around one transaction.
pub const MAX_LOCK_DEPTH: usize = 64;
/// Maximum number of permits of a named lock. Each request for one looks at all holders.
pub const MAX_PERMITS: u32 = 10_000;
/// The token of a named lock is at least the milliseconds since 2026 times this. That is more than
/// can be granted, and stays below 2^53, up to which JavaScript counts exactly.
pub const TOKENS_PER_MILLISECOND: u64 = 1_000;
/// Maximum number of sequences. They are kept for good.
pub const MAX_SEQUENCES: usize = 100_000;
/// Maximum count of numbers that one request takes from a sequence.
pub const MAX_NUMBERS_AT_ONCE: u32 = 1_000_000_000;
/// Maximum number of branches of one transaction.
pub const MAX_BRANCHES: usize = 1_024;
/// Maximum number of requests remembered for one transaction, including those that were refused or
/// withdrawn.
pub const MAX_REQUESTS: usize = 4_096;
/// Maximum number of transactions that have not ended. At about 1 KiB each, they take 1 GiB.
pub const MAX_OPEN_TRANSACTIONS: usize = 1_048_576;
/// Default of the setting `retention_transactions`: how many ended transactions are remembered. The
/// oldest are forgotten first.
pub const RETENTION_TRANSACTIONS: u64 = 100_000;
/// How many of the transactions that ended last stay ready to be read, for callers that wait for
/// them and for the archive. Earlier ones are packed into bytes.
pub const ENDED_UNPACKED: usize = 1024;
/// Smallest value of the setting `retention_transactions`. Clients that lost an answer may still
/// ask about these transactions.
pub const MIN_RETENTION_TRANSACTIONS: u64 = 1_000;
/// Largest value of the setting `retention_transactions`. At about 300 bytes each, these
/// transactions take 300 MiB, and up to 1 GiB more when a search has read all of them.
pub const MAX_RETENTION_TRANSACTIONS: u64 = 1_048_576;
/// Default of the setting `retention`, in milliseconds: how long an ended transaction is
/// remembered.
pub const RETENTION_MS: u64 = 600_000;
/// Smallest value of the setting `retention`, in milliseconds. A client that lost an answer has
/// enough time to reconnect and ask again.
pub const MIN_RETENTION_MS: u64 = 10_000;
/// Largest value of the setting `retention`, in milliseconds: 30 days.
pub const MAX_RETENTION_MS: u64 = 2_592_000_000;
/// Maximum number of requests that wait in the queues for row locks.
pub const MAX_WAITING_REQUESTS: usize = 65_536;
/// Longest time that a request can wait for row locks, in milliseconds.
pub const MAX_LOCK_WAIT_MS: u32 = 600_000;
/// Maximum number of requests that wait for the begin of their transaction to arrive.
pub const MAX_PARKED_REQUESTS: usize = 16_384;
/// How long a request waits for the begin of its transaction, in milliseconds. A begin that was
/// sent before the request and has not arrived by then is lost.
pub const PARK_MS: u64 = 2_000;
/// How long a commit waits for branches whose "done" message is still on its way, in milliseconds.
pub const DONE_WAIT_MS: u64 = 3_000;
/// How long a commit waits until all its 3PC branches have heard of it, in milliseconds. A branch
/// that cannot be reached must not delay the others for longer.
pub const PRE_COMMIT_WAIT_MS: u64 = 3_000;
/// How long a worker's lease lasts without renewal, in milliseconds.
pub const LEASE_TTL_MS: u32 = 15_000;
/// XIDs contain a time. A lease allows times up to this many milliseconds ahead of the clock.
pub const LEASE_RANGE_MS: u64 = 60_000;
/// How long nothing expires after a new leader has started, in milliseconds. Clients use this time
/// to reconnect.
pub const GRACE_MS: u64 = 5_000;
/// Number of failed attempts after which a branch is stuck. The pauses between them take two to
/// four minutes in total, unless a participant asks for longer ones.
pub const RETRY_BUDGET: u32 = 16;
/// How many failed attempts of a branch its timeline shows.
pub const FAILED_ATTEMPTS_KEPT: usize = 16;
/// Bytes that the timeline keeps of the reason of the last one.
pub const FAILED_REASON_BYTES: usize = 200;
/// Pause after the first failed attempt, in milliseconds. It doubles with each further failure.
pub const BACKOFF_FIRST_MS: u64 = 100;
/// Longest pause between two attempts, in milliseconds.
pub const BACKOFF_CAP_MS: u64 = 30_000;
/// Maximum number of repairs remembered for one transaction. The oldest are dropped first.
pub const MAX_REPAIRS: usize = 64;
/// Maximum number of due events that one `Expire` command handles, so that it does not delay other
/// commands for long.
pub const EXPIRE_BATCH: usize = 256;

const _: () = {
    // A parked request is answered long before its caller gives up waiting for a row lock.
    assert!(PARK_MS < GRACE_MS);
    // A lease that is renewed in time never runs out of ids.
    assert!(LEASE_RANGE_MS > 2 * LEASE_TTL_MS as u64);
    // The grace period ends before a lease that was renewed just before it can end.
    assert!(GRACE_MS < LEASE_TTL_MS as u64);
    assert!(MAX_BRANCHES <= MAX_REQUESTS);
    assert!(MAX_PAYLOAD_BYTES as u64 <= MAX_PAYLOAD_BYTES_IN_ALL);
    assert!(MAX_STEPS <= MAX_BRANCHES && MAX_STEPS <= u16::MAX as usize);
    // One order, and one answer, can carry the results of all steps.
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
