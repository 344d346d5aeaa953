//! Locks and reads the rows of an UPDATE or DELETE, and fails where the statement's own search would.

use std::{collections::BTreeSet, sync::Arc};

use sqlx::MySqlConnection;

use super::{
    nested::{self, Outer},
    text::Text,
};
use crate::{
    at::{
        image::{RowImage, Value},
        mysql::NO_LIMIT,
        statement::WriteKind,
        table::Table,
    },
    error::Error,
    mariadb::{
        Statement,
        failure::is_caused_by_values,
        images,
        run::{key, read_by_key, row_error},
        server::Server,
        session::{self, Session},
    },
};

/// Right after a query, whether strict mode could reject a write with the same search.
pub(super) const MAY_REJECT: &str = "@@warning_count > 0 AND @@sql_mode LIKE '%STRICT%'";

/// How a statement uses views.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Views {
    None,
    Read,
    Written,
}

#[derive(Debug)]
enum Query {
    Select(String),
    Nested(String),
}

/// The user's statement, restricted to no rows. Only a write gets the errors of strict mode and of
/// `sql_safe_updates`.
#[derive(Debug)]
struct DryRun {
    sql: String,
    /// A form that looks at no values, if `sql` would repeat the effects of the search or go on beyond
    /// its LIMIT. It runs instead, unless the query has had warnings.
    without_values: Option<String>,
}

impl DryRun {
    /// `None` if the write itself repeats the search.
    fn of(text: &Text<'_>, server: Server) -> Option<Self> {
        let (write, has_limit) = (text.write, text.write.limit.is_some());
        if !write.search.is_repeatable() {
            return Some(Self {
                sql: text.filtered().to("FALSE"),
                without_values: (write.search.has_effects || has_limit)
                    .then(|| text.without_values()),
            });
        }
        // Despite a LIMIT, MariaDB's `sql_safe_updates` rejects a DELETE with a constant condition.
        // With the filter for the keys, the condition is no longer constant.
        (server == Server::MariaDb && write.kind == WriteKind::Delete && has_limit).then(|| Self {
            sql: text.without_values(),
            without_values: None,
        })
    }
}

#[derive(Debug)]
pub(super) struct SearchPlan {
    table: Arc<Table>,
    /// The table's primary key alone, if that is all the query returns.
    keys: Option<Table>,
    query: Query,
    dry_run: Option<DryRun>,
    /// The key columns that an UPDATE assigns, each with the output that holds its new value.
    new_keys: Vec<(usize, usize)>,
    /// The statement joins other tables, so the same row may be returned several times.
    joins: bool,
    kind: WriteKind,
    views: Views,
    server: Server,
}

/// The rows that a statement is about to write.
#[derive(Default)]
pub(super) struct Found {
    pub(super) before: Vec<RowImage>,
    /// The same rows with their new keys, if the statement assigns key columns.
    pub(super) moved: Vec<RowImage>,
    seen: BTreeSet<Vec<Value>>,
}

impl SearchPlan {
    pub(super) fn new(
        text: &Text<'_>,
        table: &Arc<Table>,
        server: Server,
        views: Views,
    ) -> Result<Self, Error> {
        let (write, search) = (text.write, text.write.search);
        let keys = (views == Views::Written || search.may_read_other_rows)
            .then(|| table.primary_key_only());
        let locking = text.locking(keys.as_ref().unwrap_or(table))?;
        Ok(Self {
            table: Arc::clone(table),
            keys,
            query: if search.may_read_other_rows {
                Query::Nested(nested::rows_as_text(&locking))
            } else {
                Query::Select(locking.sql(&locking.outputs, NO_LIMIT))
            },
            dry_run: DryRun::of(text, server),
            new_keys: locking.new_keys,
            joins: write.joins,
            kind: write.kind,
            views,
            server,
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        session: &Session,
    ) -> Result<Found, sqlx::Error> {
        let locked = self.lock(connection, statement, self.outer(session)).await;
        match &locked {
            Ok((_, may_reject)) => self.run_dry(connection, statement, *may_reject).await?,
            // The statement itself may fail for another reason first.
            Err(error) if is_caused_by_values(error) => {
                self.run_dry(connection, statement, false).await?
            }
            Err(_) => {}
        }
        let (mut found, _) = locked?;
        if self.keys.is_some() && !found.before.is_empty() {
            let table = &self.table;
            found
                .before
                .iter_mut()
                .chain(&mut found.moved)
                .for_each(|row| widen(table, row));
            let mut whole = read_by_key(connection, table, &found.before).await?;
            for row in &mut found.before {
                let missing =
                    || row_error(table, "it was locked, but not found by its primary key");
                *row = whole.remove(&key(table, row)).ok_or_else(missing)?;
            }
        }
        Ok(found)
    }

    async fn run_dry(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        may_reject: bool,
    ) -> Result<(), sqlx::Error> {
        let Some(DryRun {
            sql,
            without_values,
        }) = &self.dry_run
        else {
            return Ok(());
        };
        let sql = without_values
            .as_ref()
            .filter(|_| !may_reject)
            .unwrap_or(sql);
        let dry_run = statement.with_text(sql.clone(), statement.arguments());
        dry_run.run(connection, false, |_| Ok(())).await.map(drop)
    }

    /// Runs the query. Also returns whether its warnings call for a dry run with values.
    async fn lock(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        outer: Outer,
    ) -> Result<(Found, bool), sqlx::Error> {
        let (shown, mut found) = (self.keys.as_ref().unwrap_or(&self.table), Found::default());
        let may_reject = match &self.query {
            Query::Select(sql) => {
                let reading = statement.with_text(sql.clone(), statement.arguments());
                let read = reading.run(connection, false, |row| {
                    let image = images::image(row, 0, shown)?;
                    self.add(&mut found, image, |output| images::value(row, output))
                });
                read.await?;
                self.dry_run
                    .as_ref()
                    .is_some_and(|run| run.without_values.is_some())
                    && {
                        let ask = format!("SELECT 1 FROM DUAL WHERE {MAY_REJECT} LIMIT 1");
                        session::send(connection, ask).await?.is_some()
                    }
            }
            Query::Nested(query) => {
                let (rows, may_reject) = nested::lock(connection, statement, query, outer).await?;
                // A dry run may drop a row before it reaches the subqueries, but an INSERT evaluates
                // them in strict mode. MariaDB's DELETE ignores that mode.
                if may_reject && (self.server, self.kind) != (Server::MariaDb, WriteKind::Delete) {
                    nested::lock(connection, statement, query, Outer::Insert).await?;
                }
                // An outer join returns NULLs where it found no row of the table being changed.
                for row in rows.iter().filter(|row| row[0].is_some()) {
                    let values = row[..shown.columns.len()].to_vec();
                    self.add(&mut found, RowImage { values }, |output| {
                        Ok(row[output].clone())
                    })?;
                }
                false
            }
        };
        Ok((found, may_reject))
    }

    /// Neither choice ever locks less than the user's statement.
    fn outer(&self, session: &Session) -> Outer {
        // MySQL copies a view's rows in a statement that assigns a variable, as the INSERT does.
        // FOR UPDATE does not reach a copy, and above READ COMMITTED the copying locks all rows.
        let avoids_copy = self.server == Server::MySql
            && (self.views == Views::Written
                || self.views == Views::Read && !session.reads_committed);
        if self.kind == WriteKind::Update && !self.joins && !avoids_copy {
            Outer::Insert
        } else {
            Outer::Set
        }
    }

    fn add(
        &self,
        found: &mut Found,
        image: RowImage,
        output: impl Fn(usize) -> Result<Value, sqlx::Error>,
    ) -> Result<(), sqlx::Error> {
        if self.joins && !found.seen.insert(image.values.clone()) {
            return Ok(());
        }
        if !self.new_keys.is_empty() {
            let mut new = image.clone();
            for &(position, number) in &self.new_keys {
                new.values[position] = with_zerofill(&image.values[position], output(number)?);
            }
            found.moved.push(new);
        }
        found.before.push(image);
        Ok(())
    }
}

/// Moves the values of a primary key to their places in an image of the whole table.
fn widen(table: &Table, row: &mut RowImage) {
    let key = std::mem::replace(&mut row.values, vec![None; table.columns.len()]);
    for (&position, value) in table.key.iter().zip(key) {
        row.values[position] = value;
    }
}

/// Pads a new key value with zeros if the old one was padded (`ZEROFILL`), as it would be in a row
/// image.
fn with_zerofill(old: &Value, new: Value) -> Value {
    match (old, &new) {
        (Some(old), Some(digits))
            if old.len() > digits.len()
                && old.starts_with(b"0")
                && digits.iter().all(u8::is_ascii_digit) =>
        {
            let mut filled = vec![b'0'; old.len() - digits.len()];
            filled.extend_from_slice(digits);
            Some(filled.into())
        }
        _ => new,
    }
}
