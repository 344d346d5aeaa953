//! The states of a local transaction.

/// The reason given for a transaction that was broken by a canceled call.
pub(crate) const CANCELLED: &str = "a call on it was cancelled";

/// The state of a local transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Nothing has been sent to the database yet, not even BEGIN.
    Idle,
    /// A call is in progress. If the next call finds this state, the previous one was canceled.
    Busy,
    /// The database has an open transaction.
    Open,
    /// Only a rollback is possible.
    Broken(String),
}
