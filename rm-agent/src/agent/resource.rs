//! One of the agent's resources: its name, its database and its state.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use accede_link::session::ClusterId;
use accede_proto::{Xid, v1::Refusal};
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

use super::{
    audit::Journal,
    limits::{FIRST_VERDICT, RELAY_PAUSE},
};
use crate::registrar::held::HeldBranches;

/// The state of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResourceState {
    /// The database cannot be reached or takes no writes; the agent keeps trying.
    Unavailable {
        /// The error from the last attempt, or `None` until the first attempt has ended.
        problem: Option<String>,
    },
    /// The database lacks Accede's tables, or it or the coordinator belongs to another cluster. The
    /// agent keeps checking, but an operator must fix the problem.
    Wrong {
        /// What is wrong and what to do.
        problem: String,
    },
    /// At the coordinator, the resource name belongs to another database or action, which is still
    /// needed, or this database may be a copy. The agent attaches by itself once that changes.
    Refused {
        /// The coordinator's message: what conflicts and what to do.
        problem: String,
    },
    /// The database has been reached, but the coordinator has not.
    Known,
    /// The database is bound to the coordinator's cluster, and branches can register.
    Attached,
}

/// The database id that the agent announces to the coordinator together with a resource's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    /// The database's id, or `None` for an action.
    pub(super) database: Option<[u8; 16]>,
}

/// The coordinator's latest response to the announcement of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// There has been no response yet.
    None,
    /// A coordinator of this cluster has accepted the resource.
    Accepted(ClusterId),
    /// The resource name belongs to another database or action for at least this long. Zero means
    /// an unknown time.
    Refused(Duration),
    /// All coordinators belong to another cluster.
    ForeignCluster,
    /// The database may be a copy of the one that the coordinator knows.
    Copy,
}

impl Verdict {
    /// Whether the coordinator rejected the resource.
    pub(super) fn is_refusal(self) -> bool {
        matches!(self, Self::Refused(_) | Self::ForeignCluster | Self::Copy)
    }
}

pub(super) struct Resource {
    pub(super) name: Arc<str>,
    pub(super) counters: Counters,
    /// The number of decided prepared transactions that this agent has yet to finish.
    pub(super) behind: watch::Sender<usize>,
    pub(super) held: Arc<HeldBranches>,
    /// Why the last attempt to send the database's messages failed.
    pub(super) relay_problem: Mutex<Option<RelayProblem>>,
    /// The database sends messages, so the coordinator should notice if no agent serves it.
    pub(super) needs_relay: AtomicBool,
    /// Why the live check of the database has last failed.
    pub(super) outage: Mutex<Option<String>>,
    /// The resource must not be announced, because its database is not known to be the original.
    pub(super) may_be_copy: AtomicBool,
    /// Signals each change of the leader or of the database's server. Either may have been restored.
    pub(super) restarts: watch::Sender<()>,
    /// The transactions that have left orphans, by the kind of orphan.
    pub(super) orphans: Mutex<BTreeMap<&'static str, BTreeSet<Xid>>>,
    pub(super) journal: Journal,
    /// The agent has written receipts, which it must sweep from `accede_fence`.
    pub(super) has_receipts: watch::Sender<bool>,
    state: watch::Sender<ResourceState>,
    identity: Mutex<Option<Identity>>,
    verdict: watch::Sender<Verdict>,
}

/// Why a database's messages are not being sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RelayProblem {
    pub(super) reason: String,
    /// The database refuses the relay's writes, for example for lack of a privilege, until an
    /// operator fixes that.
    pub(super) is_stopped: bool,
}

/// A resource's statistics since the agent started.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) committed: AtomicU64,
    pub(super) rolled_back: AtomicU64,
    pub(super) unavailable: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) stuck: AtomicU64,
    pub(super) deletes: AtomicU64,
    pub(super) orphan_undo: AtomicU64,
    pub(super) orphan_fences: AtomicU64,
    pub(super) markers_purged: AtomicU64,
    pub(super) sweeps: AtomicU64,
    pub(super) prepared: AtomicU64,
    pub(super) prepared_oldest_ms: AtomicU64,
    pub(super) orphan_prepared: AtomicU64,
    pub(super) promises: AtomicU64,
    pub(super) promises_oldest_ms: AtomicU64,
    pub(super) impossible_promises: AtomicU64,
    pub(super) alone: AtomicU64,
}

impl Resource {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            counters: Counters::default(),
            behind: watch::Sender::new(0),
            held: Arc::default(),
            state: watch::Sender::new(ResourceState::Unavailable { problem: None }),
            relay_problem: Mutex::default(),
            needs_relay: AtomicBool::default(),
            outage: Mutex::default(),
            may_be_copy: AtomicBool::default(),
            restarts: watch::Sender::new(()),
            orphans: Mutex::default(),
            journal: Journal::default(),
            has_receipts: watch::Sender::new(false),
            identity: Mutex::new(None),
            verdict: watch::Sender::new(Verdict::None),
        }
    }

    pub(super) fn state(&self) -> watch::Receiver<ResourceState> {
        self.state.subscribe()
    }

    pub(super) fn set_state(&self, state: ResourceState) {
        self.state.send_replace(state);
    }

    /// The identity to announce to the coordinator. `None` until the database has been reached and
    /// found to belong to no other cluster.
    pub(super) fn identity(&self) -> Option<Identity> {
        *self.identity.lock()
    }

    /// The identity, unless the resource must not be announced.
    pub(super) fn announcement(&self) -> Option<Identity> {
        self.identity()
            .filter(|_| !self.may_be_copy.load(Ordering::Relaxed))
    }

    pub(super) fn set_identity(&self, identity: Option<Identity>) {
        *self.identity.lock() = identity;
    }

    /// Records that a coordinator has accepted a session that announces this resource.
    pub(super) fn take(&self, cluster: ClusterId) {
        self.verdict.send_replace(Verdict::Accepted(cluster));
    }

    /// Records that a coordinator has refused the session because this resource's name is taken.
    /// The resource is not announced again until the name is free, so that the agent's other
    /// resources can be served.
    pub(super) fn refuse(&self, refusal: &Refusal) {
        self.set_identity(None);
        let after = Duration::from_millis(refusal.retry_after_ms.into());
        let problem = refusal.message.clone();
        if after.is_zero() {
            self.set_rejected(ResourceState::Refused { problem });
        } else {
            tracing::info!(resource = %self.name, problem, "the name will be free soon");
        }
        self.verdict.send_replace(Verdict::Refused(after));
    }

    /// Records that the coordinator takes the database for a copy, or cannot tell yet.
    pub(super) fn refuse_copy(&self, refusal: &Refusal) {
        match refusal.retry_after_ms {
            0 => self.set_rejected(ResourceState::Refused {
                problem: refusal.message.clone(),
            }),
            _ => self.set_state(ResourceState::Known),
        }
        self.verdict
            .send_if_modified(|verdict| std::mem::replace(verdict, Verdict::Copy) != Verdict::Copy);
    }

    /// Whether the coordinator takes the database for a copy. At a broker, that would send the original's
    /// messages again, and consume them.
    pub(super) fn is_copy(&self) -> bool {
        matches!(
            *self.verdict.borrow(),
            Verdict::Copy | Verdict::ForeignCluster
        )
    }

    /// If the database is unavailable or a standby, waits for it, and then briefly for the coordinator's verdict.
    pub(super) async fn until_judged(&self) {
        let is_down = || {
            matches!(*self.state.borrow(), ResourceState::Unavailable { .. })
                || self.outage.lock().is_some()
        };
        let mut verdict = self.verdict();
        let judged = verdict.wait_for(|verdict| *verdict != Verdict::None);
        let given_up = async {
            if is_down() {
                while is_down() {
                    sleep(RELAY_PAUSE).await;
                }
                sleep(FIRST_VERDICT).await;
            }
        };
        tokio::select! {
            _ = judged => {}
            () = given_up => {}
        }
    }

    /// Records that every coordinator belongs to a different cluster than this agent.
    pub(super) fn mark_foreign_cluster(&self, problem: &str) {
        // A resource without an identity is unreachable or misconfigured, and keeps that state.
        if self.identity.lock().take().is_some() {
            let problem = problem.to_owned();
            self.set_rejected(ResourceState::Wrong { problem });
            self.verdict.send_replace(Verdict::ForeignCluster);
        }
    }

    /// Sets the state of a resource that the coordinator rejected, and logs it if it has changed.
    fn set_rejected(&self, state: ResourceState) {
        if *self.state.borrow() != state {
            tracing::error!(
                resource = %self.name,
                ?state,
                "the coordinator does not accept the resource"
            );
        }
        self.set_state(state);
    }

    /// Waits until branches may register, or until it is known why they may not.
    ///
    /// # Errors
    /// The coordinator's message, if it has refused the resource.
    pub(super) async fn settled(&self) -> Result<(), String> {
        let mut state = self.state();
        let settled = state.wait_for(|state| match state {
            ResourceState::Unavailable { problem } => problem.is_some(),
            ResourceState::Known => self.outage.lock().is_some(),
            ResourceState::Wrong { .. }
            | ResourceState::Refused { .. }
            | ResourceState::Attached => true,
        });
        // The wait cannot fail, because this resource owns the sender.
        match settled.await.as_deref() {
            Ok(ResourceState::Refused { problem }) => Err(problem.clone()),
            _ => Ok(()),
        }
    }

    /// Subscribes to the coordinator's responses, accepted or refused, to announcements of this
    /// resource.
    pub(super) fn verdict(&self) -> watch::Receiver<Verdict> {
        self.verdict.subscribe()
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resource")
            .field("name", &self.name)
            .field("state", &*self.state.borrow())
            .finish_non_exhaustive()
    }
}

pub(super) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

pub(super) fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}
