//! Collects agents' reports about 3PC promises for the metrics.

/// 3PC promises that have received no notification within their timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Promises {
    pub(crate) waiting: u64,
    pub(crate) oldest_ms: u64,
    pub(crate) impossible: u64,
}

impl Promises {
    /// Merges two reports about the same resource. Its agents see the same promises, so counts are
    /// not added.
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
