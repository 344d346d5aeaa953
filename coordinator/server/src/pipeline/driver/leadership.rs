//! Handles leadership changes and the clock in the driver, the task that writes commands to the
//! log.
//!
//! When the log reports that this daemon is the leader, the driver applies all entries of earlier
//! leaders, sets its clock to their time, logs `TakeOffice` and resumes their unfinished work. Any
//! leadership change during or after these steps makes it stop serving.

use accede_core::{Epoch, TakeOffice, Timestamp};
use accede_log::Leadership;

use super::{Driver, InFlight, Kind, parts::Weight, refuse, waiters::Waiters};
use crate::{
    clock::millis, cluster::Peers, limits::STOOD_STILL, pipeline::queue::Drained,
    wire::submit_error::SubmitError,
};

impl Driver {
    pub(super) fn leadership_changed(&mut self) {
        self.leadership.mark_unchanged();
        self.step_down();
        self.try_lead();
    }

    /// Starts taking over as the leader if the log has made this daemon the leader. Called repeatedly while
    /// the daemon is not serving as the leader.
    pub(super) fn try_lead(&mut self) {
        self.sync_clock_to_log();
        // A new cluster must not acknowledge anything while only its first member's disk would
        // store it.
        let is_bootstrapping = self.context.state.read().epoch() == Epoch::default()
            && self.context.peers.as_ref().is_some_and(Peers::is_sole_copy);
        let leads = matches!(*self.leadership.borrow(), Leadership::Leader { .. });
        if leads && !is_bootstrapping && self.context.log.failure().is_none() {
            self.in_flight.push_back(InFlight {
                pending: self.barrier(),
                callers: Vec::new(),
                reads: Vec::new(),
                kind: Kind::CatchUp,
                weight: Weight::BARRIER,
            });
        }
    }

    pub(super) async fn propose_first_entry(&mut self) {
        self.sync_clock_to_log();
        self.context
            .databases
            .take_office(&self.context.state.read());
        let retention = self.context.config.retention();
        let mut commands = Vec::from(TakeOffice { retention }.with_level());
        commands.push(accede_core::Command::LimitBranches(
            self.context.config.max_branches,
        ));
        if self.context.state.read().proof_key().is_none() {
            commands.push(accede_core::Command::SetProofKey(rand::random()));
        }
        // In the new leader's first entry, end the leases of worker ids that have no XIDs left,
        // before a client can renew one.
        commands.extend(self.context.state.read().set_spoilt_workers_aside());
        self.propose(&commands, Vec::new(), Vec::new(), Kind::FirstEntry)
            .await;
    }

    pub(super) fn become_leader(&mut self, epoch: Epoch) {
        // Do not start serving if leadership has changed meanwhile, because a later leader may have
        // committed this daemon's first entry.
        if self.leadership.has_changed().unwrap_or(true) {
            return;
        }
        self.is_leader = true;
        self.context.orders.clear();
        self.context.callbacks.clear();
        let is_rewound = self.context.state.read().is_rewound();
        self.context.queue.set_rewound(is_rewound);
        self.context.set_leader_epoch(Some(epoch));
        let owed = if is_rewound {
            Vec::new()
        } else {
            self.context.state.read().resume()
        };
        tracing::info!(
            epoch = epoch.0,
            owed = owed.len(),
            "this daemon is now the leader"
        );
        self.context.callbacks.inherit(&owed);
        for effect in owed {
            self.execute_effect(effect);
        }
        self.context.orders.inherit();
        if let Some(archive) = &self.context.archive {
            archive.catch_up();
        }
    }

    /// Stops serving as the leader. Callers whose requests may be in the log are dropped: a unary
    /// call gets an unknown outcome, and a session ends, so that its client repeats its requests at
    /// the next leader.
    pub(super) fn step_down(&mut self) {
        if std::mem::take(&mut self.is_leader) {
            tracing::warn!("this daemon is no longer the leader");
        }
        self.context.set_leader_epoch(None);
        self.context.orders.clear();
        self.context.callbacks.clear();
        self.context.completions.clear();
        self.context.held_completions.clear();
        self.in_flight.clear();
        self.waiters = Waiters::default();
        // Refuse the queued requests, or under this daemon's next leadership they would be logged
        // ahead of earlier requests that were just dropped.
        while self.context.queue.len() > 0 {
            let queued = self.context.queue.take(usize::MAX, Drained::default());
            refuse(queued.callers, queued.reads, &SubmitError::NotLeader);
        }
        (self.deadline, self.armed) = (None, None);
        (self.expire_due, self.expire_in_flight) = (false, false);
    }

    fn sync_clock_to_log(&mut self) {
        self.awake_at = self.context.state.read().now();
        self.context.clock.resume_from(self.awake_at);
    }

    /// The coordinator's time. It excludes time in which this process or its machine was paused,
    /// because no client could renew a lease or meet a deadline then.
    pub(super) fn now(&mut self) -> Timestamp {
        let now = self.context.clock.at();
        let ms = now.since(self.awake_at);
        if ms > millis(STOOD_STILL) {
            tracing::warn!(
                ms,
                "this daemon was paused; the pause does not count toward timeouts or leases"
            );
            self.context.clock.resume_from(self.awake_at);
        } else {
            self.awake_at = now;
        }
        self.awake_at
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use accede_core::{Command, WallTime, codec};
    use accede_log::Log;
    use tempfile::TempDir;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        ServerConfig,
        access::Access,
        context::ServerContext,
        pipeline::{
            driver::next_result,
            machine::{Machine, SharedState},
        },
    };

    /// Creates a driver on a log that is the leader. The test reports leadership changes through
    /// the sender.
    async fn driver(folder: &TempDir) -> (Driver, watch::Sender<Leadership>) {
        let (config, state) = (ServerConfig::new(folder.path()), SharedState::default());
        let machine = Machine::new(Arc::clone(&state), Arc::default());
        let log = Log::open(config.log(), machine).await.unwrap();
        let leads = *log
            .leadership()
            .wait_for(|now| matches!(now, Leadership::Leader { .. }))
            .await
            .unwrap();
        let (access, leadership_sender) =
            (Access::watch(&config).unwrap(), watch::Sender::new(leads));
        let mut driver = Driver::new(Arc::new(
            ServerContext::new(config, log, state, None, access).unwrap(),
        ));
        driver.leadership = leadership_sender.subscribe();
        driver.leadership_changed();
        (driver, leadership_sender)
    }

    async fn step(driver: &mut Driver) {
        let result = next_result(&mut driver.in_flight).await;
        driver.handle_result(result).await;
    }

    #[tokio::test]
    async fn new_leader_resumes_its_clock_from_entries_it_had_not_yet_applied() {
        let folder = tempfile::tempdir().unwrap();
        let (mut driver, _leadership_sender) = driver(&folder).await;
        let tail = codec::encode_batch(Timestamp(1_000_000), WallTime(0), &[Command::Expire]);
        driver
            .context
            .log
            .propose(tail.into())
            .await
            .unwrap()
            .await
            .unwrap();
        step(&mut driver).await;
        step(&mut driver).await;
        assert!(driver.context.leader_epoch().is_some());
        assert!(driver.now() >= Timestamp(1_000_000));
    }

    #[tokio::test]
    async fn deposed_leader_does_not_serve_when_its_first_entry_commits() {
        let folder = tempfile::tempdir().unwrap();
        let (mut driver, leadership_sender) = driver(&folder).await;
        step(&mut driver).await;
        leadership_sender.send_replace(Leadership::Follower { leader: Some(2) });
        step(&mut driver).await;
        assert_ne!(driver.context.state.read().epoch(), Epoch::default());
        assert_eq!(driver.context.leader_epoch(), None);
    }
}
