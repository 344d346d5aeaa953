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
    limits,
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
        let tables = listing.values().flat_map(|record| record.tables());
        // Beyond that number, the filters let rows through.
        if tables.map(|table| table.rows.len()).sum::<usize>() <= limits::MAX_SKIPPED_ROWS {
            self.skipped = listing;
        }
        pool.skip_filters(self.work.sql, None).await
    }
}

/// The text in lowercase, with FOR SHARE in the place of each FOR UPDATE that precedes SKIP LOCKED.
fn with_shared_skips(sql: &str) -> String {
    let mut text = sql.to_lowercase();
    let places = Vec::from_iter(
        text.rmatch_indices("update")
            .map(|(at, word)| at..at + word.len()),
    );
    for place in places {
        if text[place.end..].split_whitespace().next() == Some("skip") {
            text.replace_range(place, "share");
        }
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
