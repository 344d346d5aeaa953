//! Every default, limit and time-out of this crate.

use std::time::Duration;

/// How long a transaction may stay undecided if [`Options`](crate::Options) does not say otherwise:
/// long enough for a few slow calls, and short enough that the rows of a forgotten transaction are
/// free again before people notice.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest time-out of a transaction. Row locks are held for up to that long, and the time-out is
/// sent as a 32-bit number of milliseconds.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Shortest time-out of a transaction, because time-outs are sent in whole milliseconds.
pub const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// Longest name of a transaction or client, in bytes: long enough to recognise it, and short enough
/// to be kept for each transaction.
pub const MAX_NAME_BYTES: usize = 128;

/// Longest reason of a rollback, in bytes; the rest is cut off.
pub const MAX_REASON_BYTES: usize = 512;

/// How long the client keeps asking for a commit before it reports the outcome as unknown. This
/// covers a restart of the coordinator and a change of leader.
pub const DECISION_PATIENCE: Duration = Duration::from_secs(30);

/// How long the client keeps asking for a rollback. This can be shorter, because the transaction's
/// time-out rolls it back in any case.
pub const ROLL_BACK_PATIENCE: Duration = Duration::from_secs(5);

/// How long `outcome` waits for an answer.
pub const OUTCOME_PATIENCE: Duration = Duration::from_secs(10);

/// How long `begin` waits if there is no valid lease or no room for another begin, and how long
/// `connect` waits for the first lease.
pub const BEGIN_PATIENCE: Duration = Duration::from_secs(5);

/// How long `shutdown` waits for open requests.
pub const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(5);

/// Maximum number of begins that were sent but are not yet confirmed as logged. They are kept to be
/// sent again after a reconnect. When there are this many, `begin` waits. At the highest load, that
/// is about a tenth of a second of begins.
pub const MAX_UNLOGGED_BEGINS: usize = 16_384;

/// Maximum number of steps of one saga.
pub const MAX_STEPS: usize = 64;

/// Largest input of a step of a saga as JSON, in bytes. The coordinator accepts no more.
pub const MAX_STEP_INPUT_BYTES: usize = 64 * 1024;

/// Default time-out of one attempt at a step of a saga.
pub const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Default number of failed attempts after which a step of a saga is given up.
pub const DEFAULT_ATTEMPTS: u32 = 3;

/// Maximum number of hooks of one transaction.
pub const MAX_HOOKS: usize = 64;

/// Maximum number of rollbacks of dropped transactions that run at once. Further dropped
/// transactions are rolled back by their time-out.
pub const MAX_ROLL_BACKS_OF_DROPPED: usize = 1024;

/// How long a request for a lock waits while others have it, unless it says otherwise.
pub const DEFAULT_LOCK_WAIT: Duration = Duration::from_secs(10);

/// Longest wait for a lock in one request. A caller that waits longer joins the end of the queue again.
pub(crate) const LOCK_WAIT_AT_ONCE: Duration = Duration::from_secs(600);

/// How often the holder of a lock asks whether an operator has taken it away.
pub(crate) const LOCK_LOOK: Duration = Duration::from_secs(2);

/// How long the release of a lock is asked for in the background. A lease does not outlast such a
/// silence.
pub(crate) const RELEASE_PATIENCE: Duration = Duration::from_secs(24 * 60 * 60);

/// How many numbers a sequence takes at first, and at least.
pub const FIRST_SEGMENT: u32 = 100;

/// Maximum count of numbers that a sequence takes at once. A process that ends loses up to two segments.
pub const LARGEST_SEGMENT: u32 = 1_000_000;

/// How long a segment should last. The next one is twice as large if it lasted shorter, and half as large
/// if it lasted more than twice as long.
pub const SEGMENT_LASTS: Duration = Duration::from_secs(15 * 60);

/// Largest answer that the gateway keeps for repeats, with its headers, in bytes. The coordinator accepts
/// no more.
pub const MAX_RESULT_BYTES: usize = 64 * 1024;

/// How long a call waits for a connection to one endpoint of a service, before it tries the next.
pub(crate) const SERVICE_CONNECT: Duration = Duration::from_secs(1);

/// How long an endpoint is passed over after it could not be reached.
pub(crate) const SERVICE_DOWN: Duration = Duration::from_secs(1);

/// A connection to a service that owes an answer is probed after this silence, and closed if the probe
/// is not answered within the same time.
pub(crate) const SERVICE_PING: Duration = Duration::from_secs(10);

/// A lease is renewed after a third of its lifetime, so that two attempts can fail.
pub(crate) const RENEW_AFTER_PART: u32 = 3;

/// Shortest pause between two attempts to renew a lease.
pub(crate) const RENEW_PAUSE: Duration = Duration::from_millis(100);

/// Pause before the client repeats a request that the coordinator could not decide. It doubles up
/// to [`RETRY_PAUSE_LONGEST`].
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Longest pause before the client repeats a request that the coordinator could not decide, even if
/// the coordinator asks for more.
pub(crate) const RETRY_PAUSE_LONGEST: Duration = Duration::from_secs(1);

const _: () = assert!(
    MAX_TIMEOUT.as_millis() <= u32::MAX as u128,
    "a time-out travels as 32 bits"
);
const _: () = assert!(DEFAULT_TIMEOUT.as_millis() <= MAX_TIMEOUT.as_millis());
