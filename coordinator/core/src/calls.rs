//! Lets a call between services run once, without logging it (rule 18).
//!
//! A leader keeps the calls in memory. It serves only transactions of which no other leader can have
//! served a call, so it needs neither its predecessor's memory nor a quorum:
//!
//! | The begin | Calls |
//! |---|---|
//! | was logged before this leader took office | roll the transaction back |
//! | may have been sent to another leader first | roll the transaction back |
//! | has reached this leader first, and the client promises to tell the next one | are served at once |
//! | is any other | are served once this leader has logged it |

use alloc::collections::BTreeMap;
use core::ops::Bound::{Excluded, Unbounded};

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    id::{Timestamp, WorkerId, Xid},
    limits::{MAX_CALLS, MAX_CALLS_IN_ALL},
    reply::Whereabouts,
    state::State,
};

/// How long the calls of a transaction whose begin is never logged are kept.
const UNLOGGED_KEPT_MS: u64 = 3_600_000;

/// One delivery of a call to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallAttempt {
    /// The caller's transaction.
    pub xid: Xid,
    /// The same in each attempt of the call.
    pub call: u64,
    /// Different in each.
    pub attempt: u64,
}

/// The answer to an attempt that wants to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It may run.
    Granted,
    /// Another attempt has the call. Ask again if that releases it soon, or else roll back.
    Taken,
    /// The begin has not arrived. Ask again soon, or else refuse.
    NotBegun,
    /// The transaction is decided. Refuse.
    Ended,
    /// Another leader may have granted the call. Roll back; a new transaction can succeed.
    Inherited,
    /// There is no room to remember the call. Roll back.
    TooMany,
}

/// What one leader remembers. It must begin empty with each term of office.
#[derive(Debug, Default)]
pub struct Calls {
    /// The attempt that has each call.
    attempts: BTreeMap<(Xid, u64), u64>,
    transactions: BTreeMap<Xid, Calling>,
    workers: BTreeMap<WorkerId, Begins>,
    /// The transaction that was last checked for its decision.
    swept: Option<Xid>,
}

#[derive(Debug)]
struct Calling {
    calls: usize,
    since: Timestamp,
}

/// A worker's begins, which arrive in the order of their XIDs.
#[derive(Debug)]
struct Begins {
    /// Later XIDs were sent to no earlier leader.
    sent_before: u64,
    received: u64,
}

impl Calls {
    /// Notes a session whose client tells each leader up to which XID it has sent begins before.
    pub fn note_session(&mut self, worker: WorkerId, sent_before: u64) {
        #[cfg(feature = "planted-bugs")]
        let sent_before = sent_before * u64::from(!planted::is(Bug::ResentBeginIsNew));
        // What the client has sent since its first session has gone to this leader.
        self.workers.entry(worker).or_insert(Begins {
            sent_before,
            received: 0,
        });
    }

    /// Notes a begin from such a session, or from this leader's own worker, which has sent nothing before.
    pub fn note_begin(&mut self, xid: Xid) {
        if let Some(begins) = self.workers.get_mut(&xid.worker()) {
            begins.received = begins.received.max(xid.get());
        }
    }

    /// Admits a call's first attempt, and refuses the others.
    pub fn start(&mut self, state: &State, asking: CallAttempt) -> Admission {
        // Two checks for each transaction that may be added keep the decided ones from piling up.
        self.sweep(state);
        self.sweep(state);
        if let Some(obstacle) = self.obstacle(state, asking.xid) {
            return obstacle;
        }
        match self.attempts.get(&(asking.xid, asking.call)) {
            Some(attempt) if *attempt == asking.attempt => return Admission::Granted,
            Some(_) => return Admission::Taken,
            None if self.attempts.len() >= MAX_CALLS_IN_ALL => return Admission::TooMany,
            None => {}
        }
        let calling = self.transactions.entry(asking.xid).or_insert(Calling {
            calls: 0,
            since: state.now(),
        });
        if calling.calls >= MAX_CALLS {
            return Admission::TooMany;
        }
        calling.calls += 1;
        self.attempts
            .insert((asking.xid, asking.call), asking.attempt);
        Admission::Granted
    }

    /// Frees a call whose attempt has ended without an effect. Returns whether that had the call.
    pub fn release(&mut self, ended: CallAttempt) -> bool {
        let key = (ended.xid, ended.call);
        let has_call = self.attempts.get(&key) == Some(&ended.attempt);
        #[cfg(feature = "planted-bugs")]
        let has_call =
            has_call || planted::is(Bug::AnyAttemptReleases) && self.attempts.contains_key(&key);
        if let Some(calling) = self.transactions.get_mut(&ended.xid).filter(|_| has_call) {
            calling.calls -= 1;
            self.attempts.remove(&key);
        }
        has_call
    }

    fn obstacle(&self, state: &State, xid: Xid) -> Option<Admission> {
        let begins = self.workers.get(&xid.worker());
        let is_inherited = begins.map(|begins| xid.get() <= begins.sent_before);
        let is_inherited = match state.transaction(xid) {
            Some(known) if known.decision().is_some() => return Some(Admission::Ended),
            Some(known) => is_inherited.unwrap_or_else(|| state.predates_leader(known)),
            None if state.whereabouts(xid) == Whereabouts::Forgotten => {
                return Some(Admission::Ended);
            }
            None if begins.is_some_and(|begins| xid.get() <= begins.received) => {
                is_inherited == Some(true)
            }
            None => return Some(Admission::NotBegun),
        };
        #[cfg(feature = "planted-bugs")]
        let is_inherited = is_inherited && !planted::is(Bug::NewLeaderGrantsCalls);
        is_inherited.then_some(Admission::Inherited)
    }

    /// Forgets the calls of the next transaction, if that no longer needs them.
    fn sweep(&mut self, state: &State) {
        let after = self.swept.map_or(Unbounded, Excluded);
        let next = self.transactions.range((after, Unbounded)).next();
        let Some((&xid, calling)) = next.or_else(|| self.transactions.first_key_value()) else {
            return;
        };
        self.swept = Some(xid);
        let is_needed = match state.transaction(xid) {
            Some(known) => known.decision().is_none(),
            None => {
                state.whereabouts(xid) == Whereabouts::NotBegun
                    && state.now() < calling.since.plus(UNLOGGED_KEPT_MS)
            }
        };
        if !is_needed {
            self.transactions.remove(&xid);
            while let Some((&key, _)) = self.attempts.range((xid, 0)..=(xid, u64::MAX)).next() {
                self.attempts.remove(&key);
            }
        }
    }
}
