//! Reads the definition that the server prints for a view.

use sqlparser::dialect::MySqlDialect;

use super::{analysis::Reader, lexer::tokenize, statement::xa, uses::Uses};
use crate::{
    statement::{TableName, Unsupported},
    token::{Token, TokenKind},
};

/// Returns the tables and functions that a view uses. The server qualifies the names of tables, and
/// quotes those of stored functions.
pub fn uses(definition: &str) -> Result<Uses, Unsupported> {
    let Some(reader) = Reader::new(definition, tokenize, MySqlDialect {})? else {
        return Ok(Uses::default());
    };
    if reader.first_locking_clause().is_some() {
        return Err(xa("it has a locking clause"));
    }
    reader.uses(0..reader.tokens.len())
}

/// A view whose rows are rows of one table.
#[derive(Debug, PartialEq, Eq)]
pub struct Projection {
    pub table: TableName,
    /// For each column of the view, the table's column that it shows, or `None` if it is computed.
    pub columns: Vec<Option<String>>,
}

/// Reads a definition of the form `select … from table [alias] [where …] [order by …]` that has no
/// subquery. Whether its select list aggregates is for the catalog to say.
pub fn projection(definition: &str) -> Option<Projection> {
    let reader = Reader::new(definition, tokenize, MySqlDialect {}).ok()??;
    let merges = [
        "SELECT", "DISTINCT", "GROUP", "HAVING", "LIMIT", "UNION", "TABLE",
    ];
    // MySQL copies the rows of a view that assigns a variable, and then does not lock them.
    let is_complex = |at: usize| reader.is_keyword(at, &merges) || reader.symbol_at(at, '@');
    if !reader.word_at(0, "SELECT") || (1..reader.tokens.len()).any(is_complex) {
        return None;
    }
    let from = reader.find(0, "FROM")?;
    let (table, mut next) = reader.qualified_at(from + 1)?;
    let is_alias = |token: &Token| token.kind == TokenKind::QuotedIdentifier;
    next += usize::from(reader.tokens.get(next).is_some_and(is_alias));
    if next < reader.tokens.len() && !reader.is_keyword(next, &["WHERE", "ORDER"]) {
        return None;
    }
    let column = |mut at: usize| {
        while reader.symbol_at(at + 1, '.') {
            at += 2;
        }
        let is_plain = reader.tokens.get(at).is_some_and(is_alias) && reader.word_at(at + 1, "AS");
        reader.name_at(at).filter(|_| is_plain)
    };
    let columns = reader.items(1).take_while(|&at| at < from).map(column);
    Some(Projection {
        table,
        columns: columns.collect(),
    })
}
