//! The texts that mark special waits in what operators are shown.

/// The `state` of a `DatabaseSession` that waits for a turn at a row or has it. It has no process id.
pub const QUEUED: &str = "in a queue";

/// The `kind` of a `PhaseTwoProblem` whose `reason` says what a running undo is waiting for.
pub const UNDO_WAITS: &str = "undo-waits";
