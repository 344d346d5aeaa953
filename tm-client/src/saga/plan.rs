//! Builds and validates the plan of a saga.

use std::time::Duration;

use accede_proto::v1::{Empty, SagaStepPlan, saga_step_plan};
use serde::Serialize;

use crate::{Error, Options, limits};

/// One step of a saga: an action that agents serve, or a URL that the coordinator calls.
///
/// Unless you call [`after`](Self::after), a step waits for the previous step in the plan.
#[derive(Clone, Debug)]
#[must_use]
pub struct Step {
    name: String,
    participant: saga_step_plan::Participant,
    input: Vec<u8>,
    after: Option<Vec<String>>,
    attempt_timeout: Duration,
    on_trouble: saga_step_plan::OnTrouble,
}

impl Step {
    /// Creates a step that any agent serving `action` can run, for example `flight.book`. `name`
    /// identifies the step's result and must be unique within the saga.
    pub fn new(name: impl Into<String>, action: impl Into<String>) -> Self {
        let action = saga_step_plan::Participant::Action(action.into());
        Self::of(name.into(), action)
    }

    /// Creates a step that the coordinator runs by calling `url`, so the service can be written in
    /// any language.
    ///
    /// `https://…` receives JSON, and `grpcs://host:port` is called as `accede.v1.SagaStep`.
    /// Without TLS, use `http` and `grpc`. The URL must match a prefix in the coordinator's
    /// `saga_callbacks` setting.
    pub fn callback(name: impl Into<String>, url: impl Into<String>) -> Self {
        let url = saga_step_plan::Participant::Callback(url.into());
        Self::of(name.into(), url)
    }

    fn of(name: String, participant: saga_step_plan::Participant) -> Self {
        Self {
            name,
            participant,
            input: Vec::new(),
            after: None,
            attempt_timeout: limits::DEFAULT_ATTEMPT_TIMEOUT,
            on_trouble: saga_step_plan::OnTrouble::BackwardAttempts(limits::DEFAULT_ATTEMPTS),
        }
    }

    /// Sets the JSON input of the step and its compensation. Defaults to `null`.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] if the input cannot be serialized as JSON or is too large.
    pub fn input<T: Serialize + ?Sized>(mut self, input: &T) -> Result<Self, Error> {
        let wrong = |problem: String| Error::InvalidOption {
            option: "a step's input",
            problem,
        };
        let input = serde_json::to_vec(input)
            .map_err(|error| wrong(format!("cannot be serialized as JSON: {error}")))?;
        let (found, limit) = (input.len(), limits::MAX_STEP_INPUT_BYTES);
        if found > limit {
            return Err(wrong(format!(
                "has {found} bytes, at most {limit} are allowed"
            )));
        }
        self.input = input;
        Ok(self)
    }

    /// Makes this step wait for the step `earlier`, which must precede it in the plan. You can call
    /// this several times. The first call removes the implicit dependency on the previous step.
    pub fn after(mut self, earlier: impl Into<String>) -> Self {
        self.after.get_or_insert_default().push(earlier.into());
        self
    }

    /// Starts this step immediately, without waiting for earlier steps.
    pub fn at_once(mut self) -> Self {
        self.after = Some(Vec::new());
        self
    }

    /// Rolls the transaction back after this many failed attempts. The default is three.
    pub fn retry_backward(mut self, attempts: u32) -> Self {
        self.on_trouble = saga_step_plan::OnTrouble::BackwardAttempts(attempts);
        self
    }

    /// Retries the step until the transaction times out. A step that reports a permanent failure
    /// still causes a rollback.
    pub fn retry_forward(mut self) -> Self {
        self.on_trouble = saga_step_plan::OnTrouble::Forward(Empty {});
        self
    }

    /// Sets how long an attempt may take before it counts as failed. The default is 10 seconds. If
    /// the participant succeeds after the timeout, that success still counts.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }
}

/// A saga plan: an ordered list of steps. It can be run many times, each time in its own
/// transaction.
#[derive(Clone, Debug)]
pub struct Saga {
    pub(super) options: Options,
    pub(super) steps: Vec<SagaStepPlan>,
}

/// Collects the steps of a [`Saga`].
#[derive(Clone, Debug)]
#[must_use]
pub struct SagaBuilder {
    options: Options,
    steps: Vec<Step>,
}

impl Saga {
    /// Returns a builder for a saga. `name` is also the name of its transaction.
    pub fn builder(name: impl Into<std::borrow::Cow<'static, str>>) -> SagaBuilder {
        SagaBuilder {
            options: Options::new(name),
            steps: Vec::new(),
        }
    }

    /// Returns the steps as they are sent to the coordinator. Used by `accede-testkit`.
    #[doc(hidden)]
    #[must_use]
    pub fn plan(&self) -> &[SagaStepPlan] {
        &self.steps
    }
}

impl SagaBuilder {
    /// Sets how long the whole saga may take before it rolls back. Defaults to
    /// [`limits::DEFAULT_TIMEOUT`]. Applies only to [`Saga::run`].
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options = self.options.timeout(timeout);
        self
    }

    /// Adds a step.
    pub fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    /// Validates the plan and returns the saga.
    ///
    /// # Errors
    /// [`Error::InvalidOption`], which names the step and the problem.
    pub fn build(self) -> Result<Saga, Error> {
        let count = self.steps.len();
        if count == 0 || count > limits::MAX_STEPS {
            let most = limits::MAX_STEPS;
            return Err(wrong(format!("has {count} steps, 1 to {most} are allowed")));
        }
        let names: Vec<String> = self.steps.iter().map(|step| step.name.clone()).collect();
        let steps = self.steps.into_iter().enumerate();
        let steps = steps.map(|(at, step)| planned(step, &names[..at]));
        Ok(Saga {
            options: self.options,
            steps: steps.collect::<Result<_, _>>()?,
        })
    }
}

fn planned(step: Step, earlier: &[String]) -> Result<SagaStepPlan, Error> {
    let name = &step.name;
    if name.is_empty() || name.len() > limits::MAX_NAME_BYTES {
        let (found, most) = (name.len(), limits::MAX_NAME_BYTES);
        return Err(wrong(format!(
            "has a step whose name has {found} bytes, 1 to {most} are allowed"
        )));
    }
    if earlier.contains(name) {
        return Err(wrong(format!("has two steps named {name:?}")));
    }
    if step.on_trouble == saga_step_plan::OnTrouble::BackwardAttempts(0) {
        return Err(wrong(format!("allows no attempts for step {name:?}")));
    }
    let timeout = step.attempt_timeout.as_millis();
    if timeout == 0 || timeout > limits::MAX_TIMEOUT.as_millis() {
        return Err(wrong(format!(
            "sets the attempt timeout of step {name:?} to {timeout} ms, 1 ms to {:?} are allowed",
            limits::MAX_TIMEOUT
        )));
    }
    let place = |wanted: &String| {
        let found = earlier.iter().position(|name| name == wanted);
        found.ok_or_else(|| wrong(format!("has no step {wanted:?} before step {name:?}")))
    };
    let mut after: Vec<u32> = match &step.after {
        Some(names) => {
            let places = names.iter().map(|name| Ok(place(name)? as u32));
            places.collect::<Result<_, Error>>()?
        }
        None => earlier
            .len()
            .checked_sub(1)
            .map(|at| at as u32)
            .into_iter()
            .collect(),
    };
    after.sort_unstable();
    after.dedup();
    Ok(SagaStepPlan {
        name: step.name,
        participant: Some(step.participant),
        input: step.input.into(),
        after,
        attempt_timeout_ms: timeout as u32,
        on_trouble: Some(step.on_trouble),
    })
}

fn wrong(problem: String) -> Error {
    Error::InvalidOption {
        option: "the saga",
        problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(name: &str) -> Step {
        Step::new(name, "ship")
    }

    fn after(saga: &Saga) -> Vec<Vec<u32>> {
        saga.steps.iter().map(|step| step.after.clone()).collect()
    }

    fn refused(builder: SagaBuilder) -> String {
        builder.build().expect_err("refused").to_string()
    }

    #[test]
    fn step_depends_on_the_previous_step_by_default() {
        let saga = Saga::builder("trip")
            .step(step("a"))
            .step(step("b"))
            .step(step("c").at_once())
            .step(step("d").after("c").after("a").after("c"))
            .build()
            .expect("a valid plan");
        assert_eq!(after(&saga), [vec![], vec![0], vec![], vec![0, 2]]);
    }

    #[test]
    fn invalid_plan_is_refused_with_a_reason() {
        let saga = || Saga::builder("trip").step(step("a"));
        assert!(refused(Saga::builder("trip")).contains("has 0 steps, 1 to 64"));
        assert!(refused(saga().step(step("a"))).contains("two steps named \"a\""));
        assert!(refused(saga().step(step(""))).contains("0 bytes"));
        assert!(refused(saga().step(step("b").after("c"))).contains("no step \"c\" before"));
        assert!(refused(saga().step(step("b").retry_backward(0))).contains("no attempt"));
        let none = step("b").attempt_timeout(Duration::ZERO);
        assert!(refused(saga().step(none)).contains("0 ms"));
        let large = "x".repeat(limits::MAX_STEP_INPUT_BYTES);
        let error = step("b").input(&large).expect_err("too large").to_string();
        assert!(error.contains("65538 bytes"), "{error}");
    }
}
