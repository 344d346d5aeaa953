//! Combines the undo records of several branches into one, which is undone like any other.

use std::{collections::HashSet, sync::Arc};

use sqlx::{FromRow, Row};

use crate::{
    at::{
        codec::{UndoRecord, UndoRow, UndoTable},
        image::Value,
    },
    engine::phase_two::finish::BranchKey,
    limits::TOGETHER_ROWS,
};

/// Identifies a row by its schema, table and key.
type RowName = (Arc<str>, Arc<str>, Vec<Value>);

pub(crate) struct Joined {
    /// The branches whose undo records were combined.
    pub(crate) branches: Vec<BranchKey>,
    pub(crate) record: UndoRecord,
    rows: HashSet<RowName>,
    /// The next position in the undo sequence: greater than the `order` of every row added so far.
    next_order: u32,
}

impl Joined {
    /// Combines the undo records in `found`, whose columns are the XID, the branch and the record.
    /// Skips a record that cannot be decoded, has too many rows, or shares a row with another
    /// record. Such a record is undone on its own, which also reports what is wrong with it.
    pub(crate) fn of<R: Row>(found: &[R]) -> Self
    where
        for<'r> (i64, i64, Vec<u8>): FromRow<'r, R>,
    {
        let mut joined = Self {
            branches: Vec::new(),
            record: UndoRecord::default(),
            rows: HashSet::new(),
            next_order: 0,
        };
        for row in found {
            if let Ok((xid, number, bytes)) = <(i64, i64, Vec<u8>)>::from_row(row)
                && let Some(branch) = BranchKey::read(xid, number)
                && let Ok(record) = UndoRecord::decode(&bytes)
                && joined.add(record).is_some()
            {
                joined.branches.push(branch);
            }
        }
        joined
    }

    fn add(&mut self, record: UndoRecord) -> Option<()> {
        let rows = || {
            let tables = record.tables.iter();
            tables.flat_map(|table| table.rows.iter().map(move |row| (table, row)))
        };
        let names = rows().map(|(table, row)| name_of(table, row));
        let names: Vec<RowName> = names.collect::<Option<_>>()?;
        let last = rows().map(|(_, row)| row.order).max()?;
        let next_order = self.next_order.checked_add(last)?.checked_add(1)?;
        if !record.ends.is_empty()
            || self.rows.len() + names.len() > TOGETHER_ROWS
            || names.iter().any(|name| self.rows.contains(name))
        {
            return None;
        }
        self.rows.extend(names);
        for mut table in record.tables {
            for row in &mut table.rows {
                row.order += self.next_order;
            }
            let mut known = self.record.tables.iter_mut();
            match known.find(|known| shape(known) == shape(&table)) {
                Some(known) => known.rows.append(&mut table.rows),
                None => self.record.tables.push(table),
            }
        }
        self.next_order = next_order;
        Some(())
    }
}

fn shape(table: &UndoTable) -> impl PartialEq {
    (&table.schema, &table.name, &table.columns, &table.key)
}

fn name_of(table: &UndoTable, row: &UndoRow) -> Option<RowName> {
    let image = row.before.as_ref().or(row.after.as_ref())?;
    let (schema, name) = (Arc::clone(&table.schema), Arc::clone(&table.name));
    Some((schema, name, table.key_of(image)))
}
