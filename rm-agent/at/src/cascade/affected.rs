//! The rows that a statement and its foreign keys may change. Comparing their states before and
//! after the statement yields the changes, whatever the database did in between.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use super::Effect;
use crate::{
    error::Error,
    image::{RowImage, complete_pair},
    statement::TableName,
    table::Table,
    undo::{Changes, RowChange, identity},
};

#[derive(Debug, Default)]
pub struct Affected {
    tables: Vec<Rows>,
    /// How many rows were passed to the method `before`. It numbers them in the order of discovery.
    count: usize,
}

#[derive(Debug)]
struct Rows {
    table: Arc<Table>,
    rows: BTreeMap<Vec<u8>, Row>,
    /// How many rows the statement itself inserted.
    inserted: usize,
}

#[derive(Debug, Default)]
struct Row {
    before: Option<RowImage>,
    after: Option<RowImage>,
    /// The sequence number at which the walk along foreign keys last reached the row. A row is
    /// reached after the rows that it references.
    found: usize,
    may_be_deleted: bool,
}

impl Affected {
    fn rows_of(&mut self, table: &Arc<Table>) -> &mut Rows {
        let known = self.tables.iter().position(|t| t.table.oid == table.oid);
        let position = known.unwrap_or_else(|| {
            self.tables.push(Rows {
                table: Arc::clone(table),
                rows: BTreeMap::new(),
                inserted: 0,
            });
            self.tables.len() - 1
        });
        &mut self.tables[position]
    }

    fn row(&mut self, table: &Arc<Table>, image: &RowImage) -> &mut Row {
        let rows = &mut self.rows_of(table).rows;
        rows.entry(identity(table, image)).or_default()
    }

    /// Adds a row that was locked and read before the statement.
    pub fn before(&mut self, table: &Arc<Table>, image: RowImage, effect: &Effect) {
        self.count += 1;
        let found = self.count;
        let row = self.row(table, &image);
        match &mut row.before {
            Some(known) => known.complete_from(&image),
            None => row.before = Some(image),
        }
        row.found = found;
        row.may_be_deleted |= *effect == Effect::Delete;
    }

    /// Adds a row that was read after the statement.
    pub fn after(&mut self, table: &Arc<Table>, image: RowImage) {
        let row = self.row(table, &image);
        row.after = Some(image);
    }

    /// Adds the rows that the statement itself wrote, in their order.
    pub fn written(&mut self, table: &Arc<Table>, changes: &[RowChange]) {
        // The rows that the statement has written so far. An upsert may hit one of them again,
        // which must not count as a row that existed before.
        let mut own = HashSet::new();
        for (before, after) in changes {
            match before {
                None => self.rows_of(table).inserted += 1,
                Some(before) if own.contains(&identity(table, before)) => {}
                Some(before) => {
                    let row = self.row(table, before);
                    row.before.get_or_insert_with(|| before.clone());
                    row.may_be_deleted |= after.is_none();
                }
            }
            own.extend(after.iter().map(|after| identity(table, after)));
        }
    }

    /// For each table, the rows as they were before the statement.
    pub fn befores(&self) -> Vec<(Arc<Table>, Vec<RowImage>)> {
        let of_table = |Rows { table, rows, .. }: &Rows| {
            let images = rows.values().filter_map(|row| row.before.clone());
            (Arc::clone(table), images.collect())
        };
        self.tables.iter().map(of_table).collect()
    }

    /// Records each row's change in `changes`, in an order whose reverse restores referenced rows
    /// before the rows that reference them.
    pub fn record(self, changes: &mut Changes) -> Result<(), Error> {
        let (mut kept, mut gone, mut new) = (Vec::new(), Vec::new(), Vec::new());
        for rows in children_first(self.tables) {
            rows.check_moves()?;
            let mut found: Vec<Row> = rows.rows.into_values().collect();
            found.sort_by_key(|row| std::cmp::Reverse(row.found));
            for Row {
                mut before,
                mut after,
                ..
            } in found
            {
                complete_pair(&mut before, &mut after);
                let list = match (&before, &after) {
                    (Some(_), Some(_)) => &mut kept,
                    (Some(_), None) => &mut gone,
                    (None, _) => &mut new,
                };
                list.push((Arc::clone(&rows.table), before, after));
            }
        }
        let mut all = kept.into_iter().chain(gone).chain(new);
        all.try_for_each(|(table, before, after)| changes.record_observed(&table, before, after))
    }
}

impl Rows {
    /// Checks that every row that was not deleted still exists, perhaps under a new primary key.
    /// Otherwise a row was missed, or an existing row would be mistaken for a new one.
    fn check_moves(&self) -> Result<(), Error> {
        let count = |which: fn(&&Row) -> bool| self.rows.values().filter(which).count();
        let moved = count(|row| row.before.is_some() && row.after.is_none() && !row.may_be_deleted);
        let new = count(|row| row.before.is_none());
        if new == moved + self.inserted {
            return Ok(());
        }
        Err(Error::Row {
            table: self.table.display_name(),
            reason:
                "a foreign key changed its primary key, and it was not found again; change the \
                     referencing rows in a separate statement first"
                    .to_owned(),
        })
    }
}

/// Sorts tables so that each comes after those that reference it, as far as cycles allow.
fn children_first(tables: Vec<Rows>) -> Vec<Rows> {
    fn visit(number: usize, left: &mut [Option<Rows>], sorted: &mut Vec<Rows>) {
        let Some(rows) = left[number].take() else {
            return;
        };
        for key in &rows.table.incoming {
            let is_child = |other: &Option<Rows>| {
                let other = other.as_ref();
                other.is_some_and(|other| TableName::of(&other.table) == key.child_table)
            };
            if let Some(child) = left.iter().position(is_child) {
                visit(child, left, sorted);
            }
        }
        sorted.push(rows);
    }

    let mut left: Vec<Option<Rows>> = tables.into_iter().map(Some).collect();
    let mut sorted = Vec::with_capacity(left.len());
    for number in 0..left.len() {
        visit(number, &mut left, &mut sorted);
    }
    sorted
}
