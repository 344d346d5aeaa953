//! The isolation level and access mode that a `BEGIN` statement asks for.
//!
//! The agent begins local transactions itself, together with its own settings. So the statement is
//! parsed, and only these modes are taken from it.

use crate::error::Error;

const LEVELS: [&str; 4] = [
    "ISOLATION LEVEL READ UNCOMMITTED",
    "ISOLATION LEVEL READ COMMITTED",
    "ISOLATION LEVEL REPEATABLE READ",
    "ISOLATION LEVEL SERIALIZABLE",
];
/// Phrases of a `BEGIN` statement that affect neither the isolation level nor the access mode.
const NEUTRAL: [&str; 8] = [
    "BEGIN",
    "START",
    "SET",
    "TRANSACTION",
    "WORK",
    "READ WRITE",
    "NOT DEFERRABLE",
    "DEFERRED",
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Modes {
    /// The `ISOLATION LEVEL …` clause, if there is one.
    pub(crate) isolation: Option<&'static str>,
    pub(crate) read_only: bool,
    /// The transaction is `DEFERRABLE` (PostgreSQL only).
    pub(crate) deferrable: bool,
    /// SQLite only: `IMMEDIATE` or `EXCLUSIVE`.
    pub(crate) locking: Option<&'static str>,
}

impl Modes {
    pub(crate) fn parse(statement: &str) -> Result<Self, Error> {
        let text = statement.to_ascii_uppercase().replace([',', ';'], " ");
        let words: Vec<&str> = text.split_whitespace().collect();
        let (mut modes, mut rest) = (Self::default(), &words[..]);
        let flags = ["READ ONLY", "DEFERRABLE", "IMMEDIATE", "EXCLUSIVE"];
        while !rest.is_empty() {
            let mut phrases = [&LEVELS[..], &NEUTRAL, &flags].into_iter().flatten();
            let found = phrases.find_map(|phrase| {
                let after = rest.strip_prefix(&phrase.split(' ').collect::<Vec<_>>()[..])?;
                Some((*phrase, after))
            });
            let (phrase, after) = found.ok_or_else(|| Error::Statement {
                part: format!("begin_with does not support {:?}", rest.join(" ")),
                advice:
                    "give only an isolation level and an access mode, and run other statements \
                         in the transaction"
                        .to_owned(),
            })?;
            match phrase {
                "READ ONLY" => modes.read_only = true,
                "DEFERRABLE" => modes.deferrable = true,
                "IMMEDIATE" | "EXCLUSIVE" => modes.locking = Some(phrase),
                _ if LEVELS.contains(&phrase) => modes.isolation = Some(phrase),
                _ => {}
            }
            rest = after;
        }
        Ok(modes)
    }

    pub(crate) fn reads_uncommitted(self) -> bool {
        self.isolation == Some(LEVELS[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_begin_syntax_of_all_databases_and_rejects_other_sql() {
        let serializable = Some(LEVELS[3]);
        for (statement, isolation, read_only) in [
            ("BEGIN", None, false),
            (
                "begin transaction isolation level serializable;",
                serializable,
                false,
            ),
            (
                "START TRANSACTION READ ONLY,ISOLATION LEVEL SERIALIZABLE",
                serializable,
                true,
            ),
            (
                "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE;\n BEGIN",
                serializable,
                false,
            ),
            ("BEGIN READ WRITE NOT DEFERRABLE", None, false),
        ] {
            let expected = Modes {
                isolation,
                read_only,
                ..Modes::default()
            };
            assert_eq!(Modes::parse(statement).ok(), Some(expected), "{statement}");
        }
        for statement in [
            "BEGIN; DELETE FROM t",
            "BEGIN ISOLATION LEVEL",
            "SET SESSION x = 1",
        ] {
            assert!(Modes::parse(statement).is_err(), "{statement}");
        }
    }
}
