//! Runs SELECT … FOR UPDATE and the weaker locking clauses in a branch.

use std::sync::Arc;

use sqlx::{PgConnection, Row as _};

use super::{AtPool, Branch, Statement, Step, images::image};
use crate::{
    at::{lock_key, statement::Wait, table::Table},
    registrar::LockKey,
    store::transaction::{lock_check::LockCheck, missed::NamedRows, watch::Watch},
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
        (connection, watch): (&mut PgConnection, &Watch<AtPool>),
        pool: &AtPool,
        branch: &Branch,
        found: &mut NamedRows,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let Self {
            statement,
            tables,
            wait,
        } = self;
        let mut rows: Vec<Vec<LockKey>> = Vec::new();
        let run = statement.run(connection, true, |row| {
            let mut column = row.len();
            let mut keys = Vec::with_capacity(tables.len());
            for table in tables.iter().rev() {
                let image = image(row, &mut column, table)?;
                keys.push(lock_key::primary_key(table, &image).into());
                if keys.len() == tables.len() {
                    found.add(table, Some(&image));
                }
            }
            rows.push(keys);
            Ok(())
        });
        let steps = watch.over(run).await?;
        let check = LockCheck { pool, branch, wait };
        Ok(check.filter(None, steps, &rows).await?)
    }
}
