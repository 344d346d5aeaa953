//! Bootstraps or joins a cluster, and detects when a member no longer belongs to it.
//!
//! The member whose name sorts first bootstraps the cluster, and only if all others report that
//! they are empty. This prevents it from creating a second cluster after losing its disk. It starts
//! as a cluster of one, which then grows like any other.

use tokio::time::sleep;

use super::Member;
use super::limits::{LOOK, REMINDER};
use super::wire::Hello;
use crate::clock::Stopwatch;
use crate::identity::{self, NodeIdentity};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::wal::Failure;
use crate::{ClusterId, LogConfig, LogFailure, OpenError};

/// The next step for a member with an empty data directory.
enum NextStep {
    Bootstrap,
    Join { cluster: ClusterId, lineage: u64 },
    Wait(String),
}

impl Member {
    /// Waits until this member knows whether to bootstrap, join or resume a cluster, and returns
    /// the configuration for opening its directory.
    pub(crate) async fn find_cluster(&self) -> Result<LogConfig, OpenError> {
        let mut config = self.0.log.clone();
        while self.0.probes.borrow().len() + 1 < self.0.config.members.len() {
            sleep(LOOK).await;
        }
        let own = self.hello();
        if !own.cluster.is_empty() {
            return match self
                .reachable_peers()
                .iter()
                .find_map(|other| conflict(&own, other))
            {
                Some(why) => Err(OpenError::unfit(&config.data_dir, why)),
                None => Ok(config),
            };
        }
        let mut last_logged: Option<(String, Stopwatch)> = None;
        loop {
            match self.next_step(&own) {
                NextStep::Bootstrap => {
                    tracing::info!(
                        "all members are empty; this member is bootstrapping the cluster"
                    );
                    return Ok(config);
                }
                NextStep::Join { cluster, lineage } => {
                    tracing::info!(%cluster, "this member is empty and is joining the cluster");
                    config.cluster_id = Some(cluster);
                    config.node_identity = Some(NodeIdentity {
                        node: identity::random_id()?,
                        lineage,
                    });
                    return Ok(config);
                }
                NextStep::Wait(reason) => {
                    if last_logged
                        .as_ref()
                        .is_none_or(|(last, at)| *last != reason || at.elapsed() >= REMINDER)
                    {
                        tracing::info!(
                            reason,
                            "this member is empty and is waiting to join a cluster"
                        );
                        last_logged = Some((reason, Stopwatch::start()));
                    }
                }
            }
            sleep(LOOK).await;
        }
    }

    /// Returns why a member with an empty data directory cannot join or bootstrap a cluster yet, or
    /// `None` if it is not waiting.
    #[must_use]
    pub fn waits_for(&self) -> Option<String> {
        let own = Some(self.hello()).filter(|own| own.cluster.is_empty())?;
        match self.next_step(&own) {
            NextStep::Wait(reason) => Some(reason),
            NextStep::Bootstrap | NextStep::Join { .. } => None,
        }
    }

    fn next_step(&self, own: &Hello) -> NextStep {
        let probed = self.reachable_peers();
        let mut with_data = probed.iter().filter(|hello| !hello.cluster.is_empty());
        if let Some(first) = with_data.next() {
            if let Some(other) = with_data.find(|other| !other.has_same_lineage(first)) {
                return NextStep::Wait(two_clusters(first, other));
            }
            let is_wanted = |id: &ClusterId| self.0.log.cluster_id.is_none_or(|set| set == *id);
            return match first.cluster.parse().ok().filter(is_wanted) {
                Some(cluster) => NextStep::Join {
                    cluster,
                    lineage: first.lineage,
                },
                None => NextStep::Wait(format!(
                    "{} belongs to cluster {}; correct the cluster_id setting",
                    first.name, first.cluster
                )),
            };
        }
        let bootstrapper = own.listed.first().unwrap_or(&own.name);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::FoundsWithoutAsking) && *bootstrapper == own.name {
            return NextStep::Bootstrap;
        }
        let answers = |name: &String| probed.iter().chain([own]).any(|hello| hello.name == *name);
        if let Some(missing) = own.listed.iter().find(|name| !answers(name)) {
            return NextStep::Wait(format!(
                "a new cluster needs all of its members, but {missing} is unreachable"
            ));
        }
        if let Some(other) = probed.iter().find(|hello| hello.listed != own.listed) {
            return NextStep::Wait(format!(
                "{} is configured with the members {}; this setting must be the same on every \
                 member",
                other.name,
                other.listed.join(" ")
            ));
        }
        if *bootstrapper == own.name {
            NextStep::Bootstrap
        } else {
            NextStep::Wait(format!(
                "waiting for {bootstrapper} to bootstrap the cluster"
            ))
        }
    }

    /// Stops the log when this node no longer belongs to the cluster.
    pub(super) async fn watch_membership(self, failure: Failure) {
        let mut probes = self.0.probes.subscribe();
        probes.mark_changed();
        let mut reminded = Stopwatch::start();
        while probes.changed().await.is_ok() {
            let own = self.hello();
            let is_alone = !self.has_grown();
            let why = probes.borrow().values().flatten().find_map(|probed| {
                let other = &probed.hello;
                if probed.has_removed_us {
                    return Some(format!(
                        "{} was removed from its cluster, according to the leader {}. To add \
                         it again, start it with an empty data directory",
                        own.name, other.name
                    ));
                }
                // This node was once started without the members setting and bootstrapped its own
                // cluster. It must stop, so that clients do not find a second leader.
                let is_larger = other.leads.len() > 1 || other.applied > own.applied;
                if is_alone && other.is_running && other.cluster != own.cluster && is_larger {
                    return Some(two_clusters(&own, other));
                }
                // If two conflicting nodes did not see each other at startup, the node that has
                // applied more entries keeps running.
                conflict(&own, other).filter(|_| other.is_running && other.applied >= own.applied)
            });
            if let Some(what) = why {
                return failure.set(LogFailure::NotAMember { what });
            }
            if own.behind_ms.is_none() && reminded.elapsed() >= REMINDER {
                reminded = Stopwatch::start();
                tracing::warn!(
                    "this member has not caught up with a leader yet; run `accede cluster \
                     status` to see why"
                );
            }
        }
    }
}

fn two_clusters(first: &Hello, other: &Hello) -> String {
    format!(
        "{} and {} belong to different clusters, with {} and {} log entries. Keep the cluster \
         that your services have used, and start the members of the other one with empty data \
         directories",
        first.name, other.name, first.applied, other.applied
    )
}

/// Returns why two nodes must not both run, if they conflict. Each of them could decide
/// transactions on the same databases.
fn conflict(own: &Hello, other: &Hello) -> Option<String> {
    let (this, that) = (&own.name, &other.name);
    if own.cluster != other.cluster {
        None
    } else if own.lineage != other.lineage {
        Some(format!(
            "the histories of {this} and {that} have diverged because one of them was \
             restored or recovered. Keep the data directory of one member, and start all \
             others with empty ones"
        ))
    } else if own.node == other.node {
        Some(format!(
            "{this} and {that} have copies of the same data directory. Keep one of them, and \
             start the other members with empty directories; they will get their data from the \
             leader"
        ))
    } else {
        None
    }
}
