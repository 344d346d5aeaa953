//! Finds the tables that a statement reads and the functions that it calls, from its tokens alone.
//!
//! The parser rejects many valid reads, and much of the form in which the server prints a view. The
//! rules here err on one side only: a name that they take for a table or a function by mistake is
//! looked up in the catalog.

use std::{collections::BTreeSet, fmt};

use super::{
    analysis::Reader,
    functions::{
        is_built_in_with_effects, is_for_named_locks, is_harmless, is_harmless_on_server,
        is_harmless_unless_stored, is_reserved,
    },
};
use crate::{
    advice::choose,
    statement::{TableName, Unsupported},
    token::{TokenKind, continues_name},
};

/// The tables and functions that a statement uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Uses {
    /// Tables, views and references to WITH queries.
    pub tables: BTreeSet<TableName>,
    /// The names that WITH clauses define.
    pub with_queries: BTreeSet<String>,
    /// The calls that may write or lock.
    pub functions: BTreeSet<Call>,
}

/// The name of a called function.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Call {
    pub schema: Option<String>,
    /// In lowercase.
    pub name: String,
    pub spelling: Spelling,
}

/// How a call spells the function's name, which limits what the name can refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Spelling {
    /// A keyword, or any kind of function.
    Bare,
    /// Any kind of function.
    Quoted,
    /// A stored function.
    Qualified,
}

impl Call {
    /// Whether either server has a built-in function of this name.
    pub fn is_built_in(&self) -> bool {
        let name = &self.name;
        self.spelling == Spelling::Bare
            && (is_harmless_unless_stored(name)
                || is_built_in_with_effects(name)
                || is_harmless_on_server(name, true)
                || is_harmless_on_server(name, false))
    }

    pub fn is_for_named_locks(&self) -> bool {
        self.spelling == Spelling::Bare && is_for_named_locks(&self.name)
    }
}

/// Formats the name as `allow_function` takes it.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.schema {
            Some(schema) => write!(f, "{}.{}", schema.to_ascii_lowercase(), self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// The state of the scan inside one pair of parentheses, or outside all of them.
#[derive(Default)]
struct Level {
    /// A comma is followed by a table.
    lists_tables: bool,
    /// USING belongs to a join, and not to a DELETE.
    has_join: bool,
    /// FROM separates the arguments of a function.
    takes_from: bool,
    /// The name before the opening parenthesis.
    call: Option<Call>,
}

impl Reader<'_> {
    /// Returns the tables and functions that these tokens use.
    pub(super) fn uses(&self, tokens: impl Iterator<Item = usize>) -> Result<Uses, Unsupported> {
        let mut uses = Uses::default();
        let (mut level, mut outer) = (Level::default(), Vec::new());
        let mut expects_table = false;
        for index in tokens {
            let expected = std::mem::take(&mut expects_table);
            match self.tokens[index].kind {
                TokenKind::Symbol('(') => {
                    let inner = Level {
                        lists_tables: expected,
                        has_join: false,
                        takes_from: self
                            .follows(index, &["EXTRACT", "MID", "SUBSTR", "SUBSTRING", "TRIM"]),
                        call: self.call_before(index)?,
                    };
                    outer.push(std::mem::replace(&mut level, inner));
                    expects_table = expected;
                    if self.follows(index, &["AS"]) {
                        let name = index.checked_sub(2).and_then(|at| self.name_at(at));
                        uses.with_queries.extend(name.map(|n| n.to_lowercase()));
                    }
                }
                TokenKind::Symbol(')') => {
                    let inner = std::mem::replace(&mut level, outer.pop().unwrap_or_default());
                    // `name (a, b) AS (…)` defines a WITH query.
                    if self.word_at(index + 1, "AS") && self.symbol_at(index + 2, '(') {
                        uses.with_queries.extend(inner.call.map(|call| call.name));
                    } else {
                        uses.functions.extend(inner.call);
                    }
                }
                TokenKind::Symbol(',') => expects_table = level.lists_tables,
                // A table may be written as `.name`, and a join as `{ OJ … }`.
                TokenKind::Symbol('.' | '{') => expects_table = expected,
                _ if expected && index > 0 && self.symbol_at(index - 1, '{') => {
                    expects_table = true
                }
                _ => match self.after_keyword(index, expected, &mut level) {
                    Some(expects) => expects_table = expects,
                    None if expected => {
                        let name = self.qualified_at(index);
                        let table = name.filter(|(_, next)| !self.symbol_at(*next, '('));
                        uses.tables.extend(table.map(|(table, _)| table));
                    }
                    None => {}
                },
            }
        }
        Ok(uses)
    }

    /// If the token is a keyword that begins, continues or ends a list of tables, updates `level` and
    /// returns whether a table follows. Only words that both servers reserve may end a list, because
    /// any other word can be an alias.
    fn after_keyword(&self, index: usize, expected: bool, level: &mut Level) -> Option<bool> {
        let word = self.keyword_at(index)?;
        let is = |words: &[&str]| words.iter().any(|other| word.eq_ignore_ascii_case(other));
        if is(&["FROM"]) {
            let names_cursor = self.follows(index, &["FETCH"])
                || self.follows(index, &["NEXT"]) && self.follows(index - 1, &["FETCH"]);
            level.lists_tables = !level.takes_from && !names_cursor;
            Some(level.lists_tables)
        } else if is(&["UPDATE"]) {
            level.lists_tables = !self.follows(index, &["FOR", "KEY"]);
            Some(level.lists_tables)
        } else if is(&["JOIN", "GROUP", "ORDER"]) && self.follows(index, &["FOR"]) {
            // This is part of an index hint.
            Some(false)
        } else if is(&["JOIN"]) || is(&["STRAIGHT_JOIN"]) && level.lists_tables {
            level.has_join = true;
            Some(true)
        } else if is(&["TABLE"]) || is(&["USING"]) && level.lists_tables && !level.has_join {
            Some(true)
        } else if is(&[
            "SELECT", "WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "SET", "INTO",
        ]) || expected && is(&["WITH", "VALUES"])
        {
            (level.lists_tables, level.takes_from) = (false, false);
            Some(false)
        } else if is(&["IGNORE", "LOW_PRIORITY"]) {
            Some(expected)
        } else {
            is(&["DUAL"]).then_some(false)
        }
    }

    /// The function that the parenthesis at `open` may call, unless it is certain to be harmless.
    fn call_before(&self, open: usize) -> Result<Option<Call>, Unsupported> {
        let Some(last) = open.checked_sub(1) else {
            return Ok(None);
        };
        let Some(mut name) = self.name_at(last) else {
            return Ok(None);
        };
        name.make_ascii_lowercase();
        let qualifier = last.checked_sub(2).filter(|at| self.symbol_at(at + 1, '.'));
        let schema = qualifier.and_then(|at| self.name_at(at));
        let (first, spelling) = match (&schema, self.tokens[last].kind) {
            (Some(_), _) => (last - 2, Spelling::Qualified),
            (None, TokenKind::Word) => (last, Spelling::Bare),
            (None, _) => (last, Spelling::Quoted),
        };
        // No expression begins here. The name is an alias, a type, a keyword or an INSERT's table.
        if self.follows(first, &["AS", "INTO", "INSERT", "REPLACE", "IGNORE"])
            || first > 0 && self.symbol_at(first - 1, ')')
        {
            return Ok(None);
        }
        if name == "row_count" && schema.is_none() {
            return Err(Unsupported::new(
                "ROW_COUNT() would count the rows of the agent's own statements",
                choose(
                    "call rows_affected() on the statement's result instead",
                    "use the row count that the driver reports instead",
                ),
            ));
        }
        // With a space before its parenthesis, a name such as COUNT can refer to a stored function.
        let is_built_in = (self.touches_next(last) || name == "last_insert_id")
            && is_harmless(&name, !self.symbol_at(open + 1, ')'));
        if spelling == Spelling::Bare && (is_built_in || is_reserved(&name)) {
            return Ok(None);
        }
        Ok(Some(Call {
            schema,
            name,
            spelling,
        }))
    }

    /// The first keyword that begins an INSERT, REPLACE, UPDATE or DELETE.
    pub(super) fn writing_keyword(&self) -> Option<&str> {
        let writes = |&index: &usize| {
            self.is_keyword(index, &["DELETE"])
                || self.is_keyword(index, &["UPDATE"]) && !self.follows(index, &["FOR"])
                // With a parenthesis, these two are string functions.
                || self.is_keyword(index, &["INSERT", "REPLACE"]) && !self.symbol_at(index + 1, '(')
        };
        self.keyword_at((0..self.tokens.len()).find(writes)?)
    }

    /// The word at `index`, unless it is part of a dotted name or names a variable. The server does
    /// not take those for keywords.
    pub(super) fn keyword_at(&self, index: usize) -> Option<&str> {
        let is_word = |at: usize| {
            self.tokens
                .get(at)
                .is_some_and(|t| t.kind == TokenKind::Word)
        };
        if !is_word(index) {
            return None;
        }
        let continues = continues_name(&self.tokens, index);
        let qualifies = self.symbol_at(index + 1, '.')
            && is_word(index + 2)
            && self.touches_next(index)
            && self.touches_next(index + 1);
        (!continues && !qualifies).then(|| &self.sql[self.tokens[index].span.clone()])
    }

    /// Whether the token is one of these keywords.
    pub(super) fn is_keyword(&self, index: usize, words: &[&str]) -> bool {
        words.iter().any(|word| self.word_at(index, word)) && self.keyword_at(index).is_some()
    }

    /// Whether one of these keywords directly precedes the token.
    pub(super) fn follows(&self, index: usize, words: &[&str]) -> bool {
        index > 0 && self.is_keyword(index - 1, words)
    }

    fn touches_next(&self, index: usize) -> bool {
        self.tokens[index].span.end == self.tokens[index + 1].span.start
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        super::{analysis::analyse, statement::Analysis},
        *,
    };

    fn uses(sql: &str) -> Uses {
        match analyse(sql) {
            Ok(Analysis::Read(uses)) => uses,
            Ok(Analysis::Write(write)) => write.uses,
            other => panic!("{sql}: {other:?}"),
        }
    }

    #[test]
    fn finds_every_table_and_no_column_or_alias() {
        for (sql, tables) in [
            ("SELECT m.sort sort, x, y FROM a m ORDER BY x, y", "a"),
            ("SELECT 1 FROM a x, d.b AS y, `c` GROUP BY p, q", "a c d.b"),
            ("SELECT 1 FROM ((a, b) JOIN (c) USING (x, y)), e", "a b c e"),
            ("SELECT STRAIGHT_JOIN x FROM a STRAIGHT_JOIN b", "a b"),
            ("SELECT 1 FROM (SELECT x, y FROM a) p (x, y), b", "a b"),
            ("SELECT 1 FROM a USE INDEX FOR ORDER BY (i, j), b", "a b"),
            (
                "SELECT 1 FROM a JOIN b ON order.x = b.limit + @where, c",
                "a b c",
            ),
            ("SELECT 1 FROM a JOIN b ON x = VALUES(y), c", "a b c"),
            ("SELECT 1 FROM { OJ a LEFT JOIN b ON x }, .c", "a b c"),
            ("SELECT 1e1FROM a UNION SELECT \\NFROM d.1b", "a d.1b"),
            ("SELECT next FROM \"a\"", "a"),
            (
                "SELECT TRIM(x FROM y), TRIM((SELECT x FROM a)) FROM DUAL",
                "a",
            ),
            ("TABLE a UNION (TABLE b) ORDER BY x, y", "a b"),
            ("WITH w AS (TABLE a), v (x) AS (TABLE w) TABLE v", "a v w"),
            ("SHOW COLUMNS FROM x WHERE 1 IN (SELECT 1 FROM a)", "a"),
            ("DELETE FROM a USING a JOIN b USING (x)", "a b"),
            (
                "UPDATE a JOIN b SET a.x = 1, a.y = (SELECT 1 FROM c)",
                "a b c",
            ),
            (
                "INSERT INTO a (x) SELECT x FROM b ON DUPLICATE KEY UPDATE x = 1, y = 2",
                "a b",
            ),
        ] {
            let name = |table: TableName| match table.schema {
                Some(schema) => format!("{schema}.{}", table.name),
                None => table.name,
            };
            let found: Vec<String> = uses(sql).tables.into_iter().map(name).collect();
            assert_eq!(found.join(" "), tables, "{sql}");
        }
    }

    #[test]
    fn finds_every_call_that_may_write_or_lock() {
        for (sql, functions) in [
            ("SELECT upper(a), count(*) FROM t WHERE b IN (now())", ""),
            ("SELECT CHAR(1 USING utf8mb4), CAST(a AS DATETIME(3))", ""),
            (
                "SELECT MATCH (a) AGAINST ('x'), SUM(a) OVER (), NOT (1)",
                "",
            ),
            ("WITH w (a) AS (SELECT 1) SELECT 1 FROM (TABLE w) d (a)", ""),
            ("INSERT INTO t (a) VALUES (1) AS new (b)", ""),
            ("EXPLAIN SELECT f(1)", "f"),
            ("SHOW TABLES WHERE f /* */ (1)", "f"),
            ("SELECT Shop . upper(1), My_Func()", "my_func shop.upper"),
            ("SELECT count (1), `sum`(1), \"max\"(1)", "count max sum"),
            ("SELECT SUBSTRING(a FROM f(1)), 1e1+g()", "f g"),
            (
                "DELETE FROM t WHERE get_lock('x', 1) RETURNING a, f(a)",
                "f get_lock",
            ),
            ("SELECT last_insert_id ()", ""),
            ("SELECT last_insert_id(5)", "last_insert_id"),
        ] {
            let found: Vec<String> = uses(sql).functions.iter().map(Call::to_string).collect();
            assert_eq!(found.join(" "), functions, "{sql}");
        }
    }

    proptest! {
        #[test]
        fn analysis_of_random_tokens_never_panics(
            sql in "(SELECT|SHOW|EXPLAIN|UPDATE|DELETE)( ?(FROM|NEXT|AS|JOIN|SET|WHERE|USING|FOR UPDATE|\\(SELECT a FROM a FOR UPDATE\\)|MAX\\(a\\)|\\(\\)|[a.,@{=?1])){0,12}"
        ) {
            let _ = analyse(&sql);
        }
    }
}
