//! Rewrites SQL text into the one form that the lexer and the parser read.

use std::{borrow::Cow, fmt::Write as _};

use super::{lexer, quote};
use crate::token::{LexError, Scanner, TokenKind};

/// Returns a text that means the same to the server, but is UTF-8 and quotes names with backticks.
///
/// Drivers that put parameters into the text send binary strings as they are, and those become hex
/// literals. `ansi_quotes` says that the session reads double quotes as names.
pub fn normalize(sql: &[u8], ansi_quotes: bool) -> Result<Cow<'_, str>, LexError> {
    let has_names = ansi_quotes && sql.contains(&b'"');
    if let (Ok(text), false) = (str::from_utf8(sql), has_names) {
        return Ok(text.into());
    }
    let masked = mask_invalid(sql);
    let next = |text: &mut Scanner<'_>| {
        if !has_names || text.peek(0) != b'"' {
            return lexer::next(text);
        }
        let start = text.at;
        text.quoted(b'"', false)?;
        text.push(TokenKind::QuotedIdentifier, start);
        Ok(())
    };
    let (mut normal, mut copied, mut is_readable) = (String::with_capacity(sql.len()), 0, true);
    Scanner::scan(&masked, next, |token| {
        let (bytes, text) = (&sql[token.span.clone()], &masked[token.span.clone()]);
        let replacement = match (token.kind, bytes[0], bytes == text.as_bytes()) {
            (TokenKind::QuotedIdentifier, b'"', true) => {
                quote(&text[1..text.len() - 1].replace("\"\"", "\""))
            }
            (_, _, true) => return,
            (TokenKind::Text, b'\'' | b'"', false) => hex_literal(bytes),
            (_, _, false) => return is_readable = false,
        };
        normal += &masked[copied..token.span.start];
        normal += &replacement;
        copied = token.span.end;
    })?;
    if !is_readable {
        return Err(LexError("a name or a keyword that is not UTF-8"));
    }
    Ok((normal + &masked[copied..]).into())
}

/// Replaces each byte that is not UTF-8 with a letter, so that all offsets stay the same.
fn mask_invalid(sql: &[u8]) -> String {
    let mut masked = String::with_capacity(sql.len());
    for chunk in sql.utf8_chunks() {
        masked += chunk.valid();
        masked.extend(chunk.invalid().iter().map(|_| 'z'));
    }
    masked
}

/// Converts a string constant, with its quotes and escapes, to a hex literal.
fn hex_literal(constant: &[u8]) -> String {
    // The space keeps an introducer such as `_binary` apart.
    let mut hex = String::from(" X'");
    let mut push = |byte: u8| write!(hex, "{byte:02x}").expect("writing to a string succeeds");
    let mut bytes = constant[1..constant.len() - 1].iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' && byte != constant[0] {
            push(byte);
            continue;
        }
        match bytes.next().unwrap_or(byte) {
            b'0' => push(0),
            b'b' => push(8),
            b't' => push(b'\t'),
            b'n' => push(b'\n'),
            b'r' => push(b'\r'),
            b'Z' => push(26),
            // The server keeps the backslash before the wildcards of LIKE.
            wildcard @ (b'%' | b'_') => [b'\\', wildcard].into_iter().for_each(&mut push),
            other => push(other),
        }
    }
    hex + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_strings_become_hex_and_other_text_stays() {
        let sql = b"INSERT INTO t VALUES (_binary'\xff\\0\\'''\\\\\\%', '\xc3\xa9', \"\x80\"\"\") -- \xfe";
        let expected = "INSERT INTO t VALUES (_binary X'ff0027275c5c25', '\u{e9}',  X'8022') -- z";
        assert_eq!(normalize(sql, false).as_deref(), Ok(expected));
        assert!(normalize(b"SELECT `\xff`", false).is_err());
    }

    #[test]
    fn double_quotes_are_names_only_with_ansi_quotes() {
        let sql = r#"SELECT "a""`\", '"' FROM "t" -- ""#;
        let expected = r#"SELECT `a"``\`, '"' FROM `t` -- ""#;
        assert_eq!(normalize(sql.as_bytes(), true).as_deref(), Ok(expected));
        assert_eq!(normalize(sql.as_bytes(), false).as_deref(), Ok(sql));
    }
}
