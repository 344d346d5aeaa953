//! Finds the SELECTs of a query, and the tables that each one reads.
//!
//! A mistake here costs a wait, but cannot fail the query: the server then rejects only its probe.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::Range,
};

use accede_proxy_wire::postgres::held::{Locking, Query, Select, Simple};
use accede_rm_agent::proxied::{Token, Tokens};

use super::span_of;
use crate::limits::MAX_SELECTS;

/// The words that can follow a table in FROM, instead of an alias.
const AFTER_TABLE: &str = "join inner left right full cross natural on using tablesample";

/// The words with which a result depends on rows that it neither shows nor counts. Those of `min` and
/// `max` are found in an index, whereas their evidence would have to read them all.
const NOT_SIMPLE: &str =
    "select union intersect except distinct group having window over offset min max";

/// Reads a statement that neither writes nor locks. `text` is its own. `only_reads` means that it is a
/// SELECT that calls no unknown function.
pub(super) fn read(tokens: Tokens<'_>, text: &str, only_reads: bool) -> Option<Query> {
    let tokens = if tokens.is(0, "declare") {
        tokens.from(tokens.find("for")? + 1)
    } else {
        tokens
    };
    if !tokens.is(0, "select with") && !tokens.is_symbol(0, "(") {
        return None;
    }
    let starts = (0..tokens.0.len()).filter(|index| is_keyword(tokens, *index, "select"));
    let read_one = |start| select(tokens, start, text);
    let selects: Vec<_> = starts.take(MAX_SELECTS).filter_map(read_one).collect();
    (!selects.is_empty()).then(|| Query {
        span: span_of(tokens.0, text),
        selects,
        simple: only_reads.then(|| simple(tokens)).flatten(),
    })
}

/// Reads a SELECT that may be able to bring its own evidence.
fn simple(tokens: Tokens<'_>) -> Option<Simple> {
    let (mut shape, mut is_aggregate) = (DefaultHasher::new(), false);
    for (index, token) in tokens.0.iter().enumerate().skip(1) {
        match token {
            Token::Word(_) if token.is(NOT_SIMPLE) => return None,
            Token::Word(word) => word.hash(&mut shape),
            Token::Other(name) if name.starts_with('"') => name.hash(&mut shape),
            Token::Other("(") => {
                let function = tokens.name(index - 1);
                is_aggregate |= matches!(function.as_deref(), Some("count" | "sum" | "avg"));
            }
            _ => {}
        }
    }
    // The result of an aggregate does not show its size, and that of a whole table is rarely small.
    let is_bounded = !is_aggregate || keyword(tokens, "where").is_some();
    (is_bounded && !tokens.from(1).skip("all").is(0, "from")).then(|| Simple {
        shape: shape.finish(),
        is_aggregate,
    })
}

/// Reads a SELECT whose only locking clause is its own. `text` is the statement's.
pub(super) fn locking(tokens: Tokens<'_>, text: &str) -> Option<Locking> {
    let start = keyword(tokens, "select").filter(|_| tokens.is(0, "select with"))?;
    let clause_start = keyword(tokens, "for")?;
    let is_clause = |at: &usize| tokens.is(*at, "for") && tokens.is(at + 1, "update share no key");
    if (0..tokens.0.len()).filter(is_clause).count() != 1 {
        return None;
    }
    let mut select = select(Tokens(&tokens.0[..clause_start]), start, text)?;
    let (clause, _) = split_at(tokens.from(clause_start), "limit offset fetch");
    if let Some(of) = clause.find("of") {
        let is_listed = |alias: &str| {
            let mut listed = clause.0[of + 1..].iter();
            listed.any(|name| name.text().eq_ignore_ascii_case(alias))
        };
        select
            .tables
            .retain(|(_, alias)| is_listed(&text[alias.clone()]));
    }
    let waits = !clause.is(clause.0.len() - 1, "nowait locked");
    (!select.tables.is_empty()).then(|| Locking {
        span: span_of(tokens.0, text),
        columns_end: select.columns.end,
        has_columns: !tokens.is(start + 1, "from"),
        nowait_at: waits.then(|| span_of(clause.0, text).end),
        tables: select.tables,
    })
}

fn is_keyword(tokens: Tokens<'_>, index: usize, words: &str) -> bool {
    let previous = tokens.before(index, 1);
    // Any word can name a column, and IS DISTINCT FROM is an operator.
    tokens.is(index, words)
        && previous != Token::Other(".")
        && !previous.is("as")
        && !(previous.is("distinct") && tokens.is(index, "from"))
}

/// The index of the first of these keywords that is not in parentheses.
fn keyword(tokens: Tokens<'_>, words: &str) -> Option<usize> {
    tokens
        .outermost()
        .find(|index| is_keyword(tokens, *index, words))
}

/// Splits the tokens before the first of these keywords.
fn split_at<'a>(tokens: Tokens<'a>, words: &str) -> (Tokens<'a>, Tokens<'a>) {
    let (before, rest) = tokens
        .0
        .split_at(keyword(tokens, words).unwrap_or(tokens.0.len()));
    (Tokens(before), Tokens(rest))
}

/// The nearest WITH clause whose query contains the token at `index`.
fn with_clause(query: Tokens<'_>, index: usize) -> Option<Tokens<'_>> {
    let is_start = |at: &usize| query.is(*at, "with") && (*at == 0 || query.is_symbol(at - 1, "("));
    let contains = |at: &usize| query.from(*at).outermost().any(|inner| at + inner >= index);
    let start = (0..index)
        .rev()
        .filter(is_start)
        .take(MAX_SELECTS)
        .find(contains)?;
    Some(split_at(query.from(start), "select").0)
}

/// Reads the SELECT that begins at `start`.
fn select(query: Tokens<'_>, start: usize, text: &str) -> Option<Select> {
    let tokens = query.from(start);
    let enclosed = Tokens(&tokens.0[..=tokens.outermost().last()?]);
    let (own, _) = split_at(enclosed, "union intersect except");
    let (columns, clauses) = split_at(own, "from");
    let (source, rest) = split_at(clauses, "group having window order limit offset fetch");
    let tables = tables(split_at(source, "where").0, text);
    let is_limited = keyword(rest, "limit fetch").is_some()
        && !rest.is(0, "group having")
        && !columns.is(1, "distinct")
        && columns.find("over").is_none();
    (!tables.is_empty()).then(|| Select {
        with: with_clause(query, start).map_or(0..0, |with| span_of(with.0, text)),
        needs_one_row: query.before(start, 2).is("exists") && rest.0.is_empty(),
        columns: span_of(columns.0, text),
        source: span_of(source.0, text),
        limit: is_limited.then(|| span_of(rest.0, text)),
        tables,
    })
}

/// Reads a FROM clause.
fn tables(clause: Tokens<'_>, text: &str) -> Vec<(String, Range<usize>)> {
    let (mut found, mut index, mut expects_table) = (Vec::new(), 1, true);
    while index < clause.0.len() {
        let rest = clause.from(index);
        index += 1;
        // Parentheses may group joins. Any others are skipped whole.
        let groups = rest.is_symbol(0, "(") && !rest.is(1, "select with values");
        if expects_table && (groups || rest.is(0, "only lateral")) {
            continue;
        } else if rest.is_symbol(0, "(") || rest.is_symbol(0, "[") {
            index += rest.outermost().nth(1).unwrap_or(rest.0.len());
        } else if expects_table {
            found.extend(table(rest, text));
        }
        expects_table = rest.is_symbol(0, ",") || rest.is(0, "join");
    }
    found
}

fn table(mut name: Tokens<'_>, text: &str) -> Option<(String, Range<usize>)> {
    while name.is_symbol(1, ".") {
        name = name.from(2);
    }
    let table = name.name(0).filter(|_| !name.is_symbol(1, "("))?;
    let alias = name.from(1).skip("as");
    let has_alias = alias.name(0).is_some() && !alias.is(0, AFTER_TABLE);
    let qualifier = if has_alias { alias } else { name };
    Some((table, span_of(&qualifier.0[..1], text)))
}
