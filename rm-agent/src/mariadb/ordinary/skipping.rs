//! Lets SKIP LOCKED pass over undecided rows in a query that the agent cannot plan, such as one with INTO.

use std::sync::Arc;

use super::{rows::Rows, statement::Ordinary};
use crate::{
    at::{
        access::{Access, Syntax},
        skip_locked::{Filters, tables},
        statement::TableName,
    },
    engine::transaction::keywords::begins_with,
    mariadb::AtPool,
};

impl Ordinary<'_> {
    /// Returns the filters with which the statement must run. It then waits only for the branches that
    /// commit from now on. One that may write or lock other rows gets no filters, and waits as usual.
    pub(in crate::mariadb) async fn skip_undecided(
        &mut self,
        pool: &AtPool,
    ) -> Result<Option<Filters>, sqlx::Error> {
        if !pool.only_skips(self.work.sql).await? {
            return Ok(None);
        }
        let listing = self.list_open_records(pool).await?;
        let skipping = pool.skipping(self.work.sql, None).await?;
        if !skipping.has_gaps {
            self.skipped = listing;
        }
        Ok(skipping.into_filters())
    }
}

/// The text in lowercase, with each FOR UPDATE before SKIP LOCKED turned into FOR SHARE.
fn with_shared_skips(sql: &str) -> String {
    let lowercase = sql.to_lowercase();
    let mut parts = lowercase.split("update");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let skips = rest.split_whitespace().next() == Some("skip");
        text.extend([if skips { "share" } else { "update" }, rest]);
    }
    text
}

impl AtPool {
    /// Whether a text is a query that skips the locked rows of all its tables, and writes nothing.
    async fn only_skips(&self, sql: &str) -> Result<bool, sqlx::Error> {
        let skipped = tables(sql, Syntax::MySql);
        if skipped.is_empty() || !begins_with(sql, &["SELECT"]) {
            return Ok(false);
        }
        let (reads, is_skipped) = (Access::of(sql, Syntax::MySql).reads, |name: &str| {
            let mut tables = skipped.iter();
            tables.any(|it| it.table.name.eq_ignore_ascii_case(name))
        });
        if reads.is_everything() || !reads.read().all(is_skipped) {
            return Ok(false);
        }
        for locked in &skipped {
            if !self.is_elsewhere(&locked.table) && !self.is_plain_table(&locked.table).await? {
                return Ok(false);
            }
        }
        // Then the outline has only what the query's functions write, and what it locks without skipping.
        let outline = self.outline(&with_shared_skips(sql), false).await?;
        Ok(outline.footprint(&Rows::default()).is_empty())
    }

    async fn is_plain_table(&self, name: &TableName) -> Result<bool, sqlx::Error> {
        let info = self.undos().read(|connection| {
            let (planner, name) = (Arc::clone(self.planner()), name.clone());
            Box::pin(async move { Ok(planner.plain_table(&name, connection).await?) })
        });
        Ok(info.await?.is_some())
    }
}
