//! Reads SQL that the parser cannot handle, by its tokens alone: statements that run with the
//! capture, and the bodies of functions and views.

use std::collections::BTreeSet;

use sqlparser::dialect::PostgreSqlDialect;

use super::{
    analysis::Reader,
    effects::Body,
    functions::{SET_CONFIG, is_irreversible},
    lexer::tokenize,
};
use crate::{
    statement::Uses,
    token::{Token, TokenKind},
};

/// The first words of the statements whose changes the capture sees.
const CAPTURED: &[&str] = &[
    "select", "values", "table", "with", "insert", "update", "delete", "merge", "call", "do",
];

const ROW_WRITES: &[&str] = &["insert", "update", "delete", "merge"];

/// Keywords besides INSERT, UPDATE, DELETE and MERGE with which a function body may change
/// something, or hide what it runs.
const OTHER_WRITES: &[&str] = &[
    "alter", "call", "copy", "create", "do", "drop", "execute", "grant", "import", "refresh",
    "reset", "revoke", "set", "truncate",
];

/// The names and keywords in a text.
#[derive(Debug, Default)]
pub struct Words {
    /// What the text does, and the functions that it calls.
    pub body: Body,
    /// Names that follow a dot.
    pub attributes: BTreeSet<String>,
    /// All names and keywords.
    pub all: BTreeSet<String>,
    /// Unquoted words that do not follow a dot.
    keywords: BTreeSet<String>,
    /// The fields of a trigger's `NEW` row that the text mentions.
    fields_of_new: BTreeSet<String>,
    /// Whether the text assigns `NEW` as a whole.
    replaces_new: bool,
}

impl Words {
    /// Returns `None` if the text cannot be tokenized.
    pub fn of(text: &str) -> Option<Self> {
        Some(Self::read(text, &tokenize(text).ok()?))
    }

    fn read(text: &str, tokens: &[Token]) -> Self {
        let mut words = Self {
            body: Body::of(text),
            ..Self::default()
        };
        let at = |index: usize, offset: isize| tokens.get(index.checked_add_signed(offset)?);
        let is_word = |token: Option<&Token>, word| token.is_some_and(|t| t.is_word(text, word));
        let is_symbol = |token: Option<&Token>, symbol| token.is_some_and(|t| t.is_symbol(symbol));
        for (index, token) in tokens.iter().enumerate() {
            if !matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier) {
                continue;
            }
            let name = identifier(text, token);
            let (before, after) = (at(index, -1), at(index, 1));
            if is_symbol(before, '.') {
                words.attributes.insert(name.clone());
                if is_word(at(index, -2), "NEW") {
                    words.fields_of_new.insert(name.clone());
                }
            } else if token.kind == TokenKind::Word {
                words.keywords.insert(name.clone());
            }
            let assigned =
                is_symbol(after, ':') || is_symbol(after, '=') || is_word(before, "INTO");
            words.replaces_new |= name == "new" && assigned && !is_symbol(after, '.');
            words.all.insert(name);
        }
        words
    }

    fn has(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|word| self.keywords.contains(*word))
    }

    /// Whether a function with this body may write by itself.
    pub fn may_write(&self) -> bool {
        self.has(ROW_WRITES) || self.has(OTHER_WRITES)
    }

    /// Whether a trigger function with this body may assign this column of its row.
    pub fn may_assign(&self, column: &str) -> bool {
        self.replaces_new || self.fields_of_new.contains(column)
    }
}

/// Whether a text has one of these keywords.
pub fn has_word(text: &str, keywords: &[&str]) -> bool {
    Words::of(text).is_none_or(|words| words.has(keywords))
}

/// Returns an identifier token as the catalog stores it: in lowercase unless it is quoted.
pub(crate) fn identifier(text: &str, token: &Token) -> String {
    let name = &text[token.span.clone()];
    let mut name = match token.kind {
        TokenKind::QuotedIdentifier => name[1..name.len() - 1].replace("\"\"", "\""),
        _ => name.to_ascii_lowercase(),
    };
    name.truncate(truncated(&name).len());
    name
}

/// The part of an identifier that the server keeps.
pub(crate) fn truncated(name: &str) -> &str {
    &name[..name.floor_char_boundary(63)]
}

/// For a statement that the parser refused, returns the functions that it may call. Returns `None`
/// if the capture triggers would not record all of its effects, so that it must not run.
pub fn skim(sql: &str) -> Option<Uses> {
    let reader = Reader::new(sql, tokenize, PostgreSqlDialect {}).ok()??;
    reader.no_reserved_names().ok()?;
    let tokens = &reader.tokens;
    let first = identifier(sql, tokens.iter().find(|token| !token.is_symbol('('))?);
    let creates_table = (1..tokens.len()).any(|index| {
        let is_target = reader.word_at(index - 1, "INSERT") || reader.word_at(index - 1, "MERGE");
        reader.word_at(index, "INTO") && !is_target
    });
    if !CAPTURED.contains(&first.as_str()) || creates_table || only_locks(&reader)? {
        return None;
    }
    let words = match first.as_str() {
        "do" => {
            let body = tokens.iter().find(|token| token.kind == TokenKind::Text)?;
            Words::of(dollar_quoted(&sql[body.span.clone()])?)?
        }
        _ => Words::read(sql, tokens),
    };
    let is_refused = |name: &String| is_irreversible(name) || name == SET_CONFIG;
    if words.body.effects.notifies || words.body.calls.iter().any(is_refused) {
        return None;
    }
    Some(Uses {
        functions: words.body.calls.into_iter().collect(),
        attributes: words.attributes.into_iter().collect(),
        ..Uses::default()
    })
}

/// Whether the statement is a locking read. The capture does not see rows that are only locked, so
/// the statement would not wait for their global transactions.
fn only_locks(reader: &Reader<'_>) -> Option<bool> {
    let locks = reader.locking_clauses().ok()?;
    let is_write = |(index, token): (usize, &Token)| {
        ROW_WRITES.iter().any(|word| reader.word_at(index, word))
            && may_begin_statement(reader, index)
            && !locks
                .iter()
                .any(|lock| lock.span.contains(&token.span.start))
    };
    Some(!locks.is_empty() && !reader.tokens.iter().enumerate().any(is_write))
}

/// Whether the token at `index` comes first, begins a WITH query, or may follow the last one. The
/// verbs of writes are not reserved, so elsewhere they can be the names of columns.
fn may_begin_statement(reader: &Reader<'_>, index: usize) -> bool {
    let Some(previous) = reader.tokens[..index].last() else {
        return true;
    };
    let previous_follows = |word| reader.word_at(index.wrapping_sub(2), word);
    match previous.kind {
        TokenKind::Symbol('(') => previous_follows("AS") || previous_follows("MATERIALIZED"),
        TokenKind::Symbol(symbol) => symbol == ')',
        // A recursive query may end in `SEARCH … SET column` or `CYCLE … USING column`.
        _ => previous_follows("SET") || previous_follows("USING"),
    }
}

/// Returns the body of a `$tag$…$tag$` string.
fn dollar_quoted(text: &str) -> Option<&str> {
    let tag = &text[..text.strip_prefix('$')?.find('$')? + 2];
    text.strip_prefix(tag)?.strip_suffix(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_keywords_in_strings_comments_or_names_do_not_make_a_function_a_writer() {
        for (body, writes) in [
            (
                "BEGIN IF TG_OP = 'UPDATE' THEN NEW.a := 1; END IF; END",
                false,
            ),
            ("BEGIN NEW.update := \"delete\"; -- INSERT\n END", false),
            ("BEGIN update t SET a = 1; END", true),
            ("BEGIN EXECUTE 'SELECT 1'; END", true),
        ] {
            assert_eq!(Words::of(body).expect(body).may_write(), writes, "{body}");
        }
    }

    #[test]
    fn statements_invisible_to_the_capture_are_refused() {
        for sql in [
            "TRUNCATE t",
            "SELECT 1 INTO t",
            "SELECT * FROM (SELECT * FROM t FOR UPDATE) x",
            "SELECT * FROM (SELECT p.update, 1 AS insert FROM p FOR UPDATE) x",
            "WITH x AS (SELECT merge, delete FROM p FOR UPDATE) SELECT max(merge) FROM x",
            "SELECT set_config(name, '', true) FROM t",
            "MERGE INTO accede_outbox USING t ON true WHEN MATCHED THEN DELETE",
            "DO $x$ BEGIN PERFORM pg_notify('a', 'b'); END $x$",
            "DO 'BEGIN NULL; END'",
        ] {
            assert_eq!(skim(sql), None, "{sql}");
        }
        let sql = "WITH x AS (SELECT f(a) FROM t FOR UPDATE) INSERT INTO lo_items (a) TABLE x";
        assert_eq!(skim(sql).expect("it writes").functions, ["as", "f"]);
    }

    #[test]
    fn write_with_a_locking_subquery_is_accepted_wherever_it_can_begin() {
        let write = "DELETE FROM ONLY t WHERE id IN (SELECT id FROM t FOR UPDATE) RETURNING id";
        let recursive = "WITH RECURSIVE r(n) AS (SELECT 1 UNION SELECT n FROM r)";
        for sql in [
            write.to_owned(),
            format!("WITH x AS ({write}) TABLE x"),
            format!("WITH x AS MATERIALIZED ({write}) TABLE x"),
            format!("{recursive} {write}"),
            format!("{recursive} SEARCH DEPTH FIRST BY n SET place {write}"),
            format!("{recursive} CYCLE n SET is_cycle USING path {write}"),
        ] {
            assert!(skim(&sql).is_some(), "{sql}");
        }
    }
}
