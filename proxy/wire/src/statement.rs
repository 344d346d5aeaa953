//! What the session needs to know about SQL. It reads and writes none itself, except transaction
//! control.

use accede_proto::Xid;

use crate::{ErrorResponse, Scope, Search};

/// What the text of a Query or a Parse message does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Statement {
    /// It may read or write rows.
    #[default]
    Work,
    /// A query that calls no function which could write. Only made in [`Scope::Local`].
    Read,
    /// It is work, and may switch the connection to COPY FROM STDIN.
    Copy,
    /// It is work that names rows, and may find fewer.
    Search(Search),
    /// It sets this isolation level, which must come before the join, and then does the other.
    Isolated(&'static str, Box<Statement>),
    /// It writes nothing, and may have to run before the transaction has a snapshot.
    Neutral,
    /// The same, and it locks tables whose names are among these.
    Lock(Vec<String>),
    /// It removes the prepared statement with this name, or all of them.
    Deallocate(Option<Box<[u8]>>),
    /// BEGIN or START TRANSACTION.
    Begin,
    /// COMMIT or END.
    Commit,
    /// ROLLBACK or ABORT.
    Rollback,
    /// A rollback to a savepoint, which may also take the join back.
    RollbackTo,
    /// `SET accede.xid`, which the proxy answers itself.
    SetXid(Option<Xid>),
    /// The same for the values that are not an XID.
    SetScope(Scope),
    /// It empties `accede.xid` on the server, which puts the rest of the transaction in
    /// [`Scope::Local`]. Refused under an XID.
    Outside {
        /// The error for that case.
        refusal: ErrorResponse,
        /// What the text does besides.
        then: Box<Statement>,
    },
    /// It cannot be undone. Refused under an XID, and work otherwise.
    Irreversible(ErrorResponse),
    /// The same, and it cannot run inside a transaction, so the proxy opens none for it.
    Standalone(ErrorResponse),
    /// It ends a transaction where the proxy cannot step in. Refused under an XID and in a branch.
    HiddenEnd(ErrorResponse),
    /// Always refused.
    Invalid(ErrorResponse),
}

/// A statement of the proxy's own: its text, and its parameters in text format.
pub type Request = (String, Vec<String>);

/// The SQL side of a session.
pub trait Rules {
    /// Classifies a text. Without an XID, only the start of a long text is given.
    fn classify(&self, sql: &[u8]) -> Statement;

    /// The statements that move the open transaction from one global transaction to another. They
    /// fail if it has already written. The last one returns the id of the server's process, and may
    /// add its snapshot.
    fn join(&self, from: Option<Xid>, to: Option<Xid>) -> Vec<Request>;

    /// The same for any two scopes. `from` is `None` if the transaction has not run any work yet.
    fn enter(&self, from: Option<Scope>, to: Scope) -> Vec<Request> {
        self.join(from.and_then(Scope::xid), to.xid())
    }

    /// Whether the caller checks and commits the transactions of this scope.
    fn checks(&self, scope: Scope) -> bool {
        scope.xid().is_some()
    }

    /// Whether a whole text, which is [`Statement::Work`], is a [`Statement::Read`].
    fn only_reads(&self, _sql: &[u8]) -> bool {
        false
    }

    /// Notes that the client has read rows under this XID, no earlier than the snapshot.
    fn note_read(&self, _xid: Xid, _snapshot: &str) {}

    /// Whether the server keeps prepared statements from one transaction to the next.
    fn keeps_statements(&self) -> bool {
        false
    }
}
