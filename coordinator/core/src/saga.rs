//! A saga's plan and progress.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use crate::{
    id::{BranchId, RequestId, Resource, Timestamp},
    payload::Payload,
};

/// One step of a saga plan, as the client submitted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepPlan {
    /// The step's name, which also identifies its result. Unique within a plan.
    pub name: Arc<str>,
    /// The action that agents serve, or the URL of a callback.
    pub resource: Resource,
    /// Whether `resource` is a URL that the leader calls itself, instead of an action that agents
    /// serve.
    pub callback: bool,
    /// The opaque input for the step and its compensation.
    pub input: Payload,
    /// The zero-based indexes of the steps that must be done first, sorted and unique. All are
    /// lower than this step's index, so a plan has no cycles.
    pub after: Vec<u16>,
    /// Milliseconds after which an attempt without a response counts as failed.
    pub attempt_timeout_ms: u32,
    /// How failed attempts are handled.
    pub on_trouble: OnTrouble,
}

/// The retry policy for failed attempts: backward or forward recovery. A step that refuses to run
/// ends the saga under either policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTrouble {
    /// Roll back the transaction after a number of failed attempts.
    Backward {
        /// The number of attempts; at least one.
        attempts: u32,
    },
    /// Retry until the transaction's deadline.
    Forward,
}

/// A transaction's saga plan. A step becomes a branch when it starts. That branch is logged before
/// its order is sent, and branches are numbered in start order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saga {
    /// The id of the request that submitted the plan, which its retries reuse.
    pub(crate) request: RequestId,
    /// A digest of the plan, used to recognize retries.
    pub(crate) content: u64,
    pub(crate) commit_when_done: bool,
    pub(crate) steps: Vec<Step>,
}

/// A step and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The step as submitted. Its input moves to the branch when the step starts.
    pub(crate) plan: StepPlan,
    pub(crate) branch: Option<BranchId>,
    pub(crate) result: Option<Payload>,
    /// When the attempt in flight times out.
    pub(crate) answer_by: Option<Timestamp>,
}

impl Saga {
    /// Returns the steps in plan order.
    #[must_use]
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Returns whether the saga commits automatically after its last step.
    #[must_use]
    pub fn commit_when_done(&self) -> bool {
        self.commit_when_done
    }

    /// Returns whether every step has a result.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.steps.iter().all(|step| step.result.is_some())
    }

    /// Returns whether the caller of `StartSaga` is still waiting for its reply.
    pub(crate) fn is_awaited(&self) -> bool {
        self.commit_when_done || !self.is_done()
    }

    /// Returns the step that corresponds to a branch.
    #[must_use]
    pub fn step_of(&self, branch: BranchId) -> Option<&Step> {
        self.steps.iter().find(|step| step.branch == Some(branch))
    }

    pub(crate) fn step_mut(&mut self, branch: BranchId) -> Option<&mut Step> {
        let mut steps = self.steps.iter_mut();
        steps.find(|step| step.branch == Some(branch))
    }

    /// Returns the index of the first unstarted step whose dependencies are done.
    pub(crate) fn next(&self) -> Option<usize> {
        self.steps.iter().position(|step| {
            let mut after = step.plan.after.iter();
            step.branch.is_none() && after.all(|at| self.steps[usize::from(*at)].result.is_some())
        })
    }

    pub(crate) fn unstarted(&self) -> usize {
        let steps = self.steps.iter();
        steps.filter(|step| step.branch.is_none()).count()
    }

    /// Returns the results of the steps that have completed so far, in plan order.
    pub(crate) fn results(&self) -> Vec<StepResult> {
        self.steps.iter().filter_map(Step::named_result).collect()
    }

    /// Returns the total size of the unstarted steps' inputs and of all results, in bytes.
    pub(crate) fn payload_bytes(&self) -> u64 {
        let bytes = |s: &Step| s.plan.input.len() + s.result.as_ref().map_or(0, |r| r.len());
        self.steps.iter().map(|step| bytes(step) as u64).sum()
    }

    /// Frees the inputs of the steps that will now never start, and returns their size in bytes.
    pub(crate) fn drop_unstarted(&mut self) -> u64 {
        let steps = self.steps.iter_mut();
        let inputs = steps
            .filter(|step| step.branch.is_none())
            .map(|step| core::mem::take(&mut step.plan.input));
        inputs.map(|input| input.len() as u64).sum()
    }

    /// Builds the saga-specific part of the order for a step's branch.
    pub(crate) fn order(&self, branch: BranchId) -> Option<Box<StepOrder>> {
        let at = (self.steps.iter()).position(|step| step.branch == Some(branch))?;
        // Mark the step's direct and indirect dependencies. One backward pass is enough, because
        // steps depend only on earlier steps.
        let mut before = alloc::vec![false; self.steps.len()];
        before[at] = true;
        for position in (0..=at).rev() {
            if before[position] {
                let after = &self.steps[position].plan.after;
                after.iter().for_each(|at| before[usize::from(*at)] = true);
            }
        }
        let earlier = self.steps[..at].iter().zip(&before);
        let results = earlier.filter(|(_, before)| **before);
        let step = &self.steps[at];
        Some(Box::new(StepOrder {
            name: Arc::clone(&step.plan.name),
            callback: step.plan.callback,
            attempt_timeout_ms: step.plan.attempt_timeout_ms,
            results: results
                .filter_map(|(step, _)| step.named_result())
                .collect(),
            result: step.result.clone(),
        }))
    }
}

impl Step {
    /// Returns the step's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// Returns the zero-based indexes of the steps that must be done first.
    #[must_use]
    pub fn after(&self) -> &[u16] {
        &self.plan.after
    }

    /// The action that agents serve, or the URL of a callback.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        &self.plan.resource
    }

    /// Returns the step's branch, once it has started.
    #[must_use]
    pub fn branch(&self) -> Option<BranchId> {
        self.branch
    }

    /// Returns the step's result, once it is done.
    #[must_use]
    pub fn result(&self) -> Option<&[u8]> {
        self.result.as_deref()
    }

    fn named_result(&self) -> Option<StepResult> {
        let result = self.result.clone()?;
        let step = Arc::clone(&self.plan.name);
        Some(StepResult { step, result })
    }
}

/// What a step returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepResult {
    /// The step's name.
    pub step: Arc<str>,
    /// The opaque result.
    pub result: Payload,
}

/// The additional fields in an order for a saga step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOrder {
    /// The step's name.
    pub name: Arc<str>,
    /// Whether the order's resource is a URL that the leader calls itself, instead of an action
    /// that agents serve.
    pub callback: bool,
    /// Milliseconds that an attempt may take.
    pub attempt_timeout_ms: u32,
    /// The results of the step's direct and indirect dependencies, in plan order.
    pub results: Vec<StepResult>,
    /// For a compensation: the step's own result, if known.
    pub result: Option<Payload>,
}

/// The outcome of an attempt to run a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepOver {
    /// The step is done.
    Done,
    /// The attempt failed and may be retried.
    Failed,
    /// The participant, or its database, could not be reached.
    Unavailable,
    /// No response arrived in time.
    TimedOut,
    /// The step failed permanently.
    Refused,
}

impl StepOver {
    /// Every outcome.
    pub const ALL: [Self; 5] = [
        Self::Done,
        Self::Failed,
        Self::Unavailable,
        Self::TimedOut,
        Self::Refused,
    ];

    /// Returns the outcome's name, as shown to operators and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Unavailable => "unavailable",
            Self::TimedOut => "timed out",
            Self::Refused => "refused",
        }
    }
}
