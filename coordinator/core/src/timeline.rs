//! When things happened to a transaction: for people, traces and metrics. No rule depends on any of it.

use alloc::{boxed::Box, string::String, vec::Vec};
use core::num::NonZeroU32;

use crate::{
    codec::{DecodeError, Reader, Writer},
    command::Problem,
    id::{RequestId, Resource},
    reply::Rejection,
    transaction::{Branch, RepairRecord},
};

/// The span that a transaction was begun in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The id of its trace.
    pub trace: [u8; 16],
    /// Its own id.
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

/// A time since the begin of a transaction. It stops counting after 49 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct After(pub(crate) NonZeroU32);

impl After {
    pub(crate) fn new(ms: u64) -> Self {
        Self(NonZeroU32::MIN.saturating_add(u32::try_from(ms).unwrap_or(u32::MAX)))
    }

    /// In milliseconds.
    #[must_use]
    pub fn ms(self) -> u64 {
        u64::from(self.0.get() - 1)
    }
}

/// The times of a branch. `None`: it has not happened, or an older version did not record it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BranchTimes {
    /// It began to wait for row locks.
    pub queued: Option<After>,
    /// It became a branch, with its row locks.
    pub joined: Option<After>,
    /// It reported its phase one.
    pub done: Option<After>,
    /// The attempt that is under way was ordered.
    pub ordered: Option<After>,
    /// Nothing was owed to it any more.
    pub over: Option<After>,
    /// Its last failed attempts.
    pub failed: Option<Box<FailedAttempts>>,
}

/// Attempts that did not work. They stay known after one has worked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedAttempts {
    /// When they ended, the oldest first.
    pub at: Vec<After>,
    /// The beginning of what the newest one said.
    pub reason: String,
}

/// What has just happened to a transaction. It is told while the entry is applied, because a later
/// command of the same entry may change or forget the transaction.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Happening<'a> {
    /// It was decided.
    Decided,
    /// A request has left the queues of rows.
    Waited {
        /// Which.
        request: RequestId,
        /// Where the rows are.
        resource: &'a Resource,
        /// For how many milliseconds.
        ms: u64,
        /// Why it did not get them.
        refused: Option<&'a Rejection>,
    },
    /// The newest attempt of a branch has ended.
    Attempted {
        /// Whose.
        branch: &'a Branch,
        /// When it was ordered.
        ordered: After,
        /// Why it did not work.
        problem: Option<&'a Problem>,
    },
    /// Nothing is owed to a branch any more.
    Over(&'a Branch),
    /// An operator has repaired a branch.
    Repaired(&'a RepairRecord),
}
