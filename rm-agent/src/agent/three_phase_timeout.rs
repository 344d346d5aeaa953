//! The 3PC timeout path. A participant that has voted yes and receives no order asks the
//! coordinator about the transaction. It then does what the 3PC rules allow for the response, or
//! for the lack of one.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use accede_link::session::{BranchFrames, Call, Session};
use accede_proto::{
    Xid,
    v1::{
        AskStanding, PromisesSeen, branch_event::Body as EventBody,
        branch_request::Body as RequestBody, standing::State,
    },
};
use accede_rules::three_phase::{Knows, May, Phase, may};
use tokio::{sync::watch, time::sleep};

use super::{
    AgentLimits,
    database::BranchKey,
    limits::{
        MAX_ORPHANS, PROMISE_POLL_FACTOR, PROMISE_POLL_MAX, PROMISE_POLL_MIN,
        STANDING_QUERY_TIMEOUT,
    },
    phase_two::within,
    resource::{Resource, add},
};
use crate::modes::served::Finish;
use crate::{clock, engine::tables::fence::Promise};

/// Advances the branches of one 3PC action that have voted yes and whose order is overdue.
pub(super) struct TimeoutResolver {
    resource: Arc<Resource>,
    finish: Arc<dyn Finish>,
    session: watch::Receiver<Option<Session<BranchFrames>>>,
    limits: AgentLimits,
    /// Branches that contradict the coordinator's state and were already logged.
    reported: BTreeSet<BranchKey>,
    /// How long the last poll took to read the database.
    read_took: Duration,
    metrics: ReportedMetrics,
}

/// What the agent remembers between its reports of waiting 3PC branches to the coordinator.
#[derive(Default)]
struct ReportedMetrics {
    /// The last report said that some 3PC branches are waiting for a decision.
    some_waiting: bool,
    /// The number of steps taken without an order that have not been reported yet.
    unreported_steps: u32,
}

/// The coordinator's response about one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionState {
    Knows(Knows),
    /// The coordinator has forgotten the transaction or never knew it. This reveals no outcome, and
    /// should never happen.
    Lost(&'static str),
}

impl TimeoutResolver {
    pub(super) fn new(
        resource: Arc<Resource>,
        finish: Arc<dyn Finish>,
        session: watch::Receiver<Option<Session<BranchFrames>>>,
        limits: AgentLimits,
    ) -> Self {
        Self {
            resource,
            finish,
            session,
            limits,
            reported: BTreeSet::new(),
            read_took: Duration::ZERO,
            metrics: ReportedMetrics::default(),
        }
    }

    /// Polls for 3PC branches whose order is overdue, until the task is cancelled.
    pub(super) async fn run(mut self) {
        let shortest = self.limits.three_phase_timeout / 4;
        let shortest = shortest.clamp(PROMISE_POLL_MIN, PROMISE_POLL_MAX);
        let mut pause = shortest;
        loop {
            // Add jitter, so that many agents do not ask at the same moment.
            sleep(pause.mul_f64(0.75 + rand::random::<f64>() / 2.0)).await;
            let polled = self.poll_promises().await;
            // Pause longer after a slow query, so that polling takes only a small fraction of the
            // time, however large the fence table is.
            pause = shortest.max(self.read_took * PROMISE_POLL_FACTOR);
            if let Err(reason) = polled {
                tracing::info!(
                    resource = %self.resource.name,
                    %reason,
                    "could not check 3PC promises; will retry"
                );
            }
        }
    }

    async fn poll_promises(&mut self) -> Result<(), String> {
        let (timeout, limit) = (self.limits.three_phase_timeout, self.limits.sweep_batch);
        let began = clock::now();
        let read = self.finish.promises(timeout, limit);
        let found = within(self.limits.phase_two, read).await;
        self.read_took = clock::now().saturating_duration_since(began);
        let found = found.map_err(|error| error.to_string())?;
        let states = if found.is_empty() {
            HashMap::new()
        } else {
            self.query_states(&found).await
        };
        let mut waiting = 0_u64;
        let mut oldest = Duration::ZERO;
        let mut impossible = BTreeSet::new();
        for promise in &found {
            let silence = TransactionState::Knows(Knows::Silence);
            let state = states.get(&promise.key.xid).copied().unwrap_or(silence);
            match self.resolve(promise, state).await {
                Resolution::Advanced => {
                    self.metrics.unreported_steps = self.metrics.unreported_steps.saturating_add(1);
                    add(&self.resource.counters.alone, 1);
                }
                Resolution::Waiting => {
                    waiting += 1;
                    oldest = oldest.max(promise.age);
                }
                Resolution::Impossible(why) => {
                    waiting += 1;
                    oldest = oldest.max(promise.age);
                    self.report(promise, &why);
                    if impossible.len() < MAX_ORPHANS {
                        impossible.insert(promise.key);
                    }
                }
            }
        }
        let counters = &self.resource.counters;
        let oldest = u64::try_from(oldest.as_millis()).unwrap_or(u64::MAX);
        counters.promises.store(waiting, Ordering::Relaxed);
        counters.promises_oldest_ms.store(oldest, Ordering::Relaxed);
        let count = impossible.len() as u64;
        counters.impossible_promises.store(count, Ordering::Relaxed);
        self.reported = impossible;
        self.report_metrics(waiting, oldest, count).await;
        Ok(())
    }

    /// Reports the metrics on waiting 3PC branches to the coordinator, unless they were and still
    /// are all zero.
    async fn report_metrics(&mut self, waiting: u64, oldest_ms: u64, impossible: u64) {
        if waiting == 0 && !self.metrics.some_waiting && self.metrics.unreported_steps == 0 {
            return;
        }
        let session = self.session.borrow().clone();
        let Some(session) = session else {
            // The coordinator discards the reports of a disconnected agent.
            self.metrics.some_waiting = false;
            return;
        };
        let narrow = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let seen = RequestBody::PromisesSeen(PromisesSeen {
            resource: self.resource.name.as_ref().to_owned(),
            waiting: narrow(waiting),
            oldest_ms,
            impossible: narrow(impossible),
            alone: self.metrics.unreported_steps,
        });
        match session.send(seen).await {
            Ok(()) => {
                self.metrics = ReportedMetrics {
                    some_waiting: waiting > 0,
                    unreported_steps: 0,
                };
            }
            Err(error) => tracing::debug!(%error, "could not report promises to the coordinator"),
        }
    }

    /// Pre-commits, commits or aborts one overdue 3PC branch, if its transaction's state allows
    /// that.
    async fn resolve(&self, promise: &Promise, state: TransactionState) -> Resolution {
        let phase = if promise.is_pre_committed {
            Phase::PreCommitted
        } else {
            Phase::Prepared
        };
        let (knows, lost) = match state {
            TransactionState::Knows(knows) => (knows, None),
            TransactionState::Lost(why) => (Knows::Silence, Some(why)),
        };
        // This is only a first check. `resolve_without_order` applies the 3PC rules again while it
        // holds the lock on the fence row, because an order may arrive concurrently.
        match (may(phase, knows), lost) {
            (May::Ask | May::Choose | May::Rest, None) => return Resolution::Waiting,
            (May::Ask | May::Choose | May::Rest, Some(why)) => {
                return Resolution::Impossible(why.to_owned());
            }
            (May::PreCommit | May::Commit | May::Abort | May::Never, _) => {}
        }
        let work = self
            .finish
            .resolve_without_order(promise.key, knows, &promise.payload);
        match within(self.limits.phase_two, work).await {
            Ok(May::PreCommit | May::Commit | May::Abort) => {
                tracing::info!(
                    xid = %promise.key.xid,
                    branch = promise.key.branch,
                    resource = %self.resource.name,
                    was = phase.text(),
                    knows = knows.text(),
                    "a 3PC participant continued without an order"
                );
                Resolution::Advanced
            }
            Ok(May::Ask | May::Choose | May::Rest | May::Never) => Resolution::Waiting,
            Err(error) if may(phase, knows) == May::Never => {
                Resolution::Impossible(error.to_string())
            }
            Err(error) => {
                tracing::warn!(
                    xid = %promise.key.xid,
                    branch = promise.key.branch,
                    resource = %self.resource.name,
                    %error,
                    "a 3PC participant could not continue without an order; will retry"
                );
                Resolution::Waiting
            }
        }
    }

    fn report(&self, promise: &Promise, why: &str) {
        if self.reported.contains(&promise.key) {
            return;
        }
        tracing::error!(
            xid = %promise.key.xid,
            branch = promise.key.branch,
            resource = %self.resource.name,
            age = ?promise.age,
            why,
            "ImpossiblePromise: the promise contradicts the coordinator's state, so the \
             database or the coordinator went back in time. Nothing was changed. Find out how \
             the transaction ended, and manually correct what the promise reserved"
        );
    }

    /// Asks the coordinator for the state of these 3PC branches' transactions. Any error counts as
    /// no response.
    async fn query_states(&self, found: &[Promise]) -> HashMap<Xid, TransactionState> {
        let session = self.session.borrow().clone();
        let Some(session) = session else {
            return HashMap::new();
        };
        let xids: BTreeSet<Xid> = found.iter().map(|promise| promise.key.xid).collect();
        let body = RequestBody::AskStanding(AskStanding {
            resource: self.resource.name.as_ref().to_owned(),
            xids: xids.iter().map(|xid| xid.as_u64()).collect(),
        });
        let limit = self.limits.three_phase_timeout.min(STANDING_QUERY_TIMEOUT);
        match session.call(body, Call::idempotent(limit)).await {
            Ok(EventBody::Standing(standing)) if standing.states.len() == xids.len() => xids
                .into_iter()
                .zip(standing.states().map(known_state))
                .collect(),
            Ok(other) => {
                tracing::warn!(
                    ?other,
                    "the coordinator's response does not match the request"
                );
                HashMap::new()
            }
            Err(error) => {
                tracing::debug!(%error, "could not ask the coordinator about promises");
                HashMap::new()
            }
        }
    }
}

/// The result of trying to advance an overdue 3PC branch without an order.
enum Resolution {
    Advanced,
    /// The branch keeps waiting for an order.
    Waiting,
    /// The branch's state contradicts the coordinator's, for this reason.
    Impossible(String),
}

fn known_state(state: State) -> TransactionState {
    match state {
        State::Unspecified => TransactionState::Knows(Knows::Silence),
        State::Undecided => TransactionState::Knows(Knows::Undecided),
        State::PreCommitted => TransactionState::Knows(Knows::PreCommitted),
        State::Committing => TransactionState::Knows(Knows::Committing),
        State::RollingBack => TransactionState::Knows(Knows::RollingBack),
        State::NeverBegun => {
            TransactionState::Lost("the coordinator has no record of its transaction")
        }
        State::Forgotten => TransactionState::Lost(
            "its transaction ended so long ago that the outcome is no longer known",
        ),
    }
}
