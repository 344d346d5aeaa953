//! Presents SQLite's SQL in the tokens that [searches](crate::access::search) read.

use super::lexer::{self, with_spans};
use crate::token::{LexError, Token, TokenKind};

/// How many words from here on affect no search, as in `UPDATE OR IGNORE` and `INDEXED BY name`.
fn ignored_words(
    previous: Option<&lexer::Token<'_>>,
    words: [Option<&lexer::Token<'_>>; 2],
) -> usize {
    let is = |token: Option<&lexer::Token<'_>>, word| token.is_some_and(|it| it.is_word(word));
    match words {
        [first, _] if is(first, "or") && (is(previous, "insert") || is(previous, "update")) => 2,
        [first, second] if is(first, "not") && is(second, "indexed") => 2,
        [first, second] if is(first, "indexed") && is(second, "by") => 3,
        _ => 0,
    }
}

pub(crate) fn tokenize(sql: &str) -> Result<Vec<Token>, LexError> {
    let (all, mut tokens) = (with_spans(sql)?, Vec::<Token>::new());
    let (mut index, mut depth) = (0, 0_usize);
    let word = |index: usize| all.get(index).map(|it| &it.0);
    while let Some((token, span)) = all.get(index) {
        let ignored = ignored_words(word(index.wrapping_sub(1)), [word(index), word(index + 1)]);
        index += ignored.max(1);
        let kind = match *token {
            _ if ignored > 0 => continue,
            lexer::Token::Word(_) => TokenKind::Word,
            lexer::Token::Name(_) => TokenKind::QuotedIdentifier,
            lexer::Token::Text => TokenKind::Text,
            lexer::Token::Symbol(b'0'..=b'9') => TokenKind::Number,
            lexer::Token::Symbol(b'?' | b'$' | b':' | b'@' | b'#') => TokenKind::Parameter,
            lexer::Token::Symbol(byte) => TokenKind::Symbol(byte.into()),
        };
        // The lexer splits `?1` and `1.5`.
        if let Some(last) = tokens.last_mut().filter(|last| last.span.end == span.start)
            && matches!(
                (last.kind, kind),
                (TokenKind::Parameter, TokenKind::Number)
                    | (
                        TokenKind::Number,
                        TokenKind::Number | TokenKind::Symbol('.')
                    )
            )
        {
            last.span.end = span.end;
            continue;
        }
        if kind == TokenKind::Symbol(')') {
            depth = (depth.checked_sub(1)).ok_or(LexError("an unmatched closing parenthesis"))?;
        }
        let span = span.clone();
        tokens.push(Token { kind, span, depth });
        depth += usize::from(kind == TokenKind::Symbol('('));
    }
    // SQLite and sqlx count these differently.
    let parameters = tokens.iter().filter(|it| it.kind == TokenKind::Parameter);
    let bare = Vec::from_iter(parameters.map(|it| it.span.len() == 1));
    if bare.contains(&true) && bare.contains(&false) {
        return Err(LexError("parameters with and without numbers"));
    }
    match depth {
        0 => Ok(tokens),
        _ => Err(LexError("an unmatched opening parenthesis")),
    }
}
