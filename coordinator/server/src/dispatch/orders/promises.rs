//! Collects, for the metrics, agents' reports about 3PC promises: branches that voted yes and are
//! waiting for the decision.

/// Counts of the 3PC branches that voted yes and have not been told the decision within their
/// timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Promises {
    pub(crate) waiting: u64,
    pub(crate) oldest_ms: u64,
    pub(crate) impossible: u64,
}

impl Promises {
    /// Merges two agents' reports about the same resource. They see the same waiting 3PC branches,
    /// so this takes the maximum of each count instead of the sum.
    pub(super) fn seen_by_both(self, other: Self) -> Self {
        Self {
            waiting: self.waiting.max(other.waiting),
            oldest_ms: self.oldest_ms.max(other.oldest_ms),
            impossible: self.impossible.max(other.impossible),
        }
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self {
            waiting: self.waiting + other.waiting,
            oldest_ms: self.oldest_ms.max(other.oldest_ms),
            impossible: self.impossible + other.impossible,
        }
    }
}
