//! Savepoints in a local transaction, and the branch state that they roll back.

use futures_util::future::BoxFuture;

use super::{AtConnection, state::State, statement::Statement, writes::Writes};
use crate::at::{
    savepoint::SavepointCommand,
    undo::{Changes, Mark},
};
use crate::engine::dialect::{Dialect, Steps};

/// A savepoint in an [`AtTransaction`](super::AtTransaction), which can be rolled back on its own.
/// Created by [`AtTransaction::begin`](super::AtTransaction::begin).
///
/// Run statements on it as you would on the transaction. Rolling it back discards the row images
/// and row locks that the branch has recorded since. It also recovers from a statement that failed
/// after the savepoint, unless the database rolled back the whole transaction. A dropped savepoint
/// is rolled back before the transaction does anything else.
///
/// On a connection from [`AtPool::acquire`](super::AtPool::acquire), the outermost one is the whole
/// local transaction.
#[derive(Debug)]
pub struct AtSavepoint<'t, DB: Dialect> {
    transaction: &'t mut AtConnection<DB>,
    name: String,
    /// The number of enclosing savepoints.
    depth: usize,
    ended: bool,
    /// Whether this is the whole transaction of a connection that otherwise autocommits.
    is_transaction: bool,
}

impl<DB: Dialect> Drop for AtSavepoint<'_, DB> {
    fn drop(&mut self) {
        if self.is_transaction {
            // The connection rolls back what is open before its next statement, or when it is dropped.
            self.transaction.autocommits = true;
            self.transaction.writes = Writes::default();
        } else if !self.ended {
            self.transaction.savepoints.drop_from(self.depth);
            self.transaction.writes.note_dropped_savepoint();
        }
    }
}

deref_to_connection!(AtSavepoint<'_>: transaction, AtConnection, Dialect);

impl<DB: Dialect> AtSavepoint<'_, DB> {
    /// Releases the savepoint and keeps its changes as part of the transaction.
    ///
    /// # Errors
    /// Fails if the transaction can only roll back, or if the connection is lost.
    pub async fn commit(mut self) -> Result<(), sqlx::Error> {
        if self.is_transaction {
            return Box::pin(self.transaction.commit_keeping_connection()).await;
        }
        self.transaction.roll_back_dropped().await?;
        let release = SavepointCommand::Release(self.name.clone());
        self.transaction.run_savepoint(release).await?;
        self.ended = true;
        Ok(())
    }

    /// Rolls back to the savepoint. The transaction continues.
    ///
    /// # Errors
    /// Fails if the connection is lost. On MariaDB and MySQL, also if a canceled statement does not end
    /// within [`CANCELED_STATEMENT_WAIT`](crate::limits::CANCELED_STATEMENT_WAIT).
    pub async fn rollback(mut self) -> Result<(), sqlx::Error> {
        if self.is_transaction {
            return self.transaction.roll_back().await;
        }
        self.ended = true;
        self.transaction.savepoints.drop_from(self.depth);
        self.transaction.roll_back_dropped().await
    }

    /// Creates a savepoint nested in this one.
    ///
    /// # Errors
    /// Fails if the transaction can only roll back, or if the connection is lost.
    pub async fn begin(&mut self) -> Result<AtSavepoint<'_, DB>, sqlx::Error> {
        self.transaction.begin().await
    }

    pub(crate) async fn start(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        self.transaction.start(statement).await
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Creates a savepoint, which can be rolled back without ending the transaction. On a connection
    /// from [`AtPool::acquire`](super::AtPool::acquire), this begins a transaction.
    ///
    /// # Errors
    /// Fails if the transaction can only roll back, or if the connection is lost.
    pub async fn begin(&mut self) -> Result<AtSavepoint<'_, DB>, sqlx::Error> {
        if self.autocommits {
            Box::pin(self.reset()).await?;
            self.autocommits = false;
            return Ok(AtSavepoint {
                transaction: self,
                name: String::new(),
                depth: 0,
                ended: false,
                is_transaction: true,
            });
        }
        self.roll_back_dropped().await?;
        self.write_deferred().await?;
        let depth = self.savepoints.depth();
        // This prefix is reserved, so the name cannot collide with the application's savepoints.
        let name = format!("accede_savepoint_{depth}");
        self.run_savepoint(SavepointCommand::Set(name.clone()))
            .await?;
        Ok(AtSavepoint {
            transaction: self,
            name,
            depth,
            ended: false,
            is_transaction: false,
        })
    }

    /// Runs `work` after [`begin`](Self::begin), and commits if it returns `Ok`. Otherwise it rolls
    /// back.
    ///
    /// # Errors
    /// The error of `work` or of the commit.
    pub async fn transaction<F, T, E>(&mut self, work: F) -> Result<T, E>
    where
        F: for<'t> FnOnce(&'t mut AtSavepoint<'_, DB>) -> BoxFuture<'t, Result<T, E>>,
        E: From<sqlx::Error>,
    {
        let mut transaction = self.begin().await?;
        let result = work(&mut transaction).await;
        match result {
            Ok(_) => transaction.commit().await?,
            Err(_) => transaction.rollback().await?,
        }
        result
    }

    /// Sets, releases or rolls back to a savepoint. A rollback is also allowed after a failure, and
    /// discards whatever the failed or canceled statement did.
    pub(crate) async fn run_savepoint(
        &mut self,
        command: SavepointCommand,
    ) -> Result<DB::QueryResult, sqlx::Error> {
        let returns = matches!(command, SavepointCommand::RollBackTo(_));
        let was_open = self.state == State::Open || self.state == State::Idle && self.is_ordinary();
        self.pooled.note_interruption(&self.state);
        match std::mem::replace(&mut self.state, State::Busy) {
            State::Open => {}
            State::Idle if self.branch.is_some() => self.begin_branch().await?,
            State::Idle => {
                self.state = State::Idle;
                self.begin_non_branch().await?;
                self.state = State::Busy;
            }
            State::Broken(_) | State::Busy if returns && !self.savepoints.is_empty() => {
                self.resume().await?;
            }
            // The database refuses the command, with the error that the application knows.
            State::Broken(_) if self.is_aborted => {}
            State::Busy => return Err(self.mark_cancelled()),
            State::Broken(reason) => return Err(self.mark_broken(&reason)),
        }
        let text = command.write(DB::quote);
        match DB::send(self.pooled.get(), text).await {
            Ok(done) => {
                let mut nothing = Changes::default();
                let branch = self.branch.as_mut();
                let changes = branch.map_or(&mut nothing, |branch| &mut branch.changes);
                self.savepoints.follow(&command, changes);
                DB::after_savepoint(self, &command).await?;
                self.state = State::Open;
                (self.retryable, self.is_aborted) = (false, false);
                self.writes.note_savepoint(&command);
                Ok(done)
            }
            // There is no savepoint with that name.
            Err(error) if was_open && self.goes_on_after(&error) => {
                self.state = State::Open;
                Err(error)
            }
            Err(error) => {
                // An earlier failure may have destroyed the savepoint, so remember whether that
                // failure was retryable.
                let retryable = self.retryable;
                let error = self.fail_with(error);
                self.retryable |= retryable;
                Err(error)
            }
        }
    }

    /// Precedes every call: recovers from a canceled read, and rolls back a dropped savepoint.
    pub(crate) async fn roll_back_dropped(&mut self) -> Result<(), sqlx::Error> {
        if matches!(self.state, State::Idle | State::Open) {
            self.resume().await?;
        }
        let Some(name) = self.savepoints.dropped() else {
            return Ok(());
        };
        self.run_savepoint(SavepointCommand::RollBackTo(name.clone()))
            .await?;
        self.run_savepoint(SavepointCommand::Release(name)).await?;
        Ok(())
    }
}

/// The open savepoints, each with the position in the branch's recorded changes at which it was
/// set.
#[derive(Debug, Default)]
pub(crate) struct Savepoints {
    open: Vec<(String, Mark)>,
    /// The depth of the outermost dropped savepoint, which is rolled back before the next call.
    keep: Option<usize>,
    /// Whether a new savepoint replaces an older one with the same name.
    replaces: bool,
}

/// The name given to a replaced savepoint, which matches no real one.
const NAMELESS: &str = "";

impl Savepoints {
    /// Creates an empty list of savepoints. With `replaces`, a new savepoint deletes an older one
    /// with the same name, as in MariaDB.
    pub(crate) fn new(replaces: bool) -> Self {
        Self {
            replaces,
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.open.iter().any(|(known, _)| known == name)
    }

    /// The number of open savepoints.
    pub(crate) fn depth(&self) -> usize {
        self.open.len()
    }

    /// Records that the savepoints from this depth on were dropped.
    pub(crate) fn drop_from(&mut self, depth: usize) {
        self.keep = Some(self.keep.map_or(depth, |keep| keep.min(depth)));
    }

    /// Takes the name of the outermost dropped savepoint.
    pub(crate) fn dropped(&mut self) -> Option<String> {
        let keep = self.keep.take()?;
        self.open.get(keep).map(|(name, _)| name.clone())
    }

    /// Applies a savepoint command to the recorded changes, as the database did to the rows.
    pub(crate) fn follow(&mut self, command: &SavepointCommand, changes: &mut Changes) {
        let find =
            |open: &[(String, Mark)], name: &str| open.iter().rposition(|(known, _)| known == name);
        match command {
            SavepointCommand::Set(name) => {
                if self.replaces
                    && let Some(older) = find(&self.open, name)
                {
                    // Keep the replaced savepoint's entry without its name, so that the other
                    // savepoints keep their depths.
                    NAMELESS.clone_into(&mut self.open[older].0);
                }
                self.open.push((name.clone(), changes.mark()));
            }
            SavepointCommand::RollBackTo(name) => {
                if let Some(position) = find(&self.open, name) {
                    // Stop collecting copies of changes for a cascade, which a canceled statement
                    // may have left on.
                    changes.stop_observing();
                    changes.roll_back_to_mark(self.open[position].1);
                    changes.release(self.open.len() - position - 1);
                    self.open.truncate(position + 1);
                }
            }
            SavepointCommand::Release(name) => {
                if let Some(position) = find(&self.open, name) {
                    changes.release(self.open.len() - position);
                    self.open.truncate(position);
                }
            }
        }
    }
}
