//! Recognizes SAVEPOINT, ROLLBACK TO and RELEASE in statement text.

use super::{
    mysql,
    postgres::lexer::tokenize,
    token::{LexError, Token, TokenKind},
};
use crate::names::RESERVED_PREFIX;

/// Maximum length of a text that is checked for a savepoint command, in bytes.
const MAX_BYTES: usize = 512;

/// A savepoint statement, with the savepoint's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SavepointCommand {
    /// SAVEPOINT.
    Set(String),
    /// ROLLBACK TO SAVEPOINT.
    RollBackTo(String),
    /// RELEASE SAVEPOINT.
    Release(String),
}

impl SavepointCommand {
    /// Parses PostgreSQL syntax. Returns `None` for any other statement.
    pub fn read(sql: &str) -> Option<Self> {
        Self::read_as(sql, tokenize, name_of)
    }

    /// Parses MariaDB syntax. Returns `None` for any other statement.
    pub fn read_mysql(sql: &str) -> Option<Self> {
        Self::read_as(sql, mysql::lexer::tokenize, mysql_name_of)
    }

    /// Renders the command as SQL that all databases accept. `quote` quotes the name.
    pub fn write(&self, quote: fn(&str) -> String) -> String {
        match self {
            Self::Set(name) => format!("SAVEPOINT {}", quote(name)),
            Self::RollBackTo(name) => format!("ROLLBACK TO SAVEPOINT {}", quote(name)),
            Self::Release(name) => format!("RELEASE SAVEPOINT {}", quote(name)),
        }
    }

    fn read_as(
        sql: &str,
        tokenize: fn(&str) -> Result<Vec<Token>, LexError>,
        name_of: fn(&str, &Token) -> Option<String>,
    ) -> Option<Self> {
        let start = sql.trim_start().as_bytes().first()?.to_ascii_lowercase();
        // Skip tokenizing unless the text starts like a savepoint command or a comment.
        if !matches!(start, b's' | b'r' | b'/' | b'-' | b'#') || sql.len() > MAX_BYTES {
            return None;
        }
        let tokens = tokenize(sql).ok()?;
        let mut rest = tokens.as_slice();
        while let [before @ .., last] = rest
            && last.is_symbol(';')
        {
            rest = before;
        }
        let first = rest.first()?;
        let (make, rest): (fn(String) -> Self, _) = if first.is_word(sql, "SAVEPOINT") {
            (Self::Set, &rest[1..])
        } else if first.is_word(sql, "RELEASE") {
            (Self::Release, without(sql, &rest[1..], "SAVEPOINT"))
        } else if first.is_word(sql, "ROLLBACK") {
            let rest = without(sql, &rest[1..], "WORK");
            let rest = without(sql, rest, "TRANSACTION");
            let (to, rest) = rest.split_first()?;
            if !to.is_word(sql, "TO") {
                return None;
            }
            (Self::RollBackTo, without(sql, rest, "SAVEPOINT"))
        } else {
            return None;
        };
        match rest {
            [name] => name_of(sql, name)
                .filter(|name| !name.starts_with(RESERVED_PREFIX))
                .map(make),
            _ => None,
        }
    }
}

/// Strips a leading optional keyword, unless it is the only token.
fn without<'a>(sql: &str, tokens: &'a [Token], word: &str) -> &'a [Token] {
    match tokens {
        [first, rest @ ..] if first.is_word(sql, word) && !rest.is_empty() => rest,
        _ => tokens,
    }
}

fn name_of(sql: &str, token: &Token) -> Option<String> {
    let text = &sql[token.span.clone()];
    match token.kind {
        TokenKind::Word => Some(text.to_ascii_lowercase()),
        TokenKind::QuotedIdentifier => Some(text[1..text.len() - 1].replace("\"\"", "\"")),
        _ => None,
    }
}

/// MariaDB ignores case and accents in savepoint names, so only ASCII names are accepted here.
fn mysql_name_of(sql: &str, token: &Token) -> Option<String> {
    let text = &sql[token.span.clone()];
    let name = match token.kind {
        TokenKind::Word => text.to_owned(),
        TokenKind::QuotedIdentifier => text[1..text.len() - 1].replace("``", "`"),
        _ => return None,
    };
    (name.is_ascii() && !name.ends_with(' ')).then(|| name.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::SavepointCommand::{self, *};

    #[test]
    fn parses_mariadb_savepoint_commands() {
        for (sql, command) in [
            ("SAVEPOINT A", Set("a".into())),
            ("# now\nsavepoint `B ``b`;", Set("b `b".into())),
            ("ROLLBACK WORK TO SAVEPOINT a", RollBackTo("a".into())),
            ("RELEASE SAVEPOINT a", Release("a".into())),
        ] {
            assert_eq!(SavepointCommand::read_mysql(sql), Some(command), "{sql}");
        }
        for sql in [
            "SAVEPOINT \"a\"",
            "SAVEPOINT é",
            "SAVEPOINT Accede_x",
            "ROLLBACK",
        ] {
            assert_eq!(SavepointCommand::read_mysql(sql), None, "{sql}");
        }
    }

    #[test]
    fn parses_postgres_savepoint_commands() {
        for (sql, command) in [
            ("SAVEPOINT a", Set("a".into())),
            ("/* now */ savepoint \"A \"\"b\";", Set("A \"b".into())),
            ("ROLLBACK TO a", RollBackTo("a".into())),
            ("rollback work to savepoint B ; ", RollBackTo("b".into())),
            (
                "ROLLBACK TRANSACTION TO savepoint",
                RollBackTo("savepoint".into()),
            ),
            ("RELEASE savepoint a", Release("a".into())),
            ("-- so\nRELEASE a", Release("a".into())),
        ] {
            assert_eq!(SavepointCommand::read(sql), Some(command), "{sql}");
        }
        for sql in [
            "ROLLBACK",
            "SELECT 1",
            "",
            "SAVEPOINT",
            "RELEASE a b",
            "ROLLBACK TO 'a'",
            "SAVEPOINT accede_x",
        ] {
            assert_eq!(SavepointCommand::read(sql), None, "{sql}");
        }
    }
}
