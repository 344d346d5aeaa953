//! The turns that this process has at rows, or waits for, in the coordinator's queues.
//!
//! A writer joins a turn's holders without awaiting a response, unless another transaction has the same
//! row in this process, or the coordinator has lately reported the table as busy. So a quiet table costs
//! no round trip. A wait fails only if the coordinator refuses it. In any other trouble, a writer goes ahead.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    hash::{DefaultHasher, Hash, Hasher as _},
    time::Instant,
};

use accede_proto::{
    Xid,
    v1::{
        AskAwaited, Blockers, TakeTurn, TurnRequest, turn_event::Body as Event, turn_request::Body,
    },
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{LockKey, RefusalCode, Refused};
use crate::{clock, limits};

/// The requests of a session, in the order in which they must be sent.
pub(crate) type Requests = mpsc::UnboundedReceiver<TurnRequest>;

/// Completes when a wait for a turn is over, with a value only if it was refused.
pub(crate) type Granted = oneshot::Receiver<Refused>;

#[derive(Debug)]
enum Link {
    /// There has been no session since then. The next one is told of all tickets.
    Down(Instant),
    Up(mpsc::UnboundedSender<TurnRequest>),
    /// The coordinator has no queues.
    Off,
}

#[derive(Debug)]
struct Ticket {
    request: TakeTurn,
    /// Its local transaction has committed, so only the coordinator ends it.
    is_kept: bool,
    /// The [`id`]s of its row and its table, and of those that its transaction has inserted.
    places: Vec<(u64, u64)>,
}

impl Ticket {
    fn has_writer_of(&self, other: &TakeTurn) -> bool {
        let own = &self.request;
        own.xid == other.xid && (own.xid != 0 || own.local_transaction == other.local_transaction)
    }
}

/// An agent's turns. It is not part of this crate's stable API.
#[derive(Debug)]
pub struct Turns(Mutex<State>);

#[derive(Debug)]
struct State {
    link: Link,
    /// When the coordinator was asked for a sign of life, if it has sent nothing since.
    pinged: Option<Instant>,
    last_number: u64,
    tickets: BTreeMap<u64, Ticket>,
    /// The tickets that do not hold their turn yet. Dropping a sender wakes its waiter.
    waiters: BTreeMap<u64, oneshot::Sender<Refused>>,
    /// The tickets for each row, by its [`id`].
    rows: HashMap<u64, Vec<u64>>,
    /// How many tickets each table has, by its [`id`].
    tables: HashMap<u64, usize>,
    /// Until when each table counts as busy, by its [`id`].
    busy: HashMap<u64, Instant>,
    questions: HashMap<u64, oneshot::Sender<bool>>,
    /// When a rollback last ended a turn in each table, by its [`id`].
    rollbacks: HashMap<u64, Instant>,
}

/// Identifies a table or a row of a resource. A collision only costs a round trip.
fn id(resource: &str, name: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (resource, name).hash(&mut hasher);
    hasher.finish()
}

fn refusal(is_deadlocked: bool) -> Refused {
    if is_deadlocked {
        let message = "waiting for the row would deadlock, because its owner waits for this global \
                       transaction; roll back and retry";
        Refused::new(RefusalCode::Deadlock, message)
    } else {
        let message = "the global transaction ended while this statement waited for a row; \
                       `accede tx why` shows the reason";
        Refused::new(RefusalCode::AlreadyDecided, message)
    }
}

impl Turns {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State {
            link: Link::Down(clock::now()),
            pinged: None,
            last_number: 0,
            tickets: BTreeMap::new(),
            waiters: BTreeMap::new(),
            rows: HashMap::new(),
            tables: HashMap::new(),
            busy: HashMap::new(),
            questions: HashMap::new(),
            rollbacks: HashMap::new(),
        }))
    }

    /// Begins a session. A new leader has no turns, so it is told of the holders, and then of the
    /// waiters in their order.
    pub(crate) fn connect(&self, opening: Body) -> Requests {
        let (sender, requests) = mpsc::unbounded_channel();
        let mut state = self.0.lock();
        (state.link, state.pinged) = (Link::Up(sender), None);
        state.send(opening);
        let all = state.tickets.values().map(|it| it.request.clone());
        let (waiters, mut holders): (Vec<_>, Vec<_>) =
            all.partition(|it| state.waiters.contains_key(&it.ticket));
        holders.iter_mut().for_each(|it| it.wait_limit_ms = 0);
        for request in holders.into_iter().chain(waiters) {
            state.send(Body::Take(request));
        }
        requests
    }

    pub(crate) fn disconnect(&self) {
        let mut state = self.0.lock();
        state.questions.clear();
        if matches!(state.link, Link::Up(_)) {
            state.link = Link::Down(clock::now());
        }
    }

    /// Lets all waiters go ahead, and takes no more turns until the next session.
    pub(crate) fn turn_off(&self) {
        let mut state = self.0.lock();
        state.link = Link::Off;
        state.questions.clear();
        while let Some((&ticket, _)) = state.tickets.first_key_value() {
            state.remove(ticket);
        }
    }

    pub(crate) fn handle(&self, event: Event) {
        let mut state = self.0.lock();
        state.pinged = None;
        match event {
            Event::Proceed(ticket) => drop(state.waiters.remove(&ticket)),
            Event::Ended(ended) => {
                if let Some(waiter) = state.waiters.remove(&ended.ticket) {
                    // The statement may have been canceled meanwhile.
                    let _ = waiter.send(refusal(ended.is_deadlocked));
                }
                let removed = state.remove(ended.ticket).filter(|_| ended.is_rolled_back);
                let places = removed.into_iter().flat_map(|ticket| ticket.places);
                (state.rollbacks).extend(places.map(|(_, table)| (table, clock::now())));
            }
            Event::Busy(busy) => {
                let now = clock::now();
                state.busy.retain(|_, until| now < *until);
                let table = id(&busy.resource, &busy.table);
                state.busy.insert(table, now + limits::CONTENDED_FOR);
            }
            Event::Awaited(awaited) => {
                if let Some(question) = state.questions.remove(&awaited.ticket) {
                    // The asker may have got its connection meanwhile.
                    let _ = question.send(awaited.is_awaited);
                }
            }
        }
    }

    /// Whether an ordinary write may have to wait in this table. It never needs the coordinator otherwise.
    pub(crate) fn is_in_use(&self, resource: &str, table: &str) -> bool {
        let (state, table) = (self.0.lock(), id(resource, table));
        matches!(state.link, Link::Up(_))
            && (state.tables.contains_key(&table) || state.is_busy(table))
    }

    /// Selects the rows of a table at which a global transaction has a turn in this process, or awaits one.
    pub(crate) fn taken_among(
        &self,
        resource: &str,
        table: &str,
        rows: &[LockKey],
    ) -> Vec<Vec<u8>> {
        let state = self.0.lock();
        let is_taken = |row: &&LockKey| {
            let tickets = state.rows.get(&id(resource, row)).into_iter().flatten();
            let mut requests = tickets.map(|ticket| &state.tickets[ticket].request);
            requests.any(|request| request.xid != 0 && request.table == table)
        };
        let taken = rows.iter().filter(is_taken).take(limits::MAX_TURNS);
        taken.map(|row| row.to_vec()).collect()
    }

    /// When a rollback last ended a turn in one of these tables.
    pub(crate) fn last_rollback<'a>(
        &self,
        resource: &str,
        tables: impl Iterator<Item = &'a str>,
    ) -> Option<Instant> {
        let state = self.0.lock();
        let last = |table: &str| state.rollbacks.get(&id(resource, table.to_lowercase()));
        tables.filter_map(last).max().copied()
    }

    /// Asks for a turn. Returns its ticket, unless none is needed, and what to wait for, if anything.
    /// A request without `local_transaction` begins a new one, which is identified by that ticket.
    pub(crate) fn take(&self, mut request: TakeTurn) -> Option<(u64, Option<Granted>)> {
        let mut state = self.0.lock();
        let (row, table) = (
            id(&request.resource, &request.row),
            id(&request.resource, &request.table),
        );
        let others = state.rows.get(&row).into_iter().flatten();
        let mut others = others.peekable();
        // An ordinary write goes on without the coordinator, unless its row is known to be taken.
        let is_busy = state.is_busy(table) && (request.xid != 0 || !state.is_silent());
        let has_rival = others.peek().is_some() || is_busy;
        let is_holder = others.any(|ticket| {
            !state.waiters.contains_key(ticket) && state.tickets[ticket].has_writer_of(&request)
        });
        if state.is_unavailable() || request.xid == 0 && !has_rival {
            return None;
        }
        if is_holder || !has_rival {
            request.wait_limit_ms = 0;
        }
        let ticket = state.next_number();
        request.ticket = ticket;
        if request.local_transaction == 0 {
            request.local_transaction = ticket;
        }
        let (waiter, granted) = (request.wait_limit_ms > 0).then(oneshot::channel).unzip();
        state.send(Body::Take(request.clone()));
        state.waiters.extend(waiter.map(|waiter| (ticket, waiter)));
        let (is_kept, places) = (false, Vec::new());
        state.tickets.insert(
            ticket,
            Ticket {
                request,
                is_kept,
                places,
            },
        );
        state.place(ticket, (row, table));
        Some((ticket, granted))
    }

    /// Waits for a turn, but not for long without a coordinator.
    ///
    /// # Errors
    /// If its transaction has ended, or is the victim of a deadlock.
    pub(crate) async fn wait(&self, ticket: u64, granted: &mut Granted) -> Result<(), Refused> {
        loop {
            if let Ok(ended) = timeout(limits::TURN_SILENCE / 4, &mut *granted).await {
                return ended.map_or(Ok(()), Err);
            }
            let mut state = self.0.lock();
            let is_unrivaled = state.is_unrivaled_ordinary(ticket);
            if state.is_unavailable() || is_unrivaled && state.is_silent() {
                state.give_back(ticket);
                return Ok(());
            }
            if is_unrivaled && state.pinged.is_none() {
                state.pinged = Some(clock::now());
                state.send(Body::AskAwaited(AskAwaited::default()));
            }
        }
    }

    /// Tells the queues which sessions of the database are in a transaction's way.
    pub(crate) fn note_blockers(&self, xid: Xid, database_sessions: Vec<i64>) {
        self.0.lock().send(Body::Blockers(Blockers {
            xid: xid.as_u64(),
            database_sessions,
        }));
    }

    pub(crate) fn give_back(&self, ticket: u64) {
        self.0.lock().give_back(ticket);
    }

    /// Keeps a turn until its global transaction can no longer undo the row. One ticket is enough for that.
    pub(crate) fn keep(&self, ticket: u64) {
        let mut state = self.0.lock();
        let Some(Ticket { request, .. }) = state.tickets.get(&ticket) else {
            return;
        };
        let others = state.rows.get(&id(&request.resource, &request.row));
        let mut others = others.into_iter().flatten().map(|it| &state.tickets[it]);
        if others.any(|other| other.is_kept && other.has_writer_of(request)) {
            state.give_back(ticket);
        } else if let Some(kept) = state.tickets.get_mut(&ticket) {
            kept.is_kept = true;
        }
    }

    /// Notes the rows that a branch has inserted, each with its table, so that a writer of one of them waits
    /// for the coordinator's response. One turn is enough to learn when they are decided.
    pub(crate) fn note_inserted(&self, xid: Xid, resource: &str, rows: &[(String, Vec<u8>)]) {
        let Some(((table, row), others)) = rows.split_first() else {
            return;
        };
        let request = TakeTurn {
            xid: xid.as_u64(),
            resource: resource.to_owned(),
            table: table.clone(),
            row: row.clone().into(),
            ..TakeTurn::default()
        };
        if let Some((ticket, _)) = self.take(request) {
            let mut state = self.0.lock();
            for (table, row) in others {
                state.place(ticket, (id(resource, row), id(resource, table)));
            }
        }
    }

    /// Whether others wait for a turn of this transaction.
    pub(crate) async fn is_awaited(&self, xid: Xid) -> bool {
        let (question, answer) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if !matches!(state.link, Link::Up(_)) {
                return false;
            }
            let (ticket, xid) = (state.next_number(), xid.as_u64());
            state.questions.insert(ticket, question);
            state.send(Body::AskAwaited(AskAwaited { ticket, xid }));
        }
        answer.await == Ok(true)
    }

    /// How many local transactions wait for a turn in this resource.
    pub(crate) fn waiters(&self, resource: &str) -> usize {
        self.0.lock().waiters_in(resource).count()
    }

    /// Lets the newest waiter in this resource go ahead, so that it soon frees its connection.
    /// Returns whether there was one.
    pub(crate) fn dismiss_waiter(&self, resource: &str) -> bool {
        let mut state = self.0.lock();
        let newest = state.waiters_in(resource).last();
        newest.inspect(|ticket| state.give_back(*ticket)).is_some()
    }
}

impl State {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn is_busy(&self, table: u64) -> bool {
        (self.busy.get(&table)).is_some_and(|until| clock::now() < *until)
    }

    fn is_unavailable(&self) -> bool {
        match self.link {
            Link::Down(since) => clock::now() >= since + limits::TURN_RECONNECT,
            Link::Up(_) => false,
            Link::Off => true,
        }
    }

    /// Whether the coordinator is gone or hangs, long before its keepalive would show that.
    fn is_silent(&self) -> bool {
        let is_overdue = |pinged| clock::now() >= pinged + limits::TURN_SILENCE;
        !matches!(self.link, Link::Up(_)) || self.pinged.is_some_and(is_overdue)
    }

    /// Whether this is an ordinary write that waits only because its table is busy.
    fn is_unrivaled_ordinary(&self, ticket: u64) -> bool {
        self.tickets.get(&ticket).is_some_and(|own| {
            let mut all = own.places.iter().flat_map(|(row, _)| &self.rows[row]);
            all.all(|ticket| self.tickets[ticket].request.xid == 0)
        })
    }

    fn waiters_in(&self, resource: &str) -> impl Iterator<Item = u64> {
        let waiters = self.waiters.keys().copied();
        waiters.filter(move |ticket| self.tickets[ticket].request.resource == resource)
    }

    fn send(&self, body: Body) {
        if let Link::Up(requests) = &self.link {
            // If the session has ended, the next one is told of all tickets.
            let _ = requests.send(TurnRequest { body: Some(body) });
        }
    }

    fn place(&mut self, ticket: u64, (row, table): (u64, u64)) {
        if let Some(known) = self.tickets.get_mut(&ticket) {
            known.places.push((row, table));
            self.rows.entry(row).or_default().push(ticket);
            *self.tables.entry(table).or_default() += 1;
        }
    }

    fn give_back(&mut self, ticket: u64) {
        if self.remove(ticket).is_some() {
            self.send(Body::GiveBack(ticket));
        }
    }

    fn remove(&mut self, ticket: u64) -> Option<Ticket> {
        let removed = self.tickets.remove(&ticket)?;
        self.waiters.remove(&ticket);
        for &(row, table) in &removed.places {
            if let Entry::Occupied(mut row) = self.rows.entry(row) {
                row.get_mut().retain(|other| *other != ticket);
                if row.get().is_empty() {
                    row.remove();
                }
            }
            if let Entry::Occupied(mut count) = self.tables.entry(table) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        Some(removed)
    }
}
