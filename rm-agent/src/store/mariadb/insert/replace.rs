//! Runs REPLACE as a delete of the conflicting rows followed by an insert.
//!
//! The agent locks, reads and deletes the rows that hold one of the new unique values, then runs
//! the REPLACE as an INSERT. A row inserted in between makes the statement fail instead of
//! disappearing without an image.

use std::{ops::Range, sync::Arc};

use sqlx::{
    Either, MySql, MySqlConnection,
    mysql::{MySqlArguments, MySqlQueryResult},
};

use super::{Branch, by_key::compared, max_rows_per_statement};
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
    error::Error,
    store::{
        mariadb::{
            Statement,
            cascade::lock_cascade,
            catalog::{TableInfo, UniqueKey},
            keys::RowKeys,
            plan::{consume_parameters, read_sql, refuse},
            run::{Progress, read_images, row_error},
        },
        planning::trigger_events::INSERT,
        transaction::cascade,
    },
};

#[derive(Debug)]
pub(super) struct ReplacePlan {
    table: Arc<Table>,
    /// The query that locks and reads the conflicting rows. It takes all the user's parameters.
    locking_sql: String,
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
        let mut alternatives = Vec::with_capacity(rows.len());
        let mut taken = 0;
        for row in rows {
            if row.len() != columns.len() && !row.is_empty() {
                return Err(refuse(
                    "a row's number of values differs from the number of columns",
                    "give each column a value",
                ));
            }
            taken += row.iter().map(|cell| cell.parameters).sum::<usize>();
            alternatives.push(
                Row {
                    sql,
                    row,
                    columns,
                    info,
                }
                .condition()?,
            );
        }
        let mut condition = format!("({})", alternatives.join(" OR "));
        for rest in consume_parameters(write.parameters.saturating_sub(taken)) {
            condition = format!("{condition} AND {rest}");
        }
        Ok(Self {
            table: Arc::clone(&info.table),
            locking_sql: read_sql(&info.table, &condition),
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
        let reading = statement.with_text(self.locking_sql.clone(), statement.arguments());
        let rows = read_images(connection, reading, table).await?;
        let affected = lock_cascade(connection, self.cascade.as_ref(), &rows).await?;
        let mut done = MySqlQueryResult::default();
        for rows in rows.chunks(max_rows_per_statement(table)) {
            let keys = RowKeys::of(table, rows);
            let mut arguments = MySqlArguments::default();
            keys.bind(&mut arguments)?;
            let sql = format!(
                "DELETE FROM {} WHERE {}",
                quote_qualified(&table.schema, &table.name),
                keys.condition(None),
            );
            let deleting = Statement::own(sql, arguments);
            let steps = deleting.run(connection, true, |_| Ok(())).await?;
            progress.wrote = true;
            done.extend(steps.into_iter().filter_map(Either::left));
        }
        if let Some(affected) = affected {
            cascade::record::<MySql>(connection, affected, &mut branch.changes).await?;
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
                .record(table, Some(row.clone()), None, false)?;
        }
        Ok(DeletedRows { rows, done })
    }
}

/// One row of the VALUES list.
struct Row<'a> {
    sql: &'a str,
    row: &'a [Cell],
    columns: &'a [String],
    info: &'a TableInfo,
}

/// A comparison of a column with its new value. `place` is that value's position in the row, if
/// any.
struct Term {
    place: Option<usize>,
    text: String,
}

impl Row<'_> {
    /// The condition that selects the existing rows which share a unique value with this new row.
    /// It takes the new row's parameters in order.
    fn condition(&self) -> Result<String, Error> {
        let mut indexes = Vec::new();
        for key in &self.info.unique_keys {
            indexes.extend(self.terms(key)?);
        }
        indexes.sort_by_key(|terms| terms.iter().filter_map(|term| term.place).min());
        let mut next = 0;
        let mut alternatives = Vec::new();
        for terms in indexes {
            let mut texts = Vec::new();
            for term in terms {
                if let Some(place) = term.place.filter(|&place| self.row[place].parameters > 0) {
                    if place < next {
                        return Err(refuse(
                            format!(
                                "the parameter for {} is part of several unique indexes, or \
                                 comes between the parameters of another one",
                                self.columns[place]
                            ),
                            "use DELETE and INSERT",
                        ));
                    }
                    texts.extend(self.skipped(next..place));
                    next = place + 1;
                }
                texts.push(term.text);
            }
            alternatives.push(format!("({})", texts.join(" AND ")));
        }
        if alternatives.is_empty() {
            alternatives.push("FALSE".to_owned());
        }
        let mut all = vec![format!("({})", alternatives.join(" OR "))];
        all.extend(self.skipped(next..self.row.len()));
        Ok(format!("({})", all.join(" AND ")))
    }

    /// Builds always-true terms that use up the parameters of values which are in no unique index.
    fn skipped(&self, places: Range<usize>) -> Vec<String> {
        let parameters = places.map(|place| self.row[place].parameters).sum();
        consume_parameters(parameters)
            .into_iter()
            .map(str::to_owned)
            .collect()
    }

    /// The comparisons that find an existing row with the new row's values in one unique index;
    /// `None` if the new row cannot conflict in that index.
    fn terms(&self, key: &UniqueKey) -> Result<Option<Vec<Term>>, Error> {
        let table = &*self.info.table;
        let mut terms = Vec::with_capacity(key.parts.len());
        for &(position, prefix) in &key.parts {
            let column = &table.columns[position];
            let name = &column.name;
            if column.generated {
                return Err(Error::Table {
                    table: table.display_name(),
                    part: format!("its generated column {name} is in a unique index"),
                    advice: "use DELETE and INSERT".to_owned(),
                });
            }
            let place = self
                .columns
                .iter()
                .position(|c| c.eq_ignore_ascii_case(name));
            let place = place.filter(|&place| place < self.row.len());
            let cell =
                place.map(|place| (&self.row[place], &self.sql[self.row[place].span.clone()]));
            let value = match cell {
                Some((cell, text)) if cell.kind == CellKind::Absent => {
                    if text.eq_ignore_ascii_case("NULL") {
                        return Ok(None);
                    }
                    None
                }
                Some((_, text)) => Some(text),
                None => None,
            };
            let Some(value) = value else {
                // A newly generated key conflicts with no row.
                if self.info.auto_increment == Some(position) {
                    return Ok(None);
                }
                if self.info.computed_defaults.contains(&position) {
                    return Err(refuse(
                        format!("the database generates the value of {name}"),
                        "supply a value, or use DELETE and INSERT",
                    ));
                }
                let value = format!("DEFAULT({})", quote(name));
                terms.push(Term {
                    place: None,
                    text: comparison(table, (position, prefix), &value),
                });
                continue;
            };
            terms.push(Term {
                place,
                text: comparison(table, (position, prefix), value),
            });
        }
        terms.sort_by_key(|term| term.place);
        Ok(Some(terms))
    }
}

/// Compares a column, or its prefix, in the same way as its index.
fn comparison(table: &Table, (position, prefix): (usize, Option<u64>), value: &str) -> String {
    let column = &table.columns[position];
    let name = quote(&column.name);
    let value = compared(column, value);
    match prefix {
        Some(length) => format!("LEFT({name}, {length}) = LEFT({value}, {length})"),
        None => format!("{name} = {value}"),
    }
}
