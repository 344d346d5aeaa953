//! Tells the task's context what has become of the application's writes, so that a global
//! transaction does not commit without some of them, and `retry` knows what it may repeat.
//!
//! | In a branch | The report |
//! |---|---|
//! | A write fails or is canceled, and no rollback to a savepoint follows | a slip |
//! | Any statement fails after a write, and the branch does not commit | a slip |
//! | The commit fails after a write | a slip |
//! | The first write meets a duplicate key, as in "get or create" | nothing |
//! | A conflict | a slip unless it is retried |
//! | The branch is rolled back with changes, and nothing has failed | a slip, only at the safety level |
//! | The same after a write that found no row, as in optimistic locking | at the level, a slip unless it is retried |

use std::sync::Arc;

use accede_link::{
    context::{
        self, TransactionContext,
        attempt::{self, Conflict},
        part::{Work, Written},
    },
    safety::{self, Slip},
};
use accede_proto::{
    Xid,
    uncommitted::{Rollback, Uncommitted},
};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use super::{
    keywords::{is_one_of, words},
    retry::{holder_in, stays_stale},
    state,
};
use crate::{
    at::savepoint::SavepointCommand,
    context::Kind,
    error::{Error, is_retryable, sqlx_form::for_application},
    store::dialect::{Driver, Steps},
};

const OLDER: &str = "a local transaction that began before the global one wrote in it";

/// The writes of one local transaction. It ends when the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Writes(Option<Arc<Mutex<State>>>);

#[derive(Debug)]
struct State {
    /// The context of a branch.
    context: Option<TransactionContext>,
    /// For a local transaction that is not a branch, the global one that was open at its begin.
    began_in: Option<Xid>,
    /// One of its writes was refused, because it belongs to a global transaction that began later.
    is_spoiled: bool,
    /// It has one statement, which commits by itself.
    is_single: bool,
    /// Present from the first statement that writes or locks.
    work: Option<Work>,
    /// The application has run a statement in it. The pool's own local transactions have none.
    has_statement: bool,
    has_written: bool,
    uncommitted: Uncommitted,
    /// The savepoints that were dropped, and that only the next statement would roll back.
    dropped_savepoints: u32,
    /// Its owner commits it unless the request fails, so a rollback hides nothing.
    may_discard: bool,
    failed_write: Option<String>,
    failed_read: Option<String>,
}

impl Drop for State {
    fn drop(&mut self) {
        self.failed_write = self.failed_write.take().or(self.failed_read.take());
        match self.failed_write {
            Some(_) => self.report_failed_write(),
            None => self.report_rollback(),
        }
    }
}

impl State {
    fn report_rollback(&mut self) {
        let is_checked = safety::is_on() && !self.is_single && !self.may_discard;
        let Some(context) = self.context.filter(|_| is_checked) else {
            return;
        };
        for _ in 0..self.dropped_savepoints {
            self.uncommitted.note_rollback_to_savepoint();
        }
        match self.uncommitted.rollback() {
            Rollback::Harmless => {}
            Rollback::MayBeRetried => context.note_discard(),
            Rollback::Discards => {
                let what = "a local transaction that had written was rolled back or dropped";
                context.note_slip(Slip::DiscardedWrite, what.to_owned());
            }
        }
    }

    fn report_failed_write(&mut self) {
        if let (Some(context), Some(failure)) = (self.context, self.failed_write.take()) {
            context.note_slip(Slip::FailedWrite, failure);
        }
    }

    fn begin_work(&mut self) -> Result<(), Error> {
        if let (Some(context), None) = (self.context, &self.work) {
            let work = context.begin_work("a local transaction that writes");
            self.work = Some(work.map_err(|reason| late(&reason))?);
        }
        Ok(())
    }

    /// `had_written` says whether an earlier statement has written.
    fn note_failure(&mut self, error: &sqlx::Error, is_write: bool, had_written: bool) {
        let is_duplicate = error
            .as_database_error()
            .is_some_and(|error| error.is_unique_violation());
        if self.note_conflict(error) {
            // What follows in this local transaction fails only because of the conflict.
            (self.has_written, self.work) = (false, None);
            self.uncommitted.note_conflict();
        } else if matches!(Error::from_sqlx(error), Some(Error::Broken { .. })) && !had_written {
            // The failure that broke it has had its own report.
        } else if is_write && (had_written || !is_duplicate) {
            self.failed_write
                .get_or_insert_with(|| format!("a write failed ({})", text(error)));
        } else if had_written {
            let failure = || format!("a local transaction failed after a write ({})", text(error));
            self.failed_read.get_or_insert_with(failure);
        } else if is_write {
            self.work = None;
        }
    }

    /// Returns whether the error is a conflict.
    fn note_conflict(&self, error: &sqlx::Error) -> bool {
        if let Some(context) = self.context.filter(|_| is_retryable(error)) {
            context.note_conflict(Some(text(error)));
        }
        is_retryable(error)
    }
}

/// The error for work that begins after its function or request has ended.
pub(crate) fn late(reason: &str) -> Error {
    let (part, advice) = reason.rsplit_once("; ").unwrap_or((reason, ""));
    Error::Statement {
        part: part.to_owned(),
        advice: advice.to_owned(),
    }
}

fn text(error: &sqlx::Error) -> String {
    Error::from_sqlx(error).map_or_else(|| accede_connect::explain(error), ToString::to_string)
}

fn tell_attempt(error: &sqlx::Error) {
    if is_retryable(error) {
        let (holder, needs_read) = (holder_in(error), stays_stale(error));
        attempt::note(|attempt| attempt.conflict = Some(Conflict { holder, needs_read }));
    }
}

impl Writes {
    pub(in crate::store) fn of_transaction(kind: Kind) -> Self {
        Self::new(kind, false)
    }

    pub(in crate::store) fn of_single_statement(kind: Kind) -> Self {
        Self::new(kind, true)
    }

    fn new(kind: Kind, is_single: bool) -> Self {
        // A context from `begin_in` reports nowhere, so take the task's if it has the same XID.
        let context = kind.xid().map(|xid| {
            let own = context::joinable().filter(|own| own.xid() == xid);
            own.unwrap_or_else(|| xid.into())
        });
        Self(Some(Arc::new(Mutex::new(State {
            context,
            began_in: context::waiting_xid(),
            is_spoiled: false,
            is_single,
            work: None,
            has_statement: false,
            has_written: false,
            uncommitted: Uncommitted::default(),
            dropped_savepoints: 0,
            may_discard: false,
            failed_write: None,
            failed_read: None,
        }))))
    }

    fn update<R: Default>(&self, update: impl FnOnce(&mut State) -> R) -> R {
        let state = self.0.as_ref();
        state
            .map(|state| update(&mut state.lock()))
            .unwrap_or_default()
    }

    /// Precedes a statement whose plan writes or locks, whatever its text looks like.
    ///
    /// # Errors
    /// If it is too late for that.
    pub(in crate::store) fn begin_work(&self) -> Result<(), Error> {
        self.update(|state| state.begin_work().err())
            .map_or(Ok(()), Err)
    }

    /// Precedes a write. At the safety level, it must not go into a local transaction that is older than
    /// the task's global one, because that could commit although the global one rolls back.
    ///
    /// # Errors
    /// If it would. The local transaction can then only roll back.
    pub(in crate::store) fn check_age(&self) -> Result<(), Error> {
        let is_refused = self.update(|state| {
            let other = context::joinable().filter(|now| Some(now.xid()) != state.began_in);
            let (None, Some(other)) = (state.context, other) else {
                return false;
            };
            other.note_slip(Slip::OlderLocalTransaction, OLDER.to_owned());
            state.is_spoiled |= safety::is_on();
            safety::is_on()
        });
        match is_refused {
            true => Err(Error::Statement {
                part: "its local transaction began before the global one".to_owned(),
                advice: "begin the global transaction first".to_owned(),
            }),
            false => Ok(()),
        }
    }

    /// Precedes the commit, which must fail if [`check_age`](Self::check_age) has.
    pub(in crate::store) fn break_if_spoiled(&self, transaction: &mut state::State) {
        if self.update(|state| state.is_spoiled) && *transaction != state::State::Busy {
            *transaction = state::State::Broken(OLDER.to_owned());
        }
    }

    /// Precedes a statement of the application.
    ///
    /// # Errors
    /// If it is too late for a write, or if the write would stay outside of its global transaction.
    pub(in crate::store) fn statement(self, may_write: bool) -> Result<Running, Error> {
        if may_write {
            self.begin_work()?;
            self.check_age()?;
        } else {
            attempt::note(|attempt| attempt.has_read = true);
        }
        Ok(Running {
            writes: self,
            may_write,
            has_answer: false,
            had_written: false,
        })
    }

    /// Notes the failure of a statement whose plan writes or locks, such as the call of a function.
    pub(in crate::store) fn note_failed_plan(&self, sql: &str, error: &sqlx::Error) {
        if !words(sql).any(|word| is_one_of(word, &["FOR", "LOCK"])) {
            self.update(|state| state.note_failure(error, true, state.has_written));
        }
    }

    pub(in crate::store) fn note_savepoint(&self, command: &SavepointCommand) {
        self.update(|state| match command {
            SavepointCommand::Set(_) => {
                // A rollback to this savepoint will not excuse a write that has already failed.
                state.report_failed_write();
                state.uncommitted.note_savepoint();
            }
            SavepointCommand::Release(_) => state.uncommitted.note_release(),
            SavepointCommand::RollBackTo(_) => {
                (state.failed_write, state.failed_read) = (None, None);
                // One rollback ends all that were dropped.
                for _ in 0..std::mem::take(&mut state.dropped_savepoints).max(1) {
                    state.uncommitted.note_rollback_to_savepoint();
                }
            }
        });
    }

    pub(in crate::store) fn note_dropped_savepoint(&self) {
        self.update(|state| state.dropped_savepoints += 1);
    }

    pub(in crate::store) fn allow_discard(&self) {
        self.update(|state| state.may_discard = true);
    }

    /// Notes a write that has succeeded.
    pub(in crate::store) fn note_write(&self, has_changed_rows: bool) {
        self.update(|state| state.uncommitted.note_write(has_changed_rows));
    }

    /// Notes that the branch has committed something that the coordinator must decide.
    pub(in crate::store) fn note_registered(&self) {
        self.update(|state| {
            state
                .context
                .inspect(|context| context.note_written(Written::Yes))
        });
    }

    /// Precedes the commit. Pass the result to [`Running::end_commit`].
    pub(in crate::store) fn commit(&self) -> Running {
        let may_write = self.update(|state| {
            // A commit that fails has a report of its own.
            state.uncommitted = Uncommitted::default();
            state.work.is_some() || state.has_written
        });
        Running {
            writes: self.clone(),
            may_write,
            has_answer: false,
            had_written: true,
        }
    }
}

/// A statement or a commit. Dropping it before its answer counts as a failure.
pub(in crate::store) struct Running {
    writes: Writes,
    may_write: bool,
    has_answer: bool,
    /// Whether the local transaction had written before, once `has_answer` is set.
    had_written: bool,
}

impl Running {
    /// Follows a statement's output.
    pub(in crate::store) fn follow<'c, DB: Driver>(
        mut self,
        is_insert: bool,
        started: Result<Steps<'c, DB>, sqlx::Error>,
    ) -> Result<Steps<'c, DB>, sqlx::Error> {
        let started = started.inspect_err(|error| self.end(Some(error)));
        let mut steps = started.map_err(for_application)?;
        let steps = stream::poll_fn(move |context| {
            let step = std::task::ready!(steps.poll_next_unpin(context));
            if let (Some(Ok(first)), true) = (&step, self.may_write && !self.has_answer) {
                let rows = first.as_ref().left().map_or(1, DB::rows_changed);
                // INSERT … ON CONFLICT DO NOTHING is no sign of a retry.
                if rows > 0 || !is_insert {
                    self.writes.note_write(rows > 0);
                }
            }
            self.end(step.as_ref().and_then(|step| step.as_ref().err()));
            step.map(|step| step.map_err(for_application)).into()
        });
        Ok(steps.boxed())
    }

    /// Notes an answer. An error can still follow a statement's first rows.
    pub(in crate::store) fn end(&mut self, error: Option<&sqlx::Error>) {
        let is_first = !std::mem::replace(&mut self.has_answer, true);
        error.inspect(|error| tell_attempt(error));
        if !is_first && error.is_none() {
            return;
        }
        let Some(state) = &self.writes.0 else { return };
        let mut state = state.lock();
        if is_first {
            (self.had_written, state.has_statement) = (state.has_written, true);
        }
        let Some(error) = error else {
            state.has_written |= self.may_write;
            attempt::note(|attempt| attempt.has_written |= self.may_write);
            if self.may_write && state.is_single && state.context.is_none() {
                attempt::note(|attempt| attempt.has_effect = true);
            }
            return;
        };
        state.note_failure(error, self.may_write, self.had_written);
    }

    pub(in crate::store) fn end_commit(mut self, error: Option<&sqlx::Error>) {
        self.has_answer = true;
        error.inspect(|error| tell_attempt(error));
        let may_write = self.may_write;
        self.writes.update(|state| match error {
            Some(error) if state.note_conflict(error) || !may_write => {}
            Some(error) => {
                let failure = || format!("a local commit failed ({})", text(error));
                state.failed_write.get_or_insert_with(failure);
            }
            None => {
                state.failed_read = None;
                match state.context {
                    Some(context) if may_write || state.has_statement => {
                        context.note_conflict(None)
                    }
                    Some(_) => {}
                    None => attempt::note(|attempt| attempt.has_effect |= may_write),
                }
            }
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.may_write && !self.has_answer {
            let canceled = || "a write was canceled".to_owned();
            self.writes.update(|state| {
                state.failed_write.get_or_insert_with(canceled);
            });
        }
    }
}

#[cfg(test)]
mod tests;
