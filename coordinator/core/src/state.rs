//! The coordinator's state and its read-only queries.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};

use core::ops::Bound;

use crate::{
    command::Command,
    deadline::Deadlines,
    id::{
        BranchId, DatabaseId, Epoch, LockKey, ProcessId, Resource, Timestamp, WallTime, WorkerId,
        Xid,
    },
    lock_mode::LockMode,
    mode::Mode,
    place::Place,
    reply::Whereabouts,
    retention::Retention,
    row_lock::{RowLocks, Ticket, TicketId},
    runs::Runs,
    status::{BranchStatus, Status},
    subscription::{Subscription, Subscriptions},
    transaction::{Branch, Transaction},
    transactions::{Transactions, Walk},
    worker::Worker,
};

/// The state machine's state. It changes only through [`State::apply`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) now: Timestamp,
    /// The wall time of the last entry or restore. Entries of format level 7 and before do not set
    /// it.
    pub(crate) last_wall: Option<WallTime>,
    pub(crate) epoch: Epoch,
    /// The format level, which selects the version of the rules for applying entries; 0 in logs of
    /// level 5 and earlier.
    pub(crate) level: u32,
    /// The end of a new leader's grace period. Nothing expires before this time.
    pub(crate) grace_until: Timestamp,
    pub(crate) retention: Retention,
    /// The limit on branches per transaction; `None` in logs of format level 6 and earlier.
    pub(crate) max_branches: Option<u32>,
    pub(crate) workers: BTreeMap<WorkerId, Worker>,
    /// The leased worker ids, by the process that holds them.
    pub(crate) leased: BTreeMap<ProcessId, WorkerId>,
    /// Known worker ids that are not under lease.
    pub(crate) free_workers: BTreeSet<WorkerId>,
    /// No new lease's XID range starts below this timestamp, because log entries that were lost in
    /// a restore may have leased the earlier ones.
    pub(crate) floor_ms: u64,
    /// Worker ids below this number are never leased again, because log entries that were lost in a
    /// restore may have used them.
    pub(crate) retired_workers: u16,
    /// The log has lost entries, and no operator has recovered it yet.
    pub(crate) is_rewound: bool,
    /// `None` in logs of format level 12 and earlier.
    pub(crate) proof_key: Option<[u8; 32]>,
    pub(crate) databases: BTreeMap<Resource, DatabaseId>,
    pub(crate) places: BTreeMap<DatabaseId, Place>,
    /// The databases that send messages, and so need a relay.
    pub(crate) relayed: BTreeSet<Resource>,
    /// The resource names that are actions (operations that agents perform). A name is never both
    /// an action and a database.
    pub(crate) actions: BTreeSet<Resource>,
    /// The subscriptions. Each one's name is also in `actions`.
    pub(crate) subscriptions: Subscriptions,
    pub(crate) transactions: Transactions,
    /// The undecided nested transactions, by their parent.
    pub(crate) nested: BTreeMap<Xid, BTreeSet<Xid>>,
    /// For each named lock, the transactions that run under it and have not ended.
    pub(crate) under_locks: BTreeMap<Xid, BTreeSet<Xid>>,
    /// An upper bound for all fencing tokens issued so far.
    pub(crate) last_token: u64,
    /// The transaction that owns each idempotency key.
    pub(crate) once_keys: BTreeMap<Arc<str>, Xid>,
    /// The last number that was taken from each sequence.
    pub(crate) sequences: BTreeMap<Arc<str>, u64>,
    /// Ended transactions, in the order in which they ended and will be forgotten.
    pub(crate) ended: Runs<(Timestamp, Xid), ()>,
    /// Requests that arrived before their transaction's begin.
    pub(crate) parked: BTreeMap<Xid, Parked>,
    pub(crate) parked_requests: usize,
    /// The total size in bytes of all branch payloads, saga inputs and results, and payloads of
    /// requests that wait for their transaction's begin.
    pub(crate) payload_bytes: u64,
    pub(crate) locks: RowLocks,
    pub(crate) deadlines: Deadlines,
}

/// Requests of one transaction whose begin has not arrived, in the order in which they came.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parked {
    pub(crate) until: Timestamp,
    pub(crate) commands: Vec<Command>,
}

/// Counts of transactions, locks and workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Undecided transactions.
    pub active: u64,
    /// Transactions whose decision is delegated to their only branch.
    pub delegated: u64,
    /// Decided to commit; 3PC branches are being notified.
    pub pre_committed: u64,
    /// Decided to commit, not finished.
    pub committing: u64,
    /// Transactions that have committed and are still retained.
    pub committed: u64,
    /// Decided to roll back, not finished.
    pub rolling_back: u64,
    /// Transactions that have rolled back and are still retained.
    pub rolled_back: u64,
    /// Transactions with a branch that needs manual repair.
    pub stuck: u64,
    /// Held row locks.
    pub row_locks: u64,
    /// Requests that wait for row locks.
    pub waiting: u64,
    /// Workers under lease.
    pub workers: u64,
    /// Total size of the payloads of unfinished branches and of saga step results, in bytes.
    pub payload_bytes: u64,
}

/// A request that waits for row locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingRequest {
    /// The resource that the rows belong to.
    pub resource: Resource,
    /// The number of rows requested.
    pub row_locks: usize,
    /// The blocking transactions: holders and earlier waiters.
    pub blocked_by: Vec<Xid>,
    /// When the request began to wait for its row locks.
    pub since: Timestamp,
    /// When the wait times out.
    pub until: Timestamp,
}

/// A row that is held or waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowLockStatus {
    /// The row's resource.
    pub resource: Resource,
    /// The row's key.
    pub key: LockKey,
    /// The holders in XID order, with one entry per mode held. Empty while the first waiter is
    /// waiting for another row.
    pub holders: Vec<LockHolder>,
    /// The waiters, in queue order.
    pub waiting: Vec<LockWaiter>,
}

/// A transaction that holds a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The holder's XID.
    pub xid: Xid,
    /// The mode in which the row is held.
    pub mode: LockMode,
}

/// A request in the queue of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWaiter {
    /// The waiter's XID.
    pub xid: Xid,
    /// The requested mode.
    pub mode: LockMode,
    /// When the request began to wait for the row.
    pub since: Timestamp,
    /// When the wait times out.
    pub until: Timestamp,
    /// The waiter's local transaction holds database locks while it waits.
    pub holds_local_locks: bool,
}

impl State {
    /// The state before the first entry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The time of the last applied entry.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the latest leader's epoch, which is a log index.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the earliest time at which an `Expire` would change the state.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let forget = self.next_forgotten();
        let first = self.deadlines.next().into_iter().chain(forget).min();
        first.map(|at| at.max(self.grace_until))
    }

    /// Returns the known transactions that ended at or after `from`, in the order in which they
    /// ended. Those that ended exactly at `from` are included only if their XID is above `after`.
    pub fn ended_from(
        &self,
        from: Timestamp,
        after: Option<Xid>,
    ) -> impl Iterator<Item = &Transaction> {
        let start = match after {
            Some(xid) => Bound::Excluded((from, xid)),
            None => Bound::Included((from, Xid::MIN)),
        };
        self.ended
            .keys((start, Bound::Unbounded))
            .filter_map(|(_, xid)| self.transaction(xid))
    }

    /// Returns the retention set by the latest leader.
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Returns when the oldest ended transaction is due to be dropped from memory.
    pub(crate) fn next_forgotten(&self) -> Option<Timestamp> {
        let (ended_at, _) = self.ended.first_key()?;
        Some(if self.too_many_ended() {
            ended_at
        } else {
            ended_at.plus(self.retention.ms)
        })
    }

    pub(crate) fn too_many_ended(&self) -> bool {
        self.ended.len() as u64 > self.retention.transactions
    }

    /// Returns whether the transaction with this XID is in the state, has not begun yet, or is no
    /// longer retained.
    #[must_use]
    pub fn whereabouts(&self, xid: Xid) -> Whereabouts {
        if self.transactions.contains(xid) {
            return Whereabouts::Known;
        }
        let through = self
            .workers
            .get(&xid.worker())
            .and_then(|w| w.begun_through);
        if through.is_some_and(|highest| xid <= highest) {
            Whereabouts::Forgotten
        } else {
            Whereabouts::NotBegun
        }
    }

    /// Returns the transaction with this XID, if it is open or still retained.
    #[must_use]
    pub fn transaction(&self, xid: Xid) -> Option<&Transaction> {
        self.transactions.get(xid)
    }

    /// Looks up a transaction by the key that its caller gave it, such as a DTM gid.
    #[must_use]
    pub fn transaction_by_key(&self, key: &str) -> Option<&Transaction> {
        self.transactions.with_key(key)
    }

    /// Returns the open and retained transactions with XIDs above `after`, in ascending order.
    pub fn transactions_after(&self, after: Option<Xid>) -> impl Iterator<Item = &Transaction> {
        self.transactions.after(after)
    }

    /// Returns the known transactions with these statuses, without scanning the others.
    pub fn transactions_in<'a>(
        &'a self,
        statuses: &[Status],
        walk: Walk,
    ) -> impl Iterator<Item = &'a Transaction> + use<'a> {
        self.transactions.walk(statuses, walk)
    }

    /// Returns the resource on which a transaction is waiting for row locks, and one blocking
    /// transaction.
    #[must_use]
    pub fn first_wait(&self, xid: Xid) -> Option<(&Resource, Option<Xid>)> {
        let id = self.locks.tickets_of(xid).next()?;
        let lock_request = &self.locks.ticket(id)?.lock_request;
        Some((
            lock_request.resource(),
            self.locks.first_blocker(lock_request, Some(id)),
        ))
    }

    /// Returns the transaction that holds a row lock exclusively.
    #[must_use]
    pub fn exclusive_holder(&self, resource: &Resource, key: &LockKey) -> Option<Xid> {
        self.locks.exclusive_holder(resource, key)
    }

    /// Returns the undecided transactions that are nested in this one, whose code waits for them.
    pub fn nested_in(&self, xid: Xid) -> impl Iterator<Item = &Transaction> {
        let nested = self.nested.get(&xid).into_iter().flatten();
        nested.filter_map(|inner| self.transaction(*inner))
    }

    /// Returns the rows that have waiters, starting with those of the oldest request.
    pub fn rows_waited_for(&self) -> impl Iterator<Item = RowLockStatus> {
        let rows = self
            .locks
            .tickets()
            .flat_map(|(_, Ticket { lock_request, .. })| {
                lock_request
                    .locks()
                    .map(|(key, _)| (lock_request.resource(), key))
            });
        let mut seen = BTreeSet::new();
        rows.filter(move |row| seen.insert(*row))
            .filter_map(|(resource, key)| self.locks.status(resource, key))
    }

    /// Returns how many requests from other transactions are queued for this transaction's rows.
    #[must_use]
    pub fn queued_behind(&self, transaction: &Transaction) -> usize {
        if self.locks.waiting() == 0 {
            return 0;
        }
        let own = self.locks.tickets_of(transaction.xid).collect();
        self.behind_held(transaction).difference(&own).count()
    }

    /// The requests of a transaction that wait for row locks.
    #[must_use]
    pub fn waiting(&self, xid: Xid) -> Vec<WaitingRequest> {
        self.locks
            .tickets_of(xid)
            .filter_map(|id| self.locks.ticket(id).map(|ticket| (id, ticket)))
            .map(|(id, ticket)| WaitingRequest {
                resource: ticket.lock_request.resource().clone(),
                row_locks: ticket.lock_request.row_locks(),
                blocked_by: self
                    .locks
                    .blockers(&ticket.lock_request, Some(id))
                    .into_iter()
                    .collect(),
                since: ticket.since,
                until: ticket.until,
            })
            .collect()
    }

    /// Returns whether a transaction is blocking a request that holds local locks. Only then does a
    /// [`Blocked`](crate::Blocked) command for it change the state.
    #[must_use]
    pub fn holds_up(&self, xid: Xid) -> bool {
        self.locks.waiting() > 0 && !self.requests_blocked_by(xid).is_empty()
    }

    /// Returns whether a caller is waiting for this transaction's begin, or for its branches after
    /// requesting a commit.
    #[must_use]
    pub fn is_awaited(&self, xid: Xid) -> bool {
        let commits = self.transaction(xid).is_some_and(Transaction::commit_asked);
        commits || self.parked.contains_key(&xid)
    }

    /// Whether this transaction is undecided, and has a branch that has yet to report its local commit.
    #[must_use]
    pub fn awaits_done(&self, xid: Xid) -> bool {
        let reports = |b: &Branch| b.status == BranchStatus::Registered && b.mode != Mode::Saga;
        self.transaction(xid)
            .is_some_and(|t| t.status == Status::Active && t.branches.iter().any(reports))
    }

    /// Returns whether this transaction is decided to commit, has released its row locks, and only
    /// has branches left to finish. Never true for a message with a key, because later messages
    /// wait for it, nor for a transaction with held branches, because its caller does.
    #[must_use]
    pub fn only_cleans_up(&self, xid: Xid) -> bool {
        self.transaction(xid).is_some_and(|transaction| {
            transaction.status() == Status::Committing
                && transaction.message_key.is_none()
                && transaction.held.is_empty()
        })
    }

    /// Returns the requests that hold local locks while they wait for this transaction or for one
    /// of its undecided ancestors, whose code is waiting for it. Each maps to its blocker.
    pub(crate) fn requests_blocked_by(&self, xid: Xid) -> BTreeMap<TicketId, Xid> {
        let mut blocking = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let undecided = |t: &&Transaction| t.decision().is_none();
        let mut next = self.transaction(xid).filter(undecided);
        while let Some(transaction) = next
            && seen.insert(transaction.xid)
        {
            for ticket in self.behind(transaction) {
                let holds = |t: &Ticket| t.lock_request.holds_local_locks();
                if self.locks.ticket(ticket).is_some_and(holds)
                    && self.locks.waits_for(ticket, transaction.xid)
                {
                    blocking.entry(ticket).or_insert(transaction.xid);
                }
            }
            let parent = transaction.parent.and_then(|xid| self.transaction(xid));
            next = parent.filter(undecided);
        }
        blocking
    }

    fn behind_held(&self, transaction: &Transaction) -> BTreeSet<TicketId> {
        let mut behind = BTreeSet::new();
        for branch in &transaction.branches {
            let keys = branch.locks.iter().map(|lock| &lock.key);
            behind.extend(self.locks.queued_for(&branch.resource, keys));
        }
        behind
    }

    /// The requests in the queues of all rows that a transaction holds or waits for.
    fn behind(&self, transaction: &Transaction) -> BTreeSet<TicketId> {
        let mut behind = self.behind_held(transaction);
        let tickets = self.locks.tickets_of(transaction.xid);
        for ticket in tickets.filter_map(|id| self.locks.ticket(id)) {
            let keys = ticket.lock_request.locks().map(|(key, _)| key);
            behind.extend(self.locks.queued_for(ticket.lock_request.resource(), keys));
        }
        behind
    }

    /// Returns the transactions that can still undo rows of a table with this name, and perhaps others.
    pub fn writers_of_table(
        &self,
        resource: &Resource,
        table: &str,
    ) -> impl Iterator<Item = (Xid, BranchId)> + use<'_> {
        self.locks.writers_of_table(resource, table)
    }

    /// Returns the rows for which a transaction is the first holder, plus the unheld rows for which
    /// it is the first waiter. Across all transactions, each row appears once.
    #[must_use]
    pub fn row_locks_of(&self, xid: Xid) -> Vec<RowLockStatus> {
        let Some(transaction) = self.transaction(xid) else {
            return Vec::new();
        };
        let held = transaction.branches().iter().flat_map(|branch| {
            let locks = branch.locks.iter();
            locks.map(|lock| (branch.resource(), &lock.key))
        });
        let tickets = self
            .locks
            .tickets_of(xid)
            .filter_map(|id| self.locks.ticket(id));
        let waited = tickets.flat_map(|ticket| {
            let locks = ticket.lock_request.locks();
            locks.map(move |(key, _)| (ticket.lock_request.resource(), key))
        });
        // Deduplicate the rows, because several branches may hold one and several requests may wait
        // for it.
        let rows: BTreeSet<(&Resource, &LockKey)> = held.chain(waited).collect();
        rows.into_iter()
            .filter_map(|(resource, key)| self.locks.status(resource, key))
            .filter(|row| {
                let first = row.waiting.first().map(|waiter| waiter.xid);
                let holder = row.holders.first().map(|holder| holder.xid);
                holder.or(first) == Some(xid)
            })
            .collect()
    }

    /// Returns the current counts. This is cheap.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let count = |status| self.transactions.count(status);
        Counts {
            active: count(Status::Active),
            delegated: count(Status::Delegated),
            pre_committed: count(Status::PreCommitted),
            committing: count(Status::Committing),
            committed: count(Status::Committed),
            rolling_back: count(Status::RollingBack),
            rolled_back: count(Status::RolledBack),
            stuck: count(Status::STUCK),
            row_locks: self.locks.held(),
            waiting: self.locks.waiting() as u64,
            workers: self.leased.len() as u64,
            payload_bytes: self.payload_bytes,
        }
    }

    /// Returns the resource names that are registered as actions, sorted.
    pub fn actions(&self) -> impl Iterator<Item = &Resource> {
        self.actions.iter()
    }

    /// Returns whether a resource name is registered as an action.
    #[must_use]
    pub fn is_action(&self, name: &Resource) -> bool {
        self.actions.contains(name)
    }

    /// Returns every subscription, sorted by topic and name.
    pub fn subscriptions(&self) -> impl Iterator<Item = (&Arc<str>, &Resource, &Subscription)> {
        self.subscriptions.all()
    }

    /// Returns the subscription of this topic with this name.
    #[must_use]
    pub fn subscription(&self, topic: &str, name: &str) -> Option<&Subscription> {
        self.subscriptions.topics.get(topic)?.get(name)
    }

    /// Returns the databases that are known to send messages, and so need a relay.
    #[must_use]
    pub fn relayed(&self) -> &BTreeSet<Resource> {
        &self.relayed
    }

    /// Returns a subscription's delivery URL, or `None` if agents serve it.
    #[must_use]
    pub fn url_of(&self, subscription: &str) -> Option<&Arc<str>> {
        self.subscriptions.urls.get(subscription)
    }

    /// Returns the transaction that holds this one back. For a message, that is the earlier message
    /// with the same key. For a named lock that was released or lost, it is an open transaction
    /// under the lock.
    #[must_use]
    pub fn held_back_by(&self, transaction: &Transaction, branch: &Branch) -> Option<Xid> {
        if transaction.lock.is_some() {
            return transaction
                .decision()
                .and(self.work_under(transaction.xid).next());
        }
        let key = transaction.message_key.as_ref()?;
        let subscription = self.subscription(&transaction.name, &branch.resource)?;
        let first = subscription.first_of(key)?;
        let waits = branch.status == BranchStatus::Done && first != transaction.xid;
        waits.then_some(first)
    }

    /// The known databases by their names.
    pub fn resources(&self) -> impl Iterator<Item = (&Resource, &DatabaseId)> {
        self.databases.iter()
    }

    /// Returns the database to which a resource name is bound.
    #[must_use]
    pub fn database(&self, resource: &Resource) -> Option<DatabaseId> {
        self.databases.get(resource).copied()
    }

    /// Returns who began a transaction. The name of a session is known until its lease ends.
    #[must_use]
    pub fn client_of<'a>(&'a self, transaction: &'a Transaction) -> Option<&'a str> {
        transaction.client.as_deref().or_else(|| {
            let worker = self.workers.get(&transaction.xid.worker())?;
            let name = &*worker.lease.as_ref()?.name;
            (transaction.xid.time_ms() >= worker.floor_ms).then_some(name)
        })
    }

    /// Returns the display name of the process that holds a worker id.
    #[must_use]
    pub fn worker_name(&self, worker: WorkerId) -> Option<&str> {
        Some(&self.workers.get(&worker)?.lease.as_ref()?.name)
    }
}
