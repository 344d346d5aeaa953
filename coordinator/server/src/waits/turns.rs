//! Lets writers wait for their turn at a row before they lock it in their database, so that they
//! neither block its owner nor fail when that rolls back.
//!
//! Turns are only advice, so they live in the leader's memory and are never logged. An agent waits for
//! a response only if it knows of a rival, or has been told that the table is busy.

use std::{collections::HashMap, sync::Arc};

use accede_core::{
    LockKey, Resource, State, Status, Timestamp, Whereabouts, Xid,
    turn_queues::{
        Collision, Id, Notice, Queue, Queues, Request, Row, Transactions, Waiter, Writer,
    },
};
use accede_proto::{
    v1::{BusyTable, DatabaseSession, DatabaseWait, TurnEnded, TurnEvent, turn_event::Body},
    waits::QUEUED,
};

use super::report::Report;
use crate::{
    limits::{BUSY_TABLE_REPEAT_MS, BUSY_TABLES},
    victims::DeadlockVictims,
    wire::output::Output,
};

/// The transactions, and the lock waits around their held sessions.
pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) databases: &'a [&'a Report],
}

impl Transactions for View<'_> {
    fn owner(&self, row: &Row) -> Option<Xid> {
        let owner = self.state.exclusive_holder(&row.resource, &row.key)?;
        let status = self.state.transaction(owner)?.status();
        (!matches!(status, Status::Stuck(_))).then_some(owner)
    }

    fn is_decided(&self, xid: Xid) -> bool {
        match self.state.transaction(xid) {
            Some(transaction) => transaction.decision().is_some(),
            None => self.state.whereabouts(xid) == Whereabouts::Forgotten,
        }
    }

    fn is_over(&self, xid: Xid, resource: &Resource) -> bool {
        let Some(transaction) = self.state.transaction(xid) else {
            return self.state.whereabouts(xid) == Whereabouts::Forgotten;
        };
        match transaction.status() {
            Status::RollingBack => {
                let mut branches = transaction.branches().iter();
                branches.all(|branch| branch.resource() != resource || branch.status().is_over())
            }
            status => status.decision().is_some(),
        }
    }

    fn waits_for(&self, xid: Xid) -> Vec<Xid> {
        let nested = self.state.nested_in(xid).map(|inner| inner.xid());
        let requests = self.state.waiting(xid).into_iter();
        let sessions = self.databases.iter().flat_map(|report| {
            let waiter = report.waiter_of(xid).into_iter();
            waiter.flat_map(|waiter| report.blockers(waiter))
        });
        nested
            .chain(requests.flat_map(|request| request.blocked_by))
            .chain(sessions.filter_map(|session| Xid::new(session.xid)))
            .collect()
    }
}

struct Session {
    resources: Vec<Resource>,
    output: Arc<Output<TurnEvent>>,
    /// When the agent was last told that each table is busy.
    told: HashMap<(Resource, Arc<str>), Timestamp>,
}

/// The queues, and the agents' sessions that use them.
#[derive(Default)]
pub(super) struct Turns {
    queues: Queues,
    sessions: HashMap<u64, Session>,
    /// A task calls [`review`](Self::review) regularly.
    is_reviewed: bool,
}

impl Turns {
    pub(super) fn open(
        &mut self,
        session: u64,
        resources: Vec<Resource>,
        output: Arc<Output<TurnEvent>>,
    ) {
        let opened = Session {
            resources,
            output,
            told: HashMap::new(),
        };
        self.sessions.insert(session, opened);
    }

    pub(super) fn close(&mut self, session: u64, view: &View<'_>, now: Timestamp) {
        self.sessions.remove(&session);
        self.queues.close(session, view, now);
        self.send_notices();
    }

    /// Returns whether the caller must start to [`review`](Self::review) the queues.
    pub(super) fn take(&mut self, request: Request, view: &View<'_>, now: Timestamp) -> bool {
        let table = (
            Arc::clone(&request.row.resource),
            Arc::clone(&request.table),
        );
        let collision = self.queues.take(request, view, now);
        let has_replicas = || {
            let serves = |session: &&Session| session.resources.contains(&table.0);
            self.sessions.values().filter(serves).nth(1).is_some()
        };
        match collision {
            Collision::None => {}
            // A lone agent knows all turns.
            Collision::WithTurn if !has_replicas() => {}
            Collision::WithTurn | Collision::WithRowLock => self.announce_busy(&table, now),
        }
        self.send_notices();
        self.queues.awaited().next().is_some() && !std::mem::replace(&mut self.is_reviewed, true)
    }

    pub(super) fn give_back(&mut self, ticket: Id, view: &View<'_>, now: Timestamp) {
        self.queues.give_back(ticket, view, now);
        self.send_notices();
    }

    pub(super) fn end(&mut self, ended: (Xid, bool), view: &View<'_>, now: Timestamp) {
        self.queues.end(ended, view, now);
        self.send_notices();
    }

    /// Returns whether to go on reviewing.
    pub(super) fn review(
        &mut self,
        view: &View<'_>,
        victims: &DeadlockVictims,
        now: Timestamp,
    ) -> bool {
        self.is_reviewed = self.queues.review(view, now);
        for notice in &self.queues.notices {
            if let Notice::Deadlocked(_, xid) = notice {
                tracing::info!(%xid, "refused a wait for a turn, to end a deadlock");
                victims.note(*xid);
            }
        }
        self.send_notices();
        self.is_reviewed
    }

    pub(super) fn note_blocked(&mut self, xid: Xid, by: Option<Vec<i64>>, now: Timestamp) {
        self.queues.note_blocked(xid, by, now);
    }

    /// Notes that an ordinary write checks these row locks. Its agent takes turns only in busy tables.
    pub(super) fn note_ordinary(&mut self, resource: &Resource, keys: &[LockKey], now: Timestamp) {
        let table_of = |key: &LockKey| {
            let (resource, key) = (Arc::clone(resource), Arc::clone(key));
            self.queues.table_of(&Row { resource, key }).cloned()
        };
        if let Some(table) = keys.iter().find_map(table_of) {
            self.announce_busy(&(Arc::clone(resource), table), now);
        }
    }

    fn announce_busy(&mut self, table: &(Resource, Arc<str>), now: Timestamp) {
        for session in self.sessions.values_mut() {
            let is_recent = |told: &Timestamp| now.since(*told) < BUSY_TABLE_REPEAT_MS;
            if !session.resources.contains(&table.0)
                || session.told.get(table).is_some_and(is_recent)
            {
                continue;
            }
            if session.told.len() >= BUSY_TABLES {
                session.told.clear();
            }
            session.told.insert(table.clone(), now);
            let body = Some(Body::Busy(BusyTable {
                resource: table.0.to_string(),
                table: table.1.to_string(),
            }));
            session.output.push(TurnEvent { body });
        }
    }

    fn send_notices(&mut self) {
        for notice in self.queues.notices.drain(..) {
            let (ticket, body) = match notice {
                Notice::Proceed(ticket) => (ticket, Body::Proceed(ticket.number)),
                Notice::Ended {
                    ticket,
                    is_rolled_back,
                } => {
                    let ended = TurnEnded {
                        ticket: ticket.number,
                        is_rolled_back,
                        is_deadlocked: false,
                    };
                    (ticket, Body::Ended(ended))
                }
                Notice::Deadlocked(ticket, _) => {
                    let ended = TurnEnded {
                        ticket: ticket.number,
                        is_rolled_back: false,
                        is_deadlocked: true,
                    };
                    (ticket, Body::Ended(ended))
                }
            };
            if let Some(session) = self.sessions.get(&ticket.session) {
                session.output.push(TurnEvent { body: Some(body) });
            }
        }
    }

    /// The resource in which a transaction waits for its turn, and the transaction that has it, or 0.
    pub(super) fn first_wait(&self, xid: Xid) -> Option<(Resource, u64)> {
        let mut queues = self.queues.involving(xid);
        let (row, queue) = queues.find(|(_, queue)| waiter_of(queue, xid).is_some())?;
        Some((Arc::clone(&row.resource), holder(queue).xid))
    }

    /// The transactions that are ahead of this one in its queues.
    pub(super) fn ahead_of(&self, xid: Xid) -> impl Iterator<Item = Xid> {
        self.queues.ahead_of(xid)
    }

    /// Whether others wait for a turn of this transaction.
    pub(super) fn is_awaited(&self, xid: Xid) -> bool {
        let is_ahead = |queue: &Queue| queue.ahead().any(|writer| writer.xid() == Some(xid));
        self.queues.involving(xid).any(|(_, queue)| is_ahead(queue))
    }

    /// The waits in all queues, the longest first. Or a transaction's own, and those in the queues that it holds up.
    pub(super) fn describe(&self, of: Option<Xid>, now: Timestamp) -> Vec<DatabaseWait> {
        let queues = match of {
            Some(xid) => Vec::from_iter(self.queues.involving(xid)),
            None => Vec::from_iter(self.queues.awaited()),
        };
        let mut waits = Vec::new();
        for (row, queue) in queues {
            let (table, length) = (&queue.table, queue.waiters.len());
            let describe = |waiter: &Waiter| DatabaseWait {
                resource: row.resource.to_string(),
                waiter: Some(DatabaseSession {
                    lock: format!("its turn at a row of {table}, in a queue of {length}"),
                    waiting_for_ms: now.since(waiter.since),
                    ..session(Some(waiter.writer))
                }),
                blocker: Some(holder(queue)),
                row: row.key.to_vec().into(),
                queue_length: u32::try_from(length).unwrap_or(u32::MAX),
            };
            match of.and_then(|xid| waiter_of(queue, xid)) {
                Some(own) => waits.push((false, own.since, describe(own))),
                None => waits.extend(
                    queue
                        .waiters
                        .iter()
                        .map(|it| (true, it.since, describe(it))),
                ),
            }
        }
        waits.sort_by_key(|&(is_behind, since, _)| (is_behind, since));
        waits.into_iter().map(|(.., wait)| wait).collect()
    }
}

fn waiter_of(queue: &Queue, xid: Xid) -> Option<&Waiter> {
    let mut waiters = queue.waiters.iter();
    waiters.find(|waiter| waiter.writer == Writer::Global(xid))
}

fn holder(queue: &Queue) -> DatabaseSession {
    session(queue.ahead().next())
}

fn session(writer: Option<Writer>) -> DatabaseSession {
    DatabaseSession {
        xid: writer.and_then(Writer::xid).map_or(0, Xid::get),
        state: QUEUED.to_owned(),
        ..DatabaseSession::default()
    }
}
