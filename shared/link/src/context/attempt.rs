//! Follows one attempt of work that may be repeated.
//!
//! The pools report conflicts here, so a retry works with any error type, even one that has dropped
//! the database's error.

use std::cell::Cell;

use accede_proto::Xid;

tokio::task_local! {
    static CURRENT: Cell<Attempt>;
}

/// What has happened during an attempt.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempt {
    /// The latest conflict that nothing has retried.
    pub conflict: Option<Conflict>,
    /// It has read from a database.
    pub has_read: bool,
    /// It has run a write, which need not have committed.
    pub has_written: bool,
    /// It has committed a write or made a call, which a repetition would duplicate.
    pub has_effect: bool,
}

/// An error after which a local transaction may be run again.
#[derive(Clone, Copy, Debug)]
pub struct Conflict {
    /// The transaction that was in the way.
    pub holder: Option<Xid>,
    /// The local transaction has built on an earlier read, which must be repeated too.
    pub needs_read: bool,
}

/// Runs one attempt. An enclosing attempt learns what happened in it. Box a large `work`, because
/// this future holds it several times.
pub async fn run<F: Future>(work: F) -> (F::Output, Attempt) {
    let observed = async { (work.await, CURRENT.with(Cell::get)) };
    let (output, attempt) = CURRENT.scope(Cell::default(), observed).await;
    note(|outer| {
        outer.conflict = attempt.conflict.or(outer.conflict);
        outer.has_read |= attempt.has_read;
        outer.has_written |= attempt.has_written;
        outer.has_effect |= attempt.has_effect;
    });
    (output, attempt)
}

/// Updates the current attempt, if there is one.
pub fn note(update: impl FnOnce(&mut Attempt)) {
    let _ = CURRENT.try_with(|current| {
        let mut attempt = current.get();
        update(&mut attempt);
        current.set(attempt);
    });
}
