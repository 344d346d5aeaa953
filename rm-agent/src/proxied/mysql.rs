//! Branches on the sessions of MySQL and MariaDB clients.

use std::{borrow::Cow, ops::Range};

use super::Token;
pub use crate::{
    at::access::Migration,
    engine::{
        searches::Reader,
        transaction::answer::{Answer, AnswerNotes},
    },
    mariadb::{
        proxied::{
            Loan, Ordinary, Parameter, ROLLBACK, Work, count_undos, forget_tables,
            written_by_functions,
        },
        row_count::{mentions_row_count, with_row_count},
    },
};
use crate::{
    at::{
        mysql::{lexer, text},
        skip_locked::{self, Syntax},
        statement::Unsupported,
        token::{TokenKind, too_many_tokens},
    },
    error::Error,
    limits,
};

fn refusal(found: impl Into<Unsupported>) -> Error {
    let Unsupported { part, advice } = found.into();
    Error::Statement { part, advice }
}

/// Rewrites a client's text into the normal form that a [`Loan`] takes: UTF-8, with names in
/// backticks.
///
/// # Errors
/// If the text is malformed.
pub fn normalize(sql: &[u8], ansi_quotes: bool) -> Result<Cow<'_, str>, Error> {
    text::normalize(sql, ansi_quotes).map_err(refusal)
}

/// Whether a text in normal form has a query with SKIP LOCKED.
#[must_use]
pub fn skips_locked(sql: &str) -> bool {
    !skip_locked::tables(sql, Syntax::MySql).is_empty()
}

/// The migration in a text, if it has one.
#[must_use]
pub fn migration(sql: &[u8], ansi_quotes: bool) -> Option<Migration> {
    let sql = normalize(sql, ansi_quotes).unwrap_or_else(|_| String::from_utf8_lossy(sql));
    Migration::of(&sql, Syntax::MySql)
}

/// Visits the tokens of a text in normal form, each with its position and the number of brackets
/// around it.
///
/// # Errors
/// If the text is malformed, has an executable comment, or is too long to analyze.
pub fn scan<'a>(
    sql: &'a str,
    mut visit: impl FnMut(Token<'a>, Range<usize>, usize),
) -> Result<(), Error> {
    let mut count = 0;
    let scanned = lexer::scan(sql, |token| {
        let text = &sql[token.span.clone()];
        let kind = match token.kind {
            TokenKind::Word => Token::Word(text),
            TokenKind::Symbol(';') => Token::End,
            _ => Token::Other(text),
        };
        count += 1;
        if count <= limits::MAX_SQL_TOKENS {
            visit(kind, token.span, token.depth);
        }
    });
    match scanned {
        Ok(()) if count > limits::MAX_SQL_TOKENS => {
            Err(refusal(too_many_tokens(limits::MAX_SQL_TOKENS)))
        }
        scanned => scanned.map_err(refusal),
    }
}
