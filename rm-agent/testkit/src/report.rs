//! The results of a test run: a summary, or the rule that was violated.

use std::fmt;

/// The summary of a test run in which the handlers violated no rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Number of cases run.
    pub cases: u64,
    /// Number of transactions that committed.
    pub committed: u64,
    /// Number of transactions that rolled back.
    pub rolled_back: u64,
    /// Number of saga steps that were compensated.
    pub compensated: u64,
}

/// A rule that the kit checks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// The observed state is what the committed transactions alone would have produced.
    SameAsUndisturbed {
        /// The state that the committed transactions produce without faults.
        expected: String,
        /// The observed state.
        found: String,
    },
    /// Every confirm, cancel, step and compensation eventually succeeds.
    Finishes(String),
    /// Without faults, a saga runs to its last step, and each result reaches the steps that read
    /// it.
    Completes(String),
    /// A duplicate step or compensation has no second effect and gets the same response as the
    /// first.
    Repeated(Call),
    /// Compensating a step that never ran has no effect.
    NeverDone(Call),
    /// A step that arrives after its compensation has no effect.
    TooLate(Call),
    /// A compensated step leaves no effect by the time any earlier step is compensated.
    Compensated(Call),
    /// The coordinator compensates steps in exactly the reverse order of their starts, and passes
    /// each step the results of those before it. A violation is a bug in Accede.
    Order(String),
    /// The invariant that the test supplied holds.
    Invariant(String),
    /// The test itself works: its `reset` and `observe` succeed, and so does a try without faults.
    Test(String),
    /// The coordinator finishes every transaction that it has decided. A violation is a bug in
    /// Accede.
    Ends,
}

/// A call with an unexpected result.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call {
    /// A description of the call.
    pub call: String,
    /// The expected result.
    pub expected: String,
    /// The actual result.
    pub found: String,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            call,
            expected,
            found,
        } = self;
        write!(f, "{call}\n  expected: {expected}\n  found:    {found}")
    }
}

/// A rule violation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broken {
    /// The rule that was violated.
    pub rule: Rule,
    /// The seed that reproduces the case, or 0 if no case had run yet.
    pub seed: u64,
    /// The history of the case, with one line per transaction and event.
    pub story: Vec<String>,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.rule {
            Rule::SameAsUndisturbed { expected, found } => write!(
                f,
                "the data differs from what the committed transactions alone would have \
                 produced\n  expected: {expected}\n  found:    {found}"
            )?,
            Rule::Finishes(reason) => write!(f, "a branch was not finished: {reason}")?,
            Rule::Completes(reason) => {
                write!(
                    f,
                    "a saga did not complete even without injected faults: {reason}"
                )?;
            }
            Rule::Repeated(call) => write!(f, "a duplicate call is not idempotent: {call}")?,
            Rule::NeverDone(call) => write!(
                f,
                "the compensation of a step that did nothing has an effect: {call}"
            )?,
            Rule::TooLate(call) => {
                write!(f, "a step has an effect after its compensation: {call}")?;
            }
            Rule::Compensated(call) => write!(f, "a compensated step still has an effect: {call}")?,
            Rule::Order(reason) => {
                write!(f, "the coordinator violated the order of steps: {reason}")?
            }
            Rule::Invariant(reason) => write!(f, "the invariant does not hold: {reason}")?,
            Rule::Test(reason) => write!(f, "the test itself failed: {reason}")?,
            Rule::Ends => f.write_str("the coordinator did not end a transaction")?,
        }
        for line in &self.story {
            write!(f, "\n  {line}")?;
        }
        if self.seed > 0 {
            write!(
                f,
                "\nto reproduce: ACCEDE_TESTKIT_SEED={} ACCEDE_TESTKIT_CASES=1 cargo test …",
                self.seed
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for Broken {}
