//! Runs UPDATE and DELETE in a branch.
//!
//! The rows are locked and read, then exactly those rows are changed and read again. The statement
//! therefore cannot touch a row that has no image, whatever other transactions commit meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use sqlx::{Either, MySql, MySqlConnection};

use super::{
    Statement, Step,
    cascade::lock_cascade,
    images,
    keys::{MAX_PARAMETERS, RowKeys},
    missed::Misses,
    plan::{consume_parameters, refuse},
    run::{Progress, key, read_by_key, row_error},
    undone::Dependence,
    view::{SimpleView, whole_rows},
};
use crate::{
    at::{
        cascade::Cascade,
        image::{RowImage, Value},
        mysql::{
            NO_LIMIT, quote_qualified,
            statement::{Clause, Write},
            types::Class,
        },
        statement::WriteKind,
        table::Table,
        undo::Changes,
    },
    error::Error,
    store::transaction::cascade,
};

/// The plan for an UPDATE or DELETE.
#[derive(Debug)]
pub(in crate::store) struct ChangePlan {
    kind: WriteKind,
    pub(super) table: Arc<Table>,
    /// The view that the statement names, if it does not name the table.
    pub(super) view: Option<Arc<SimpleView>>,
    /// What `locking_sql` returns: the table's rows, or only their keys from the view.
    locked: Arc<Table>,
    /// The query that locks and reads the rows. It takes all the user's parameters.
    locking_sql: String,
    /// The key columns that an UPDATE assigns, each with the output column that holds its new
    /// value.
    new_keys: Vec<(usize, usize)>,
    /// The text of the user's statement before and after the place where the agent inserts a
    /// condition on the locked rows' keys.
    before_keys: String,
    after_keys: String,
    /// The statement joins other tables, so the same row may be returned several times.
    joins: bool,
    /// How the statement refers to the table, if it joins other tables.
    reference: Option<String>,
    /// Whether the user's statement returns rows.
    returns: bool,
    /// Set if the statement only adds to escrow columns, provided these parameter pairs are equal.
    adds_only: Option<Vec<(usize, usize)>>,
    /// How many parameters the user's statement has.
    parameters: usize,
    pub(super) misses: Misses,
    pub(super) dependence: Dependence,
    /// The foreign key cascade that a DELETE triggers.
    cascade: Option<Cascade>,
}

impl ChangePlan {
    pub(super) fn new(
        sql: &str,
        write: &Write,
        table: &Arc<Table>,
        view: Option<Arc<SimpleView>>,
        cascade: Option<Cascade>,
    ) -> Result<Self, Error> {
        if write.joins && write.returning.is_some() {
            return Err(refuse(
                "it combines RETURNING with a join",
                "remove RETURNING",
            ));
        }
        let text = Text { sql, write };
        let locked = view
            .as_ref()
            .map_or_else(|| Arc::clone(table), |view| view.keys(table));
        let (locking_sql, new_keys) = text.locking(&locked)?;
        let (before_keys, after_keys) = text.restricted_to_keys(&locked);
        let keeps_joins = write.joins && write.kind == WriteKind::Update;
        Ok(Self {
            kind: write.kind,
            table: Arc::clone(table),
            view,
            locked,
            locking_sql,
            new_keys,
            before_keys,
            after_keys,
            joins: write.joins,
            reference: keeps_joins.then(|| write.reference.clone()),
            returns: write.returning.is_some(),
            adds_only: adds_only(write, table),
            parameters: write.parameters,
            misses: Misses::new(write.expected),
            dependence: Dependence::of(sql, write),
            cascade,
        })
    }

    /// The user's statement, restricted to these rows.
    fn restricted(
        &self,
        statement: &Statement,
        rows: &[RowImage],
    ) -> Result<Statement, sqlx::Error> {
        let (keys, reference) = (RowKeys::of(&self.table, rows), self.reference.as_deref());
        let mut arguments = statement.arguments();
        let condition = if statement.has_arguments() {
            let parameters = sqlx::Arguments::len(&arguments) + keys.parameters();
            if parameters > MAX_PARAMETERS {
                return Err(Error::TooLarge {
                    what: format!("the statement's number of keys and parameters ({parameters})"),
                    limit: MAX_PARAMETERS,
                }
                .into());
            }
            keys.bind(&mut arguments)?;
            keys.condition(reference)
        } else {
            keys.literal_condition(reference)
        };
        let sql = format!("{}{condition}{}", self.before_keys, self.after_keys);
        Ok(statement.with_text(sql, arguments))
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        changes: &mut Changes,
        progress: &mut Progress,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let table = &self.table;
        let reading = statement.with_text(self.locking_sql.clone(), statement.arguments());
        let (mut before, moved) = self.lock(connection, reading).await?;
        if self.view.is_some() && !before.is_empty() {
            before = whole_rows(connection, table, before).await?;
        }
        for row in &before {
            progress.found.add(table, Some(row));
        }
        let writing = self.restricted(statement, &before)?;
        let affected = lock_cascade(connection, self.cascade.as_ref(), &before).await?;
        let steps = writing.run(connection, true, |_| Ok(())).await?;
        progress.wrote = true;
        if let Some(affected) = affected {
            cascade::record::<MySql>(connection, affected, changes).await?;
            return Ok(steps);
        }
        match self.kind {
            WriteKind::Delete => self.deleted(&steps, before, changes)?,
            _ if before.is_empty() => {}
            _ => {
                let moved = if moved.is_empty() { &before } else { &moved };
                let (mut after, adds_only) = self.read(connection, statement, moved).await?;
                let moved: Vec<_> = moved.iter().map(|row| key(table, row)).collect();
                for (row, moved) in before.into_iter().zip(&moved) {
                    let new = after.remove(moved).ok_or_else(|| {
                        row_error(
                            table,
                            "it was not found by its primary key after the update; assign key \
                             values that need no conversion",
                        )
                    })?;
                    changes.record(table, Some(row), Some(new), adds_only)?;
                }
            }
        }
        Ok(steps)
    }

    /// Reads the updated rows, and returns whether the statement only added to escrow columns.
    async fn read(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        rows: &[RowImage],
    ) -> Result<(BTreeMap<Vec<Value>, RowImage>, bool), sqlx::Error> {
        let table = &self.table;
        let equal = match &self.adds_only {
            Some(equal) if !equal.is_empty() => equal,
            adds_only => {
                let found = read_by_key(connection, table, rows).await?;
                return Ok((found, adds_only.is_some()));
            }
        };
        // The agent cannot read the values of bound parameters, so the query returns those that
        // must be equal for an escrow update.
        let shown = |number: usize| {
            equal
                .iter()
                .any(|pair| pair.0 == number || pair.1 == number)
        };
        let mut outputs: Vec<String> = Vec::new();
        let mut places = BTreeMap::new();
        for number in 1..=self.parameters {
            if shown(number) {
                places.insert(number, outputs.len());
                outputs.push("CAST(? AS BINARY)".to_owned());
            } else {
                outputs.extend(skip_parameters(1));
            }
        }
        let first = outputs.len();
        outputs.extend(images::outputs(table));
        let keys = RowKeys::of(table, rows);
        let mut arguments = statement.arguments();
        keys.bind(&mut arguments)?;
        let sql = format!(
            "SELECT {} FROM {} WHERE {} {NO_LIMIT} FOR UPDATE",
            outputs.join(", "),
            quote_qualified(&table.schema, &table.name),
            keys.condition(None),
        );
        let (mut found, mut adds_only) = (BTreeMap::new(), true);
        let reading = statement.with_text(sql, arguments);
        reading
            .run(connection, false, |row| {
                for (one, other) in equal {
                    let [one, other] =
                        [one, other].map(|number| images::value(row, places[number]));
                    adds_only &= one? == other?;
                }
                let image = images::image(row, first, table)?;
                found.insert(key(table, &image), image);
                Ok(())
            })
            .await?;
        Ok((found, adds_only))
    }

    /// Locks and reads each row once. Returns the current rows and, if the statement assigns key
    /// columns, the same rows with their new keys.
    async fn lock(
        &self,
        connection: &mut MySqlConnection,
        reading: Statement,
    ) -> Result<(Vec<RowImage>, Vec<RowImage>), sqlx::Error> {
        let table = &self.locked;
        let mut found: BTreeSet<Vec<Value>> = BTreeSet::new();
        let (mut before, mut moved) = (Vec::new(), Vec::new());
        reading
            .run(connection, false, |row| {
                let image = images::image_or_none(row, 0, table)?;
                // An outer join returns NULLs where it found no row of the table being changed.
                let Some(image) = image else { return Ok(()) };
                if self.joins && !found.insert(key(table, &image)) {
                    return Ok(());
                }
                if !self.new_keys.is_empty() {
                    let mut new = image.clone();
                    for &(position, output) in &self.new_keys {
                        let value = images::value(row, output)?;
                        new.values[position] = with_zerofill(&image.values[position], value);
                    }
                    moved.push(new);
                }
                before.push(image);
                Ok(())
            })
            .await?;
        Ok((before, moved))
    }

    fn deleted(
        &self,
        steps: &[Step],
        before: Vec<RowImage>,
        changes: &mut Changes,
    ) -> Result<(), sqlx::Error> {
        let table = &self.table;
        let deleted = steps.iter().map(|step| match step {
            Either::Left(done) if !self.returns => done.rows_affected(),
            Either::Left(_) => 0,
            Either::Right(_) => 1,
        });
        if deleted.sum::<u64>() != before.len() as u64 {
            return Err(row_error(
                table,
                "the number of deleted rows differs from the number of locked rows",
            ));
        }
        for row in before {
            changes.record(table, Some(row), None, false)?;
        }
        Ok(())
    }
}

/// The user's statement, from which the agent's statements are built.
struct Text<'a> {
    sql: &'a str,
    write: &'a Write,
}

impl Text<'_> {
    /// The text of a clause, with a newline so that a trailing comment cannot swallow what follows.
    fn of(&self, clause: &Clause) -> String {
        format!("{}\n", self.sql[clause.span.clone()].trim())
    }

    /// Builds the query that locks and reads the rows. Also returns the key columns that get new
    /// values, each with the output column that holds the value.
    fn locking(&self, table: &Table) -> Result<(String, Vec<(usize, usize)>), Error> {
        let write = self.write;
        let reference = write.joins.then_some(write.reference.as_str());
        let mut outputs = images::outputs_as(table, reference);
        let mut conditions = Vec::new();
        let mut new_keys = Vec::new();
        let mut left = write.head.parameters;
        if write.joins {
            // The parameters of the joined tables come first, then those of SET, which this query
            // does not use.
            left = left.saturating_sub(write.target.parameters);
            conditions.extend(skip_parameters(left));
        } else {
            for (number, value) in write.values.iter().enumerate() {
                match assigned_key(write, table, number) {
                    Some(position) => {
                        let text = self.of(&value.clause);
                        new_keys.push((position, outputs.len()));
                        outputs.push(new_value(table, position, write, number, &text)?);
                    }
                    None => outputs.extend(skip_parameters(value.clause.parameters)),
                }
                left = left.saturating_sub(value.clause.parameters);
            }
            outputs.extend(skip_parameters(left));
        }
        let (outputs, target) = (outputs.join(", "), self.of(&write.target));
        let mut sql = format!("SELECT {outputs} FROM {target}");
        if let Some(condition) = &write.condition {
            conditions.push(format!("({})", self.of(condition)));
        }
        if !conditions.is_empty() {
            sql += &format!(" WHERE {}", conditions.join(" AND "));
        }
        if let Some(order) = &write.order {
            if order.parameters > 0 {
                return Err(refuse(
                    "its ORDER BY has a parameter",
                    "order by columns and constants only",
                ));
            }
            sql += &format!(" ORDER BY {}", self.of(order));
        }
        sql += &match &write.limit {
            Some(limit) => format!(" LIMIT {} FOR UPDATE", self.of(limit)),
            None => format!(" {NO_LIMIT} FOR UPDATE"),
        };
        Ok((sql, new_keys))
    }

    /// Builds the text before and after the condition that restricts the user's statement to the
    /// locked rows.
    fn restricted_to_keys(&self, table: &Table) -> (String, String) {
        let write = self.write;
        if write.joins && write.kind == WriteKind::Delete {
            // The rows are already known, so the joined tables need not be read again.
            let mut conditions: Vec<String> = skip_parameters(write.parameters).collect();
            conditions.push(String::new());
            let name = quote_qualified(&table.schema, &table.name);
            let conditions = conditions.join(" AND ");
            return (
                format!("DELETE FROM {name} WHERE {conditions}"),
                String::new(),
            );
        }
        let mut conditions = Vec::new();
        match &write.condition {
            // Keep the user's WHERE condition, because it says which rows of the other tables join
            // each row.
            Some(condition) if write.joins => {
                conditions.push(format!("({})", self.of(condition)));
            }
            // Drop the user's WHERE condition: it matched the locked rows, but might match other
            // rows if evaluated again.
            Some(condition) => conditions.extend(skip_parameters(condition.parameters)),
            None => {}
        }
        let mut after_keys = String::new();
        if let Some(order) = &write.order {
            after_keys += &format!(" ORDER BY {}", self.of(order));
        }
        if let Some(limit) = &write.limit {
            // Drop the LIMIT: the locking query has already applied it.
            conditions.extend(skip_parameters(limit.parameters));
        }
        if let Some(returning) = &write.returning {
            after_keys += &format!(" RETURNING {}", self.sql[returning.clone()].trim());
        }
        conditions.push(String::new());
        let head = self.of(&write.head);
        (
            format!("{head} WHERE {}", conditions.join(" AND ")),
            after_keys,
        )
    }
}

fn skip_parameters(parameters: usize) -> impl Iterator<Item = String> {
    consume_parameters(parameters)
        .into_iter()
        .map(str::to_owned)
}

fn adds_only(write: &Write, table: &Table) -> Option<Vec<(usize, usize)>> {
    let in_escrow = |name: &String| {
        let mut columns = table.columns.iter();
        columns.any(|column| column.escrow.is_some() && column.name.to_lowercase() == *name)
    };
    let deltas = &write.deltas;
    (!deltas.columns.is_empty() && deltas.columns.iter().all(in_escrow))
        .then(|| deltas.equal.clone())
}

/// The key column that assignment `number` sets, if it sets one.
fn assigned_key(write: &Write, table: &Table, number: usize) -> Option<usize> {
    let name = write.assigned.get(number)?;
    let mut key = table.key.iter().copied();
    key.find(|&position| table.columns[position].name.eq_ignore_ascii_case(name))
}

/// The expression that computes a key column's new value, in the format of row images.
fn new_value(
    table: &Table,
    position: usize,
    write: &Write,
    number: usize,
    text: &str,
) -> Result<String, Error> {
    let column = &table.columns[position];
    let refused = |what: &str| {
        Err(refuse(
            format!(
                "the UPDATE assigns the primary key column {} {what}",
                column.name
            ),
            "DELETE the row and INSERT it again",
        ))
    };
    let Some(names) = &write.values[number].names else {
        return refused("a value that is not made of column names, constants and operators only");
    };
    // An assignment in SET sees the results of earlier assignments. The locking query, which
    // computes the new key, does not.
    let earlier = write.assigned[..number]
        .iter()
        .map(|name| name.to_lowercase());
    if earlier.into_iter().any(|name| names.contains(&name)) {
        return refused("a value that depends on a column assigned earlier in the statement");
    }
    let twice = (0..number).any(|other| assigned_key(write, table, other) == Some(position));
    if twice {
        return refused("twice");
    }
    let charset = column.type_name.split('|').nth(1).unwrap_or("utf8mb4");
    match Class::from_number(column.type_oid) {
        Some(Class::Text) => Ok(format!("CAST(CONVERT(({text}) USING {charset}) AS BINARY)")),
        Some(Class::Decimal) => {
            let cast = Class::Decimal.comparison(&column.type_name);
            let cast = cast.replacen('?', &format!("({text})"), 1);
            Ok(format!("CAST({cast} AS BINARY)"))
        }
        Some(Class::Literal) => Ok(format!("CAST(({text}) AS CHAR)")),
        Some(Class::Signed | Class::Unsigned | Class::Temporal | Class::Bytes) => {
            Ok(format!("CAST(({text}) AS BINARY)"))
        }
        Some(Class::Number | Class::Float | Class::Weight | Class::Json) | None => {
            refused("a value of a type that does not compare exactly")
        }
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
