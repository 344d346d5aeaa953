//! A local transaction, either plain or a branch of a global transaction.

pub(crate) mod answer;
pub(crate) mod autocommit;
pub(crate) mod branch;
pub(crate) mod cascade;
mod commit;
pub(crate) mod commit_block;
mod fence;
pub(crate) mod keywords;
pub(crate) mod lock_check;
mod messages;
pub(crate) mod missed;
pub(crate) mod modes;
pub(crate) mod nesting;
pub(crate) mod ordinary;
pub(crate) mod outcome;
pub(crate) mod raw;
pub(crate) mod retry;
mod run;
pub(crate) mod savepoint;
mod searches;
pub(crate) mod state;
pub(crate) mod statement;
pub(crate) mod turns;
pub(crate) mod watch;
pub(crate) mod writes;

use std::fmt;

use accede_proto::Xid;

pub use self::autocommit::AtPoolConnection;
use super::{
    dialect::Dialect,
    pool::{AtPool, connection::PooledConnection},
    transaction::{
        branch::Branch,
        modes::Modes,
        retry::Retryable,
        savepoint::{AtSavepoint, Savepoints},
        state::{CANCELLED, State},
        statement::Statement,
        watch::Watch,
        writes::Writes,
    },
    xa::Ending,
};
use crate::engine::tables::messages::published::Published;
use crate::{
    context::Kind,
    error::{Error, is_retryable},
};

/// A local transaction on a connection of an [`AtPool`].
///
/// Inside a global transaction it is a *branch*: it records the images of the rows that it changes,
/// and [`commit`](Self::commit) registers it with the coordinator before committing locally.
/// Otherwise it is a plain transaction, and its statements run unchanged.
///
/// Pass it to sqlx as `&mut *tx`, like an sqlx transaction. `BEGIN` is sent with the first
/// statement. Dropping the transaction rolls it back. So does dropping the future of any of its
/// methods before it completes, after which the transaction can only be rolled back.
#[derive(Debug)]
pub struct AtTransaction<DB: Dialect>(
    /// Boxed, because the application's futures hold several copies.
    pub(crate) Box<AtConnection<DB>>,
);

deref_to_connection!(AtTransaction: 0, AtConnection, Dialect);

impl<DB: Dialect> AtTransaction<DB> {
    /// Returns the XID of the global transaction, or `None` if this is not a branch.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        self.0.xid()
    }

    /// Creates a savepoint, which can be rolled back without ending the transaction.
    ///
    /// # Errors
    /// Fails if the transaction can only roll back, or if the connection is lost.
    pub async fn begin(&mut self) -> Result<AtSavepoint<'_, DB>, sqlx::Error> {
        self.0.begin().await
    }

    /// Commits the transaction. A branch that has written is first registered with the coordinator.
    ///
    /// # Errors
    /// After an error the local transaction is rolled back. The exception is
    /// [`Error::CommitUnknown`], after which the coordinator rolls back the whole global
    /// transaction. Use [`Error::from_sqlx`] to extract a refusal, and [`is_retryable`] to decide
    /// whether to retry the local transaction.
    pub async fn commit(mut self) -> Result<(), sqlx::Error> {
        self.0.finish().await
    }

    /// Rolls back the transaction. A branch's statements leave nothing behind, in the database or
    /// at the coordinator.
    ///
    /// # Errors
    /// Fails if the connection is lost, in which case the database rolls back on its own.
    pub async fn rollback(mut self) -> Result<(), sqlx::Error> {
        self.0.roll_back().await
    }
}

impl<DB: Dialect> Retryable for AtTransaction<DB> {
    fn failed_retryably(&self) -> bool {
        self.0.retryable
    }

    fn holder(&self) -> Option<Xid> {
        self.0.holder
    }

    async fn commit(self) -> Result<(), sqlx::Error> {
        self.commit().await
    }

    async fn rollback(self) -> Result<(), sqlx::Error> {
        self.rollback().await
    }
}

/// The connection of an [`AtTransaction`] or an [`AtPoolConnection`]. Pass it to sqlx as `&mut *tx`.
pub struct AtConnection<DB: Dialect> {
    pub(crate) pool: AtPool<DB>,
    pub(crate) pooled: PooledConnection<DB>,
    pub(crate) state: State,
    pub(crate) branch: Option<Branch<DB>>,
    pub(crate) savepoints: Savepoints,
    /// Whether the last failure was transient.
    pub(crate) retryable: bool,
    /// The transaction is ordinary, and the database has aborted it after an error.
    is_aborted: bool,
    /// The transaction whose row lock caused the last failure.
    holder: Option<Xid>,
    /// Whether to wake the relay after the commit.
    pub(crate) has_published: bool,
    pub(crate) published: Published,
    /// The rows that the last statement has changed, if the agent has sent others behind it.
    row_count: Option<u64>,
    /// Statements that write messages and have not been sent yet.
    deferred: String,
    kind: Kind,
    pub(crate) modes: Modes,
    /// The connection comes from [`AtPool::acquire`] and has no transaction, so each statement
    /// commits.
    pub(crate) autocommits: bool,
    pub(crate) writes: Writes,
}

impl<DB: Dialect> fmt::Debug for AtConnection<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtConnection")
            .field("resource", &self.pool.resource())
            .field("xid", &self.xid())
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl<DB: Dialect> Drop for AtConnection<DB> {
    fn drop(&mut self) {
        self.pooled.note_interruption(&self.state);
        self.pooled.abandon();
    }
}

impl<DB: Dialect> AtConnection<DB> {
    pub(crate) fn new(
        pool: AtPool<DB>,
        pooled: PooledConnection<DB>,
        kind: Kind,
        ending: Ending,
    ) -> Self {
        let branch = Branch::new(kind, &pool, ending);
        Self {
            pool,
            pooled,
            state: State::Idle,
            branch,
            savepoints: Savepoints::new(DB::SAVEPOINTS_REPLACE),
            retryable: false,
            is_aborted: false,
            holder: None,
            has_published: false,
            published: Published::default(),
            row_count: None,
            deferred: String::new(),
            kind,
            modes: Modes::default(),
            autocommits: false,
            writes: Writes::of_transaction(kind),
        }
    }

    /// Returns the XID of the global transaction, or `None` if this is not a branch.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        self.branch.as_ref().and_then(|branch| branch.xid)
    }

    /// Checks that the database still answers on this connection.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub async fn ping(&mut self) -> Result<(), sqlx::Error> {
        let was_clean = self.pooled().begin_call().await?;
        let answered = sqlx::Connection::ping(self.pooled.get()).await;
        self.pooled.end_call(was_clean && answered.is_ok());
        answered
    }

    /// Exempts this local transaction from the rule that a rollback after a write is a violation.
    pub(crate) fn allow_discard(&self) {
        self.writes.allow_discard();
    }

    /// The writes that the application's next statement belongs to.
    pub(crate) fn next_writes(&self) -> Writes {
        if self.autocommits {
            self.pool.next_writes()
        } else {
            self.writes.clone()
        }
    }

    /// Whether the transaction is read-only because it has neither an XID nor a mark.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self.kind, Kind::ReadOnly)
    }

    /// Returns the connection, for statements that neither write nor lock.
    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        self.pooled.get()
    }

    /// Returns the connection for a call by the application, which may follow a canceled call.
    fn pooled(&mut self) -> &mut PooledConnection<DB> {
        self.pooled.note_interruption(&self.state);
        &mut self.pooled
    }

    /// Recovers from a canceled call, or closes the connection.
    pub(crate) async fn resume(&mut self) -> Result<(), sqlx::Error> {
        let resumed = self.pooled.resume().await;
        resumed.map_err(|error| broken_by(&mut self.state, error))
    }

    /// Returns the branch state. Must be called only on a branch.
    pub(crate) fn own_branch(&mut self) -> &mut Branch<DB> {
        self.branch.as_mut().expect("only called for a branch")
    }

    /// Creates a watch that reports when this branch's statements are blocked.
    pub(crate) fn watch(&self) -> Watch<AtPool<DB>> {
        let branch = self.branch.as_ref().expect("only called for a branch");
        let xid = branch.xid.filter(|_| DB::STATEMENTS_WAIT);
        Watch::new(&self.pool, xid, branch.backend)
    }

    /// Checks that the transaction can continue, marks it busy, and returns its previous state.
    fn usable(&mut self) -> Result<State, sqlx::Error> {
        match std::mem::replace(&mut self.state, State::Busy) {
            usable @ (State::Idle | State::Open) => Ok(usable),
            State::Busy => Err(self.mark_cancelled()),
            State::Broken(reason) => Err(self.mark_broken(&reason)),
        }
    }

    pub(crate) async fn begin_non_branch(&mut self) -> Result<(), sqlx::Error> {
        match self.state {
            State::Open => return Ok(()),
            State::Idle => {}
            State::Busy | State::Broken(_) => {
                self.pooled.note_interruption(&self.state);
                return Err(
                    self.mark_broken("its BEGIN or one of its messages was cancelled or failed")
                );
            }
        }
        self.state = State::Busy;
        let only_reads = self.only_reads();
        DB::begin_non_branch(&mut self.pooled, &self.pool, only_reads, self.modes).await?;
        self.state = State::Open;
        Ok(())
    }

    /// Begins the branch early for databases that can read table metadata only in an open
    /// transaction.
    async fn begin_if_needed_to_plan(&mut self) -> Result<(), sqlx::Error> {
        if DB::plans_first(&self.pool) {
            return Ok(());
        }
        self.begin_if_idle().await
    }

    /// Rewrites a statement whose meaning depends on the session's settings, which BEGIN returns.
    async fn normalize(&mut self, statement: Statement<DB>) -> Result<Statement<DB>, sqlx::Error> {
        if !DB::depends_on_session(&statement) {
            return Ok(statement);
        }
        self.begin_if_idle().await?;
        Ok(DB::normalize(self.own_branch(), statement)?)
    }

    async fn begin_if_idle(&mut self) -> Result<(), sqlx::Error> {
        if self.state == State::Idle {
            self.state = State::Busy;
            self.begin_branch().await?;
            self.state = State::Open;
        }
        Ok(())
    }

    /// Begins a branch, and reports to the coordinator if the BEGIN blocks.
    pub(crate) async fn begin_branch(&mut self) -> Result<(), sqlx::Error> {
        let watch = Watch::new(&self.pool, self.xid(), None);
        let begun = watch.over(DB::begin(self)).await;
        begun.map_err(|error| self.fail_with(error))
    }

    pub(crate) fn mark_broken(&mut self, reason: &str) -> sqlx::Error {
        self.state = State::Broken(reason.to_owned());
        Error::Broken {
            reason: reason.to_owned(),
        }
        .into()
    }

    /// Marks the transaction as broken by a canceled call, whose response the driver may have read
    /// only in part.
    pub(crate) fn mark_cancelled(&mut self) -> sqlx::Error {
        self.pooled.interrupt();
        self.mark_broken(CANCELLED)
    }

    pub(crate) fn fail_with(&mut self, error: sqlx::Error) -> sqlx::Error {
        if matches!(error, sqlx::Error::Protocol(_)) {
            // The driver may still wait for the response to a statement that it did not send.
            self.pooled.interrupt();
        }
        if let Some(branch) = &self.branch {
            branch.note_failure(&self.pool, &error);
            self.is_aborted = self.is_ordinary() && branch.begun.is_some() && DB::aborts(&error);
        }
        self.holder = retry::holder_in(&error);
        fail_with::<DB>(&mut self.state, &mut self.retryable, error)
    }
}

/// Marks the transaction as broken, so that it can only roll back. Returns the error for the
/// caller.
pub(crate) fn fail_with<DB: Dialect>(
    state: &mut State,
    retryable: &mut bool,
    error: sqlx::Error,
) -> sqlx::Error {
    let error = DB::explain(error);
    let own = Error::from_sqlx(&error);
    *state =
        State::Broken(own.map_or_else(|| accede_connect::explain(&error), ToString::to_string));
    *retryable = is_retryable(&error);
    error
}

/// Marks the transaction as broken because its connection could not be resumed. Later calls repeat
/// the reason.
pub(crate) fn broken_by(state: &mut State, error: Error) -> sqlx::Error {
    if let Error::Broken { reason } = &error {
        *state = State::Broken(reason.clone());
    }
    error.into()
}
