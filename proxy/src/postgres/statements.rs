//! Splits a text for PostgreSQL into statements. It tokenizes the text once, and finds all that the
//! classifiers of the modes need.

pub(crate) mod control;
mod keywords;

use accede_rm_agent::proxied::{Reader, Token, Tokens, scan};

pub(crate) use self::keywords::BEFORE_PARENTHESIS;
use self::keywords::Keywords;

/// One statement.
#[derive(Default)]
pub(crate) struct Scanned<'a> {
    pub(crate) reader: Reader<'a>,
    pub(crate) keywords: Keywords<'a>,
    /// The body of a function in SQL's own syntax has semicolons between BEGIN ATOMIC and END.
    is_in_body: bool,
}

impl<'a> Scanned<'a> {
    pub(crate) fn tokens(&self) -> Tokens<'_> {
        self.reader.tokens()
    }

    fn push(&mut self, token: Token<'a>) {
        let tokens = self.reader.tokens();
        let previous = |distance| tokens.before(tokens.0.len(), distance);
        if self.is_in_body {
            let is_empty = previous(1).is("atomic") && previous(2).is("begin");
            self.is_in_body = !(token.is("end") && (previous(1) == Token::End || is_empty));
        } else if token.is("atomic") && previous(1).is("begin") {
            let object = tokens.from(1).skip("or").skip("replace");
            self.is_in_body = tokens.is(0, "create") && object.is(0, "function procedure");
        }
        self.keywords.push(token);
        self.reader.push(token);
    }
}

/// Visits the statements of a text. Returns false if it could not be read to its end.
pub(crate) fn for_each<'a>(text: &'a str, mut visit: impl FnMut(Scanned<'a>)) -> bool {
    let mut finish = |mut statement: Scanned<'a>| {
        if !statement.tokens().0.is_empty() {
            statement.reader.finish();
            visit(statement);
        }
    };
    let mut current = Scanned::default();
    let is_readable = scan(text, |token| match token {
        Token::End if !current.is_in_body => finish(std::mem::take(&mut current)),
        token => current.push(token),
    });
    finish(current);
    is_readable
}
