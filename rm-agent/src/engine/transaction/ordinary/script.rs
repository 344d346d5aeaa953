//! Runs a text that has several statements, some of which may begin or end a transaction.

use futures_util::TryStreamExt as _;

use super::{AtConnection, Statement, Verb};
use crate::{
    at::access::Syntax,
    engine::{
        dialect::{Dialect, Step},
        transaction::autocommit::OneTransaction,
    },
};

impl<DB: Dialect> AtConnection<DB> {
    /// On PostgreSQL, the statements outside a transaction share an implicit one, which an error rolls back.
    pub(super) async fn run_script(
        &mut self,
        pieces: Vec<Statement<DB>>,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        if DB::SYNTAX != Syntax::Postgres {
            return self.run_each(pieces).await;
        }
        let mut steps = Vec::new();
        let mut script = Script {
            connection: self,
            is_implicit: false,
        };
        for piece in pieces {
            if Verb::of::<DB>(piece.sql.as_str()).controls_transaction() {
                script.is_implicit = false;
            } else if script.connection.autocommits {
                script.connection.reset().await?;
                (script.connection.autocommits, script.is_implicit) = (false, true);
            }
            let connection = &mut *script.connection;
            let run = async {
                let own = Box::pin(connection.start(piece)).await?;
                own.try_collect::<Vec<_>>().await
            };
            match run.await {
                Ok(own) => steps.extend(own),
                Err(error) => {
                    // The connection is closed if this fails, which rolls back as well.
                    let _ = script.end_implicit(Verb::Rollback).await;
                    return Err(error);
                }
            }
        }
        script.end_implicit(Verb::Commit).await?;
        Ok(steps)
    }
}

/// Switches autocommit back on if a script is canceled in its implicit transaction. The next statement then
/// rolls that back, instead of joining it.
struct Script<'c, DB: Dialect> {
    connection: &'c mut AtConnection<DB>,
    is_implicit: bool,
}

impl<DB: Dialect> Script<'_, DB> {
    async fn end_implicit(&mut self, verb: Verb) -> Result<(), sqlx::Error> {
        if self.is_implicit {
            self.connection.end_by_statement(verb).await?;
            self.is_implicit = false;
        }
        Ok(())
    }
}

impl<DB: Dialect> Drop for Script<'_, DB> {
    fn drop(&mut self) {
        if self.is_implicit {
            drop(OneTransaction(self.connection));
        }
    }
}
