//! What agents tell of promises of 3PC, for metrics.

/// Promises of 3PC without news for longer than their time-out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Promises {
    pub(crate) waiting: u64,
    pub(crate) oldest_ms: u64,
    pub(crate) impossible: u64,
}

impl Promises {
    /// Agents of one resource look at the same.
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
