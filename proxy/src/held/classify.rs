//! Splits a text into statements, and finds out what each means for a held session.

mod control;
mod markers;
#[cfg(test)]
mod tests;
mod time;

use std::{borrow::Cow, ops::Range, sync::Arc};

use accede_proxy_wire::{
    ErrorResponse, Scope, Statement, codes,
    held::{Access, Cursor, Kind, Sql},
    limits,
};
use accede_rm_agent::proxied::{Mode, Token, scan};
use bytes::Bytes;

pub(super) use self::markers::Markers;
use crate::classify::{is_word, name_of, only_reads, refusal};

/// The first keywords of statements whose expressions are evaluated when they run.
const QUERIES: &str =
    "select insert update delete with values table merge call explain execute prepare declare";

/// The first keywords of statements that touch no row.
const NEUTRAL: &str = "set reset show close deallocate discard load prepare";

/// The tokens of a statement, or of a part of one.
#[derive(Clone, Copy)]
struct Tokens<'a>(&'a [Token<'a>]);

impl<'a> Tokens<'a> {
    fn at(self, index: usize) -> Token<'a> {
        self.0.get(index).copied().unwrap_or(Token::End)
    }

    /// Whether the token at `index` is one of `words`, which are separated by spaces.
    fn is(self, index: usize, words: &str) -> bool {
        let token = self.at(index);
        matches!(token, Token::Word(_)) && words.split(' ').any(|word| is_word(token, word))
    }

    fn is_symbol(self, index: usize, symbol: &str) -> bool {
        self.at(index) == Token::Other(symbol)
    }

    fn from(self, index: usize) -> Self {
        Self(self.0.get(index..).unwrap_or_default())
    }

    /// Skips the first token if it is one of `words`.
    fn skip(self, words: &str) -> Self {
        self.from(usize::from(self.is(0, words)))
    }

    /// The index at which these words follow each other.
    fn find(self, phrase: &str) -> Option<usize> {
        let is_at = |start: &usize| {
            (*start..)
                .zip(phrase.split(' '))
                .all(|(index, word)| self.is(index, word))
        };
        (0..self.0.len()).find(is_at)
    }

    /// An identifier as the server stores it.
    fn name(self, index: usize) -> Option<String> {
        let mut name = name_of(self.at(index))?;
        name.truncate(name.floor_char_boundary(63));
        Some(name)
    }
}

fn text_of(token: Token<'_>) -> &str {
    match token {
        Token::Word(text) | Token::Other(text) => text,
        Token::End => "",
    }
}

/// A client's text, and the same as a string with equal offsets.
#[derive(Clone, Copy)]
struct Source<'a> {
    bytes: &'a [u8],
    text: &'a str,
}

impl Source<'_> {
    /// The offsets of the tokens, which must be from this text and not empty.
    fn span(self, tokens: &[Token<'_>]) -> Range<usize> {
        let offset =
            |text: &str| (text.as_ptr() as usize).saturating_sub(self.text.as_ptr() as usize);
        let mut texts = tokens
            .iter()
            .map(|token| text_of(*token))
            .filter(|text| !text.is_empty());
        let first = texts.next().unwrap_or(self.text);
        let last = texts.next_back().unwrap_or(first);
        offset(first)..offset(last) + last.len()
    }
}

/// Splits the text of a Query or Parse message into its statements, and classifies them for held
/// mode. A text without any gives one statement that does nothing.
#[must_use]
pub fn split(bytes: &[u8]) -> Vec<Sql> {
    if bytes.len() > limits::MAX_STATEMENT_BYTES {
        return vec![Sql {
            text: Bytes::copy_from_slice(bytes),
            access: Access::Call,
            refusal: Some(limits::too_long(bytes.len())),
            ..Sql::default()
        }];
    }
    // In other encodings too, any byte beyond ASCII is part of a word, a string or a comment.
    let text = std::str::from_utf8(bytes).map_or_else(
        |_| {
            Cow::Owned(
                bytes
                    .iter()
                    .map(|&byte| {
                        if byte.is_ascii() {
                            char::from(byte)
                        } else {
                            'z'
                        }
                    })
                    .collect(),
            )
        },
        Cow::Borrowed,
    );
    let source = Source { bytes, text: &text };
    let (mut tokens, mut ends, mut open_blocks) = (Vec::new(), vec![0], 0_usize);
    let is_readable = scan(&text, |token| {
        // The body of a function in SQL's own syntax has semicolons between BEGIN ATOMIC and END.
        if is_word(token, "atomic") && tokens.last().is_some_and(|last| is_word(*last, "begin"))
            || open_blocks > 0 && is_word(token, "case")
        {
            open_blocks += 1;
        } else if open_blocks > 0 && is_word(token, "end") {
            open_blocks -= 1;
        }
        match token {
            Token::End if open_blocks == 0 => ends.push(tokens.len()),
            token => tokens.push(token),
        }
    });
    ends.push(tokens.len());
    ends.dedup();
    if !is_readable {
        return vec![unreadable(source, Tokens(&tokens))];
    }
    if ends.len() <= 2 {
        return vec![classify(source, 0..bytes.len(), Tokens(&tokens))];
    }
    let statement = |ends: &[usize]| {
        let tokens = &tokens[ends[0]..ends[1]];
        classify(source, source.span(tokens), Tokens(tokens))
    };
    ends.windows(2).map(statement).collect()
}

/// Classifies a text that has a syntax error or an identifier with Unicode escapes. The proxy sends
/// it to a held session only as a single statement, and only if it cannot end the transaction.
fn unreadable(source: Source<'_>, tokens: Tokens<'_>) -> Sql {
    let message =
        "this text is malformed or uses a U& identifier, so the proxy cannot tell what it does";
    let is_query =
        tokens.is(0, QUERIES) && !tokens.is(0, "prepare execute") || tokens.is_symbol(0, "(");
    Sql {
        text: Bytes::copy_from_slice(source.bytes),
        access: Access::Call,
        refusal: (!is_query).then(|| ErrorResponse::new(codes::SYNTAX_ERROR, message)),
        ..Sql::default()
    }
}

fn classify(source: Source<'_>, span: Range<usize>, tokens: Tokens<'_>) -> Sql {
    let mut sql = Sql {
        text: Bytes::copy_from_slice(&source.bytes[span.clone()]),
        ..Sql::default()
    };
    if let Some((kind, refusal)) = control::read(tokens) {
        return Sql {
            kind,
            refusal,
            ..sql
        };
    }
    let is_query = tokens.is(0, QUERIES) || tokens.is_symbol(0, "(");
    let selects_into = tokens.find("into temp").or(tokens.find("into temporary"));
    let is_temporary = creates_temporary(tokens)
        || tokens.is(0, "select") && selects_into.is_some_and(|at| !tokens.is(at + 2, "from"));
    // The expressions in other statements, such as a column's default, run later.
    let is_filled = tokens.is(0, "create")
        && tokens.from(1).skip("unlogged").is(0, "table")
        && tokens.find("as with").is_some();
    let runs_now =
        is_query || is_temporary || is_filled || tokens.is(0, "do copy set reset notify");
    let mut markers = if runs_now {
        Markers::of_statement(tokens)
    } else {
        Markers::default()
    };
    if is_temporary && selects_into.is_some() {
        markers.temporary_table(tokens);
    }
    sql.access = match () {
        // It runs deferred triggers, and the local commit must take it back.
        () if tokens.is(0, "set") && tokens.is(1, "constraints") => Access::Call,
        () if tokens.0.is_empty() || tokens.is(0, NEUTRAL) => Access::None,
        () if tokens.is(0, "truncate") || markers.writes => Access::Write,
        () if tokens.is(0, "copy")
            && !tokens.is_symbol(1, "(")
            && tokens.find("from").is_some() =>
        {
            Access::Write
        }
        () if tokens.is(0, "select") && only_reads(&sql.text) => Access::Read,
        () if is_query || is_temporary || tokens.is(0, "do copy fetch move lock") => Access::Call,
        () => Access::Utility,
    };
    if is_query {
        sql.held_text = time::rewrite(source, span.clone(), tokens);
    }
    if markers.sets_xid {
        follow_xid(&mut sql);
    }
    sql.unpreparable = is_temporary
        .then_some("a temporary table")
        .or(markers.effects.notifies.then_some("NOTIFY"));
    sql.cursor = cursor(tokens);
    (sql.sets, sql.effects, sql.calls) = (markers.sets, markers.effects, markers.calls);
    if !sql.effects.emptied_tables.is_empty() {
        let message =
            "ON COMMIT DELETE ROWS would keep its rows until the global commit; use ON COMMIT DROP";
        sql.refusal = Some(refusal(message));
    }
    with_kind(sql, tokens)
}

/// Applies the rules for `accede.xid`, which are the same in all modes.
fn follow_xid(sql: &mut Sql) {
    match crate::classify(&sql.text, Mode::Xa) {
        Statement::SetXid(xid) => sql.kind = Kind::SetScope(Scope::from(xid)),
        Statement::SetScope(scope) => sql.kind = Kind::SetScope(scope),
        Statement::Invalid(error) => sql.kind = Kind::Invalid(error),
        Statement::Outside { refusal, .. } => {
            (sql.refusal, sql.requires_xid) = (Some(refusal), Some(false))
        }
        Statement::Irreversible(refusal) => {
            (sql.refusal, sql.requires_xid) = (Some(refusal), Some(true))
        }
        _ => {}
    }
}

fn cursor(tokens: Tokens<'_>) -> Option<Cursor> {
    if tokens.is(0, "declare") {
        tokens
            .find("with hold")
            .and(tokens.name(1))
            .map(Cursor::Hold)
    } else if tokens.is(0, "fetch move") {
        tokens.name(tokens.0.len() - 1).map(Cursor::Fetch)
    } else {
        tokens
            .is(0, "close")
            .then(|| Cursor::Close(tokens.name(1).filter(|_| !tokens.is(1, "all"))))
    }
}

fn creates_temporary(tokens: Tokens<'_>) -> bool {
    let kind = tokens
        .from(1)
        .skip("or")
        .skip("replace")
        .skip("local global");
    tokens.is(0, "create")
        && (kind.is(0, "temp temporary")
            || kind
                .0
                .iter()
                .take(5)
                .any(|token| is_word(*token, "pg_temp")))
}

fn with_kind(sql: Sql, tokens: Tokens<'_>) -> Sql {
    let name = |tokens: Tokens<'_>| tokens.name(0).map(|name| Box::from(name.as_bytes()));
    // EXPLAIN and CREATE TABLE … AS can run a prepared statement too.
    let executed = tokens
        .is(0, "execute explain")
        .then(|| tokens.find("execute"))
        .flatten();
    let executed = executed.or_else(|| {
        tokens
            .is(0, "create")
            .then(|| tokens.find("as execute"))
            .flatten()
            .map(|at| at + 1)
    });
    let kind = if tokens.is(0, "copy") {
        Kind::Copy
    } else if tokens.is(0, "lock") {
        Kind::Lock
    } else if tokens.is(0, "call do") {
        Kind::Procedure
    } else if tokens.is(0, "drop") {
        Kind::Drop
    } else if tokens.is(0, "deallocate") {
        let rest = tokens.from(tokens.0.len() - 1);
        Kind::Deallocate(name(rest).filter(|_| !rest.is(0, "all")))
    } else if let Some(name) = executed.and_then(|at| name(tokens.from(at + 1))) {
        Kind::Execute(name)
    } else if let Some(name) = name(tokens.from(1)).filter(|_| tokens.is(0, "prepare")) {
        let (text, held_text) = (sql.text.clone(), sql.held_text.clone());
        let writes = ["insert", "update", "delete", "merge"]
            .iter()
            .any(|verb| tokens.find(&format!("as {verb}")).is_some());
        let access = if writes { Access::Write } else { Access::Call };
        let kind = Kind::Prepare(name, Arc::new(Sql { access, ..sql }));
        return Sql {
            text,
            held_text,
            kind,
            ..Sql::default()
        };
    } else {
        return sql;
    };
    Sql { kind, ..sql }
}
