//! A TCP relay that stands for the network and the DNS name in front of a server.
//!
//! A [`Relay`] cuts or redirects all its connections. A test that must act at certain bytes gives it a
//! *hook*: a function that is called with each [`Connection`], and forwards as much as it wants.

mod connection;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use anyhow::Context as _;
use tokio::{
    net::{TcpListener, TcpStream, lookup_host},
    sync::watch,
    task::{JoinHandle, JoinSet},
};

pub use self::connection::{Connection, Direction, Stream};

const FREE_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// What happens to a connection. None of these can be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Both ends are closed.
    Closed,
    /// Nothing arrives in either direction, and neither end is told.
    Silent,
    /// Requests arrive, and their answers do not.
    Unanswered,
}

#[derive(Debug)]
struct Route {
    /// Where new connections lead. Without a target, they are silent.
    target: Option<SocketAddr>,
    /// Reaches the connections that were opened since the last cut.
    cut: watch::Sender<Option<Cut>>,
    /// A round-trip counter for each connection.
    trips: Vec<Arc<AtomicU64>>,
}

/// A relay that closes its connections when it is dropped.
#[derive(Debug)]
pub struct Relay {
    /// The address on which it listens.
    pub address: SocketAddr,
    route: Arc<Mutex<Route>>,
    task: JoinHandle<()>,
}

/// Whether `bytes` contain `text`, which must not be empty.
#[must_use]
pub fn contains(bytes: &[u8], text: &str) -> bool {
    let mut windows = bytes.windows(text.len());
    windows.any(|window| window == text.as_bytes())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Relay {
    /// Starts a relay on a free port.
    ///
    /// # Errors
    /// If no port is free.
    pub async fn to(target: SocketAddr) -> io::Result<Self> {
        Self::at(FREE_PORT, target).await
    }

    /// Starts a relay at this address.
    ///
    /// # Errors
    /// If the address is in use.
    pub async fn at(address: SocketAddr, target: SocketAddr) -> io::Result<Self> {
        Self::with_hook(address, target, Connection::forward).await
    }

    /// Starts a relay with a hook in front of a database. Returns the database's URL through it.
    ///
    /// # Errors
    /// If the URL lacks a user, a port or a database, or if no port is free.
    pub async fn to_database<F>(
        url: &str,
        hook: impl Fn(Connection) -> F + Send + Sync + 'static,
    ) -> anyhow::Result<(String, Self)>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let (user, rest) = url.split_once('@').context("the URL has no user")?;
        let (server, database) = rest.split_once('/').context("the URL has no database")?;
        let target = lookup_host(server).await?.min_by_key(SocketAddr::is_ipv6);
        let relay = Self::with_hook(FREE_PORT, target.context("no address")?, hook).await?;
        Ok((format!("{user}@{}/{database}", relay.address), relay))
    }

    /// Starts a relay that calls `hook` with each connection. The hook's error only ends that
    /// connection.
    ///
    /// # Errors
    /// If the address is in use.
    pub async fn with_hook<F>(
        address: SocketAddr,
        target: SocketAddr,
        hook: impl Fn(Connection) -> F + Send + Sync + 'static,
    ) -> io::Result<Self>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let listener = TcpListener::bind(address).await?;
        let route = Arc::new(Mutex::new(Route {
            target: Some(target),
            cut: watch::Sender::new(None),
            trips: Vec::new(),
        }));
        Ok(Self {
            address: listener.local_addr()?,
            task: tokio::spawn(accept(listener, Arc::clone(&route), Arc::new(hook))),
            route,
        })
    }

    /// The round trips of each connection so far, oldest connection first. A round trip begins each
    /// time the client sends after the server has sent.
    #[must_use]
    pub fn trips_per_connection(&self) -> Vec<u64> {
        let route = lock(&self.route);
        route.trips.iter().map(|trips| trips.load(SeqCst)).collect()
    }

    /// Leads new connections to this server. The open ones stay as they are.
    pub fn point_to(&self, target: SocketAddr) {
        lock(&self.route).target = Some(target);
    }

    /// Cuts the open connections. New ones work.
    pub fn cut(&self, how: Cut) {
        std::mem::take(&mut lock(&self.route).cut).send_replace(Some(how));
    }

    /// Silences the open connections, and all new ones until [`Self::point_to`].
    pub fn partition(&self) {
        lock(&self.route).target = None;
        self.cut(Cut::Silent);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept<F>(
    listener: TcpListener,
    route: Arc<Mutex<Route>>,
    hook: Arc<impl Fn(Connection) -> F + Send + Sync + 'static>,
) where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let mut route = lock(&route);
        let trips = Arc::default();
        route.trips.push(Arc::clone(&trips));
        let cut = route.cut.subscribe();
        connections.spawn(relay(client, route.target, cut, trips, Arc::clone(&hook)));
    }
}

async fn relay<F: Future<Output = io::Result<()>>>(
    mut client: TcpStream,
    target: Option<SocketAddr>,
    mut cut: watch::Receiver<Option<Cut>>,
    trips: Arc<AtomicU64>,
    hook: Arc<impl Fn(Connection) -> F>,
) -> io::Result<()> {
    let Some(target) = target else {
        tokio::io::copy(&mut client, &mut tokio::io::sink()).await?;
        return Ok(());
    };
    let connection = Connection::open(client, target, cut.clone(), trips).await?;
    let closed = async {
        let closed = cut.wait_for(|cut| *cut == Some(Cut::Closed));
        closed.await.is_ok()
    };
    tokio::select! {
        ended = hook(connection) => ended,
        true = closed => Ok(()),
    }
}
