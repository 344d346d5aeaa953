//! Classifies a client's statements by their first words. Whatever is not named here is refused
//! under an XID, which is the guard against implicit commits.

#[cfg(test)]
mod tests;

use std::ops::Range;

use accede_proxy_wire::{
    Scope,
    mysql::{Error, codes},
};
use accede_rm_agent::proxied::{Token, mysql::scan};

use crate::limits::FIRST_TOKENS;

/// What may follow COMMIT or ROLLBACK. The proxy acts on these statements before the server has
/// parsed them, so it must not accept a form that the server rejects.
const ENDINGS: &[&str] = &[
    "",
    "release",
    "no release",
    "and chain",
    "and chain no release",
    "and no chain",
    "and no chain release",
    "and no chain no release",
];

/// What may follow START TRANSACTION.
const CHARACTERISTICS: &[&str] = &[
    "",
    "read only",
    "read write",
    "with consistent snapshot",
    "read only , with consistent snapshot",
    "read write , with consistent snapshot",
    "with consistent snapshot , read only",
    "with consistent snapshot , read write",
];

/// The variables that a client may set in a branch, because no row image depends on them.
const HARMLESS: &[&str] = &[
    "sql_select_limit",
    "max_execution_time",
    "max_statement_time",
    "net_write_timeout",
];

/// A variable and its value.
type Limit = (&'static str, String);

/// One statement of a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// Its position in the text.
    pub(super) span: Range<usize>,
    /// Where it starts without MariaDB's `SET STATEMENT … FOR`.
    pub(super) start: usize,
    /// The variables and values of that prefix.
    pub(super) limits: Vec<Limit>,
    pub(super) kind: Kind,
    pub(super) drops: Option<Dropped>,
}

/// What a statement of DDL destroys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dropped {
    /// A table, or some of its rows or columns.
    Rows,
    Database,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A statement that may only read. The agent decides.
    Query,
    /// INSERT, REPLACE, UPDATE or DELETE.
    Write,
    /// SHOW WARNINGS.
    ShowWarnings,
    /// BEGIN or START TRANSACTION, which commit an open transaction.
    Begin,
    /// COMMIT. It `has_options` if it starts another transaction or closes the connection.
    Commit {
        has_options: bool,
    },
    Rollback,
    /// SAVEPOINT, ROLLBACK TO or RELEASE SAVEPOINT.
    Savepoint,
    /// USE, DO, or a SET that changes only the session.
    Set(Set),
    /// KILL of the session with this id.
    Kill(u32),
    /// `SET accede.xid`.
    SetScope(Result<Scope, Error>),
    /// `SET accede.reads`, with whether reads wait.
    SetReads(Result<bool, Error>),
    /// `SHOW accede.xid`.
    ShowScope,
    /// `SHOW accede.state`.
    ShowState,
    /// Anything else, with its first word in uppercase.
    Other(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Set {
    /// It switches `autocommit` on, which commits if it was off.
    pub(super) autocommits: bool,
    /// It has several assignments, so it may fail after one that the proxy has acted on.
    pub(super) has_several: bool,
    /// It may change how statements are read, or what row images depend on.
    pub(super) changes_settings: bool,
    /// The positions of the values that may call a function.
    pub(super) expressions: Vec<Range<usize>>,
}

impl Kind {
    /// The kind that a first word alone suggests.
    pub(super) fn of_word(word: &str) -> Self {
        let word = word
            .chars()
            .take(20)
            .collect::<String>()
            .to_ascii_uppercase();
        match &*word {
            "SELECT" | "WITH" | "VALUES" | "TABLE" | "SHOW" | "EXPLAIN" | "DESCRIBE" | "DESC" => {
                Self::Query
            }
            "INSERT" | "REPLACE" | "UPDATE" | "DELETE" => Self::Write,
            _ => Self::Other(word),
        }
    }

    pub(super) fn may_call_functions(&self) -> bool {
        match self {
            Self::Set(set) => !set.expressions.is_empty(),
            kind => *kind == Self::Query,
        }
    }

    /// Whether the statement may write rows by itself.
    pub(super) fn writes_rows(&self) -> bool {
        const WORDS: &[&str] = &[
            "CALL",
            "LOAD",
            "EXECUTE",
            "TRUNCATE",
            "BEGIN",
            "SET STATEMENT",
            "ANALYZE of a write",
            // MariaDB's compound statements.
            "CASE",
            "DECLARE",
            "FOR",
            "IF",
            "LOOP",
            "REPEAT",
            "WHILE",
        ];
        *self == Self::Write || matches!(self, Self::Other(word) if WORDS.contains(&&**word))
    }
}

/// The first word of a text that need not be well formed, also inside an executable comment.
pub(super) fn first_word(sql: &[u8]) -> &str {
    let mut words = from_first_word(sql).split(|byte| !byte.is_ascii_alphabetic());
    str::from_utf8(words.next().unwrap_or_default()).unwrap_or_default()
}

fn from_first_word(mut sql: &[u8]) -> &[u8] {
    let after = |text: &[u8], end: &[u8]| {
        let found = text.windows(end.len()).position(|window| window == end);
        found.map_or(text.len(), |at| at + end.len())
    };
    loop {
        sql = match sql {
            [b'/', b'*', b'!', rest @ ..] | [b'/', b'*', b'M', b'!', rest @ ..] => rest,
            [b'/', b'*', rest @ ..] => &rest[after(rest, b"*/")..],
            [b'#', rest @ ..] | [b'-', b'-', rest @ ..] => &rest[after(rest, b"\n")..],
            [first, rest @ ..] if !first.is_ascii_alphabetic() => rest,
            _ => return sql,
        };
    }
}

#[derive(Clone, Debug)]
struct Item<'a> {
    token: Token<'a>,
    span: Range<usize>,
    depth: usize,
}

impl Item<'_> {
    fn is(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.token.is(word))
    }

    fn text(&self) -> &str {
        match self.token {
            Token::Word(text) | Token::Other(text) => text,
            Token::End => ";",
        }
    }
}

/// Splits a text in normal form into its statements.
pub(super) fn classify(sql: &str) -> Result<Vec<Piece>, accede_rm_agent::Error> {
    let (mut pieces, mut items, mut end) = (Vec::new(), Vec::<Item<'_>>::new(), 0);
    // The verb of `WITH … UPDATE` is the first one outside brackets.
    let is_verb = |item: &Item<'_>| item.depth == 0 && item.is(&["select", "update", "delete"]);
    scan(sql, |token, span, depth| {
        if token == Token::End {
            pieces.extend(piece(&std::mem::take(&mut items), end));
            return;
        }
        end = span.end;
        let item = Item { token, span, depth };
        let is_needed =
            |first: &Item<'_>| first.is(&["set", "alter"]) || first.is(&["with"]) && is_verb(&item);
        if items.len() < FIRST_TOKENS || is_needed(&items[0]) {
            items.push(item);
        }
    })?;
    pieces.extend(piece(&items, end));
    Ok(pieces)
}

fn piece(items: &[Item<'_>], end: usize) -> Option<Piece> {
    let span = items.first()?.span.start..end;
    let (limits, items) = split_limits(items).unwrap_or((Vec::new(), items));
    let kind = match kind(items, end) {
        kind @ (Kind::Query | Kind::Write) => kind,
        _ if !limits.is_empty() => Kind::Other("SET STATEMENT".to_owned()),
        kind => kind,
    };
    Some(Piece {
        span,
        start: items[0].span.start,
        limits,
        kind,
        drops: dropped(items),
    })
}

/// DDL commits by itself, so only its text can show what it would destroy.
fn dropped(items: &[Item<'_>]) -> Option<Dropped> {
    /// What ALTER TABLE can drop without touching a row.
    const DEFINITIONS: &[&str] = &[
        "index",
        "key",
        "primary",
        "foreign",
        "constraint",
        "check",
        "default",
    ];
    let is = |index: usize, words: &[&str]| items.get(index).is_some_and(|item| item.is(words));
    if is(0, &["alter"]) && (1..4).any(|at| is(at, &["table"])) {
        let drops = |at| {
            is(at, &["drop"]) && !is(at + 1, DEFINITIONS)
                || is(at, &["truncate", "discard"]) && is(at + 1, &["partition", "tablespace"])
        };
        // IGNORE deletes the rows that violate a new unique key.
        let ignores = is(1, &["ignore"]) || is(2, &["ignore"]);
        return (ignores || (0..items.len()).any(drops)).then_some(Dropped::Rows);
    }
    let object = match () {
        () if is(0, &["drop"]) => 1,
        () if is(0, &["create"]) && is(2, &["replace"]) => 3,
        () => return None,
    };
    match () {
        () if is(object, &["table", "tables"]) => Some(Dropped::Rows),
        () => is(object, &["database", "schema"]).then_some(Dropped::Database),
    }
}

/// Like [`dropped`], for a text that cannot be read, as because of a dump's executable comments.
pub(super) fn may_destroy_rows(sql: &[u8]) -> bool {
    let words = from_first_word(sql).split(|byte| !byte.is_ascii_alphabetic());
    // The M of `/*M!` is no word.
    let words = words.filter(|word| word.len() > 1).take(4);
    let words = Vec::from_iter(words.map(<[u8]>::to_ascii_uppercase));
    match Vec::from_iter(words.iter().map(Vec::as_slice))[..] {
        [b"ALTER" | b"ANALYZE", ..] => true,
        [b"DROP", kind, ..] | [b"CREATE", b"OR", b"REPLACE", kind] => {
            matches!(kind, b"TABLE" | b"TABLES" | b"DATABASE" | b"SCHEMA")
        }
        _ => false,
    }
}

/// Splits off the prefix by which MariaDB's drivers give a statement a timeout or a row limit.
fn split_limits<'i, 'a>(items: &'i [Item<'a>]) -> Option<(Vec<Limit>, &'i [Item<'a>])> {
    let [set, statement, rest @ ..] = items else {
        return None;
    };
    if !set.is(&["set"]) || !statement.is(&["statement"]) {
        return None;
    }
    let (assignments, inner) = rest.split_at(rest.iter().position(|item| item.is(&["for"]))?);
    let limit = |assignment: &[Item<'_>]| {
        let [name, _, value] = assignment else {
            return None;
        };
        let name = HARMLESS.iter().find(|known| name.is(&[known]))?;
        let is_number = value
            .text()
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');
        is_number.then(|| (*name, value.text().to_owned()))
    };
    let limits = assignments.split(|item| item.text() == ",").map(limit);
    Some((
        limits.collect::<Option<_>>()?,
        inner.get(1..).filter(|inner| !inner.is_empty())?,
    ))
}

fn kind(items: &[Item<'_>], end: usize) -> Kind {
    let Some(first) = items.iter().find(|item| item.text() != "(") else {
        return Kind::Query;
    };
    let is = |index: usize, words: &[&str]| items.get(index).is_some_and(|item| item.is(words));
    let after_work = if is(1, &["work"]) { 2 } else { 1 };
    let Kind::Other(word) = Kind::of_word(first.text()) else {
        let verb = items
            .iter()
            .find(|item| item.depth == 0 && item.is(&["select", "update", "delete"]));
        return match () {
            () if is(0, &["with"]) && verb.is_some_and(|verb| !verb.is(&["select"])) => Kind::Write,
            () if is(0, &["show"]) && is(1, &["warnings"]) && items.len() == 2 => {
                Kind::ShowWarnings
            }
            () if is(0, &["show"]) && target(&items[1..]) == "accede.xid" => Kind::ShowScope,
            () if is(0, &["show"]) && target(&items[1..]) == "accede.state" => Kind::ShowState,
            () => Kind::of_word(first.text()),
        };
    };
    let ends_with = |start: usize, forms: &[&str]| {
        let words: Vec<_> = items[start..].iter().map(Item::text).collect();
        forms.contains(&&*words.join(" ").to_ascii_lowercase())
    };
    match &*word {
        // Anything after BEGIN is a compound statement.
        "BEGIN" if items.len() == after_work => Kind::Begin,
        "START" if is(1, &["transaction"]) && ends_with(2, CHARACTERISTICS) => Kind::Begin,
        "COMMIT" if ends_with(after_work, ENDINGS) => Kind::Commit {
            has_options: items.len() > after_work,
        },
        "ROLLBACK" if ends_with(after_work, ENDINGS) => Kind::Rollback,
        "ROLLBACK" if is(after_work, &["to"]) => Kind::Savepoint,
        "START" | "COMMIT" | "ROLLBACK" => Kind::Other(format!("this form of {word}")),
        "SAVEPOINT" | "RELEASE" => Kind::Savepoint,
        // MariaDB runs the statement that it analyzes. `FORMAT = JSON` may precede that.
        "ANALYZE"
            if [1, 4]
                .into_iter()
                .any(|at| is(at, &["insert", "replace", "update", "delete"])) =>
        {
            Kind::Other("ANALYZE of a write".to_owned())
        }
        "DO" if items.len() > 1 => Kind::Set(Set {
            expressions: std::iter::once(items[1].span.start..end).collect(),
            ..Set::default()
        }),
        "USE" => Kind::Set(Set {
            changes_settings: true,
            ..Set::default()
        }),
        "SET" => set(&items[1..]),
        "KILL" if items.len() <= 4 && !is(2, &["id"]) && !is(1, &["user"]) => {
            let id = items.last().and_then(|id| id.text().parse().ok());
            id.map_or(Kind::Other(word), Kind::Kill)
        }
        _ => Kind::Other(word),
    }
}

/// The lowercase name of a variable, without the words and symbols that mean the session's.
fn target(items: &[Item<'_>]) -> String {
    let items = match items {
        [scope, rest @ ..] if scope.is(&["session", "local"]) => rest,
        _ => items,
    };
    let name: String = items
        .iter()
        .map(|item| item.text().trim_matches('`'))
        .collect();
    let name = name.to_ascii_lowercase();
    let prefixes = ["@@session.", "@@local.", "@@"];
    let bare = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix));
    bare.unwrap_or(&name).to_owned()
}

fn set(items: &[Item<'_>]) -> Kind {
    let (mut set, mut sets_autocommit) = (Set::default(), false);
    let assignments = items.split(|item| item.depth == 0 && item.text() == ",");
    for (number, assignment) in assignments.enumerate() {
        set.has_several = number > 0;
        let sign = assignment.iter().position(|item| item.text() == "=");
        let (name, value) = assignment.split_at(sign.unwrap_or(assignment.len()));
        let (text, value) = (target(name), value.get(1..).unwrap_or_default());
        let text = text.trim_end_matches(':');
        let is_alone = || number == 0 && assignment.len() == items.len() && !name[0].is(&["local"]);
        match text {
            "accede.xid" => return Kind::SetScope(scope(value, is_alone())),
            "accede.reads" => return Kind::SetReads(reads_wait(value, is_alone())),
            _ => {}
        }
        // These commit implicitly, run another statement, or outlast the session.
        let others = [
            "password",
            "default",
            "resource",
            "statement",
            "global",
            "persist",
            "persist_only",
        ];
        if let Some(word) = name
            .iter()
            .take(3)
            .find(|item| item.is(&others) && !is_user_variable(name))
        {
            return Kind::Other(format!("SET {}", word.text().to_ascii_uppercase()));
        }
        if let (Some(first), Some(last)) = (value.first(), value.last())
            && value.iter().any(|item| item.text() == "(")
        {
            set.expressions.push(first.span.start..last.span.end);
        }
        if text == "autocommit" {
            // Switching it off and on again commits, whatever it was.
            if std::mem::replace(&mut sets_autocommit, true) {
                return Kind::Other("SET autocommit twice".to_owned());
            }
            match &*target(value).replace(['\'', '"'], "") {
                "0" | "off" | "false" => {}
                "1" | "on" | "true" => set.autocommits = true,
                _ => return Kind::Other("SET autocommit to anything but 0 or 1".to_owned()),
            }
        } else {
            set.changes_settings |= !is_user_variable(name) && !HARMLESS.contains(&text);
        }
    }
    Kind::Set(set)
}

fn is_user_variable(name: &[Item<'_>]) -> bool {
    matches!(name, [at, next, ..] if at.text() == "@" && next.text() != "@")
}

fn reads_wait(value: &[Item<'_>], is_alone: bool) -> Result<bool, Error> {
    match value {
        [value] if is_alone && value.text() == "'wait'" => Ok(true),
        [value] if is_alone && value.text() == "'nowait'" => Ok(false),
        _ => Err(Error::own(
            codes::INVALID_VALUE,
            "invalid value for accede.reads; send SET accede.reads = 'wait' or 'nowait' on its own",
        )),
    }
}

fn scope(value: &[Item<'_>], is_alone: bool) -> Result<Scope, Error> {
    let wrong = |why: &dyn std::fmt::Display| {
        Error::own(
            codes::INVALID_VALUE,
            format!("invalid value for accede.xid: {why}"),
        )
    };
    let ([value], true) = (value, is_alone) else {
        return Err(wrong(
            &"send SET accede.xid = '…' on its own, with a constant",
        ));
    };
    match value.text().trim_matches(['\'', '"']) {
        "" => Ok(Scope::Plain),
        _ if value.is(&["default"]) => Ok(Scope::Plain),
        "local" => Ok(Scope::Local),
        "closed" => Ok(Scope::Closed),
        "required" => Err(wrong(
            &"on MySQL, start the proxy with --require-transaction",
        )),
        "?" => Err(wrong(&"put it into the text, without a parameter")),
        xid => xid
            .parse()
            .map(Scope::Global)
            .map_err(|error| wrong(&error)),
    }
}
