//! Sorts the text of an ordinary statement by its first words, so that no syntax is refused.

use crate::{
    at::{access::Syntax, postgres},
    store::{
        dialect::Dialect,
        transaction::{
            keywords::{begins_with, is_one_of, mentions, without_leading_comments, words},
            modes::Modes,
            statement::Statement,
        },
    },
};

/// The first words of the statements that may read, write or lock rows.
const ROWS: &[&str] = &[
    "CALL", "COPY", "DELETE", "DO", "EXECUTE", "EXPLAIN", "INSERT", "LOAD", "MERGE", "REPLACE",
    "SELECT", "TABLE", "TRUNCATE", "UPDATE", "VALUES", "WITH",
];

/// What a statement does, as far as the agent must know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Verb {
    Begin(Modes),
    Commit,
    Rollback,
    /// It may read, write or lock rows.
    Rows,
    /// It may change what the names in later statements mean, as DDL does.
    Definition,
    /// It may write rows and commit them by itself, as a migration script does.
    Script,
    /// Anything else, such as SET, LISTEN or VACUUM.
    Command,
}

impl Verb {
    fn of<DB: Dialect>(sql: &str) -> Self {
        let mut words = words(without_leading_comments(sql));
        let first = words.next().unwrap_or_default();
        let is = |keywords: &[&str]| is_one_of(first, keywords);
        if is(&["CALL", "TRUNCATE"]) && DB::COMMITS_IMPLICITLY {
            Self::Script
        } else if is(ROWS) {
            Self::Rows
        } else if is(&["ALTER", "CREATE", "DROP", "RENAME", "USE"]) {
            Self::Definition
        } else if is(&["BEGIN", "START"]) {
            let modes = Modes::parse(without_leading_comments(sql));
            modes.map_or(Self::Script, Self::Begin)
        } else if is(&["SET"]) && words.any(|word| is_one_of(word, &["STATEMENT"])) {
            Self::Rows
        } else if !words.all(|word| is_one_of(word, &["TRANSACTION", "WORK"])) {
            Self::Command
        } else if is(&["COMMIT", "END"]) {
            Self::Commit
        } else if is(&["ABORT", "ROLLBACK"]) {
            Self::Rollback
        } else {
            Self::Command
        }
    }
}

/// Whether a statement is known to commit the open transaction before it runs.
pub(super) fn commits_first<DB: Dialect>(sql: &str) -> bool {
    const FIRST_WORDS: &[&str] = &[
        "ALTER", "BEGIN", "CREATE", "DROP", "LOCK", "RENAME", "START", "TRUNCATE",
    ];
    DB::COMMITS_IMPLICITLY
        && begins_with(sql, FIRST_WORDS)
        && !mentions(sql, &["TEMPORARY", "ATOMIC"])
}

/// How the text of an ordinary statement runs.
pub(in crate::store) enum Text<DB: Dialect> {
    Whole(Verb),
    /// It runs statement by statement. `is_atomic` says that they need one local transaction.
    Pieces {
        pieces: Vec<Statement<DB>>,
        is_atomic: bool,
    },
}

impl<DB: Dialect> Text<DB> {
    pub(in crate::store) fn of(statement: &Statement<DB>) -> Self {
        let split = match DB::SYNTAX {
            Some(Syntax::MySql) => DB::split,
            _ => postgres::analysis::split,
        };
        let Some(pieces) = statement.split(split) else {
            return Self::Whole(Verb::of::<DB>(statement.sql.as_str()));
        };
        let verbs = pieces.iter().map(|it| Verb::of::<DB>(it.sql.as_str()));
        let verbs: Vec<Verb> = verbs.collect();
        // The body of a routine has semicolons of its own, so a text with DDL stays whole.
        if verbs.contains(&Verb::Script) {
            return Self::Whole(Verb::Script);
        } else if verbs.contains(&Verb::Definition) {
            return Self::Whole(match verbs.contains(&Verb::Rows) {
                true => Verb::Script,
                false => Verb::Definition,
            });
        }
        let controls = |verb: &Verb| matches!(verb, Verb::Begin(_) | Verb::Commit | Verb::Rollback);
        let has_commands = DB::COMMITS_IMPLICITLY && verbs.contains(&Verb::Command);
        Self::Pieces {
            pieces,
            is_atomic: !verbs.iter().any(controls) && !has_commands,
        }
    }

    /// Whether it runs in a local transaction of its own if none is open, unless it only reads.
    pub(in crate::store) fn needs_transaction(&self) -> bool {
        matches!(
            self,
            Self::Whole(Verb::Rows)
                | Self::Pieces {
                    is_atomic: true,
                    ..
                }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_sorted_by_their_first_words() {
        for (sql, verb) in [
            ("/* why */ (select 1)", Verb::Rows),
            ("CALL pay(1)", Verb::Rows),
            ("begin;", Verb::Begin(Modes::default())),
            ("BEGIN NOT ATOMIC", Verb::Script),
            ("END TRANSACTION;", Verb::Commit),
            ("COMMIT AND CHAIN", Verb::Command),
            ("rollback", Verb::Rollback),
            ("ROLLBACK TO a", Verb::Command),
            ("SET statement_timeout = 1", Verb::Command),
            ("SET STATEMENT a = 1 FOR DELETE FROM t", Verb::Rows),
            ("CREATE INDEX CONCURRENTLY ON t (a)", Verb::Definition),
            ("", Verb::Command),
        ] {
            assert_eq!(Verb::of::<sqlx::Postgres>(sql), verb, "{sql}");
        }
        assert_eq!(Verb::of::<sqlx::MySql>("CALL pay(1)"), Verb::Script);
    }
}
