//! The conditions by which SKIP LOCKED [passes over undecided rows](crate::engine::skip_locked) on
//! MariaDB and MySQL.
//!
//! A branch can still commit between the listing and the statement. A write's commit then waits for it.
//! A query whose lock check finds an undecided row runs once more, with new conditions. In a
//! [crowd](crate::engine::pool::crowd), where the conditions are long, its first run has none.

use std::sync::Arc;

use accede_proto::Xid;

use super::{AtPool, keys::RowKeys};
use crate::{
    at::{
        codec::UndoTable,
        image::RowImage,
        skip_locked::{Filters, Syntax, tables},
        statement::{LockedTable, TableName},
    },
    limits,
};

/// The conditions for the tables of one statement.
#[derive(Default)]
pub(super) struct Skipping {
    conditions: Vec<(LockedTable, String)>,
    /// They miss undecided rows, because those are too many or their table has got another key.
    pub(super) has_gaps: bool,
}

impl Skipping {
    pub(super) fn into_filters(self) -> Option<Filters> {
        let (syntax, conditions) = (Syntax::MySql, self.conditions);
        (!conditions.is_empty()).then_some(Filters { syntax, conditions })
    }
}

impl AtPool {
    /// The filters for a statement that runs under `xid`, if it needs any.
    pub(super) async fn skip_filters(
        &self,
        sql: &str,
        xid: Option<Xid>,
    ) -> Result<Option<Filters>, sqlx::Error> {
        Ok(self.skipping(sql, xid).await?.into_filters())
    }

    pub(super) async fn skipping(
        &self,
        sql: &str,
        xid: Option<Xid>,
    ) -> Result<Skipping, sqlx::Error> {
        let mut skipping = Skipping::default();
        for locked in tables(sql, Syntax::MySql) {
            Box::pin(self.add_skip_condition(&mut skipping, locked, xid)).await?;
        }
        Ok(skipping)
    }

    /// Whether a table is in another database, which no branch of this pool can have written.
    pub(super) fn is_elsewhere(&self, table: &TableName) -> bool {
        let mut schema = table.schema.iter();
        schema.any(|name| !name.eq_ignore_ascii_case(self.database()))
    }

    async fn add_skip_condition(
        &self,
        skipping: &mut Skipping,
        locked: LockedTable,
        xid: Option<Xid>,
    ) -> Result<(), sqlx::Error> {
        if self.is_elsewhere(&locked.table) {
            return Ok(());
        }
        let name = std::slice::from_ref(&locked.table.name);
        let listing = self.list_open_records_of(name).await?;
        let mut written: Vec<(i64, &UndoTable)> = Vec::new();
        for ((writer, _), record) in listing.iter() {
            written.extend(record.tables().map(|undo| (*writer, undo)));
        }
        // Whether the server ignores the case of names shows only in the table's metadata.
        written.retain(|(_, undo)| undo.name.eq_ignore_ascii_case(&locked.table.name));
        if written.is_empty() {
            return Ok(());
        }
        let info = self.undos().read(|connection| {
            let (planner, name) = (Arc::clone(self.planner()), locked.table.clone());
            Box::pin(async move { Ok(planner.cached_table(&name, connection).await?) })
        });
        let table = &info.await?.table;
        written.retain(|(_, undo)| (&undo.schema, &undo.name) == (&table.schema, &table.name));
        let writers = Vec::from_iter(written.iter().map(|(writer, _)| *writer));
        let undecided = self.undecided_among(writers, xid).await;
        written.retain(|(writer, _)| undecided.contains(writer));

        let key = table.primary_key_only();
        let columns = Vec::from_iter(key.columns.iter().map(|column| &*column.name));
        let rows = keys(written.iter().map(|(_, undo)| *undo), &columns);
        let changed = written.iter().flat_map(|(_, undo)| &undo.rows);
        skipping.has_gaps |= rows.len() < changed.filter(|row| row.after.is_some()).count();
        if !rows.is_empty() {
            let listed = RowKeys::of(&key, &rows).literal_condition(Some(&locked.reference));
            // Unlike NOT, this form cannot lead the server to another index, where it would lock more.
            skipping
                .conditions
                .push((locked, format!("({listed}) IS NOT TRUE")));
        }
        Ok(())
    }
}

/// The values of these columns in the rows that branches have left in a table.
fn keys<'a>(written: impl Iterator<Item = &'a UndoTable>, columns: &[&str]) -> Vec<RowImage> {
    let mut keys = Vec::new();
    for table in written.filter(|_| !columns.is_empty()) {
        let position = |name: &&str| table.columns.iter().position(|c| *c.name == **name);
        let Some(positions) = columns.iter().map(position).collect::<Option<Vec<_>>>() else {
            continue;
        };
        let rows = table.rows.iter().filter_map(|row| row.after.as_ref());
        keys.extend(rows.map(|row| RowImage {
            values: positions.iter().map(|&p| row.values[p].clone()).collect(),
        }));
    }
    keys.truncate(limits::MAX_SKIPPED_ROWS);
    keys
}
