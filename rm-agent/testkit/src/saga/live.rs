//! The state of a saga while its test case runs.

use std::collections::BTreeMap;

use accede_core::{Action, Order, StepPlan};
use accede_proto::Xid;

use super::{
    participant::{Ended, Participant},
    plan,
    script::Script,
};
use crate::{play::retry_until_done, report::Rule};

/// A saga that is running.
pub(super) struct RunningSaga {
    pub(super) script: Script,
    pub(super) xid: Xid,
    /// How many orders to run a step, as opposed to compensating one, the saga has had so far.
    pub(super) ordered: u32,
    pub(super) branches: BTreeMap<u32, Branch>,
}

/// A step that was started.
pub(super) struct Branch {
    pub(super) step: usize,
    pub(super) progress: Progress,
    pub(super) run: Order,
    pub(super) back: Option<Order>,
    /// The compensation has been reported to the coordinator.
    pub(super) is_closed: bool,
}

/// The progress of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The step has had no effect.
    Untouched,
    /// A call has started, and its effect is unknown.
    Unknown,
    /// The step completed with this result.
    Done(Vec<u8>),
    /// The step was compensated.
    Compensated,
    /// The step was compensated before it had any effect.
    CompensatedBeforeRun,
}

/// An order that is waiting to be executed.
#[derive(Clone)]
pub(super) struct DueOrder {
    pub(super) saga: usize,
    pub(super) order: Order,
}

impl DueOrder {
    pub(super) fn runs(&self) -> bool {
        self.order.action == Action::Run
    }

    pub(super) fn is_for(&self, other: &Self) -> bool {
        (self.saga, self.order.branch) == (other.saga, other.order.branch)
    }

    /// Describes the step or compensation that this order calls, for reports.
    pub(super) fn call(&self) -> String {
        let step = self.order.step.as_deref().map_or("", |step| &step.name);
        let what = if self.runs() {
            "step"
        } else {
            "the compensation of step"
        };
        format!("{what} {step:?} of transaction {}", self.saga)
    }
}

/// Retries an order until it succeeds.
pub(super) async fn attempts(participant: &Participant, due: &DueOrder) -> Result<Ended, Rule> {
    let ended = retry_until_done(|| participant.execute(&due.order)).await;
    ended.map_err(|reason| Rule::Finishes(format!("{}: {reason}", due.call())))
}

/// Checks that an order to run a step includes the results of its dependencies. Returns the step's
/// index in the plan.
pub(super) fn started(
    live: &RunningSaga,
    plan: &[StepPlan],
    due: &DueOrder,
) -> Result<usize, Rule> {
    let wrong = |what: String| Rule::Order(format!("{}: {what}", due.call()));
    let order = due.order.step.as_deref();
    let order = order.ok_or_else(|| wrong("the order names no step".to_owned()))?;
    let step = plan.iter().position(|step| step.name == order.name);
    let step = step.ok_or_else(|| wrong("the plan has no such step".to_owned()))?;
    let results = order.results.iter();
    let got: Vec<(&str, &[u8])> = results.map(|r| (&*r.step, &r.result[..])).collect();
    let returned = |name: &str| {
        let mut branches = live.branches.values();
        branches.find_map(|branch| match &branch.progress {
            Progress::Done(result) if *plan[branch.step].name == *name => Some(&result[..]),
            _ => None,
        })
    };
    let before = plan::before(plan, step).into_iter();
    let expected: Option<Vec<(&str, &[u8])>> =
        before.map(|name| Some((name, returned(name)?))).collect();
    match expected {
        Some(expected) if expected == got => Ok(step),
        _ => Err(wrong(
            "it does not receive the results of the steps before it".to_owned(),
        )),
    }
}

/// Describes the result of an order, for reports.
pub(super) fn describe(ended: &Ended) -> String {
    match ended {
        Ended::Ran(result) if result.is_empty() => "done".to_owned(),
        Ended::Ran(result) => format!("done, returned {}", String::from_utf8_lossy(result)),
        Ended::Refused(why) => format!("refused: {why}"),
        Ended::Compensated => "compensated".to_owned(),
    }
}
