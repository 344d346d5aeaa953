//! The requests of a transaction, remembered so that a retry gets the same reply.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use super::reserve_one;
use crate::{
    id::{BranchId, RequestId},
    reply::Rejection,
    row_lock::TicketId,
};

/// Up to this many requests, a linear scan is faster than an index and needs no memory.
const MAX_SCANNED: usize = 64;

/// A remembered branch registration or lock check, with its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    /// A digest of the request's content, used to recognize retries.
    pub(crate) content: u64,
    pub(crate) answer: Answer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Waiting(TicketId),
    Registered {
        branch: BranchId,
        /// The time limit for the local commit, as sent in the first reply, so that a retry gets an
        /// identical reply.
        give_up_ms: u32,
        keep_open: bool,
    },
    /// The request was to hold a branch, but this one was already held on its resource.
    HeldElsewhere(BranchId),
    LocksFree,
    Refused(Rejection),
    /// The request was withdrawn, possibly before it arrived, in which case its content is unknown.
    Withdrawn,
}

/// The requests that a transaction remembers in order to answer retries, in order of arrival.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    list: Vec<Request>,
    /// An index of the requests after the first [`MAX_SCANNED`]. Boxed, because few transactions
    /// have that many.
    later: Option<Box<Positions>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Positions(BTreeMap<RequestId, usize>);

impl Requests {
    pub(crate) fn push(&mut self, request: Request) {
        if self.list.len() >= MAX_SCANNED {
            let later = self.later.get_or_insert_default();
            later.0.entry(request.id).or_insert(self.list.len());
        }
        reserve_one(&mut self.list);
        self.list.push(request);
    }

    pub(super) fn by_id(&self, id: RequestId) -> Option<&Request> {
        self.list.get(self.position(id)?)
    }

    pub(super) fn by_id_mut(&mut self, id: RequestId) -> Option<&mut Request> {
        let position = self.position(id)?;
        self.list.get_mut(position)
    }

    fn position(&self, id: RequestId) -> Option<usize> {
        let mut first = self.list.iter().take(MAX_SCANNED);
        first
            .position(|request| request.id == id)
            .or_else(|| self.later.as_ref()?.0.get(&id).copied())
    }
}

impl core::ops::Deref for Requests {
    type Target = [Request];

    fn deref(&self) -> &[Request] {
        &self.list
    }
}

impl From<Vec<Request>> for Requests {
    fn from(list: Vec<Request>) -> Self {
        let mut requests = Self::default();
        requests.list.reserve_exact(list.len());
        list.into_iter().for_each(|request| requests.push(request));
        requests
    }
}
