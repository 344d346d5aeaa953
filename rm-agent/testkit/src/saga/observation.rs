//! The state of the test's data, as observed after a step or a compensation was called.

use crate::report::{Call, Rule};

/// The kind of call after which the test's data was observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A step completed or was refused.
    Effect,
    /// A step was compensated.
    Compensated,
    /// A step that had no effect was compensated.
    NeverDone,
    /// The call was a duplicate.
    Repeated,
    /// A step arrived after its compensation.
    TooLate,
    /// The case has ended.
    End,
}

/// The state observed while no call was in flight.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    pub(super) kind: Kind,
    pub(super) call: String,
    /// The completed, uncompensated steps, each as its saga's number and its index in the plan.
    pub(super) done: Vec<(u64, usize)>,
    pub(super) seen: String,
}

impl Kind {
    /// Whether this kind of call must leave the state unchanged.
    pub(super) const fn is_idle(self) -> bool {
        matches!(self, Self::NeverDone | Self::Repeated | Self::TooLate)
    }

    /// Returns the rule that is violated if the state after such a call is not as expected.
    pub(super) fn rule(self, call: String, expected: String, found: String) -> Rule {
        let of_call = |call, expected, found| Call {
            call,
            expected,
            found,
        };
        match self {
            Self::Effect | Self::End => Rule::SameAsUndisturbed { expected, found },
            Self::Compensated => Rule::Compensated(of_call(call, expected, found)),
            Self::NeverDone => Rule::NeverDone(of_call(call, expected, found)),
            Self::Repeated => Rule::Repeated(of_call(call, expected, found)),
            Self::TooLate => Rule::TooLate(of_call(call, expected, found)),
        }
    }
}
