//! Waits for the rows that a statement may have missed, if the agent cannot plan it as a whole and
//! runs it with the capture.

use std::sync::Arc;

use sqlx::AssertSqlSafe;

use super::{
    AtConnection, Statement,
    undecided::{self, Unknown},
    undone,
};
use crate::{
    at::{
        lock_key::{LockKeys, hash},
        postgres::searches::may_have_missed,
        statement::Wait,
        table::Table,
    },
    error::Error,
};

/// A planned [`Search`](crate::at::postgres::searches::Search).
#[derive(Debug)]
pub(crate) struct PlannedSearch {
    pub(super) enough: Option<usize>,
    /// The query for the rows that the search names, and their table; `None` if they are unknown.
    pub(super) lookup: Option<(Arc<str>, Arc<Table>)>,
}

impl AtConnection {
    /// Waits until no undo can change what a statement has found, and fails if one has done so.
    pub(super) async fn settle_searches(
        &mut self,
        statement: &Statement,
        searches: &[PlannedSearch],
        found: u64,
    ) -> Result<(), Error> {
        let (mut keys, mut has_unknown) = (LockKeys::default(), false);
        for search in searches {
            match &search.lookup {
                _ if !may_have_missed(search.enough, found) => {}
                Some((query, table)) => {
                    let rows = self.named(statement, Arc::clone(query), table).await?;
                    keys.exclusive
                        .extend(rows.into_iter().flat_map(|row| row.exclusive));
                }
                None => has_unknown = true,
            }
        }
        self.settle(&keys, Wait::Block).await?;
        let mut hashes: Vec<i64> = keys.exclusive.iter().map(|key| hash(key)).collect();
        if has_unknown {
            hashes.extend(self.wait_for_tables(statement.sql.as_str()).await?);
        }
        let branch = self.branch.as_mut().expect("only called for a branch");
        branch.basis.keys = hashes;
        let checked = undone::check_basis(&self.pool, &branch.basis).await;
        checked.map_err(|error| undone::explain(error, &branch.basis))
    }

    /// Waits for the undecided writers of a statement's tables, and returns the tables' hashes.
    async fn wait_for_tables(&mut self, sql: &str) -> Result<Vec<i64>, Error> {
        let failed = || Error::database(undecided::LOOKING);
        let rows = sqlx::raw_sql(undecided::SEARCHED_TABLES).fetch_all(self.pooled.get());
        let rows = rows.await.map_err(failed())?;
        let searched = undecided::texts(&rows).map_err(failed())?;
        let tables = Vec::from_iter(undecided::tables_of(sql, &searched));
        let pool = self.pool.phase_two();
        let run = |condition: String| async move {
            let query = undecided::query(&condition, false);
            let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool).await;
            rows.map(|rows| undecided::xids(&rows)).map_err(failed())
        };
        let branch = self.branch.as_ref().expect("only called for a branch");
        undecided::wait(branch, Unknown::Searched(&tables), run).await?;
        Ok(tables)
    }
}
