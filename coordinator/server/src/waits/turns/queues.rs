//! The queues in which writers wait for a row before they lock it in their database.
//!
//! Turns are exclusive, and granted in order of arrival. No request is ever refused. In any trouble, a
//! waiter goes ahead and shares the turn, so that the check at its commit decides:
//!
//! | Trouble | Who goes ahead |
//! |---|---|
//! | A queue is full, or has not moved within a waiter's limit | That waiter |
//! | Waits form a cycle | The waiters in it, so that the state machine sees the deadlock |
//! | A transaction ahead is blocked in its database, or an ordinary one stalls | The waiters whose locks may be the cause |

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};

use accede_core::{LockKey, Resource, Timestamp, Xid};
use accede_proto::v1::LocalLocks;

use crate::limits::{BLOCKED_PATIENCE_MS, BLOCKED_REPORT_GAP_MS, TURN_WAITERS, TURNS};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Row {
    pub(crate) resource: Resource,
    pub(crate) key: LockKey,
}

/// A number that an agent has chosen, and the session in which it is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Id {
    pub(crate) session: u64,
    pub(crate) number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Writer {
    Global(Xid),
    /// A local transaction outside any global one.
    Local(Id),
}

impl Writer {
    pub(super) fn xid(self) -> Option<Xid> {
        match self {
            Self::Global(xid) => Some(xid),
            Self::Local(_) => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) ticket: Id,
    pub(crate) writer: Writer,
    pub(crate) row: Row,
    pub(crate) table: Arc<str>,
    /// 0 joins the holders at once, without a notice.
    pub(crate) limit_ms: u64,
    pub(crate) local_locks: LocalLocks,
}

/// What to tell a ticket's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    Proceed(Id),
    Ended { ticket: Id, is_rolled_back: bool },
}

/// Whom a request has found in its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Collision {
    None,
    WithTurn,
    /// The row's owner has taken no turn, so no agent knows of it.
    WithRowLock,
}

/// What the queues need to know about transactions.
pub(super) trait Transactions {
    /// The exclusive holder of a row lock, unless it is stuck.
    fn owner(&self, row: &Row) -> Option<Xid>;
    /// Whether a transaction is decided, and no undo of its rows in this resource is under way.
    fn is_over(&self, xid: Xid, resource: &Resource) -> bool;
    /// Whom a transaction waits for, other than in these queues.
    fn waits_for(&self, xid: Xid) -> Vec<Xid>;
}

pub(super) struct Waiter {
    ticket: Id,
    pub(super) writer: Writer,
    pub(super) since: Timestamp,
    limit_ms: u64,
    local_locks: LocalLocks,
    /// The row lock's owner that this waiter has found at the head of the queue. It does not wait for
    /// later owners, which have taken no turn and could starve it.
    owner: Option<Xid>,
}

pub(super) struct Queue {
    pub(super) table: Arc<str>,
    holders: Vec<(Id, Writer)>,
    pub(super) waiters: VecDeque<Waiter>,
    moved: Timestamp,
}

impl Queue {
    /// Those whom the first waiter waits for.
    pub(super) fn ahead(&self) -> impl Iterator<Item = Writer> {
        let owner = self.waiters.front().and_then(|first| first.owner);
        let holders = self.holders.iter().map(|(_, writer)| *writer);
        holders.chain(owner.map(Writer::Global))
    }

    fn is_held_by(&self, writer: Writer) -> bool {
        self.holders.iter().any(|(_, holder)| *holder == writer)
    }

    /// Makes holders of the waiters that `is_chosen` selects.
    fn admit(&mut self, notices: &mut Vec<Notice>, is_chosen: impl Fn(&Waiter) -> bool) {
        self.waiters.retain(|waiter| {
            let is_chosen = is_chosen(waiter);
            if is_chosen {
                self.holders.push((waiter.ticket, waiter.writer));
                notices.push(Notice::Proceed(waiter.ticket));
            }
            !is_chosen
        });
    }
}

/// A series of reports that a transaction is blocked in its database.
struct Blocked {
    first: Timestamp,
    last: Timestamp,
}

/// A row has a queue only while it has a holder or a waiter. The caller passes on `notices` after each
/// call, and calls [`review`](Self::review) regularly while anyone waits.
#[derive(Default)]
pub(super) struct Queues {
    queues: HashMap<Row, Queue>,
    tickets: HashMap<Id, (Row, Writer)>,
    /// The rows in whose queues each transaction has a ticket, or is awaited as the lock's owner.
    rows_of: HashMap<Xid, Vec<Row>>,
    /// The rows that have waiters.
    awaited: HashSet<Row>,
    blocked: HashMap<Xid, Blocked>,
    pub(super) notices: Vec<Notice>,
}

impl Queues {
    pub(super) fn take(
        &mut self,
        request: Request,
        transactions: &impl Transactions,
        now: Timestamp,
    ) -> Collision {
        let (ticket, writer, row) = (request.ticket, request.writer, request.row);
        let is_over = |xid| transactions.is_over(xid, &row.resource);
        if self.tickets.contains_key(&ticket) {
            return Collision::None;
        }
        if writer.xid().is_some_and(is_over) || self.tickets.len() >= TURNS {
            self.notices.push(Notice::Ended {
                ticket,
                is_rolled_back: false,
            });
            return Collision::None;
        }
        self.tickets.insert(ticket, (row.clone(), writer));
        if let Some(xid) = writer.xid() {
            self.rows_of.entry(xid).or_default().push(row.clone());
            // It has got past whatever blocked it.
            self.blocked.remove(&xid);
        }
        let queue = self.queues.entry(row.clone()).or_insert_with(|| Queue {
            table: request.table,
            holders: Vec::new(),
            waiters: VecDeque::new(),
            moved: now,
        });
        let owner = transactions.owner(&row).map(Writer::Global);
        let collision = match owner {
            _ if owner == Some(writer) || queue.is_held_by(writer) => Collision::None,
            Some(owner) if !queue.is_held_by(owner) => Collision::WithRowLock,
            _ if queue.holders.is_empty() && queue.waiters.is_empty() => Collision::None,
            _ => Collision::WithTurn,
        };
        if request.limit_ms == 0 {
            queue.holders.push((ticket, writer));
        } else if collision == Collision::None || queue.waiters.len() >= TURN_WAITERS {
            queue.holders.push((ticket, writer));
            self.notices.push(Notice::Proceed(ticket));
        } else {
            queue.waiters.push_back(Waiter {
                ticket,
                writer,
                since: now,
                limit_ms: request.limit_ms,
                local_locks: request.local_locks,
                owner: None,
            });
            self.awaited.insert(row.clone());
            self.advance(&row, transactions, now);
        }
        collision
    }

    /// Ends a ticket's turn, or its wait.
    pub(super) fn give_back(
        &mut self,
        ticket: Id,
        transactions: &impl Transactions,
        now: Timestamp,
    ) {
        let Some((row, writer)) = self.tickets.remove(&ticket) else {
            return;
        };
        if let Some(xid) = writer.xid()
            && let Some(rows) = self.rows_of.get_mut(&xid)
        {
            if let Some(position) = rows.iter().rposition(|known| *known == row) {
                rows.swap_remove(position);
            }
            if rows.is_empty() {
                self.rows_of.remove(&xid);
            }
        }
        if let Some(queue) = self.queues.get_mut(&row) {
            queue.holders.retain(|(held, _)| *held != ticket);
            queue.waiters.retain(|waiter| waiter.ticket != ticket);
        }
        self.advance(&row, transactions, now);
    }

    /// Gives back all tickets of a session.
    pub(super) fn close(&mut self, session: u64, transactions: &impl Transactions, now: Timestamp) {
        let own = |ticket: &&Id| ticket.session == session;
        for ticket in Vec::from_iter(self.tickets.keys().filter(own).copied()) {
            self.give_back(ticket, transactions, now);
        }
    }

    /// Ends the turns and waits of a transaction that can no longer undo anything.
    pub(super) fn end(
        &mut self,
        (xid, is_rolled_back): (Xid, bool),
        transactions: &impl Transactions,
        now: Timestamp,
    ) {
        for row in self.rows_of.remove(&xid).unwrap_or_default() {
            self.expel(&row, |writer| writer == xid, is_rolled_back);
            self.advance(&row, transactions, now);
        }
    }

    fn expel(&mut self, row: &Row, is_over: impl Fn(Xid) -> bool, is_rolled_back: bool) {
        let Some(queue) = self.queues.get_mut(row) else {
            return;
        };
        let mut stays = |ticket: Id, writer: Writer| {
            let is_over = writer.xid().is_some_and(&is_over);
            if is_over {
                self.tickets.remove(&ticket);
                self.notices.push(Notice::Ended {
                    ticket,
                    is_rolled_back,
                });
            }
            !is_over
        };
        queue
            .holders
            .retain(|&(ticket, writer)| stays(ticket, writer));
        queue.waiters.retain(|one| stays(one.ticket, one.writer));
    }

    /// Grants the turn to the first waiter, if nobody is ahead of it.
    fn advance(&mut self, row: &Row, transactions: &impl Transactions, now: Timestamp) {
        let Some(queue) = self.queues.get_mut(row) else {
            return;
        };
        if let Some(first) = queue.waiters.front_mut() {
            let writer = first.writer;
            if queue.holders.iter().all(|(_, holder)| *holder == writer) {
                let owner = transactions.owner(row);
                match (owner.filter(|xid| Some(*xid) != writer.xid()), first.owner) {
                    (Some(owner), None) => {
                        first.owner = Some(owner);
                        self.rows_of.entry(owner).or_default().push(row.clone());
                    }
                    (Some(owner), Some(awaited)) if owner == awaited => {}
                    _ => {
                        queue.moved = now;
                        queue.admit(&mut self.notices, |waiter| waiter.writer == writer);
                    }
                }
            }
        }
        if queue.waiters.is_empty() {
            self.awaited.remove(row);
            if queue.holders.is_empty() {
                self.queues.remove(row);
            }
        }
    }

    pub(super) fn note_blocked(&mut self, xid: Xid, now: Timestamp) {
        if !self.awaited.is_empty() && self.rows_of.contains_key(&xid) {
            let (first, last) = (now, now);
            let blocked = self.blocked.entry(xid).or_insert(Blocked { first, last });
            blocked.last = now;
        }
    }

    /// Lets the waiters go ahead that are in trouble. Returns whether any still wait.
    pub(super) fn review(&mut self, transactions: &impl Transactions, now: Timestamp) -> bool {
        self.blocked
            .retain(|_, blocked| now.since(blocked.last) <= BLOCKED_PATIENCE_MS);
        // An undo can end long before its transaction, and a withdrawn branch releases its row lock.
        for row in self.awaited.clone() {
            self.expel(&row, |xid| transactions.is_over(xid, &row.resource), true);
            self.advance(&row, transactions, now);
        }
        for (row, ahead) in self.all_ahead(transactions) {
            let is_current =
                |(_, it): &(Xid, &Blocked)| now.since(it.last) <= BLOCKED_REPORT_GAP_MS;
            let reports = ahead.iter().filter_map(|one| one.xid());
            let reports = reports.filter_map(|xid| Some((xid, self.blocked.get(&xid)?)));
            let reports = Vec::from_iter(reports.filter(is_current));
            let blocked_ms = reports.iter().map(|(_, it)| it.last.since(it.first)).max();
            let sharers = Vec::from_iter(reports.iter().flat_map(|(xid, _)| self.sharers(*xid)));
            let Some(queue) = self.queues.get_mut(&row) else {
                continue;
            };
            let moved = queue.moved;
            // Nobody reports an ordinary write as blocked.
            let is_ordinary_ahead = ahead.iter().any(|one| one.xid().is_none());
            queue.admit(&mut self.notices, |waiter| {
                let stalled_ms = now.since(moved.max(waiter.since));
                let blocked_ms = blocked_ms
                    .or((is_ordinary_ahead && stalled_ms >= BLOCKED_REPORT_GAP_MS)
                        .then_some(stalled_ms));
                let may_block = match waiter.local_locks {
                    LocalLocks::None => false,
                    // Such locks are seldom the cause, and going ahead risks an error.
                    LocalLocks::Known => blocked_ms >= Some(BLOCKED_PATIENCE_MS),
                    LocalLocks::Unknown => blocked_ms.is_some(),
                };
                may_block
                    || sharers.contains(&waiter.writer)
                    || ahead.contains(&waiter.writer)
                    || stalled_ms >= waiter.limit_ms
            });
            self.advance(&row, transactions, now);
        }
        if self.awaited.is_empty() {
            self.blocked.clear();
        }
        !self.awaited.is_empty()
    }

    /// Those who hold a turn together with this transaction, and so may have locked its row.
    fn sharers(&self, xid: Xid) -> impl Iterator<Item = Writer> {
        let rows = self.rows_of.get(&xid).into_iter().flatten();
        let queues = rows.filter_map(|row| self.queues.get(row));
        let held = queues.filter(move |queue| queue.is_held_by(Writer::Global(xid)));
        held.flat_map(|queue| queue.holders.iter().map(|(_, holder)| *holder))
    }

    /// For each row with waiters, everyone whom they wait for, directly or not.
    fn all_ahead(&self, transactions: &impl Transactions) -> Vec<(Row, HashSet<Writer>)> {
        let mut places: HashMap<Writer, Vec<&Queue>> = HashMap::new();
        for (_, queue) in self.awaited() {
            for waiter in &queue.waiters {
                places.entry(waiter.writer).or_default().push(queue);
            }
        }
        let search = |(row, queue): (&Row, &Queue)| {
            let (mut open, mut seen) = (Vec::from_iter(queue.ahead()), HashSet::new());
            while let Some(writer) = open.pop() {
                if seen.insert(writer) {
                    let queues = places.get(&writer).into_iter().flatten();
                    open.extend(queues.flat_map(|queue| queue.ahead()));
                    let others = writer.xid().map(|xid| transactions.waits_for(xid));
                    open.extend(others.into_iter().flatten().map(Writer::Global));
                }
            }
            (row.clone(), seen)
        };
        self.awaited().map(search).collect()
    }

    /// The queues that have waiters.
    pub(super) fn awaited(&self) -> impl Iterator<Item = (&Row, &Queue)> {
        let rows = self.awaited.iter();
        rows.filter_map(|row| self.queues.get_key_value(row))
    }

    /// The queues with waiters in which a transaction waits or is awaited.
    pub(super) fn involving(&self, xid: Xid) -> impl Iterator<Item = (&Row, &Queue)> {
        let rows = self.rows_of.get(&xid).into_iter().flatten();
        let rows: HashSet<&Row> = rows.filter(|row| self.awaited.contains(*row)).collect();
        rows.into_iter()
            .filter_map(|row| self.queues.get_key_value(row))
    }

    /// The table of a row whose turn somebody holds.
    pub(super) fn table_of(&self, row: &Row) -> Option<&Arc<str>> {
        self.queues.get(row).map(|queue| &queue.table)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
            && self.tickets.is_empty()
            && self.rows_of.is_empty()
            && self.awaited.is_empty()
    }
}
