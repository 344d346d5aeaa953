//! Tells the task's context what has become of the application's writes, so that a global
//! transaction does not commit without some of them, and `retry` knows what it may repeat.
//!
//! The [rule for lost writes](accede_writes::lost_writes) gives the verdict. A failure is a
//! violation, and so are a canceled write and a deliberate rollback.

use std::sync::Arc;

use accede_link::context::{
    self, TransactionContext, Violation,
    attempt::{self, Conflict},
    enclosing::{Beginning, OpenWrite},
    part::{Work, Written},
    unmarked,
};
use accede_proto::Xid;
use accede_writes::{
    lost_writes::{Cause, LostWrites, Verdict},
    repeats::{Footprint, subject_of},
    uncommitted::Uncommitted,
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
    engine::dialect::{Driver, Steps},
    error::{
        Error, codes::postgres::READ_ONLY_SQL_TRANSACTION, is_retryable, sqlx_form::for_application,
    },
};

const OLDER: &str = "a local transaction that began before the global one wrote in it";

/// The writes of one local transaction. It ends when the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes(Option<Arc<Mutex<State>>>);

#[derive(Debug)]
struct State {
    /// The context of a branch.
    context: Option<TransactionContext>,
    /// For a local transaction that is not a branch, the global one that was open at its begin.
    began_in: Option<Xid>,
    /// Present if a global transaction that begins later must not commit beside its writes.
    beginning: Option<Beginning>,
    open_write: Option<OpenWrite>,
    /// The request that it serves, if that came without its XID.
    lost_request: Option<TransactionContext>,
    /// One of its writes was refused, because it belongs to a global transaction that began later.
    is_spoiled: bool,
    /// It may write only because the process has never had an XID.
    is_excused: bool,
    /// It has one statement, which commits by itself.
    is_single: bool,
    /// Present from the first statement that writes or locks.
    work: Option<Work>,
    /// The application has run a statement in it. The pool's own local transactions have none.
    has_statement: bool,
    /// Counts every write that succeeds, because a CALL or a WITH can write and report no rows.
    rule: LostWrites,
    footprint: Footprint,
    /// Describes the failure on which the verdict rests.
    failure: String,
    /// The savepoints that were dropped, and that only the next statement would roll back.
    dropped_savepoints: u32,
    /// Its owner commits it unless the request fails, so a rollback hides nothing.
    may_discard: bool,
}

impl Drop for State {
    fn drop(&mut self) {
        for _ in 0..self.dropped_savepoints {
            self.rule.uncommitted.note_rollback_to_savepoint();
        }
        self.report(self.rule.verdict());
    }
}

impl State {
    fn report(&self, verdict: Option<Verdict>) {
        let (Some(context), Some(verdict)) = (self.context, verdict) else {
            return;
        };
        let is_checked = !self.is_single && !self.may_discard;
        match verdict {
            _ if verdict.is_deliberate() && !is_checked => {}
            Verdict::DiscardedAfterMiss => context.note_discard(),
            Verdict::Discarded => {
                let what = "a local transaction that had written was rolled back or dropped";
                context.note_violation(Violation::DiscardedWrite, what.to_owned());
            }
            _ => context.note_violation(Violation::FailedWrite, self.failure.clone()),
        }
    }

    /// Reports a failed write now, so that no later rollback to a savepoint excuses it.
    fn report_failed_write(&mut self) {
        let verdict = self.rule.take_failed_write();
        self.report(verdict);
    }

    fn begin_work(&mut self) -> Result<(), Error> {
        if let (Some(context), None) = (self.context, &self.work) {
            let work = context.begin_work("a local transaction that writes");
            self.work = Some(work.map_err(|reason| late(&reason))?);
        }
        Ok(())
    }

    fn note_error(&mut self, error: &sqlx::Error, is_write: bool) {
        if let Some(request) = self.lost_request {
            // MySQL and MariaDB have the same SQLSTATE.
            let code = error.as_database_error().and_then(|error| error.code());
            if is_write || code.as_deref() == Some(READ_ONLY_SQL_TRANSACTION) {
                request.note_violation(Violation::LostXid, "a write was refused".to_owned());
            }
        }
        if self.note_conflict(error) {
            self.rule.note_failure(Cause::Conflict, is_write);
            // What follows in this local transaction fails only because of the conflict.
            self.rule.reset_count();
            self.work = None;
            return;
        }
        let has_written = self.rule.has_written();
        if !has_written && matches!(Error::from_sqlx(error), Some(Error::Broken { .. })) {
            // The failure that broke it has had its own report.
            return;
        }
        let cause = match error.as_database_error() {
            Some(error) if error.is_unique_violation() => Cause::Duplicate,
            _ => Cause::Other,
        };
        if self.rule.note_failure(cause, is_write) {
            self.failure = if is_write {
                format!("a write failed ({})", text(error))
            } else {
                format!("a local transaction failed after a write ({})", text(error))
            };
        }
        if is_write && !has_written && cause == Cause::Duplicate {
            self.work = None;
        }
    }

    /// Notes a write or a commit whose failure nothing excuses but a rollback to a savepoint.
    fn note_failed_write(&mut self, failure: String) {
        if self.rule.note_failure(Cause::Other, true) {
            self.failure = failure;
        }
    }

    /// Returns whether the error is a conflict.
    fn note_conflict(&mut self, error: &sqlx::Error) -> bool {
        if let Some(context) = self.context.filter(|_| is_retryable(error)) {
            context.note_conflict(Some(text(error)));
            if let Some(tables) = std::mem::take(&mut self.footprint).subjects() {
                context.note_lost_attempt(tables, text(error));
            }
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
    pub(crate) fn of_transaction(kind: Kind) -> Self {
        Self::new(kind, false)
    }

    pub(crate) fn of_single_statement(kind: Kind) -> Self {
        Self::new(kind, true)
    }

    fn new(kind: Kind, is_single: bool) -> Self {
        // A context from `begin_in` reports nowhere, so take the task's if it has the same XID.
        let context = kind.xid().map(|xid| {
            let own = context::joinable().filter(|own| own.xid() == xid);
            own.unwrap_or_else(|| xid.into())
        });
        let is_ordinary = matches!(kind, Kind::Ordinary);
        Self(Some(Arc::new(Mutex::new(State {
            context,
            began_in: context::waiting_xid(),
            beginning: (is_ordinary && !is_single).then(Beginning::now).flatten(),
            open_write: None,
            lost_request: context::of_lost_request().filter(|_| matches!(kind, Kind::ReadOnly)),
            is_spoiled: false,
            is_excused: is_ordinary && unmarked::is_excused(),
            is_single,
            work: None,
            has_statement: false,
            rule: LostWrites::default(),
            footprint: Footprint::default(),
            failure: String::new(),
            dropped_savepoints: 0,
            may_discard: false,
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
    pub(crate) fn begin_work(&self) -> Result<(), Error> {
        self.update(|state| state.begin_work().err())
            .map_or(Ok(()), Err)
    }

    /// Precedes a write. It must not go into a local transaction that is older than the task's global
    /// one, because that could commit although the global one rolls back.
    ///
    /// # Errors
    /// If it would. The local transaction can then only roll back.
    pub(crate) fn check_age(&self) -> Result<(), Error> {
        let is_refused = self.update(|state| {
            let other = context::joinable().filter(|now| Some(now.xid()) != state.began_in);
            let (None, Some(other)) = (state.context, other) else {
                return false;
            };
            other.note_violation(Violation::OlderLocalTransaction, OLDER.to_owned());
            state.is_spoiled = true;
            true
        });
        if is_refused {
            Err(Error::Statement {
                part: "its local transaction began before the global one".to_owned(),
                advice: "begin the global transaction first".to_owned(),
            })
        } else {
            Ok(())
        }
    }

    /// Precedes the commit, which must fail if [`check_age`](Self::check_age) has.
    pub(crate) fn break_if_spoiled(&self, transaction: &mut state::State) {
        if self.update(|state| state.is_spoiled) && *transaction != state::State::Busy {
            *transaction = state::State::Broken(OLDER.to_owned());
        }
    }

    /// Notes the text of a statement, by which a repeat after a conflict is recognized.
    pub(crate) fn note_text(&self, sql: &str) {
        self.update(|state| {
            if let Some(context) = state.context {
                state.footprint.note(sql.as_bytes());
                context.note_statement(|| subject_of(sql.as_bytes()));
            }
        });
    }

    /// Precedes a statement of the application.
    ///
    /// # Errors
    /// If it is too late for a write, or if the write would stay outside of its global transaction.
    pub(crate) fn statement(self, may_write: bool) -> Result<Running, Error> {
        if may_write {
            self.begin_work()?;
            self.check_age()?;
            if self.update(|state| state.is_excused) {
                unmarked::note_excused_write();
            }
        } else {
            attempt::note(|attempt| attempt.has_read = true);
        }
        Ok(Running {
            writes: self,
            may_write,
            has_answer: false,
            has_written: false,
        })
    }

    /// Notes the failure of a statement whose plan writes or locks, such as the call of a function.
    pub(crate) fn note_failed_plan(&self, sql: &str, error: &sqlx::Error) {
        if !words(sql).any(|word| is_one_of(word, &["FOR", "LOCK"])) {
            self.update(|state| state.note_error(error, true));
        }
    }

    pub(crate) fn note_savepoint(&self, command: &SavepointCommand) {
        self.update(|state| match command {
            SavepointCommand::Set(_) => {
                state.report_failed_write();
                state.rule.uncommitted.note_savepoint();
            }
            SavepointCommand::Release(_) => state.rule.uncommitted.note_release(),
            SavepointCommand::RollBackTo(_) => {
                state.rule.clear_failure();
                // One rollback ends all that were dropped.
                for _ in 0..std::mem::take(&mut state.dropped_savepoints).max(1) {
                    state.rule.uncommitted.note_rollback_to_savepoint();
                }
            }
        });
    }

    pub(crate) fn note_dropped_savepoint(&self) {
        self.update(|state| state.dropped_savepoints += 1);
    }

    pub(crate) fn allow_discard(&self) {
        self.update(|state| state.may_discard = true);
    }

    /// Notes a write that has succeeded.
    pub(crate) fn note_write(&self, has_changed_rows: bool) {
        self.update(|state| {
            state.rule.uncommitted.note_write(has_changed_rows);
            if let Some(beginning) = state.beginning.take_if(|_| has_changed_rows) {
                state.open_write = Some(beginning.note_write());
            }
        });
    }

    /// Notes that the branch has committed something that the coordinator must decide.
    pub(crate) fn note_registered(&self) {
        self.update(|state| {
            state
                .context
                .inspect(|context| context.note_written(Written::Yes))
        });
    }

    /// Precedes the commit. Pass the result to [`Running::end_commit`].
    pub(crate) fn commit(&self) -> Running {
        let may_write = self.update(|state| {
            // A commit that fails has a report of its own.
            state.rule.uncommitted = Uncommitted::default();
            state.open_write = None;
            state.work.is_some() || state.rule.has_written()
        });
        Running {
            writes: self.clone(),
            may_write,
            has_answer: false,
            has_written: false,
        }
    }
}

/// A statement or a commit. Dropping it before its answer counts as a failure.
pub(crate) struct Running {
    writes: Writes,
    may_write: bool,
    has_answer: bool,
    /// The write has succeeded. It is counted only when this is dropped, because an error can still
    /// follow its first rows.
    has_written: bool,
}

impl Running {
    /// Follows a statement's output.
    pub(crate) fn follow<'c, DB: Driver>(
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
    pub(crate) fn end(&mut self, error: Option<&sqlx::Error>) {
        let is_first = !std::mem::replace(&mut self.has_answer, true);
        error.inspect(|error| tell_attempt(error));
        if !is_first && error.is_none() {
            return;
        }
        let Some(state) = &self.writes.0 else { return };
        let mut state = state.lock();
        state.has_statement = true;
        let Some(error) = error else {
            self.has_written = self.may_write;
            attempt::note(|attempt| attempt.has_written |= self.may_write);
            if self.may_write && state.is_single && state.context.is_none() {
                attempt::note(|attempt| attempt.has_effect = true);
            }
            return;
        };
        self.has_written &= !is_retryable(error);
        state.note_error(error, self.may_write);
    }

    pub(crate) fn end_commit(mut self, error: Option<&sqlx::Error>) {
        self.has_answer = true;
        error.inspect(|error| tell_attempt(error));
        let may_write = self.may_write;
        self.writes.update(|state| match error {
            Some(error) if state.note_conflict(error) || !may_write => {}
            Some(error) => {
                state.note_failed_write(format!("a local commit failed ({})", text(error)));
            }
            None => {
                state.report_failed_write();
                state.rule.clear_failure();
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
        if self.has_written {
            self.writes.update(|state| state.rule.count_write());
        } else if self.may_write && !self.has_answer {
            let canceled = "a write was canceled".to_owned();
            self.writes
                .update(|state| state.note_failed_write(canceled));
        }
    }
}

#[cfg(test)]
mod tests;
