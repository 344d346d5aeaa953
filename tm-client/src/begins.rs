//! Tracks the begin requests that were sent and may have to be resent.

use std::collections::VecDeque;

use accede_proto::{
    Xid,
    v1::{self, transaction_request::Body},
};

use crate::limits::MAX_UNLOGGED_BEGINS;

/// The begin requests that the coordinator has not confirmed as logged. They are in XID order,
/// which is also the order in which they are sent and resent.
#[derive(Debug, Default)]
pub(crate) struct Begins {
    unlogged: VecDeque<PendingBegin>,
}

/// A begin request, and the named lock under which it was made, if any.
type PendingBegin = (v1::Begin, Option<Xid>);

pub(crate) fn frame(begin: &v1::Begin, under: Option<Xid>) -> Body {
    match under.map(Xid::as_u64) {
        Some(lock) => Body::BeginUnderLock(v1::BeginUnderLock {
            begin: Some(begin.clone()),
            lock,
        }),
        None => Body::Begin(begin.clone()),
    }
}

impl Begins {
    pub(crate) fn is_full(&self) -> bool {
        self.unlogged.len() >= MAX_UNLOGGED_BEGINS
    }

    /// Stores a begin request. Its XID must be greater than all earlier XIDs of this worker.
    pub(crate) fn keep(&mut self, begin: v1::Begin, under: Option<Xid>) {
        self.unlogged.push_back((begin, under));
    }

    /// Removes the begin requests up to this XID, which the coordinator has logged.
    pub(crate) fn logged_through(&mut self, xid: u64) {
        while self
            .unlogged
            .front()
            .is_some_and(|(begin, _)| begin.xid <= xid)
        {
            self.unlogged.pop_front();
        }
    }

    /// Removes a begin request that the coordinator refused.
    pub(crate) fn refused(&mut self, xid: Xid) {
        let found = self
            .unlogged
            .binary_search_by_key(&xid.as_u64(), |(begin, _)| begin.xid);
        if let Ok(at) = found {
            self.unlogged.remove(at);
        }
    }

    /// Returns the begin requests to resend, in order.
    pub(crate) fn unlogged(&self) -> impl Iterator<Item = &PendingBegin> {
        self.unlogged.iter()
    }

    /// Removes and returns all begin requests, after the worker's lease has ended.
    pub(crate) fn take_all(&mut self) -> VecDeque<PendingBegin> {
        std::mem::take(&mut self.unlogged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(xids: &[u64]) -> Begins {
        let mut begins = Begins::default();
        for xid in xids {
            begins.keep(
                v1::Begin {
                    xid: *xid,
                    ..v1::Begin::default()
                },
                None,
            );
        }
        begins
    }

    fn left(begins: &Begins) -> Vec<u64> {
        begins.unlogged().map(|(begin, _)| begin.xid).collect()
    }

    #[test]
    fn logged_and_refused_begins_are_removed() {
        let mut begins = kept(&[3, 5, 8, 9]);
        begins.logged_through(4);
        assert_eq!(left(&begins), [5, 8, 9]);
        begins.refused(Xid::from_u64(8).expect("an id"));
        begins.refused(Xid::from_u64(7).expect("an id"));
        assert_eq!(left(&begins), [5, 9]);
        begins.logged_through(9);
        assert_eq!(left(&begins), [0_u64; 0]);
        begins.logged_through(u64::MAX);
    }

    #[test]
    fn queue_of_unconfirmed_begin_requests_reports_full_at_its_limit() {
        let all: Vec<u64> = (1..=MAX_UNLOGGED_BEGINS as u64).collect();
        let mut begins = kept(&all[1..]);
        assert!(!begins.is_full());
        begins.keep(
            v1::Begin {
                xid: u64::MAX >> 1,
                ..v1::Begin::default()
            },
            None,
        );
        assert!(begins.is_full());
        assert_eq!(begins.take_all().len(), MAX_UNLOGGED_BEGINS);
        assert!(!begins.is_full());
    }
}
