//! Sorts the text of an ordinary statement by its first words, so that no syntax is refused.

use crate::{
    at::{
        access::Syntax,
        postgres::{self, skim::has_word},
    },
    engine::{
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
pub(crate) enum Verb {
    Begin(Modes),
    Commit,
    Rollback,
    /// It may read, write or lock rows.
    Rows,
    /// It may change what the names in later statements mean, as DDL does.
    Definition,
    /// It may write rows and commit them by itself: a procedure, or a text that cannot be split.
    Script,
    /// Anything else, such as SET, LISTEN or VACUUM.
    Command,
}

impl Verb {
    pub(super) fn controls_transaction(self) -> bool {
        matches!(self, Self::Begin(_) | Self::Commit | Self::Rollback)
    }

    pub(super) fn of<DB: Dialect>(sql: &str) -> Self {
        let is = |keywords: &[&str]| begins_with(sql, keywords);
        if is(&["CALL", "TRUNCATE"]) && DB::COMMITS_IMPLICITLY {
            Self::Script
        } else if is(ROWS) {
            Self::Rows
        } else if is(&["ALTER", "CREATE", "DROP", "RENAME", "USE"]) {
            Self::Definition
        } else if is(&["SET"]) && DB::COMMITS_IMPLICITLY && mentions(sql, &["STATEMENT"]) {
            Self::Rows
        } else if is(&["ABORT", "BEGIN", "COMMIT", "END", "ROLLBACK", "START"]) {
            Self::of_control(&without_comments(sql))
        } else {
            Self::Command
        }
    }

    fn of_control(sql: &str) -> Self {
        if begins_with(sql, &["BEGIN", "START"]) {
            // BEGIN is sent with the first statement, so the snapshot is taken only then.
            let is_needed = |word: &&str| !is_one_of(word, &["WITH", "CONSISTENT", "SNAPSHOT"]);
            let modes = Modes::parse(&Vec::from_iter(words(sql).filter(is_needed)).join(" "));
            return modes.map_or(Self::Script, Self::Begin);
        }
        let mut rest = words(sql).skip(1);
        if !rest.all(|word| is_one_of(word, &["TRANSACTION", "WORK"])) {
            Self::Command
        } else if begins_with(sql, &["COMMIT", "END"]) {
            Self::Commit
        } else {
            Self::Rollback
        }
    }
}

/// Removes the comments from a text that has no strings.
fn without_comments(mut sql: &str) -> String {
    let mut bare = String::new();
    loop {
        sql = without_leading_comments(sql);
        let Some(first) = sql.chars().next() else {
            return bare;
        };
        let rest = &sql[first.len_utf8()..];
        let end = rest
            .find(['/', '-', '#'])
            .map_or(sql.len(), |at| at + first.len_utf8());
        bare.extend([&sql[..end], " "]);
        sql = &sql[end..];
    }
}

/// Whether a piece of a text may begin a body that has semicolons of its own.
fn has_body<DB: Dialect>(sql: &str) -> bool {
    begins_with(sql, &["ALTER", "BEGIN", "CREATE"])
        && match DB::SYNTAX {
            Syntax::Postgres => has_word(sql, &["atomic", "rule"]),
            _ => mentions(
                sql,
                &["ATOMIC", "EVENT", "FUNCTION", "PROCEDURE", "TRIGGER"],
            ),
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
pub(crate) enum Text<DB: Dialect> {
    Whole(Verb),
    /// It runs statement by statement. `is_atomic` says that they share one local transaction, as on
    /// PostgreSQL.
    Pieces {
        pieces: Vec<Statement<DB>>,
        is_atomic: bool,
    },
}

impl<DB: Dialect> Text<DB> {
    pub(crate) fn of(statement: &Statement<DB>) -> Self {
        let split = match DB::SYNTAX {
            Syntax::MySql => DB::split,
            _ => postgres::analysis::split,
        };
        let has_no_body =
            |pieces: &Vec<Statement<DB>>| !pieces.iter().any(|it| has_body::<DB>(it.sql.as_str()));
        let sql = statement.sql.as_str();
        let Some(pieces) = statement.split(split).filter(has_no_body) else {
            let rest = sql.split_once(';').map_or("", |(_, rest)| rest);
            // A function's body on PostgreSQL is a string, so that text may be one statement.
            let is_one = DB::SYNTAX == Syntax::Postgres && split(sql).is_none();
            return Self::Whole(match Verb::of::<DB>(sql) {
                Verb::Rows => Verb::Rows,
                _ if !is_one && mentions(rest, ROWS) => Verb::Script,
                verb => verb,
            });
        };
        let controls =
            |piece: &Statement<DB>| Verb::of::<DB>(piece.sql.as_str()).controls_transaction();
        let is_atomic = DB::SYNTAX == Syntax::Postgres && !pieces.iter().any(controls);
        Self::Pieces { pieces, is_atomic }
    }

    /// Whether a statement that is executed on the pool can be handled like that of a branch. The others
    /// need a connection with no transaction, at least if a procedure turns out to commit.
    pub(crate) fn is_simple(statement: &Statement<DB>) -> bool {
        matches!(Self::of(statement), Self::Whole(Verb::Rows))
            && !begins_with(statement.sql.as_str(), &["CALL", "DO"])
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
            (
                "START TRANSACTION /* a */ WITH CONSISTENT SNAPSHOT",
                Verb::Begin(Modes::default()),
            ),
            ("END TRANSACTION; -- done", Verb::Commit),
            ("COMMIT AND CHAIN", Verb::Command),
            ("rollback", Verb::Rollback),
            ("ROLLBACK TO a", Verb::Command),
            ("SET statement_timeout = 1", Verb::Command),
            ("CREATE INDEX CONCURRENTLY ON t (a)", Verb::Definition),
            ("", Verb::Command),
        ] {
            assert_eq!(Verb::of::<sqlx::Postgres>(sql), verb, "{sql}");
        }
        for (sql, verb) in [
            ("CALL pay(1)", Verb::Script),
            ("SET STATEMENT a = 1 FOR DELETE FROM t", Verb::Rows),
        ] {
            assert_eq!(Verb::of::<sqlx::MySql>(sql), verb, "{sql}");
        }
    }
}
