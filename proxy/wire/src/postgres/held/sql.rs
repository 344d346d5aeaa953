//! What a connection needs to know about a statement. Its [`Host`](super::Host) reads the SQL.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;

use super::{Effects, Locking, Query, Set};
use crate::{ErrorResponse, Scope};

/// One of the statements in a client's text.
#[derive(Clone, Debug)]
pub struct Part {
    /// Its offsets in the text.
    pub span: Range<usize>,
    /// The statement, or for [`Kind::Work`] an earlier one that differs only in its text. A long
    /// script would otherwise need many times its size.
    pub like: Arc<Sql>,
}

impl Part {
    /// The only statement of a text.
    #[must_use]
    pub fn whole(sql: Sql) -> Self {
        Self {
            span: 0..sql.text.len(),
            like: Arc::new(sql),
        }
    }

    /// The statement itself, given the whole text.
    #[must_use]
    pub fn into_sql(mut self, text: &Bytes) -> Arc<Sql> {
        // The description may be shared, and then changing it makes a copy.
        if self.like.text != text[self.span.clone()] {
            Arc::make_mut(&mut self.like).text = text.slice(self.span);
        }
        self.like
    }
}

/// One statement of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sql {
    /// The statement as the client sent it.
    pub text: Bytes,
    /// What the statement does to the connection or its transaction.
    pub kind: Kind,
    /// What the statement does to rows.
    pub access: Access,
    /// It is DDL that may drop a table or a column, or call a function, and can run inside a transaction.
    pub may_drop_rows: bool,
    /// Why the statement cannot run under an XID.
    pub refusal: Option<ErrorResponse>,
    /// The feature in the statement with which PostgreSQL refuses to prepare a transaction.
    pub unpreparable: Option<&'static str>,
    /// The settings that the statement changes.
    pub sets: Vec<Set>,
    /// The statement sets `accede.xid` on the server: to `required` if true, otherwise to nothing.
    pub requires_xid: Option<bool>,
    /// What else the statement does.
    pub effects: Effects,
    /// The names that stand before a parenthesis, which include those of the called functions.
    pub calls: Vec<String>,
    /// What the statement does with a cursor.
    pub cursor: Option<Cursor>,
    /// What the statement reads, if reads wait for undecided writers.
    pub query: Option<Query>,
    /// What the statement locks, if it is a SELECT whose text shows that.
    pub locking: Option<Locking>,
}

impl Sql {
    /// Whether the text of the statement, or of a function that it calls, shows that it writes.
    pub(super) fn is_write(&self) -> bool {
        self.access >= Access::Write || self.kind == Kind::Procedure || self.effects.writes_rows
    }
}

/// What a statement does to the connection or its transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Nothing.
    #[default]
    Work,
    /// A text without a statement, which drivers send as a ping.
    Empty,
    /// COPY, after which the server may expect data.
    Copy,
    /// LOCK TABLE.
    Lock,
    /// CALL or DO, which can commit if no transaction block is open.
    Procedure,
    /// DROP.
    Drop,
    /// PREPARE, with the name and the statement that EXECUTE will run.
    Prepare(Box<[u8]>, Arc<Sql>),
    /// EXECUTE, with the name of the prepared statement.
    Execute(Box<[u8]>),
    /// DEALLOCATE, of one prepared statement or all.
    Deallocate(Option<Box<[u8]>>),
    /// BEGIN or START TRANSACTION.
    Begin(Modes),
    /// SET TRANSACTION.
    SetTransaction(Modes),
    /// COMMIT or ROLLBACK.
    End {
        /// It is COMMIT or END.
        commits: bool,
        /// It has AND CHAIN.
        chains: bool,
    },
    /// SAVEPOINT, with its name.
    Savepoint(String),
    /// RELEASE, with the savepoint's name.
    Release(String),
    /// ROLLBACK TO, with the savepoint's name.
    RollbackTo(String),
    /// LISTEN or UNLISTEN.
    Listen,
    /// DISCARD ALL.
    DiscardAll,
    /// `SET accede.xid`.
    SetScope(Scope),
    /// `SET accede.reads`.
    SetReads {
        /// Whether reads under [`Scope::Local`] wait for undecided writers.
        waits: bool,
    },
    /// Asks for the connection's [`State`](crate::State).
    ShowState,
    /// A statement that is always refused, with this error.
    Invalid(ErrorResponse),
}

impl Kind {
    /// Whether the statement must never reach a held session without the proxy's consent. Such a
    /// statement has no parameters, so the proxy answers its Parse and Bind itself.
    pub(super) fn is_control(&self) -> bool {
        !matches!(
            self,
            Self::Work | Self::Copy | Self::Lock | Self::Procedure | Self::Drop
        ) && !self.names_statement()
    }

    pub(super) fn names_statement(&self) -> bool {
        matches!(
            self,
            Self::Prepare(..) | Self::Execute(_) | Self::Deallocate(_)
        )
    }
}

/// The use of a cursor, with its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cursor {
    /// DECLARE … WITH HOLD.
    Hold(String),
    /// FETCH or MOVE.
    Fetch(String),
    /// CLOSE, of one cursor or all.
    Close(Option<String>),
}

/// What a statement does to rows, as far as its text shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// It touches no row, as SET and SHOW.
    #[default]
    None,
    /// It reads rows, and neither locks them nor calls an unknown function.
    Read,
    /// It may do anything through a function.
    Call,
    /// It inserts, updates or deletes rows.
    Write,
    /// It is DDL or another utility statement.
    Utility,
}

/// The modes of a transaction that BEGIN or SET TRANSACTION names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Modes {
    /// The isolation level.
    pub isolation: Option<Isolation>,
    /// READ ONLY, or READ WRITE.
    pub is_read_only: Option<bool>,
}

impl Modes {
    /// These modes, with `earlier` for those that they do not name.
    pub(super) fn or(self, earlier: Self) -> Self {
        Self {
            isolation: self.isolation.or(earlier.isolation),
            is_read_only: self.is_read_only.or(earlier.is_read_only),
        }
    }

    pub(super) fn begin(self) -> String {
        let level = self
            .isolation
            .map(|level| format!(" ISOLATION LEVEL {}", level.name()));
        let access = match self.is_read_only {
            Some(true) => " READ ONLY",
            Some(false) => " READ WRITE",
            None => "",
        };
        format!("BEGIN{}{access}", level.unwrap_or_default())
    }
}

/// An isolation level. PostgreSQL treats READ UNCOMMITTED as READ COMMITTED.
#[allow(missing_docs, reason = "named as in SQL")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    #[default]
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

impl Isolation {
    /// Reads the value of a setting.
    pub(super) fn of_setting(value: &[u8]) -> Self {
        let is_named = |level: &Self| value.eq_ignore_ascii_case(level.name().as_bytes());
        let stronger = [Self::RepeatableRead, Self::Serializable];
        stronger.into_iter().find(is_named).unwrap_or_default()
    }

    /// The level as SQL names it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadCommitted => "READ COMMITTED",
            Self::RepeatableRead => "REPEATABLE READ",
            Self::Serializable => "SERIALIZABLE",
        }
    }
}

/// Whether a name occurs in a text as a whole word, in any case.
pub(super) fn mentions(text: &[u8], name: &str) -> bool {
    word_position(text, name).is_some()
}

/// Where it first does.
pub(super) fn word_position(text: &[u8], name: &str) -> Option<usize> {
    let is_letter = |at: usize| {
        text.get(at)
            .is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
    };
    let is_at = |(at, word): (usize, &[u8])| {
        word.eq_ignore_ascii_case(name.as_bytes())
            && !is_letter(at.wrapping_sub(1))
            && !is_letter(at + name.len())
    };
    text.windows(name.len().max(1)).enumerate().position(is_at)
}
