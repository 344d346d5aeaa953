//! What the session needs to know about SQL. The session itself parses no SQL, and generates only
//! transaction control statements.

use accede_proto::Xid;
use bytes::Bytes;

use crate::{ErrorResponse, Scope, Search};

/// What the text of a Query or a Parse message does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Statement {
    /// A statement that may read or write rows.
    #[default]
    Work,
    /// `Work` whose text shows that it writes, so that its failure loses a write.
    Write,
    /// A `Write`, to which the session has added its [label](Rules::shortcut).
    LabeledWrite(u64),
    /// A query that calls no function which could write, unless a view hides one.
    Read,
    /// A statement that may read or write rows, and may switch the connection to COPY FROM STDIN.
    Copy,
    /// A statement that looks up rows, and may miss some that another global transaction has
    /// changed but may still restore.
    Search(Search),
    /// Sets this isolation level, which must happen before the proxy sets the XID on the server,
    /// and then runs the inner statement.
    Isolated(&'static str, Box<Statement>),
    /// A statement that writes nothing, and may have to run before the transaction has a snapshot.
    Neutral,
    /// LOCK TABLE, with all words and quoted names in it, which include the tables' names.
    Lock(Vec<String>),
    /// Removes the prepared statement with this name, or all prepared statements.
    Deallocate(Option<Box<[u8]>>),
    /// BEGIN or START TRANSACTION.
    Begin,
    /// A `Begin` that the session has found to have no options, with its command tag.
    BareBegin(&'static str),
    /// COMMIT or END.
    Commit,
    /// ROLLBACK or ABORT.
    Rollback,
    /// A rollback to a savepoint, which may also undo the proxy's setting of the XID on the server.
    RollbackTo,
    /// `SET accede.xid`, which the proxy answers itself.
    SetXid(Option<Xid>),
    /// `SET accede.xid` with a value that is not an XID.
    SetScope(Scope),
    /// `SET accede.reads`, with whether reads wait.
    SetReads(bool),
    /// Asks whether the proxy's reads wait, for a driver that hides its announcement.
    ShowReads,
    /// Asks for the connection's [`State`](crate::State), under any value of `accede.xid`.
    ShowState,
    /// Clears `accede.xid` on the server, which puts the rest of the transaction in
    /// [`Scope::Local`]. Refused under an XID.
    Outside {
        /// The error to return under an XID.
        refusal: ErrorResponse,
        /// The classification of the rest of the text.
        then: Box<Statement>,
    },
    /// A statement that cannot be undone. Refused under an XID, and treated as `Work` otherwise.
    Irreversible(ErrorResponse),
    /// A statement that cannot be undone and cannot run inside a transaction, so the proxy opens
    /// none for it. Refused under an XID.
    Standalone(ErrorResponse),
    /// Ends a transaction in a way that the proxy cannot intercept. Refused under an XID and in a
    /// branch.
    HiddenEnd(ErrorResponse),
    /// The inner statement, which is refused in [`Scope::Plain`].
    NeedsXid(Box<Statement>),
    /// A statement that is always refused, with this error.
    Invalid(ErrorResponse),
}

impl Statement {
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Write | Self::Copy | Self::Irreversible(_) | Self::HiddenEnd(_) => true,
            Self::Search(search) => !search.only_locks,
            _ => false,
        }
    }
}

/// A statement of the proxy's own: its text, and its parameters in text format.
pub type Request = (String, Vec<String>);

/// A statement that a client is about to run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Upcoming<'a> {
    /// `None` if the text is unknown.
    pub sql: Option<&'a [u8]>,
    /// The parameter types of its Parse.
    pub types: &'a [u8],
    /// The formats and values of its Bind.
    pub values: Option<&'a [u8]>,
    /// It may search tables.
    pub may_search: bool,
    /// Its first word shows that it writes.
    pub is_write: bool,
    /// The session could send it again before the client gets any of its result.
    pub may_repeat: bool,
}

/// When a statement may go to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At once.
    Now,
    /// At once, but after a join, which returns a new snapshot.
    AfterSnapshot,
    /// After [`end_wait`](crate::Session::end_wait), and such a join.
    AfterWait,
}

/// What has happened to the open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A join has returned this snapshot.
    Snapshot(&'a str),
    /// A join has returned the id of the server's process.
    Backend(i64),
    /// The client has set whether its reads wait. `SET accede.xid` makes them wait again.
    ReadsWait(bool),
    /// A join has returned this isolation level.
    Isolation(&'a str),
    /// The searches so far need no review, because their statements have failed or a shortcut has
    /// checked them.
    SearchesDropped,
    /// A statement has set a savepoint.
    Savepoint,
    /// A statement has released a savepoint.
    Release,
    /// A rollback has succeeded, perhaps only to a savepoint, and no later statement is under way.
    RolledBack,
    /// The client is about to roll back to a savepoint.
    RollbackToSavepoint,
    /// The latest statement was an INSERT, and has inserted no row.
    NothingInserted,
    /// The server has no open transaction anymore.
    End,
}

/// Classifies SQL for a session, and provides the statements that join a global transaction.
pub trait Rules {
    /// Classifies the SQL text of a Query or a Parse message. Without an XID, only the start of a
    /// long text is given.
    fn classify(&self, sql: &[u8]) -> Statement;

    /// Cuts a text before and after each BEGIN, COMMIT and ROLLBACK.
    fn split_script(&self, sql: &Bytes) -> Vec<Bytes> {
        vec![sql.clone()]
    }

    /// The statements that move the open transaction from one global transaction to another. They
    /// fail if it has already written. The last one returns the id of the server's process, and may
    /// add its snapshot and its isolation level.
    fn join(&self, from: Option<Xid>, to: Option<Xid>) -> Vec<Request>;

    /// Like [`join`](Self::join), between any two values of `accede.xid`. `from` is `None` if the
    /// transaction has not run any work yet.
    fn enter(&self, from: Option<Scope>, to: Scope) -> Vec<Request> {
        self.join(from.and_then(Scope::xid), to.xid())
    }

    /// Whether the proxy itself checks and commits the transactions that run under this value of
    /// `accede.xid`.
    fn checks(&self, scope: Scope) -> bool {
        scope.xid().is_some()
    }

    /// Whether their statements may have to [wait](Self::before_statement).
    fn follows(&self, scope: Scope) -> bool {
        self.checks(scope)
    }

    /// Whether writes in [`Scope::Plain`] are refused. Transactions then [`enter`](Self::enter) that
    /// scope like any other.
    fn requires_xid(&self) -> bool {
        false
    }

    /// Whether the database has the capture, which announces a branch's first change.
    fn is_captured(&self) -> bool {
        false
    }

    /// Notes a statement in [`Scope::Plain`] whose text shows that it writes rows.
    fn note_unmarked_write(&self) {}

    /// Notes that a write in that scope has got this error.
    fn note_refused_write(&self, _error: &ErrorResponse) {}

    /// Precedes each statement that may read or write rows in a scope that the proxy
    /// [`follows`](Self::follows).
    fn before_statement(&self, _xid: Option<Xid>, _statement: Upcoming<'_>) -> Start {
        Start::Now
    }

    /// Whether the results of the statements that have been sent need a
    /// [review](crate::Session::review_wanted).
    fn has_searches(&self) -> bool {
        false
    }

    /// Whether that review is likely to wait for a writer, if one matches.
    fn has_contended_searches(&self) -> bool {
        false
    }

    /// Whether reads wait for undecided rows, unless the client says otherwise.
    fn reads_wait(&self) -> bool {
        false
    }

    /// Follows an event in the open transaction.
    fn note(&self, _event: Event<'_>) {}

    /// Notes that the client has read rows under this XID, no earlier than the snapshot.
    fn note_read(&self, _xid: Xid, _snapshot: &str) {}

    /// A statement that fails unless a transaction in [`Scope::Local`] may commit without further
    /// checks, or `None` if that is not worth trying. Transactions with the same `label` probably
    /// write the same tables. `searches` are the statements that may have missed a row. `snapshot`
    /// is that of the join, if it has arrived.
    fn shortcut(
        &self,
        _label: u64,
        _searches: &[&Search],
        _snapshot: Option<&str>,
    ) -> Option<Request> {
        None
    }

    /// Like [`shortcut`](Self::shortcut), for a transaction under this XID whose texts only read. Its
    /// label is 0.
    fn shortcut_for_reads(&self, _xid: Xid) -> Option<Request> {
        None
    }

    /// Notes that a transaction has committed after that statement.
    fn note_committed_reads(&self) {}

    /// Notes that the statement of a shortcut has failed.
    fn note_refused_shortcut(&self, _label: u64) {}

    /// Whether the server keeps prepared statements from one transaction to the next.
    fn keeps_statements(&self) -> bool {
        false
    }
}
