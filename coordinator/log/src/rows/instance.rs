//! The handle on one instance: its settings and what it knows about the leader.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::format::Lead;
use super::limits::{LATE, PART_BYTES, REMEMBERED_BYTES, STATEMENT};
use super::roster::Roster;
use super::tables::Store;
use super::trouble::Trouble;
use crate::clock::Stopwatch;
use crate::cluster::Leader;
use crate::stats::Counters;
use crate::{Leadership, LogConfig, OpenError, identity};

/// What the standbys do if the database server has changed and the last leader does not return.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AfterFailover {
    /// They wait for [`super::offline::recover`].
    #[default]
    Wait,
    /// They recover by themselves, which loses nothing with a synchronous replica.
    Continue,
    /// The same without a check of the replication, which may happen in the server's storage.
    ContinueUnchecked,
}

/// An instance's identity and settings. Start from [`InstanceConfig::new`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct InstanceConfig {
    /// The address at which other instances connect to this one.
    pub name: String,
    /// The address that clients connect to.
    pub address: String,
    /// The software version, for display.
    pub version: String,
    /// The format level, as in [`crate::cluster::MemberConfig`]. An instance does not follow a
    /// leader with a higher level.
    pub level: u32,
    /// A digest of the settings that all instances should share.
    pub settings: u64,
    /// Whether instances cannot connect to each other. A new one then asks the leader to hand over.
    pub is_isolated: bool,
    /// What to do after a failover of the database that no leader outlived.
    pub after_failover: AfterFailover,
    /// If set, a store without a log is refused with this text.
    pub refusal_if_empty: Option<String>,
    /// How long nobody leads after a recovery or a restore.
    pub pause_after_loss: Duration,
    /// Returns the time in milliseconds since 1970, for [`crate::StateMachine::skip_lost`].
    pub wall_ms: fn() -> u64,
    /// How much of the log is kept in memory for a refill, in bytes.
    pub remembered_bytes: usize,
    /// Size of the parts of a snapshot, in bytes.
    pub part_bytes: usize,
    /// Replaces the instance's random id, so that a simulation can be repeated. No two starts may
    /// have the same.
    pub id: Option<u64>,
}

impl InstanceConfig {
    /// Returns the defaults for an instance with this name.
    pub fn new(name: impl Into<String>, wall_ms: fn() -> u64) -> Self {
        Self {
            name: name.into(),
            address: String::new(),
            version: String::new(),
            level: 0,
            settings: 0,
            is_isolated: false,
            after_failover: AfterFailover::Wait,
            refusal_if_empty: None,
            pause_after_loss: Duration::ZERO,
            wall_ms,
            remembered_bytes: REMEMBERED_BYTES,
            part_bytes: PART_BYTES,
            id: None,
        }
    }
}

/// One of the processes that share a store. Clones refer to the same instance. Open its log, once,
/// with [`crate::Log::open_on`].
#[derive(Clone)]
pub struct Instance(pub(super) Arc<Shared>);

pub(super) struct Shared {
    /// This instance, as its `lead` rows describe it.
    pub(super) own: Lead,
    pub(super) config: InstanceConfig,
    pub(super) log: LogConfig,
    pub(super) store: Arc<dyn Store>,
    pub(super) counters: Arc<Counters>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) roster: watch::Sender<Roster>,
    /// Asks for the next beat now.
    pub(super) beat: Notify,
    /// Tells the leader that it has something to append.
    pub(super) work: Notify,
    pub(super) stop: CancellationToken,
    state: Mutex<State>,
}

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) is_open: bool,
    /// The `idx` of this instance's `lead` row, until it resigns or finds that it was deposed.
    pub(super) term: Option<u64>,
    pub(super) has_led: bool,
    /// The leader that the applied rows show.
    pub(super) lead: Option<Lead>,
    /// When this instance last saw a new row.
    pub(super) heard: Option<Stopwatch>,
    /// When it last had all rows.
    pub(super) current: Option<Stopwatch>,
    /// The current trouble, and since when there has been any.
    pub(super) trouble: Option<(Trouble, Stopwatch)>,
    /// The instance that the leader should hand over to.
    pub(super) successor: Option<u64>,
    /// Set when the process shuts down, after which it does not take over.
    pub(super) is_leaving: bool,
    /// Set when its log is shut down. A leader then resigns, even without a successor.
    pub(super) is_closing: bool,
    /// Whether the leader has found that a new instance could not load the log.
    pub(super) needs_snapshot: bool,
    /// Whether the leader has warned that commits do not wait for a replica.
    pub(super) is_asynchronous: bool,
    /// Whether they did not at the start, so that a failover needs an operator.
    pub(super) must_wait: bool,
    pub(super) notice: Option<String>,
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Instance").field(&self.name()).finish()
    }
}

impl Instance {
    /// Creates an instance, without connecting. The data directory in `log` is not used.
    ///
    /// # Errors
    /// A setting is out of range, or the system has no random numbers.
    pub fn new(
        config: InstanceConfig,
        log: LogConfig,
        store: Arc<dyn Store>,
    ) -> Result<Self, OpenError> {
        log.check()?;
        Ok(Self(Arc::new(Shared {
            own: Lead {
                id: config.id.map_or_else(identity::random_id, Ok)?,
                name: config.name.clone(),
                address: config.address.clone(),
                level: config.level,
                is_isolated: config.is_isolated,
            },
            config,
            log,
            store,
            counters: Arc::default(),
            leadership: watch::Sender::new(Leadership::Follower { leader: None }),
            roster: watch::Sender::default(),
            beat: Notify::new(),
            work: Notify::new(),
            stop: CancellationToken::new(),
            state: Mutex::default(),
        })))
    }

    /// Returns the address at which other instances connect to this one.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.own.name
    }

    /// Returns the address that this instance's clients connect to.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.0.own.address
    }

    /// Returns whether no other instance can connect to this one.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.0.own.is_isolated
    }

    /// Returns the leader, if it is another instance that is running and accepts connections.
    #[must_use]
    pub fn leader(&self) -> Option<Leader> {
        let lead = self.other_leader(&self.0.state.lock())?.clone();
        // A leader with this name is a predecessor that was killed.
        let is_reachable = !lead.is_isolated && !self.0.own.is_isolated && lead.name != self.name();
        is_reachable.then_some(Leader {
            name: lead.name,
            address: lead.address,
        })
    }

    /// Returns whether the leader has missed its heartbeats, so that a takeover may be near.
    #[must_use]
    pub fn is_leader_late(&self) -> bool {
        let heard = self.0.state.lock().heard;
        heard.is_none_or(|heard| heard.elapsed() > self.0.log.scaled(LATE))
    }

    pub(super) fn other_leader<'a>(&self, state: &'a State) -> Option<&'a Lead> {
        let is_recent = state.heard?.elapsed() < self.0.log.election_timeout;
        let lead = state.lead.as_ref();
        lead.filter(|lead| is_recent && lead.id != self.0.own.id)
    }

    /// Returns how long ago this instance last had all rows, or `None` if it never has.
    #[must_use]
    pub fn behind(&self) -> Option<Duration> {
        let current = self.0.state.lock().current;
        if self.leads() {
            Some(Duration::ZERO)
        } else {
            current.map(Stopwatch::elapsed)
        }
    }

    pub(super) fn leads(&self) -> bool {
        matches!(*self.0.leadership.borrow(), Leadership::Leader { .. })
    }

    /// Returns what keeps this instance from serving. What a replaced connection or an outdated
    /// read can cause counts only after `election_timeout`.
    #[must_use]
    pub fn trouble(&self) -> Option<Trouble> {
        self.lasting_trouble(&self.0.state.lock()).cloned()
    }

    fn lasting_trouble<'a>(&self, state: &'a State) -> Option<&'a Trouble> {
        let (trouble, since) = state.trouble.as_ref()?;
        let has_lasted = since.elapsed() >= self.0.log.election_timeout;
        (!trouble.may_pass() || has_lasted || !state.is_open).then_some(trouble)
    }

    /// Sets a notice about this instance that every instance shows in the status.
    pub fn set_notice(&self, notice: Option<String>) {
        self.update(|state| state.notice = notice);
    }

    /// Keeps this instance from becoming the leader again. Call it when a shutdown begins.
    pub fn leave(&self) {
        self.update(|state| state.is_leaving = true);
        self.0.beat.notify_one();
    }

    /// Ends this instance's tasks and closes its connections, as a crash would. Shutting down its
    /// log resigns first.
    pub fn stop(&self) {
        self.0.stop.cancel();
        self.update(|state| state.term = None);
    }

    /// Waits until this instance has stopped.
    pub async fn stopped(&self) {
        self.0.stop.cancelled().await;
    }

    pub(super) fn state(&self) -> State {
        self.0.state.lock().clone()
    }

    /// Changes the state, and publishes the leadership that follows from it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.state.lock();
        let result = change(&mut state);
        let now = match state.term {
            Some(term) if self.lasting_trouble(&state).is_none() => Leadership::Leader { term },
            _ => Leadership::Follower {
                leader: self.other_leader(&state).map(|lead| lead.id),
            },
        };
        let leadership = &self.0.leadership;
        leadership.send_if_modified(|was| std::mem::replace(was, now) != now);
        result
    }

    /// Records the current trouble or its end, and logs each change of its kind.
    pub(super) fn set_trouble(&self, trouble: Option<Trouble>) {
        self.update(|state| {
            let before = state.trouble.take();
            let since = before.as_ref().map(|(_, since)| *since);
            let before = before.map(|(trouble, _)| std::mem::discriminant(&trouble));
            if before != trouble.as_ref().map(std::mem::discriminant) {
                let store = &self.0.store;
                match &trouble {
                    Some(cause) => tracing::warn!(%store, %cause, "this instance is waiting"),
                    None => tracing::info!(%store, "this instance is no longer waiting"),
                }
            }
            state.trouble = trouble.map(|now| (now, since.unwrap_or_else(Stopwatch::start)));
        });
    }

    pub(super) fn needs_snapshot(&self) -> bool {
        self.0.state.lock().needs_snapshot
    }

    pub(super) fn applied(&self) -> u64 {
        self.0.counters.applied_index.load(Relaxed)
    }

    pub(super) fn connection(&self) -> Connection {
        Connection::new(&self.0.store, self.0.log.scaled(STATEMENT))
    }

    pub(super) fn refuse(&self, what: &dyn fmt::Display) -> OpenError {
        OpenError::Store {
            store: self.0.store.to_string(),
            what: what.to_string(),
        }
    }

    pub(super) fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::JoinHandle<Option<()>> {
        tokio::spawn(self.0.stop.clone().run_until_cancelled_owned(task))
    }
}
