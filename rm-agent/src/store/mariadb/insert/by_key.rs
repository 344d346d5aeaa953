//! Finds inserted rows by the keys in the statement text.

use std::{ops::Range, sync::Arc};

use sqlx::{Arguments as _, MySqlConnection, mysql::MySqlQueryResult};

use super::{ADD_RETURNING, Branch, Keys, add_keys, key_advice};
use crate::{
    at::{
        image::RowImage,
        mysql::{
            insert::{Cell, CellKind, InsertParts},
            quote,
            statement::Write,
            types::Class,
        },
        table::{Column, Table},
    },
    error::Error,
    store::mariadb::{
        Statement, Step,
        catalog::TableInfo,
        keys::{self, MAX_PARAMETERS},
        plan::{consume_parameters, read_sql, refuse},
        run::{Progress, read_images, row_error},
        server::Server,
    },
};

/// The new rows that the text names.
#[derive(Debug)]
pub(super) struct NamedRows {
    table: Arc<Table>,
    server: Server,
    /// Which rows, with the user's parameters; empty if the generated key says it.
    condition: String,
    /// Whether the condition takes the user's parameters.
    parameters: bool,
    /// Expressions in the text whose values the condition needs.
    kept: Vec<Range<usize>>,
    /// The key column that the database fills in.
    pub(super) generated: Option<usize>,
    pub(super) rows: usize,
}

impl NamedRows {
    /// `needs_given_key`: the key in the text matters, so that the database cannot have made it.
    pub(super) fn new(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
        needs_given_key: bool,
    ) -> Result<Self, Error> {
        let Some(rows) = &parts.rows else {
            let part = match info.server {
                Server::MariaDb => "INSERT … SELECT without RETURNING",
                Server::MySql => "INSERT … SELECT",
            };
            return Err(refuse(
                format!("{part} does not reveal which rows are new"),
                key_advice(info.server, "SELECT the rows, then INSERT them with VALUES"),
            ));
        };
        let table = &*info.table;
        let columns = parts.columns.as_ref().unwrap_or(&info.visible);
        let place = |position: usize| {
            let name = &table.columns[position].name;
            columns
                .iter()
                .position(|column| column.eq_ignore_ascii_case(name))
        };
        if let Some(row) = rows.iter().find(|row| row.len() != columns.len()) {
            // `VALUES ()` gives every column its default.
            if !row.is_empty() {
                return Err(refuse(
                    "a row's number of values differs from the number of columns",
                    "give each column a value",
                ));
            }
        }
        let generated = info
            .auto_increment
            .filter(|position| table.key.contains(position))
            .filter(|&position| {
                rows.len() == 1 && !needs_given_key || is_generated(rows, place(position))
            });
        let mut alternatives = Vec::with_capacity(rows.len());
        let mut parameters = false;
        let mut kept = Vec::new();
        let others: Vec<usize> = table
            .key
            .iter()
            .copied()
            .filter(|position| Some(*position) != generated)
            .collect();
        if !others.is_empty() {
            parameters = rows.iter().flatten().any(|cell| cell.parameters > 0);
            for row in rows {
                alternatives.push(row_condition(sql, row, &others, &place, info, &mut kept)?);
            }
        }
        let mut condition = alternatives.join(" OR ");
        let taken: usize = rows.iter().flatten().map(|cell| cell.parameters).sum();
        if parameters && write.parameters > taken {
            let rest = consume_parameters(write.parameters - taken).join(" AND ");
            condition = format!("({condition}) AND {rest}");
        }
        Ok(Self {
            table: Arc::clone(&info.table),
            server: info.server,
            condition,
            parameters,
            kept,
            generated,
            rows: rows.len(),
        })
    }

    /// The statement, so that it keeps what the condition needs. Behind its rows the text may be
    /// another one already.
    pub(super) fn keep(&self, mut sql: String) -> String {
        for (number, span) in self.kept.iter().enumerate().rev() {
            sql.insert(span.end, ')');
            sql.insert_str(span.start, &format!("({} := ", variable(number)));
        }
        sql
    }

    /// Reads and locks them. `inserted`: the first key that the database made, how many, and the step
    /// between them.
    pub(super) async fn read(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        inserted: (u64, usize, u64),
    ) -> Result<Vec<RowImage>, sqlx::Error> {
        let reading = self.reading(statement, inserted)?;
        read_images(connection, reading, &self.table).await
    }

    pub(super) fn not_found(&self) -> sqlx::Error {
        let reason = "the inserted rows were not found by the keys in the statement; pass key values that \
         need no conversion";
        match self.server {
            Server::MariaDb => row_error(&self.table, &format!("{reason}, or add RETURNING")),
            Server::MySql => row_error(&self.table, reason),
        }
    }

    /// The statement that reads the new rows.
    fn reading(
        &self,
        statement: &Statement,
        (first, inserted, increment): (u64, usize, u64),
    ) -> Result<Statement, sqlx::Error> {
        let mut arguments = if self.parameters {
            statement.arguments()
        } else {
            sqlx::mysql::MySqlArguments::default()
        };
        let mut conditions: Vec<String> = Vec::new();
        if !self.condition.is_empty() {
            conditions.push(format!("({})", self.condition));
        }
        if let Some(column) = self.generated {
            let count = keys::padded(inserted);
            let last = (inserted as u64).saturating_sub(1);
            let is_signed = self.table.columns[column].type_oid == Class::Signed as u32;
            for number in 0..count as u64 {
                let id = first.wrapping_add(number.min(last) * increment);
                let added = if is_signed {
                    // A negative one comes as if it had no sign.
                    arguments.add(id.cast_signed())
                } else {
                    arguments.add(id)
                };
                added.map_err(sqlx::Error::Encode)?;
            }
            let name = quote(&self.table.columns[column].name);
            conditions.push(format!("{name} IN ({})", vec!["?"; count].join(", ")));
        }
        if arguments.len() > MAX_PARAMETERS {
            return Err(Error::TooLarge {
                what: format!("the statement's number of parameters ({})", arguments.len()),
                limit: MAX_PARAMETERS,
            }
            .into());
        }
        Ok(Statement::own(
            read_sql(&self.table, &conditions.join(" AND ")),
            arguments,
        ))
    }
}

/// Runs an INSERT as it is, and reads its rows.
#[derive(Debug)]
pub(super) struct ByKey {
    sql: String,
    rows: NamedRows,
}

impl ByKey {
    pub(super) fn new(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
    ) -> Result<Self, Error> {
        let rows = NamedRows::new(sql, write, parts, info, false)?;
        Ok(Self {
            sql: rows.keep(sql.to_owned()),
            rows,
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
        mut keys: Option<&mut Keys>,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let (table, rows) = (&self.rows.table, self.rows.rows);
        let inserting = if self.sql == statement.sql.as_str() {
            statement.clone()
        } else {
            statement.with_text(self.sql.clone(), statement.arguments())
        };
        let steps = inserting.run(connection, true, |_| Ok(())).await?;
        progress.wrote = true;
        progress.found.rows = rows;
        let done = result(table, &steps)?;
        let inserted = (done.last_insert_id(), rows, branch.session().increment);
        let found = self.rows.read(connection, statement, inserted).await?;
        if found.len() != rows || done.rows_affected() != rows as u64 {
            return Err(self.rows.not_found());
        }
        for after in found {
            if let Some(keys) = keys.as_deref_mut() {
                add_keys(keys, table, &after);
            }
            branch.changes.record(table, None, Some(after), false)?;
        }
        Ok(steps)
    }
}

/// What the database said about an INSERT.
pub(super) fn result<'a>(
    table: &Table,
    steps: &'a [Step],
) -> Result<&'a MySqlQueryResult, sqlx::Error> {
    let mut done = steps.iter().filter_map(|step| step.as_ref().left());
    done.next()
        .ok_or_else(|| row_error(table, "the database did not report what it inserted"))
}

/// Whether the database makes the value in all rows.
fn is_generated(rows: &[Vec<Cell>], place: Option<usize>) -> bool {
    let Some(place) = place else { return true };
    let absent = |row: &Vec<Cell>| row.get(place).is_none_or(|c| c.kind == CellKind::Absent);
    rows.iter().all(absent)
}

/// The condition for one row: its key, and all its parameters in their order.
fn row_condition(
    sql: &str,
    row: &[Cell],
    key: &[usize],
    place: &impl Fn(usize) -> Option<usize>,
    info: &TableInfo,
    kept: &mut Vec<Range<usize>>,
) -> Result<String, Error> {
    let table = &*info.table;
    let mut terms: Vec<String> = Vec::new();
    for &position in key {
        let cell = place(position).and_then(|place| row.get(place));
        if cell.is_none_or(|cell| cell.kind == CellKind::Absent) {
            let name = &table.columns[position].name;
            if info.computed_defaults.contains(&position) || info.auto_increment == Some(position) {
                return Err(refuse(
                    format!("the database generates the value of the key column {name}"),
                    key_advice(info.server, "supply a value in every row"),
                ));
            }
            terms.push(format!("{0} = DEFAULT({0})", quote(name)));
        }
    }
    for (number, cell) in row.iter().enumerate() {
        let column = key
            .iter()
            .find(|&&position| place(position) == Some(number));
        let Some(column) = column.map(|&position| &table.columns[position]) else {
            terms.extend(skipped(cell));
            continue;
        };
        let (name, text) = (quote(&column.name), &sql[cell.span.clone()]);
        match cell.kind {
            CellKind::Absent => terms.extend(skipped(cell)),
            CellKind::Plain => {
                check_exact(column, info.server)?;
                let value = match info.server {
                    Server::MariaDb => stored_as(&column.type_name, text),
                    Server::MySql => compared(column, text),
                };
                terms.push(format!("{name} = {value}"));
            }
            CellKind::Other if info.server == Server::MySql => {
                check_exact(column, info.server)?;
                terms.extend(skipped(cell));
                let value = compared(column, &variable(kept.len()));
                terms.push(format!("{name} = {value}"));
                kept.push(cell.span.clone());
            }
            CellKind::Other => {
                return Err(refuse(
                    format!(
                        "the value of the key column {} is an expression",
                        column.name
                    ),
                    format!("pass it as a constant or a parameter, or {ADD_RETURNING}"),
                ));
            }
        }
    }
    Ok(format!("({})", terms.join(" AND ")))
}

fn skipped(cell: &Cell) -> impl Iterator<Item = String> {
    consume_parameters(cell.parameters)
        .into_iter()
        .map(str::to_owned)
}

/// Keeps the value of an expression, which may be another one each time.
fn variable(number: usize) -> String {
    format!("@accede_key{number}")
}

/// Comparing may convert another way than storing, so that another row would be found in place of
/// the new one.
fn check_exact(column: &Column, server: Server) -> Result<(), Error> {
    let type_name = column.type_name.split('|').next().unwrap_or_default();
    // A text finds the member that it is stored as, or none.
    let has_members = type_name.starts_with("enum") || type_name.starts_with("set");
    match Class::from_number(column.type_oid) {
        Some(Class::Number) if has_members && server == Server::MySql => Ok(()),
        Some(Class::Number | Class::Float) | None => Err(refuse(
            format!(
                "the key column {} has type {type_name}, which does not compare exactly",
                column.name
            ),
            key_advice(server, "use XA mode"),
        )),
        Some(_) => Ok(()),
    }
}

/// The value as a condition compares it with a column: as what the column keeps.
pub(super) fn compared(column: &Column, value: &str) -> String {
    let class = Class::from_number(column.type_oid).unwrap_or(Class::Bytes);
    match class.comparison(&column.type_name) {
        form if form == "?" => stored_as(&column.type_name, value),
        form => form.replacen('?', &format!("({value})"), 1),
    }
}

/// Short ones are filled up with zeros.
fn stored_as(type_name: &str, value: &str) -> String {
    if type_name.starts_with("binary(") {
        format!("CAST(({value}) AS {type_name})")
    } else {
        format!("({value})")
    }
}
