//! Finds the rows of an UPDATE or DELETE whose search reads other rows.
//!
//! FOR UPDATE does not reach subqueries, views and stored functions, so in a SELECT they would read
//! the transaction's snapshot. InnoDB chooses their locks by the kind of the outermost statement. The
//! query therefore runs inside one that locks like the user's, and leaves its rows in a variable.
//!
//! | The user's statement | locks the rows that it reads | and so does |
//! |---|---|---|
//! | UPDATE of one table | from REPEATABLE READ up | INSERT … SELECT |
//! | DELETE, or UPDATE with joins | always | SET |

use sqlx::{MySqlConnection, Row as _};

use super::{search::MAY_REJECT, text::Locking};
use crate::{
    at::image::Value,
    error::Error,
    limits,
    mariadb::{Statement, images::unhex, session},
};

/// The statement in which the query runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outer {
    /// It inserts no row.
    Insert,
    Set,
}

/// An expression for the query's number of rows, a space, and the rows as JSON arrays of hex strings.
pub(super) fn rows_as_text(query: &Locking) -> String {
    let names: Vec<String> = (0..query.outputs.len())
        .map(|n| format!("accede_{n}"))
        .collect();
    let outputs = query.outputs.iter().zip(&names);
    let outputs: Vec<String> = outputs
        .map(|(output, name)| format!("HEX(CAST({output} AS BINARY)) AS {name}"))
        .collect();
    // A derived table keeps its ORDER BY only if it has a LIMIT.
    let too_many = format!("LIMIT {}", limits::MAX_ROWS_PER_BRANCH + 1);
    format!(
        "(SELECT CONCAT_WS(' ', COUNT(*), JSON_ARRAYAGG(JSON_ARRAY({}))) FROM ({}) AS accede_rows)",
        names.join(", "),
        query.sql(&outputs, &too_many),
    )
}

/// Locks and returns the rows of an expression from [`rows_as_text`]. Also returns whether the server
/// may [reject](MAY_REJECT) the user's statement.
pub(super) async fn lock(
    connection: &mut MySqlConnection,
    statement: &Statement,
    rows: &str,
    outer: Outer,
) -> Result<(Vec<Vec<Value>>, bool), sqlx::Error> {
    let (sql, may_reject) = match outer {
        // Strict mode applies to the INSERT itself, so the warnings that remain are harmless.
        Outer::Insert => (
            format!(
                "INSERT INTO undo_log (xid, branch_id, rollback_info, log_status, log_created) \
                 SELECT 0, 0, '', 0, NOW() FROM DUAL WHERE LENGTH(@accede_rows := {rows}) < 0"
            ),
            "FALSE",
        ),
        Outer::Set => (format!("SET @accede_rows = {rows}"), MAY_REJECT),
    };
    let length = limits::MAX_UNDO_BYTES;
    let sql = format!("/*M!SET STATEMENT group_concat_max_len = {length} FOR*/ {sql}");
    let locking = statement.with_text(sql, statement.arguments());
    locking.run(connection, false, |_| Ok(())).await?;
    let take = format!("SELECT @accede_rows, {may_reject} LIMIT 1; SET @accede_rows = NULL");
    let row = session::send(connection, take)
        .await?
        .ok_or(sqlx::Error::RowNotFound)?;
    let text: Option<&str> = row.try_get_unchecked(0)?;
    let rows = text.and_then(parse).ok_or_else(|| Error::TooLarge {
        what: "the statement's number of rows (whose keys must also fit max_allowed_packet)"
            .to_owned(),
        limit: limits::MAX_ROWS_PER_BRANCH,
    })?;
    Ok((rows, row.try_get_unchecked::<i64, _>(1)? != 0))
}

/// `None` if the rows are too many, or the server has cut the text.
fn parse(text: &str) -> Option<Vec<Vec<Value>>> {
    let (count, rows) = text.split_once(' ').unwrap_or((text, "[]"));
    let rows: Vec<Vec<Option<&str>>> = serde_json::from_str(rows).ok()?;
    if count.parse() != Ok(rows.len()) || rows.len() > limits::MAX_ROWS_PER_BRANCH {
        return None;
    }
    let value = |hex: Option<&str>| hex.map_or(Some(None), |hex| unhex(hex.as_bytes()).map(Some));
    rows.into_iter()
        .map(|row| row.into_iter().map(value).collect())
        .collect()
}
