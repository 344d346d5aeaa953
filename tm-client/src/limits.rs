//! The defaults, limits and timeouts of this crate.

use std::time::Duration;

/// Default time that a transaction may stay undecided, unless [`Options`](crate::Options) sets
/// another. It allows for a few slow calls, but soon releases the rows of an abandoned transaction.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum transaction timeout. Row locks can be held for this long, and the timeout is sent as a
/// 32-bit number of milliseconds.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Minimum transaction timeout, because timeouts are sent in whole milliseconds.
pub const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// Maximum length of a transaction or client name, in bytes. It is enough to recognize the name,
/// and small enough to store with every transaction.
pub const MAX_NAME_BYTES: usize = 128;

/// Maximum length of a rollback reason, in bytes. Longer reasons are truncated.
pub const MAX_REASON_BYTES: usize = 512;

/// How long the client retries a commit before it reports the outcome as unknown. This covers a
/// coordinator restart or a leader change.
pub const DECISION_PATIENCE: Duration = Duration::from_secs(30);

/// How long the client retries a rollback. This can be shorter, because the transaction rolls back
/// at its timeout anyway.
pub const ROLL_BACK_PATIENCE: Duration = Duration::from_secs(5);

/// How long a rollback waits for the undo.
pub const UNDO_PATIENCE: Duration = Duration::from_secs(5);

/// The first and the longest pause before the client asks again whether an undo has ended.
pub(crate) const UNDO_PAUSES: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(50));

/// How long `outcome` waits for a response.
pub const OUTCOME_PATIENCE: Duration = Duration::from_secs(10);

/// How long `begin` waits for a valid lease or a free slot, and how long `connect` waits for the
/// first lease.
pub const BEGIN_PATIENCE: Duration = Duration::from_secs(5);

/// How long `shutdown` waits for requests in flight.
pub const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(5);

/// Maximum number of begin requests that were sent but are not yet confirmed as logged. The client
/// keeps them to resend after a reconnect. At the limit, `begin` waits. At peak load this is about
/// a tenth of a second of traffic.
pub const MAX_UNLOGGED_BEGINS: usize = 16_384;

/// Maximum number of steps in a saga.
pub const MAX_STEPS: usize = 64;

/// Maximum size of a saga step's JSON input, in bytes. The coordinator enforces the same limit.
pub const MAX_STEP_INPUT_BYTES: usize = 64 * 1024;

/// Default timeout for one attempt of a saga step.
pub const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Default number of failed attempts after which a saga step fails.
pub const DEFAULT_ATTEMPTS: u32 = 3;

/// Maximum number of hooks per transaction.
pub const MAX_HOOKS: usize = 64;

/// Maximum number of concurrent rollbacks of dropped transactions. Any further dropped transactions
/// roll back at their timeout.
pub const MAX_ROLL_BACKS_OF_DROPPED: usize = 1024;

/// Default time to wait for a lock that another client holds.
pub const DEFAULT_LOCK_WAIT: Duration = Duration::from_secs(10);

/// Maximum wait for a lock in one request. A caller that waits longer rejoins the end of the queue.
pub(crate) const LOCK_WAIT_AT_ONCE: Duration = Duration::from_secs(600);

/// How often a lock holder checks whether an operator has revoked the lock.
pub(crate) const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long the release of a lock is retried in the background. After an outage of this length, the
/// lease has expired anyway.
pub(crate) const RELEASE_PATIENCE: Duration = Duration::from_secs(24 * 60 * 60);

/// Initial and minimum segment size of a sequence.
pub const FIRST_SEGMENT: u32 = 100;

/// Maximum segment size of a sequence. A process that exits loses up to two segments.
pub const LARGEST_SEGMENT: u32 = 1_000_000;

/// Target lifetime of a segment. The next segment doubles in size if the last one ran out sooner,
/// and halves if it lasted more than twice as long.
pub const SEGMENT_LASTS: Duration = Duration::from_secs(15 * 60);

/// Maximum size of a result that is stored under an idempotency key, in bytes. At the gateway, that
/// includes the response's headers. The coordinator enforces the same limit.
pub const MAX_RESULT_BYTES: usize = 64 * 1024;

/// Timeout for connecting to one endpoint of a service, after which the call tries the next.
pub(crate) const SERVICE_CONNECT: Duration = Duration::from_secs(1);

/// How long an unreachable endpoint is skipped.
pub(crate) const SERVICE_DOWN: Duration = Duration::from_secs(1);

/// How long a connection to a service may be silent with a call in flight before it is pinged. It
/// is closed if the ping gets no response within the same time.
pub(crate) const SERVICE_PING: Duration = Duration::from_secs(10);

/// A lease is renewed after a third of its lifetime, so that two attempts can fail.
pub(crate) const RENEW_AFTER_PART: u32 = 3;

/// Minimum delay between attempts to renew a lease.
pub(crate) const RENEW_PAUSE: Duration = Duration::from_millis(100);

/// Initial backoff before the client retries a request that the coordinator could not decide. It
/// doubles up to [`RETRY_PAUSE_LONGEST`].
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Maximum backoff before the client retries a request that the coordinator could not decide, even
/// if the coordinator asks for more.
pub(crate) const RETRY_PAUSE_LONGEST: Duration = Duration::from_secs(1);

const _: () = assert!(
    MAX_TIMEOUT.as_millis() <= u32::MAX as u128,
    "a timeout is sent as 32 bits"
);
const _: () = assert!(DEFAULT_TIMEOUT.as_millis() <= MAX_TIMEOUT.as_millis());
