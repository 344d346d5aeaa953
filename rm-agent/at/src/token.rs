//! Tokens with source positions, and the scanner that all dialects share.
//!
//! A lexer knows just enough (quotes, comments, nesting) to locate the clauses in the user's SQL.
//! The rest of the text is passed on byte for byte instead of being printed from a syntax tree.

use std::ops::Range;

use super::statement::Unsupported;
use crate::limits;

/// The kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// An unquoted word: keyword or identifier.
    Word,
    /// An identifier in double quotes, or in backticks in MariaDB and MySQL.
    QuotedIdentifier,
    /// Any form of string constant.
    Text,
    /// A number.
    Number,
    /// `$1` or `?`.
    Parameter,
    /// Any other single character, such as an operator or a bracket.
    Symbol(char),
}

/// One token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub kind: TokenKind,
    /// The token's position in the text, in bytes.
    pub span: Range<usize>,
    /// How many brackets are open around the token. A bracket does not count itself.
    pub depth: usize,
}

impl Token {
    /// Whether the token is this keyword, ignoring case.
    pub fn is_word(&self, sql: &str, word: &str) -> bool {
        self.kind == TokenKind::Word && sql[self.span.clone()].eq_ignore_ascii_case(word)
    }

    pub fn is_symbol(&self, symbol: char) -> bool {
        self.kind == TokenKind::Symbol(symbol)
    }
}

/// Whether the token at `index` is this keyword, and not a part of a name.
pub(crate) fn is_keyword_at(sql: &str, tokens: &[Token], index: usize, word: &str) -> bool {
    let is_word = tokens.get(index).is_some_and(|t| t.is_word(sql, word));
    is_word && !continues_name(tokens, index)
}

/// Whether the token at `index` directly follows a period or an `@`. Even a reserved word is then
/// a name, as in `card.limit` and MySQL's `@limit`.
pub(crate) fn continues_name(tokens: &[Token], index: usize) -> bool {
    tokens[..index].last().is_some_and(|previous| {
        matches!(previous.kind, TokenKind::Symbol('.' | '@'))
            && previous.span.end == tokens[index].span.start
    })
}

/// A lexing error, as a noun phrase that completes "it contains …".
#[derive(Debug, PartialEq, Eq)]
pub struct LexError(pub &'static str);

/// Runs `tokenize` after checking the length limit, and converts its error to a refusal.
pub(crate) fn tokens_of<'a, T>(
    sql: &'a str,
    tokenize: fn(&'a str) -> Result<Vec<T>, LexError>,
) -> Result<Vec<T>, Unsupported> {
    if sql.len() > limits::MAX_SQL_BYTES {
        return Err(Unsupported::new(
            format!("its text is {} bytes long", sql.len()),
            format!("keep it below {} bytes", limits::MAX_SQL_BYTES),
        ));
    }
    let tokens = tokenize(sql)?;
    if tokens.len() > limits::MAX_SQL_TOKENS {
        return Err(too_many_tokens(limits::MAX_SQL_TOKENS));
    }
    Ok(tokens)
}

/// The refusal of a text with more tokens than this.
pub fn too_many_tokens(limit: usize) -> Unsupported {
    Unsupported::new(
        format!("its text has over {limit} tokens"),
        "split it into several statements",
    )
}

impl From<LexError> for Unsupported {
    fn from(error: LexError) -> Self {
        Self::new(
            format!("it contains {}", error.0),
            "use plain, well-formed SQL",
        )
    }
}

/// The state of a lexer: the text, the current position and the bracket depth.
pub(crate) struct Scanner<'a> {
    pub(crate) sql: &'a str,
    pub(crate) bytes: &'a [u8],
    pub(crate) at: usize,
    depth: usize,
    tokens: Vec<Token>,
}

impl<'a> Scanner<'a> {
    /// Splits the text into tokens. `next` consumes the item at the current position.
    pub(crate) fn tokenize(
        sql: &'a str,
        next: impl Fn(&mut Self) -> Result<(), LexError>,
    ) -> Result<Vec<Token>, LexError> {
        let mut tokens = Vec::with_capacity((sql.len() / 4).min(1 << 16));
        Self::scan(sql, next, |token| tokens.push(token))?;
        Ok(tokens)
    }

    /// Like `tokenize`, without collecting the tokens. `visit` also sees the tokens before an
    /// error.
    pub(crate) fn scan(
        sql: &'a str,
        next: impl Fn(&mut Self) -> Result<(), LexError>,
        mut visit: impl FnMut(Token),
    ) -> Result<(), LexError> {
        let mut text = Self {
            sql,
            bytes: sql.as_bytes(),
            at: 0,
            depth: 0,
            tokens: Vec::new(),
        };
        while text.at < text.bytes.len() {
            next(&mut text)?;
            text.tokens.drain(..).for_each(&mut visit);
        }
        if text.depth == 0 {
            Ok(())
        } else {
            Err(LexError("an unmatched opening parenthesis or bracket"))
        }
    }

    /// Returns the byte `ahead` positions from the current one, or 0 past the end.
    pub(crate) fn peek(&self, ahead: usize) -> u8 {
        self.bytes.get(self.at + ahead).copied().unwrap_or(0)
    }

    /// Adds a token that spans from `start` to the current position.
    pub(crate) fn push(&mut self, kind: TokenKind, start: usize) {
        let (span, depth) = (start..self.at, self.depth);
        self.tokens.push(Token { kind, span, depth });
    }

    /// Consumes one character as a symbol token. It is always ASCII, because a non-ASCII byte
    /// starts a word.
    pub(crate) fn symbol(&mut self) {
        let start = self.at;
        self.at += 1;
        self.push(TokenKind::Symbol(char::from(self.bytes[start])), start);
    }

    pub(crate) fn opening_bracket(&mut self) {
        self.symbol();
        self.depth += 1;
    }

    pub(crate) fn closing_bracket(&mut self) -> Result<(), LexError> {
        self.depth = self
            .depth
            .checked_sub(1)
            .ok_or(LexError("an unmatched closing parenthesis or bracket"))?;
        self.symbol();
        Ok(())
    }

    pub(crate) fn take_while(&mut self, keep: impl Fn(u8) -> bool) {
        while self.at < self.bytes.len() && keep(self.bytes[self.at]) {
            self.at += 1;
        }
    }

    /// Advances past the closing quote. `backslash` enables backslash escapes.
    pub(crate) fn quoted(&mut self, quote: u8, backslash: bool) -> Result<(), LexError> {
        self.at += 1;
        while self.at < self.bytes.len() {
            match self.bytes[self.at] {
                b'\\' if backslash => self.at += 2,
                byte if byte == quote && self.peek(1) == quote => self.at += 2,
                byte if byte == quote => {
                    self.at += 1;
                    return Ok(());
                }
                _ => self.at += 1,
            }
        }
        Err(LexError("an unterminated quoted string"))
    }
}
