//! Splits MariaDB SQL into tokens.
//!
//! Assumes that `NO_BACKSLASH_ESCAPES` is not set, which a branch checks when it begins, and that
//! [`normalize`](super::text::normalize) has rewritten any names in double quotes.

use crate::token::{LexError, Scanner, Token, TokenKind};

/// Splits the text. `?` comes as [`TokenKind::Parameter`], `@name` as one
/// [`TokenKind::Symbol`] `@` before its name.
pub fn tokenize(sql: &str) -> Result<Vec<Token>, LexError> {
    Scanner::tokenize(sql, next)
}

fn in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || byte >= 0x80
}

/// Visits the tokens, also those before an error.
pub fn scan(sql: &str, visit: impl FnMut(Token)) -> Result<(), LexError> {
    Scanner::scan(sql, next, visit)
}

pub(super) fn next(text: &mut Scanner<'_>) -> Result<(), LexError> {
    let start = text.at;
    match text.peek(0) {
        0 => return Err(LexError("a NUL byte")),
        b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c => text.at += 1,
        b'#' => line_comment(text),
        b'-' if text.peek(1) == b'-' && matches!(text.peek(2), 0..=b' ' | 0x7f) => {
            line_comment(text)
        }
        b'/' if text.peek(1) == b'*' => block_comment(text)?,
        quote @ (b'\'' | b'"') => {
            text.quoted(quote, true)?;
            text.push(TokenKind::Text, start);
        }
        b'`' => {
            text.quoted(b'`', false)?;
            text.push(TokenKind::QuotedIdentifier, start);
        }
        b'?' => {
            text.at += 1;
            text.push(TokenKind::Parameter, start);
        }
        // After `name.` comes another name, even if it begins with a digit.
        b'.' if start > 0 && in_word(text.bytes[start - 1]) && in_word(text.peek(1)) => {
            text.symbol();
            text.take_while(in_word);
            text.push(TokenKind::Word, start + 1);
        }
        // `\N` means NULL, and a keyword may follow it without a space.
        b'\\' if text.peek(1) == b'N' => {
            text.at += 2;
            text.push(TokenKind::Number, start);
        }
        byte if byte.is_ascii_digit() || (byte == b'.' && text.peek(1).is_ascii_digit()) => {
            number(text, start);
        }
        byte if in_word(byte) => word(text, start)?,
        b'(' => text.opening_bracket(),
        b')' => text.closing_bracket()?,
        _ => text.symbol(),
    }
    Ok(())
}

/// Consumes a number, or an identifier that begins with a digit.
fn number(text: &mut Scanner<'_>, start: usize) {
    text.take_while(|b| b.is_ascii_digit());
    let has_point = text.peek(0) == b'.';
    if has_point {
        text.take_while(|b| b.is_ascii_digit() || b == b'.');
    }
    let sign = usize::from(matches!(text.peek(1), b'+' | b'-'));
    if matches!(text.peek(0), b'e' | b'E') && text.peek(1 + sign).is_ascii_digit() {
        text.at += 1 + sign;
        text.take_while(|b| b.is_ascii_digit());
    } else if !has_point && in_word(text.peek(0)) {
        text.take_while(in_word);
        return text.push(TokenKind::Word, start);
    }
    text.push(TokenKind::Number, start);
}

fn word(text: &mut Scanner<'_>, start: usize) -> Result<(), LexError> {
    text.take_while(in_word);
    let word = &text.bytes[start..text.at];
    // The prefixes b, x and n form one string token with a quote that directly follows, as in
    // x'00'.
    if text.peek(0) == b'\'' && matches!(word, b"b" | b"B" | b"x" | b"X" | b"n" | b"N") {
        text.quoted(b'\'', true)?;
        text.push(TokenKind::Text, start);
    } else {
        text.push(TokenKind::Word, start);
    }
    Ok(())
}

fn line_comment(text: &mut Scanner<'_>) {
    text.take_while(|b| b != b'\n');
}

/// Skips a block comment, which cannot nest. Executable comments are refused.
fn block_comment(text: &mut Scanner<'_>) -> Result<(), LexError> {
    if text.peek(2) == b'!' || (text.peek(2) == b'M' && text.peek(3) == b'!') {
        return Err(LexError("an executable comment (/*! … */)"));
    }
    text.at += 2;
    while text.at < text.bytes.len() {
        if text.peek(0) == b'*' && text.peek(1) == b'/' {
            text.at += 2;
            return Ok(());
        }
        text.at += 1;
    }
    Err(LexError("an unterminated comment"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(sql: &str) -> Vec<&str> {
        let tokens = tokenize(sql).expect("valid");
        tokens.into_iter().map(|t| &sql[t.span]).collect()
    }

    #[test]
    fn any_control_character_after_two_dashes_starts_a_comment() {
        assert_eq!(texts("1 --\x7f'\n, f() # '"), ["1", ",", "f", "(", ")"]);
    }

    #[test]
    fn tokenizes_quotes_comments_and_numbers_like_mariadb() {
        assert_eq!(
            texts("SELECT a.`b``c`, 'it\\'s' # where\n FROM \"x\" /* /* n */ WHERE x=? -- end"),
            [
                "SELECT", "a", ".", "`b``c`", ",", "'it\\'s'", "FROM", "\"x\"", "WHERE", "x", "=",
                "?"
            ]
        );
        assert_eq!(texts("1--1"), ["1", "-", "-", "1"]);
        assert_eq!(
            texts("1.5e-3 2a x'00' @v"),
            ["1.5e-3", "2a", "x'00'", "@", "v"]
        );
        assert_eq!(
            texts("1e1FROM 1ex d.1e1 \\NOR .5"),
            ["1e1", "FROM", "1ex", "d", ".", "1e1", "\\N", "OR", ".5"]
        );
        assert_eq!(texts("größe = 'ß'"), ["größe", "=", "'ß'"]);
    }

    #[test]
    fn rejects_unterminated_tokens_and_executable_comments() {
        for bad in [
            "'a",
            "\"a",
            "`a",
            "/* ",
            "(a",
            "a)",
            "'\\'",
            "a\0b",
            "/*! DROP */",
            "/*M!100100 x */",
        ] {
            assert!(tokenize(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn tokenizing_random_text_never_panics_and_yields_ordered_spans(sql in "[a-zé'\"`#/*!\\-\\\\()0-9 .;?@\n]{0,60}") {
            if let Ok(tokens) = tokenize(&sql) {
                let mut end = 0;
                for token in tokens {
                    prop_assert!(token.span.start >= end && token.span.end > token.span.start);
                    prop_assert!(sql.get(token.span.clone()).is_some());
                    end = token.span.end;
                }
            }
        }
    }
}
