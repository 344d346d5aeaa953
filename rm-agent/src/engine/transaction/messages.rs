//! Writes outbox messages in a local transaction.

use super::{AtConnection, State};
use crate::{
    engine::{
        dialect::Dialect,
        tables::{
            messages::outbox::{self, NewRow},
            own_tables::OwnTables,
        },
    },
    limits::DEFERRED_MESSAGE_BYTES,
};

impl<DB: OwnTables> AtConnection<DB> {
    /// Writes a message in the application's transaction. An undo does not delete the message; the
    /// branch's undo record determines whether it is sent.
    pub(crate) async fn write_message(&mut self, row: NewRow<'_>) -> Result<(), sqlx::Error> {
        self.roll_back_dropped().await?;
        self.writes.check_age()?;
        if self.branch.is_none() {
            return self.write_message_non_branch(row).await;
        }
        self.before_message().await?;
        let written = self
            .watch()
            .over(DB::write_message(&self.pool, self.pooled.get(), row))
            .await;
        let written = written.map(|done| self.published.note::<DB>(&done));
        self.after_message(written, outbox::explain::<DB>)
    }

    /// Begins the branch, if necessary, before it writes a message.
    pub(crate) async fn before_message(&mut self) -> Result<(), sqlx::Error> {
        if self.usable()? == State::Idle {
            self.begin_branch().await?;
        }
        Ok(())
    }

    /// Records how the branch's write of a message has ended.
    pub(crate) fn after_message<T>(
        &mut self,
        written: Result<T, sqlx::Error>,
        explain: fn(sqlx::Error) -> sqlx::Error,
    ) -> Result<T, sqlx::Error> {
        match written {
            Ok(written) => {
                self.state = State::Open;
                self.own_branch().publishes = true;
                DB::after_own_row(self);
                Ok(written)
            }
            Err(error) if DB::is_statement_level_error(&error) => {
                self.state = State::Open;
                Err(explain(error))
            }
            Err(error) => Err(self.fail_with(explain(error))),
        }
    }

    /// Writes a message outside a branch. A message is usually a transaction's last write, so it is
    /// deferred to share the COMMIT's round trip. It is not deferred inside a savepoint, whose
    /// rollback must also discard a failure of the write.
    async fn write_message_non_branch(&mut self, row: NewRow<'_>) -> Result<(), sqlx::Error> {
        if self.only_reads() {
            return Err(self.pool.refuse_write(Some("accede_outbox".to_owned())));
        }
        self.begin_non_branch().await?;
        let is_small = self.deferred.len() + row.message.body.len() <= DEFERRED_MESSAGE_BYTES;
        if is_small && self.savepoints.is_empty() {
            let was_clean = self.pooled.begin_call().await?;
            let statement = DB::defer_message(&self.pool, &mut self.pooled, row.message).await;
            self.pooled.end_call(was_clean);
            if let Some(statement) = statement.map_err(outbox::explain::<DB>)? {
                self.deferred += &statement;
                return Ok(());
            }
        }
        self.write_deferred().await?;
        let was_clean = self.pooled.begin_call().await?;
        let written = DB::write_message(&self.pool, self.pooled.get(), row).await;
        self.pooled.end_call(was_clean);
        self.published
            .note::<DB>(&written.map_err(outbox::explain::<DB>)?);
        Ok(())
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Sends the deferred messages, before the transaction does anything else. If this fails or is
    /// canceled, the transaction cannot commit, because publishing has already returned success.
    pub(crate) async fn write_deferred(&mut self) -> Result<(), sqlx::Error> {
        if !self.deferred.is_empty() {
            self.usable()?;
            self.send_after_deferred("")
                .await
                .map_err(|error| self.fail_with(error))?;
            self.state = State::Open;
        }
        Ok(())
    }

    pub(super) async fn send_after_deferred(&mut self, statement: &str) -> Result<(), sqlx::Error> {
        let deferred = std::mem::take(&mut self.deferred);
        let has_messages = !deferred.is_empty();
        let sent = DB::send(self.pooled.get(), deferred + statement).await;
        if sent.is_err() && has_messages {
            // Forget the session state, because the prepared statement that writes messages may be
            // gone.
            *self.pooled.session() = DB::Session::default();
        }
        sent.map(drop)
    }
}
