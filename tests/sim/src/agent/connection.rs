//! The agent's connection to the coordinator, and its sweeper.

use accede_core::{Command, Subscribe};

use super::{Agent, AgentEvent};
use crate::{database::BranchKey, message::Ask, outside::Outside, sender::TOPIC};

/// The minimum age at which an undo log marker is deleted. It exceeds every give-up time.
pub(crate) const MARKER_AGE_MS: u64 = 40_000;

impl Agent {
    pub(super) fn connection_lost(&mut self, out: &mut Outside, session: u64) {
        if !self.alive || session < self.session {
            return;
        }
        // Ignore any late response to the previous connection attempt.
        self.attach_tag = None;
        if !self.connected {
            return;
        }
        out.note(self.me().address, None, || {
            "loses its connection".to_owned()
        });
        self.connected = false;
        self.connect(out);
    }

    /// Tries to connect to the coordinator, and schedules a retry.
    pub(super) fn connect(&mut self, out: &mut Outside) {
        if !self.alive || self.connected {
            return;
        }
        self.session += 1;
        let databases = self.databases.iter().map(|number| &out.databases[*number]);
        let shown = databases.flat_map(|database| {
            [
                (database.resource.clone(), Some(database.id)),
                (database.action.clone(), None),
            ]
        });
        let shown = shown.collect();
        let tag = self.next_number();
        self.attach_tag = Some(tag);
        out.ask(self.me(), tag, Ask::Attach(shown));
        let ms = out.random.between(300, 1_200);
        out.agent_later(ms, self.me(), AgentEvent::Connect);
    }

    /// Completes the connection, and resends unacknowledged reports and pending requests.
    pub(super) fn attached(&mut self, out: &mut Outside, tag: u64) {
        if self.connected || self.attach_tag != Some(tag) {
            return;
        }
        self.connected = true;
        out.note(self.me().address, None, || "is connected".to_owned());
        self.subscribe(out);
        for tag in self.deliveries.keys().copied().collect::<Vec<_>>() {
            self.deliver_again(out, tag);
        }
        for job in self.jobs.keys().copied().collect::<Vec<_>>() {
            if let Some(request) = self.jobs.get(&job).and_then(|job| job.asking()) {
                self.request(out, job, request);
            }
        }
    }

    /// Subscribes the agent's actions to the message topic. Subscribing again has no effect.
    fn subscribe(&mut self, out: &mut Outside) {
        for database in self.databases.clone() {
            let subscribe = Command::Subscribe(Subscribe {
                topic: TOPIC.into(),
                name: out.databases[database].action.clone(),
            });
            let tag = self.next_number();
            out.ask(self.me(), tag, Ask::Command(subscribe));
        }
    }

    /// Asks the coordinator whether the transactions behind one database's old markers have ended.
    pub(super) fn sweep(&mut self, out: &mut Outside) {
        let ms = out.random.between(7_000, 12_000);
        out.agent_later(ms, self.me(), AgentEvent::Sweep);
        // Half messages wait while their topic has no subscription, so subscribe again if the
        // operator has removed the last subscription.
        let witness = &out.oracle.facts.witness;
        let is_unheard = witness.subscriptions().all(|(topic, ..)| **topic != *TOPIC);
        if out.calm && self.connected && is_unheard {
            self.subscribe(out);
        }
        // Sweep the databases in round-robin order.
        self.sweeps += 1;
        let Some(database) = self
            .databases
            .get(self.sweeps % self.databases.len().max(1))
            .copied()
        else {
            return;
        };
        let made_before = out.now.saturating_sub(MARKER_AGE_MS);
        if !out.databases[database].up || !self.connected {
            return;
        }
        let markers = out.databases[database].old_markers(made_before);
        if markers.is_empty() {
            return;
        }
        let tag = self.next_number();
        let (name, count) = (out.databases[database].resource.clone(), markers.len());
        out.note(self.me().address, None, || {
            format!("asks about {count} old markers in {name}")
        });
        self.sweep = Some((tag, database));
        let mut xids: Vec<_> = markers.into_iter().map(|(xid, _)| xid).collect();
        xids.dedup();
        out.ask(self.me(), tag, Ask::Ended(xids));
    }

    /// Deletes the markers of transactions that have ended.
    pub(super) fn swept(&mut self, out: &mut Outside, tag: u64, ended: &[accede_core::Xid]) {
        let Some((_, database)) = self.sweep.take_if(|(asked, _)| *asked == tag) else {
            return;
        };
        let made_before = out.now.saturating_sub(MARKER_AGE_MS);
        let database = &mut out.databases[database];
        if !database.up {
            return;
        }
        let old: Vec<BranchKey> = database.old_markers(made_before);
        for key in old.into_iter().filter(|(xid, _)| ended.contains(xid)) {
            database.drop_marker(key);
        }
    }
}
