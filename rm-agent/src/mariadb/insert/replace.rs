//! Runs REPLACE as a delete of the conflicting rows followed by an insert.
//!
//! The agent locks, reads and deletes the rows that hold one of the new unique values, then runs
//! the REPLACE as an INSERT. A row inserted in between makes the statement fail instead of
//! disappearing without an image.

use std::{collections::BTreeSet, sync::Arc};

use sqlx::{
    Either, MySql, MySqlConnection,
    mysql::{MySqlArguments, MySqlQueryResult},
};

use super::{
    Branch,
    lookup::{Lookup, Term, compared},
    max_rows_per_statement,
};
use crate::{
    at::{
        cascade::Cascade,
        image::RowImage,
        mysql::{
            insert::{Cell, CellKind, InsertParts},
            quote, quote_qualified,
            statement::Write,
        },
        table::Table,
    },
    engine::{planning::trigger_events::INSERT, transaction::cascade},
    error::Error,
    mariadb::{
        Statement,
        cascade::lock_cascade,
        catalog::{TableInfo, UniqueKey},
        keys::{RowKeys, padded},
        plan::{read_sql, refuse},
        run::{Progress, key, read_images, row_error},
    },
};

#[derive(Debug)]
pub(super) struct ReplacePlan {
    table: Arc<Table>,
    /// For each unique index, the query that locks and reads the conflicting rows. It takes all the
    /// user's parameters.
    queries: Vec<String>,
    /// The foreign key cascade that the deletion triggers.
    cascade: Option<Cascade>,
}

/// The conflicting rows that a REPLACE deleted.
#[derive(Debug)]
pub(super) struct DeletedRows {
    pub(super) rows: Vec<RowImage>,
    pub(super) done: MySqlQueryResult,
}

impl ReplacePlan {
    pub(super) fn new(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
        cascade: Option<Cascade>,
    ) -> Result<Self, Error> {
        let Some(rows) = &parts.rows else {
            return Err(refuse(
                "the rows of REPLACE … SELECT are not known before it runs",
                "SELECT the rows, then REPLACE them with VALUES",
            ));
        };
        let mut triggers = info.triggers.iter();
        if let Some(trigger) = triggers.find(|trigger| trigger.may_fire(INSERT)) {
            return Err(Error::Table {
                table: info.table.display_name(),
                part: format!(
                    "its trigger {} may change the values that REPLACE matches on",
                    trigger.name
                ),
                advice: "use DELETE and INSERT".to_owned(),
            });
        }
        let columns = parts.columns.as_ref().unwrap_or(&info.visible);
        if rows
            .iter()
            .any(|row| row.len() != columns.len() && !row.is_empty())
        {
            return Err(refuse(
                "a row's number of values differs from the number of columns",
                "give each column a value",
            ));
        }
        let mut queries = Vec::new();
        for key in &info.unique_keys {
            let parts = Part::all_of(key, columns, &info.table)?;
            let names = parts.iter().map(|part| {
                let column = &info.table.columns[part.position];
                (column, part.indexed(quote(&column.name)))
            });
            let mut lookup = Lookup::new(names.collect());
            for row in rows {
                let terms = parts.iter().map(|part| part.term(sql, row, info));
                lookup.add(
                    row,
                    terms.collect::<Result<Option<_>, _>>()?.unwrap_or_default(),
                );
            }
            let condition = lookup.condition(write.parameters, info.server);
            queries.extend(condition.map(|condition| read_sql(&info.table, &condition)));
        }
        Ok(Self {
            table: Arc::clone(&info.table),
            queries,
            cascade,
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
    ) -> Result<DeletedRows, sqlx::Error> {
        let table = &self.table;
        let (mut rows, mut seen) = (Vec::new(), BTreeSet::new());
        for query in &self.queries {
            let reading = statement.with_text(query.clone(), statement.arguments());
            let found = read_images(connection, reading, table).await?;
            rows.extend(found.into_iter().filter(|row| seen.insert(key(table, row))));
        }
        let affected = lock_cascade(connection, self.cascade.as_ref(), &rows).await?;
        let mut done = MySqlQueryResult::default();
        for rows in rows.chunks(max_rows_per_statement(table)) {
            let keys = RowKeys::of(table, rows);
            let mut arguments = MySqlArguments::default();
            keys.bind(&mut arguments)?;
            // The LIMIT satisfies `sql_safe_updates`, which does not apply to a REPLACE.
            let sql = format!(
                "DELETE FROM {} WHERE {} LIMIT {}",
                quote_qualified(&table.schema, &table.name),
                keys.condition(None),
                padded(rows.len()),
            );
            let deleting = Statement::own(sql, arguments);
            let steps = deleting.run(connection, true, |_| Ok(())).await?;
            progress.wrote = true;
            done.extend(steps.into_iter().filter_map(Either::left));
        }
        if let Some((plan, affected)) = affected {
            cascade::record::<MySql>(connection, plan, affected, &mut branch.changes).await?;
            return Ok(DeletedRows { rows, done });
        }
        if done.rows_affected() != rows.len() as u64 {
            return Err(row_error(
                table,
                "the number of deleted rows differs from the number of locked rows",
            ));
        }
        for row in &rows {
            branch
                .changes
                .record(table, Some(row.clone()), None, false)
                .map_err(Error::from)?;
        }
        Ok(DeletedRows { rows, done })
    }
}

/// A column of a unique index.
struct Part {
    position: usize,
    prefix: Option<u64>,
    /// Its place in the statement's rows.
    place: Option<usize>,
}

impl Part {
    /// The columns of an index, in the order of the statement's `columns`.
    fn all_of(key: &UniqueKey, columns: &[String], table: &Table) -> Result<Vec<Self>, Error> {
        let mut parts = Vec::with_capacity(key.parts.len());
        for &(position, prefix) in &key.parts {
            let name = &table.columns[position].name;
            if table.columns[position].generated {
                return Err(Error::Table {
                    table: table.display_name(),
                    part: format!("its generated column {name} is in a unique index"),
                    advice: "use DELETE and INSERT".to_owned(),
                });
            }
            let place = columns.iter().position(|c| c.eq_ignore_ascii_case(name));
            parts.push(Self {
                position,
                prefix,
                place,
            });
        }
        parts.sort_by_key(|part| part.place);
        Ok(parts)
    }

    /// The part of a value that the index holds.
    fn indexed(&self, value: String) -> String {
        match self.prefix {
            Some(length) => format!("LEFT({value}, {length})"),
            None => value,
        }
    }

    /// A new row's value; `None` if it cannot conflict with any other.
    fn term(&self, sql: &str, row: &[Cell], info: &TableInfo) -> Result<Option<Term>, Error> {
        let column = &info.table.columns[self.position];
        let cell = self.place.filter(|&place| place < row.len());
        let value = match cell.map(|place| (row[place].kind, &sql[row[place].span.clone()])) {
            Some((CellKind::Plain | CellKind::Other, text)) => compared(column, text),
            Some((_, text)) if text.eq_ignore_ascii_case("NULL") => return Ok(None),
            _ if info.auto_increment == Some(self.position) => return Ok(None),
            _ if info.computed_defaults.contains(&self.position) => {
                return Err(refuse(
                    format!("the database generates the value of {}", column.name),
                    "supply a value, or use DELETE and INSERT",
                ));
            }
            _ => format!("DEFAULT({})", quote(&column.name)),
        };
        let value = self.indexed(value);
        Ok(Some(Term { value, cell }))
    }
}
