//! Handles the driver's leadership changes and its clock.
//!
//! When the log reports that this daemon is the leader, the driver applies all entries of earlier
//! leaders, sets its clock to their time, logs `TakeOffice` and resumes their unfinished work. Any
//! leadership change during or after these steps makes it stop serving.

use accede_core::{Epoch, TakeOffice, Timestamp};
use accede_log::Leadership;

use super::{Driver, InFlight, Kind, parts::Weight, refuse, waiters::Waiters};
use crate::{
    clock::millis, limits::STOOD_STILL, pipeline::queue::Drained, wire::submit_error::SubmitError,
};

impl Driver {
    pub(super) fn leadership_changed(&mut self) {
        self.leadership.mark_unchanged();
        self.leave_office();
        self.stand_for_office();
    }

    /// Called repeatedly while this daemon is not serving as leader.
    pub(super) fn stand_for_office(&mut self) {
        self.follow_the_log();
        // A new cluster promises nothing while only its founder's disk would keep it.
        let is_founding = self.hub.state.read().epoch() == Epoch::default()
            && self
                .hub
                .member
                .as_ref()
                .is_some_and(|member| !member.has_grown());
        let leads = matches!(*self.leadership.borrow(), Leadership::Leader { .. });
        if leads && !is_founding && self.hub.log.failure().is_none() {
            self.in_flight.push_back(InFlight {
                pending: self.barrier(),
                callers: Vec::new(),
                reads: Vec::new(),
                kind: Kind::CatchUp,
                weight: Weight::BARRIER,
            });
        }
    }

    pub(super) async fn propose_office(&mut self) {
        self.follow_the_log();
        let retention = self.hub.config.retention();
        let mut commands = Vec::from(TakeOffice { retention }.with_level());
        commands.push(accede_core::Command::LimitBranches(
            self.hub.config.max_branches,
        ));
        // In the same entry, so that no client renews such a lease first.
        commands.extend(self.hub.state.read().set_spoilt_workers_aside());
        self.propose(&commands, Vec::new(), Vec::new(), Kind::TakeOffice)
            .await;
    }

    pub(super) fn become_leader(&mut self, epoch: Epoch) {
        // Its successor may have decided the entry.
        if self.leadership.has_changed().unwrap_or(true) {
            return;
        }
        self.in_office = true;
        self.hub.orders.clear();
        self.hub.callbacks.clear();
        self.hub.set_office(Some(epoch));
        let owed = self.hub.state.read().resume();
        tracing::info!(
            epoch = epoch.0,
            owed = owed.len(),
            "this daemon is now the leader"
        );
        self.hub.callbacks.inherit(&owed);
        for effect in owed {
            self.carry_out(effect);
        }
        self.hub.orders.inherit();
        if let Some(archive) = &self.hub.archive {
            archive.catch_up();
        }
    }

    /// What was promised here can no longer be kept here. Callers whose requests may be in the log are
    /// dropped: a unary call hears that its outcome is unknown, and a session ends, so that its client
    /// repeats its requests at the next leader.
    pub(super) fn leave_office(&mut self) {
        if std::mem::take(&mut self.in_office) {
            tracing::warn!("this daemon is no longer the leader");
        }
        self.hub.set_office(None);
        self.hub.orders.clear();
        self.hub.callbacks.clear();
        self.hub.endings.clear();
        self.in_flight.clear();
        self.waiters = Waiters::default();
        // Under the next leadership, they would overtake the requests that were dropped.
        while self.hub.intake.len() > 0 {
            let queued = self.hub.intake.take(usize::MAX, Drained::default());
            refuse(queued.callers, queued.reads, &SubmitError::NotLeader);
        }
        (self.deadline, self.armed) = (None, None);
        (self.expire_due, self.expire_in_flight) = (false, false);
    }

    fn follow_the_log(&mut self) {
        self.awake_at = self.hub.state.read().now();
        self.hub.clock.go_on_from(self.awake_at);
    }

    /// The coordinator's time. While this process or its machine stood still, no client could renew a
    /// lease or meet a deadline, so that time does not count.
    pub(super) fn now(&mut self) -> Timestamp {
        let now = self.hub.clock.at();
        let ms = now.since(self.awake_at);
        if ms > millis(STOOD_STILL) {
            tracing::warn!(
                ms,
                "this daemon was paused; the pause does not count toward timeouts or leases"
            );
            self.hub.clock.go_on_from(self.awake_at);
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
            driver::next_done,
            machine::{Machine, SharedState},
        },
    };

    /// A driver on a log that leads. The test tells it about the leadership.
    async fn driver(folder: &TempDir) -> (Driver, watch::Sender<Leadership>) {
        let (config, state) = (ServerConfig::new(folder.path()), SharedState::default());
        let machine = Machine::new(Arc::clone(&state), Arc::default());
        let log = Log::open(config.log(), machine).await.unwrap();
        let leads = *log
            .leadership()
            .wait_for(|now| matches!(now, Leadership::Leader { .. }))
            .await
            .unwrap();
        let (access, tell) = (Access::watch(&config).unwrap(), watch::Sender::new(leads));
        let mut driver = Driver::new(Arc::new(
            ServerContext::new(config, log, state, None, access).unwrap(),
        ));
        driver.leadership = tell.subscribe();
        driver.leadership_changed();
        (driver, tell)
    }

    async fn step(driver: &mut Driver) {
        let done = next_done(&mut driver.in_flight).await;
        driver.done(done).await;
    }

    #[tokio::test]
    async fn a_new_leader_goes_on_from_the_time_of_entries_that_it_had_not_applied() {
        let folder = tempfile::tempdir().unwrap();
        let (mut driver, _tell) = driver(&folder).await;
        let tail = codec::encode_batch(Timestamp(1_000_000), WallTime(0), &[Command::Expire]);
        driver
            .hub
            .log
            .propose(tail.into())
            .await
            .unwrap()
            .await
            .unwrap();
        step(&mut driver).await;
        step(&mut driver).await;
        assert!(driver.hub.office().is_some());
        assert!(driver.now() >= Timestamp(1_000_000));
    }

    #[tokio::test]
    async fn a_deposed_leader_takes_no_office_when_its_entry_is_decided() {
        let folder = tempfile::tempdir().unwrap();
        let (mut driver, tell) = driver(&folder).await;
        step(&mut driver).await;
        tell.send_replace(Leadership::Follower { leader: Some(2) });
        step(&mut driver).await;
        assert_ne!(driver.hub.state.read().epoch(), Epoch::default());
        assert_eq!(driver.hub.office(), None);
    }
}
