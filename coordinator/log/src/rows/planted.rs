//! Deliberate bugs that verify that the simulation of the store detects them. Those in the
//! statements are planted in the simulated database.

use std::cell::Cell;

/// A bug that can be switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A leader serves reads without appending a row.
    NoBarrier,
    /// After a lost answer, the entries are appended in a second row.
    AppendAgain,
    /// After a lost answer, a row that can be read counts as durable.
    TrustReadBack,
    /// A standby takes over although the database server has changed.
    AnyServer,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Enables one bug on this thread and disables the previous one.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

pub(crate) fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}
