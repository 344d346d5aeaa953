//! Classifies SQL text for XA: whether it would end the local transaction without the branch
//! knowing, and whether it may write. Everything else is left to the database.

use crate::{
    at::token::{LexError, Token},
    error::Error,
    limits,
};

/// The database-specific rules for classifying statements.
pub(crate) struct Dialect {
    pub(crate) tokenize: fn(&str) -> Result<Vec<Token>, LexError>,
    /// The command that opens, ends or prepares a transaction, if the statement is one.
    pub(crate) control: fn(&str, &[Token]) -> Option<&'static str>,
    /// First words of statements that change nothing by themselves.
    pub(crate) reading: &'static [&'static str],
    /// Keywords, such as INTO, that make a statement count as a write although its first word is
    /// that of a read.
    pub(crate) writing: &'static [&'static str],
    /// `counted` holds the first words of statements whose row count shows whether they wrote, and
    /// `uncounted` the keywords that make that count unreliable.
    pub(crate) counted: &'static [&'static str],
    pub(crate) uncounted: &'static [&'static str],
    /// Whether a function that the statement calls may write.
    pub(crate) calls: fn(&str, &[Token]) -> bool,
}

/// The classification of an SQL text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Text {
    /// The number of statements.
    pub(crate) statements: usize,
    /// Whether the text writes.
    pub(crate) writes: Writes,
    /// The text has one of the dialect's `uncounted` keywords, so it may run further statements.
    is_indirect: bool,
}

impl Text {
    /// Whether this is one write or locking read, all of which a lock timeout takes back.
    pub(crate) fn is_one_write(self) -> bool {
        self.statements == 1 && self.writes != Writes::No && !self.is_indirect
    }
}

/// Whether a text writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Writes {
    /// The text does not write by itself.
    No,
    /// The text writes if it reports an affected row.
    IfRows,
    /// The text must be assumed to write.
    Yes,
}

impl Dialect {
    /// Classifies SQL text, and also returns its tokens.
    ///
    /// # Errors
    /// [`Error::TransactionControl`] if it contains a transaction control statement,
    /// [`Error::TooLarge`], or [`Error::Statement`] if it cannot be tokenized.
    pub(crate) fn read(&self, sql: &str) -> Result<(Text, Vec<Token>), Error> {
        if sql.len() > limits::MAX_XA_SQL_BYTES {
            return Err(Error::TooLarge {
                what: format!("the size of the statement ({} bytes)", sql.len()),
                limit: limits::MAX_XA_SQL_BYTES,
            });
        }
        let tokens = (self.tokenize)(sql).map_err(|error| Error::Statement {
            part: format!("it contains {}", error.0),
            advice: "fix the SQL text".to_owned(),
        })?;
        let mut text = Text {
            statements: 0,
            writes: Writes::No,
            is_indirect: false,
        };
        // Split at every semicolon, even inside parentheses. A control statement in a function
        // body, as in BEGIN ATOMIC, is therefore refused as well.
        for statement in tokens.split(|token| token.is_symbol(';')) {
            let words = statement
                .iter()
                .position(|token| !token.is_symbol('('))
                .map_or(&[][..], |first| &statement[first..]);
            let Some(first) = words.first() else { continue };
            if let Some(command) = (self.control)(sql, words) {
                return Err(Error::TransactionControl {
                    command: command.to_owned(),
                });
            }
            text.statements += 1;
            let begins = |with: &[&str]| with.iter().any(|word| first.is_word(sql, word));
            let has = |words: &[&str]| {
                let one = |token: &Token| words.iter().any(|word| token.is_word(sql, word));
                statement.iter().any(one)
            };
            text.is_indirect |= has(self.uncounted);
            let writes = if begins(self.reading) && !has(self.writing) {
                Writes::No
            } else if begins(self.counted) && !has(self.uncounted) {
                Writes::IfRows
            } else {
                Writes::Yes
            };
            text.writes = text.writes.max(match writes {
                Writes::No | Writes::IfRows if (self.calls)(sql, statement) => Writes::Yes,
                writes => writes,
            });
        }
        Ok((text, tokens))
    }
}
