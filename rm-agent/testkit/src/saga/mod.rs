//! Tests saga steps under injected faults.

mod live;
mod observation;
mod participant;
mod plan;
mod play;
mod script;

use std::{collections::BTreeMap, future::Future};

use accede_core::{Action, Decision, Order, Outcome, Payload, StepPlan};
use accede_proto::{Xid, callback::Call};
use accede_rm_agent::{Error, saga::SagaAction, testkit::bind_step};
use accede_tm_client::Saga;

pub use self::participant::StepAnswer;
use self::{
    participant::{Ended, Participant},
    play::CaseRunner,
};
use crate::{
    TestKit,
    play::retry_until_done,
    report::{Broken, Report, Rule},
    trial::Trial,
};

/// Maximum number of sagas in one case.
const MAX_SAGAS: u64 = 2;

/// The saga steps under test, indexed by action name or URL.
#[derive(Debug, Default)]
pub struct Steps {
    participants: BTreeMap<String, Participant>,
}

/// The plan of each saga in a test case, indexed by the saga's number.
type Plans = Vec<Vec<StepPlan>>;

/// Caches the state that each set of steps produces without faults.
type Expected = BTreeMap<Vec<(u64, usize)>, String>;

impl Trial<Steps> {
    /// Adds steps that use another kit's database.
    ///
    /// # Errors
    /// The same as [`TestKit::saga`].
    pub fn steps<'a>(
        mut self,
        kit: &TestKit,
        steps: impl IntoIterator<Item = &'a SagaAction>,
    ) -> Result<Self, Error> {
        for step in steps {
            let bound = bind_step(step, kit.place())?;
            let action = step.resource().to_owned();
            self.coordinator.name_action(&action);
            let participants = &mut self.subject.participants;
            participants.insert(action, Participant::Agent(bound));
        }
        Ok(self)
    }

    /// Adds a service without an agent, which the plan calls at `url`. The kit calls `service` with
    /// the request that the coordinator would post there.
    #[must_use]
    pub fn callback<F>(
        mut self,
        url: impl Into<String>,
        service: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = StepAnswer> + Send + 'static,
    {
        let service = Box::new(move |call| Box::pin(service(call)) as _);
        let participants = &mut self.subject.participants;
        participants.insert(url.into(), Participant::Callback(service));
        self
    }

    /// Runs the cases. `plan` returns the n-th saga of a case, counting from 0. A case has at most
    /// two sagas, and both must be able to succeed together.
    ///
    /// After each call, the observed state must be what the completed, uncompensated steps produce
    /// without faults. Concurrent steps must produce the same state in either order.
    ///
    /// # Errors
    /// The first rule that is violated.
    pub async fn run(self, plan: impl Fn(u64) -> Saga) -> Result<Report, Broken> {
        let read = |number| plan::read(&plan(number), &self.subject);
        let plans: Result<Plans, String> = (0..MAX_SAGAS).map(read).collect();
        let plans = plans.map_err(|why| baseline_failure(Rule::Test(why)))?;
        let mut expected = Expected::new();
        for (number, plan) in (0..).zip(&plans) {
            let all = (0..plan.len()).map(|step| (number, step)).collect();
            self.expected(&plans, &mut expected, all).await?;
        }
        let mut report = Report::default();
        for seed in self.seeds() {
            self.case(seed, &plans, &mut expected, &mut report).await?;
        }
        Ok(report)
    }

    async fn case(
        &self,
        seed: u64,
        plans: &Plans,
        expected: &mut Expected,
        report: &mut Report,
    ) -> Result<(), Broken> {
        let mut runner = CaseRunner::new(self, plans, seed);
        let played = runner.play().await;
        let (observations, story) = (runner.observations, runner.story);
        let broken = |rule| Broken {
            rule,
            seed,
            story: story.clone(),
        };
        // Report the first observed state that is wrong, even if the case later failed for another
        // reason.
        for observation in observations {
            let expected = self.expected(plans, expected, observation.done).await?;
            if expected != observation.seen {
                return Err(broken(observation.kind.rule(
                    observation.call,
                    expected,
                    observation.seen,
                )));
            }
        }
        let decisions = played.map_err(broken)?;
        report.cases += 1;
        report.compensated += runner.compensated;
        for decision in decisions {
            match decision {
                Decision::Commit => report.committed += 1,
                Decision::RollBack => report.rolled_back += 1,
            }
        }
        Ok(())
    }

    async fn expected(
        &self,
        plans: &Plans,
        known: &mut Expected,
        done: Vec<(u64, usize)>,
    ) -> Result<String, Broken> {
        if let Some(left) = known.get(&done) {
            return Ok(left.clone());
        }
        let left = self
            .without_faults(plans, &done)
            .await
            .map_err(baseline_failure)?;
        known.insert(done, left.clone());
        Ok(left)
    }

    /// Returns the state that these steps produce when they run sequentially without faults.
    async fn without_faults(&self, plans: &Plans, done: &[(u64, usize)]) -> Result<String, Rule> {
        self.reset_data().await?;
        let mut open = Vec::new();
        let mut is_whole = true;
        for (number, plan) in (0..).zip(plans) {
            let steps = done.iter().filter(|(saga, _)| *saga == number);
            let steps: Vec<&str> = steps.map(|(_, step)| &*plan[*step].name).collect();
            if steps.is_empty() {
                continue;
            }
            is_whole &= steps.len() == plan.len();
            let xid = self.coordinator.begin();
            let started = self.coordinator.start_saga(xid, plan.clone());
            started.map_err(Rule::Test)?;
            open.push(xid);
            self.do_steps(xid, &steps).await?;
        }
        let seen = if is_whole {
            self.observe_final_state().await?
        } else {
            self.observe_state().await?
        };
        for xid in open {
            self.abandon(xid);
        }
        Ok(seen)
    }

    async fn do_steps(&self, xid: Xid, steps: &[&str]) -> Result<(), Rule> {
        let mut due = Vec::new();
        for &step in steps {
            due.extend(self.coordinator.orders(xid));
            let is_for_step = |order: &Order| order.step.as_ref().is_some_and(|s| *s.name == *step);
            let Some(at) = due.iter().position(is_for_step) else {
                return Err(Rule::Order(format!("step {step:?} received no order")));
            };
            let order = due.swap_remove(at);
            let participant = &self.subject.participants[&*order.resource];
            let ended = retry_until_done(|| participant.execute(&order)).await;
            let result = match ended {
                Ok(Ended::Ran(result)) => Payload::from(&result[..]),
                Ok(Ended::Refused(why)) | Err(why) => {
                    return Err(Rule::Completes(format!("step {step:?}: {why}")));
                }
                Ok(Ended::Compensated) => {
                    return Err(Rule::Order(format!("step {step:?} was expected to run")));
                }
            };
            self.coordinator.answered(&order, Outcome::Ran(result));
        }
        Ok(())
    }

    /// Ends a saga in the coordinator without running its remaining steps or its compensations.
    fn abandon(&self, xid: Xid) {
        self.coordinator.decide(xid, Decision::RollBack);
        loop {
            let orders = self.coordinator.orders(xid);
            if orders.is_empty() {
                return;
            }
            for order in orders.iter().filter(|order| order.action != Action::Run) {
                self.coordinator.answered(order, Outcome::Finished);
            }
        }
    }
}

/// Reports a violation that occurred without any injected faults.
fn baseline_failure(rule: Rule) -> Broken {
    Broken {
        rule,
        seed: 0,
        story: vec!["without any injected faults".to_owned()],
    }
}
