//! Replicates one log across several nodes.
//!
//! Each [`Member`] periodically probes all others for their identity. An empty member uses the
//! responses to find its cluster or to bootstrap one. The leader uses them to discover new members,
//! replicates the log to those, and promotes them to voters once they have caught up. The settings
//! only say where to look; the membership itself is stored in the log.

mod bootstrap;
mod electability;
mod election;
mod handler;
pub mod limits;
mod membership;
mod operator;
pub(crate) mod peer_connection;
mod probe;
mod status;
mod truncation;
pub(crate) mod view;
pub(crate) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fmt, io};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::election::QuorumState;
use self::limits::SLOW_QUORUM;
use self::probe::Probes;
use self::status::Freshness;
use self::view::{Replica, View};
use crate::identity::{self, Identity};
use crate::wal::Failure;
use crate::{LogConfig, OpenError};

pub use self::status::{ClusterStatus, Leader, MemberStatus, Role};

/// A byte stream to another member.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

/// The transport that connects members.
pub trait Network: Send + Sync + 'static {
    /// Connects to the named member, which passes its end of the connection to [`Member::answer`].
    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;
}

/// A member's identity and settings.
#[derive(Clone, Debug, Default)]
pub struct MemberConfig {
    /// This member's name, which must be in `members`.
    pub name: String,
    /// The names of all members, sorted.
    pub members: Vec<String>,
    /// The address that clients connect to.
    pub address: String,
    /// The software version, for display.
    pub version: String,
    /// The format level, raised whenever a version writes entries or snapshots that the previous
    /// one cannot read. A member neither elects nor follows a member with a higher level, so no new
    /// format is written until a majority is upgraded, and no member receives data it cannot read.
    pub level: u32,
    /// A digest of the settings that all members should share.
    pub settings: u64,
}

/// This node's handle on the cluster. Clones refer to the same member. Open its log with
/// [`crate::Log::open_as`].
#[derive(Clone)]
pub struct Member(Arc<Shared>);

struct Shared {
    config: MemberConfig,
    log: LogConfig,
    network: Box<dyn Network>,
    incarnation: u64,
    requests: AtomicU64,
    /// The cluster and node ids from the data directory, or `None` while the directory is empty.
    identity: Mutex<Option<Identity>>,
    replica: Mutex<Option<Arc<dyn Replica>>>,
    probes: watch::Sender<Probes>,
    freshness: Mutex<Freshness>,
    quorum_state: Mutex<QuorumState>,
    /// The last term in which this member began to transfer its leadership.
    resigned_term: AtomicU64,
    notice: Mutex<Option<String>>,
    /// The voter that an operator is replacing, and the name of its successor.
    replacing: Mutex<Option<(u64, String)>>,
    /// Serializes membership changes: held from reading the membership until the resulting change
    /// is committed.
    changing: tokio::sync::Mutex<()>,
    stop: CancellationToken,
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Member").field(&self.name()).finish()
    }
}

impl Member {
    /// Starts probing the other members. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn start(
        config: MemberConfig,
        log: LogConfig,
        network: impl Network,
    ) -> Result<Self, OpenError> {
        let member = Self(Arc::new(Shared {
            identity: Mutex::new(identity::read(log.fs.as_ref(), &log.data_dir)?),
            config,
            log,
            network: Box::new(network),
            incarnation: identity::random_id()?,
            replica: Mutex::default(),
            requests: AtomicU64::new(0),
            probes: watch::Sender::default(),
            freshness: Mutex::default(),
            quorum_state: Mutex::default(),
            resigned_term: AtomicU64::new(0),
            notice: Mutex::default(),
            replacing: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            stop: CancellationToken::new(),
        }));
        member.spawn(member.clone().probe_peers());
        Ok(member)
    }

    /// Returns this member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.config.name
    }

    /// Returns the address that this member's clients connect to.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.0.config.address
    }

    /// Returns the number of requests that the log has sent to other members.
    #[must_use]
    pub fn requests_sent(&self) -> u64 {
        self.0.requests.load(Relaxed)
    }

    /// Stops this member's tasks and closes its connections. Shutting down its log also does this.
    pub fn stop(&self) {
        self.0.stop.cancel();
        self.0.replica.lock().take();
    }

    /// Waits until this member has stopped.
    pub async fn stopped(&self) {
        self.0.stop.cancelled().await;
    }

    pub(crate) fn opened(&self, identity: Identity, replica: Arc<dyn Replica>, failure: Failure) {
        *self.0.identity.lock() = Some(identity);
        *self.0.replica.lock() = Some(replica);
        self.spawn(self.clone().reconcile_membership());
        self.spawn(self.clone().run_elections());
        self.spawn(self.clone().send_heartbeats());
        self.spawn(self.clone().watch_disk());
        self.spawn(self.clone().catch_up_after_truncation());
        self.spawn(self.clone().watch_membership(failure));
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.0.stop.clone().run_until_cancelled_owned(task));
    }

    fn replica(&self) -> io::Result<Arc<dyn Replica>> {
        let replica = self.0.replica.lock().clone();
        replica.ok_or_else(|| io::Error::other("its log is not open"))
    }

    pub(crate) fn view(&self) -> View {
        let view = self.replica().map(|replica| replica.view());
        let (mut view, log) = (view.unwrap_or_default(), &self.0.log);
        // A quorum that still responds to probes is merely slow and will not elect another leader,
        // so the leader waits longer for its acknowledgments.
        let quorum_timeout = if self.quorum_state().is_supported {
            log.scaled(SLOW_QUORUM)
        } else {
            log.election_timeout
        };
        if view.is_elected
            && view
                .since_quorum_ack
                .is_some_and(|time| time < quorum_timeout)
        {
            view.leader = Some(view.node);
        }
        view
    }
}
