//! Follows the part that one function or one request has in a transaction.
//!
//! Pools, clients and annotated functions report here through the task's context. Whoever opened the
//! part closes it before the commit or the response, and learns whether it must roll back:
//!
//! | Reported | Is a violation |
//! |---|---|
//! | [`note_violation`](TransactionContext::note_violation) | always |
//! | [`begin_work`](TransactionContext::begin_work) | if the work is still running at the end, or begins after it |
//! | [`note_conflict`](TransactionContext::note_conflict) | unless a retry or a local commit follows |
//! | [`note_lost_attempt`](TransactionContext::note_lost_attempt) | unless a statement on one of its tables follows |
//! | [`note_discard`](TransactionContext::note_discard) | unless a committed write follows |
//! | [`note_written`](TransactionContext::note_written) | if the request then fails |
//!
//! Contexts are `Copy`, so they hold only the number of their part.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use accede_proto::Xid;
use parking_lot::Mutex;

use super::{TransactionContext, Violation, attempt, doom::is_doomed};

static OPEN: Mutex<BTreeMap<u64, State>> = Mutex::new(BTreeMap::new());

/// Numbers both parts and work. Zero stands for a context without a part.
static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);

pub(super) fn next_number() -> u64 {
    LAST_NUMBER.fetch_add(1, Ordering::Relaxed) + 1
}

/// Whether a part has changed something that a repetition would change again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Written {
    /// It has only read.
    #[default]
    No,
    /// It has done something that this crate cannot see into, such as SQL through the proxy.
    Maybe,
    /// It has committed a branch, or called a service that has.
    Yes,
}

#[derive(Debug, Default)]
struct State {
    xid: Option<Xid>,
    written: Written,
    running: BTreeMap<u64, Cow<'static, str>>,
    conflict: Option<String>,
    /// The tables and the error of each local transaction that has met a conflict.
    lost_attempts: Vec<(Vec<u64>, String)>,
    /// The part or a service that it called has met a conflict, and the part has not got past that.
    is_retryable: bool,
    awaits_rewrite: bool,
    /// The first violation of each kind.
    violations: Vec<(Violation, String)>,
}

impl State {
    fn note_violation(&mut self, violation: Violation, what: String) {
        if self.violations.iter().all(|(known, _)| *known != violation) {
            self.violations.push((violation, what));
        }
    }

    fn settle_conflict(&mut self) {
        if std::mem::take(&mut self.awaits_rewrite) {
            let what = "a local transaction that had written was rolled back, and not repeated";
            self.note_violation(Violation::DiscardedWrite, what.to_owned());
        }
        let lost = self.lost_attempts.drain(..).next().map(|(_, error)| error);
        if let Some(conflict) = self.conflict.take().or(lost) {
            let what =
                format!("a local transaction met a conflict and was not retried ({conflict})");
            self.note_violation(Violation::UnretriedConflict, what);
        }
    }
}

/// An open part. Dropping it discards the reports.
#[derive(Debug)]
pub struct Part(TransactionContext);

impl Part {
    /// Opens a part of the transaction in `context`.
    #[must_use]
    pub fn open(context: TransactionContext) -> Self {
        let part = next_number();
        let state = State {
            xid: Some(context.xid),
            ..State::default()
        };
        OPEN.lock().insert(part, state);
        Self(TransactionContext { part, ..context })
    }

    /// The context in which work reports to this part.
    #[must_use]
    pub fn context(&self) -> TransactionContext {
        self.0
    }

    /// Whether the part has written so far.
    pub(crate) fn written(&self) -> Written {
        self.0.update(|state| state.written).unwrap_or_default()
    }

    /// Closes the part. Work that begins from now on is late.
    #[must_use]
    pub fn close(&self) -> Summary {
        let mut state = OPEN.lock().remove(&self.0.part).unwrap_or_default();
        state.settle_conflict();
        if let Some((_, what)) = state.running.pop_first() {
            state.note_violation(Violation::PendingWork, format!("{what} had not ended"));
            state.written = state.written.max(Written::Maybe);
        }
        Summary {
            written: state.written,
            is_retryable: state.is_retryable,
            violations: state.violations,
        }
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        OPEN.lock().remove(&self.0.part);
    }
}

/// What was reported to a part.
#[derive(Debug)]
pub struct Summary {
    /// Whether the part has written.
    pub written: Written,
    is_retryable: bool,
    violations: Vec<(Violation, String)>,
}

impl Summary {
    /// Returns why the part must not count as a success.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let (violation, what) = self.violations.first()?;
        Some(violation.reason(what))
    }

    /// Like [`refusal`](Self::refusal), for a request that came without its XID.
    pub(crate) fn lost_xid(&self) -> Option<String> {
        let mut violations = self.violations.iter();
        let (violation, what) = violations.find(|(it, _)| *it == Violation::LostXid)?;
        Some(violation.reason(what))
    }

    /// Whether the part has neither a write nor a violation.
    pub(crate) fn is_clean(&self) -> bool {
        self.written == Written::No && self.violations.is_empty()
    }

    /// Whether a conflict was left without a retry, so that a new transaction may do better.
    #[must_use]
    pub fn has_conflict(&self) -> bool {
        let mut violations = self.violations.iter();
        violations.any(|(violation, _)| *violation == Violation::UnretriedConflict)
    }

    /// Whether a conflict may be why the part fails. Unlike [`has_conflict`](Self::has_conflict), this
    /// is no reason for a rollback, so it can outlast the reads of an error handler.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.is_retryable || self.has_conflict()
    }
}

/// Work that its part must wait for. It ends when this is dropped.
#[derive(Debug)]
#[must_use = "the work ends when this is dropped"]
pub struct Work {
    context: TransactionContext,
    number: u64,
    if_dropped: Option<Violation>,
}

impl Work {
    /// Makes it a violation to drop the work without [`end`](Self::end), as a timeout or a panic
    /// does.
    pub fn must_end(mut self, violation: Violation) -> Self {
        self.if_dropped = Some(violation);
        self
    }

    /// Ends the work.
    pub fn end(mut self) {
        self.if_dropped = None;
    }

    /// Ends the work with the violation of [`must_end`](Self::must_end). `how` completes a sentence
    /// about the work.
    pub fn fail(mut self, how: &str) {
        self.leave(how);
    }

    fn leave(&mut self, how: &str) {
        self.context.update(|state| {
            if let (Some(what), Some(violation)) =
                (state.running.remove(&self.number), self.if_dropped)
            {
                state.note_violation(violation, format!("{what} {how}"));
                state.written = state.written.max(Written::Maybe);
            }
        });
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.leave("did not complete");
    }
}

#[doc(hidden)]
impl TransactionContext {
    /// Returns `None` if the context has no part, or if that is closed.
    fn update<R>(&self, update: impl FnOnce(&mut State) -> R) -> Option<R> {
        if self.part == 0 {
            return None;
        }
        OPEN.lock().get_mut(&self.part).map(update)
    }

    /// Begins work that may write. `what` names it, as in "the call POST /take".
    ///
    /// # Errors
    /// The reason to refuse the work, if the part has ended.
    pub fn begin_work(&self, what: impl Into<Cow<'static, str>>) -> Result<Work, String> {
        let (work, what) = (self.unreported_work(), what.into());
        if self.part == 0 {
            self.mark_all_as_maybe_written();
            return Ok(work);
        }
        if let Some(state) = OPEN.lock().get_mut(&self.part) {
            state.running.insert(work.number, what);
            return Ok(work);
        }
        let what = format!("{what} began after this code's part in the transaction had ended");
        Err(Violation::LateWork.reason(&what))
    }

    /// A context that was made from a bare XID may write for any request of that transaction, none of
    /// which may then be repeated.
    fn mark_all_as_maybe_written(&self) {
        let mut open = OPEN.lock();
        for state in open.values_mut().filter(|it| it.xid == Some(self.xid)) {
            state.written = state.written.max(Written::Maybe);
        }
    }

    /// Begins work that is harmless if it is late.
    pub fn begin_harmless_work(&self, what: impl Into<Cow<'static, str>>) -> Work {
        let work = self.unreported_work();
        self.update(|state| state.running.insert(work.number, what.into()));
        work
    }

    fn unreported_work(&self) -> Work {
        Work {
            context: *self,
            number: next_number(),
            if_dropped: None,
        }
    }

    pub fn note_violation(&self, violation: Violation, what: String) {
        self.update(|state| state.note_violation(violation, what));
    }

    /// Also keeps an enclosing `retry` from repeating what has been written.
    pub fn note_written(&self, written: Written) {
        if written != Written::No {
            self.update(|state| {
                state.written = state.written.max(written);
                state.awaits_rewrite &= written != Written::Yes;
            });
            attempt::note(|attempt| attempt.has_effect = true);
            self.note_progress();
        }
    }

    /// Notes a conflict, or with `None` that a retry or a local commit has followed.
    pub fn note_conflict(&self, conflict: Option<String>) {
        self.update(|state| {
            state.is_retryable |= conflict.is_some();
            state.conflict = conflict;
        });
    }

    /// Notes the tables by which the repeat of a local transaction is recognized after a conflict.
    pub fn note_lost_attempt(&self, tables: Vec<u64>, error: String) {
        self.update(|state| state.lost_attempts.push((tables, error)));
    }

    /// Notes a statement, whose table is looked for only if a repeat is due.
    pub fn note_statement(&self, table: impl FnOnce() -> Option<u64>) {
        self.update(|state| {
            let lost = &mut state.lost_attempts;
            if let Some(table) = lost.first().and_then(|_| table()) {
                lost.retain(|(tables, _)| !tables.contains(&table));
            }
        });
    }

    /// Notes that a called service has met a conflict.
    pub(crate) fn note_retryable_call(&self) {
        self.update(|state| state.is_retryable = true);
    }

    /// Notes a retry or a write, after which a failure is no longer due to an earlier conflict, unless
    /// the transaction must already roll back.
    pub fn note_progress(&self) {
        self.update(|state| {
            state.is_retryable =
                state.is_retryable && (!state.violations.is_empty() || is_doomed(self.xid));
        });
    }

    /// Notes writes that were rolled back after one had found no row, as in optimistic locking.
    pub fn note_discard(&self) {
        self.update(|state| state.awaits_rewrite = true);
    }

    /// Notes that no retry of a conflict can follow any more.
    pub fn settle_conflict(&self) {
        self.update(State::settle_conflict);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(report: impl FnOnce(TransactionContext) -> Option<Work>) -> Vec<Violation> {
        let part = Part::open(Xid::from_u64(1).expect("an id").into());
        let _running = report(part.context());
        part.close()
            .violations
            .iter()
            .map(|(violation, _)| *violation)
            .collect()
    }

    #[test]
    fn work_is_a_violation_only_if_it_is_running_has_failed_or_must_end() {
        let call = |context: TransactionContext| {
            let work = context.begin_harmless_work("a call");
            work.must_end(Violation::FailedCall)
        };
        assert_eq!(
            violations(|context| Some(call(context))),
            [Violation::PendingWork]
        );
        let after = |end: fn(Work)| {
            violations(|context| {
                end(call(context));
                None
            })
        };
        assert_eq!(after(Work::end), []);
        assert_eq!(after(drop), [Violation::FailedCall]);
        assert_eq!(after(|work| work.fail("failed")), [Violation::FailedCall]);
    }

    #[test]
    fn parts_of_one_transaction_are_independent() {
        let context = TransactionContext::new(Xid::from_u64(1).expect("an id"));
        let (first, second) = (Part::open(context), Part::open(context));
        first.context().note_written(Written::Yes);
        first.context().note_conflict(Some("a deadlock".to_owned()));
        let (first, second) = (first.close(), second.close());
        assert!(first.has_conflict() && !second.has_conflict());
        assert_eq!((first.written, second.written), (Written::Yes, Written::No));
    }
}
