//! Finds what a view reads and calls, in the definition that the server prints for it.
//!
//! The parser rejects much of that form (`cast(… charset binary)`, `match … against`), but its
//! tokens are regular enough: a function's name touches its opening parenthesis, and a table follows
//! `from` or `join`, qualified with its database.

use sqlparser::dialect::MySqlDialect;

use super::{
    analysis::Reader,
    functions::is_harmless,
    lexer::tokenize,
    statement::{Uses, xa},
};
use crate::at::{statement::Unsupported, token::TokenKind};

/// Keywords, type names and internal functions that look like function calls in a view's
/// definition, but are not calls that need checking.
const NOT_CALLS: &[&str] = &[
    "bigint",
    "binary",
    "bit",
    "datetime",
    "decimal",
    "double",
    "exists",
    "float",
    "int",
    "json_table",
    "mediumint",
    "not",
    "on",
    "rollup_group_item",
    "rollup_sum_switcher",
    "row",
    "smallint",
    "tinyint",
    "varbinary",
    "varchar",
];

/// Functions that take the keyword FROM between their arguments.
const WITH_FROM: &[&str] = &["extract", "substr", "substring", "trim"];

/// Returns the tables and functions that a view uses. Unqualified tables are usually WITH queries.
/// `foreign` is the view's database if it differs from the connection's, and qualifies the view's
/// stored functions.
pub(crate) fn uses(definition: &str, foreign: Option<&str>) -> Result<Uses, Unsupported> {
    let mut uses = Uses::default();
    let Some(reader) = Reader::new(definition, tokenize, MySqlDialect {})? else {
        return Ok(uses);
    };
    for index in 0..reader.tokens.len() {
        if reader.locking_clause(index).is_some() {
            return Err(xa("it has a locking clause"));
        }
        uses.functions.extend(reader.called_at(index, foreign));
        if reader.precedes_table(index) {
            let first = (index + 1..).find(|&at| !reader.symbol_at(at, '('));
            let first = first.filter(|&at| !reader.word_at(at, "SELECT"));
            let table = first.and_then(|at| reader.qualified_at(at));
            uses.tables.extend(table.map(|(table, _)| table));
        }
    }
    Ok(uses)
}

impl Reader<'_> {
    /// Returns the lowercase name of the function that is called at the token `index`, unless it is
    /// known to neither write nor lock.
    fn called_at(&self, index: usize, foreign: Option<&str>) -> Option<String> {
        if index > 0 && self.symbol_at(index - 1, '.') {
            return None;
        }
        let (function, open) = self.qualified_at(index)?;
        let touches = self.tokens.get(open)?.span.start == self.tokens[open - 1].span.end;
        if !touches || !self.symbol_at(open, '(') {
            return None;
        }
        let depth = self.tokens[open].depth;
        let close = (open + 1..self.tokens.len()).find(|&at| self.tokens[at].depth == depth)?;
        // This is the column list of a WITH query, `name(a, b) as (…)`, not a call.
        if self.word_at(close + 1, "AS") && self.symbol_at(close + 2, '(') {
            return None;
        }
        let name = function.name.to_ascii_lowercase();
        // The server quotes the names of stored functions only.
        let is_quoted = self.tokens[index].kind == TokenKind::QuotedIdentifier;
        if function.schema.is_none()
            && !is_quoted
            && (NOT_CALLS.contains(&&*name) || is_harmless(&name, close > open + 1))
        {
            return None;
        }
        Some(
            match function.schema.as_deref().or(foreign.filter(|_| is_quoted)) {
                Some(schema) => format!("{}.{name}", schema.to_ascii_lowercase()),
                None => name,
            },
        )
    }

    fn precedes_table(&self, index: usize) -> bool {
        let follows = |at: usize, words: &[&str]| {
            at > 0 && words.iter().any(|word| self.word_at(at - 1, word))
        };
        if self.word_at(index, "FROM") {
            let depth = self.tokens[index].depth;
            let open = (0..index).rfind(|&at| self.tokens[at].depth < depth);
            return !open.is_some_and(|open| follows(open, WITH_FROM));
        }
        self.word_at(index, "JOIN")
            || self.word_at(index, "STRAIGHT_JOIN") && !follows(index, &["SELECT", "DISTINCT"])
    }
}
