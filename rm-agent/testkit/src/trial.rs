//! The configuration that test runs of all kinds of handlers share.

use std::{fmt, future::Future, ops::Range, sync::Arc};

use futures_util::future::BoxFuture;

use crate::{coordinator::Coordinator, report::Rule};

/// Any error from the test's own code.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The default number of cases.
const CASES: u64 = 200;
/// The default first seed.
const SEED: u64 = 1;

type Reset = Box<dyn Fn() -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;
type Observe = Box<dyn Fn() -> BoxFuture<'static, Result<String, BoxError>> + Send + Sync>;
type Invariant = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// A test run of handlers: [`Calls`](crate::Calls) or [`Steps`](crate::Steps).
pub struct Trial<S> {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) subject: S,
    reset: Option<Reset>,
    observe: Option<Observe>,
    invariant: Option<Invariant>,
    seed: u64,
    cases: u64,
}

impl<S: fmt::Debug> fmt::Debug for Trial<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trial")
            .field("subject", &self.subject)
            .field("seed", &self.seed)
            .field("cases", &self.cases)
            .finish_non_exhaustive()
    }
}

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

impl<S> Trial<S> {
    pub(crate) fn new(coordinator: Arc<Coordinator>, subject: S) -> Self {
        Self {
            coordinator,
            subject,
            reset: None,
            observe: None,
            invariant: None,
            seed: from_env("ACCEDE_TESTKIT_SEED").unwrap_or(SEED).max(1),
            cases: from_env("ACCEDE_TESTKIT_CASES").unwrap_or(CASES),
        }
    }

    /// Sets the function that resets the handlers' data before each case.
    #[must_use]
    pub fn reset<F>(mut self, reset: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.reset = Some(Box::new(move || Box::pin(reset())));
        self
    }

    /// Sets the function that captures the handlers' data in a comparable form: all relevant rows,
    /// sorted, without timestamps or generated IDs.
    #[must_use]
    pub fn observe<F>(mut self, observe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, BoxError>> + Send + 'static,
    {
        self.observe = Some(Box::new(move || Box::pin(observe())));
        self
    }

    /// Sets an invariant that the observed state must satisfy after each case and after fault-free
    /// transactions. The kit sees what handlers do, but not whether that is what they should do.
    /// Return `Err` with a description of the violation.
    #[must_use]
    pub fn invariant(
        mut self,
        invariant: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.invariant = Some(Box::new(invariant));
        self
    }

    /// Sets the number of cases, 200 by default. `ACCEDE_TESTKIT_CASES` takes precedence.
    #[must_use]
    pub fn cases(mut self, cases: u64) -> Self {
        self.cases = from_env("ACCEDE_TESTKIT_CASES").unwrap_or(cases);
        self
    }

    pub(crate) fn seeds(&self) -> Range<u64> {
        self.seed..self.seed.saturating_add(self.cases)
    }

    /// Resets the handlers' data to the state in which each case begins.
    pub(crate) async fn reset_data(&self) -> Result<(), Rule> {
        let Some(reset) = &self.reset else {
            return Ok(());
        };
        let failed = |error| Rule::Test(format!("reset: {error}"));
        reset().await.map_err(failed)
    }

    /// Returns the current state of the handlers' data.
    pub(crate) async fn observe_state(&self) -> Result<String, Rule> {
        let Some(observe) = &self.observe else {
            let reason = "nothing is observed: give the trial an `observe`".to_owned();
            return Err(Rule::Test(reason));
        };
        let failed = |error| Rule::Test(format!("observe: {error}"));
        observe().await.map_err(failed)
    }

    /// Returns the current state and checks the invariant. No transaction may be in progress.
    pub(crate) async fn observe_final_state(&self) -> Result<String, Rule> {
        let seen = self.observe_state().await?;
        if let Some(invariant) = &self.invariant {
            invariant(&seen).map_err(Rule::Invariant)?;
        }
        Ok(seen)
    }
}
