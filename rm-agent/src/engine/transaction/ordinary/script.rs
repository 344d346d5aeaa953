//! Runs a text that has several statements, some of which may begin or end a transaction.

use futures_util::TryStreamExt as _;

use super::{AtConnection, Statement, Verb};
use crate::{
    at::access::Syntax,
    engine::dialect::{Dialect, Step},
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
        let (mut steps, mut is_implicit) = (Vec::new(), false);
        for piece in pieces {
            if Verb::of::<DB>(piece.sql.as_str()).controls_transaction() {
                is_implicit = false;
            } else if self.autocommits {
                self.reset().await?;
                (self.autocommits, is_implicit) = (false, true);
            }
            let run = async {
                Box::pin(self.start(piece))
                    .await?
                    .try_collect::<Vec<_>>()
                    .await
            };
            match run.await {
                Ok(own) => steps.extend(own),
                Err(error) if is_implicit => {
                    // The connection is closed if this fails, which rolls back as well.
                    let _ = self.end_by_statement(Verb::Rollback).await;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        if is_implicit {
            self.end_by_statement(Verb::Commit).await?;
        }
        Ok(steps)
    }
}
