//! Periodically searches a database for rows and prepared transactions that ended transactions have
//! left behind.
//!
//! The marker of a finished branch is deleted once its transaction has ended and none of its work
//! can still arrive. An undo record whose transaction has ended or was never begun must not exist:
//! the record implies a durable registration, so the database or the coordinator went back in time.
//! The agent reports it and never touches it. After a change of the leader or of the database's
//! server, it therefore follows the branches that were unfinished then, whatever their age.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    sync::atomic::Ordering,
    time::Duration,
};

use accede_link::session::{BranchFrames, Call, Session};
use accede_proto::{
    Xid,
    v1::{
        AskEnded, branch_event::Body as EventBody, branch_request::Body as RequestBody,
        ended::State,
    },
};
use tokio::{sync::watch, time::sleep};

use super::{
    AgentLimits,
    database::{BranchKey, Database, Ledger, Leftover, LeftoverKind},
    limits::{ENDED_QUERY_TIMEOUT, MAX_ORPHANS, ORPHAN_SEARCH_PAUSE},
    orphans::PreparedOrphans,
    phase_two::within,
    resource::{Resource, ResourceState, add},
};

pub(super) struct Sweeper {
    resource: Arc<Resource>,
    database: Arc<dyn Database>,
    ledger: Ledger,
    session: watch::Receiver<Option<Session<BranchFrames>>>,
    limits: AgentLimits,
    /// Unfinished branches whose transaction had ended or was unknown in the previous sweep. A
    /// branch may finish between the read of its row and the query to the coordinator, so one sweep
    /// proves nothing.
    suspects: BTreeSet<(Xid, u32)>,
    /// The unfinished branches of ended or unknown transactions that were already logged.
    reported: BTreeSet<(Xid, u32)>,
    prepared: PreparedOrphans,
    restarts: watch::Receiver<()>,
    followed: Followed,
}

/// The transactions whose branches may have become orphans in a restore.
enum Followed {
    /// All that the next sweep finds.
    All,
    /// Those of them that are still unfinished.
    Only(BTreeSet<Xid>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Everything,
    /// No markers, of which there can be millions.
    Unfinished,
}

/// The unfinished branches of ended or unknown transactions that one sweep has found. They are
/// `confirmed` if the previous sweep found them too.
#[derive(Default)]
struct Round {
    /// The transactions of all unfinished branches, ended or not.
    unfinished: BTreeSet<Xid>,
    suspects: BTreeSet<(Xid, u32)>,
    confirmed: BTreeSet<(Xid, u32)>,
}

impl Sweeper {
    pub(super) fn new(
        resource: Arc<Resource>,
        database: Arc<dyn Database>,
        ledger: Ledger,
        session: watch::Receiver<Option<Session<BranchFrames>>>,
        limits: AgentLimits,
    ) -> Self {
        Self {
            restarts: resource.restarts.subscribe(),
            resource,
            database,
            ledger,
            session,
            limits,
            suspects: BTreeSet::new(),
            reported: BTreeSet::new(),
            prepared: PreparedOrphans::default(),
            followed: Followed::Only(BTreeSet::new()),
        }
    }

    /// Sweeps periodically until the task is cancelled.
    pub(super) async fn run(mut self) {
        let mut state = self.resource.state();
        // Add jitter, so that many agents do not sweep at the same moment.
        let interval = self.limits.sweep_interval;
        let next_sweep = || sleep(interval.mul_f64(0.75 + rand::random::<f64>() / 2.0));
        let mut periodic = std::pin::pin!(next_sweep());
        let [first_pause, longest_pause] = ORPHAN_SEARCH_PAUSE;
        let mut pause = first_pause;
        loop {
            let scope = tokio::select! {
                () = &mut periodic => Scope::Everything,
                Ok(()) = self.restarts.changed() => {
                    (self.followed, pause) = (Followed::All, first_pause);
                    continue;
                }
                () = sleep(pause), if self.is_following() => Scope::Unfinished,
            };
            match scope {
                Scope::Everything => periodic.set(next_sweep()),
                Scope::Unfinished => pause = (pause * 2).min(longest_pause),
            }
            let attached = state.wait_for(|state| matches!(state, ResourceState::Attached));
            if attached.await.is_err() {
                return;
            }
            let session = self.session.borrow().clone();
            let Some(session) = session else { continue };
            match self.sweep(&session, scope).await {
                Ok(()) => add(
                    &self.resource.counters.sweeps,
                    usize::from(scope == Scope::Everything),
                ),
                Err(reason) => tracing::info!(
                    resource = %self.resource.name,
                    %reason,
                    "could not finish the search for leftovers; will retry"
                ),
            }
        }
    }

    fn is_following(&self) -> bool {
        !matches!(&self.followed, Followed::Only(xids) if xids.is_empty())
    }

    /// The age from which an unfinished branch is examined.
    fn leftover_age(&self) -> Duration {
        if self.is_following() {
            Duration::ZERO
        } else {
            self.limits.leftover_age
        }
    }

    /// Scans the old rows of `undo_log` or `accede_fence` once: deletes those that are no longer
    /// needed, and reports unfinished branches of ended transactions.
    async fn sweep(&mut self, session: &Session<BranchFrames>, scope: Scope) -> Result<(), String> {
        let mut round = Round::default();
        let mut after = None;
        loop {
            let (age, batch) = (
                self.leftover_age().min(self.limits.marker_age),
                self.limits.sweep_batch,
            );
            let read = match scope {
                Scope::Everything => self.database.leftovers(self.ledger, age, after, batch),
                Scope::Unfinished => self.database.unfinished(self.ledger, after, batch),
            };
            let found = within(self.limits.phase_two, read)
                .await
                .map_err(|error| error.to_string())?;
            let Some(last) = found.last() else { break };
            after = Some(last.key);
            self.process_leftovers(session, &found, &mut round).await?;
        }
        let mut unfinished = std::mem::take(&mut round.unfinished);
        self.conclude(round);
        // A database has one sweeper per table. Only the one for `undo_log` also checks prepared
        // transactions.
        if self.ledger == Ledger::UNDO {
            unfinished.extend(self.sweep_prepared(session).await?);
        }
        if let Followed::Only(followed) = &self.followed {
            unfinished.retain(|xid| followed.contains(xid));
        }
        self.followed = Followed::Only(unfinished);
        Ok(())
    }

    /// Looks for prepared transactions that no order will finish. Returns the XIDs that it examined.
    async fn sweep_prepared(
        &mut self,
        session: &Session<BranchFrames>,
    ) -> Result<Vec<Xid>, String> {
        let (age, batch) = (self.leftover_age(), self.limits.sweep_batch);
        let read = self.database.prepared(age, batch);
        let found = within(self.limits.phase_two, read)
            .await
            .map_err(|error| error.to_string())?;
        let states = if found.old.is_empty() {
            HashMap::new()
        } else {
            let xids = found.old.iter().map(|one| one.xid).collect();
            self.query_states(session, xids).await?
        };
        self.prepared.conclude(&self.resource, &found, &states);
        Ok(states.into_keys().collect())
    }

    async fn process_leftovers(
        &self,
        session: &Session<BranchFrames>,
        found: &[Leftover],
        round: &mut Round,
    ) -> Result<(), String> {
        let old_enough = |age: Duration, kind: &LeftoverKind| match kind {
            LeftoverKind::Undo => age >= self.leftover_age(),
            LeftoverKind::Marker => age >= self.limits.marker_age,
        };
        let found: Vec<&Leftover> = found
            .iter()
            .filter(|leftover| old_enough(leftover.age, &leftover.kind))
            .collect();
        if found.is_empty() {
            return Ok(());
        }
        let xids = found.iter().map(|leftover| leftover.key.xid).collect();
        let states = self.query_states(session, xids).await?;
        let mut markers: Vec<BranchKey> = Vec::new();
        for leftover in found {
            if leftover.kind == LeftoverKind::Undo {
                round.unfinished.insert(leftover.key.xid);
            }
            let state = states.get(&leftover.key.xid).copied();
            match (&leftover.kind, state) {
                (LeftoverKind::Marker, Some(State::Ended)) => markers.push(leftover.key),
                (LeftoverKind::Undo, Some(State::Ended | State::NeverBegun)) => {
                    self.suspect((leftover.key.xid, leftover.key.branch), round);
                }
                _ => {}
            }
        }
        if !markers.is_empty() {
            let purge = self.database.purge_markers(self.ledger, &markers);
            within(self.limits.phase_two, purge)
                .await
                .map_err(|error| error.to_string())?;
            add(&self.resource.counters.markers_purged, markers.len());
        }
        Ok(())
    }

    fn suspect(&self, branch: (Xid, u32), round: &mut Round) {
        if round.suspects.len() >= MAX_ORPHANS {
            return;
        }
        round.suspects.insert(branch);
        if self.suspects.contains(&branch) {
            round.confirmed.insert(branch);
        }
    }

    /// Asks the coordinator which of the transactions have ended.
    async fn query_states(
        &self,
        session: &Session<BranchFrames>,
        xids: BTreeSet<Xid>,
    ) -> Result<HashMap<Xid, State>, String> {
        let body = RequestBody::AskEnded(AskEnded {
            resource: self.resource.name.as_ref().to_owned(),
            xids: xids.iter().map(|xid| xid.as_u64()).collect(),
        });
        let answer = session
            .call(body, Call::idempotent(ENDED_QUERY_TIMEOUT))
            .await
            .map_err(|error| error.to_string())?;
        match answer {
            EventBody::Ended(ended) if ended.states.len() == xids.len() => {
                Ok(xids.into_iter().zip(ended.states()).collect())
            }
            other => Err(format!(
                "the coordinator's response does not match the request: {other:?}"
            )),
        }
    }

    fn conclude(&mut self, round: Round) {
        let counters = &self.resource.counters;
        let (counter, what) = match self.ledger {
            Ledger::FENCES => (&counters.orphan_fences, "OrphanFence: the record of a try"),
            _ => (&counters.orphan_undo, "OrphanUndo: an undo record"),
        };
        counter.store(round.confirmed.len() as u64, Ordering::Relaxed);
        let xids = round.confirmed.iter().map(|(xid, _)| *xid).collect();
        self.resource.orphans.lock().insert(what, xids);
        for (xid, branch) in round.confirmed.difference(&self.reported) {
            tracing::warn!(
                %xid,
                branch,
                resource = %self.resource.name,
                "{what} is left over, but its transaction has ended or was never begun, so \
                 the database or the coordinator went back in time. Nothing is undone. Compare \
                 the rows, drop the transaction's messages, and delete the record manually"
            );
        }
        self.reported = round.confirmed;
        self.suspects = round.suspects;
    }
}
