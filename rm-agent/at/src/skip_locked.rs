//! Adds conditions to the queries with SKIP LOCKED in a statement, so that the database passes over
//! further rows before LIMIT counts them.
//!
//! The text is read by its tokens alone. So this also works on syntax that the parser does not know,
//! and on the statements that the agent builds from the application's.

use std::ops::Range;

pub use crate::access::Syntax;
use crate::{
    mysql, postgres,
    statement::{LockedTable, TableName},
    token::{Token, TokenKind, is_keyword_at, tokens_of},
};

/// The words that can follow a table without being its alias.
const NO_ALIAS: &str = "join inner left right full cross natural on using tablesample";
const NO_ALIAS_IN_MYSQL: &str = "straight_join use force ignore partition for";

/// The tables whose locked rows a text skips. Nearly all other texts are not even tokenized.
pub fn tables(sql: &str, syntax: Syntax) -> Vec<LockedTable> {
    let queries = queries(sql, syntax).into_iter();
    queries.flat_map(|query| query.tables).collect()
}

/// The conditions that the rows of such [`tables`] must meet.
#[derive(Debug)]
pub struct Filters {
    pub syntax: Syntax,
    pub conditions: Vec<(LockedTable, String)>,
}

impl Filters {
    /// Adds each condition to the queries that skip the locked rows of its table.
    pub fn apply(&self, sql: &str) -> String {
        let mut insertions = Vec::new();
        for query in queries(sql, self.syntax) {
            let applies = |(table, _): &&(LockedTable, String)| query.tables.contains(table);
            let own = self.conditions.iter().filter(applies);
            let filter = Vec::from_iter(own.map(|(_, condition)| &**condition)).join(" AND ");
            match query.condition {
                _ if filter.is_empty() => {}
                Some(start) => insertions.extend([
                    (start, " (".to_owned()),
                    (query.end, format!(") AND {filter} ")),
                ]),
                None => insertions.push((query.end, format!(" WHERE {filter} "))),
            }
        }
        insertions.sort_by_key(|(offset, _)| *offset);
        let (mut text, mut copied) = (String::new(), 0);
        for (offset, inserted) in insertions {
            text.extend([&sql[copied..offset], &inserted]);
            copied = offset;
        }
        text + &sql[copied..]
    }
}

/// A SELECT with SKIP LOCKED.
struct Query {
    tables: Vec<LockedTable>,
    /// The offset right after WHERE.
    condition: Option<usize>,
    /// The offset at which the condition ends, or else the FROM clause.
    end: usize,
}

fn queries(sql: &str, syntax: Syntax) -> Vec<Query> {
    let has = |word: &[u8]| {
        let mut parts = sql.as_bytes().windows(word.len());
        parts.any(|part| part.eq_ignore_ascii_case(word))
    };
    if !(has(b"skip") && has(b"locked")) {
        return Vec::new();
    }
    let tokens = match syntax {
        Syntax::Postgres => tokens_of(sql, postgres::lexer::tokenize),
        // The lexer refuses executable comments, but the agent's own texts may begin with one.
        Syntax::MySql => tokens_of(&sql.replace("/*M!", "/*  "), mysql::lexer::tokenize),
        Syntax::Sqlite => return Vec::new(),
    };
    let text = Text {
        sql,
        tokens: &tokens.unwrap_or_default(),
        syntax,
    };
    let selects = (0..text.tokens.len()).filter(|&at| text.is(at, "select"));
    selects.filter_map(|select| text.query(select)).collect()
}

struct Text<'a> {
    sql: &'a str,
    tokens: &'a [Token],
    syntax: Syntax,
}

impl Text<'_> {
    /// Whether the token at `at` is one of `words`, which are separated by spaces.
    fn is(&self, at: usize, words: &str) -> bool {
        let mut words = words.split(' ');
        words.any(|word| is_keyword_at(self.sql, self.tokens, at, word))
    }

    fn is_symbol(&self, at: usize, symbol: char) -> bool {
        self.tokens.get(at).is_some_and(|t| t.is_symbol(symbol))
    }

    /// The identifier at `at`, as the catalog has it.
    fn name(&self, at: usize) -> Option<String> {
        let token = self.tokens.get(at)?;
        let text = &self.sql[token.span.clone()];
        match (token.kind, self.syntax) {
            (TokenKind::Word | TokenKind::QuotedIdentifier, Syntax::Postgres) => {
                Some(postgres::skim::identifier(self.sql, token))
            }
            (TokenKind::Word | TokenKind::QuotedIdentifier, Syntax::MySql) => {
                Some(text.trim_matches('`').replace("``", "`"))
            }
            _ => None,
        }
    }

    /// The tokens after `start` that are in the same brackets and the same statement.
    fn after(&self, start: usize) -> impl Iterator<Item = usize> {
        let depth = self.tokens[start].depth;
        (start + 1..self.tokens.len())
            .take_while(move |&at| self.tokens[at].depth >= depth && !self.is_symbol(at, ';'))
            .filter(move |&at| self.tokens[at].depth == depth)
    }

    fn begins_locking(&self, at: usize) -> bool {
        self.is(at, "for") && self.is(at + 1, "update share no key")
            || self.is(at, "lock") && self.is(at + 1, "in") && self.is(at + 2, "share")
    }

    /// Whether a clause that follows WHERE begins at `at`.
    fn ends_condition(&self, at: usize) -> bool {
        // An index hint can have FOR ORDER BY. In MySQL, a column can be named `offset`.
        self.is(at, "group having order limit fetch into") && !self.is(at - 1, "for")
            || self.is(at, "offset")
                && (self.syntax == Syntax::Postgres || self.is(at + 2, "row rows"))
            || self.begins_locking(at)
    }

    fn query(&self, select: usize) -> Option<Query> {
        let own = Vec::from_iter(self.after(select).take_while(|&at| !self.is(at, "select")));
        let own = || own.iter().copied();
        let from = own().find(|&at| self.is(at, "from") && !self.is(at - 1, "distinct"))?;
        let end = own().find(|&at| at > from && self.ends_condition(at))?;
        let condition = own().find(|&at| (from..end).contains(&at) && self.is(at, "where"));
        // The names that each locking clause with SKIP LOCKED lists after OF, if it has that.
        let clauses: Vec<Option<Vec<String>>> = own()
            .filter(|&at| self.is(at, "skip") && self.is(at + 1, "locked"))
            .filter_map(|skip| {
                let start = (end..skip).rfind(|&at| self.begins_locking(at))?;
                let of = (start..skip).find(|&at| self.is(at, "of"));
                Some(of.map(|of| (of + 1..skip).filter_map(|at| self.name(at)).collect()))
            })
            .collect();
        let is_locked = |name: &String| {
            let mut clauses = clauses.iter();
            clauses.any(|of| of.as_ref().is_none_or(|of| of.contains(name)))
        };
        let sources = from..condition.unwrap_or(end);
        let tables = own()
            .filter(|at| sources.contains(at))
            .filter(|&at| {
                at == from || self.is(at, "join straight_join") || self.is_symbol(at, ',')
            })
            .filter_map(|before| self.table(before + 1..sources.end))
            .filter(|(_, name)| is_locked(name));
        Some(Query {
            tables: tables.map(|(table, _)| table).collect(),
            condition: condition.map(|at| self.tokens[at].span.end),
            end: self.tokens[end - 1].span.end,
        })
    }

    /// The table with which this part of a FROM clause begins, and its name for OF.
    fn table(&self, part: Range<usize>) -> Option<(LockedTable, String)> {
        let first = part.start + usize::from(self.is(part.start, "only"));
        let is_qualified = self.is_symbol(first + 1, '.');
        let last = first + 2 * usize::from(is_qualified);
        let table = TableName {
            schema: self.name(first).filter(|_| is_qualified),
            name: self.name(last).filter(|_| part.contains(&last))?,
        };
        let alias = last + 1 + usize::from(self.is(last + 1, "as"));
        let is_keyword = self.is(alias, NO_ALIAS)
            || self.syntax == Syntax::MySql && self.is(alias, NO_ALIAS_IN_MYSQL);
        let (first, last) = if part.contains(&alias) && self.name(alias).is_some() && !is_keyword {
            (alias, alias)
        } else {
            (first, last)
        };
        // Anything else is a function, renames the columns, or has the alias further on.
        let is_plain = last + 1 == part.end
            || self.is_symbol(last + 1, ',')
            || self.name(last + 1).is_some() && !self.is(last + 1, "partition for");
        if !is_plain || !is_qualified && self.is_with_query(&table.name, first) {
            return None;
        }
        let reference = self.sql[self.tokens[first].span.start..self.tokens[last].span.end].into();
        Some((LockedTable { table, reference }, self.name(last)?))
    }

    /// Whether a WITH query of this name ends before the token `end`.
    fn is_with_query(&self, name: &str, end: usize) -> bool {
        let mut mentions = (0..end).filter(|&at| self.name(at).as_deref() == Some(name));
        mentions.any(|start| {
            let rest = self.after(start).take_while(|&at| at < end);
            let mut rest =
                rest.skip_while(|&at| self.is_symbol(at, '(') || self.is_symbol(at, ')'));
            rest.next().is_some_and(|at| self.is(at, "as"))
                && (rest.filter(|&at| !self.is(at, "not materialized")).nth(1))
                    .is_some_and(|at| self.is_symbol(at, ')'))
        })
    }
}

#[cfg(test)]
mod tests;
