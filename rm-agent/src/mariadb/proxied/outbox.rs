//! Lets a client publish with `INSERT INTO accede_outbox`. The new rows get the branch's XID, so
//! that they wait for the global decision.

use accede_proto::Xid;

use super::{
    super::{AtConnection, Statement, Step, plan::Plan},
    plan,
};
use crate::{
    at::{
        mysql::lexer::tokenize,
        token::{Token, TokenKind},
    },
    error::Error,
};

const TABLE: &str = "accede_outbox";

/// An INSERT into the outbox.
pub(super) struct Insert {
    /// The INSERT with the XID, and a query of its values. `None` if it has an unsupported form.
    parts: Option<(Statement, String)>,
}

/// Returns `None` unless the statement inserts into the outbox of the current database.
pub(super) fn read(statement: &Statement, xid: Xid) -> Option<Insert> {
    let sql = statement.sql.as_str();
    let tokens = sql.contains(TABLE).then(|| tokenize(sql).ok())??;
    let name = |token: &Token| sql[token.span.clone()].trim_matches('`');
    let [insert, into, table, rest @ ..] = &tokens[..] else {
        return None;
    };
    if !insert.is_word(sql, "INSERT") || !into.is_word(sql, "INTO") || name(table) != TABLE {
        return None;
    }
    let parts = with_xid(sql, rest, xid);
    let parts = parts.map(|(sql, query)| (statement.with_text(sql, statement.arguments()), query));
    Some(Insert { parts })
}

/// Adds the XID to `(columns) VALUES (row), …`, which is what `tokens` must be.
fn with_xid(sql: &str, tokens: &[Token], xid: Xid) -> Option<(String, String)> {
    let outer: Vec<&Token> = tokens.iter().filter(|token| token.depth == 0).collect();
    let [open, close, rows @ ..] = &outer[..] else {
        return None;
    };
    let is_reserved = |token: &Token| {
        let name = sql[token.span.clone()].trim_matches('`');
        ["xid", "branch_id"].contains(&&*name.to_ascii_lowercase())
    };
    let mut columns = tokens
        .iter()
        .take_while(|t| t.span.start < close.span.start);
    if !open.is_symbol('(') || columns.any(is_reserved) || rows.is_empty() {
        return None;
    }
    let mut insert = format!("{}, xid", &sql[..close.span.start]);
    let (mut values, mut copied) = (Vec::new(), close.span.start);
    for (number, row) in rows.chunks(3).enumerate() {
        let [before, open, close] = row else {
            return None;
        };
        let follows = match number {
            0 => before.is_word(sql, "VALUES"),
            _ => before.is_symbol(','),
        };
        if !follows || open.kind != TokenKind::Symbol('(') {
            return None;
        }
        values.push(&sql[open.span.end..close.span.start]);
        insert += &format!("{}, {}", &sql[copied..close.span.start], xid.as_u64());
        copied = close.span.start;
    }
    Some((insert + ")", format!("SELECT {}", values.join(", "))))
}

impl Insert {
    pub(super) async fn run(self, open: &mut AtConnection) -> Result<Vec<Step>, sqlx::Error> {
        let unsupported = || Error::Statement {
            part: format!("this form of INSERT into {TABLE} is not supported"),
            advice: format!("write INSERT INTO {TABLE} (topic, body) VALUES (…), without xid"),
        };
        let (statement, query) = self.parts.ok_or_else(unsupported)?;
        // The values must not call a function that writes.
        let values = plan(&open.pool, &query, statement.has_arguments()).await?;
        if !matches!(*values, Plan::Read) {
            return Err(unsupported().into());
        }
        open.before_message().await?;
        let watch = open.watch();
        let insert = statement.run(open.pooled.get(), true, |_| Ok(()));
        let steps = watch.over(insert).await;
        open.has_published |= steps.is_ok();
        open.after_message(steps, |error| error)
    }
}
