//! Lets a client publish with `INSERT INTO accede_outbox`. The new rows get the branch's XID, so
//! that they wait for the global decision. Under an XID and in `local`, they also keep the
//! [order of their commits](crate::engine::tables::messages::published).

use accede_proto::Xid;
use sqlx::MySql;

use super::{
    super::{AtConnection, Statement, Step, plan::Plan},
    Loan, plan,
};
use crate::{
    at::{
        mysql::lexer::tokenize,
        token::{Token, TokenKind},
    },
    engine::tables::messages::published::Published,
    error::Error,
};

const TABLE: &str = "accede_outbox";

/// An INSERT into the outbox.
pub(super) struct Insert {
    /// The INSERT with the XID, and a query of its values. `None` if it has an unsupported form.
    parts: Option<(Statement, String)>,
    has_consecutive_ids: bool,
}

/// The tokens behind the table's name, if the statement inserts into the outbox of the current database.
fn insert_tokens(sql: &str) -> Option<Vec<Token>> {
    let mut tokens = sql.contains(TABLE).then(|| tokenize(sql).ok())??;
    let rest = tokens.split_off(tokens.len().min(3));
    let [insert, into, table] = &tokens[..] else {
        return None;
    };
    let is_outbox = sql[table.span.clone()].trim_matches('`') == TABLE;
    (insert.is_word(sql, "INSERT") && into.is_word(sql, "INTO") && is_outbox).then_some(rest)
}

/// Whether an INSERT lists its rows, and leaves their ids to the server.
fn has_consecutive_ids(sql: &str, tokens: &[Token]) -> bool {
    let mut columns = tokens.iter().take_while(|token| !token.is_symbol(')'));
    let is_id = |token: &Token| {
        sql[token.span.clone()]
            .trim_matches('`')
            .eq_ignore_ascii_case("id")
    };
    !columns.any(is_id) && with_xid(sql, tokens, 0).is_some()
}

/// Returns `None` unless the statement inserts into the outbox of the current database.
pub(super) fn read(statement: &Statement, xid: Xid) -> Option<Insert> {
    let sql = statement.sql.as_str();
    let tokens = insert_tokens(sql)?;
    let parts = with_xid(sql, &tokens, xid.as_u64());
    Some(Insert {
        parts: parts.map(|(sql, query)| (statement.with_text(sql, statement.arguments()), query)),
        has_consecutive_ids: has_consecutive_ids(sql, &tokens),
    })
}

/// Adds the XID to `(columns) VALUES (row), …`, which is what `tokens` must be.
fn with_xid(sql: &str, tokens: &[Token], xid: u64) -> Option<(String, String)> {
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
        insert += &format!("{}, {xid}", &sql[copied..close.span.start]);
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
        if !self.has_consecutive_ids {
            open.published.note_statement(statement.sql.as_str());
        }
        let watch = open.watch();
        let insert = statement.run(open.pooled.get(), true, |_| Ok(()));
        let steps = watch.over(insert).await;
        open.has_published |= steps.is_ok();
        if self.has_consecutive_ids {
            for done in steps
                .iter()
                .flatten()
                .filter_map(|step| step.as_ref().left())
            {
                open.published.note::<MySql>(done);
            }
        }
        open.after_message(steps, |error| error)
    }
}

impl Loan {
    /// Follows a write or a locking read in an open transaction under `local`. `inserted` has the first id and
    /// the number of rows, if the statement was relayed and has reported them.
    pub fn note_ordinary(&mut self, sql: &str, inserted: Option<(u64, u64)>) {
        let is_message = || insert_tokens(sql).is_some_and(|it| has_consecutive_ids(sql, &it));
        match inserted.filter(|_| is_message()) {
            Some((first_id, count)) => self.published.note_rows(first_id, count),
            None => self.published.note_statement(sql),
        }
    }

    /// Whether that transaction has published anything.
    #[must_use]
    pub fn has_messages(&self) -> bool {
        !self.published.is_empty()
    }

    /// Follows its end, which may have been an implicit commit.
    pub fn forget_messages(&mut self) {
        self.published = Published::default();
    }

    /// Whether [`renumber_messages`](Self::renumber_messages) must precede the commit of that transaction.
    #[must_use]
    pub fn has_early_messages(&self) -> bool {
        self.published.needs_new_ids()
    }

    /// Puts its messages behind those that other transactions have published since.
    ///
    /// # Errors
    /// The server's. The caller must roll back.
    pub async fn renumber_messages(&mut self) -> Result<(), sqlx::Error> {
        self.published.renumber::<MySql>(self.pooled.get()).await
    }
}
