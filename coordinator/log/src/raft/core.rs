//! Starts the replication core and its supporting tasks.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::BasicNode;
use openraft::{Raft, SnapshotPolicy};
use tokio::sync::watch;

use super::machine::{LogShared, Machine};
use super::network::Links;
use super::replica::{Running, view};
use super::store::LogStore;
use super::types::Types;
use crate::cluster::Member;
use crate::cluster::limits::{LOOK, SLOW_QUORUM, WAITING_TO_APPLY};
use crate::config::{ClusterId, LogConfig};
use crate::error::{LogFailure, OpenError};
use crate::identity;
use crate::start::Recovered;
use crate::{Leadership, StateMachine};

pub(crate) type Core<S> = Raft<Types<<S as StateMachine>::Response>, Machine<S>>;

pub(crate) fn not_started(config: &LogConfig, reason: &dyn ToString) -> OpenError {
    OpenError::Replication {
        dir: config.data_dir.clone(),
        reason: reason.to_string(),
    }
}

/// Starts the replication core on a log whose committed entries are applied.
pub(crate) async fn start<S: StateMachine>(
    config: &LogConfig,
    recovered: Recovered<S>,
    member: Option<&Member>,
) -> Result<Core<S>, OpenError> {
    let failed = |reason: &dyn ToString| not_started(config, reason);
    recovered.close_gap().await.map_err(|e| failed(&e))?;
    let Recovered {
        wal,
        machine,
        shared,
        identity,
        fresh,
    } = recovered;
    let node = identity.node_identity(config).node;
    let settings = settings(config, identity.cluster)
        .validate()
        .map_err(|e| failed(&e))?;
    let links = Links(member.cloned());
    let raft = Core::<S>::new(
        node,
        Arc::new(settings),
        links,
        LogStore(Arc::clone(&wal)),
        machine,
    );
    let raft = raft.await.map_err(|e| failed(&e))?;
    let initialize_and_elect = async {
        if fresh && identity.node_identity.is_none() {
            announce_bootstrap(config, identity.cluster);
            let members = BTreeMap::from([(node, BasicNode::new(""))]);
            // `initialize` also starts an election.
            return raft.initialize(members).await.map_err(|e| failed(&e));
        }
        // openraft's metrics are valid only after it has answered a request, so make one.
        raft.is_initialized().await.map_err(|e| failed(&e))?;
        let view = view(&raft);
        let fits = view.fits(member.map(Member::name));
        fits.map_err(|what| OpenError::unfit(&config.data_dir, what))?;
        // The only voter starts an election immediately. One of several voters must wait, or it
        // would depose a healthy leader.
        if view.is_alone() {
            raft.trigger().elect(false).await.map_err(|e| failed(&e))?;
        }
        Ok(())
    };
    if let Err(error) = initialize_and_elect.await {
        shared.stopping.store(true, Relaxed);
        // The original error is more useful than an error from the shutdown.
        let _ = raft.shutdown().await;
        return Err(error);
    }
    if let Some(member) = member {
        let running = Running {
            raft: raft.clone(),
            wal,
            cluster: identity.cluster,
        };
        member.opened(identity, Arc::new(running), shared.failure);
    }
    Ok(raft)
}

/// Logs that a new cluster is being bootstrapped, to alert an operator who expected restored data
/// or a mounted volume.
fn announce_bootstrap(config: &LogConfig, cluster: ClusterId) {
    let data_dir = config.data_dir.display();
    tracing::info!(%data_dir, %cluster, "the data directory contains no log; bootstrapping a new, empty cluster");
    let parent = config.data_dir.parent();
    if let Some(parent) = parent.filter(|parent| identity::is_in(config.fs.as_ref(), parent)) {
        tracing::warn!(
            parent = %parent.display(),
            "the parent of the data directory contains a log that is not being used; if you \
             restored a backup there, stop this daemon, empty its data directory, and restore \
             the backup into the data directory"
        );
    }
}

fn settings(config: &LogConfig, cluster: ClusterId) -> openraft::Config {
    // openraft uses the heartbeat interval and the election timeouts also as the timeouts for
    // heartbeats, votes and the leader's lease, all of which wait for fsyncs. The values are
    // therefore long, and openraft's timers are only a fallback: `cluster::election` sends the
    // heartbeats and starts the elections.
    let slow_ms = config.scaled(SLOW_QUORUM).as_millis() as u64;
    openraft::Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: slow_ms / 2,
        election_timeout_min: slow_ms * 4 / 5,
        election_timeout_max: slow_ms,
        // `manage_snapshots` triggers snapshots and purges. It keeps two snapshots, and the log
        // back to the older one.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        state_machine_channel_size: Some(WAITING_TO_APPLY),
        enable_pre_vote: Some(true),
        // Use a new term after every start, so that operations left in flight by an earlier process
        // are never mistaken for current ones.
        enable_leader_restore: Some(false),
        // A follower whose disk was reverted to an earlier state must not crash the leader.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    }
}

/// Publishes leadership changes, and records a failure if openraft exits unexpectedly.
pub(crate) async fn watch_leadership<S: StateMachine>(
    raft: Core<S>,
    member: Option<Member>,
    leadership: watch::Sender<Leadership>,
    shared: LogShared,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let has_peers = metrics
            .borrow_and_update()
            .membership_config
            .nodes()
            .count()
            > 1;
        // openraft announces a leadership change before it publishes the metrics that show the
        // change. Wait for it to answer a request, so that the metrics are current.
        tokio::select! {
            alive = raft.is_initialized() => if alive.is_err() { break },
            // openraft does not respond while it is blocked on a hung disk. Stop waiting, so that
            // this node is not reported as the leader indefinitely.
            () = tokio::time::sleep(LOOK), if has_peers => {}
        }
        let view = member.as_ref().map_or_else(|| view(&raft), Member::view);
        let now = if view.leads() {
            Leadership::Leader { term: view.term }
        } else {
            Leadership::Follower {
                leader: view.leader,
            }
        };
        leadership.send_if_modified(|seen| std::mem::replace(seen, now) != now);
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { break },
            // Poll as well, because no event signals that a majority has stopped responding.
            () = tokio::time::sleep(LOOK), if has_peers => {}
        }
    }
    leadership.send_replace(Leadership::Follower { leader: None });
    if !shared.stopping.load(Relaxed) {
        let fatal = raft.is_initialized().await.err();
        let what = fatal.map_or("its main task exited".to_owned(), |why| why.to_string());
        shared.failure.set(LogFailure::Core { what });
    }
}

/// Takes a snapshot whenever one is due, and purges the log up to the older of the two retained
/// snapshots.
pub(crate) async fn manage_snapshots<S: StateMachine>(raft: Core<S>, shared: LogShared) {
    let mut written = shared.written.subscribe();
    loop {
        let alive = tokio::select! {
            () = shared.snapshot_due.notified() => raft.trigger().snapshot().await.is_ok(),
            changed = written.changed() => changed.is_ok() && purge(&raft, &shared).await,
        };
        if !alive {
            break;
        }
    }
}

/// Purges the entries that both retained snapshots cover. Returns `false` if openraft has stopped.
async fn purge<S: StateMachine>(raft: &Core<S>, shared: &LogShared) -> bool {
    let snapshots = Arc::clone(&shared.snapshots);
    let needed = tokio::task::spawn_blocking(move || snapshots.log_needed_from())
        .await
        .map_err(io::Error::other)
        .flatten();
    match needed {
        Ok(Some(mark)) => raft.trigger().purge_log(mark.index).await.is_ok(),
        Ok(None) => true,
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot list the snapshots; old log entries will be deleted later"
            );
            true
        }
    }
}
