//! Finds the statements for which a database must be prepared, or left alone.

use accede_rm_agent::proxied::{Token, development::is_own_table, mysql::scan};

use crate::server::{
    Event,
    events::{OWN_TABLES, mentions},
};

/// The events of a text without an XID, each with its database. `current` is the session's.
pub(super) fn events(sql: &str, current: Option<&str>) -> Vec<(String, Event)> {
    let words = ["accede_", "create", "drop"];
    if !words.iter().any(|word| mentions(sql, word)) {
        return Vec::new();
    }
    let mut tokens = Vec::new();
    // The tokens before an error still count. The owner notices a missed DROP a moment later.
    let _ = scan(sql, |token, _, _| tokens.push(token));
    let statements = tokens.split(|token| *token == Token::End);
    let mut events: Vec<_> = statements
        .flat_map(|one| of_statement(one, current))
        .collect();
    events.dedup();
    events
}

fn of_statement(tokens: &[Token<'_>], current: Option<&str>) -> Vec<(String, Event)> {
    let token = |index: usize| tokens.get(index).copied().unwrap_or(Token::End);
    let is = |index, words: &[&str]| words.iter().any(|word| token(index).is(word));
    let of_tables = |is_meant: fn(&str) -> bool, event| {
        let database = |at: usize| match at.checked_sub(2) {
            Some(before) if token(at - 1) == Token::Other(".") => name_of(token(before)),
            _ => current.map(str::to_owned),
        };
        let places =
            (0..tokens.len()).filter(|&at| name_of(token(at)).is_some_and(|name| is_meant(&name)));
        places
            .filter_map(database)
            .map(|name| (name, event))
            .collect()
    };
    let of_database = |at, events: &[Event]| {
        let condition = ["if", "not", "exists"];
        let name = (at..)
            .find(|&at| !is(at, &condition))
            .and_then(|at| name_of(token(at)));
        let event = |event: &Event| Some((name.clone()?, *event));
        events.iter().filter_map(event).collect()
    };
    let database = ["database", "schema"];
    if is(
        0,
        &["select", "insert", "replace", "update", "delete", "with"],
    ) {
        of_tables(|name| OWN_TABLES.contains(&name), Event::UsesOwnTables)
    } else if is(0, &["drop"]) && is(1, &["table", "tables"]) {
        // Tools drop tables one by one, and the owner must not restore Accede's in between.
        of_tables(is_own_table, Event::NeedsAlone)
    } else if is(0, &["drop"]) && is(1, &database) {
        of_database(2, &[Event::NeedsAlone])
    } else if is(0, &["create"]) && is(1, &database) {
        of_database(2, &[Event::Creates])
    } else if is(0, &["create"]) && is(2, &["replace"]) && is(3, &database) {
        of_database(4, &[Event::NeedsAlone, Event::Creates])
    } else {
        Vec::new()
    }
}

fn name_of(token: Token<'_>) -> Option<String> {
    match token {
        Token::Word(word) => Some(word.to_owned()),
        Token::Other(text) => Some(
            text.strip_prefix('`')?
                .strip_suffix('`')?
                .replace("``", "`"),
        ),
        Token::End => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statements_about_databases_and_own_tables_are_events() {
        for (sql, expected) in [
            ("drop database Test_X;", "Test_X NeedsAlone"),
            ("/* c */ DROP SCHEMA IF EXISTS `a ``B`", "a `B NeedsAlone"),
            (
                "CREATE DATABASE IF NOT EXISTS a CHARSET utf8mb4",
                "a Creates",
            ),
            ("CREATE OR REPLACE DATABASE a", "a NeedsAlone, a Creates"),
            ("DROP DATABASE", ""),
            ("DROP TABLE IF EXISTS stock, `undo_log`", "own NeedsAlone"),
            ("DROP TABLE stock", ""),
            (
                "BEGIN; INSERT INTO accede_outbox VALUES (1)",
                "own UsesOwnTables",
            ),
            ("SELECT 1 FROM `a`.`accede_inbox`", "a UsesOwnTables"),
            ("CREATE TABLE accede_outbox (id int)", ""),
            ("SELECT 'accede_outbox', 'DROP DATABASE a'", ""),
        ] {
            let found = events(sql, Some("own")).into_iter();
            let found: Vec<_> = found.map(|(name, e)| format!("{name} {e:?}")).collect();
            assert_eq!(found.join(", "), expected, "{sql}");
        }
    }
}
