//! Tokens that borrow their text, and a cursor with which SQL is read without a parser.

use super::lexer;
use crate::token::TokenKind;

/// A token of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A keyword, or an identifier without quotes.
    Word(&'a str),
    /// A semicolon that ends a statement.
    End,
    /// Anything else, as it is written.
    Other(&'a str),
}

/// Visits the tokens of a text. Returns false if it could not be read to its end.
pub fn scan<'a>(sql: &'a str, mut visit: impl FnMut(Token<'a>)) -> bool {
    let scanned = lexer::scan(sql, |token| {
        visit(match token.kind {
            TokenKind::Word => Token::Word(&sql[token.span]),
            TokenKind::Symbol(';') if token.depth == 0 => Token::End,
            _ => Token::Other(&sql[token.span]),
        });
    });
    scanned.is_ok()
}

impl<'a> Token<'a> {
    /// The token as it is written. It is empty for the end of a statement.
    #[must_use]
    pub fn text(self) -> &'a str {
        match self {
            Self::Word(text) | Self::Other(text) => text,
            Self::End => "",
        }
    }

    /// Whether the token is one of `words`, which are separated by spaces.
    #[must_use]
    pub fn is(self, words: &str) -> bool {
        let Self::Word(found) = self else {
            return false;
        };
        let mut words = words.as_bytes().split(|byte| *byte == b' ');
        words.any(|word| word.eq_ignore_ascii_case(found.as_bytes()))
    }

    /// An identifier, quoted or not, as PostgreSQL stores it.
    #[must_use]
    pub fn name(self) -> Option<String> {
        const NAME_BYTES: usize = 63;
        let mut name = match self {
            Self::Word(name) => name.to_ascii_lowercase(),
            _ => self
                .text()
                .strip_prefix('"')?
                .strip_suffix('"')?
                .replace("\"\"", "\""),
        };
        name.truncate(name.floor_char_boundary(NAME_BYTES));
        Some(name)
    }

    /// The content of a string constant. Backslash escapes stay as they are.
    pub(super) fn content(self) -> Option<String> {
        let Self::Other(text) = self else {
            return None;
        };
        if let Some(tag) = text.strip_prefix('$').and_then(|rest| rest.find('$')) {
            let quote = &text[..tag + 2];
            return Some(text.strip_prefix(quote)?.strip_suffix(quote)?.to_owned());
        }
        let quoted = text
            .trim_start_matches(['e', 'E'])
            .strip_prefix('\'')?
            .strip_suffix('\'')?;
        Some(quoted.replace("''", "'"))
    }
}

/// The tokens of a statement, or of a part of one. Any index beyond them has [`Token::End`].
#[derive(Clone, Copy, Debug)]
pub struct Tokens<'a>(pub &'a [Token<'a>]);

impl<'a> Tokens<'a> {
    /// The token at `index`.
    #[must_use]
    pub fn at(self, index: usize) -> Token<'a> {
        self.0.get(index).copied().unwrap_or(Token::End)
    }

    /// The token that stands `distance` places before `index`.
    #[must_use]
    pub fn before(self, index: usize, distance: usize) -> Token<'a> {
        self.at(index.wrapping_sub(distance))
    }

    /// Whether the token at `index` is one of `words`, which are separated by spaces.
    #[must_use]
    pub fn is(self, index: usize, words: &str) -> bool {
        self.at(index).is(words)
    }

    /// Whether the token at `index` is this symbol.
    #[must_use]
    pub fn is_symbol(self, index: usize, symbol: &str) -> bool {
        self.at(index) == Token::Other(symbol)
    }

    /// The tokens from `index` on.
    #[must_use]
    pub fn from(self, index: usize) -> Self {
        Self(self.0.get(index..).unwrap_or_default())
    }

    /// Skips the first token if it is one of `words`.
    #[must_use]
    pub fn skip(self, words: &str) -> Self {
        self.from(usize::from(self.is(0, words)))
    }

    /// The index at which these words follow each other.
    #[must_use]
    pub fn find(self, phrase: &str) -> Option<usize> {
        let is_at = |start: &usize| {
            (*start..)
                .zip(phrase.split(' '))
                .all(|(index, word)| self.is(index, word))
        };
        (0..self.0.len()).find(is_at)
    }

    /// The identifier at `index`.
    #[must_use]
    pub fn name(self, index: usize) -> Option<String> {
        self.at(index).name()
    }

    /// The indexes of the tokens that are not inside brackets, up to the end of the statement or of
    /// the brackets around the first one. Brackets do not count as inside themselves.
    pub fn outermost(self) -> impl Iterator<Item = usize> {
        let mut depth = 0_usize;
        let with_depth = self.0.iter().enumerate().map_while(move |(index, token)| {
            let before = depth;
            match token {
                Token::End => return None,
                Token::Other("(" | "[") => depth += 1,
                Token::Other(")" | "]") => depth = depth.checked_sub(1)?,
                _ => {}
            }
            Some((index, before.min(depth)))
        });
        with_depth.filter_map(|(index, depth)| (depth == 0).then_some(index))
    }
}
