//! Who waits for a connection of which pool, as the services report it, and who must go first.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use accede_core::{State, Timestamp, Xid};
use accede_proto::v1::{DatabaseSession, DatabaseWait, PoolAdvice, PoolReport};
use accede_proto::waits::AT_POOL;

use super::{report::Report, searches::Searches, turns::Turns};
use crate::limits::{POOL_PATIENCE_MS, POOL_WAITS_KEPT_MS, REPORTED_POOL_USERS};

/// One report about a pool.
struct Pool {
    name: String,
    size: u32,
    admitted: Vec<Xid>,
    arrived: Timestamp,
}

struct Wait {
    pool: Arc<Pool>,
    since: Timestamp,
}

/// Only unfinished transactions are recorded, which bounds the memory.
#[derive(Default)]
pub(super) struct Pools {
    waits: HashMap<Xid, Wait>,
    /// When an agent has last reported that a transaction is blocked in its database.
    blocked: HashMap<Xid, Timestamp>,
    swept: Option<Timestamp>,
}

fn is_fresh(at: Timestamp, now: Timestamp) -> bool {
    now.since(at) <= POOL_WAITS_KEPT_MS
}

impl Pools {
    pub(super) fn note_blocked(&mut self, xid: Xid, now: Timestamp) {
        self.sweep(now);
        self.blocked.insert(xid, now);
    }

    /// Records a report, and answers it. `databases` has the lock waits around held sessions.
    pub(super) fn advise(
        &mut self,
        (state, databases, turns, searches): (&State, &[&Report], &Turns, &Searches),
        report: PoolReport,
        now: Timestamp,
    ) -> PoolAdvice {
        let known = |xids: Vec<u64>| -> Vec<Xid> {
            let xids = xids.into_iter().take(REPORTED_POOL_USERS);
            let is_known = |xid: &Xid| state.transaction(*xid).is_some();
            xids.filter_map(Xid::new).filter(is_known).collect()
        };
        let waiting = known(report.waiting);
        let pool = Arc::new(Pool {
            name: report.pool,
            size: report.size,
            admitted: known(report.admitted),
            arrived: now,
        });
        self.sweep(now);
        for xid in &waiting {
            let since = self.wait_of(*xid, now).map_or(now, |wait| wait.since);
            let pool = Arc::clone(&pool);
            self.waits.insert(*xid, Wait { pool, since });
        }

        let waits_for_lock = |xid: Xid| {
            state.first_wait(xid).is_some()
                || turns.first_wait(xid).is_some()
                || searches.first_wait(xid).is_some()
                || databases.iter().any(|seen| seen.waiter_of(xid).is_some())
        };
        let pairs = databases.iter().flat_map(|seen| seen.pairs());
        let mut blockers: HashSet<u64> = pairs.map(|(_, blocker)| blocker.xid).collect();
        blockers.extend(searches.awaited().map(Xid::get));
        let is_holder = |xid: &Xid| {
            let queued = state.transaction(*xid).map(|it| state.queued_behind(it));
            let is_awaited = queued > Some(0) || turns.is_awaited(*xid);
            (is_awaited || blockers.contains(&xid.get())) && !waits_for_lock(*xid)
        };
        // A lock's holder may depend on a waiter in a way that nobody reports: it has a prepared XA
        // branch, or awaits another transaction. While all fit into the pool, none has to wait.
        let users: HashSet<&Xid> = waiting.iter().chain(&pool.admitted).collect();
        let all_fit = users.len() < pool.size as usize;
        let is_overdue = |xid: &Xid| {
            all_fit && now.since(self.waits[xid].since) >= POOL_PATIENCE_MS && !waits_for_lock(*xid)
        };
        PoolAdvice {
            holders: waiting
                .into_iter()
                .filter(|xid| is_holder(xid) || is_overdue(xid))
                .map(Xid::get)
                .collect(),
            contended: Some(self.is_contended(&pool, waits_for_lock, now)),
        }
    }

    /// Whether a pool's transactions wait for a lock, directly or through other pools. Pools that
    /// wait only for each other are not contended, so they admit more, which ends their deadlock.
    fn is_contended(
        &self,
        pool: &Arc<Pool>,
        waits_for_lock: impl Fn(Xid) -> bool,
        now: Timestamp,
    ) -> bool {
        let (mut open, mut seen) = (vec![pool], HashSet::from([Arc::as_ptr(pool)]));
        while let Some(pool) = open.pop() {
            for xid in &pool.admitted {
                let is_blocked = self.blocked.get(xid).is_some_and(|at| is_fresh(*at, now));
                if is_blocked || waits_for_lock(*xid) {
                    return true;
                }
                let next = self.wait_of(*xid, now).map(|wait| &wait.pool);
                open.extend(next.filter(|next| seen.insert(Arc::as_ptr(next))));
            }
        }
        false
    }

    /// A transaction's wait for a pool, for operators. It has no single blocker.
    pub(super) fn describe(&self, of: Option<Xid>, now: Timestamp) -> Vec<DatabaseWait> {
        let mut waiters = of.map_or_else(
            || Vec::from_iter(self.waits.keys().copied()),
            |xid| vec![xid],
        );
        waiters.sort_unstable();
        let describe = |xid: Xid| {
            let Wait { pool, since } = self.wait_of(xid, now)?;
            Some(DatabaseWait {
                resource: pool.name.clone(),
                waiter: Some(DatabaseSession {
                    xid: xid.get(),
                    state: AT_POOL.to_owned(),
                    lock: format!("one of the {} connections", pool.size),
                    waiting_for_ms: now.since(*since),
                    ..DatabaseSession::default()
                }),
                ..DatabaseWait::default()
            })
        };
        waiters.into_iter().filter_map(describe).collect()
    }

    /// The transactions that use a pool for which this one has been waiting for a while.
    pub(super) fn ahead_of(&self, xid: Xid, now: Timestamp) -> &[Xid] {
        let wait = self.wait_of(xid, now).filter(|it| !is_fresh(it.since, now));
        wait.map_or(&[], |wait| &wait.pool.admitted)
    }

    fn wait_of(&self, xid: Xid, now: Timestamp) -> Option<&Wait> {
        let wait = self.waits.get(&xid)?;
        is_fresh(wait.pool.arrived, now).then_some(wait)
    }

    fn sweep(&mut self, now: Timestamp) {
        if self.swept.is_none_or(|at| !is_fresh(at, now)) {
            self.swept = Some(now);
            self.waits
                .retain(|_, wait| is_fresh(wait.pool.arrived, now));
            self.blocked.retain(|_, at| is_fresh(*at, now));
        }
    }
}
