//! Classifies SQL by the first words of each statement and by a few keywords anywhere in it,
//! without fully parsing it.

mod markers;
mod reads;
#[cfg(test)]
mod tests;

use accede_proxy_wire::{ErrorResponse, Scope, Search, Statement, codes};
use accede_rm_agent::proxied::{Mode, Token, scan};

use self::markers::Markers;
pub(crate) use self::{markers::REMOTE, reads::only_reads};

/// How many leading tokens of a statement are kept: enough for `ROLLBACK TRANSACTION AND NO CHAIN`
/// and `SET SESSION accede.xid TO '…'`.
const FIRST_TOKENS: usize = 8;

/// The first keywords of statements that change at most rows, so the capture records their changes.
const WORK: &[&str] = &[
    "select", "insert", "update", "delete", "with", "values", "table", "merge", "call", "do",
    "explain", "execute", "prepare", "declare", "fetch", "move",
];

/// The first keywords of statements that change nothing that a rollback would have to undo.
const NEUTRAL: &[&str] = &[
    "set",
    "reset",
    "show",
    "savepoint",
    "release",
    "close",
    "listen",
    "unlisten",
    "discard",
    "load",
    "vacuum",
    "analyze",
    "analyse",
    "checkpoint",
];

/// Classifies the text of a Query or a Parse message.
#[must_use]
pub fn classify(sql: &[u8], mode: Mode) -> Statement {
    let sql = String::from_utf8_lossy(sql);
    let (mut whole, mut current) = (None, Start::default());
    let mut writes = false;
    let mut add = |start: Start<'_>| {
        if start.length > 0 {
            writes |= start.markers.writes || start.is(0, &["call", "do"]);
            let next = start.classify(mode);
            whole = Some(match whole.take() {
                Some(earlier) => combine(earlier, next),
                None => next,
            });
        }
    };
    let is_readable = scan(&sql, |token| match token {
        Token::End => add(std::mem::take(&mut current)),
        token => current.push(token, mode),
    });
    add(current);
    match whole {
        // The part of the text that could not be tokenized may hold further statements.
        _ if !is_readable && sql.trim_end_matches([';', ' ', '\n']).contains(';') => {
            Statement::HiddenEnd(refusal(
                "this text is malformed or uses a U& identifier, so the proxy cannot tell its \
                 statements apart; send them one at a time",
            ))
        }
        Some(Statement::Isolated(_, rest)) if *rest == Statement::Neutral => Statement::Neutral,
        Some(Statement::Work) if writes => Statement::Write,
        Some(Statement::Search(search)) if !writes => Statement::Search(search.only_locking()),
        Some(statement) => statement,
        None if is_readable => Statement::Neutral,
        None => Statement::Work,
    }
}

/// The first tokens of one statement, and the relevant keywords and function calls anywhere in it.
struct Start<'a> {
    tokens: [Token<'a>; FIRST_TOKENS],
    length: usize,
    markers: Markers<'a>,
    /// All words and quoted names of a LOCK TABLE.
    names: Vec<String>,
}

impl Default for Start<'_> {
    fn default() -> Self {
        Self {
            tokens: [Token::End; FIRST_TOKENS],
            length: 0,
            markers: Markers::default(),
            names: Vec::new(),
        }
    }
}

impl<'a> Start<'a> {
    fn push(&mut self, token: Token<'a>, mode: Mode) {
        if let Some(slot) = self.tokens.get_mut(self.length) {
            *slot = token;
        }
        self.length += 1;
        self.markers.push(token, mode);
        if self.is(0, &["lock"]) {
            self.names.extend(name_of(token));
        }
        if let (true, Token::Other(body)) = (self.is(0, &["do"]), token) {
            self.markers.push_body(body, mode);
        }
    }

    fn is(&self, index: usize, words: &[&str]) -> bool {
        words.iter().any(|word| is_word(self.tokens[index], word))
    }

    fn classify(&self, mode: Mode) -> Statement {
        if let Some(what) = &self.markers.irreversible {
            return Statement::Irreversible(irreversible(what));
        }
        if let Some(value) = self.markers.sets_xid {
            return bypasses_proxy("set_config", value, Statement::Work);
        }
        let Token::Word(first) = self.tokens[0] else {
            return Statement::Work;
        };
        if self.is(0, &["prepare"]) && self.is(1, &["transaction"]) {
            hidden_end("PREPARE TRANSACTION")
        } else if let Some(search) = self.search().filter(|_| mode == Mode::At) {
            Statement::Search(search)
        } else if let Some(level) = self.isolation_level() {
            Statement::Isolated(level, Statement::Neutral.into())
        } else if self.is(0, &["show"]) && is_name(self.tokens[1], "accede") {
            // The server learns the XID only when the proxy joins the local transaction to the
            // global one. Classify `SHOW accede.…` as work, which triggers that join.
            Statement::Work
        } else if self.is(0, &["lock"]) {
            Statement::Lock(self.names.clone())
        } else if self.is(0, &["discard"]) && self.is(1, &["all"]) {
            Statement::Deallocate(None)
        } else if self.is(0, WORK) || self.creates_temporary() {
            Statement::Work
        } else if self.is(0, &["begin", "start"]) {
            Statement::Begin
        } else if self.is(0, &["commit", "end", "rollback", "abort"]) {
            self.end()
        } else if self.is(0, NEUTRAL) {
            self.sets_xid().unwrap_or(Statement::Neutral)
        } else if self.is(0, &["copy"]) {
            Statement::Copy
        } else if self.is(0, &["deallocate"]) {
            self.deallocate()
        } else if self.is_standalone() {
            Statement::Standalone(irreversible(&first.to_uppercase()))
        } else if mode == Mode::Xa && !self.is(0, &["notify"]) {
            Statement::Work
        } else {
            let first: String = first.chars().take(20).collect();
            Statement::Irreversible(irreversible(&first.to_uppercase()))
        }
    }

    /// Whether PostgreSQL refuses to run this statement inside a transaction.
    fn is_standalone(&self) -> bool {
        let is_shared = self.is(1, &["database", "tablespace"]) && !self.is(0, &["alter"]);
        let is_whole = is_shared || self.is(1, &["system"]) || self.markers.is_concurrent;
        self.is(0, &["create", "drop", "alter", "reindex"]) && is_whole
            || self.is(0, &["reindex"]) && self.is(1, &["schema"])
            || self.is(0, &["cluster"]) && self.length == 1
    }

    /// Returns a `Search` if the statement's effect depends on finding rows, as with UPDATE, DELETE
    /// and SELECT FOR UPDATE.
    fn search(&self) -> Option<Search> {
        let markers = &self.markers;
        let is_search = match () {
            () if self.is(0, &["update", "delete"]) => true,
            () if self.is(0, &["insert"]) => markers.has_exists,
            () if self.is(0, &["select"]) => markers.locks,
            () => self.is(0, &["with"]) && (markers.locks || markers.writes),
        };
        // The row count of a WITH query may differ from that of the write inside it.
        is_search.then(|| Search::new(markers.has_list || self.is(0, &["with"])))
    }

    fn isolation_level(&self) -> Option<&'static str> {
        let is_set = self.is(0, &["set"]) && self.is(1, &["transaction"]);
        self.markers.isolation.filter(|_| is_set)
    }

    fn creates_temporary(&self) -> bool {
        let at = if self.is(1, &["local", "global"]) {
            2
        } else {
            1
        };
        self.is(0, &["create"]) && self.is(at, &["temp", "temporary"])
    }

    fn end(&self) -> Statement {
        let at = if self.is(1, &["work", "transaction"]) {
            2
        } else {
            1
        };
        if self.is(at, &["to"]) {
            Statement::RollbackTo
        } else if self.is(at, &["prepared"]) {
            hidden_end("finishing a prepared transaction")
        } else if self.is(at + 1, &["chain"]) {
            hidden_end("AND CHAIN")
        } else if self.is(0, &["commit", "end"]) {
            Statement::Commit
        } else {
            Statement::Rollback
        }
    }

    fn deallocate(&self) -> Statement {
        let name = match self.tokens[(self.length - 1).min(2)] {
            word if is_word(word, "all") => return Statement::Deallocate(None),
            name => name_of(name).unwrap_or_default(),
        };
        Statement::Deallocate(Some(name.into_bytes().into()))
    }

    fn sets_xid(&self) -> Option<Statement> {
        let at = if self.is(1, &["session", "local"]) {
            2
        } else {
            1
        };
        let rest = match self.tokens.get(at..self.length.min(FIRST_TOKENS))? {
            [schema, Token::Other("."), name, rest @ ..]
                if is_name(*schema, "accede") && is_name(*name, "xid") =>
            {
                rest
            }
            [Token::Other(name), rest @ ..] if name.eq_ignore_ascii_case("\"accede.xid\"") => rest,
            _ => return None,
        };
        let value = match rest {
            _ if !self.is(0, &["set", "reset"]) => return None,
            [] if self.is(0, &["reset"]) => "",
            [_, value] if is_word(*value, "default") => "",
            [_, Token::Word(value) | Token::Other(value)] => value.trim_matches('\''),
            _ => "?",
        };
        Some(match (value, value.parse()) {
            // Treat `SET LOCAL accede.xid TO DEFAULT` as setting `required`, which may be the
            // default.
            _ if self.is(1, &["local"])
                && self.is(self.length.min(FIRST_TOKENS) - 1, &["default"]) =>
            {
                bypasses_proxy("SET LOCAL", "required", Statement::Neutral)
            }
            _ if self.is(1, &["local"]) => bypasses_proxy("SET LOCAL", value, Statement::Neutral),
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
}

pub(crate) fn is_word(token: Token<'_>, word: &str) -> bool {
    matches!(token, Token::Word(found) if found.eq_ignore_ascii_case(word))
}

/// Returns an identifier, quoted or not, as the catalog stores it.
pub(crate) fn name_of(token: Token<'_>) -> Option<String> {
    match token {
        Token::Word(name) => Some(name.to_ascii_lowercase()),
        Token::Other(text) => {
            let name = text.strip_prefix('"')?.strip_suffix('"')?;
            Some(name.replace("\"\"", "\""))
        }
        Token::End => None,
    }
}

fn is_name(token: Token<'_>, name: &str) -> bool {
    name_of(token).is_some_and(|found| found.eq_ignore_ascii_case(name))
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
            work @ (Work | Search(_) | Copy | Neutral) => Isolated(level, work.into()),
            other => other,
        },
        (Neutral, isolated @ Isolated(..)) => isolated,
        (first, Isolated(_, second)) => combine(first, *second),
        (refused @ Invalid(_), _) | (_, refused @ Invalid(_)) => refused,
        (SetXid(_) | SetScope(_), _) | (_, SetXid(_) | SetScope(_)) => Invalid(refusal(
            "SET accede.xid cannot share a text with other statements; send it on its own",
        )),
        (refused @ HiddenEnd(_), _) | (_, refused @ HiddenEnd(_)) => refused,
        (control @ (Begin | RollbackTo), Neutral | Lock(_) | Deallocate(_)) => control,
        (Begin | Commit | Rollback | RollbackTo, _)
        | (_, Begin | Commit | Rollback | RollbackTo) => HiddenEnd(refusal(
            "BEGIN, COMMIT and ROLLBACK cannot share a text with other statements while \
             accede.xid is set; send each on its own",
        )),
        (Irreversible(refusal) | Standalone(refusal), _)
        | (_, Irreversible(refusal) | Standalone(refusal)) => Irreversible(refusal),
        (Copy, _) | (_, Copy) => Copy,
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

fn hidden_end(what: &str) -> Statement {
    Statement::HiddenEnd(refusal(&format!(
        "{what} is not supported while accede.xid is set; end the local transaction with a \
         plain COMMIT or ROLLBACK"
    )))
}
