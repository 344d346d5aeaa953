//! What the coordinator and its clients both know about waits.

use std::time::Duration;

/// For how long after an agent's request no other agent can commit a branch in the tables that the
/// response calls quiet. The first write to such a table may be delayed by this much.
pub const QUIET_PROMISE: Duration = Duration::from_millis(20);

/// The `state` of a `DatabaseSession` that waits for a turn at a row or has it. It has no process id.
pub const QUEUED: &str = "in a queue";

/// The `state` of a `DatabaseSession` whose search waits for undecided rows, or that has written them. It
/// has no process id.
pub const SEARCHING: &str = "in a search";

/// The `state` of a `DatabaseSession` that waits for one of a pool's connections. It has no process id.
pub const AT_POOL: &str = "at a pool";

/// Whether a `DatabaseSession` with this `state` waits or is awaited at the coordinator, and not in its
/// database.
#[must_use]
pub fn is_at_coordinator(state: &str) -> bool {
    [QUEUED, SEARCHING, AT_POOL].contains(&state)
}

/// The `kind` of a `PhaseTwoProblem` whose `reason` says what a running undo is waiting for.
pub const UNDO_WAITS: &str = "undo-waits";
