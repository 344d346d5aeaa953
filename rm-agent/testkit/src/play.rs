//! Runs a transaction with the faults that were generated for it.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use accede_core::{Action, Decision, Order};
use accede_proto::Xid;
use accede_rm_agent::{
    Error,
    testkit::{Callable, Done, End, Participant, Trouble, polled, until_handler_returns},
};
use futures_util::future::join;

use crate::{
    coordinator::Coordinator,
    script::{Delivery, Script, TryFault},
};

/// Maximum number of attempts per order. Retries are needed until the database has released the
/// locks of a crashed agent's session.
const ATTEMPTS: u32 = 200;
/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(25);
/// Maximum number of await points at which the agent is crashed in turn. The duration is quadratic
/// in this number.
const SWEEP_STEPS: usize = 100;

/// Why a test transaction could not be run to its end.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A handler fails to carry out the decision.
    Stuck { decision: Decision, reason: String },
    /// The coordinator has not ended the transaction, which is a bug in Accede.
    NotEnded,
}

/// Runs one transaction and injects the faults that were generated for it.
pub(crate) struct ScriptRunner<'a, A, E, O> {
    pub(crate) coordinator: &'a Coordinator,
    pub(crate) action: &'a Callable<A, E, O>,
    pub(crate) participant: &'a Participant,
    pub(crate) script: &'a Script,
    xid: Xid,
}

impl<'a, A, E, O> ScriptRunner<'a, A, E, O>
where
    A: 'static,
    E: From<Error> + std::fmt::Display + 'static,
    O: 'static,
{
    pub(crate) fn new(
        coordinator: &'a Arc<Coordinator>,
        action: &'a Callable<A, E, O>,
        participant: &'a Participant,
        script: &'a Script,
    ) -> Self {
        Self {
            coordinator,
            action,
            participant,
            script,
            xid: coordinator.begin(),
        }
    }

    /// Runs phase one of the action. The inner error says why the transaction cannot commit.
    pub(crate) async fn try_it(&self, arguments: A) -> Result<Result<(), String>, Failure> {
        let mut call = Box::pin(self.action.call_in(self.xid, arguments));
        let ended = match self.script.try_fault {
            TryFault::Undisturbed => Some(call.as_mut().await),
            TryFault::Dies(polls) | TryFault::Late(polls) => polled(polls, call.as_mut()).await,
        };
        match (ended, self.script.try_fault) {
            (Some(Ok(_)), _) => Ok(Ok(())),
            (Some(Err(error)), _) => Ok(Err(error.to_string())),
            (None, TryFault::Late(_)) => {
                self.coordinator.decide(self.xid, Decision::RollBack);
                // Run the cancel concurrently with the rest of the try.
                let (ended, _) = join(self.finish_all(), call).await;
                ended.map(|()| Err("it was canceled".to_owned()))
            }
            (None, TryFault::Undisturbed | TryFault::Dies(_)) => {
                self.coordinator.drop_as_crashed(call);
                Ok(Err("its agent died".to_owned()))
            }
        }
    }

    /// Decides the transaction, runs phase two and returns the decision.
    pub(crate) async fn end(&self, can_commit: bool) -> Result<Decision, Failure> {
        let wanted = if can_commit {
            self.script.wanted
        } else {
            Decision::RollBack
        };
        let decision = self.coordinator.decide(self.xid, wanted);
        self.finish_all().await?;
        if self.coordinator.has_ended(self.xid) {
            Ok(decision)
        } else {
            Err(Failure::NotEnded)
        }
    }

    async fn finish_all(&self) -> Result<(), Failure> {
        // Loop, because a pre-commit order is followed by a commit order.
        loop {
            let orders = self.coordinator.orders(self.xid);
            if orders.is_empty() {
                return Ok(());
            }
            self.execute(orders).await?;
        }
    }

    async fn execute(&self, orders: Vec<Order>) -> Result<(), Failure> {
        for order in orders {
            for delivery in &self.script.deliveries {
                match delivery {
                    Delivery::Dies(polls) => {
                        let mut work = Box::pin(self.finish(&order));
                        polled(*polls, work.as_mut()).await;
                        self.coordinator.drop_as_crashed(work);
                    }
                    Delivery::DiesAtEachStep => {
                        let crash = |work| self.coordinator.drop_as_crashed(work);
                        die_at_each_step(|| self.finish(&order), crash).await;
                    }
                    // Ignore the result here. The order is retried below until it succeeds.
                    Delivery::Once => drop(self.finish(&order).await),
                    Delivery::Twice => {
                        drop(join(self.finish(&order), self.finish(&order)).await);
                    }
                }
            }
            let done = self
                .retry_until_done(&order, || self.finish(&order))
                .await?;
            if self.script.times_out_after_pre_commit && done == Done::PreCommitted {
                self.retry_until_done(&order, || self.time_out_after_pre_commit(&order))
                    .await?;
            }
            self.coordinator.finished(&order, done);
            if self.script.repeat_at_end {
                self.retry_until_done(&order, || self.finish(&order))
                    .await?;
            }
        }
        Ok(())
    }

    fn finish(&self, order: &Order) -> impl Future<Output = Result<Done, Trouble>> {
        let end = match order.action {
            Action::Commit => End::Commit,
            Action::PreCommit => End::PreCommit,
            _ => End::RollBack {
                was_done: order.was_done,
            },
        };
        let payload = order.payload.clone();
        let (xid, branch) = (self.xid, order.branch.0);
        async move { self.participant.finish(xid, branch, end, &payload).await }
    }

    /// Makes a pre-committed participant time out, as if the coordinator were unreachable.
    fn time_out_after_pre_commit(
        &self,
        order: &Order,
    ) -> impl Future<Output = Result<(), Trouble>> {
        let payload = order.payload.clone();
        let (xid, branch) = (self.xid, order.branch.0);
        async move {
            let participant = self.participant;
            participant.hear_nothing(xid, branch, &payload).await
        }
    }

    async fn retry_until_done<T, F: Future<Output = Result<T, Trouble>>>(
        &self,
        order: &Order,
        work: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let decision = match order.action {
            Action::Commit | Action::PreCommit => Decision::Commit,
            _ => Decision::RollBack,
        };
        let done = retry_until_done(work).await;
        done.map_err(|reason| Failure::Stuck { decision, reason })
    }
}

/// Starts `work` again and again, and crashes it one await point later each time, until it ends.
/// Returns the last point that was tried.
pub(crate) async fn die_at_each_step<F: Future>(
    work: impl Fn() -> F,
    crash: impl Fn(Pin<Box<F>>),
) -> usize {
    // The number of polls varies, for example if an attempt opens a connection. So counting alone
    // could skip the point that matters most, between the handler's work and the commit.
    let mut has_died_after_handler = false;
    for step in 1..=SWEEP_STEPS {
        let mut attempt = Box::pin(work());
        let limited = async {
            if has_died_after_handler {
                Some(attempt.as_mut().await)
            } else {
                until_handler_returns(attempt.as_mut()).await
            }
        };
        match polled(step, limited).await.map(|ended| ended.is_some()) {
            Some(true) => return step,
            Some(false) => has_died_after_handler = true,
            None => {}
        }
        crash(attempt);
    }
    SWEEP_STEPS
}

/// Retries `work` until it succeeds. Returns the reason if it fails permanently or too often.
pub(crate) async fn retry_until_done<T, F: Future<Output = Result<T, Trouble>>>(
    work: impl Fn() -> F,
) -> Result<T, String> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS {
        match work().await {
            Ok(done) => return Ok(done),
            Err(Trouble::Stuck(reason)) => return Err(reason),
            Err(Trouble::Passing(reason)) => last = reason,
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(format!("after {ATTEMPTS} attempts: {last}"))
}
