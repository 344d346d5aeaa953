//! Deliberate bugs that verify that the simulator detects them.
//!
//! They are compiled only with the `planted-bugs` feature, which the daemon never enables, and stay
//! inactive until one is selected.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// A bug that can be switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// Entries are acknowledged after the write but before the fsync.
    AcknowledgedBeforeForced = 1,
    /// The directory is not fsynced after a segment is created.
    SegmentNameNotForced,
    /// Stale records in a recycled segment are treated as valid.
    OldRecordsCount,
    /// A cluster member applies its whole log at startup, as a single node does.
    UndecidedEntriesApplied,
    /// A leader serves reads without confirming its quorum.
    ReadsWithoutMajority,
    /// The first member bootstraps a cluster although others are unreachable.
    FoundsWithoutAsking,
}

impl Bug {
    /// The bugs that a single node can trigger.
    pub const ALL: [Self; 3] = [
        Self::AcknowledgedBeforeForced,
        Self::SegmentNameNotForced,
        Self::OldRecordsCount,
    ];

    /// The bugs that only a cluster can trigger.
    pub const OF_CLUSTERS: [Self; 3] = [
        Self::UndecidedEntriesApplied,
        Self::ReadsWithoutMajority,
        Self::FoundsWithoutAsking,
    ];

    /// Returns the bug's display name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AcknowledgedBeforeForced => "acknowledged-before-forced",
            Self::SegmentNameNotForced => "segment-name-not-forced",
            Self::OldRecordsCount => "old-records-count",
            Self::UndecidedEntriesApplied => "undecided-entries-applied",
            Self::ReadsWithoutMajority => "reads-without-majority",
            Self::FoundsWithoutAsking => "founds-without-asking",
        }
    }
}

static PLANTED: AtomicU8 = AtomicU8::new(0);

/// Enables one bug for the whole process and disables the previous one.
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u8), Relaxed);
}

/// Returns whether `bug` is enabled.
pub(crate) fn is(bug: Bug) -> bool {
    PLANTED.load(Relaxed) == bug as u8
}
