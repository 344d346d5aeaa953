//! Gives one client's connection its sockets and its turns on held sessions.

mod searches;

use std::{
    future::{pending, poll_fn},
    pin::Pin,
    sync::{Arc, Weak, atomic::Ordering},
    task::Poll,
    time::{Duration, Instant},
};

use accede_proto::Xid;
use accede_proxy_wire::{
    ErrorResponse,
    loss::Loss,
    postgres::{
        codes,
        held::{Catalog, Claim, Ended, Entry, Event, Host, Kind, Part, Pipe, Undecided, Wait},
    },
};
use accede_rm_agent::proxied::held::Deadlock;
use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::{
    Holder, classify,
    holding::{Holding, Stage, Turn},
    link::{self, Link},
};
use crate::{
    cancel::Cancelable,
    clock,
    limits::{
        CLAIM_POLL, CONNECT_TIMEOUT, LOCK_WAIT_GRACE, LOCKER_IDLE, PEER_IDLE, READER_IDLE,
        REPORT_WAIT,
    },
    loss,
    postgres::Shared,
    unmarked::Writer,
};

pub(super) struct ClientHost<'a> {
    shared: &'a Arc<Shared>,
    holder: &'a Arc<Holder>,
    id: u64,
    is_peer: bool,
    startup: &'a [u8],
    user: &'a [u8],
    /// The same as text.
    role: Arc<str>,
    /// The process of the client's own session.
    own_pid: u32,
    is_own_database: bool,
    writer: Writer,
    cancelable: Option<Cancelable<'a>>,
    /// The XID whose turn the client has taken last.
    holding: Option<Arc<Holding>>,
    has_doomed: bool,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<'a> ClientHost<'a> {
    pub(super) fn new(
        shared: &'a Arc<Shared>,
        holder: &'a Arc<Holder>,
        is_peer: bool,
        startup: &'a [u8],
        (user, database): (&'a [u8], &[u8]),
    ) -> Self {
        Self {
            shared,
            holder,
            id: 0,
            is_peer,
            startup,
            user,
            role: String::from_utf8_lossy(user).into(),
            own_pid: 0,
            is_own_database: database == shared.upstream.database().as_bytes(),
            cancelable: None,
            holding: None,
            writer: Writer::of_startup(startup, shared.requires_transaction),
            has_doomed: false,
            stopping: Box::pin(shared.clients.stopping.child_token().cancelled_owned()),
        }
    }

    async fn find_session(&self, xid: Xid, only_reads: bool) -> Result<Entry<Self>, ErrorResponse> {
        loop {
            let holding = self.holder.holding(self.shared, xid, self.id)?;
            let stage = holding.until(|state| {
                Some(state.stage.clone()).filter(|stage| !matches!(stage, Stage::Opening))
            });
            match stage.await {
                Stage::Open => {}
                Stage::Opening | Stage::Voted => continue,
                Stage::Committed => return Ok(Entry::Committed),
                Stage::Failed { error, .. } => return Err(error),
                Stage::Elsewhere(peer) => {
                    let server = Box::pin(self.holder.peers.dial(
                        self.shared,
                        self.holder,
                        (&peer, self.is_peer),
                        self.startup,
                    ));
                    return Ok(Entry::Peer(Box::new(server.await?)));
                }
            }
            if let Some(turn) = holding.try_turn() {
                return Ok(Entry::Held(turn));
            }
            if only_reads && !holding.get(|state| state.has_work) {
                return Ok(Entry::Aside);
            }
            let lock_wait = self.holder.config.lock_wait;
            match timeout(lock_wait, holding.turn()).await {
                Ok(Some(turn)) => return Ok(Entry::Held(turn)),
                Ok(None) => {
                    holding
                        .until(|state| (!matches!(state.stage, Stage::Open)).then_some(()))
                        .await
                }
                Err(_) => {
                    let message = format!(
                        "another connection of the global transaction {xid} has not ended its local \
                         transaction within {lock_wait:?}, and only one runs at a time; use that \
                         connection, commit it first, or run this work without the XID"
                    );
                    tracing::info!(%xid, "a connection timed out waiting for another one of its XID");
                    return Err(ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, &message));
                }
            }
        }
    }

    /// Cancels the statement on a server to which the proxy itself has logged in.
    async fn cancel(&self, link: &Link) {
        let Some(key) = &link.cancel_key else {
            return;
        };
        let cancel = async {
            let stream = match &link.peer {
                Some(peer) => self.holder.peers.connect(peer).await.ok(),
                None => self.shared.upstream.connect().await.ok(),
            };
            if let Some(stream) = stream {
                link::cancel(stream, key).await;
            }
        };
        let _ = timeout(CONNECT_TIMEOUT, cancel).await;
    }
}

async fn canceled(cancelable: Option<&Cancelable<'_>>) {
    match cancelable {
        Some(cancelable) => cancelable.requested().await,
        None => pending().await,
    }
}

fn canceled_wait() -> ErrorResponse {
    let message = "the statement was canceled while it waited for the held session";
    ErrorResponse::new(codes::QUERY_CANCELED, message)
}

/// Waits until the connection that has the turn must react to the others of its XID.
async fn interruption(holding: Option<&Holding>, wait: Wait) -> Event {
    let Some(holding) = holding else {
        return pending().await;
    };
    let wanted = async {
        holding
            .until(|state| (state.waiters > 0).then_some(()))
            .await;
        let idle = if wait.has_locks {
            LOCKER_IDLE
        } else {
            READER_IDLE
        };
        sleep(idle).await;
    };
    tokio::select! {
        biased;
        (error, _) = holding.failure() => Event::RolledBack(error),
        () = holding.until(|state| state.is_ending.then_some(())), if wait.may_yield => Event::Wanted,
        () = wanted, if wait.may_yield => Event::Wanted,
    }
}

/// Returns once a session has waited for one lock for longer than `--lock-wait`. The server ends such
/// a wait first, unless the client or a function has changed `lock_timeout`.
async fn lock_timeout(shared: &Shared, holder: &Holder, backend: i64) {
    let limit = holder.config.lock_wait + LOCK_WAIT_GRACE;
    let mut waited = Duration::ZERO;
    while waited < limit {
        sleep(limit.saturating_sub(waited)).await;
        let asked = holder
            .catalogs
            .lock_wait_of(backend, &holder.pool, &shared.upstream);
        waited = Box::pin(asked).await.unwrap_or_default();
    }
}

/// Writes output until input arrives, or until there may be room for input that was not read.
async fn transfer(client: &mut Pipe<Link>, server: &mut Pipe<Link>, wait: Wait) {
    poll_fn(|context| {
        let has_written = link::write(server, context) | link::write(client, context);
        let has_read = (wait.reads_server && link::read(server, context))
            | (wait.reads_client && link::read(client, context));
        if has_read || has_written && !(wait.reads_server && wait.reads_client) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

impl Host for ClientHost<'_> {
    type Link = Link;
    type Turn = Turn;

    fn split(&self, text: &Bytes) -> Vec<Part> {
        let mut parts = self.holder.texts.get_or_read(text, || {
            classify::split(text, self.holder.config.reads_wait)
        });
        for Part { like, .. } in parts.iter_mut().filter(|_| !self.is_own_database) {
            if matches!(like.kind, Kind::SetScope(scope) if scope.xid().is_some()) {
                Arc::make_mut(like).kind = Kind::Invalid(self.shared.upstream.other_database());
            }
        }
        parts
    }

    fn new_id(&mut self) -> u64 {
        self.id = self.holder.last_client.fetch_add(1, Ordering::Relaxed);
        self.id
    }

    fn note_defaults(&self, defaults: &str) {
        if self.is_own_database && *self.role == *self.shared.upstream.user() {
            self.holder.pool.note_defaults(defaults);
        }
    }

    fn now(&self) -> Instant {
        clock::now()
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.holder.catalogs.current()
    }

    async fn undecided(&self, since: Instant) -> Arc<Undecided> {
        let Holder { catalogs, pool, .. } = &**self.holder;
        let refreshed = catalogs.refresh_undecided(since, pool, &self.shared.upstream);
        if let Err(error) = refreshed.await {
            tracing::warn!(%error, "cannot see the undecided writers, so a read may not wait for them");
        }
        catalogs.undecided()
    }

    async fn ended(&self, since: Instant) -> Option<Arc<Ended>> {
        let Holder { catalogs, pool, .. } = &**self.holder;
        catalogs.ended(since, pool, &self.shared.upstream).await
    }

    fn wants_evidence(&self, shape: u64) -> bool {
        self.is_own_database && self.holder.shapes.wants_evidence(shape)
    }

    fn note_simple_read(&self, shape: u64, pause: u32) {
        self.holder.shapes.note_read(shape, pause);
    }

    fn set_cancel_key(&mut self, key: &[u8]) {
        self.own_pid = key.first_chunk().map_or(0, |pid| u32::from_be_bytes(*pid));
        self.cancelable = Some(self.shared.clients.cancels.register(key));
    }

    async fn exchange(
        &mut self,
        client: &mut Pipe<Link>,
        server: &mut Pipe<Link>,
        wait: Wait,
    ) -> Event {
        if let Some(holding) = self
            .holding
            .as_ref()
            .filter(|_| std::mem::take(&mut self.has_doomed))
        {
            let _ = timeout(
                REPORT_WAIT,
                holding.until(|state| state.is_reported.then_some(())),
            )
            .await;
        }
        let (shared, last) = (self.shared, self.holding.as_deref());
        let (holding, backend) = (last.filter(|_| wait.is_held), server.link.backend());
        let io = async {
            let transfer = transfer(client, server, wait);
            match holding.filter(|_| wait.is_busy) {
                Some(holding) => {
                    shared
                        .branches()
                        .watch_held(holding.xid, backend, transfer)
                        .await
                }
                None => {
                    transfer.await;
                    Ok(())
                }
            }
        };
        let abandoned = async {
            if let Some(holding) = last {
                holding.until(|state| state.is_reported.then_some(())).await;
            }
            sleep(PEER_IDLE).await;
        };
        let overdue = lock_timeout(shared, self.holder, backend);
        let event = tokio::select! {
            biased;
            event = interruption(holding, wait) => return event,
            () = canceled(self.cancelable.as_ref()) => Event::Io,
            result = io => return match result {
                Ok(()) => Event::Io,
                Err(Deadlock(why)) => Event::RolledBack(ErrorResponse::new(codes::DEADLOCK_DETECTED, &why)),
            },
            () = &mut self.stopping, if wait.is_idle => return Event::Stopping,
            () = abandoned, if wait.is_idle && self.is_peer => return Event::Stopping,
            () = overdue, if wait.is_held && wait.is_busy => Event::LockTimeout,
        };
        if wait.is_busy {
            Box::pin(self.cancel(&server.link)).await;
        }
        event
    }

    fn is_alive(&self, server: &mut Pipe<Link>) -> bool {
        link::is_alive(server)
    }

    async fn enter(&mut self, xid: Xid, only_reads: bool) -> Result<Entry<Self>, ErrorResponse> {
        let role = self.shared.upstream.user();
        if self.user != role.as_bytes() {
            let message = format!(
                "held sessions run as the role {role:?}, and this connection has logged in as {:?}; \
                 use the service's role in the proxy's URL, and SET ROLE for others",
                String::from_utf8_lossy(self.user)
            );
            return Err(ErrorResponse::new(codes::INVALID_AUTHORIZATION, &message));
        }
        let entry = tokio::select! {
            biased;
            entry = self.find_session(xid, only_reads) => entry?,
            () = canceled(self.cancelable.as_ref()) => return Err(canceled_wait()),
        };
        if let Entry::Held(turn) = &entry {
            self.holding = Some(Arc::clone(&turn.holding));
        }
        Ok(entry)
    }

    async fn await_release(&mut self, claim: Weak<Claim>) -> Result<(), ErrorResponse> {
        let lock_wait = self.holder.config.lock_wait;
        let holding = self.holding.as_ref().expect("a claim is seen with a turn");
        let released = async {
            while claim.strong_count() > 0 {
                sleep(CLAIM_POLL).await;
            }
        };
        tokio::select! {
            (error, _) = holding.failure() => Err(error),
            () = canceled(self.cancelable.as_ref()) => Err(canceled_wait()),
            waited = timeout(lock_wait, released) => waited.map_err(|_| {
                let message = format!(
                    "another connection of the global transaction {} has kept a lock that this \
                     statement may need for {lock_wait:?}; use that connection, or commit it first",
                    holding.xid
                );
                ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, &message)
            }),
        }
    }

    fn warn_once(&self, warning: &'static str) {
        if self.holder.warnings.lock().insert(warning) {
            let xid = self
                .holding
                .as_ref()
                .map(|it| tracing::field::display(it.xid));
            tracing::warn!(xid, "{warning}. This is logged only once");
        }
    }

    fn requires_xid(&self) -> bool {
        self.shared.requires_transaction && self.is_own_database
    }

    fn note_unmarked_write(&self) {
        if self.is_own_database {
            self.writer.note_unmarked_write();
        }
    }

    fn note_refused_write(&self, error: &ErrorResponse) {
        self.writer.note_refused_write(error.message());
    }

    fn holds(&self, xid: Xid) -> bool {
        let holdings = self.holder.holdings.lock();
        holdings
            .get(&xid)
            .is_some_and(|holding| holding.get(|state| matches!(state.stage, Stage::Open)))
    }

    fn doom(&mut self, turn: Turn, why: &str, is_retryable: bool) {
        turn.holding.doom(why, is_retryable);
        self.has_doomed = is_retryable;
    }

    fn report_loss(&mut self, loss: Loss) {
        loss::log(&loss);
        if let Ok(holding) = self.holder.holding(self.shared, loss.xid, self.id) {
            holding.doom(&loss.why, false);
        }
    }
}
