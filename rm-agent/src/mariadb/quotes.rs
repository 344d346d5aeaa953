//! Lets a session have `ANSI_QUOTES`, under which double quotes enclose names instead of strings.
//!
//! Such names are rewritten with backticks before anything else reads the statement. So a text, and
//! its cached plan, mean the same in every session.

use std::borrow::Cow;

use super::{Branch, Statement, plan::refuse};
use crate::{
    at::{mysql::text::normalize, statement::Unsupported},
    error::Error,
};

/// Whether the statement's meaning may depend on `ANSI_QUOTES`. The proxy rewrites its clients'
/// statements itself.
pub(super) fn has_double_quote(statement: &Statement) -> bool {
    statement.notes.is_none() && statement.sql.as_str().contains('"')
}

/// The statement as a session with `ANSI_QUOTES` reads it.
pub(super) fn as_ansi(sql: &str) -> Result<Cow<'_, str>, Error> {
    normalize(sql.as_bytes(), true).map_err(|error| {
        let Unsupported { part, advice } = error.into();
        refuse(part, advice)
    })
}

/// The statement as the session of this branch reads it. A branch whose BEGIN has failed runs no
/// statement.
pub(super) fn as_read_by(branch: &Branch, statement: Statement) -> Result<Statement, Error> {
    let session = branch.own.session.as_ref();
    if !session.is_some_and(|session| session.has_ansi_quotes) {
        return Ok(statement);
    }
    let sql = as_ansi(statement.sql.as_str())?.into_owned();
    Ok(statement.with_text(sql, statement.arguments()))
}
