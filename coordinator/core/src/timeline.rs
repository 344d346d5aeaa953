//! A transaction's event times, for display, traces and metrics. No decision depends on them.

use alloc::{boxed::Box, string::String, vec::Vec};
use core::num::NonZeroU32;

use crate::{
    codec::{DecodeError, Reader, Writer},
    command::Problem,
    id::{RequestId, Resource},
    reply::Rejection,
    transaction::{Branch, RepairRecord},
};

/// The distributed-tracing span in which a transaction began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace id.
    pub trace: [u8; 16],
    /// The span id.
    pub span: u64,
}

impl TraceParent {
    pub(crate) fn put(w: &mut Writer, parent: &Self) {
        w.raw(&parent.trace);
        w.fixed(parent.span);
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            trace: r.array()?,
            span: r.fixed()?,
        })
    }
}

/// The time since a transaction began, saturating at 49 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct After(pub(crate) NonZeroU32);

impl After {
    pub(crate) fn new(ms: u64) -> Self {
        Self(NonZeroU32::MIN.saturating_add(u32::try_from(ms).unwrap_or(u32::MAX)))
    }

    /// Returns the time in milliseconds.
    #[must_use]
    pub fn ms(self) -> u64 {
        u64::from(self.0.get() - 1)
    }
}

/// A branch's event times. `None` means that the event has not happened, or that an older version
/// did not record it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BranchTimes {
    /// When the branch's registration started waiting for row locks.
    pub queued: Option<After>,
    /// When the branch was registered and granted its row locks.
    pub joined: Option<After>,
    /// When the branch reported the end of phase one.
    pub done: Option<After>,
    /// When the order for the branch's current attempt was sent.
    pub ordered: Option<After>,
    /// When the branch ended.
    pub over: Option<After>,
    /// The branch's most recent failed attempts.
    pub failed: Option<Box<FailedAttempts>>,
}

/// A branch's failed attempts, which are kept after a later one succeeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedAttempts {
    /// When each attempt ended, oldest first.
    pub at: Vec<After>,
    /// The latest failure's reason, truncated.
    pub reason: String,
}

/// A transaction event. It is reported while the entry is being applied, because a later command in
/// the same entry may change or forget the transaction.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Happening<'a> {
    /// The transaction was decided.
    Decided,
    /// A request stopped waiting for row locks.
    Waited {
        /// The request.
        request: RequestId,
        /// The resource that the rows belong to.
        resource: &'a Resource,
        /// The wait time, in milliseconds.
        ms: u64,
        /// The refusal, if the locks were not granted.
        refused: Option<&'a Rejection>,
    },
    /// A branch's latest attempt ended.
    Attempted {
        /// The branch.
        branch: &'a Branch,
        /// When the attempt's order was sent.
        ordered: After,
        /// The failure, if any.
        problem: Option<&'a Problem>,
    },
    /// A branch ended.
    Over(&'a Branch),
    /// An operator repaired a branch.
    Repaired(&'a RepairRecord),
}
