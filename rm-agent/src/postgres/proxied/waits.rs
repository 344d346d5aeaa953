//! Tells the coordinator who blocks whom around held sessions, so that it can find deadlocks across
//! databases and explain waits.
//!
//! One task per database looks at all of its locks at once, so the number of queries does not
//! depend on the number of waiters. It sends none while statements and branches end quickly.

mod blockers;
mod mark;
pub(in crate::postgres) mod snapshot;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use accede_proto::{
    Xid,
    v1::{DatabaseSession, LockWaitsSeen, Victim},
};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

pub use self::mark::{IS_MARK, MARK};
use super::Proxied;
use crate::{clock, limits, postgres::AtPool};

/// The coordinator has rolled back the transaction to end a deadlock. The text names the cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlock(pub String);

/// The held branches and slow statements of one database, for which the task runs.
#[derive(Debug)]
pub(super) struct Waits {
    pool: AtPool,
    watched: Mutex<Watched>,
}

/// The maps share one sequence of keys, so their oldest entries come first.
#[derive(Debug, Default)]
struct Watched {
    last_key: u64,
    /// When each open held branch began.
    branches: BTreeMap<u64, Instant>,
    statements: BTreeMap<u64, Statement>,
    has_task: bool,
}

/// A statement that has run for long enough to be waiting for a lock.
#[derive(Debug)]
struct Statement {
    xid: Xid,
    backend: i64,
    victim: oneshot::Sender<Deadlock>,
}

/// Keeps a held branch or one of its statements watched until it is dropped.
#[derive(Debug)]
pub(super) struct Holding {
    waits: Arc<Waits>,
    key: u64,
}

impl Drop for Holding {
    fn drop(&mut self) {
        let mut watched = self.waits.watched.lock();
        watched.branches.remove(&self.key);
        watched.statements.remove(&self.key);
    }
}

impl Proxied {
    /// Runs `wait`, and reports the blockers of the session `backend` while it waits for a lock.
    ///
    /// # Errors
    /// If the coordinator chose the transaction as the victim of a deadlock. The statement is then
    /// still waiting in the database.
    pub async fn watch_held<T>(
        &self,
        xid: Xid,
        backend: i64,
        wait: impl Future<Output = T>,
    ) -> Result<T, Deadlock> {
        let chosen = async {
            sleep(limits::BLOCKED_AFTER).await;
            let (victim, chosen) = oneshot::channel();
            let statement = Statement {
                xid,
                backend,
                victim,
            };
            let _watched = self.waits.watch(|watched, key| {
                watched.statements.insert(key, statement);
            });
            chosen.await
        };
        tokio::select! {
            biased;
            output = wait => Ok(output),
            Ok(deadlock) = chosen => Err(deadlock),
        }
    }
}

impl Waits {
    pub(super) fn new(pool: AtPool) -> Arc<Self> {
        Arc::new(Self {
            pool,
            watched: Mutex::default(),
        })
    }

    /// Notes an open held branch, for which plain sessions may come to wait.
    pub(super) fn holding(self: &Arc<Self>) -> Holding {
        self.watch(|watched, key| {
            watched.branches.insert(key, clock::now());
        })
    }

    fn watch(self: &Arc<Self>, add: impl FnOnce(&mut Watched, u64)) -> Holding {
        let mut watched = self.watched.lock();
        watched.last_key += 1;
        let key = watched.last_key;
        add(&mut watched, key);
        if !std::mem::replace(&mut watched.has_task, true) {
            tokio::spawn(Arc::clone(self).run());
        }
        Holding {
            waits: Arc::clone(self),
            key,
        }
    }

    async fn run(self: Arc<Self>) {
        let mut task = Task::default();
        loop {
            sleep(limits::HELD_WAITS_AGAIN).await;
            let backends = {
                let mut watched = self.watched.lock();
                if watched.branches.is_empty() && watched.statements.is_empty() && !task.saw_waits {
                    watched.has_task = false;
                    return;
                }
                if !task.is_due(&watched, clock::now()) {
                    continue;
                }
                let statements = watched.statements.values();
                statements.map(|one| (one.backend, one.xid)).collect()
            };
            let victims = task.look(&self.pool, &backends).await;
            self.tell(&victims);
        }
    }

    fn tell(&self, victims: &[Victim]) {
        let statements = &mut self.watched.lock().statements;
        for Victim { xid, cycle } in victims {
            for (_, statement) in statements.extract_if(.., |_, one| one.xid.as_u64() == *xid) {
                let text = format!("deadlock across databases: {cycle}");
                // The statement may just have ended.
                let _ = statement.victim.send(Deadlock(text));
            }
        }
    }
}

/// What the task remembers of its last look at the database.
#[derive(Default)]
struct Task {
    looked: Option<Instant>,
    had_statements: bool,
    saw_waits: bool,
    was_answered: bool,
    /// The transactions about which the log has said that they block plain sessions.
    logged: HashSet<u64>,
}

impl Task {
    fn is_due(&self, watched: &Watched, now: Instant) -> bool {
        let is_old = |at: &Instant| now.saturating_duration_since(*at) >= limits::PLAIN_WAITS_AGAIN;
        // Withdraw a statement's wait as soon as it has ended.
        if !watched.statements.is_empty() || self.had_statements && self.saw_waits {
            return true;
        }
        let may_block = self.saw_waits || watched.branches.values().next().is_some_and(is_old);
        may_block && self.looked.as_ref().is_none_or(is_old)
    }

    /// Reports the waits in the database, and returns the victims among their transactions.
    async fn look(&mut self, pool: &AtPool, backends: &HashMap<i64, Xid>) -> Vec<Victim> {
        (self.looked, self.had_statements) = (Some(clock::now()), !backends.is_empty());
        let taken = timeout(limits::WAITS_QUESTION, snapshot::take(pool, backends)).await;
        let taken = taken.unwrap_or(Err(sqlx::Error::PoolTimedOut));
        let sessions = taken.unwrap_or_else(|error| {
            if !pool.phase_two().is_closed() {
                tracing::warn!(
                    resource = pool.resource(),
                    error = %accede_connect::explain(&error),
                    "cannot read pg_locks, so only the lock timeout ends a deadlock across databases"
                );
            }
            Vec::new()
        });
        self.log(pool.resource(), &sessions);
        let saw_waits = std::mem::replace(&mut self.saw_waits, !sessions.is_empty());
        if !saw_waits && !self.saw_waits {
            return Vec::new();
        }
        let seen = LockWaitsSeen {
            resource: pool.resource().to_owned(),
            sessions,
            follows_response: self.was_answered,
        };
        let victims = pool.registrar().lock_waits(seen).await;
        self.was_answered = victims.is_some();
        victims.unwrap_or_default()
    }

    /// Logs each transaction once for as long as it keeps plain sessions waiting.
    fn log(&mut self, resource: &str, sessions: &[DatabaseSession]) {
        let xids: HashMap<u64, u64> = sessions.iter().map(|one| (one.id, one.xid)).collect();
        let long_ms = limits::PLAIN_WAITS_AGAIN.as_millis() as u64;
        let mut blocking = HashSet::new();
        // The start of a wait is unknown on PostgreSQL 13.
        let waits_long = |one: &DatabaseSession| !(1..long_ms).contains(&one.waiting_for_ms);
        for waiter in sessions
            .iter()
            .filter(|one| one.xid == 0 && waits_long(one))
        {
            let blockers = waiter.blocked_by.iter().filter_map(|id| xids.get(id));
            for xid in blockers.filter_map(|bits| Xid::from_u64(*bits)) {
                if blocking.insert(xid.as_u64()) && !self.logged.contains(&xid.as_u64()) {
                    tracing::warn!(
                        %xid,
                        resource,
                        pid = waiter.pid,
                        application = ?waiter.application,
                        lock = ?waiter.lock,
                        "a session without an XID is waiting for a lock that this global \
                         transaction holds until it ends; if both serve the same request, send the \
                         XID on that connection too; see `accede tx why {xid}`"
                    );
                }
            }
        }
        self.logged = blocking;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_is_queried_only_for_slow_statements_old_branches_and_known_waits() {
        let (mut task, mut watched, began) = (Task::default(), Watched::default(), clock::now());
        let (soon, later) = (
            began + limits::HELD_WAITS_AGAIN,
            began + limits::PLAIN_WAITS_AGAIN,
        );
        assert!(!task.is_due(&watched, later));
        watched.branches.insert(1, began);
        assert!(!task.is_due(&watched, soon));
        assert!(task.is_due(&watched, later));
        task.looked = Some(soon);
        assert!(!task.is_due(&watched, later));

        let statement = Statement {
            xid: Xid::from_u64(1).expect("not zero"),
            backend: 1,
            victim: oneshot::channel().0,
        };
        watched.statements.insert(2, statement);
        assert!(task.is_due(&watched, soon));

        let nothing = Watched::default();
        (task.looked, task.saw_waits) = (Some(began), true);
        assert!(!task.is_due(&nothing, soon));
        assert!(task.is_due(&nothing, later));
        task.had_statements = true;
        assert!(task.is_due(&nothing, soon));
    }
}
