//! Runs SELECT … FOR UPDATE and the weaker locking clauses in a branch.

use std::sync::Arc;

use sqlx::Row as _;

use super::{AtConnection, AtPool, Statement, Step, images::image};
use crate::{
    at::{lock_key, statement::Wait, table::Table},
    engine::transaction::{
        lock_check::{LockCheck, locks_of},
        missed::NamedRows,
        ordinary::holds_tracking_failure,
        watch::Watch,
    },
    registrar::LockKey,
};

/// A locking read with the images of the rows that it locks.
pub(super) struct LockingStatement<'a> {
    pub(super) statement: Statement,
    pub(super) tables: &'a [Arc<Table>],
    pub(super) wait: Wait,
}

impl LockingStatement<'_> {
    /// Reads and locks the rows. Before returning them, confirms with the coordinator that no other
    /// transaction can still undo them.
    pub(super) async fn run(
        self,
        connection: &mut AtConnection,
        watch: &Watch<AtPool>,
        found: &mut NamedRows,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let Self {
            statement,
            tables,
            wait,
        } = self;
        let mut rows: Vec<Vec<LockKey>> = Vec::new();
        let (is_ordinary, mut is_outdated) = (connection.is_ordinary(), false);
        let run = statement.run(connection.pooled.get(), true, |row| {
            let mut column = row.len();
            let mut keys = Vec::with_capacity(tables.len());
            for table in tables.iter().rev() {
                let image = match image(row, &mut column, table) {
                    Err(error) if is_ordinary && holds_tracking_failure(&error) => {
                        is_outdated = true;
                        found.add(table, None);
                        return Ok(());
                    }
                    image => image?,
                };
                keys.push(lock_key::primary_key(table, &image).into());
                if keys.len() == tables.len() {
                    found.add(table, Some(&image));
                }
            }
            rows.push(keys);
            Ok(())
        });
        let steps = watch.over(run).await?;
        if is_outdated {
            connection.wait_for_changed_table().await?;
            return Ok(steps);
        }
        let AtConnection {
            pool,
            pooled,
            branch,
            ..
        } = connection;
        let branch = branch.as_ref().expect("only called for a branch");
        if is_ordinary
            && Box::pin(pool.is_unconcerned(pooled.get(), branch, &locks_of(&rows))).await?
        {
            return Ok(steps);
        }
        let check = LockCheck { pool, branch, wait };
        Ok(check.filter(None, steps, &rows).await?)
    }
}
