//! An in-process mock coordinator that grants or refuses requests as scripted, and records them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    time::Duration,
};

use accede_proto::Xid;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use crate::{LockKey, RefusalCode, Refused, Registered, Registrar, Registration, RowCheck};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Registered(Xid, u32, usize),
    Checked(Xid, usize),
    /// A lock check by a local transaction outside a global one.
    CheckedOutside(usize),
    /// A lock check with a wait limit of zero.
    CheckedAtOnce(Xid, usize),
    Done(Xid, u32),
    Withdrawn(Xid, u32),
    Doomed(Xid, u32),
    /// The branch ended without a phase-one report, because the response to its order already
    /// tells the coordinator the outcome.
    Over(Xid, u32),
    Dropped(Xid),
    /// A lock check outside a global transaction was canceled.
    DroppedOutside,
    Blocked(Xid),
}

/// The mock coordinator's scripted response to an upcoming request. Requests are granted when none
/// is queued.
#[derive(Clone, Debug)]
pub(crate) enum ScriptedResponse {
    Refuse(RefusalCode),
    GiveUp(Duration),
    Never,
}

#[derive(Default)]
pub(crate) struct TestRegistrar {
    events: Mutex<Vec<Event>>,
    answers: Mutex<VecDeque<ScriptedResponse>>,
    branches: Mutex<HashMap<Xid, u32>>,
    /// The transaction and branches that hold each lock exclusively.
    locks: Mutex<HashMap<LockKey, (Xid, BTreeSet<u32>)>>,
    /// The branches that hold each lock in shared mode.
    shared: Mutex<HashMap<LockKey, BTreeSet<(Xid, u32)>>>,
    decided: Mutex<BTreeSet<Xid>>,
    /// The latest registration. This mock does not enforce its escrow locks.
    last: Mutex<Option<Registration>>,
    last_check: Mutex<Option<RowCheck>>,
    payloads: Mutex<HashMap<(Xid, u32), Bytes>>,
    /// Whether registrations wait for row locks that other transactions hold.
    pub(crate) waits: Mutex<bool>,
    /// The waiting registrations, each with the lock holder. Dropping a sender refuses its
    /// registration.
    queue: Mutex<Vec<(Xid, oneshot::Sender<()>)>>,
    /// Whether the mock coordinator lets a transaction's first XA branch be kept open.
    pub(crate) keeps_open: Mutex<bool>,
    pub(crate) waiting: Notify,
    /// The latest report of what an undo waits for.
    pub(crate) undo_wait: watch::Sender<String>,
}

impl TestRegistrar {
    pub(crate) fn answer(&self, answer: ScriptedResponse) {
        self.answers.lock().push_back(answer);
    }

    /// The requests recorded so far, without `Blocked`, because on a busy machine any statement may
    /// be slow enough to be reported as blocked.
    pub(crate) fn events(&self) -> Vec<Event> {
        let mut events = self.events.lock().clone();
        events.retain(|event| !matches!(event, Event::Blocked(_)));
        events
    }

    /// Like `events`, but also clears the list.
    pub(crate) fn take_events(&self) -> Vec<Event> {
        let mut events = self.take_all_events();
        events.retain(|event| !matches!(event, Event::Blocked(_)));
        events
    }

    /// Like `take_events`, but includes `Blocked`.
    pub(crate) fn take_all_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.events.lock())
    }

    /// Waits until this transaction is reported as blocked. On a busy machine, others may be too.
    pub(crate) async fn until_blocked(&self, xid: Xid) {
        while !self.events.lock().contains(&Event::Blocked(xid)) {
            self.waiting.notified().await;
        }
    }

    pub(crate) fn last(&self) -> Option<Registration> {
        self.last.lock().clone()
    }

    pub(crate) fn last_check(&self) -> Option<RowCheck> {
        self.last_check.lock().clone()
    }

    pub(crate) fn release(&self) {
        self.locks.lock().clear();
        self.shared.lock().clear();
    }

    /// The branches that reported their local commit.
    pub(crate) fn done_branches(&self, xid: Xid) -> Vec<u32> {
        let events = self.events.lock();
        let done = events.iter().filter_map(|event| match event {
            Event::Done(of, branch) if *of == xid => Some(*branch),
            _ => None,
        });
        done.collect()
    }

    /// Ends a transaction and releases the locks of those branches that reported their local
    /// commit. A branch that never reported its outcome keeps its locks.
    pub(crate) fn finish(&self, xid: Xid) {
        for branch in self.done_branches(xid) {
            self.free(xid, branch);
        }
        let of = |event: &Event| match event {
            Event::CheckedOutside(_) | Event::DroppedOutside => None,
            Event::Registered(of, ..)
            | Event::Checked(of, _)
            | Event::CheckedAtOnce(of, _)
            | Event::Done(of, _)
            | Event::Withdrawn(of, _)
            | Event::Doomed(of, _)
            | Event::Over(of, _)
            | Event::Dropped(of)
            | Event::Blocked(of) => Some(*of),
        };
        self.events.lock().retain(|event| of(event) != Some(xid));
        self.branches.lock().remove(&xid);
    }

    /// Marks the transaction as decided, so that no further branch may register.
    pub(crate) fn decide(&self, xid: Xid) {
        // Hold the mutex, so that the decision does not interleave with a registration.
        let _branches = self.branches.lock();
        self.decided.lock().insert(xid);
    }

    /// Ends a transaction and releases all its locks, as if every branch's outcome were known.
    pub(crate) fn end(&self, xid: Xid) {
        self.locks.lock().retain(|_, (holder, _)| *holder != xid);
        self.shared.lock().retain(|_, holders| {
            holders.retain(|(holder, _)| *holder != xid);
            !holders.is_empty()
        });
        self.finish(xid);
        for (_, waiting) in std::mem::take(&mut *self.queue.lock()) {
            // The waiter may have been canceled.
            let _ = waiting.send(());
        }
    }

    /// Waits until any transaction ends. Returns false if `holder` is reported as blocked first.
    async fn wait_for(&self, holder: Xid) -> bool {
        let (ended, waiting) = oneshot::channel();
        self.queue.lock().push((holder, ended));
        waiting.await.is_ok()
    }

    pub(crate) fn held_locks(&self) -> usize {
        self.locks.lock().len()
    }

    /// Each locked key, and whether its lock is exclusive.
    pub(crate) fn locked_keys(&self) -> BTreeMap<LockKey, bool> {
        let mut keys = BTreeMap::new();
        keys.extend(self.shared.lock().keys().map(|key| (key.clone(), false)));
        keys.extend(self.locks.lock().keys().map(|key| (key.clone(), true)));
        keys
    }

    fn free(&self, xid: Xid, branch: u32) {
        self.locks.lock().retain(|_, (holder, branches)| {
            if *holder == xid {
                branches.remove(&branch);
            }
            !branches.is_empty()
        });
        self.shared.lock().retain(|_, holders| {
            holders.remove(&(xid, branch));
            !holders.is_empty()
        });
    }

    /// Returns another transaction that holds `key` in a conflicting mode. `shares` means that
    /// `xid` wants a shared lock.
    fn holder(&self, xid: Option<Xid>, key: &LockKey, shares: bool) -> Option<Xid> {
        let exclusive = self.locks.lock().get(key).map(|(holder, _)| *holder);
        let shared = self.shared.lock();
        let shared = shared.get(key).into_iter().flatten();
        let shared = shared.map(|(holder, _)| *holder).filter(|_| !shares);
        exclusive
            .into_iter()
            .chain(shared)
            .find(|holder| Some(*holder) != xid)
    }

    fn push(&self, event: Event) {
        self.events.lock().push(event);
    }

    /// The payload that the branch's orders carry; empty if the branch was not registered.
    pub(crate) fn payload(&self, xid: Xid, branch: u32) -> Bytes {
        let payloads = self.payloads.lock();
        payloads.get(&(xid, branch)).cloned().unwrap_or_default()
    }

    fn check(&self, check: RowCheck, shares: bool) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(async move {
            let rows = check.row_locks.len();
            *self.last_check.lock() = Some(check.clone());
            self.refusal(check.xid).await?;
            self.push(match check.xid {
                Some(xid) if check.wait_limit.is_zero() => Event::CheckedAtOnce(xid, rows),
                Some(xid) => Event::Checked(xid, rows),
                None => Event::CheckedOutside(rows),
            });
            let mut rows = check.row_locks.iter();
            if rows.any(|key| self.holder(check.xid, key, shares).is_some()) {
                return Err(Refused::new(RefusalCode::LockWaitTimedOut, "held"));
            }
            Ok(())
        })
    }

    async fn refusal(&self, xid: Option<Xid>) -> Result<Duration, Refused> {
        let answer = self.answers.lock().pop_front();
        match answer {
            None => Ok(Duration::from_secs(60)),
            Some(ScriptedResponse::GiveUp(after)) => Ok(after),
            Some(ScriptedResponse::Refuse(code)) => Err(Refused::new(code, "as planned")),
            Some(ScriptedResponse::Never) => {
                let _dropped = OnDrop(self, xid);
                self.waiting.notify_one();
                std::future::pending().await
            }
        }
    }
}

struct OnDrop<'a>(&'a TestRegistrar, Option<Xid>);

impl Drop for OnDrop<'_> {
    fn drop(&mut self) {
        self.0
            .push(self.1.map_or(Event::DroppedOutside, Event::Dropped));
    }
}

impl Registrar for TestRegistrar {
    fn register(&self, registration: Registration) -> BoxFuture<'_, Result<Registered, Refused>> {
        self.register_sharing(registration, Vec::new())
    }

    fn register_sharing(
        &self,
        registration: Registration,
        shared: Vec<LockKey>,
    ) -> BoxFuture<'_, Result<Registered, Refused>> {
        Box::pin(async move {
            let xid = registration.xid;
            *self.last.lock() = Some(registration.clone());
            crate::registrar::may_join(xid, &registration.resource)?;
            let give_up = self.refusal(Some(xid)).await?;
            let exclusive = registration.row_locks.iter().map(|key| (key, false));
            let wanted = exclusive.chain(shared.iter().map(|key| (key, true)));
            // The lock on `branches` serializes registrations.
            let mut branches = loop {
                let branches = self.branches.lock();
                if self.decided.lock().contains(&xid) {
                    return Err(Refused::new(RefusalCode::AlreadyDecided, "decided"));
                }
                let mut wanted = wanted.clone();
                let held = wanted.find_map(|(key, shares)| self.holder(Some(xid), key, shares));
                let Some(holder) = held else { break branches };
                drop(branches);
                let mut refused = Refused::new(RefusalCode::LockWaitTimedOut, "held");
                if *self.waits.lock() {
                    if self.wait_for(holder).await {
                        continue;
                    }
                    refused = Refused::new(RefusalCode::HolderBlocked, "stands still");
                }
                refused.holder = Some(holder);
                return Err(refused);
            };
            let last = branches.entry(xid).or_default();
            *last += 1;
            let branch = *last;
            for key in shared {
                self.shared
                    .lock()
                    .entry(key)
                    .or_default()
                    .insert((xid, branch));
            }
            let mut locks = self.locks.lock();
            for key in &registration.row_locks {
                let (_, branches) = locks
                    .entry(key.clone())
                    .or_insert_with(|| (xid, BTreeSet::new()));
                branches.insert(branch);
            }
            self.push(Event::Registered(xid, branch, registration.row_locks.len()));
            drop((locks, branches));
            let payload = registration.payload.clone();
            self.payloads.lock().insert((xid, branch), payload);
            let keep_open = registration.can_keep_open && branch == 1 && *self.keeps_open.lock();
            Ok(Registered {
                branch,
                give_up,
                keep_open,
            })
        })
    }

    fn check_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        self.check(check, false)
    }

    fn check_shared_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        self.check(check, true)
    }

    fn settled<'a>(&'a self, _: &'a str, xids: &'a [Xid]) -> BoxFuture<'a, Vec<Xid>> {
        let (locks, mut settled) = (self.locks.lock(), xids.to_vec());
        settled.retain(|xid| locks.values().all(|(holder, _)| holder != xid));
        Box::pin(std::future::ready(settled))
    }

    fn ended<'a>(&'a self, _: &'a str, xids: &'a [Xid]) -> BoxFuture<'a, Vec<Xid>> {
        let mut ended = xids.to_vec();
        ended.retain(|xid| self.decided.lock().contains(xid));
        Box::pin(std::future::ready(ended))
    }

    fn done(&self, xid: Xid, branch: u32) {
        self.push(Event::Done(xid, branch));
    }

    fn withdrawn(&self, xid: Xid, branch: u32) {
        self.free(xid, branch);
        self.push(Event::Withdrawn(xid, branch));
    }

    fn blocked(&self, xid: Xid) {
        self.push(Event::Blocked(xid));
        self.queue.lock().retain(|(holder, _)| *holder != xid);
        self.waiting.notify_one();
    }

    fn undo_waits(&self, wait: accede_proto::v1::UndoWait) -> BoxFuture<'_, ()> {
        let waits_for = wait.waits_for;
        self.undo_wait.send_replace(waits_for);
        Box::pin(async {})
    }

    fn over(&self, xid: Xid, branch: u32) {
        self.push(Event::Over(xid, branch));
    }

    fn doomed(&self, xid: Xid, branch: u32, _: String) {
        self.push(Event::Doomed(xid, branch));
    }
}
