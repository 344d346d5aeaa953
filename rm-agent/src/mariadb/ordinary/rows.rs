//! Asks the client's session which rows a statement is about to write. The queries change nothing,
//! and whatever they cannot tell stays unknown.

use std::{collections::BTreeSet, time::Duration};

use sqlx::MySqlConnection;

use super::footprint::Target;
use crate::{
    at::{
        image::RowImage,
        lock_key::{named_keys, primary_key},
        mysql::{clock, lexer::tokenize, statement::Clause, types::Class},
        named::{
            RowSelection,
            mysql::{NamedImages, base, is_locked, named_images},
        },
        table::{Column, Table, is_same_column},
        token::TokenKind,
    },
    error::Error,
    limits,
    mariadb::{
        Statement, failure::is_caused_by_values, images, missed::read_named,
        plan::consume_parameters, run::read_images, undone::occurrences,
    },
};

/// What is known of a write's rows. By default, nothing is.
#[derive(Debug, Default)]
pub(in crate::mariadb) struct Rows {
    /// The lock keys of the rows that an UPDATE or DELETE may find.
    pub(super) searched: Option<Vec<Vec<u8>>>,
    /// All unique values of those rows, if they were locked and read.
    pub(super) unique_values: Option<Vec<Vec<u8>>>,
    /// A branch that commits from now on can make further rows match.
    pub(in crate::mariadb) may_grow: bool,
    /// The lock keys of the values that the statement stores.
    pub(super) stored: BTreeSet<Vec<u8>>,
    /// The columns whose values are all in `stored`.
    given: Vec<usize>,
    /// The columns that only get NULL or a newly generated key, which conflicts with nothing.
    fresh: Vec<usize>,
}

impl Rows {
    /// The keys that the statement stores in an index on these columns, if they are known.
    pub(super) fn stored(&self, index: &[u8], columns: &[usize]) -> Option<Vec<Vec<u8>>> {
        let is_known = columns.iter().any(|column| self.fresh.contains(column))
            || columns.iter().all(|column| self.given.contains(column));
        let keys = self.stored.iter().filter(|key| key.starts_with(index));
        is_known.then(|| keys.cloned().collect())
    }
}

/// How the statement will run.
#[derive(Clone, Copy)]
pub(in crate::mariadb) struct Timing {
    /// It starts within this time.
    pub(in crate::mariadb) delay: Duration,
    /// Its transaction ends with it, so surplus locks do not last.
    pub(in crate::mariadb) commits_at_once: bool,
}

/// The table with NULL in place of each column that no lock key depends on.
pub(super) fn keys_only(table: &Table) -> Table {
    let locked = (0..table.columns.len()).filter(|&position| is_locked(table, position));
    let needed = locked.flat_map(|position| [Some(position), base(table, position)]);
    let needed: BTreeSet<usize> = needed.flatten().collect();
    let mut narrowed = table.clone();
    narrowed.needs_utc = None;
    for (position, column) in narrowed.columns.iter_mut().enumerate() {
        if !needed.contains(&position) {
            (column.type_oid, column.type_name) = (Class::Weight as u32, "NULL".into());
        }
    }
    narrowed
}

impl Target {
    /// Whether the text gives the keys of the statement's rows, so that they [may
    /// grow](Rows::may_grow) only if one is missing.
    pub(in crate::mariadb) fn has_keys(&self, sql: &str) -> bool {
        self.write.insert.is_some()
            || self.write.search.is_repeatable()
                && self.naming(sql, RowSelection::Searched).is_some()
    }

    pub(in crate::mariadb) async fn find_rows(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        timing: Timing,
    ) -> Result<Rows, sqlx::Error> {
        let mut rows = Rows::default();
        // In another time zone, the text of a key is not that of its images. Any query would reset
        // `FOUND_ROWS()`.
        let counts_rows = statement
            .sql
            .as_str()
            .to_ascii_lowercase()
            .contains("found_rows");
        if counts_rows || self.write.joins || self.info.table.needs_utc.is_some() {
            return Ok(rows);
        }
        if self.write.insert.is_none() {
            self.search(connection, statement, timing, &mut rows)
                .await?;
        }
        // A trigger may store other values than the statement gives.
        if self.info.triggers.is_empty() {
            self.read_stored(connection, statement, &mut rows).await?;
        }
        Ok(rows)
    }

    async fn search(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        timing: Timing,
        rows: &mut Rows,
    ) -> Result<(), sqlx::Error> {
        let (write, table) = (&self.write, &self.info.table);
        let condition = write
            .condition
            .as_ref()
            .map_or("TRUE", |clause| text(statement, clause));
        // The parser does not give these operators the precedence that they have on the server.
        let is_misread = condition.contains("||") || occurrences(condition, "XOR") > 0;
        let naming = self
            .naming(statement.sql.as_str(), RowSelection::Searched)
            .filter(|_| !is_misread);
        // Among more rows than its LIMIT, the statement may choose any.
        if write.search.is_foreseeable()
            && (write.limit.is_none() || naming.is_some() || timing.commits_at_once)
            && let Some(conditions) = clock::within(condition, timing.delay)
            && let Some(found) = self.lock_any(connection, statement, &conditions).await?
        {
            rows.searched = Some(found.iter().map(|row| primary_key(table, row)).collect());
            let values = found
                .iter()
                .flat_map(|row| named_keys(table, row).exclusive);
            rows.unique_values = Some(values.collect());
            if naming.is_some()
                && write.search.is_repeatable()
                && found.len() == write.expected.rows
            {
                return Ok(());
            }
            rows.may_grow = true;
        }
        // Without the lock, the named rows must be all. With it, a missing one may have been deleted
        // by an undecided branch.
        let is_usable = |query: &NamedImages| {
            rows.may_grow || !self.may_compare_text_with_number(query, condition)
        };
        if let Some(query) = naming.filter(is_usable) {
            let named = read_named(connection, statement, &query, table).await?;
            if !named.is_empty() && named.iter().all(|row| !row.exclusive.is_empty()) {
                let keys = named.into_iter().flat_map(|row| row.exclusive);
                rows.searched.get_or_insert_default().extend(keys);
            }
        }
        Ok(())
    }

    /// A number equals many texts: 1 matches '01' too. A parameter may be a number.
    fn may_compare_text_with_number(&self, query: &NamedImages, condition: &str) -> bool {
        let mut classes = query
            .shown
            .iter()
            .map(|&position| Class::from_number(self.info.table.columns[position].type_oid));
        let tokens = tokenize(condition).unwrap_or_default();
        let is_number = |at: usize| {
            matches!(tokens[at].kind, TokenKind::Number | TokenKind::Parameter)
                && !tokens[at.saturating_sub(1)].is_word(condition, "SELECT")
        };
        classes.any(|class| matches!(class, Some(Class::Text | Class::Bytes | Class::Weight)))
            && (0..tokens.len()).any(is_number)
    }

    /// Like [`lock`](Self::lock), for the rows that match any of the conditions.
    async fn lock_any(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        conditions: &[String],
    ) -> Result<Option<Vec<RowImage>>, sqlx::Error> {
        let mut all = Vec::new();
        for condition in conditions {
            match self.lock(connection, statement, condition).await? {
                Some(found) => all.extend(found),
                None => return Ok(None),
            }
        }
        Ok(Some(all))
    }

    /// Locks and returns all rows that match the condition, unless they are too many. A branch that
    /// has written one of them has then committed its undo record.
    async fn lock(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        condition: &str,
    ) -> Result<Option<Vec<RowImage>>, sqlx::Error> {
        let (write, table) = (&self.write, keys_only(&self.info.table));
        let before = write.head.parameters;
        let after = write.parameters
            - before
            - write
                .condition
                .as_ref()
                .map_or(0, |clause| clause.parameters);
        let condition = format!("({condition}\n)");
        let sql = format!(
            "SELECT {} FROM {}\nWHERE {} LIMIT {} FOR UPDATE",
            images::outputs(&table).join(", "),
            text(statement, &write.target),
            [
                consume_parameters(before),
                vec![&condition],
                consume_parameters(after)
            ]
            .concat()
            .join(" AND "),
            limits::MAX_ORDINARY_ROWS + 1,
        );
        let locking = statement.with_text(sql, statement.arguments()).unlimited();
        match read_images(connection, locking, &table).await {
            Ok(found) => Ok((found.len() <= limits::MAX_ORDINARY_ROWS).then_some(found)),
            // If the statement has the same fault, the server will say so.
            Err(error) if is_caused_by_values(&error) || Error::from_sqlx(&error).is_some() => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_stored(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        rows: &mut Rows,
    ) -> Result<(), sqlx::Error> {
        let table = &*self.info.table;
        let mut constant = Vec::new();
        for position in (0..table.columns.len()).filter(|&position| is_locked(table, position)) {
            let source = base(table, position).filter(|&source| !table.columns[source].generated);
            let Some((source, values)) = source
                .and_then(|source| Some((source, self.values(statement.sql.as_str(), source)?)))
            else {
                continue;
            };
            // In a NOT NULL column, IGNORE stores a zero value instead.
            let is_null = |value: &&str| {
                value.eq_ignore_ascii_case("NULL") && self.info.null_by_default.contains(&source)
            };
            if values.iter().all(is_null) {
                rows.fresh.push(position);
            } else if values
                .iter()
                .all(|value| is_null(value) || is_constant(value, &table.columns[source]))
            {
                constant.push(position);
            }
        }
        if !constant.is_empty()
            && let Some(query) = self.naming(statement.sql.as_str(), RowSelection::Written)
        {
            let named = read_named(connection, statement, &query, table).await?;
            constant.retain(|position| !named.is_empty() && query.shown.contains(position));
            rows.given = constant;
            for row in named {
                rows.stored
                    .extend(row.exclusive.into_iter().chain(row.shared));
            }
        }
        Ok(())
    }

    /// The texts of all values that the statement gives a column, if it has them.
    fn values<'s>(&self, sql: &'s str, position: usize) -> Option<Vec<&'s str>> {
        let is_column =
            |name: &String| is_same_column(name, &self.info.table.columns[position].name);
        let Some(insert) = &self.write.insert else {
            let assignments = self.write.assigned.iter().zip(&self.write.values);
            let own = assignments.filter(|(name, _)| is_column(name));
            let values: Vec<&str> = own
                .map(|(_, value)| &sql[value.clause.span.clone()])
                .collect();
            return (values.len() == 1).then_some(values);
        };
        let columns = insert.columns.as_ref().unwrap_or(&self.info.visible);
        let default = self
            .info
            .null_by_default
            .contains(&position)
            .then_some("NULL");
        let Some(place) = columns.iter().position(is_column) else {
            return default.map(|value| vec![value]);
        };
        let cells = insert.rows.as_ref()?.iter().map(|row| row.get(place));
        let values = cells.map(|cell| cell.map(|cell| &sql[cell.span.clone()]));
        values
            .map(|value| {
                value
                    .filter(|text| !text.eq_ignore_ascii_case("DEFAULT"))
                    .or(default)
            })
            .collect()
    }

    /// The query for the keys that the statement gives in its text.
    fn naming(&self, sql: &str, which: RowSelection) -> Option<NamedImages> {
        let table = (&*self.info.table, &self.info.visible[..]);
        let is_small = self.write.expected.rows <= limits::MAX_NAMED_ROWS;
        is_small.then(|| named_images(sql, which, table, &[]))?
    }
}

fn text<'s>(statement: &'s Statement, clause: &Clause) -> &'s str {
    statement.sql.as_str()[clause.span.clone()].trim()
}

/// Whether [`named_images`] returns a value as the column stores it.
fn is_constant(value: &str, column: &Column) -> bool {
    match tokenize(value.strip_prefix('-').unwrap_or(value)).as_deref() {
        Ok([token]) if token.kind == TokenKind::Text => {
            value.starts_with('\'')
                || value.starts_with(['x', 'X']) && column.type_oid == Class::Bytes as u32
        }
        Ok([token]) => matches!(token.kind, TokenKind::Number | TokenKind::Parameter),
        _ => false,
    }
}
