//! Everything that a connection needs from the outside: sockets, time, and the held sessions.

use std::{
    ops::DerefMut,
    sync::{Arc, Weak},
    time::Instant,
};

use accede_proto::Xid;
use bytes::Bytes;

use super::{Branch, Catalog, Claim, Ended, Part, Pipe, Searches, Server, Undecided};
use crate::{ErrorResponse, loss::Loss};

/// The surroundings of one client's [`Connection`](super::Connection).
pub trait Host: Searches {
    /// A socket.
    type Link: Send;
    /// The exclusive use of a held session. Dropping it lets the next connection of the XID in, or
    /// dooms the global transaction if [`Branch::is_in_use`].
    type Turn: DerefMut<Target = Branch<Self::Link>> + Send;

    /// Splits a text into its statements. A text without any gives one that does nothing.
    fn split(&self, text: &Bytes) -> Vec<Part>;

    /// Gives the client a number that no other has had, by which held sessions tell clients apart.
    fn new_id(&mut self) -> u64;

    /// Whether writes without an XID are refused, whatever the client's settings say.
    fn requires_xid(&self) -> bool {
        false
    }

    /// Notes a write that has neither an XID nor the mark `local`.
    fn note_unmarked_write(&self) {}

    /// Notes that such a write has got this error.
    fn note_refused_write(&self, _error: &ErrorResponse) {}

    /// The current time.
    fn now(&self) -> Instant;

    /// What is known about the database's functions and constraints.
    fn catalog(&self) -> Arc<Catalog>;

    /// The undecided writers of each table, at any proxy, as of some moment after `since`.
    fn undecided(&self, since: Instant) -> impl Future<Output = Arc<Undecided>> + Send;

    /// The transactions that had ended at some moment after `since`, if the server has said.
    fn ended(&self, since: Instant) -> impl Future<Output = Option<Arc<Ended>>> + Send;

    /// Whether the last reads of this [shape](super::Simple::shape) were cheap enough to risk running
    /// the next one twice.
    fn wants_evidence(&self, shape: u64) -> bool;

    /// Notes a read of this shape, after which at least `pause` cheap ones must run without evidence.
    fn note_simple_read(&self, shape: u64, pause: u32);

    /// Notes the settings that `ALTER ROLE` and `ALTER DATABASE` have given a client which has just logged in.
    fn note_defaults(&self, defaults: &str);

    /// Notes the key with which the client cancels its statements.
    fn set_cancel_key(&mut self, key: &[u8]);

    /// Writes the output of both pipes until there is new input or another event.
    fn exchange(
        &mut self,
        client: &mut Pipe<Self::Link>,
        server: &mut Pipe<Self::Link>,
        wait: Wait,
    ) -> impl Future<Output = Event> + Send;

    /// Whether an idle server has not closed its connection.
    fn is_alive(&self, server: &mut Pipe<Self::Link>) -> bool;

    /// Finds out where an XID's statements run, and waits for the turn if that is here.
    /// `only_reads` permits [`Entry::Aside`].
    fn enter(
        &mut self,
        xid: Xid,
        only_reads: bool,
    ) -> impl Future<Output = Result<Entry<Self>, ErrorResponse>> + Send;

    /// Waits until another connection of the last [`enter`](Self::enter)'s XID has ended its claim.
    fn await_release(
        &mut self,
        claim: Weak<Claim>,
    ) -> impl Future<Output = Result<(), ErrorResponse>> + Send;

    /// Logs a warning about the XID of the last [`enter`](Self::enter), unless it was logged before.
    fn warn_once(&self, _warning: &'static str) {}

    /// Whether this proxy still holds an open session for the XID.
    fn holds(&self, xid: Xid) -> bool;

    /// Ends a held session at once, and rolls its global transaction back.
    fn doom(&mut self, turn: Self::Turn, why: &str, is_retryable: bool);

    /// Rolls a global transaction back, if this loss of its writes calls for that.
    fn report_loss(&mut self, loss: Loss);
}

/// Where the statements of an XID run.
#[derive(Debug)]
pub enum Entry<H: Host + ?Sized> {
    /// On the held session.
    Held(H::Turn),
    /// At the proxy that holds the session, to which this new connection has logged in.
    Peer(Box<Server<H::Link>>),
    /// On the client's own session: another connection has the turn, and nothing that the
    /// statement should see is in the held session.
    Aside,
    /// On the client's own session, without writing: the global transaction has committed.
    Committed,
}

/// What a connection waits for in [`Host::exchange`].
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// Whether to read from the client.
    pub reads_client: bool,
    /// Whether to read from the server.
    pub reads_server: bool,
    /// The server is the held session of the last [`Host::enter`].
    pub is_held: bool,
    /// The server is working on a statement.
    pub is_busy: bool,
    /// The connection could give up its turn, so [`Event::Wanted`] may occur.
    pub may_yield: bool,
    /// The local transaction has locks, so it yields only after a longer pause.
    pub has_locks: bool,
    /// Closing the connection would interrupt nothing, so [`Event::Stopping`] may occur.
    pub is_idle: bool,
}

/// Why [`Host::exchange`] has returned.
#[derive(Debug)]
pub enum Event {
    /// Input has arrived, output was written, or one side has disconnected.
    Io,
    /// Another connection or the global commit is waiting for the turn.
    Wanted,
    /// The host has canceled the statement on the held session, which waited too long for a lock.
    LockTimeout,
    /// The global transaction rolls back. The connection gives up its turn, and the client gets
    /// this error.
    RolledBack(ErrorResponse),
    /// The proxy closes the connection.
    Stopping,
}
