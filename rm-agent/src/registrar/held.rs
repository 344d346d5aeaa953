//! Passes orders to the owners of held branches, and their results back to the agent.
//!
//! A held branch's local transaction belongs to the proxy, so the agent cannot end it itself.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::Xid;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

use crate::{clock, limits};

/// A branch's XID and number.
type Key = (Xid, u32);

/// A request to hold a transaction's branch on a resource.
pub struct HoldRequest {
    pub(crate) xid: Xid,
    pub(crate) resource: Arc<str>,
    pub(crate) commits_last: bool,
    pub(crate) holder: Bytes,
    /// How long to wait for the coordinator, and for the outcome of a requested commit.
    pub(crate) wait_limit: Duration,
}

/// Leaves out the holder's secret.
impl std::fmt::Debug for HoldRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HoldRequest")
            .field("xid", &self.xid)
            .finish_non_exhaustive()
    }
}

/// Who holds a transaction's branch on a resource.
pub enum Hold<Branch> {
    /// The caller does.
    Here(Branch),
    /// The holder with these bytes does. Until it has seen its own `Here`, it may still give up, so
    /// ask again if it denies holding the branch.
    Elsewhere(Bytes),
    /// Nobody does: the transaction has committed, and its rows on this resource are visible.
    Committed,
}

/// Leaves out the holder's secret.
impl<Branch: std::fmt::Debug> std::fmt::Debug for Hold<Branch> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Here(branch) => f.debug_tuple("Here").field(branch).finish(),
            Self::Elsewhere(_) => f.write_str("Elsewhere"),
            Self::Committed => f.write_str("Committed"),
        }
    }
}

/// How the coordinator wants a held branch to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Prepare the local transaction.
    Prepare,
    /// Commit the local transaction, which decides the global one.
    CommitOnePhase,
    /// Roll back the local transaction.
    RollBack {
        /// The transaction was chosen as the victim of a deadlock.
        is_deadlock: bool,
    },
}

/// How a held branch's local transaction has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Prepared,
    Committed,
    /// It had nothing to commit, and left no trace in the database.
    ReadOnly,
    /// It has rolled back for this reason, as the coordinator gets it.
    RolledBack(String),
    /// Only the database can tell.
    Unknown,
}

/// The held branches of one resource.
#[derive(Debug, Default)]
pub(crate) struct HeldBranches {
    table: Mutex<Table>,
    /// The number of registrations in flight, by transaction.
    registering: watch::Sender<HashMap<Xid, usize>>,
}

#[derive(Debug, Default)]
struct Table {
    branches: HashMap<Key, Entry>,
    /// The entries whose branches have ended, oldest first. They answer repeated orders, which
    /// would otherwise take a branch that only read for a lost one, and roll the transaction back.
    ended: VecDeque<Key>,
}

#[derive(Debug)]
struct Entry {
    since: Instant,
    /// `None` once the first order was passed on.
    order: Option<oneshot::Sender<Order>>,
    end: watch::Sender<Option<End>>,
}

/// A registration in flight. An order for its transaction waits for it, because the order may be
/// handled before the response to the registration.
pub(crate) struct Registering {
    branches: Arc<HeldBranches>,
    xid: Xid,
}

/// The owner's side of a held branch.
#[derive(Debug)]
pub struct Holding {
    branches: Arc<HeldBranches>,
    pub(crate) xid: Xid,
    pub(crate) branch: u32,
    /// When the registration was sent. The branch may be prepared until `give_up` after that.
    pub(crate) sent: Instant,
    pub(crate) give_up: Duration,
    pub(crate) holds_elsewhere: bool,
    pub(crate) order: oneshot::Receiver<Order>,
}

impl HeldBranches {
    /// Announces a registration, before it is sent.
    pub(crate) fn register(self: &Arc<Self>, xid: Xid) -> Registering {
        self.registering
            .send_modify(|all| *all.entry(xid).or_default() += 1);
        Registering {
            branches: Arc::clone(self),
            xid,
        }
    }

    /// Passes an order to the branch's owner, unless it has had one, and waits for the branch to
    /// end. Returns `None` if this agent does not know the branch.
    pub(crate) async fn order(&self, key: Key, order: Order) -> Option<End> {
        let mut end = match self.pass_on(key, order) {
            Some(end) => end,
            None => {
                let mut registering = self.registering.subscribe();
                let registered = registering.wait_for(|all| !all.contains_key(&key.0));
                drop(timeout(limits::XA_CLAIM_WAIT, registered).await);
                self.pass_on(key, order)?
            }
        };
        // If the entry is evicted first, its last value remains readable.
        end.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Passes an order to the branch's owner, unless it has had one.
    pub(crate) fn pass_on(&self, key: Key, order: Order) -> Option<watch::Receiver<Option<End>>> {
        let mut table = self.table.lock();
        let entry = table.branches.get_mut(&key)?;
        if let Some(owner) = entry.order.take() {
            // An owner that is gone has reported the branch's end.
            let _ = owner.send(order);
        }
        Some(entry.end.subscribe())
    }

    /// Returns whether an order for this branch may be one for its owner.
    pub(crate) fn may_hold(&self, key: Key) -> bool {
        // A registration adds its entry before it ends, so look in the opposite order.
        let is_registering = self.registering.borrow().contains_key(&key.0);
        is_registering || self.table.lock().branches.contains_key(&key)
    }

    /// Returns the open branches that have waited for an order for at least `age`.
    pub(crate) fn waiting_for(&self, age: Duration) -> Vec<Key> {
        let (table, now) = (self.table.lock(), clock::now());
        let waits = |entry: &Entry| entry.order.is_some() && now - entry.since >= age;
        let waiting = table.branches.iter().filter(|(_, entry)| waits(entry));
        waiting.map(|(key, _)| *key).collect()
    }
}

impl Registering {
    /// Adds the branch that the coordinator has registered.
    pub(crate) fn held(self, held: &accede_proto::v1::Held, sent: Instant) -> Holding {
        let (owner, order) = oneshot::channel();
        let entry = Entry {
            since: clock::now(),
            order: Some(owner),
            end: watch::Sender::new(None),
        };
        self.branches
            .table
            .lock()
            .branches
            .insert((self.xid, held.branch), entry);
        Holding {
            branches: Arc::clone(&self.branches),
            xid: self.xid,
            branch: held.branch,
            sent,
            give_up: Duration::from_millis(held.give_up_ms.into()).min(limits::COMMIT_WITHIN),
            holds_elsewhere: held.holds_elsewhere,
            order,
        }
    }
}

impl Drop for Registering {
    fn drop(&mut self) {
        self.branches.registering.send_modify(|all| {
            if let Some(count) = all.remove(&self.xid).filter(|count| *count > 1) {
                all.insert(self.xid, count - 1);
            }
        });
    }
}

impl Holding {
    /// Records how the local transaction has ended, which answers all orders for it.
    pub(crate) fn end(&self, end: End) {
        let key = (self.xid, self.branch);
        let mut table = self.branches.table.lock();
        if let Some(entry) = table.branches.get_mut(&key) {
            entry.order = None;
            entry.end.send_replace(Some(end));
        }
        table.ended.push_back(key);
        if table.ended.len() > limits::HELD_ENDS_KEPT
            && let Some(oldest) = table.ended.pop_front()
        {
            table.branches.remove(&oldest);
        }
    }
}
