//! Splits SQLite SQL into words.
//!
//! A statement's effects are read from the bytecode that SQLite compiles it to. The lexer finds
//! only what must be known before SQLite sees the statement: where it starts and ends, and which
//! words it contains.

use std::ops::Range;

use crate::{
    statement::Unsupported,
    token::{LexError, tokens_of},
};

/// One token. Numbers, operators and parameters come as symbols, byte by byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A keyword or a plain name.
    Word(&'a str),
    /// A quoted name, without its quotes.
    Name(String),
    /// A string constant, such as `'text'`.
    Text,
    /// Any other token, represented by its first byte.
    Symbol(u8),
}

impl Token<'_> {
    pub fn is_word(&self, word: &str) -> bool {
        matches!(self, Self::Word(found) if found.eq_ignore_ascii_case(word))
    }

    /// The token as a lowercase name, if it can be one.
    pub fn name(&self) -> Option<String> {
        match self {
            Self::Word(name) => Some(name.to_ascii_lowercase()),
            Self::Name(name) => Some(name.to_ascii_lowercase()),
            Self::Text | Self::Symbol(_) => None,
        }
    }
}

/// The tokens of a text that is one statement, without its semicolons.
pub fn one_statement(sql: &str) -> Result<Vec<Token<'_>>, Unsupported> {
    let mut tokens = tokens_of(sql, tokenize)?;
    while tokens.last() == Some(&Token::Symbol(b';')) {
        tokens.pop();
    }
    if tokens.contains(&Token::Symbol(b';')) {
        return Err(Unsupported::new(
            "the query contains several statements",
            "send them one at a time",
        ));
    }
    Ok(tokens)
}

/// Whether the statement may make SQLite delete conflicting rows: it contains the word REPLACE
/// other than as a function name.
pub fn replaces(tokens: &[Token<'_>]) -> bool {
    tokens.iter().enumerate().any(|(index, token)| {
        token.is_word("REPLACE") && tokens.get(index + 1) != Some(&Token::Symbol(b'('))
    })
}

/// Splits SQLite SQL into tokens.
pub fn tokenize(sql: &str) -> Result<Vec<Token<'_>>, LexError> {
    Ok(with_spans(sql)?.into_iter().map(|it| it.0).collect())
}

/// Like [`tokenize`], with each token's position in bytes.
pub(super) fn with_spans(sql: &str) -> Result<Vec<(Token<'_>, Range<usize>)>, LexError> {
    let bytes = sql.as_bytes();
    let (mut tokens, mut spans) = (Vec::with_capacity(sql.len() / 4), Vec::new());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let (start, next) = (at, bytes.get(at + 1).copied());
        match byte {
            0 => return Err(LexError("a NUL byte")),
            b' ' | b'\t' | b'\n' | b'\r' | 0x0c => at += 1,
            b'-' if next == Some(b'-') => {
                let length = bytes[at..].iter().position(|&b| b == b'\n');
                at = length.map_or(bytes.len(), |length| at + length);
            }
            b'/' if next == Some(b'*') => {
                let end = sql[at + 2..].find("*/");
                at += 4 + end.ok_or(LexError("an unterminated comment"))?;
            }
            b'\'' => {
                at = quoted(bytes, at, b'\'')?;
                tokens.push(Token::Text);
            }
            quote @ (b'"' | b'`') => {
                let end = quoted(bytes, at, quote)?;
                let [one, two] = [1, 2].map(|n| char::from(quote).to_string().repeat(n));
                tokens.push(Token::Name(sql[at + 1..end - 1].replace(&two, &one)));
                at = end;
            }
            b'[' => {
                let end = sql[at..].find(']');
                let end = at + end.ok_or(LexError("an unterminated identifier"))?;
                tokens.push(Token::Name(sql[at + 1..end].to_owned()));
                at = end + 1;
            }
            b'$' | b'@' | b'#' | b':' => {
                let end = at + 1 + word_length(&bytes[at + 1..]);
                // After `(` or `::`, SQLite lets a parameter name continue with anything, even
                // quotes. This lexer would split such a text differently, so refuse it.
                if end > at + 1
                    && (bytes.get(end) == Some(&b'(') || bytes[end..].starts_with(b"::"))
                {
                    return Err(LexError("a parameter name with parentheses or colons"));
                }
                tokens.push(Token::Symbol(byte));
                at = end;
            }
            byte if in_word(byte) => {
                let end = at + word_length(&bytes[at..]);
                tokens.push(if byte.is_ascii_digit() {
                    Token::Symbol(byte)
                } else {
                    Token::Word(&sql[at..end])
                });
                at = end;
            }
            byte => {
                tokens.push(Token::Symbol(byte));
                at += 1;
            }
        }
        spans.resize(tokens.len(), start..at);
    }
    Ok(tokens.into_iter().zip(spans).collect())
}

fn in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || byte >= 0x80
}

fn word_length(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|&&byte| in_word(byte)).count()
}

/// Returns the offset after a quoted string. A doubled quote is an escaped quote.
fn quoted(bytes: &[u8], start: usize, quote: u8) -> Result<usize, LexError> {
    let mut at = start + 1;
    loop {
        match (bytes.get(at), bytes.get(at + 1)) {
            (None, _) => return Err(LexError("an unterminated quoted string")),
            (Some(&b), Some(&next)) if b == quote && next == quote => at += 2,
            (Some(&b), _) if b == quote => return Ok(at + 1),
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limits;

    fn refusal(sql: &str) -> String {
        one_statement(sql).expect_err(sql).part
    }

    #[test]
    fn tokenizes_keywords_quoted_names_and_symbols_and_skips_comments() {
        use Token::{Name, Symbol, Text, Word};
        assert_eq!(
            tokenize("UPDATE \"a\"\"b\" SET[c d]=`e` -- 'x\n/* ; */ + x'00' || 12.5 ?1 :n $n"),
            Ok(vec![
                Word("UPDATE"),
                Name("a\"b".into()),
                Word("SET"),
                Name("c d".into()),
                Symbol(b'='),
                Name("e".into()),
                Symbol(b'+'),
                Word("x"),
                Text,
                Symbol(b'|'),
                Symbol(b'|'),
                Symbol(b'1'),
                Symbol(b'.'),
                Symbol(b'5'),
                Symbol(b'?'),
                Symbol(b'1'),
                Symbol(b':'),
                Symbol(b'$'),
            ])
        );
    }

    #[test]
    fn one_statement_rejects_multiple_or_malformed_statements() {
        assert_eq!(one_statement("SELECT ';' ; ;-- ;").expect("one").len(), 2);
        for sql in ["SELECT 1; SELECT 2", "; SELECT 1"] {
            assert_eq!(
                refusal(sql),
                "the query contains several statements",
                "{sql}"
            );
        }
        for sql in ["SELECT 'x", "SELECT \"x", "SELECT [x", "SELECT /* 1"] {
            assert!(refusal(sql).contains("unterminated"), "{sql}");
        }
        // SQLite reads `$x(')` as one parameter, so the first text hides a DELETE in what looks
        // like a string.
        for sql in [
            "SELECT $x('); DELETE FROM t --'",
            "SELECT :a::b(x)",
            "SELECT @x(')",
        ] {
            assert!(refusal(sql).contains("a parameter name"), "{sql}");
        }
        assert_eq!(refusal("SELECT \0"), "it contains a NUL byte");
        let long = format!("SELECT '{}'", "x".repeat(limits::MAX_SQL_BYTES));
        assert!(refusal(&long).contains("bytes"));
    }

    #[test]
    fn replace_clause_is_distinguished_from_replace_function() {
        let has = |sql| replaces(&tokenize(sql).expect(sql));
        assert!(has("REPLACE INTO t VALUES (1)"));
        assert!(has("INSERT OR Replace INTO t VALUES (1)"));
        assert!(has("CREATE TABLE t (a UNIQUE ON CONFLICT REPLACE)"));
        assert!(!has("SELECT replace(a, 'x', 'y') FROM t"));
        assert!(!has("SELECT \"REPLACE\", 'REPLACE' -- REPLACE"));
    }

    proptest! {
        #[test]
        fn tokenizing_random_text_never_panics(text in "[ -~\u{e4}\0\n]{0,60}") {
            let _ = one_statement(&text);
        }
    }
}
