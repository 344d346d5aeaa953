//! The local transaction of an XA branch.

use std::fmt;

use accede_proto::{Xid, rows::Changes};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sqlx::Either;

use super::{
    searches::Searches,
    statement::{Text, Writes},
};
use crate::engine::tables::messages::published::Published;
use crate::{
    at::savepoint::SavepointCommand,
    context::Kind,
    engine::{
        dialect::{Concurrent, Step, Steps},
        pool::{AtPool, connection::PooledConnection},
        transaction::{
            branch::Branch,
            broken_by, fail_with,
            retry::Retryable,
            state::{CANCELLED, State},
            statement::Statement,
            watch::Watch,
            writes::Writes as Reported,
        },
    },
    error::{Error, is_retryable},
    registrar::RowLocks,
};

/// A local transaction on a connection of an [`XaPool`](super::pool::XaPool).
///
/// Inside a global transaction it is a *branch*: [`commit`](Self::commit) registers it with the
/// coordinator and prepares it in the database, where it commits or rolls back once the global
/// transaction is decided. If it wrote nothing, it simply commits and never becomes a branch.
/// Outside a global transaction it is a plain transaction.
///
/// Statements run unchanged, including savepoints. Only those that would begin, end or prepare a
/// transaction are refused ([`Error::TransactionControl`]).
///
/// Pass it to sqlx as `&mut *tx`, like an sqlx transaction. `BEGIN` or `XA START` is sent with the
/// first statement. Dropping the transaction rolls it back. So does dropping the future of any of
/// its methods before it completes, after which the transaction can only be rolled back.
#[derive(Debug)]
pub struct XaTransaction<DB: Concurrent>(pub(crate) Box<XaConnection<DB>>);

deref_to_connection!(XaTransaction: 0, XaConnection, Concurrent);

impl<DB: Concurrent> XaTransaction<DB> {
    /// Returns the XID of the global transaction, or `None` if this is not a branch.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        self.0.xid()
    }

    /// Commits the transaction. A branch that has written is first registered with the coordinator.
    ///
    /// # Errors
    /// After an error the local transaction is rolled back. The exception is
    /// [`Error::CommitUnknown`], after which the coordinator rolls back the whole global
    /// transaction. Use [`Error::from_sqlx`] to extract a refusal, and [`is_retryable`] to decide
    /// whether to retry the local transaction.
    pub async fn commit(mut self) -> Result<(), sqlx::Error> {
        let running = self.0.writes.commit();
        let result = Box::pin(self.0.finish()).await;
        running.end_commit(result.as_ref().err());
        result.map_err(crate::error::sqlx_form::for_application)
    }

    /// Rolls back the transaction. A branch's statements leave nothing behind, in the database or
    /// at the coordinator.
    ///
    /// # Errors
    /// Fails if the connection is lost, in which case the database rolls back on its own.
    pub async fn rollback(mut self) -> Result<(), sqlx::Error> {
        let XaConnection { pooled, state, .. } = &mut *self.0;
        pooled.note_interruption(state);
        pooled.roll_back().await
    }
}

impl<DB: Concurrent> Retryable for XaTransaction<DB> {
    fn failed_retryably(&self) -> bool {
        self.0.retryable
    }

    async fn commit(self) -> Result<(), sqlx::Error> {
        self.commit().await
    }

    async fn rollback(self) -> Result<(), sqlx::Error> {
        self.rollback().await
    }
}

/// The connection of an [`XaTransaction`]. Pass it to sqlx as `&mut *tx`.
pub struct XaConnection<DB: Concurrent> {
    pub(crate) at: AtPool<DB>,
    pub(crate) pooled: PooledConnection<DB>,
    state: State,
    /// `None` outside a global transaction.
    pub(crate) branch: Option<Branch<DB>>,
    kind: Kind,
    searches: Searches,
    /// The rows that the branch's statements may have changed.
    changes: Changes,
    /// A statement has written, or may have done so.
    has_written: bool,
    retryable: bool,
    /// The pool requires a global transaction for writes, and there is none.
    only_reads: bool,
    pub(crate) writes: Reported,
    pub(crate) published: Published,
}

impl<DB: Concurrent> fmt::Debug for XaConnection<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("XaConnection")
            .field("resource", &self.at.resource())
            .field("xid", &self.xid())
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl<DB: Concurrent> Drop for XaConnection<DB> {
    fn drop(&mut self) {
        self.pooled.note_interruption(&self.state);
        self.pooled.abandon();
    }
}

impl<DB: Concurrent> XaConnection<DB> {
    pub(super) fn new(
        at: AtPool<DB>,
        pooled: PooledConnection<DB>,
        (kind, branch): (Kind, Option<Branch<DB>>),
        writes: Reported,
    ) -> Self {
        Self {
            at,
            pooled,
            state: State::Idle,
            branch,
            kind,
            searches: Searches::default(),
            changes: Changes::default(),
            has_written: false,
            retryable: false,
            only_reads: matches!(kind, Kind::ReadOnly),
            writes,
            published: Published::default(),
        }
    }

    /// Returns the XID of the global transaction, or `None` if this is not a branch.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        self.branch.as_ref().and_then(|branch| branch.xid)
    }

    /// Returns the connection, for preparing and describing statements.
    pub(crate) fn pooled(&mut self) -> &mut PooledConnection<DB> {
        self.pooled.note_interruption(&self.state);
        &mut self.pooled
    }

    /// Recovers from a canceled call, or closes the connection.
    async fn resume(&mut self) -> Result<(), sqlx::Error> {
        let resumed = self.pooled.resume().await;
        resumed.map_err(|error| broken_by(&mut self.state, error))
    }

    async fn finish(&mut self) -> Result<(), sqlx::Error> {
        self.writes.break_if_spoiled(&mut self.state);
        let reason = match std::mem::replace(&mut self.state, State::Busy) {
            State::Idle => return Ok(()),
            State::Open => {
                let result = self.end().await;
                if let Err(error) = &result {
                    self.retryable = is_retryable(error);
                }
                return result;
            }
            State::Busy => {
                self.pooled.interrupt();
                CANCELLED.to_owned()
            }
            State::Broken(reason) => reason,
        };
        // The connection is closed if this fails, which rolls back as well.
        let _ = self.pooled.roll_back().await;
        Err(Error::Broken { reason }.into())
    }

    async fn end(&mut self) -> Result<(), sqlx::Error> {
        self.resume().await?;
        self.published.renumber::<DB>(self.pooled.get()).await?;
        if let Some(xid) = self.xid()
            && (self.has_written
                || self.searches.has_unseen_effects
                || DB::has_written(&mut self.pooled).await?)
            && let Some(branch) = self.branch.take()
        {
            let locks = RowLocks::default();
            let prepare = DB::prepare_xa(&self.at, &mut self.pooled, xid, &branch, locks);
            prepare.await?;
            self.writes.note_registered();
            let changes = std::mem::take(&mut self.changes);
            self.at.report_xa_branch(xid, changes).await;
            return Ok(());
        }
        let commit = DB::commit_unwritten(&mut self.pooled);
        DB::send(self.pooled.get(), commit).await?;
        self.pooled.clean();
        Ok(())
    }

    async fn begin(&mut self) -> Result<(), sqlx::Error> {
        if self.branch.is_some() {
            let watch = Watch::new(&self.at, self.xid(), None);
            return watch.over(DB::begin_xa(self)).await;
        }
        DB::begin_non_branch(
            &mut self.pooled,
            &self.at,
            self.only_reads,
            Default::default(),
        )
        .await
    }

    /// Rewrites a branch's statement whose meaning depends on the session's settings, which BEGIN
    /// returns.
    async fn normalize(&mut self, statement: Statement<DB>) -> Result<Statement<DB>, sqlx::Error> {
        if self.branch.is_none() || !DB::depends_on_session(&statement) {
            return Ok(statement);
        }
        if self.state == State::Idle {
            self.state = State::Busy;
            self.resume().await?;
            self.begin().await.map_err(|error| self.fail_with(error))?;
            self.state = State::Open;
        }
        let branch = self.branch.as_ref().expect("it was checked above");
        Ok(DB::normalize(branch, statement)?)
    }

    /// Precedes a statement, and notes the rows that it may change.
    async fn search(&mut self, statement: &Statement<DB>) -> Result<(), sqlx::Error> {
        let (changed, suspect) = self.searches.wait((&self.at, self.kind), statement).await?;
        let mut check = Ok(());
        if let Some(suspect) = suspect.filter(|_| self.state == State::Open) {
            self.state = State::Busy;
            self.resume().await?;
            let asked = self
                .searches
                .check((&self.at, &mut self.pooled), suspect)
                .await;
            check = asked.map_err(|error| self.fail_with(error))?;
            self.state = State::Open;
        }
        self.searches.admit(check, self.kind, !changed.is_empty())?;
        self.changes.extend(changed);
        Ok(())
    }

    /// Runs one SQL text. If the future is dropped midway, the transaction can only be rolled back.
    pub(crate) async fn start(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        self.published.note_statement(statement.sql.as_str());
        let statement = self.normalize(statement).await?;
        let sql = statement.sql.as_str();
        let seen = DB::inspect(self, sql).await?;
        let savepoint = DB::read_savepoint(sql);
        let returns = matches!(savepoint, Some(SavepointCommand::RollBackTo(_)));
        if let Some(command) = &savepoint {
            self.writes.note_savepoint(command);
        } else if seen.writes != Writes::No {
            self.writes.begin_work()?;
        }
        if matches!(self.state, State::Idle | State::Open) && savepoint.is_none() {
            let searched = Box::pin(self.search(&statement)).await;
            searched.inspect_err(|error| self.retryable = is_retryable(error))?;
        }
        self.pooled.note_interruption(&self.state);
        let recovers = matches!(self.state, State::Busy | State::Broken(_));
        match std::mem::replace(&mut self.state, State::Busy) {
            State::Open => self.resume().await?,
            State::Idle => {
                self.resume().await?;
                self.begin().await.map_err(|error| self.fail_with(error))?;
            }
            // A rollback to a savepoint discards whatever a failed or canceled statement did. The
            // database checks that the savepoint exists.
            State::Broken(_) | State::Busy if returns => self.resume().await?,
            State::Busy => return Err(self.mark_broken(CANCELLED)),
            State::Broken(reason) => return Err(self.mark_broken(&reason)),
        }
        self.has_written |= seen.writes == Writes::Yes;
        let strict = self
            .only_reads
            .then(|| (self.at.clone(), statement.sql.clone()));
        let backend = self.branch.as_ref().and_then(|branch| branch.backend);
        let watch = Watch::new(&self.at, self.xid(), backend);
        let steps = self.follow(watch, statement, seen, recovers);
        Ok(match strict {
            Some((at, sql)) => steps
                .map_err(move |error| at.explain_refused_write(error, sql.as_str(), false))
                .boxed(),
            None => steps,
        })
    }

    /// Streams the output of an SQL text and tracks the transaction's state. The transaction is
    /// usable again once the last statement has yielded an item, because a caller that drops the
    /// stream then has what it wanted. With `recovers`, which is for a rollback to a savepoint
    /// after a failure, it stays unusable unless this text succeeds.
    fn follow<'c>(
        &'c mut self,
        watch: Watch<AtPool<DB>>,
        statement: Statement<DB>,
        seen: Text,
        recovers: bool,
    ) -> Steps<'c, DB> {
        let Self {
            pooled,
            state,
            retryable,
            has_written,
            at,
            branch,
            ..
        } = self;
        let steps = watch.watch_steps(match branch {
            Some(branch) if seen.is_one_write() => {
                DB::fetch_in_queue(at, pooled, branch, statement)
            }
            _ => pooled.fetch_many(statement),
        });
        let follow = move |(mut steps, state, [retryable, has_written], mut ended): (
            Steps<'c, DB>,
            &'c mut State,
            [&'c mut bool; 2],
            usize,
        )| async move {
            let step: Option<Result<Step<DB>, sqlx::Error>> = steps.next().await;
            match &step {
                Some(Ok(done)) => {
                    let rows = done.as_ref().left().map_or(1, DB::rows_changed);
                    *has_written |= seen.writes == Writes::IfRows && rows > 0;
                    if ended + 1 >= seen.statements {
                        *state = State::Open;
                        *retryable = false;
                    }
                    ended += usize::from(matches!(done, Either::Left(_)));
                }
                Some(Err(_)) => {}
                None if matches!(state, State::Busy) => *state = State::Open,
                None => {}
            }
            let step = step?.map_err(|error| {
                if recovers {
                    fail_with::<DB>(state, retryable, error)
                } else {
                    after_error::<DB>(state, retryable, error)
                }
            });
            Some((step, (steps, state, [retryable, has_written], ended)))
        };
        stream::unfold((steps, state, [retryable, has_written], 0), follow).boxed()
    }

    fn mark_broken(&mut self, reason: &str) -> sqlx::Error {
        self.state = State::Broken(reason.to_owned());
        Error::Broken {
            reason: reason.to_owned(),
        }
        .into()
    }

    fn fail_with(&mut self, error: sqlx::Error) -> sqlx::Error {
        fail_with::<DB>(&mut self.state, &mut self.retryable, error)
    }
}

/// Updates the state after a failed statement. Either the earlier statements remain in effect, or
/// the transaction can only be rolled back, possibly to a savepoint.
fn after_error<DB: Concurrent>(
    state: &mut State,
    retryable: &mut bool,
    error: sqlx::Error,
) -> sqlx::Error {
    if DB::is_statement_level_error(&error) {
        *state = State::Open;
        *retryable = false;
        return error;
    }
    fail_with::<DB>(state, retryable, error)
}
