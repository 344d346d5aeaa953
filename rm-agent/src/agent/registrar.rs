//! Sends the branches' phase-one requests, such as registrations and lock checks, over the agent's
//! session with the coordinator.

mod hold;
mod request;
mod standing;

pub(super) use request::refused;

use std::{
    collections::HashMap,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use accede_link::session::{BranchFrames, Call, Session, SessionStatus};
use accede_proto::{
    Xid,
    v1::{
        self, BranchBlocked, BranchDone, BranchDoomed, CheckRowLocks, EscrowRowLock, Mode,
        RegisterBranch, branch_event::Body as EventBody, branch_request::Body as RequestBody,
        standing::State,
    },
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use super::{
    limits::{DOOM_WAIT, MAX_DETAIL_BYTES, REPORT_LOCK_WAITS, XA_BACKLOG_MAX_WAIT, XA_MAX_BACKLOG},
    resource::Resource,
};
use crate::at::lock_key;
use crate::registrar::{
    EscrowLock, LockKey, RefusalCode, Refused, Registered, Registrar, Registration, RowCheck,
    held::{Hold, HoldRequest, Holding},
    may_join,
    quiet::QuietTables,
    turns::Turns,
};

use super::monitor::{Connection, authorized};
use request::{Branch, Withdrawal, deliver};

/// The XID that is sent for a local transaction outside any global transaction.
const OUTSIDE: u64 = 0;

/// Registers branches over the agent's session.
///
/// Before a branch registers, it reserves a slot for the message that ends phase one (done,
/// withdrawn or doomed). Registrations wait for a slot, which bounds memory, and the message itself
/// never blocks or gets lost.
pub(super) struct SessionRegistrar {
    resources: Arc<[Arc<Resource>]>,
    /// The session with the coordinator. `None` until the first database has been reached.
    session: watch::Receiver<Option<Session<BranchFrames>>>,
    agent: u64,
    last_request: AtomicU64,
    registered: Mutex<HashMap<(Xid, u32), Branch>>,
    /// Notified when the last registered branch has reported its outcome.
    idle: Notify,
    pub(super) turns: Arc<Turns>,
    pub(super) quiet: QuietTables,
    /// The connection of the current session, for the calls beside it.
    pub(super) connection: Mutex<Option<Connection>>,
}

impl SessionRegistrar {
    pub(super) fn new(
        resources: Arc<[Arc<Resource>]>,
        session: watch::Receiver<Option<Session<BranchFrames>>>,
        agent: u64,
    ) -> Self {
        Self {
            resources,
            session,
            agent,
            last_request: AtomicU64::new(0),
            registered: Mutex::new(HashMap::new()),
            idle: Notify::new(),
            turns: Arc::new(Turns::new()),
            quiet: QuietTables::default(),
            connection: Mutex::default(),
        }
    }

    /// The number of registered branches that have not reported their outcome.
    pub(super) fn open_branches(&self) -> usize {
        self.registered.lock().len()
    }

    /// Waits until every registered branch has reported its outcome.
    pub(super) async fn idle(&self) {
        loop {
            let notified = self.idle.notified();
            if self.open_branches() == 0 {
                return;
            }
            notified.await;
        }
    }

    async fn until_caught_up(&self, name: &str) {
        let Some(resource) = self.resource(name) else {
            return;
        };
        let mut behind = resource.behind.subscribe();
        let caught_up = behind.wait_for(|behind| *behind < XA_MAX_BACKLOG);
        if timeout(XA_BACKLOG_MAX_WAIT, caught_up).await.is_err() {
            tracing::warn!(
                resource = name,
                "at least {XA_MAX_BACKLOG} prepared transactions have been waiting to be finished \
                 for {XA_BACKLOG_MAX_WAIT:?}; a new branch continues anyway"
            );
        }
    }

    async fn register_branch(
        &self,
        registration: Registration,
        shared: Vec<LockKey>,
    ) -> Result<Registered, Refused> {
        let (xid, resource) = (registration.xid, &registration.resource);
        may_join(xid, resource)?;
        let (answer, withdrawal) = self
            .send_request(
                Some(xid),
                resource,
                registration.wait_limit,
                |request, wait_limit_ms| {
                    RequestBody::Register(RegisterBranch {
                        xid: xid.as_u64(),
                        request: Some(request),
                        resource: resource.as_ref().to_owned(),
                        mode: registration.mode.into(),
                        row_locks: row_locks(&registration.row_locks),
                        shared_row_locks: row_locks(&shared),
                        escrow_row_locks: registration.escrow_locks.iter().map(escrow).collect(),
                        payload: registration.payload,
                        wait_limit_ms,
                        holds_local_locks: matches!(registration.mode, Mode::At | Mode::Xa),
                        agent: self.agent,
                        can_keep_open: registration.can_keep_open,
                    })
                },
            )
            .await?;
        let EventBody::Registered(registered) = answer else {
            return Err(unexpected(&answer));
        };
        self.keep(xid, registered.branch, withdrawal);
        let escrow = registration.escrow_locks.iter().map(|lock| &lock.key);
        let written = registration.row_locks.iter().chain(escrow);
        (self.quiet).note_written(
            resource,
            written.filter_map(|key| lock_key::table_name(key)),
        );
        Ok(Registered {
            branch: registered.branch,
            give_up: Duration::from_millis(registered.give_up_ms.into()),
            keep_open: registered.keep_open,
        })
    }

    async fn check(&self, check: RowCheck, shared: bool) -> Result<(), Refused> {
        let (answer, withdrawal) = self
            .send_request(
                check.xid,
                &check.resource,
                check.wait_limit,
                |request, wait_limit_ms| {
                    RequestBody::CheckLocks(CheckRowLocks {
                        xid: check.xid.map_or(OUTSIDE, Xid::as_u64),
                        request: Some(request),
                        resource: check.resource.as_ref().to_owned(),
                        row_locks: row_locks(&check.row_locks),
                        wait_limit_ms,
                        holds_local_locks: true,
                        shared,
                    })
                },
            )
            .await?;
        let EventBody::LocksFree(_) = answer else {
            return Err(unexpected(&answer));
        };
        withdrawal.disarm();
        Ok(())
    }

    fn connected_session(&self) -> Option<Session<BranchFrames>> {
        let session = self.session.borrow().clone()?;
        let is_connected = matches!(*session.status().borrow(), SessionStatus::Connected { .. });
        is_connected.then_some(session)
    }

    /// Remembers a registered branch until it reports its outcome.
    fn keep(&self, xid: Xid, branch: u32, withdrawal: Withdrawal) {
        if let Some(registered) = withdrawal.disarm()
            && self
                .registered
                .lock()
                .insert((xid, branch), registered)
                .is_some()
        {
            tracing::error!(%xid, branch, "the coordinator assigned the same branch number twice");
        }
    }

    fn take(&self, xid: Xid, branch: u32) -> Option<Branch> {
        let mut registered = self.registered.lock();
        let taken = registered.remove(&(xid, branch));
        if registered.is_empty() {
            self.idle.notify_waiters();
        }
        drop(registered);
        if taken.is_none() {
            tracing::error!(%xid, branch, "a branch ended twice, or was never registered");
        }
        taken
    }
}

impl Registrar for SessionRegistrar {
    fn register(&self, registration: Registration) -> BoxFuture<'_, Result<Registered, Refused>> {
        Box::pin(self.register_branch(registration, Vec::new()))
    }

    fn register_sharing(
        &self,
        registration: Registration,
        shared: Vec<LockKey>,
    ) -> BoxFuture<'_, Result<Registered, Refused>> {
        Box::pin(self.register_branch(registration, shared))
    }

    fn hold(&self, request: HoldRequest) -> BoxFuture<'_, Result<Hold<Holding>, Refused>> {
        Box::pin(self.hold_branch(request))
    }

    fn caught_up<'a>(&'a self, resource: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(self.until_caught_up(resource))
    }

    fn check_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(self.check(check, false))
    }

    fn check_shared_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(self.check(check, true))
    }

    fn settled<'a>(&'a self, resource: &'a str, xids: &'a [Xid]) -> BoxFuture<'a, Vec<Xid>> {
        // A transaction that the coordinator does not know holds no row locks either.
        let states = &[State::Committing, State::Forgotten, State::NeverBegun];
        Box::pin(self.select_by_state(resource, xids, states))
    }

    fn ended<'a>(&'a self, resource: &'a str, xids: &'a [Xid]) -> BoxFuture<'a, Vec<Xid>> {
        let states = &[State::Committing, State::RollingBack, State::Forgotten];
        Box::pin(self.select_by_state(resource, xids, states))
    }

    fn writers(&self, question: v1::AskWriters) -> BoxFuture<'_, Option<v1::Writers>> {
        Box::pin(self.ask_writers(question))
    }

    fn await_writers(
        &self,
        request: v1::AwaitWriters,
        patience: Duration,
    ) -> BoxFuture<'_, Result<v1::AwaitedWriters, Refused>> {
        Box::pin(self.wait_for_writers(request, patience))
    }

    fn report(
        &self,
        report: RequestBody,
        patience: Duration,
    ) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(self.send_report(report, patience))
    }

    fn quiet_tables(&self) -> Option<&QuietTables> {
        Some(&self.quiet)
    }

    fn is_connected(&self) -> bool {
        self.connected_session().is_some()
    }

    fn done(&self, xid: Xid, branch: u32) {
        if let Some(taken) = self.take(xid, branch) {
            let xid_bits = xid.as_u64();
            let body = RequestBody::Done(BranchDone {
                xid: xid_bits,
                branch,
            });
            deliver(taken.slot, body, Some(xid));
        }
    }

    fn withdrawn(&self, xid: Xid, branch: u32) {
        if let Some(taken) = self.take(xid, branch) {
            taken.withdraw(Some(xid));
        }
    }

    fn blocked(&self, xid: Xid) {
        // While disconnected or if the send queue is full, drop the report that the transaction is
        // blocked: it would be stale when sent.
        if let Some(session) = self.connected_session()
            && let Ok(slot) = session.try_send_slot()
        {
            let xid_bits = xid.as_u64();
            let body = RequestBody::Blocked(BranchBlocked { xid: xid_bits });
            if let Err(error) = slot.send(body) {
                tracing::debug!(%xid, %error, "cannot report that a transaction is blocked");
            }
        }
    }

    fn undo_waits(&self, wait: v1::UndoWait) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some((channel, authorization)) = self.connection.lock().clone() else {
                return;
            };
            let mut request = authorized(wait, authorization);
            request.set_timeout(REPORT_LOCK_WAITS);
            if let Err(status) = v1::undos_client::UndosClient::new(channel)
                .report(request)
                .await
            {
                tracing::debug!(%status, "cannot report what an undo waits for");
            }
        })
    }

    fn turns(&self) -> Option<&Arc<Turns>> {
        Some(&self.turns)
    }

    fn lock_waits(&self, seen: v1::LockWaitsSeen) -> BoxFuture<'_, Option<Vec<v1::Victim>>> {
        Box::pin(async move {
            let session = self.session.borrow().clone()?;
            let body = RequestBody::LockWaitsSeen(seen);
            match session.call(body, Call::once(REPORT_LOCK_WAITS)).await {
                Ok(EventBody::Victims(found)) => Some(found.victims),
                other => {
                    tracing::debug!(?other, "cannot report who blocks whom");
                    None
                }
            }
        })
    }

    fn over(&self, xid: Xid, branch: u32) {
        // Dropping the branch frees the send-queue slot that was reserved for its phase-one report.
        drop(self.take(xid, branch));
    }

    fn doomed(&self, xid: Xid, branch: u32, detail: String) {
        if let Some(taken) = self.take(xid, branch) {
            deliver(taken.slot, doomed(xid, branch, detail), Some(xid));
        }
    }

    fn confirm_doom(&self, xid: Xid, branch: u32, detail: String) -> BoxFuture<'_, ()> {
        let session = self.session.borrow().clone();
        Box::pin(async move {
            // A duplicate of the report changes nothing, but has a response to wait for.
            let body = doomed(xid, branch, detail);
            if let Some(session) = session
                && let Err(error) = session.call(body, Call::idempotent(DOOM_WAIT)).await
            {
                tracing::debug!(%xid, %error, "the coordinator has not confirmed a doomed branch");
            }
        })
    }
}

fn doomed(xid: Xid, branch: u32, mut detail: String) -> RequestBody {
    detail.truncate(detail.floor_char_boundary(MAX_DETAIL_BYTES));
    RequestBody::Doomed(BranchDoomed {
        xid: xid.as_u64(),
        branch,
        detail,
    })
}

fn escrow(lock: &EscrowLock) -> EscrowRowLock {
    let columns = lock.columns.iter().map(|change| v1::ColumnDelta {
        column: (*change.column).to_owned(),
        delta: change.delta,
        value: change.value,
        lower: Some(change.lower),
        upper: Some(change.upper),
    });
    EscrowRowLock {
        row: Bytes::copy_from_slice(&lock.key),
        columns: columns.collect(),
    }
}

fn row_locks(keys: &[LockKey]) -> Vec<Bytes> {
    keys.iter().map(|key| Bytes::copy_from_slice(key)).collect()
}

fn unexpected(answer: &EventBody) -> Refused {
    tracing::error!(
        ?answer,
        "the coordinator's response does not match the request"
    );
    Refused::new(
        RefusalCode::Other,
        "the coordinator's response does not match the request; is its version newer than \
         this agent's?",
    )
}
