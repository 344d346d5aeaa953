//! Rewrites a statement so that it also returns row images.
//!
//! Each image is one column, `ROW(t.tableoid, t.*)`, in PostgreSQL's binary record format. The
//! record carries its own column types and always has the table's current columns, so a column that
//! was just added cannot be missed. A column that may be [left out](Table::left_out) is a record of
//! its own, or NULL if its value is large.

use std::fmt::Write as _;

use crate::{
    statement::{LockStrength, LockingRead, WriteKind, WriteStatement},
    table::{Table, quote, quote_qualified, text_form},
};

/// A statement that was rewritten to return row images in its last output columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewritten {
    pub sql: String,
    /// Whether there is a before image, in the last or second-to-last column.
    pub has_before: bool,
    /// Whether the last column is an after image.
    pub has_after: bool,
    /// Whether the before image is hex text that the function `captured` decodes, as for an upsert.
    /// An extra last column then holds the statement's start time.
    pub captured: bool,
}

/// An extra field of a row image. It says whether the session formats dates and intervals as text
/// that other sessions would read the same way.
const STYLE: &str = ", pg_catalog.current_setting('DateStyle') LIKE 'ISO%' \
                     AND pg_catalog.current_setting('IntervalStyle') LIKE 'postgres%'";

/// Returns the SQL expression that yields the image of the row `reference` as one output column.
pub fn image(table: &Table, reference: &str) -> String {
    image_of(table, reference, &format!("{reference}.tableoid"))
}

/// Like `image`, for a row that may exist only in a query. `home` is the oid of the table that
/// holds, or would hold, the row.
pub fn image_of(table: &Table, reference: &str, home: &str) -> String {
    image_if(table, reference, home, "true")
}

/// Like `image_of`, but values are only left out if the SQL condition `may_leave_out` holds.
fn image_if(table: &Table, reference: &str, home: &str, may_leave_out: &str) -> String {
    let mut sql = format!(
        "ROW({home}, {}",
        columns_of(table, reference, may_leave_out)
    );
    for column in table.columns.iter().filter(|c| c.as_text) {
        let name = format!("{reference}.{}", quote(&column.name));
        let _ = write!(sql, ", {}", text_form(&name, column.type_oid));
    }
    for computed in &table.computed {
        // The subquery makes the expression's names refer to this row's columns, whatever else the
        // statement has in scope.
        let _ = write!(
            sql,
            ", (SELECT {} FROM (SELECT {reference}.*) AS accede_row)",
            computed.expression
        );
    }
    if table.has_texts() {
        sql.push_str(STYLE);
    }
    sql.push(')');
    if table.left_out.is_empty() {
        return sql;
    }
    // Positions, unlike names, cause no error if a column has just been dropped or renamed.
    let count = table.columns.len();
    let padding = ", NULL::pg_catalog.void".repeat((count + 1).min(MAX_OUTPUTS - count));
    let names = Vec::from_iter((0..=count).map(|position| format!("accede_c{position}")));
    format!(
        "(SELECT {sql} FROM (SELECT {reference}.*{padding}) AS accede_columns({}))",
        names.join(", ")
    )
}

/// The stored size in bytes up to which a value is read in any case.
const LARGE_VALUE: usize = 1_024;

/// PostgreSQL's limit on the columns of a query.
const MAX_OUTPUTS: usize = 1_664;

/// The fields of an image that stand for the table's columns.
fn columns_of(table: &Table, reference: &str, may_leave_out: &str) -> String {
    if table.left_out.is_empty() {
        return format!("{reference}.*");
    }
    let count = table.columns.len();
    let field = |position| {
        let name = format!("accede_c{position}");
        if position == count {
            format!("pg_catalog.pg_typeof({name})")
        } else if table.left_out.contains(&position) {
            format!(
                "CASE WHEN pg_catalog.pg_column_size({name}) > {LARGE_VALUE} AND {may_leave_out} \
                 THEN NULL ELSE pg_catalog.record_send(ROW({name})) END"
            )
        } else {
            name
        }
    };
    Vec::from_iter((0..=count).map(field)).join(", ")
}

/// Rewrites a write so that it returns its rows' images after the user's own list.
pub fn rewrite(sql: &str, statement: &WriteStatement, table: &Table) -> Rewritten {
    match statement.kind {
        WriteKind::Update => rewrite_update(sql, statement, table),
        WriteKind::Insert if statement.updates_on_conflict => rewrite_upsert(sql, statement, table),
        WriteKind::Insert | WriteKind::Delete => {
            let inserted = statement.kind == WriteKind::Insert;
            let alias = if inserted {
                "accede_after"
            } else {
                "accede_before"
            };
            let mut text = sql[statement.body.clone()].to_owned();
            text.push_str("\nRETURNING ");
            if let Some(list) = &statement.returning {
                text.push_str(&sql[list.clone()]);
                text.push_str("\n, ");
            }
            let _ = write!(text, "{} AS {alias}", image(table, &statement.reference));
            Rewritten {
                sql: text,
                has_before: !inserted,
                has_after: inserted,
                captured: false,
            }
        }
    }
}

/// The name of a transaction-local setting. An upsert saves a row's before image in it while
/// evaluating the condition of DO UPDATE, and reads it back in RETURNING.
const CAPTURED: &str = "'accede.before'";

/// Likewise, the setting for the key of that row.
const MET: &str = "'accede.met'";

/// Rewrites an upsert, whose RETURNING shows only the new row. The condition of DO UPDATE sees the
/// old row, locked and in the version that is about to be updated, so it saves the image in a
/// setting, and RETURNING reads it for the same row. The statement's timestamp is prefixed to tell
/// the image from a stale one.
fn rewrite_upsert(sql: &str, statement: &WriteStatement, table: &Table) -> Rewritten {
    let reference = &statement.reference;
    let before = image(table, reference);
    let mut text = sql[statement.body.clone()].to_owned();
    let mut capture = format!(
        "pg_catalog.set_config({CAPTURED}, pg_catalog.concat(pg_catalog.statement_timestamp(), \
         '=', pg_catalog.encode(pg_catalog.record_send({before}), 'hex')), true) IS NOT NULL"
    );
    // A new row is recorded whole. Only the key tells it from one whose update a trigger has suppressed.
    let key = Vec::from_iter(key_of(table).map(|column| format!("{reference}.{column}")));
    let row = format!(
        "pg_catalog.concat(pg_catalog.statement_timestamp(), ROW({}))",
        key.join(", ")
    );
    let is_updated = format!("pg_catalog.current_setting({MET}, true) = {row}");
    if !table.left_out.is_empty() {
        let _ = write!(
            capture,
            " AND pg_catalog.set_config({MET}, {row}, true) IS NOT NULL"
        );
    }
    let after = image_if(
        table,
        reference,
        &format!("{reference}.tableoid"),
        &is_updated,
    );
    let _ = match &statement.condition {
        Some(condition) => writeln!(
            text,
            "\nWHERE CASE WHEN ({}\n) THEN {capture} ELSE false END",
            &sql[condition.clone()]
        ),
        None => writeln!(text, "\nWHERE {capture}"),
    };
    text.push_str("RETURNING ");
    if let Some(list) = &statement.returning {
        text.push_str(&sql[list.clone()]);
        text.push_str("\n, ");
    }
    let _ = write!(
        text,
        "pg_catalog.current_setting({CAPTURED}, true) AS accede_before, {after} AS accede_after, \
         pg_catalog.set_config({CAPTURED}, pg_catalog.statement_timestamp()::text, true) \
         AS accede_began"
    );
    Rewritten {
        sql: text,
        has_before: true,
        has_after: true,
        captured: true,
    }
}

/// Decodes the before image that an upsert, which started at `began`, saved in a setting for this
/// row. Returns `None` if the row was inserted.
pub fn captured(setting: Option<&str>, began: &str) -> Option<Vec<u8>> {
    hex::decode(setting?.strip_prefix(began)?.strip_prefix('=')?).ok()
}

/// Rewrites an UPDATE so that a subquery in FROM first locks the rows in key order and reads their
/// images. Without the lock, READ COMMITTED would pair an old before image with a newer row. The
/// subquery's columns have reserved names, so the user's unqualified names stay unambiguous.
fn rewrite_update(sql: &str, statement: &WriteStatement, table: &Table) -> Rewritten {
    let reference = &statement.reference;
    let from = statement.from.clone().map(|from| &sql[from]);
    let condition = statement.condition.clone().map(|condition| &sql[condition]);
    let mut text = sql[statement.prefix.clone()].to_owned();
    let _ = write!(
        text,
        "UPDATE{}\nSET{}\nFROM ",
        &sql[statement.head.clone()],
        &sql[statement.body.clone()],
    );
    if let Some(from) = from {
        let _ = write!(text, "{from}\n, ");
    }
    text.push('(');
    let keys = key_of(table).enumerate();
    let keys = keys.map(|(index, column)| format!(", {reference}.{column} AS accede_k{index}"));
    let keys: String = keys.collect();
    push_locking_read(&mut text, (sql, statement), table, &keys);
    let joined: Vec<String> = key_of(table)
        .enumerate()
        .map(|(index, column)| format!("{reference}.{column} = accede_b.accede_k{index}"))
        .collect();
    let _ = writeln!(text, ") AS accede_b WHERE {}", joined.join(" AND "));
    if let (Some(_), Some(condition)) = (from, condition) {
        let _ = writeln!(text, "AND ({condition}\n)");
    }
    text.push_str("RETURNING ");
    push_returning(&mut text, sql, statement);
    let _ = write!(
        text,
        "accede_b.accede_before, {} AS accede_after",
        image(table, reference)
    );
    Rewritten {
        sql: text,
        has_before: true,
        has_after: true,
        captured: false,
    }
}

/// A DELETE in two steps, lock and delete, between which the referencing rows are read.
#[derive(Debug)]
pub struct TwoStepDelete {
    /// The query that locks the rows to delete. It returns the image, `tableoid` and `ctid` of
    /// each.
    pub lock: String,
    before_rows: String,
    reference: String,
    returning: String,
}

impl TwoStepDelete {
    pub fn new(sql: &str, statement: &WriteStatement, table: &Table) -> Self {
        let reference = &statement.reference;
        let prefix = &sql[statement.prefix.clone()];
        let mut lock = prefix.to_owned();
        let place = format!(", {reference}.tableoid::int8, {reference}.ctid::text");
        push_locking_read(&mut lock, (sql, statement), table, &place);
        // The DELETE picks the locked rows by `ctid`, because its condition might select different
        // rows the second time. The condition is kept only to join the tables of USING.
        let before_rows = match (&statement.from, &statement.condition) {
            (Some(from), Some(condition)) => {
                format!(
                    "{}WHERE ({}\n) AND",
                    &sql[..from.end],
                    &sql[condition.clone()]
                )
            }
            (Some(from), None) => format!("{}\nWHERE", &sql[..from.end]),
            (None, _) => format!("{}\nWHERE", &sql[..statement.head.end]),
        };
        let returning = statement.returning.clone();
        Self {
            lock,
            before_rows,
            reference: reference.clone(),
            returning: returning.map_or_else(String::new, |r| format!("RETURNING {}", &sql[r])),
        }
    }

    /// Returns the DELETE for the locked rows. It takes the arrays of their `tableoid` and `ctid`
    /// as two parameters after the user's `parameters`.
    pub fn delete(&self, parameters: usize) -> String {
        let Self {
            before_rows,
            reference,
            returning,
            ..
        } = self;
        let tables = format!("${}::int8[]::oid[]", parameters + 1);
        let places = format!("${}::text[]::tid[]", parameters + 2);
        format!(
            "{before_rows} ({reference}.tableoid, {reference}.ctid) IN \
             (SELECT * FROM ROWS FROM (pg_catalog.unnest({tables}), pg_catalog.unnest({places})) \
             AS accede_locked)\n{returning}"
        )
    }
}

/// The quoted columns of the table's primary key.
fn key_of(table: &Table) -> impl Iterator<Item = String> {
    let key = table.key.iter();
    key.map(|&column| quote(&table.columns[column].name))
}

/// The query that locks the rows of an UPDATE or a DELETE, and reads their images and `outputs`.
fn push_locking_read(
    text: &mut String,
    (sql, statement): (&str, &WriteStatement),
    table: &Table,
    outputs: &str,
) {
    let reference = &statement.reference;
    let from = statement.from.clone().map(|from| &sql[from]);
    let condition = statement.condition.clone().map(|condition| &sql[condition]);
    let image = image(table, reference);
    let _ = write!(text, "SELECT {image} AS accede_before{outputs}");
    // Qualify the table, so that a WITH query cannot shadow it.
    let _ = write!(
        text,
        "\nFROM {}",
        quote_qualified(&table.schema, &table.name)
    );
    if statement.aliased {
        let _ = write!(text, " AS {reference}");
    }
    if let Some(from) = from {
        let _ = write!(text, ", {from}");
    }
    text.push('\n');
    if let Some(condition) = condition {
        let _ = writeln!(text, "WHERE{condition}");
    }
    let order: Vec<String> = key_of(table)
        .map(|column| format!("{reference}.{column}"))
        .collect();
    // Only the values show whether an UPDATE changes a key: ORMs assign one the value that it has.
    // So the UPDATE itself upgrades the lock if it needs to.
    let strength = match statement.kind {
        WriteKind::Delete => LockStrength::Update.sql(),
        _ => LockStrength::NoKeyUpdate.sql(),
    };
    let _ = write!(
        text,
        "ORDER BY {} {strength} OF {reference}",
        order.join(", ")
    );
}

/// Appends the user's RETURNING list, if any. Wildcards are qualified with their sources, because
/// they would otherwise include the subquery's columns.
fn push_returning(text: &mut String, sql: &str, statement: &WriteStatement) {
    let Some(list) = &statement.returning else {
        return;
    };
    let everything: Vec<String> = statement
        .wildcard_sources
        .iter()
        .map(|source| format!("{source}.*"))
        .collect();
    let everything = everything.join(", ");
    let mut from = list.start;
    for &wildcard in &statement.wildcards {
        text.push_str(&sql[from..wildcard]);
        text.push_str(&everything);
        from = wildcard + 1;
    }
    text.push_str(&sql[from..list.end]);
    text.push_str("\n, ");
}

/// Rewrites a locking SELECT so that it returns the locked rows' images after
/// the user's own list, in the order of the tables.
pub fn rewrite_locking(sql: &str, read: &LockingRead, tables: &[&Table]) -> String {
    let mut text = sql[..read.select_list_end].to_owned();
    // PostgreSQL allows an empty list, as in `SELECT FROM t FOR UPDATE`.
    let mut words = text.split_ascii_whitespace().rev();
    let mut is_next = |word: &str| words.next().is_some_and(|it| it.eq_ignore_ascii_case(word));
    let is_empty = is_next("select") && !is_next("as");
    text.push('\n');
    for (index, (locked, table)) in read.tables.iter().zip(tables).enumerate() {
        let image = image(table, &locked.reference);
        let comma = if is_empty && index == 0 { "" } else { ", " };
        let _ = write!(text, "{comma}{image} AS accede_lock{index}");
    }
    text.push('\n');
    text.push_str(&sql[read.select_list_end..read.end]);
    text
}

#[cfg(test)]
mod tests;
