//! Finds the rows that a statement looked for but did not find, or could not insert, and waits
//! until no undo can change that result: see [`missed`].
//!
//! The branch holds the database's write lock throughout, so a missed row cannot reappear and no
//! statement runs twice.

use std::sync::{Arc, OnceLock};

use sqlx::{Either, Executor as _, sqlite::SqliteRow};

use super::{
    AtConnection, FOREIGN_KEY, NOT_UNIQUE, Statement, Step,
    catalog::{Catalog, TableInfo},
    changes::last_changed,
    error_number, rows,
};
use crate::{
    at::{
        image::RowImage,
        lock_key::LockKeys,
        named::{
            Expected, RowSelection,
            sqlite::{Affinity, Columns, named_values, target},
        },
        sqlite::value::Collation,
        statement::Wait,
    },
    engine::transaction::missed::{ConstraintFailure, Misses, NamedRows},
    error::Error,
};

/// The table that a statement names as its target.
#[derive(Debug)]
pub(crate) struct Target {
    table: Arc<TableInfo>,
    expected: Expected,
    misses: Misses<Arc<Query>>,
}

impl Target {
    fn new(sql: &str, catalog: &Catalog) -> Option<Self> {
        let (table, expected) = target(sql)?;
        Some(Self {
            table: Arc::clone(catalog.by_name(&table)?),
            expected,
            misses: Misses::new(expected),
        })
    }
}

/// A query for the rows that a statement identifies by key or unique value.
#[derive(Debug)]
struct Query {
    sql: String,
    /// The columns for which the statement specifies values. The query returns those values first.
    given: Vec<usize>,
    /// The query also returns the keys of the existing rows that have the values which the
    /// statement specifies.
    finds: bool,
}

impl Query {
    fn new(sql: &str, which: RowSelection, table: &TableInfo) -> Option<Self> {
        let columns = table.columns.iter().enumerate();
        let visible = columns.filter(|(_, column)| !column.hidden && !column.generated);
        let visible: Vec<usize> = visible.map(|(position, _)| position).collect();
        let columns = table.columns.iter();
        let names: Vec<(&str, Affinity)> = columns.map(|c| (&*c.name, c.affinity)).collect();
        let columns = Columns {
            names: &names,
            visible: &visible,
        };
        let named = named_values(sql, which, columns)?;
        let is_given = |column: &usize| named.given.contains(column);
        let has_key = table.key.iter().all(is_given);
        let known: Vec<Vec<(usize, Collation)>> = table
            .unique_columns()
            .filter(|index| !index.is_empty() && index.iter().all(|(column, _)| is_given(column)))
            .collect();
        let mut outgoing = table.outgoing.iter();
        let refers =
            which == RowSelection::Written && outgoing.any(|key| key.columns.iter().all(is_given));
        if !has_key && known.is_empty() && !refers {
            return None;
        }
        // A row that has the unique value now may have been changed from the row that the statement
        // looks for, and an undo may change it back. So its key is needed too.
        let finds = which == RowSelection::Searched && !has_key
            || which == RowSelection::WrittenAndConflicting;
        let mut outputs: Vec<String> = named.given.iter().map(|c| format!("accede_c{c}")).collect();
        let mut from = "accede_named".to_owned();
        if finds {
            let key = table.key.iter();
            outputs.extend(key.map(|&column| format!("r.{}", rows::name(table, column))));
            let same = |&(column, collation): &(usize, Collation)| {
                let (name, collation) = (rows::name(table, column), collation.name());
                format!("r.{name} COLLATE {collation} = accede_c{column}")
            };
            let equal = |index: &Vec<(usize, Collation)>| {
                let terms: Vec<String> = index.iter().map(same).collect();
                format!("({})", terms.join(" AND "))
            };
            let conditions: Vec<String> = known.iter().map(equal).collect();
            let conditions = conditions.join(" OR ");
            from += &format!(" LEFT JOIN {} r ON {conditions}", table.qualified());
        }
        Some(Self {
            sql: format!(
                "WITH {} SELECT {} FROM {from}",
                named.with,
                outputs.join(", ")
            ),
            given: named.given,
            finds,
        })
    }

    /// The row locks for one row of the query's result.
    fn keys(&self, row: &SqliteRow, table: &TableInfo) -> Result<LockKeys, sqlx::Error> {
        let keys = |columns: &[usize], first: usize| {
            let mut values = vec![None; table.columns.len()];
            for (index, &column) in columns.iter().enumerate() {
                values[column] = rows::value(row, first + index)?;
            }
            Ok::<_, sqlx::Error>(table.named_keys(&RowImage { values }))
        };
        let mut all = keys(&self.given, 0)?;
        if self.finds {
            all.merge(keys(&table.key, self.given.len())?);
        }
        Ok(all)
    }
}

impl AtConnection {
    /// Runs a statement that changes rows of these tables. If it found or inserted fewer rows than
    /// it specifies, waits until no other transaction can undo the change that caused this.
    pub(super) async fn run_write(
        &mut self,
        statement: &Statement,
        (tables, replaces): (&[Arc<TableInfo>], bool),
        target: &OnceLock<Option<Target>>,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let written = self.write(statement.clone(), tables, replaces).await;
        let sql = statement.sql.as_str();
        let rows = written.as_ref().map(|steps| changed(steps));
        if rows
            .as_ref()
            .is_ok_and(|&rows| rows > 0 && !names_several(sql))
        {
            return written;
        }
        let catalog = &self.own_branch().own.begun().catalog;
        let Some(Target {
            table,
            expected,
            misses,
        }) = target.get_or_init(|| Target::new(sql, catalog))
        else {
            return written;
        };
        let make = |which| Query::new(sql, which, table).map(Arc::new);
        let mut keys = LockKeys::default();
        match rows {
            Ok(rows) => {
                if let Some(query) = misses.query(rows, Wait::Block, make) {
                    let found = self.found(table, rows).await?;
                    keys = found.missed(self.named_locks(statement, &query, table).await?);
                    keys.shared.clear();
                }
                // SQLite does not say which index made an INSERT skip a row, so include the locks
                // of all expression indexes.
                if expected.which != RowSelection::Searched && rows < expected.rows {
                    keys.merge(table.expression_locks());
                }
            }
            Err(error) => {
                let constraint_failure = constraint_failure(error);
                if constraint_failure == Some(ConstraintFailure::Unique) && names_an_index(error) {
                    keys = table.expression_locks();
                }
                for &reason in constraint_failure.map_or(&[][..], ConstraintFailure::reasons) {
                    if let (Some(constraint_failure), Some(query)) =
                        (constraint_failure, make(reason))
                    {
                        let named = self.named_locks(statement, &query, table).await?;
                        keys.merge(constraint_failure.locks(reason, named));
                    }
                }
            }
        }
        self.settle(&keys, Wait::Block).await?;
        written
    }

    /// The last `rows` existing rows of a table that the branch updated or deleted.
    async fn found(&mut self, table: &TableInfo, rows: usize) -> Result<NamedRows, Error> {
        let mut found = NamedRows::default();
        if rows > 0 {
            for row in last_changed(self.pooled.get(), table, rows).await? {
                found.add_keys(table.named_keys(&row));
            }
        }
        Ok(found)
    }

    /// The lock keys of each row that a statement identifies by key or unique value.
    async fn named_locks(
        &mut self,
        statement: &Statement,
        query: &Query,
        table: &TableInfo,
    ) -> Result<Vec<LockKeys>, Error> {
        let named = statement.with_same_parameters(query.sql.clone());
        let found = match self.pooled.get().fetch_all(named).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(%error, query = query.sql, "cannot determine the rows that a statement names");
                return Ok(Vec::new());
            }
        };
        let keys: Result<_, _> = found.iter().map(|row| query.keys(row, table)).collect();
        keys.map_err(Error::database("reading the rows that a statement names"))
    }
}

fn constraint_failure(error: &sqlx::Error) -> Option<ConstraintFailure> {
    match error_number(error)? {
        FOREIGN_KEY => Some(ConstraintFailure::ForeignKey),
        number if NOT_UNIQUE.contains(&number) => Some(ConstraintFailure::Unique),
        _ => None,
    }
}

/// Whether a unique violation is of an index on an expression. SQLite's message names such an
/// index, and only the columns of any other.
fn names_an_index(error: &sqlx::Error) -> bool {
    let error = error.as_database_error();
    error.is_some_and(|error| error.message().contains("failed: index '"))
}

/// Whether a statement may specify several rows, so that it can write some and still not find or
/// insert the rest. This is only a keyword search, which saves parsing most statements.
fn names_several(sql: &str) -> bool {
    let has = |word: &[u8]| {
        let mut parts = sql.as_bytes().windows(word.len());
        parts.any(|part| part.eq_ignore_ascii_case(word))
    };
    has(b"IGNORE") || has(b"CONFLICT") || has(b" OR ") || has(b" IN (") || has(b" IN(")
}

/// How many rows a statement has changed.
fn changed(steps: &[Step]) -> usize {
    let done = steps.iter().map(|step| match step {
        Either::Left(done) => usize::try_from(done.rows_affected()).unwrap_or(usize::MAX),
        Either::Right(_) => 0,
    });
    done.sum()
}
