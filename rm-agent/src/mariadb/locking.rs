//! Runs SELECT … FOR UPDATE and shared locking reads in a branch.

mod merged;

use std::sync::Arc;

use sqlx::MySqlConnection;

use self::merged::KeyQuery;
use super::{AtPool, Branch, Statement, Step, images, missed::Misses, undone::occurrences};
use crate::{
    at::{
        image::RowImage,
        lock_key::{LockKeys, named_keys},
        mysql::{
            statement::{LockedRows, Locking},
            types::Class,
        },
        statement::Wait,
        table::Table,
    },
    engine::transaction::{lock_check::LockCheck, missed::NamedRows, watch::Watch},
    registrar::LockKey,
};

/// The plan for a locking read.
#[derive(Debug)]
pub(crate) struct LockingPlan {
    keys: Keys,
    /// The locked tables, in the order of their key columns in the output.
    pub(super) tables: Vec<Arc<Table>>,
    pub(super) wait: Wait,
    /// The locking clause does not reach into subqueries, functions and the tables that OF omits.
    pub(super) reads_unlocked_rows: bool,
    /// For each locked table, a detector for rows that the statement names but does not find. There
    /// is always at least one.
    pub(super) misses: Vec<Misses>,
}

/// The query that has the keys of the locked rows in its trailing columns.
#[derive(Debug)]
enum Keys {
    /// The user's statement, with a longer select list.
    Appended(String),
    Separate(KeyQuery),
}

/// The row locks of each row that a query returned.
type RowLocks = Vec<Vec<LockKey>>;

/// The columns from which a row's lock is named: the primary key, and its collation weights.
pub(super) fn lock_columns(table: &Table) -> Vec<usize> {
    let weight = Class::Weight as u32;
    let is_in = |position: &usize| {
        table.key.contains(position)
            || table.columns[*position].type_oid == weight
                && table
                    .unique
                    .iter()
                    .any(|index| &*index.name == "PRIMARY" && index.columns.contains(position))
    };
    (0..table.columns.len()).filter(is_in).collect()
}

impl LockingPlan {
    /// `tables` holds the metadata of the tables in `read`, in the same order.
    pub(super) fn new(sql: &str, read: &Locking, tables: Vec<Arc<Table>>, has_view: bool) -> Self {
        let outputs = tables.iter().zip(&read.tables).flat_map(|(table, named)| {
            let output =
                |position: usize| images::output(&table.columns[position], Some(&named.reference));
            lock_columns(table).into_iter().map(output)
        });
        let mut list = String::new();
        for (number, output) in outputs.enumerate() {
            list += &format!(", {output} AS accede_lock{number}");
        }
        let keys = match &read.rows {
            &LockedRows::Returned {
                select_list_end,
                end,
            } => Keys::Appended(format!(
                "{}\n{list} {}",
                sql[..select_list_end].trim_end(),
                &sql[select_list_end..end]
            )),
            LockedRows::Merged(rows) => Keys::Separate(KeyQuery::new(rows, &list, &tables)),
        };
        Self {
            keys,
            tables,
            wait: read.wait,
            reads_unlocked_rows: has_view
                || !read.uses.functions.is_empty()
                || occurrences(sql, "SELECT") + occurrences(sql, "OF") > 1,
            misses: read
                .tables
                .iter()
                .map(|_| Misses::new(read.expected))
                .collect(),
        }
    }

    /// A query with the statement's parameters whose condition selects the locked rows.
    pub(super) fn search<'a>(&'a self, statement: &'a Statement) -> &'a str {
        match &self.keys {
            Keys::Appended(_) => statement.sql.as_str(),
            Keys::Separate(query) => &query.search,
        }
    }

    /// Reads and locks the rows. Before the user sees them, the coordinator confirms that no other
    /// transaction can still undo them.
    pub(super) async fn run(
        &self,
        statement: &Statement,
        (connection, watch): (&mut MySqlConnection, &Watch<AtPool>),
        pool: &AtPool,
        branch: &Branch,
        found: &mut NamedRows,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let run = async {
            match &self.keys {
                Keys::Appended(sql) => self.read(connection, statement, sql, true, found).await,
                Keys::Separate(query) => query.run(self, connection, statement, found).await,
            }
        };
        let (steps, rows) = watch.over(run).await?;
        let check = LockCheck {
            pool,
            branch,
            wait: self.wait,
        };
        Ok(check
            .filter(statement.notes.as_deref(), steps, &rows)
            .await?)
    }

    /// Runs the query `sql`, which ends with the keys. `is_answer` says that its rows are the user's.
    async fn read(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        sql: &str,
        is_answer: bool,
        found: &mut NamedRows,
    ) -> Result<(Vec<Step>, RowLocks), sqlx::Error> {
        use sqlx::Row as _;

        let columns: Vec<Vec<usize>> = self.tables.iter().map(|t| lock_columns(t)).collect();
        let added: usize = columns.iter().map(Vec::len).sum();
        let mut rows = Vec::new();
        if is_answer {
            statement.note(|answer| answer.added_columns = added);
        }
        let locking = statement.with_text(sql.to_owned(), statement.arguments());
        let run = locking.run(connection, is_answer, |row| {
            let mut index = row.len().saturating_sub(added);
            let mut keys = LockKeys::default();
            for (number, (table, columns)) in self.tables.iter().zip(&columns).enumerate() {
                let mut image = RowImage {
                    values: vec![None; table.columns.len()],
                };
                for &position in columns {
                    image.values[position] = images::value(row, index)?;
                    index += 1;
                }
                // An outer join shows NULLs where it found no row.
                let exists = table.key.iter().all(|&key| image.values[key].is_some());
                let image = exists.then_some(&image);
                if number == 0 {
                    found.add(table, image);
                } else if let Some(image) = image {
                    found.add_keys(named_keys(table, image));
                }
                // As for an unchanged row, so that undecided children are not in the way.
                keys.add(table, image, image);
            }
            rows.push(keys.exclusive.into_iter().map(Into::into).collect());
            Ok(())
        });
        let steps = run.await?;
        Ok((steps, rows))
    }
}
