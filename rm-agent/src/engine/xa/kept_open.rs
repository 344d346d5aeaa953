//! Holds branches whose local transaction and connection stay open until a phase-two order arrives.
//! This applies to a transaction's first branch, which may be its only one.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::Xid;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use crate::{clock, engine::phase_two::finish::BranchKey, limits};

/// The branches that a pool keeps open. `S` is the state stored for each.
#[derive(Debug)]
pub(crate) struct KeptOpen<S>(Arc<Shared<S>>);

#[derive(Debug)]
struct Shared<S> {
    slots: Mutex<Slots<S>>,
    /// Notified when a slot's reservation (a `Claim`) ends, so that waiting orders look for their
    /// branch again.
    settled: Notify,
}

#[derive(Debug)]
struct Slots<S> {
    /// The maximum number of open branches and reserved slots together.
    most: usize,
    claims: HashMap<Xid, usize>,
    claimed: usize,
    held: BTreeMap<BranchKey, (S, Instant)>,
    tended: bool,
}

/// A reserved slot for an open branch, held from before the branch is registered until it is stored
/// or has ended. An order for the same transaction waits for the reservation to end, because it may
/// arrive before the response to the registration has been read.
#[derive(Debug)]
pub(crate) struct Claim<S> {
    shared: Arc<Shared<S>>,
    xid: Xid,
}

impl<S> Default for KeptOpen<S> {
    fn default() -> Self {
        Self(Arc::new(Shared {
            slots: Mutex::new(Slots {
                most: 0,
                claims: HashMap::new(),
                claimed: 0,
                held: BTreeMap::new(),
                tended: false,
            }),
            settled: Notify::new(),
        }))
    }
}

impl<S> KeptOpen<S> {
    /// Sets the maximum number of open branches.
    pub(crate) fn allow(&self, most: usize) {
        self.0.slots.lock().most = most;
    }

    /// Sets the maximum number of open branches, lowered if the pool would have too few connections
    /// left for other work.
    pub(crate) fn allow_of(&self, connections: u32, most: usize) {
        self.allow(most.min(connections as usize * limits::XA_OPEN_PERCENT / 100));
    }

    /// Reserves a slot for a branch of this transaction, if one is free.
    pub(crate) fn claim(&self, xid: Xid) -> Option<Claim<S>> {
        let mut slots = self.0.slots.lock();
        if slots.held.len() + slots.claimed >= slots.most {
            return None;
        }
        Some(self.claim_in(&mut slots, xid))
    }

    fn claim_in(&self, slots: &mut Slots<S>, xid: Xid) -> Claim<S> {
        *slots.claims.entry(xid).or_default() += 1;
        slots.claimed += 1;
        Claim {
            shared: Arc::clone(&self.0),
            xid,
        }
    }

    /// Removes an open branch so that its order can end it. Waits briefly if the branch is still
    /// being registered, or is just being prepared without an order.
    pub(crate) async fn take(&self, key: BranchKey) -> Option<S> {
        let poll = async {
            loop {
                let mut settled = std::pin::pin!(self.0.settled.notified());
                settled.as_mut().enable();
                {
                    let mut slots = self.0.slots.lock();
                    if let Some((open, _)) = slots.held.remove(&key) {
                        return Some(open);
                    }
                    if !slots.claims.contains_key(&key.xid) {
                        return None;
                    }
                }
                settled.await;
            }
        };
        timeout(limits::XA_CLAIM_WAIT, poll).await.ok().flatten()
    }

    /// Removes the oldest branch if it has been open for at least `than`. The caller holds the
    /// returned reservation of its slot while it ends the branch.
    pub(crate) fn take_older(&self, than: Duration) -> Option<(S, Claim<S>)> {
        let now = clock::now();
        let mut slots = self.0.slots.lock();
        let oldest = slots.held.iter().min_by_key(|(_, (_, since))| *since);
        let oldest = oldest.filter(|(_, (_, since))| now.duration_since(*since) >= than);
        let key = oldest.map(|(key, _)| *key)?;
        let (open, _) = slots.held.remove(&key)?;
        let claim = self.claim_in(&mut slots, key.xid);
        Some((open, claim))
    }

    /// Returns whether the caller must start the background task that prepares long-open branches,
    /// which runs until [`rest`](Self::rest) returns true.
    pub(crate) fn claim_background_task(&self) -> bool {
        !std::mem::replace(&mut self.0.slots.lock().tended, true)
    }

    /// Returns whether the background task may stop, because no branch is open.
    pub(crate) fn rest(&self) -> bool {
        let mut slots = self.0.slots.lock();
        slots.tended = !slots.held.is_empty();
        !slots.tended
    }

    /// The number of open branches.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.slots.lock().held.len()
    }
}

impl<S> Claim<S> {
    /// Stores a registered branch that stays open.
    pub(crate) fn keep(self, key: BranchKey, open: S) {
        let since = clock::now();
        // Branch numbers are unique, so this replaces nothing. The slot's reservation ends only
        // after the branch is stored.
        self.shared.slots.lock().held.insert(key, (open, since));
    }
}

impl<S> Drop for Claim<S> {
    fn drop(&mut self) {
        let mut slots = self.shared.slots.lock();
        slots.claimed -= 1;
        if let Some(count) = slots.claims.get_mut(&self.xid) {
            *count -= 1;
            if *count == 0 {
                slots.claims.remove(&self.xid);
            }
        }
        drop(slots);
        self.shared.settled.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64, branch: u32) -> BranchKey {
        BranchKey {
            xid: Xid::from_u64(number).expect("not zero"),
            branch,
        }
    }

    #[tokio::test]
    async fn reserved_slots_and_open_branches_both_count_against_the_limit() {
        let kept = KeptOpen::<u8>::default();
        assert!(kept.claim(key(1, 1).xid).is_none(), "off unless allowed");
        kept.allow(2);
        let first = kept.claim(key(1, 1).xid).expect("room");
        let second = kept.claim(key(2, 1).xid).expect("room");
        assert!(kept.claim(key(3, 1).xid).is_none());
        drop(second);
        first.keep(key(1, 1), 7);
        assert_eq!(kept.len(), 1);
        let second = kept.claim(key(2, 1).xid).expect("room again");
        assert!(kept.claim(key(3, 1).xid).is_none());
        second.keep(key(2, 1), 8);
        assert_eq!(kept.take(key(1, 1)).await, Some(7));
        assert_eq!(kept.take(key(1, 1)).await, None);
        assert_eq!(kept.take(key(2, 2)).await, None, "another branch");
    }

    #[tokio::test]
    async fn order_waits_for_a_branch_that_is_still_registering() {
        let kept = Arc::new(KeptOpen::<u8>::default());
        kept.allow(2);
        let claim = kept.claim(key(1, 1).xid).expect("room");
        let order = tokio::spawn({
            let kept = Arc::clone(&kept);
            async move { kept.take(key(1, 1)).await }
        });
        tokio::task::yield_now().await;
        assert!(!order.is_finished());
        claim.keep(key(1, 1), 7);
        assert_eq!(order.await.expect("ran"), Some(7));
        // An order also waits for a branch whose registration is refused.
        let claim = kept.claim(key(1, 1).xid).expect("room");
        let order = tokio::spawn({
            let kept = Arc::clone(&kept);
            async move { kept.take(key(1, 1)).await }
        });
        tokio::task::yield_now().await;
        drop(claim);
        assert_eq!(order.await.expect("ran"), None);
    }

    #[tokio::test]
    async fn take_older_returns_the_oldest_open_branch_first() {
        let kept = KeptOpen::<u8>::default();
        kept.allow(2);
        assert!(kept.claim_background_task() && !kept.claim_background_task());
        for branch in [2, 1] {
            let claim = kept.claim(key(1, branch).xid).expect("room");
            claim.keep(key(1, branch), branch as u8);
        }
        assert!(kept.take_older(Duration::from_secs(60)).is_none());
        let (open, claim) = kept.take_older(Duration::ZERO).expect("there is one");
        assert_eq!(open, 2);
        assert!(!kept.rest());
        drop(claim);
        assert_eq!(
            kept.take_older(Duration::ZERO).map(|(open, _)| open),
            Some(1)
        );
        assert!(kept.rest() && kept.claim_background_task());
    }
}
