//! Splits a text into statements, and finds out what each means for a held session.

mod query;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, collections::VecDeque, ops::Range, sync::Arc};

use accede_proxy_wire::{
    ErrorResponse, Scope, Statement,
    postgres::{
        codes,
        held::{Access, Cursor, Kind, Part, Sql},
    },
};
use accede_rm_agent::proxied::{Body, Mode, Token, Tokens};
use bytes::Bytes;

use crate::{
    limits::{LONG_TEXT_BYTES, MAX_WAITING_STATEMENTS, RECENT_KINDS},
    postgres::{
        classify::{is_standalone, reads_change, refusal, xid_change},
        statements::{self, Scanned, control},
    },
};

/// The first keywords of statements whose expressions are evaluated when they run.
const QUERIES: &str =
    "select insert update delete with values table merge call explain execute prepare declare";

/// The first keywords of statements that touch no row.
const NEUTRAL: &str = "set reset show close deallocate discard load prepare";

/// Splits the text of a Query or Parse message into its statements, and classifies them for held
/// mode. A text without any gives one statement that does nothing.
#[must_use]
pub fn split(bytes: &Bytes, reads_wait: bool) -> Vec<Part> {
    // In other encodings too, any byte beyond ASCII is part of a word, a string or a comment.
    let letter = |&byte: &u8| {
        if byte.is_ascii() {
            char::from(byte)
        } else {
            'z'
        }
    };
    let text =
        str::from_utf8(bytes).map_or_else(|_| bytes.iter().map(letter).collect(), Cow::Borrowed);
    let (mut parts, mut recent) = (Vec::new(), VecDeque::new());
    let mut add = |mut statement: Scanned<'_>, span: Range<usize>| {
        let mut sql = classify(&mut statement, bytes.slice(span.clone()));
        let only_queries = sql.access < Access::Write && !sql.effects.locks_rows;
        let is_bounded = parts.len() < MAX_WAITING_STATEMENTS && !statement.reader.is_abridged();
        if reads_wait && only_queries && is_bounded {
            sql.query = query::read(
                statement.tokens(),
                &text[span.clone()],
                sql.access == Access::Read,
            );
        }
        if sql.effects.locks_rows && sql.access < Access::Write && is_bounded {
            sql.locking = query::locking(statement.tokens(), &text[span.clone()]);
        }
        let like = share(sql, &mut recent);
        parts.push(Part { span, like });
    };
    // A single statement keeps the comments around it, which may be hints.
    let (mut last, mut is_single) = (None, true);
    let is_readable = statements::for_each(&text, |statement| {
        let span = span_of(statement.tokens().0, &text);
        if let Some((earlier, span)) = last.replace((statement, span)) {
            is_single = false;
            add(earlier, span);
        }
    });
    let (last, span) = last.unwrap_or_default();
    if !is_readable {
        return vec![Part::whole(unreadable(
            bytes,
            is_single.then(|| last.tokens()),
        ))];
    }
    add(last, if is_single { 0..bytes.len() } else { span });
    parts
}

/// The offsets of some tokens of `text`.
fn span_of(tokens: &[Token<'_>], text: &str) -> Range<usize> {
    let offset = |part: &str| part.as_ptr().addr().saturating_sub(text.as_ptr().addr());
    let mut parts = tokens
        .iter()
        .map(|token| token.text())
        .filter(|part| !part.is_empty());
    let first = parts.next().unwrap_or(text);
    let last = parts.next_back().unwrap_or(first);
    offset(first)..offset(last) + last.len()
}

/// Returns an earlier statement that can stand for this one; see [`Part::like`].
fn share(mut sql: Sql, recent: &mut VecDeque<Arc<Sql>>) -> Arc<Sql> {
    let text = sql.text.clone();
    for earlier in recent.iter() {
        if sql.kind == Kind::Work {
            sql.text = earlier.text.clone();
        }
        if earlier.text.len() < LONG_TEXT_BYTES && sql == **earlier {
            return Arc::clone(earlier);
        }
    }
    let sql = Arc::new(Sql { text, ..sql });
    recent.truncate(RECENT_KINDS);
    recent.push_front(Arc::clone(&sql));
    sql
}

/// Classifies a text that has a syntax error or an identifier with Unicode escapes. The proxy sends
/// it to a held session only as a single statement, and only if it cannot end the transaction.
fn unreadable(text: &Bytes, single: Option<Tokens<'_>>) -> Sql {
    let message =
        "this text is malformed or uses a U& identifier, so the proxy cannot tell what it does";
    let is_harmless =
        single.is_some_and(|tokens| is_query(tokens) && !tokens.is(0, "prepare execute"));
    Sql {
        text: text.clone(),
        access: Access::Call,
        refusal: (!is_harmless).then(|| ErrorResponse::new(codes::SYNTAX_ERROR, message)),
        ..Sql::default()
    }
}

fn is_query(tokens: Tokens<'_>) -> bool {
    tokens.is(0, QUERIES) || tokens.is_symbol(0, "(")
}

fn classify(statement: &mut Scanned<'_>, text: Bytes) -> Sql {
    let body = std::mem::take(&mut statement.reader.body);
    let (tokens, keywords) = (statement.tokens(), &statement.keywords);
    if let Some((kind, refusal)) = control::read(tokens) {
        return Sql {
            text,
            kind,
            refusal,
            ..Sql::default()
        };
    }
    let is_temporary = body.effects.creates_temporary && tokens.is(0, "create select with");
    let creates_table = tokens.is(0, "create") && tokens.from(1).skip("unlogged").is(0, "table");
    let is_filled = creates_table && tokens.find("as with").is_some();
    // The expressions in other statements, such as a column's default, run later.
    let runs_now =
        is_query(tokens) || is_temporary || is_filled || tokens.is(0, "do copy set reset notify");
    let Body {
        effects,
        sets,
        calls,
    } = if runs_now { body } else { Body::default() };
    let writes = tokens.is(0, "insert update delete merge truncate")
        || tokens.is(0, "explain") && keywords.writes && tokens.find("analyze").is_some()
        || runs_now && tokens.is(0, "with create") && keywords.has_inner_write
        || tokens.is(0, "copy") && !tokens.is_symbol(1, "(") && tokens.find("from").is_some();
    let access = match () {
        // A read may run beside the held session, where `now()` has another value.
        () if keywords.only_reads && !calls.contains("now") => Access::Read,
        () if writes => Access::Write,
        // It runs deferred triggers, and the local commit must take it back.
        () if tokens.is(0, "set") && tokens.is(1, "constraints") => Access::Call,
        () if tokens.0.is_empty() || tokens.is(0, NEUTRAL) => Access::None,
        () if is_query(tokens) || is_temporary || tokens.is(0, "do copy fetch move lock") => {
            Access::Call
        }
        () => Access::Utility,
    };
    let emptied =
        "ON COMMIT DELETE ROWS would keep its rows until the global commit; use ON COMMIT DROP";
    let mut sql = Sql {
        text,
        access,
        may_drop_rows: creates_table && tokens.find("as").is_some()
            || tokens.is(0, "drop alter")
                && !tokens.is(1, "database subscription")
                && !is_standalone(statement),
        refusal: (!effects.emptied_tables.is_empty()).then(|| refusal(emptied)),
        unpreparable: is_temporary
            .then_some("a temporary table")
            .or(effects.notifies.then_some("NOTIFY")),
        cursor: cursor(tokens),
        calls: Vec::from_iter(calls),
        sets,
        effects,
        ..Sql::default()
    };
    if let Some(change) = xid_change(statement, Mode::Xa).filter(|_| runs_now) {
        follow_xid(&mut sql, change);
    }
    with_kind(sql, tokens)
}

/// Applies the rules for `accede.xid`, which are the same in all modes.
fn follow_xid(sql: &mut Sql, change: Statement) {
    match change {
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
    let kind = if let Some(change) = reads_change(tokens) {
        match change {
            Statement::Invalid(error) => Kind::Invalid(error),
            change => Kind::SetReads {
                waits: change == Statement::SetReads(true),
            },
        }
    } else if tokens.0.is_empty() {
        Kind::Empty
    } else if tokens.is(0, "copy") {
        Kind::Copy
    } else if tokens.is(0, "lock") {
        Kind::Lock
    } else if tokens.is(0, "call do") {
        Kind::Procedure
    } else if tokens.is(0, "drop") {
        Kind::Drop
    } else if tokens.is(0, "deallocate") {
        Kind::Deallocate(control::deallocated(tokens))
    } else if let Some(name) = executed.and_then(|at| name(tokens.from(at + 1))) {
        Kind::Execute(name)
    } else if let Some(name) = name(tokens.from(1)).filter(|_| tokens.is(0, "prepare")) {
        let text = sql.text.clone();
        let writes = ["insert", "update", "delete", "merge"]
            .iter()
            .any(|verb| tokens.find(&format!("as {verb}")).is_some());
        let access = if writes { Access::Write } else { Access::Call };
        let kind = Kind::Prepare(name, Arc::new(Sql { access, ..sql }));
        return Sql {
            text,
            kind,
            ..Sql::default()
        };
    } else {
        return sql;
    };
    Sql { kind, ..sql }
}
