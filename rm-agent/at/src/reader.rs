//! A statement's text and tokens, with the lookups that all parsed dialects share.

use std::any::TypeId;

use sqlparser::{
    ast::Statement,
    dialect::{Dialect, MySqlDialect},
    parser::Parser,
};

use super::{
    statement::Unsupported,
    token::{LexError, Token, TokenKind, is_keyword_at, tokens_of, too_many_tokens},
};
use crate::{
    advice::{how_to_publish, is_for_proxy},
    limits,
    names::RESERVED_PREFIX,
};

/// Splits a text into its statements with `tokenize`, if it has more than one.
pub(crate) fn split_by(
    sql: &str,
    tokenize: fn(&str) -> Result<Vec<Token>, LexError>,
) -> Option<Vec<&str>> {
    if !sql.contains(';') || sql.len() > limits::MAX_SQL_BYTES {
        return None;
    }
    let tokens = tokenize(sql).ok()?;
    let parts = tokens.split(|token| token.is_symbol(';') && token.depth == 0);
    let texts: Vec<&str> = parts
        .filter_map(|part| Some(&sql[part.first()?.span.start..part.last()?.span.end]))
        .collect();
    (texts.len() > 1).then_some(texts)
}

/// Analyzes a statement with both the lexer, which locates the clauses, and the parser, which knows
/// their meaning. A statement is refused if either of them fails, or if they disagree.
pub(crate) struct Reader<'a, D> {
    pub(crate) sql: &'a str,
    pub(crate) tokens: Vec<Token>,
    dialect: D,
}

impl<'a, D: Dialect> Reader<'a, D> {
    /// Reads the tokens of a statement; `None` if there are none.
    pub(crate) fn new(
        sql: &'a str,
        tokenize: fn(&str) -> Result<Vec<Token>, LexError>,
        dialect: D,
    ) -> Result<Option<Self>, Unsupported> {
        let mut tokens = tokens_of(sql, tokenize)?;
        while tokens.last().is_some_and(|t| t.is_symbol(';')) {
            tokens.pop();
        }
        if tokens.iter().any(|t| t.is_symbol(';')) {
            return Err(Unsupported::new(
                "a parameterized query contains several statements",
                "send them one at a time, or without parameters through raw_sql",
            ));
        }
        Ok((!tokens.is_empty()).then_some(Self {
            sql,
            tokens,
            dialect,
        }))
    }

    pub(crate) fn word_at(&self, index: usize, word: &str) -> bool {
        is_keyword_at(self.sql, &self.tokens, index, word)
    }

    pub(crate) fn end(&self) -> usize {
        self.tokens.last().map_or(self.sql.len(), |t| t.span.end)
    }

    /// Finds the first occurrence of a keyword outside all brackets, starting at the token `from`.
    pub(crate) fn find(&self, from: usize, word: &str) -> Option<usize> {
        (from..self.tokens.len()).find(|&i| self.tokens[i].depth == 0 && self.word_at(i, word))
    }

    /// The tokens between the brackets of each row of an INSERT that has only constants and parameters.
    fn constant_rows(&self) -> Vec<&[Token]> {
        let is_insert = self.word_at(0, "INSERT") || self.word_at(0, "REPLACE");
        let Some(values) = self.find(1, "VALUES").filter(|_| is_insert) else {
            return Vec::new();
        };
        let is_constant = |token: &Token| match token.kind {
            TokenKind::Number | TokenKind::Text | TokenKind::Parameter => true,
            TokenKind::Symbol(symbol) => matches!(symbol, ',' | '-'),
            TokenKind::Word => {
                let mut words = ["NULL", "DEFAULT", "TRUE", "FALSE"].into_iter();
                words.any(|word| token.is_word(self.sql, word))
            }
            TokenKind::QuotedIdentifier => false,
        };
        let rest = &self.tokens[values + 1..];
        let ends_rows = |token: &Token| token.depth == 0 && token.kind == TokenKind::Word;
        let rows = rest.split(ends_rows).next().unwrap_or_default();
        let rows = rows.split(|token| token.depth == 0);
        Vec::from_iter(rows.filter(|row| row.len() > 1 && row.iter().all(is_constant)))
    }

    /// The syntax tree of the statement. `text` is its text, in which only the tokens of an INSERT must
    /// have kept their positions. A row of constants gets a single value, because it tells nothing.
    pub(crate) fn tree_of(&self, text: &str) -> Result<Statement, Unsupported> {
        let (mut abridged, mut copied, mut count) = (String::new(), 0, self.tokens.len());
        let is_in_text = |row: &&[Token]| row[row.len() - 1].span.end <= text.len();
        for row in self.constant_rows().into_iter().take_while(is_in_text) {
            abridged.extend([&text[copied..row[0].span.start], "0"]);
            copied = row[row.len() - 1].span.end;
            count -= row.len() - 1;
        }
        if count > limits::MAX_PARSED_TOKENS {
            return Err(too_many_tokens(limits::MAX_PARSED_TOKENS));
        }
        self.whole_tree_of(&(abridged + &text[copied..]))
    }

    /// The syntax tree of a text that contains one statement, with all its values.
    pub(crate) fn whole_tree_of(&self, text: &str) -> Result<Statement, Unsupported> {
        let mut statements = Parser::parse_sql(&self.dialect, text).map_err(|error| {
            Unsupported::new(
                format!("the agent cannot parse it ({error})"),
                self.or_xa("use simpler syntax"),
            )
        })?;
        match (statements.pop(), statements.is_empty()) {
            (Some(statement), true) => Ok(statement),
            _ => Err(self.parser_mismatch()),
        }
    }

    pub(crate) fn no_reserved_names(&self) -> Result<(), Unsupported> {
        let reserved = self.tokens.iter().find(|t| {
            let text = self.sql[t.span.clone()].trim_start_matches(['"', '`']);
            matches!(t.kind, TokenKind::Word | TokenKind::QuotedIdentifier)
                // The names of these two tables of Accede are allowed, because their rows are
                // undone like the application's own.
                && !matches!(text, "accede_inbox" | "accede_answer")
                && text
                    .get(..RESERVED_PREFIX.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(RESERVED_PREFIX))
        });
        match reserved {
            Some(token) => {
                let name = &self.sql[token.span.clone()];
                let advice = if name.to_ascii_lowercase().contains("accede_outbox") {
                    how_to_publish(self.is_mysql()).to_owned()
                } else {
                    format!(
                        "names that start with {RESERVED_PREFIX} are reserved, so choose another one"
                    )
                };
                Err(Unsupported::new(format!("it uses the name {name}"), advice))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn parser_mismatch(&self) -> Unsupported {
        Unsupported::new(
            "the agent cannot identify its clauses",
            self.or_xa("put subexpressions in parentheses"),
        )
    }

    fn is_mysql(&self) -> bool {
        self.dialect.dialect() == TypeId::of::<MySqlDialect>()
    }

    /// Adds XA mode as an alternative to the advice, if the user has that mode.
    fn or_xa(&self, advice: &str) -> String {
        if is_for_proxy() && self.is_mysql() {
            advice.to_owned()
        } else {
            format!("{advice}, or use XA mode")
        }
    }
}
