//! One agent's view of the lock waits in its database, and since when each has lasted.

use std::collections::{BTreeMap, HashMap, HashSet};

use accede_core::{Resource, Timestamp, Xid};
use accede_proto::v1::{DatabaseSession, LockWaitsSeen};

pub(super) struct Report {
    pub(super) resource: Resource,
    pub(super) arrived: Timestamp,
    /// A time before the agent read these locks: when its previous report arrived.
    pub(super) read_after: Option<Timestamp>,
    sessions: BTreeMap<u64, DatabaseSession>,
    /// A waiting session of each transaction.
    waiters: BTreeMap<Xid, u64>,
    /// For each waiter and blocker, when the first of the consecutive reports with that pair arrived.
    since: HashMap<(u64, u64), Timestamp>,
}

impl Report {
    pub(super) fn new(
        resource: Resource,
        seen: LockWaitsSeen,
        arrived: Timestamp,
        previous: Option<&Self>,
    ) -> Self {
        let previous = previous.filter(|_| seen.follows_response);
        let (mut waiters, mut since) = (BTreeMap::new(), HashMap::new());
        for waiter in &seen.sessions {
            for blocker in &waiter.blocked_by {
                let pair = (waiter.id, *blocker);
                let first = previous.and_then(|previous| previous.since.get(&pair));
                since.insert(pair, first.copied().unwrap_or(arrived));
                waiters.extend(Xid::new(waiter.xid).map(|xid| (xid, waiter.id)));
            }
        }
        Self {
            resource,
            arrived,
            read_after: previous.map(|previous| previous.arrived),
            sessions: seen.sessions.into_iter().map(|one| (one.id, one)).collect(),
            waiters,
            since,
        }
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = &DatabaseSession> {
        self.sessions.values()
    }

    pub(super) fn waiting_transactions(&self) -> impl Iterator<Item = Xid> {
        self.waiters.keys().copied()
    }

    pub(super) fn waiter_of(&self, xid: Xid) -> Option<&DatabaseSession> {
        self.sessions.get(self.waiters.get(&xid)?)
    }

    pub(super) fn blockers<'a>(
        &'a self,
        waiter: &'a DatabaseSession,
    ) -> impl Iterator<Item = &'a DatabaseSession> {
        let ids = waiter.blocked_by.iter();
        ids.filter_map(|id| self.sessions.get(id))
    }

    /// Each waiter with each of its blockers.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&DatabaseSession, &DatabaseSession)> {
        self.sessions()
            .flat_map(|waiter| self.blockers(waiter).map(move |blocker| (waiter, blocker)))
    }

    /// The period throughout which a wait is known to have lasted. It is unknown when the agent read
    /// the locks, so that takes two reports: the wait began before the first one arrived, and had
    /// not ended when the agent got the response to the last but one.
    pub(super) fn lasted(&self, waiter: u64, blocker: u64) -> Option<(Timestamp, Timestamp)> {
        let since = *self.since.get(&(waiter, blocker))?;
        Some((since, self.read_after.filter(|until| since <= *until)?))
    }

    pub(super) fn plain_sessions_ahead_of(
        &self,
        xid: Xid,
    ) -> impl Iterator<Item = &DatabaseSession> {
        let ids = self.waiter_of(xid).map(|_| self.ahead_of(xid));
        let sessions = ids
            .into_iter()
            .flatten()
            .filter_map(|id| self.sessions.get(&id));
        sessions.filter(|session| session.xid == 0)
    }

    /// The ids of a transaction's sessions, and of the plain sessions that they wait for, directly
    /// or through other plain sessions.
    pub(super) fn ahead_of(&self, xid: Xid) -> HashSet<u64> {
        let mut open = Vec::from_iter(self.sessions().filter(|one| one.xid == xid.get()));
        let mut seen = HashSet::new();
        while let Some(session) = open.pop() {
            if seen.insert(session.id) {
                open.extend(self.blockers(session).filter(|blocker| blocker.xid == 0));
            }
        }
        seen
    }
}
