//! Held mode's I/O: the pool of sessions, their branches at the coordinator, and the other
//! replicas' proxies. What happens to a client's messages is in [`accede_proxy_wire::postgres::held`].

mod branch;
mod catalog;
mod classify;
mod holding;
mod host;
mod link;
mod peers;
mod pool;
mod shapes;

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use accede_proto::Xid;
use accede_proxy_wire::{
    Client, ErrorResponse,
    postgres::{
        codes,
        held::{Connection, Options, Part},
        startup,
    },
};
use accede_rm_agent::{
    AtPool,
    proxied::held::{HAS_WRITTEN, IS_MARK, MARK, retirement, wait_block},
    sqlx,
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

pub use self::classify::split;
pub(crate) use self::peers::serve as serve_peer;
use self::{
    catalog::Catalogs, holding::Holding, host::ClientHost, link::Link, peers::Peers, pool::Pool,
};
use crate::{
    Config, Error, HeldConfig,
    limits::{CLOSE_TIMEOUT, LAST_ORDER},
    listener::Listener,
    postgres::{Shared, text_cache::TextCache},
    stream::Stream,
};

/// The state of held mode that all connections share.
pub(crate) struct Holder {
    config: HeldConfig,
    options: Options,
    pool: Pool,
    catalogs: Catalogs,
    shapes: shapes::Shapes,
    texts: TextCache<Vec<Part>>,
    peers: Peers,
    /// The XIDs whose session is held here, or whose holder is being looked up.
    holdings: Mutex<HashMap<Xid, Arc<Holding>>>,
    branches: TaskTracker,
    is_draining: AtomicBool,
    last_client: AtomicU64,
    /// The warnings that were logged.
    warnings: Mutex<HashSet<&'static str>>,
}

impl Holder {
    /// Returns the state, and the listener for the other replicas' proxies.
    pub(crate) async fn new(
        config: &Config,
        held: &HeldConfig,
        pool: &AtPool,
    ) -> Result<(Self, Listener), Error> {
        let (peers, listener) = Peers::bind(config, held).await?;
        let options = Options {
            commits_last: held.commits_last,
            isolation: held.isolation,
            reads_wait: held.reads_wait,
            lock_wait: held.lock_wait,
            copied_settings: held.copied_settings.clone(),
            has_written: HAS_WRITTEN,
            mark: MARK,
            is_mark: IS_MARK,
            wait_block: wait_block(),
        };
        let holder = Self {
            config: held.clone(),
            catalogs: Catalogs::new(&options),
            shapes: shapes::Shapes::default(),
            options,
            pool: Pool::new(held, retirement(pool)),
            texts: TextCache::new(),
            peers,
            holdings: Mutex::default(),
            branches: TaskTracker::new(),
            is_draining: AtomicBool::new(false),
            last_client: AtomicU64::new(0),
            warnings: Mutex::default(),
        };
        Ok((holder, listener))
    }

    /// Checks that the database is set up, and that the proxy can log in to hold sessions.
    pub(crate) async fn check(&self, shared: &Shared) -> Result<(), accede_rm_agent::Error> {
        let checked = shared.branches().check_held(self.config.commits_last).await;
        checked.map_err(|error| match error {
            accede_rm_agent::Error::PreparedOff { .. } => {
                accede_rm_agent::Error::Configuration(format!(
                    "{error}. Or pass --commit-last, which one database of a global transaction may"
                ))
            }
            error => error,
        })?;
        let refreshed = self.catalogs.refresh(&self.pool, &shared.upstream).await;
        refreshed.map_err(|error| accede_rm_agent::Error::Database {
            doing: "opening a session to hold",
            source: sqlx::Error::Io(std::io::Error::other(error)),
        })
    }

    /// How many sessions are held, and how many global transactions wait for one.
    pub(crate) fn usage(&self) -> (usize, usize) {
        self.pool.usage()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Refuses further global transactions, and waits until the open ones have ended.
    pub(crate) async fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        self.branches.close();
        if !self.branches.is_empty() {
            self.branches.wait().await;
            sleep(LAST_ORDER).await;
        }
    }

    /// Rolls back the global transactions that are still open, and returns their number.
    pub(crate) async fn abort(&self) -> usize {
        let open: Vec<_> = self.holdings.lock().values().cloned().collect();
        for holding in &open {
            holding.doom(
                "the proxy has stopped, so the global transaction rolls back",
                false,
            );
        }
        // Closing the tracker lets the wait end. It still takes new tasks.
        self.branches.close();
        let _ = timeout(CLOSE_TIMEOUT, self.branches.wait()).await;
        open.len()
    }

    /// Closes the sessions that no global transaction holds.
    pub(crate) async fn close_sessions(&self) {
        self.pool.close_idle();
        self.catalogs.close().await;
    }

    /// Returns the entry for an XID. If there is none, a task begins to register its branch.
    fn holding(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        xid: Xid,
        client: u64,
    ) -> Result<Arc<Holding>, ErrorResponse> {
        let mut holdings = self.holdings.lock();
        if let Some(holding) = holdings.get(&xid) {
            return Ok(Arc::clone(holding));
        }
        if self.is_draining() {
            let message = "the proxy is stopping, so it joins no more global transactions; retry at another replica";
            return Err(ErrorResponse::new(codes::TRANSACTION_ROLLBACK, message));
        }
        let holding = Arc::new(Holding::new(xid));
        holdings.insert(xid, Arc::clone(&holding));
        self.branches.spawn(branch::run(
            Arc::clone(shared),
            Arc::clone(self),
            Arc::clone(&holding),
            client,
        ));
        Ok(holding)
    }
}

/// Serves a client until either side disconnects.
///
/// # Errors
/// If the client is refused before its login.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    holder: &Arc<Holder>,
    (stream, server): (&mut Stream, Stream),
    (mut how, is_peer): (Client, bool),
    (packet, database): (&[u8], &[u8]),
) -> Result<(), ErrorResponse> {
    let user = startup::parameters(packet)
        .filter(|(name, _)| *name == b"user")
        .last();
    let user = user.map(|(_, user)| user).unwrap_or_default();
    if is_peer {
        how.is_local = holder.peers.is_trusted;
        if user != shared.upstream.user().as_bytes()
            || database != shared.upstream.database().as_bytes()
        {
            let message =
                "the proxies of one database must have the same role and database in their URLs";
            return Err(ErrorResponse::fatal(codes::INVALID_AUTHORIZATION, message));
        }
    }
    let client = std::mem::replace(stream, Box::new(tokio::io::empty()));
    let host = ClientHost::new(shared, holder, is_peer, packet, (user, database));
    let links = (Link::new(client), Link::new(server));
    let (mut client, error) = Connection::new(host, &holder.options, links, packet)
        .run(how)
        .await;
    if let Some(error) = error.filter(|error| error.code() != codes::ADMIN_SHUTDOWN) {
        tracing::warn!(%error, "closed a client's connection");
    }
    let _ = timeout(CLOSE_TIMEOUT, link::flush(&mut client)).await;
    *stream = client.link.into_stream();
    Ok(())
}
