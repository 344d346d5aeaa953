//! The agent's connection to the coordinator, and its periodic cleanup of the undo log.

use accede_core::{Command, Subscribe};

use super::{Agent, AgentEvent};
use crate::{database::BranchKey, environment::Env, message::Request, sender::TOPIC};

/// The minimum age at which a rollback's marker row is deleted from the undo log. The marker blocks
/// a late local commit, so this exceeds every branch's deadline for committing locally.
pub(crate) const MARKER_AGE_MS: u64 = 40_000;

impl Agent {
    pub(super) fn connection_lost(&mut self, env: &mut Env, session: u64) {
        if !self.alive || session < self.session {
            return;
        }
        // Ignore any late response to the previous connection attempt.
        self.attach_tag = None;
        if !self.connected {
            return;
        }
        env.note(self.me().address, None, || {
            "loses its connection".to_owned()
        });
        self.connected = false;
        self.connect(env);
    }

    /// Tries to connect to the coordinator, and schedules a retry.
    pub(super) fn connect(&mut self, env: &mut Env) {
        if !self.alive || self.connected {
            return;
        }
        self.session += 1;
        let databases = self.databases.iter().map(|number| &env.databases[*number]);
        let served = databases.flat_map(|database| {
            [
                (database.resource.clone(), Some(database.id)),
                (database.action.clone(), None),
            ]
        });
        let served = served.collect();
        let tag = self.next_number();
        self.attach_tag = Some(tag);
        env.ask(self.me(), tag, Request::Attach(served));
        let ms = env.random.between(300, 1_200);
        env.agent_later(ms, self.me(), AgentEvent::Connect);
    }

    /// Completes the connection to the coordinator, and resends unacknowledged commands and pending
    /// requests.
    pub(super) fn attached(&mut self, env: &mut Env, tag: u64) {
        if self.connected || self.attach_tag != Some(tag) {
            return;
        }
        self.connected = true;
        env.note(self.me().address, None, || "is connected".to_owned());
        self.subscribe(env);
        for tag in self.deliveries.keys().copied().collect::<Vec<_>>() {
            self.deliver_again(env, tag);
        }
        for job in self.jobs.keys().copied().collect::<Vec<_>>() {
            if let Some(request) = self.jobs.get(&job).and_then(|job| job.asking()) {
                self.request(env, job, request);
            }
        }
    }

    /// Creates a subscription to the message topic for each of the agent's databases. Subscribing
    /// again has no effect.
    fn subscribe(&mut self, env: &mut Env) {
        for database in self.databases.clone() {
            let subscribe = Command::Subscribe(Subscribe {
                topic: TOPIC.into(),
                name: env.databases[database].action.clone(),
            });
            let tag = self.next_number();
            env.ask(self.me(), tag, Request::Command(subscribe));
        }
    }

    /// Finds the old rollback markers in one database's undo log, and asks the coordinator whether
    /// their transactions have ended.
    pub(super) fn sweep(&mut self, env: &mut Env) {
        let ms = env.random.between(7_000, 12_000);
        env.agent_later(ms, self.me(), AgentEvent::Sweep);
        // Half messages (prepared before the sender's work commits) wait while their topic has no
        // subscription, so subscribe again if the operator has removed the last subscription.
        let witness = &env.oracle.facts.witness;
        let has_no_subscription = witness.subscriptions().all(|(topic, ..)| **topic != *TOPIC);
        if env.calm && self.connected && has_no_subscription {
            self.subscribe(env);
        }
        // Clean up one database's undo log per call, in round-robin order.
        self.sweeps += 1;
        let Some(database) = self
            .databases
            .get(self.sweeps % self.databases.len().max(1))
            .copied()
        else {
            return;
        };
        let made_before = env.now.saturating_sub(MARKER_AGE_MS);
        if !env.databases[database].up || !self.connected {
            return;
        }
        let markers = env.databases[database].old_markers(made_before);
        if markers.is_empty() {
            return;
        }
        let tag = self.next_number();
        let (name, count) = (env.databases[database].resource.clone(), markers.len());
        env.note(self.me().address, None, || {
            format!("asks about {count} old markers in {name}")
        });
        self.sweep = Some((tag, database));
        let mut xids: Vec<_> = markers.into_iter().map(|(xid, _)| xid).collect();
        xids.dedup();
        env.ask(self.me(), tag, Request::Ended(xids));
    }

    /// Deletes the undo log's old rollback markers for the transactions that have ended.
    pub(super) fn swept(&mut self, env: &mut Env, tag: u64, ended: &[accede_core::Xid]) {
        let Some((_, database)) = self.sweep.take_if(|(asked, _)| *asked == tag) else {
            return;
        };
        let made_before = env.now.saturating_sub(MARKER_AGE_MS);
        let database = &mut env.databases[database];
        if !database.up {
            return;
        }
        let old: Vec<BranchKey> = database.old_markers(made_before);
        for key in old.into_iter().filter(|(xid, _)| ended.contains(xid)) {
            database.drop_marker(key);
        }
    }
}
