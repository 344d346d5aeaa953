//! Finds the statements for which a database must be prepared, or left alone.

use accede_proxy_wire::{Scope, postgres::held::Kind};
use accede_rm_agent::proxied::{Token, scan};

use crate::split;

/// The tables that services themselves read and write.
pub(crate) const OWN_TABLES: [&str; 4] = [
    "accede_outbox",
    "accede_inbox",
    "accede_answer",
    "accede_fence",
];

/// What a client is about to do with a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// It has logged in.
    LogsIn {
        /// Its connection string has `accede.xid=required`, or the proxy requires an XID of all.
        requires_xid: bool,
    },
    /// It works under an XID.
    Joins,
    /// It reads or writes one of Accede's tables.
    UsesOwnTables,
    /// It creates the database.
    Creates,
    /// It drops, renames, moves or copies the database, which fails while others are connected. Or
    /// it drops the schema `public`.
    NeedsAlone,
}

/// The value of `accede.xid` that a text sets, if any.
pub(super) fn scope(sql: &str) -> Option<Scope> {
    if !mentions(sql, "accede") {
        return None;
    }
    let mut statements = split(&sql.to_owned().into(), false).into_iter().rev();
    statements.find_map(|statement| match statement.like.kind {
        Kind::SetScope(scope) => Some(scope),
        _ => None,
    })
}

/// The events of a text other than [`Event::Joins`], each with its database. `own` is the client's.
pub(super) fn events(sql: &str, own: &str) -> Vec<(String, Event)> {
    let words = ["accede_", "database", "drop"];
    if !words.iter().any(|word| mentions(sql, word)) {
        return Vec::new();
    }
    let mut tokens = Vec::new();
    scan(sql, |token| tokens.push(token));
    let statements = tokens.split(|token| *token == Token::End);
    let mut events: Vec<_> = statements.flat_map(|one| of_statement(one, own)).collect();
    events.dedup();
    events
}

pub(crate) fn mentions(sql: &str, word: &str) -> bool {
    let mut windows = sql.as_bytes().windows(word.len());
    windows.any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
}

fn of_statement(tokens: &[Token<'_>], own: &str) -> Vec<(String, Event)> {
    let token = |index: usize| tokens.get(index).copied().unwrap_or(Token::End);
    let is = |index, words: &[&str]| words.iter().any(|word| token(index).is(word));
    let event = |index, event| Some((name_or_string(token(index))?, event));
    let found = if is(0, &["select", "insert", "update", "delete", "with"]) {
        let mut names = tokens.iter().copied().filter_map(Token::name);
        let is_used = names.any(|name| OWN_TABLES.contains(&&*name));
        [
            is_used.then(|| (own.to_owned(), Event::UsesOwnTables)),
            None,
        ]
    } else if is(0, &["drop"]) && is(1, &["schema"]) {
        // Accede's tables are usually there, and their agent would log errors without them.
        let is_public = tokens
            .iter()
            .copied()
            .filter_map(Token::name)
            .any(|name| name == "public");
        [is_public.then(|| (own.to_owned(), Event::NeedsAlone)), None]
    } else if !is(1, &["database"]) {
        [None, None]
    } else if is(0, &["create"]) {
        let option = (3..tokens.len()).find(|&index| is(index, &["template"]));
        let value = option.map(|at| at + 1 + usize::from(token(at + 1) == Token::Other("=")));
        let template = match value {
            Some(at) if !is(at, &["default"]) => event(at, Event::NeedsAlone),
            _ => Some(("template1".to_owned(), Event::NeedsAlone)),
        };
        [event(2, Event::Creates), template]
    } else if is(0, &["drop"]) {
        let at = if is(3, &["exists"]) { 4 } else { 2 };
        [event(at, Event::NeedsAlone), None]
    } else if is(0, &["alter"]) && is(3, &["rename"]) {
        [event(2, Event::NeedsAlone), event(5, Event::Creates)]
    } else if is(0, &["alter"]) && is(4, &["tablespace"]) {
        [event(2, Event::NeedsAlone), None]
    } else {
        [None, None]
    };
    found.into_iter().flatten().collect()
}

fn name_or_string(token: Token<'_>) -> Option<String> {
    token.name().or_else(|| {
        let Token::Other(text) = token else {
            return None;
        };
        let name = text.strip_prefix('\'')?.strip_suffix('\'')?;
        Some(name.replace("''", "'"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statements_about_databases_and_rows_of_own_tables_are_events() {
        for (sql, expected) in [
            ("drop database Test_X;", "test_x NeedsAlone"),
            (
                r#"/* c */ DROP DATABASE IF EXISTS "a ""B" WITH (FORCE)"#,
                "a \"B NeedsAlone",
            ),
            ("CREATE DATABASE a", "a Creates, template1 NeedsAlone"),
            (
                r#"CREATE DATABASE template WITH TEMPLATE "B""#,
                "template Creates, B NeedsAlone",
            ),
            (
                "CREATE DATABASE a ENCODING 'utf8' TEMPLATE = 'b'",
                "a Creates, b NeedsAlone",
            ),
            ("ALTER DATABASE a RENAME TO b", "a NeedsAlone, b Creates"),
            ("ALTER DATABASE a SET TABLESPACE t", "a NeedsAlone"),
            ("ALTER DATABASE a SET timezone = 'UTC'", ""),
            ("DROP DATABASE", ""),
            ("DROP SCHEMA IF EXISTS public CASCADE", "own NeedsAlone"),
            ("DROP SCHEMA tenant CASCADE", ""),
            (
                "BEGIN; INSERT INTO public.\"accede_outbox\" VALUES (1)",
                "own UsesOwnTables",
            ),
            ("CREATE TABLE accede_outbox (id int)", ""),
            ("SELECT to_regclass('accede_outbox'), 'DROP DATABASE a'", ""),
        ] {
            let found = events(sql, "own").into_iter();
            let found: Vec<_> = found.map(|(name, e)| format!("{name} {e:?}")).collect();
            assert_eq!(found.join(", "), expected, "{sql}");
        }
    }
}
