//! One client's connection and its connection to the server.

mod begin;
mod buffered;
mod client;
mod commit;
mod losses;
mod output;
mod review;
mod script;
mod server;
mod shortcut;
mod skip;
mod state;
mod turns;
mod watch;

use std::collections::VecDeque;

use accede_proto::Xid;
use bytes::{Buf as _, BytesMut};

pub use self::commit::Rows;
use self::{
    begin::Begin, buffered::Buffered, commit::Commit, review::Review, script::Script,
    shortcut::Shortcut, skip::Skip, turns::Turn,
};
pub(crate) use self::{client::large_objects, output::REFUSED};
use crate::{
    Client, Doubt, ErrorResponse, Rules, Scope, limits,
    loss::{Loss, Writes},
    postgres::{login::Login, names::Names, queue::Sent},
};

/// The input and output buffers of a session.
#[derive(Debug, Default)]
pub struct Buffers {
    /// Input from the client. The I/O loop appends what it reads.
    pub from_client: BytesMut,
    /// Input from the server. The I/O loop appends what it reads.
    pub from_server: BytesMut,
    /// Output for the client. The I/O loop removes what it has written.
    pub to_client: BytesMut,
    /// Output for the server. The I/O loop removes what it has written.
    pub to_server: BytesMut,
}

/// A local transaction that has joined a global one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The global transaction.
    pub xid: Xid,
    /// The process id of the server's backend.
    pub backend: Option<i64>,
    /// The capture has announced a change. A rollback to a savepoint may have undone it since.
    pub has_changes: bool,
    /// The branch runs in autocommit mode and the client has already received results, so the
    /// client may miss a commit error.
    pub is_reported: bool,
}

/// The transaction status, as in ReadyForQuery. It is also updated between those messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Status {
    #[default]
    Idle,
    Open,
    Failed,
}

/// The local transaction on the server.
#[derive(Debug, Default)]
struct Transaction {
    status: Status,
    /// A BEGIN has been sent. If it fails, the server skips the messages that depend on it.
    is_opening: bool,
    begin: Begin,
    /// The proxy opened the transaction for statements in autocommit mode, and must end it.
    is_wrapped: bool,
    /// The value of `accede.xid` that the proxy last sent to the server in this transaction, if
    /// any.
    target: Option<Scope>,
    /// The client has cleared `accede.xid` on the server in this transaction; see
    /// [`Statement::Outside`](crate::Statement::Outside).
    is_outside: bool,
    /// It has run a statement without an XID that must not destroy rows.
    watches_tables: bool,
    /// A rollback to a savepoint may have undone the proxy's last setting of `accede.xid` on the
    /// server, so the proxy must set it again.
    must_rejoin: bool,
    /// The transaction was already open when the client set its XID, so it may have written before
    /// the server knew that XID.
    is_late: bool,
    /// The value of `accede.xid` that the server last accepted from the proxy in this transaction.
    joined: Scope,
    backend: Option<i64>,
    /// The snapshot that the server returned when the proxy first set `accede.xid` in this
    /// transaction.
    snapshot: Option<String>,
    /// The latest snapshot that precedes the statements behind all `doubts`.
    snapshot_for_doubts: Option<String>,
    /// The client has run a statement that the rules have not seen.
    has_unseen_work: bool,
    has_changes: bool,
    /// The row images that the capture has announced.
    images: String,
    /// The announced images may be incomplete or rolled back, or a table is locked.
    is_unforeseeable: bool,
    /// The greatest label of the transaction's writes; see [`Rules::shortcut`].
    label: Option<u64>,
    /// The client has run a statement that is not a [`Statement::Read`](crate::Statement::Read).
    is_more_than_reads: bool,
    /// The server has sent rows to the client since the last command tag.
    has_rows: bool,
    /// The client has received results from a transaction that the proxy opened for autocommit
    /// statements and has not committed yet.
    has_released: bool,
    /// The responses that another global transaction's rollback could invalidate, and that have not
    /// been rechecked yet.
    doubts: Vec<Doubt>,
    writes: Writes,
}

/// The state of the client's next message, if that is a LOCK TABLE under an XID.
#[derive(Debug)]
enum Lock {
    None,
    /// The LOCK TABLE is held back until `lock_wanted` has returned these table names.
    Waiting(Vec<String>),
    Announced,
}

/// The part of a long message that has not arrived yet.
#[derive(Debug, Default)]
struct Rest {
    bytes: usize,
    is_dropped: bool,
}

impl Rest {
    /// Forwards or drops the bytes that have arrived. Returns whether the message is complete.
    fn stream(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> bool {
        let bytes = self.bytes.min(input.len());
        if !self.is_dropped {
            output.extend_from_slice(&input[..bytes]);
        }
        input.advance(bytes);
        self.bytes -= bytes;
        self.bytes == 0
    }
}

/// Relays one connection, from the server's first message after the startup packet.
///
/// The caller repeats these steps:
///
/// 1. Call [`advance`](Self::advance), and act on [`take_losses`](Self::take_losses).
/// 2. If [`commit_wanted`](Self::commit_wanted) returns a branch, confirm the answers in
///    [`take_doubts`](Self::take_doubts), and commit it unless [`only_checks`](Self::only_checks).
///    Use [`ask`](Self::ask) and [`answer`](Self::answer), then call [`end_commit`](Self::end_commit).
///    Do the same for a transaction from [`check_wanted`](Self::check_wanted), unless
///    [`take_failure`](Self::take_failure) shows that its commit has already failed.
/// 3. If [`lock_wanted`](Self::lock_wanted) returns names, look at those tables, and start over.
///    Also start over after answering [`rewrite_wanted`](Self::rewrite_wanted) or
///    [`review_wanted`](Self::review_wanted).
///    While it [`awaits_turn`](Self::awaits_turn), go on until you can [`end_wait`](Self::end_wait).
/// 4. Write the output in [`io`](Self::io), and read the input that the session wants.
#[derive(Debug)]
pub struct Session<R> {
    /// The input and the output.
    pub io: Buffers,
    rules: R,
    login: Option<Login>,
    cancel_key: Option<Vec<u8>>,
    /// The value of `accede.xid` that the client has set.
    scope: Scope,
    /// What an empty value stands for.
    default_scope: Scope,
    transaction: Transaction,
    names: Names,
    unanswered: VecDeque<Sent>,
    client_rest: Rest,
    server_rest: Rest,
    /// The proxy's own messages, which wait here until a partly forwarded client message is
    /// complete.
    own: BytesMut,
    /// The texts of the proxy's statements that are prepared on the server, by their numbers.
    prepared: Vec<String>,
    buffered: Buffered,
    commit: Option<Commit>,
    shortcut: Option<Shortcut>,
    review: Review,
    script: Script,
    skip: Skip,
    lock: Lock,
    turn: Turn,
    losses: Vec<Loss>,
    /// The client has sent a write since the last ReadyForQuery, so an error fails that write.
    has_sent_write: bool,
    /// The client has sent Terminate.
    has_terminated: bool,
    /// After an error, everything up to the next Sync is ignored.
    is_skipping: bool,
    /// The client has sent a message of the extended protocol since its last Sync.
    is_unsynced: bool,
    /// The proxy has run the client's COMMIT with a Sync of its own, and sent nothing since. So it
    /// can answer the client's Sync itself.
    has_synced: bool,
    /// The server expects the data of a COPY.
    is_copying: bool,
    /// The server may be buffering responses until it gets a Flush.
    needs_flush: bool,
    /// The client's next message must wait for responses from the server.
    is_blocked: bool,
}

impl<R: Rules> Session<R> {
    /// Starts a session whose client has sent this startup packet.
    pub fn new(rules: R, client: Client, startup: &[u8]) -> Self {
        let (startup, default_scope) = crate::postgres::startup::for_server(startup);
        Self {
            io: Buffers {
                to_server: startup[..].into(),
                ..Buffers::default()
            },
            rules,
            login: Some(Login::new(client)),
            cancel_key: None,
            scope: default_scope,
            default_scope,
            transaction: Transaction::default(),
            names: Names::default(),
            unanswered: VecDeque::new(),
            client_rest: Rest::default(),
            server_rest: Rest::default(),
            own: BytesMut::new(),
            prepared: Vec::new(),
            buffered: Buffered::default(),
            commit: None,
            shortcut: None,
            review: Review::default(),
            script: Script::default(),
            skip: Skip::None,
            lock: Lock::None,
            turn: Turn::default(),
            losses: Vec::new(),
            has_sent_write: false,
            has_terminated: false,
            is_skipping: false,
            is_unsynced: false,
            has_synced: false,
            is_copying: false,
            needs_flush: false,
            is_blocked: false,
        }
    }

    /// Processes as much input as it can.
    ///
    /// # Errors
    /// If the session cannot continue. The caller passes the error to [`close`](Self::close).
    pub fn advance(&mut self) -> Result<(), ErrorResponse> {
        while self.next_from_server()? {}
        while self.next_from_client()? {}
        if self.buffered.is_awaited && self.commit.is_none() && !self.review.is_wanted {
            self.release_buffered();
        }
        Ok(())
    }

    /// Queues a last error for the client, unless it would land inside another message.
    pub fn close(&mut self, error: &ErrorResponse) {
        if self.server_rest.bytes == 0 || !self.buffered.is_empty() {
            error.write(&mut self.io.to_client);
        }
    }

    /// Whether to read from the client.
    pub fn wants_client(&self) -> bool {
        let is_short = |buffer: &BytesMut| buffer.len() < limits::BUFFERED_BYTES;
        // The proxy answers some statements itself, so a full output buffer to the client also
        // stops reading. That buffer's limit is higher, because a client may write all its requests
        // before it reads.
        is_short(&self.io.to_server)
            && self.io.to_client.len() < 4 * limits::BUFFERED_BYTES
            && (!self.is_blocked || is_short(&self.io.from_client))
    }

    /// Whether to read from the server. A slow client does not delay the commit of its branch.
    pub fn wants_server(&self) -> bool {
        let max_bytes = match self.commit {
            Some(_) => limits::HELD_BYTES + 3 * limits::BUFFERED_BYTES,
            None => limits::BUFFERED_BYTES,
        };
        self.io.to_client.len() < max_bytes
    }

    /// Whether the server has accepted the login.
    pub fn is_logged_in(&self) -> bool {
        self.login.is_none()
    }

    /// The key with which the client cancels its statements, once the server has sent it.
    pub fn cancel_key(&self) -> Option<&[u8]> {
        self.cancel_key.as_deref()
    }

    /// The XID that the client has set.
    pub fn xid(&self) -> Option<Xid> {
        self.scope.xid()
    }

    /// The snapshot that the server returned when the proxy first set `accede.xid` in the open
    /// transaction.
    pub fn snapshot(&self) -> Option<&str> {
        self.transaction.snapshot.as_deref()
    }

    /// The latest snapshot that precedes the statements behind [`take_doubts`](Self::take_doubts).
    pub fn snapshot_for_doubts(&self) -> Option<&str> {
        self.transaction.snapshot_for_doubts.as_deref()
    }

    /// The row images that the capture will probably report at the commit of the open transaction.
    pub fn expected_images(&self) -> Option<&str> {
        let transaction = &self.transaction;
        (transaction.has_changes && !transaction.is_unforeseeable).then_some(&transaction.images)
    }

    /// Returns the table names of a held-back LOCK TABLE, once. The next [`advance`](Self::advance)
    /// sends that statement to the server.
    pub fn lock_wanted(&mut self) -> Option<Vec<String>> {
        let Lock::Waiting(names) = &mut self.lock else {
            return None;
        };
        let names = std::mem::take(names);
        self.lock = Lock::Announced;
        Some(names)
    }

    /// Whether closing the connection now would interrupt nothing.
    pub fn is_idle(&self) -> bool {
        self.transaction.status == Status::Idle
            && self.unanswered.is_empty()
            && self.commit.is_none()
            && !self.review.is_wanted
            && !self.needs_flush
            && self.io.from_client.is_empty()
    }

    /// Whether the client has sent only a part of a message.
    pub fn is_inside_message(&self) -> bool {
        self.client_rest.bytes > 0
    }

    /// Returns the open branch if it is waiting for a response from the server.
    pub fn busy_branch(&self) -> Option<Branch> {
        let waits = !self.unanswered.is_empty() && !self.is_copying;
        self.branch().filter(|_| waits)
    }

    fn branch(&self) -> Option<Branch> {
        Some(Branch {
            xid: self.transaction.joined.xid()?,
            backend: self.transaction.backend,
            has_changes: self.transaction.has_changes,
            is_reported: self.transaction.is_wrapped && self.transaction.has_released,
        })
    }

    /// Whether the proxy has to inspect each statement, instead of only relaying it.
    fn is_involved(&self) -> bool {
        self.scope() != Scope::Plain || self.transaction.target.is_some() || self.lacks_xid()
    }

    /// Whether the client has no XID, although it needs one to write.
    fn lacks_xid(&self) -> bool {
        self.scope == Scope::Plain && self.rules.requires_xid()
    }

    /// Whether only writes need the proxy, so that it can relay a read in autocommit mode.
    fn relays_reads(&self) -> bool {
        self.scope == Scope::Local || self.lacks_xid()
    }

    /// The value of `accede.xid` under which the next statement runs.
    pub fn scope(&self) -> Scope {
        // A package stops marking code without a context once its process gets an XID, which may
        // be between two writes of a local transaction.
        let stays_local = self.transaction.target == Some(Scope::Local)
            && self.transaction.is_more_than_reads
            && !self.lacks_xid();
        match self.scope {
            Scope::Plain if self.transaction.is_outside || stays_local => Scope::Local,
            scope => scope,
        }
    }

    /// Whether the proxy checks and commits the open transaction itself, instead of relaying its
    /// COMMIT.
    fn is_checked(&self) -> bool {
        self.rules.checks(self.transaction.joined)
    }
}
