//! Splits PostgreSQL SQL into tokens.

use crate::token::{LexError, Scanner, Token, TokenKind};

/// Splits the text. Assumes `standard_conforming_strings = on`.
pub fn tokenize(sql: &str) -> Result<Vec<Token>, LexError> {
    Scanner::tokenize(sql, next)
}

/// Visits the tokens of a text of any size.
pub fn scan(sql: &str, visit: impl FnMut(Token)) -> Result<(), LexError> {
    Scanner::scan(sql, next, visit)
}

fn starts_word(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || byte >= 0x80
}

fn continues_word(byte: u8) -> bool {
    starts_word(byte) || byte.is_ascii_digit() || byte == b'$'
}

fn next(text: &mut Scanner<'_>) -> Result<(), LexError> {
    let start = text.at;
    match text.peek(0) {
        0 => return Err(LexError("a NUL byte")),
        b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c => text.at += 1,
        b'-' if text.peek(1) == b'-' => {
            let rest = &text.bytes[text.at..];
            let line = rest.iter().position(|&b| b == b'\n' || b == b'\r');
            text.at += line.unwrap_or(rest.len());
        }
        b'/' if text.peek(1) == b'*' => block_comment(text)?,
        b'\'' => {
            text.quoted(b'\'', false)?;
            text.push(TokenKind::Text, start);
        }
        b'"' => {
            text.quoted(b'"', false)?;
            text.push(TokenKind::QuotedIdentifier, start);
        }
        b'$' if text.peek(1).is_ascii_digit() => {
            text.at += 1;
            text.take_while(|b| b.is_ascii_digit());
            text.push(TokenKind::Parameter, start);
        }
        b'$' => dollar(text, start)?,
        byte if byte.is_ascii_digit() || (byte == b'.' && text.peek(1).is_ascii_digit()) => {
            number(text);
            text.push(TokenKind::Number, start);
        }
        byte if starts_word(byte) => word(text, start)?,
        b'(' | b'[' => text.opening_bracket(),
        b')' | b']' => text.closing_bracket()?,
        _ => text.symbol(),
    }
    Ok(())
}

fn number(text: &mut Scanner<'_>) {
    text.take_while(|b| b.is_ascii_digit() || b == b'.');
    if matches!(text.peek(0), b'e' | b'E') {
        let sign = usize::from(matches!(text.peek(1), b'+' | b'-'));
        if text.peek(1 + sign).is_ascii_digit() {
            text.at += 1 + sign;
            text.take_while(|b| b.is_ascii_digit());
        }
    }
}

fn word(text: &mut Scanner<'_>, start: usize) -> Result<(), LexError> {
    text.take_while(continues_word);
    let word = &text.sql[start..text.at];
    // The prefixes e, b, x and n form one string token with a quote that directly follows, as in
    // E'a'.
    if text.peek(0) == b'\'' && matches!(word, "e" | "E" | "b" | "B" | "x" | "X" | "n" | "N") {
        text.quoted(b'\'', word.eq_ignore_ascii_case("e"))?;
        text.push(TokenKind::Text, start);
    } else if word.eq_ignore_ascii_case("u")
        && text.peek(0) == b'&'
        && matches!(text.peek(1), b'\'' | b'"')
    {
        text.at += 1;
        if text.peek(0) == b'"' {
            return Err(LexError("a U& identifier"));
        }
        text.quoted(b'\'', false)?;
        text.push(TokenKind::Text, start);
    } else {
        text.push(TokenKind::Word, start);
    }
    Ok(())
}

fn dollar(text: &mut Scanner<'_>, start: usize) -> Result<(), LexError> {
    let tag_length = text.bytes[start + 1..]
        .iter()
        .position(|&b| !(starts_word(b) || b.is_ascii_digit()))
        .unwrap_or(0);
    let body = start + tag_length + 2;
    if text.bytes.get(body - 1) != Some(&b'$') {
        text.symbol();
        return Ok(());
    }
    let tag = &text.sql[start..body];
    let length = text.sql[body..]
        .find(tag)
        .ok_or(LexError("an unterminated dollar-quoted string"))?;
    text.at = body + length + tag.len();
    text.push(TokenKind::Text, start);
    Ok(())
}

fn block_comment(text: &mut Scanner<'_>) -> Result<(), LexError> {
    let mut open = 0_usize;
    while text.at < text.bytes.len() {
        match (text.peek(0), text.peek(1)) {
            (b'/', b'*') => {
                open += 1;
                text.at += 2;
            }
            (b'*', b'/') => {
                open -= 1;
                text.at += 2;
                if open == 0 {
                    return Ok(());
                }
            }
            _ => text.at += 1,
        }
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
    fn tokenizes_quotes_comments_and_numbers_like_postgres() {
        assert_eq!(
            texts("SELECT a.b, 'it''s' -- where\n FROM \"T\"\"x\" /* /* n */ */ WHERE x=$1"),
            [
                "SELECT",
                "a",
                ".",
                "b",
                ",",
                "'it''s'",
                "FROM",
                "\"T\"\"x\"",
                "WHERE",
                "x",
                "=",
                "$1"
            ]
        );
        assert_eq!(texts(r"E'a\'b' 'a\'"), [r"E'a\'b'", r"'a\'"]);
        assert_eq!(
            texts("$$ where $$ $q$ $$ $q$ a$1"),
            ["$$ where $$", "$q$ $$ $q$", "a$1"]
        );
        assert_eq!(texts("1.5e-3 .5 1e"), ["1.5e-3", ".5", "1", "e"]);
        assert_eq!(texts("größe = 'ß'"), ["größe", "=", "'ß'"]);
    }

    #[test]
    fn each_token_records_its_bracket_depth() {
        let tokens = tokenize("f((a))[1]").expect("valid");
        let depths: Vec<_> = tokens.iter().map(|t| t.depth).collect();
        assert_eq!(depths, [0, 0, 1, 2, 1, 0, 0, 1, 0]);
    }

    #[test]
    fn rejects_unterminated_tokens_and_unbalanced_brackets() {
        for bad in [
            "'a", "\"a", "/* /* */", "$a$ $b$", "(a", "a)", "E'\\'", "a\0b", "U&\"x\"",
        ] {
            assert!(tokenize(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn tokenizing_random_text_never_panics_and_yields_ordered_spans(sql in "[a-zé'\"$/*\\-\\\\()\\[\\]0-9 .;eEuU&\n]{0,60}") {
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
