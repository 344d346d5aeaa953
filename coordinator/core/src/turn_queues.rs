//! The queues in which writers wait for a row before they lock it in their database.
//!
//! Turns are exclusive, and granted in order of arrival. They are only advice, so a leader keeps them in
//! memory. In trouble, a waiter goes ahead and shares the turn, so that the check at its commit
//! decides. [`Queues::review`] says when.

mod review;
#[cfg(test)]
mod tests;

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    vec::Vec,
};

use self::review::Blocked;
use crate::{
    LockKey, Resource, Timestamp, Xid,
    hash::HashMap,
    limits::{MAX_TURN_WAITERS, MAX_TURNS},
};

/// A row, or one of its unique values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Row {
    /// Its database.
    pub resource: Resource,
    /// Its lock key.
    pub key: LockKey,
}

/// A number that an agent has chosen, and the session in which it is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// The agent's session with the leader.
    pub session: u64,
    /// The agent's number.
    pub number: u64,
}

/// Who wants a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Writer {
    /// A global transaction, with all its branches.
    Global(Xid),
    /// A local transaction outside any global one.
    Local(Id),
}

impl Writer {
    /// Its global transaction, if any.
    #[must_use]
    pub fn xid(self) -> Option<Xid> {
        match self {
            Self::Global(xid) => Some(xid),
            Self::Local(_) => None,
        }
    }
}

/// The locks that a waiting local transaction holds in its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalLocks {
    /// It has run nothing yet.
    None,
    /// As far as its statements show, only on rows that it has inserted, or for which it has the turn.
    Known,
    /// On any rows.
    Unknown,
}

/// A request for a turn.
#[derive(Clone, Debug)]
pub struct Request {
    /// Identifies the request, and then the turn.
    pub ticket: Id,
    /// Who asks.
    pub writer: Writer,
    /// For which row.
    pub row: Row,
    /// The name of the row's table.
    pub table: Arc<str>,
    /// How long to wait in a queue that does not move. 0 joins the holders at once, without a notice.
    pub limit_ms: u64,
    /// What the writer has locked.
    pub local_locks: LocalLocks,
    /// Its session in the database, if the reports of blocked transactions would name it.
    pub database_session: Option<i64>,
}

/// What to tell a ticket's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The wait is over, and the statement may run.
    Proceed(Id),
    /// The turn has ended with its transaction. A statement that was still waiting must fail.
    Ended {
        /// The ticket, which is forgotten.
        ticket: Id,
        /// The row may have been undone.
        is_rolled_back: bool,
    },
    /// The ticket is forgotten, and its statement must fail, because this transaction is the victim of
    /// a deadlock.
    Deadlocked(Id, Xid),
}

/// Whom a request has found in its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collision {
    /// Nobody.
    None,
    /// Another writer that has or awaits the turn.
    WithTurn,
    /// The row's owner has taken no turn, so no agent knows of it.
    WithRowLock,
}

/// What the queues need to know about transactions.
pub trait Transactions {
    /// The exclusive holder of a row lock, unless it is stuck.
    fn owner(&self, row: &Row) -> Option<Xid>;
    /// Whether a transaction is decided, so that it has nothing more to write.
    fn is_decided(&self, xid: Xid) -> bool;
    /// Whether a transaction is decided, and no undo of its rows in this resource is under way.
    fn is_over(&self, xid: Xid, resource: &Resource) -> bool;
    /// Whom a transaction waits for, other than in these queues.
    fn waits_for(&self, xid: Xid) -> Vec<Xid>;
}

/// A request that waits.
#[derive(Debug)]
pub struct Waiter {
    ticket: Id,
    /// Who waits.
    pub writer: Writer,
    /// When it asked.
    pub since: Timestamp,
    limit_ms: u64,
    local_locks: LocalLocks,
    database_session: Option<i64>,
    /// The row lock's owner that this waiter has found at the head of the queue. It does not wait for
    /// later owners, which have taken no turn and could starve it.
    owner: Option<Xid>,
}

/// The holders of one row's turn, and its waiters.
#[derive(Debug)]
pub struct Queue {
    /// The name of the row's table.
    pub table: Arc<str>,
    holders: Vec<(Id, Writer)>,
    /// In order of arrival.
    pub waiters: VecDeque<Waiter>,
    /// When the turn was last passed on.
    moved: Timestamp,
    /// When a holder last left, which may have freed those who shared its turn.
    holder_left: Timestamp,
}

impl Queue {
    /// Those whom the first waiter waits for.
    pub fn ahead(&self) -> impl Iterator<Item = Writer> {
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

/// A row has a queue only while it has a holder or a waiter. The caller passes on `notices` after each
/// call, and calls [`review`](Self::review) regularly while anyone waits.
#[derive(Debug, Default)]
pub struct Queues {
    queues: HashMap<Row, Queue>,
    tickets: BTreeMap<Id, (Row, Writer)>,
    /// The rows in whose queues each transaction has a ticket, or is awaited as the lock's owner.
    rows_of: HashMap<Xid, Vec<Row>>,
    /// The rows that have waiters.
    awaited: BTreeSet<Row>,
    blocked: BTreeMap<Xid, Blocked>,
    /// What the agents have yet to be told.
    pub notices: Vec<Notice>,
}

impl Queues {
    /// Grants a turn, or queues the request.
    pub fn take(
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
        let is_over = writer.xid().is_some_and(is_over);
        if is_over || self.tickets.len() >= MAX_TURNS {
            if !is_over {
                self.notices.push(Notice::Proceed(ticket));
            }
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
            holder_left: now,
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
        } else if collision == Collision::None || queue.waiters.len() >= MAX_TURN_WAITERS {
            queue.holders.push((ticket, writer));
            self.notices.push(Notice::Proceed(ticket));
        } else {
            queue.waiters.push_back(Waiter {
                ticket,
                writer,
                since: now,
                limit_ms: request.limit_ms,
                local_locks: request.local_locks,
                database_session: request.database_session,
                owner: None,
            });
            self.awaited.insert(row.clone());
            self.advance(&row, transactions, now);
        }
        collision
    }

    /// Ends a ticket's turn, or its wait.
    pub fn give_back(&mut self, ticket: Id, transactions: &impl Transactions, now: Timestamp) {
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
            if queue
                .holders
                .extract_if(.., |(held, _)| *held == ticket)
                .count()
                > 0
            {
                queue.holder_left = now;
            }
            queue.waiters.retain(|waiter| waiter.ticket != ticket);
        }
        self.advance(&row, transactions, now);
    }

    /// Gives back all tickets of a session.
    pub fn close(&mut self, session: u64, transactions: &impl Transactions, now: Timestamp) {
        let own = Id { session, number: 0 }..=Id {
            session,
            number: u64::MAX,
        };
        for ticket in Vec::from_iter(self.tickets.range(own).map(|(ticket, _)| *ticket)) {
            self.give_back(ticket, transactions, now);
        }
    }

    /// Ends the turns and waits of a transaction that can no longer undo anything.
    pub fn end(
        &mut self,
        (xid, is_rolled_back): (Xid, bool),
        transactions: &impl Transactions,
        now: Timestamp,
    ) {
        for row in self.rows_of.remove(&xid).unwrap_or_default() {
            let is_own = |other| other == xid;
            self.expel(&row, (is_own, is_own), is_rolled_back, now);
            self.advance(&row, transactions, now);
        }
    }

    /// Ends the turns and the waits of the transactions that the two conditions select.
    fn expel(
        &mut self,
        row: &Row,
        (ends_turn, ends_wait): (impl Fn(Xid) -> bool, impl Fn(Xid) -> bool),
        is_rolled_back: bool,
        now: Timestamp,
    ) {
        let Some(queue) = self.queues.get_mut(row) else {
            return;
        };
        let holders = queue
            .holders
            .extract_if(.., |(_, it)| it.xid().is_some_and(&ends_turn));
        let mut ended = Vec::from_iter(holders.map(|(ticket, _)| ticket));
        if !ended.is_empty() {
            queue.holder_left = now;
        }
        queue.waiters.retain(|waiter| {
            let ends = waiter.writer.xid().is_some_and(&ends_wait);
            ended.extend(ends.then_some(waiter.ticket));
            !ends
        });
        for ticket in ended {
            self.tickets.remove(&ticket);
            self.notices.push(Notice::Ended {
                ticket,
                is_rolled_back,
            });
        }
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

    /// The queues that have waiters.
    pub fn awaited(&self) -> impl Iterator<Item = (&Row, &Queue)> {
        let rows = self.awaited.iter();
        rows.filter_map(|row| self.queues.get_key_value(row))
    }

    /// The queues with waiters in which a transaction waits or is awaited.
    pub fn involving(&self, xid: Xid) -> impl Iterator<Item = (&Row, &Queue)> {
        let rows = self.rows_of.get(&xid).into_iter().flatten();
        let rows: BTreeSet<&Row> = rows.filter(|row| self.awaited.contains(*row)).collect();
        rows.into_iter()
            .filter_map(|row| self.queues.get_key_value(row))
    }

    /// The transactions that are ahead of this one in the queues in which it waits.
    pub fn ahead_of(&self, xid: Xid) -> impl Iterator<Item = Xid> {
        let is_own = move |waiter: &Waiter| waiter.writer == Writer::Global(xid);
        let queues = self.involving(xid).map(|(_, queue)| queue);
        let queues = queues.filter(move |queue| queue.waiters.iter().any(is_own));
        queues.flat_map(Queue::ahead).filter_map(Writer::xid)
    }

    /// The table of a row whose turn somebody holds.
    #[must_use]
    pub fn table_of(&self, row: &Row) -> Option<&Arc<str>> {
        self.queues.get(row).map(|queue| &queue.table)
    }

    /// Whether nothing is held, awaited or remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
            && self.tickets.is_empty()
            && self.rows_of.is_empty()
            && self.awaited.is_empty()
    }
}
