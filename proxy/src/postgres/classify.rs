//! Classifies SQL by the first words of each statement and by a few keywords anywhere in it,
//! without fully parsing it.

#[cfg(test)]
mod tests;

use accede_proxy_wire::{
    ErrorResponse, Scope, Search, Statement,
    postgres::{
        codes,
        held::{Kind, Part},
    },
};
use accede_rm_agent::proxied::{Body, Mode, Token, Tokens, is_irreversible};
use accede_writes::sql_comments::without_leading_comments;
use bytes::Bytes;

use crate::postgres::{
    statements::{self, Scanned, control},
    text_cache::TextCache,
};

/// The first keywords of statements that change at most rows, so the capture records their changes.
const WORK: &str = "select insert update delete with values table merge call do explain execute \
                    prepare declare fetch move";

/// The first keywords of statements that change nothing that a rollback would have to undo.
const NEUTRAL: &str = "set reset show close discard load vacuum analyze analyse checkpoint";

/// Classifies the texts of all connections in AT or XA mode.
pub(crate) struct Classifier {
    mode: Mode,
    known: TextCache<(Statement, bool)>,
}

impl Classifier {
    pub(crate) fn new(mode: Mode) -> Self {
        Self {
            mode,
            known: TextCache::new(),
        }
    }

    /// Classifies a text. Also returns whether it could evade the requirement of an XID: RESET ALL
    /// lifts `SET LOCAL accede.xid = required`, and CLOSE ALL ends the watch for destroyed rows.
    pub(crate) fn read(&self, sql: &[u8]) -> (Statement, bool) {
        self.known.get_or_read(sql, || read(sql, self.mode))
    }
}

/// Classifies the text of a Query or a Parse message.
#[must_use]
pub fn classify(sql: &[u8], mode: Mode) -> Statement {
    read(sql, mode).0
}

/// Cuts a text before and after each statement that begins, sets up or ends a transaction, or a part
/// of one.
pub(crate) fn split_script(sql: &Bytes) -> Vec<Bytes> {
    let statements = crate::split(sql, false);
    let has_block = statements
        .iter()
        .any(|it| matches!(it.like.kind, Kind::Begin(_)));
    let stands_alone = |part: &Part| match part.like.kind {
        Kind::Begin(_) | Kind::End { .. } | Kind::RollbackTo(_) => true,
        // On its own, it has no effect outside a block.
        Kind::SetTransaction(_) => has_block,
        _ => false,
    };
    let parts = statements.chunk_by(|one, next| !stands_alone(one) && !stands_alone(next));
    let text = |part: &[Part]| sql.slice(part[0].span.start..part[part.len() - 1].span.end);
    parts.map(text).collect()
}

/// Whether a text drops a table or a view of the capture, in the words of `pg_dump --clean`. The
/// capture's own migration drops only functions.
pub(crate) fn drops_capture(sql: &[u8]) -> bool {
    let mut words = without_leading_comments(sql).split(u8::is_ascii_whitespace);
    let drops = words.next() == Some(b"DROP") && matches!(words.next(), Some(b"TABLE" | b"VIEW"));
    // The name may follow IF EXISTS.
    drops
        && words
            .take(3)
            .any(|word| word.starts_with(b"accede_capture."))
}

fn read(sql: &[u8], mode: Mode) -> (Statement, bool) {
    let sql = String::from_utf8_lossy(sql);
    let (mut is_reset, mut may_destroy, mut evades_required) = (false, false, false);
    let (mut whole, mut writes, mut only_reads) = (None, false, true);
    let is_readable = statements::for_each(&sql, |statement| {
        let tokens = statement.tokens();
        let is_write = statement.keywords.writes || tokens.is(0, "call do");
        writes |= is_write;
        evades_required |=
            is_reset && (is_write || tokens.is(0, "copy execute") || may_call_writer(&statement));
        is_reset |= tokens.is(0, "reset") && tokens.is(1, "all");
        evades_required |= may_destroy && tokens.is(0, "close") && tokens.is(1, "all");
        may_destroy |= tokens.is(0, "truncate drop alter call do");
        only_reads &= statement.keywords.only_reads;
        let next = classify_one(&statement, mode);
        whole = Some(match whole.take() {
            Some(earlier) => combine(earlier, next),
            None => next,
        });
    });
    let statement = match whole {
        // The part of the text that could not be tokenized may hold further statements.
        _ if !is_readable && sql.trim_end_matches([';', ' ', '\n']).contains(';') => {
            Statement::HiddenEnd(refusal(
                "this text is malformed or uses a U& identifier, so the proxy cannot tell its \
                 statements apart; send them one at a time",
            ))
        }
        Some(Statement::Isolated(_, rest)) if *rest == Statement::Neutral => Statement::Neutral,
        Some(Statement::Work) if only_reads && is_readable => Statement::Read,
        Some(Statement::Work) if writes => Statement::Write,
        Some(Statement::Search(search)) if !writes => Statement::Search(search.only_locking()),
        Some(statement) => statement,
        None if is_readable => Statement::Neutral,
        None => Statement::Work,
    };
    (statement, evades_required)
}

/// Whether a query calls a function that may write. Pools call `pg_advisory_unlock_all` when they reset a session.
fn may_call_writer(statement: &Scanned<'_>) -> bool {
    let is_unknown = |name: &String| {
        !["pg_", "current_"].iter().any(|it| name.starts_with(it))
            && !Token::Word(name).is("set_config version")
            && !Token::Word(name).is(statements::BEFORE_PARENTHESIS)
    };
    statement.tokens().is(0, WORK) && statement.reader.body.calls.iter().any(is_unknown)
}

fn classify_one(statement: &Scanned<'_>, mode: Mode) -> Statement {
    let (tokens, body) = (statement.tokens(), &statement.reader.body);
    if let Some(what) = irreversible_part(body, mode) {
        return Statement::Irreversible(irreversible(&what));
    }
    let own = xid_change(statement, mode).or_else(|| reads_change(tokens));
    if let Some(known) = own.or_else(|| as_control(tokens)) {
        return known;
    }
    if let Some(search) = search(statement).filter(|_| mode == Mode::At) {
        return Statement::Search(search);
    }
    let Token::Word(first) = tokens.at(0) else {
        return Statement::Work;
    };
    if tokens.is(0, WORK) || tokens.is(0, "create") && body.effects.creates_temporary {
        Statement::Work
    } else if tokens.is(0, "show") && is_name(tokens.at(1), "accede") {
        // The server learns the XID only when the proxy joins the local transaction to the
        // global one. Classify `SHOW accede.…` as work, which triggers that join.
        Statement::Work
    } else if tokens.is(0, "lock") {
        Statement::Lock(tokens.0.iter().filter_map(|token| token.name()).collect())
    } else if tokens.is(0, NEUTRAL) {
        Statement::Neutral
    } else if tokens.is(0, "copy") {
        Statement::Copy
    } else if tokens.is(0, "deallocate") {
        Statement::Deallocate(control::deallocated(tokens))
    } else if is_standalone(statement) {
        Statement::Standalone(irreversible(&first.to_uppercase()))
    } else if mode == Mode::Xa {
        Statement::Work
    } else {
        let first: String = first.chars().take(20).collect();
        Statement::Irreversible(irreversible(&first.to_uppercase()))
    }
}

/// The function or command in a statement whose effect a rollback cannot undo.
fn irreversible_part(body: &Body, mode: Mode) -> Option<String> {
    let is_refused = |name: &&String| match mode {
        Mode::At => is_irreversible(name),
        Mode::Xa => *name == "pg_notify",
    };
    let function = body
        .effects
        .remote
        .as_ref()
        .or(body.calls.iter().find(is_refused));
    match function {
        Some(name) => Some(format!("the function {name}")),
        None => body.effects.notifies.then(|| "NOTIFY".to_owned()),
    }
}

fn as_control(tokens: Tokens<'_>) -> Option<Statement> {
    Some(match control::read(tokens)? {
        (_, Some(refusal)) => Statement::HiddenEnd(refusal),
        (Kind::Begin(_), _) => Statement::Begin,
        (Kind::End { chains: true, .. }, _) => Statement::HiddenEnd(refusal(
            "AND CHAIN is not supported while accede.xid is set or required; end the local \
             transaction with a plain COMMIT or ROLLBACK",
        )),
        (Kind::End { commits: true, .. }, _) => Statement::Commit,
        (Kind::End { .. }, _) => Statement::Rollback,
        (Kind::RollbackTo(_), _) => Statement::RollbackTo,
        (Kind::DiscardAll, _) => Statement::Deallocate(None),
        (Kind::SetTransaction(modes), _) => modes.isolation.map_or(Statement::Neutral, |level| {
            // The server refuses even a change between the two names of its weakest level.
            let name = tokens
                .find("uncommitted")
                .map_or(level.name(), |_| "READ UNCOMMITTED");
            Statement::Isolated(name, Statement::Neutral.into())
        }),
        _ => Statement::Neutral,
    })
}

/// Whether PostgreSQL refuses to run this statement inside a transaction.
pub(crate) fn is_standalone(statement: &Scanned<'_>) -> bool {
    let tokens = statement.tokens();
    let is_shared = tokens.is(1, "database tablespace") && !tokens.is(0, "alter");
    let is_whole = is_shared || tokens.is(1, "system") || statement.keywords.is_concurrent;
    tokens.is(0, "create drop alter reindex") && is_whole
        || tokens.is(0, "reindex") && tokens.is(1, "schema")
        || tokens.is(0, "cluster") && tokens.0.len() == 1
}

/// Returns a `Search` if the statement's effect depends on finding rows, as with UPDATE, DELETE
/// and SELECT FOR UPDATE.
fn search(statement: &Scanned<'_>) -> Option<Search> {
    let (tokens, keywords) = (statement.tokens(), &statement.keywords);
    let locks = statement.reader.body.effects.locks_rows;
    let is_search = match () {
        () if tokens.is(0, "update delete merge") => true,
        () if tokens.is(0, "insert") => keywords.has_exists || keywords.skips_locked,
        () if tokens.is(0, "select") || tokens.is_symbol(0, "(") => locks,
        () => tokens.is(0, "with") && (locks || keywords.writes),
    };
    let joins = keywords.has_source && tokens.is(0, "update delete merge");
    // The row count of a WITH query may differ from that of the write inside it.
    let is_plural = keywords.has_list || joins || tokens.is(0, "with");
    is_search.then(|| Search::new(is_plural).skipping_locked(keywords.skips_locked))
}

/// Classifies a statement if it changes `accede.xid`.
pub(crate) fn xid_change(statement: &Scanned<'_>, mode: Mode) -> Option<Statement> {
    if let Some(value) = statement.keywords.xid_argument {
        let value = if !value.starts_with('\'') && mode == Mode::At {
            // The value is not a literal, so it may be empty or an XID. Assume that it is empty
            // only in AT mode, where the capture would refuse writes under an XID that was set
            // in this way.
            ""
        } else {
            value.trim_matches('\'')
        };
        return Some(bypasses_proxy("set_config", value, Statement::Work));
    }
    let tokens = statement.tokens();
    let value = own_setting(tokens, "xid")?;
    Some(match (value, value.parse()) {
        // Treat `SET LOCAL accede.xid TO DEFAULT` as setting `required`, which may be the
        // default.
        _ if tokens.is(1, "local") && tokens.is(tokens.0.len() - 1, "default") => {
            bypasses_proxy("SET LOCAL", "required", Statement::Neutral)
        }
        _ if tokens.is(1, "local") => bypasses_proxy("SET LOCAL", value, Statement::Neutral),
        ("required", _) => bypasses_proxy("`required`", value, Statement::Neutral),
        ("local", _) => Statement::SetScope(Scope::Local),
        ("closed", _) => Statement::SetScope(Scope::Closed),
        ("", _) => Statement::SetXid(None),
        (_, Ok(xid)) => Statement::SetXid(Some(xid)),
        (_, Err(error)) => Statement::Invalid(ErrorResponse::new(
            codes::INVALID_PARAMETER_VALUE,
            &format!("invalid value for accede.xid: {error}"),
        )),
    })
}

/// Classifies a statement if it changes `accede.reads`.
pub(crate) fn reads_change(tokens: Tokens<'_>) -> Option<Statement> {
    Some(match own_setting(tokens, "reads")? {
        _ if tokens.is(1, "local") => Statement::Invalid(refusal(
            "accede.reads lasts until the next SET accede.xid; leave out LOCAL",
        )),
        "" | "wait" => Statement::SetReads(true),
        "nowait" => Statement::SetReads(false),
        _ => Statement::Invalid(ErrorResponse::new(
            codes::INVALID_PARAMETER_VALUE,
            "invalid value for accede.reads; use 'wait' or 'nowait'",
        )),
    })
}

/// The value that a SET or RESET gives `accede.{name}`. It is empty for the default.
fn own_setting<'a>(tokens: Tokens<'a>, name: &str) -> Option<&'a str> {
    let rest = match tokens.from(1).skip("session local").0 {
        _ if !tokens.is(0, "set reset") => return None,
        [schema, Token::Other("."), found, rest @ ..]
            if is_name(*schema, "accede") && is_name(*found, name) =>
        {
            rest
        }
        [found, rest @ ..] if is_name(*found, &format!("accede.{name}")) => rest,
        _ => return None,
    };
    Some(match rest {
        [] if tokens.is(0, "reset") => "",
        [_, value] if value.is("default") => "",
        [_, value] => value.text().trim_matches('\''),
        _ => "?",
    })
}

fn is_name(token: Token<'_>, name: &str) -> bool {
    token
        .name()
        .is_some_and(|found| found.eq_ignore_ascii_case(name))
}

/// Classifies a statement that changes `accede.xid` on the server but not in the proxy. Outside a
/// global transaction, such a statement may clear the setting or set it to `required`. Any other
/// value is refused.
fn bypasses_proxy(how: &str, value: &str, then: Statement) -> Statement {
    let advice = "send SET accede.xid = '…' on its own, or SET accede.xid = '' to leave the global \
                  transaction";
    let in_branch = || {
        refusal(&format!(
            "{how} cannot change accede.xid inside a global transaction; {advice}"
        ))
    };
    match value {
        "" => Statement::Outside {
            refusal: in_branch(),
            then: then.into(),
        },
        "required" => Statement::Irreversible(in_branch()),
        _ => Statement::Invalid(refusal(&format!(
            "the proxy does not follow an XID that is set with {how}; {advice}"
        ))),
    }
}

/// Classifies two statements that are sent in one text. The proxy can intervene only before and
/// after the whole text.
fn combine(first: Statement, second: Statement) -> Statement {
    use Statement::*;
    let outside = |refusal, then| match then {
        refused @ (Invalid(_) | HiddenEnd(_)) => refused,
        then => Outside {
            refusal,
            then: then.into(),
        },
    };
    match (first, second) {
        (Outside { refusal, then }, Outside { then: second, .. }) => {
            outside(refusal, combine(*then, *second))
        }
        (Outside { refusal, then }, second) => outside(refusal, combine(*then, second)),
        (first, Outside { refusal, then }) => outside(refusal, combine(first, *then)),
        (Isolated(level, first), second) => match combine(*first, second) {
            work @ (Work | Search(_) | Copy | Irreversible(_) | Neutral) => {
                Isolated(level, work.into())
            }
            other => other,
        },
        (Neutral, isolated @ Isolated(..)) => isolated,
        (first, Isolated(_, second)) => combine(first, *second),
        (refused @ Invalid(_), _) | (_, refused @ Invalid(_)) => refused,
        (SetXid(_) | SetScope(_), _) | (_, SetXid(_) | SetScope(_)) => Invalid(refusal(
            "SET accede.xid cannot share a text with other statements; send it on its own",
        )),
        (SetReads(_), _) | (_, SetReads(_)) => Invalid(refusal(
            "SET accede.reads cannot share a text with other statements; send it on its own",
        )),
        (refused @ HiddenEnd(_), _) | (_, refused @ HiddenEnd(_)) => refused,
        (control @ (Begin | RollbackTo), Neutral | Lock(_) | Deallocate(_)) => control,
        (Begin | Commit | Rollback | RollbackTo, _)
        | (_, Begin | Commit | Rollback | RollbackTo) => HiddenEnd(refusal(
            "BEGIN, COMMIT and ROLLBACK cannot share a text with other statements in a \
             global transaction; send each on its own",
        )),
        (Irreversible(refusal) | Standalone(refusal), _)
        | (_, Irreversible(refusal) | Standalone(refusal)) => Irreversible(refusal),
        (Copy, _) | (_, Copy) => Copy,
        (Search(search), _) | (_, Search(search)) if search.skips_locked() => {
            Search(accede_proxy_wire::Search::new(true).skipping_locked(true))
        }
        (Search(_), _) | (_, Search(_)) => Search(accede_proxy_wire::Search::new(true)),
        (Work, _) | (_, Work) => Work,
        (Lock(first), Lock(second)) => Lock([first, second].concat()),
        (lock @ Lock(_), _) | (_, lock @ Lock(_)) => lock,
        _ => Neutral,
    }
}

pub(crate) fn refusal(message: &str) -> ErrorResponse {
    ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, message)
}

fn irreversible(what: &str) -> ErrorResponse {
    refusal(&format!(
        "{what} cannot be undone, so it cannot run inside a global transaction; run it outside"
    ))
}
