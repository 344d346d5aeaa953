//! Starts the replication core and its supporting tasks.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::BasicNode;
use openraft::{Raft, SnapshotPolicy};
use tokio::sync::watch;

use super::machine::{Around, Machine};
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

/// Starts the core on a log that has caught up.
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
        around,
        identity,
        fresh,
    } = recovered;
    let node = identity.seat(config).node;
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
    let stand = async {
        if fresh && identity.seat.is_none() {
            announce_founding(config, identity.cluster);
            let members = BTreeMap::from([(node, BasicNode::new(""))]);
            // Stands for election by itself.
            return raft.initialize(members).await.map_err(|e| failed(&e));
        }
        // Its metrics are there once it has answered.
        raft.is_initialized().await.map_err(|e| failed(&e))?;
        let view = view(&raft);
        let fits = view.fits(member.map(Member::name));
        fits.map_err(|what| OpenError::unfit(&config.data_dir, what))?;
        // The only voter need not wait for an election to time out. One of several must: it would
        // topple a healthy leader.
        if view.is_alone() {
            raft.trigger().elect(false).await.map_err(|e| failed(&e))?;
        }
        Ok(())
    };
    if let Err(error) = stand.await {
        around.stopping.store(true, Relaxed);
        // The first error says more than one of this.
        let _ = raft.shutdown().await;
        return Err(error);
    }
    if let Some(member) = member {
        let running = Running {
            raft: raft.clone(),
            wal,
            cluster: identity.cluster,
        };
        member.opened(identity, Arc::new(running), around.failure);
    }
    Ok(raft)
}

/// An operator who expected restored data, or a mounted volume, must be able to see this.
fn announce_founding(config: &LogConfig, cluster: ClusterId) {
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
    // The core also uses these three as the timeouts of a heartbeat, a vote and the leader's lease,
    // each of which waits for fsyncs. So they are long, and its timers are only a fallback:
    // `cluster::election` sends the heartbeats and starts the elections.
    let slow_ms = config.scaled(SLOW_QUORUM).as_millis() as u64;
    openraft::Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: slow_ms / 2,
        election_timeout_min: slow_ms * 4 / 5,
        election_timeout_max: slow_ms,
        // Snapshots and purges are asked for by `keep_snapshots`: two snapshots are kept, and the
        // log back to the older one.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        state_machine_channel_size: Some(WAITING_TO_APPLY),
        enable_pre_vote: Some(true),
        // A new term with every start: what an earlier life left in flight can never be mistaken
        // for something of this one.
        enable_leader_restore: Some(false),
        // A follower whose disk was put back to an earlier state must not end the leader.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    }
}

/// Tells the receivers who leads, and notices the end of the core.
pub(crate) async fn watch_leadership<S: StateMachine>(
    raft: Core<S>,
    member: Option<Member>,
    leadership: watch::Sender<Leadership>,
    around: Around,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let has_peers = metrics
            .borrow_and_update()
            .membership_config
            .nodes()
            .count()
            > 1;
        // The core publishes what the view is made of after it has told of the change.
        tokio::select! {
            alive = raft.is_initialized() => if alive.is_err() { break },
            // A core that waits for a hung disk does not respond, and must not stay the leader.
            () = tokio::time::sleep(LOOK), if has_peers => {}
        }
        let view = member.as_ref().map_or_else(|| view(&raft), Member::view);
        let now = match view.leads() {
            true => Leadership::Leader { term: view.term },
            false => Leadership::Follower {
                leader: view.leader,
            },
        };
        leadership.send_if_modified(|seen| std::mem::replace(seen, now) != now);
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { break },
            // Nobody tells when a majority falls silent.
            () = tokio::time::sleep(LOOK), if has_peers => {}
        }
    }
    leadership.send_replace(Leadership::Follower { leader: None });
    if !around.stopping.load(Relaxed) {
        let fatal = raft.is_initialized().await.err();
        let what = fatal.map_or("its main task exited".to_owned(), |why| why.to_string());
        around.failure.set(LogFailure::Core { what });
    }
}

/// Takes snapshots when they are wanted, and gives up the log before the older of the two.
pub(crate) async fn keep_snapshots<S: StateMachine>(raft: Core<S>, around: Around) {
    let mut written = around.written.subscribe();
    loop {
        let alive = tokio::select! {
            () = around.wanted.notified() => raft.trigger().snapshot().await.is_ok(),
            changed = written.changed() => changed.is_ok() && purge(&raft, &around).await,
        };
        if !alive {
            break;
        }
    }
}

/// Gives up the log that both snapshots cover. `false` once the core has ended.
async fn purge<S: StateMachine>(raft: &Core<S>, around: &Around) -> bool {
    let snapshots = Arc::clone(&around.snapshots);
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
