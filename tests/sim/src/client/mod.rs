//! A model client that generates XIDs under a lease, begins transactions, calls agents, and
//! requests the decision.

mod action;
mod call;
mod saga;
mod script;
mod services;
mod transaction;
mod worker;

use std::collections::{BTreeMap, VecDeque};

use accede_core::{
    Begin, BeginUnderLock, BranchId, Command, LeaseWorker, ProcessId, Reply, Xid,
    calls::CallAttempt,
};

pub(crate) use self::saga::REFUSED_INPUT;
use self::{transaction::Transaction, worker::Lease};
use crate::{
    environment::Env,
    message::{Address, Message, Outcome, Peer, Request, Response},
    oracle::Observation,
};

/// A client's timers and internal events.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientEvent {
    Start,
    ConnectionLost(u64),
    Connect,
    Renew,
    /// Begins the client's next transaction, if any are left.
    Next,
    /// Runs the next step of a transaction.
    Advance(Xid),
    /// A call to an agent or to the coordinator times out.
    WorkTimeout(Xid, u64),
    /// The work of a callback action ends.
    ActionWorked(Xid, BranchId, u64),
    /// An attempt of this call reaches its service.
    CallArrives(Xid, u64),
    /// Sends or resends the request for the decision.
    AskDecision(Xid, u64),
    /// The client rolls back a transaction whose saga may still be running.
    AbortSaga(Xid, u64),
    /// The request for the decision times out.
    RequestTimeout(Xid, u64),
}

/// A request that is waiting for the coordinator's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Open { sent: u64 },
    Renew { sent: u64 },
    Begin(Xid),
    Outcome(Xid),
    AddAction(Xid),
    Start(CallAttempt),
    Service,
}

/// A begin that is resent on each new connection until the coordinator has logged it.
#[derive(Clone, Debug)]
struct PendingBegin {
    xid: Xid,
    begin: Begin,
    lock: Option<Xid>,
}

/// A model client. The struct persists across restarts, which `incarnation` counts.
pub(crate) struct Client {
    number: usize,
    incarnation: u32,
    alive: bool,
    process: ProcessId,
    session: u64,
    connected: bool,
    lease: Option<Lease>,
    /// The timestamp and sequence number of the latest XID generated under the current worker id.
    last: Option<(u64, u64)>,
    /// Begin requests that the coordinator has not acknowledged yet.
    begins: VecDeque<PendingBegin>,
    calls: BTreeMap<u64, Call>,
    last_tag: u64,
    transactions: BTreeMap<Xid, Transaction>,
    /// The number of transactions still to begin.
    left: u64,
}

impl Client {
    pub(crate) fn new(number: usize, transactions: u64) -> Self {
        Self {
            number,
            incarnation: 0,
            alive: false,
            process: ProcessId(0),
            session: 0,
            connected: false,
            lease: None,
            last: None,
            begins: VecDeque::new(),
            calls: BTreeMap::new(),
            last_tag: 0,
            transactions: BTreeMap::new(),
            left: transactions,
        }
    }

    pub(crate) fn me(&self) -> Peer {
        Peer {
            address: Address::Client(self.number),
            incarnation: self.incarnation,
            process: self.process,
            session: self.session,
        }
    }

    /// Describes the client's unfinished work, if any.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        match self {
            Self { alive: false, .. } => Some("a client is down"),
            Self { left, .. } if *left > 0 => Some("a client has transactions to begin"),
            Self { transactions, .. } if !transactions.is_empty() => {
                Some("a client is waiting for a transaction to end")
            }
            Self { .. } => None,
        }
    }

    fn next_tag(&mut self) -> u64 {
        self.last_tag += 1;
        self.last_tag
    }

    pub(crate) fn handle(&mut self, env: &mut Env, incarnation: u32, event: ClientEvent) {
        if incarnation != self.incarnation {
            return;
        }
        match event {
            ClientEvent::Start => self.start(env),
            ClientEvent::ConnectionLost(session) => self.connection_lost(env, session),
            ClientEvent::Connect => self.connect(env),
            ClientEvent::Renew => self.renew(env),
            ClientEvent::Next => self.next(env),
            ClientEvent::Advance(xid) => self.advance(env, xid),
            ClientEvent::WorkTimeout(xid, tag) => self.work_timeout(env, xid, tag),
            ClientEvent::ActionWorked(xid, id, tag) => self.action_worked(env, xid, id, tag),
            ClientEvent::CallArrives(xid, call) => self.call_arrives(env, xid, call),
            ClientEvent::AskDecision(xid, tag) => self.ask_decision(env, xid, tag),
            ClientEvent::AbortSaga(xid, tag) => self.abort_saga(env, xid, tag),
            ClientEvent::RequestTimeout(xid, tag) => self.request_timed_out(env, xid, tag),
        }
    }

    fn start(&mut self, env: &mut Env) {
        if self.alive {
            return;
        }
        self.alive = true;
        self.process = env.new_process();
        env.note(self.me().address, None, || "starts".to_owned());
        self.connect(env);
        env.client_later(5_000, self.me(), ClientEvent::Renew);
        let ms = env.random.between(10, 1_000);
        env.client_later(ms, self.me(), ClientEvent::Next);
    }

    /// Crashes the client, which abandons its transactions, and schedules its restart.
    pub(crate) fn die(&mut self, env: &mut Env) {
        if !self.alive {
            return;
        }
        env.note(self.me().address, None, || "dies".to_owned());
        self.alive = false;
        self.incarnation += 1;
        self.connected = false;
        self.lease = None;
        self.last = None;
        self.begins.clear();
        self.calls.clear();
        self.transactions.clear();
        let ms = env.random.between(100, 10_000);
        env.client_later(ms, self.me(), ClientEvent::Start);
    }

    fn connection_lost(&mut self, env: &mut Env, session: u64) {
        if !self.alive || session < self.session {
            return;
        }
        // Ignore any late response to the previous connection attempt.
        self.calls
            .retain(|_, call| !matches!(call, Call::Open { .. }));
        if !self.connected {
            return;
        }
        env.note(self.me().address, None, || {
            "loses its connection".to_owned()
        });
        self.reopen(env);
    }

    /// Drops the connection to the coordinator and reconnects.
    fn reopen(&mut self, env: &mut Env) {
        self.connected = false;
        self.connect(env);
    }

    /// Tries to connect to the coordinator, and schedules a retry.
    fn connect(&mut self, env: &mut Env) {
        if !self.alive || self.connected {
            return;
        }
        self.session += 1;
        let tag = self.next_tag();
        let command = Command::LeaseWorker(LeaseWorker {
            process: self.process,
            name: format!("client {}", self.number),
            worker: self.lease.as_ref().map(|lease| lease.worker),
        });
        self.calls
            .retain(|_, call| !matches!(call, Call::Open { .. }));
        self.calls.insert(tag, Call::Open { sent: env.now });
        let sent_through = self.begins.back().map(|begin| begin.xid);
        env.ask(self.me(), tag, Request::Open(command, sent_through));
        let ms = env.random.between(300, 1_200);
        env.client_later(ms, self.me(), ClientEvent::Connect);
    }

    /// Renews the worker lease, and schedules the next renewal.
    fn renew(&mut self, env: &mut Env) {
        env.client_later(5_000, self.me(), ClientEvent::Renew);
        let Some(worker) = self.lease.as_ref().map(|lease| lease.worker) else {
            return;
        };
        if self.connected {
            let tag = self.next_tag();
            self.calls
                .retain(|_, call| !matches!(call, Call::Renew { .. }));
            self.calls.insert(tag, Call::Renew { sent: env.now });
            let (process, name) = (self.process, String::new());
            let command = LeaseWorker {
                process,
                name,
                worker: Some(worker),
            };
            env.ask(
                self.me(),
                tag,
                Request::Command(Command::LeaseWorker(command)),
            );
        }
    }

    /// Handles a message from the network.
    pub(crate) fn receive(&mut self, env: &mut Env, incarnation: Option<u32>, message: Message) {
        if !self.alive || incarnation.is_some_and(|incarnation| incarnation != self.incarnation) {
            return;
        }
        match message {
            Message::Response { tag, answer } => self.answered(env, tag, answer),
            Message::Worked { tag, result } => self.call_finished(env, tag, result),
            Message::Request { .. } | Message::Order(_) | Message::Work { .. } => {}
        }
    }

    fn answered(&mut self, env: &mut Env, tag: u64, answer: Response) {
        let Some(call) = self.calls.remove(&tag) else {
            return self.decision_answered(env, tag, answer);
        };
        match (call, answer) {
            (Call::Open { sent } | Call::Renew { sent }, Response::Reply(Reply::Leased(lease))) => {
                self.granted(env, &lease, sent);
                if matches!(call, Call::Open { .. }) {
                    self.opened(env);
                }
            }
            (Call::Open { .. } | Call::Renew { .. }, Response::Reply(Reply::Refused(_))) => {
                self.lease_over(env);
                self.reopen(env);
            }
            (Call::Begin(xid), Response::Reply(Reply::Ok)) => {
                while self.begins.front().is_some_and(|begin| begin.xid <= xid) {
                    self.begins.pop_front();
                }
            }
            (Call::Begin(xid), Response::Reply(_) | Response::Overloaded) => {
                self.begin_refused(env, xid);
            }
            (Call::Outcome(xid), Response::Outcome(Outcome::Decided(decision))) => {
                self.on_decision(env, xid, decision);
            }
            (Call::AddAction(xid), answer) => self.action_added(env, xid, tag, &answer),
            (Call::Start(asking), answer) => self.call_started(env, asking, &answer),
            (Call::Service, answer) => self.service_answered(env, tag, &answer),
            // Reconnect, which sends the unacknowledged begin request again.
            (Call::Begin(_), _) => self.reopen(env),
            _ => {}
        }
    }

    fn opened(&mut self, env: &mut Env) {
        self.connected = true;
        env.note(self.me().address, None, || "is connected".to_owned());
        for begin in self.begins.clone() {
            self.send_begin(env, begin);
        }
    }

    /// Sends a begin request. The transaction continues without waiting for the response.
    fn send_begin(&mut self, env: &mut Env, PendingBegin { xid, begin, lock }: PendingBegin) {
        let tag = self.next_tag();
        self.calls.insert(tag, Call::Begin(xid));
        let command = match lock {
            Some(lock) => Command::BeginUnderLock(BeginUnderLock { begin, lock }),
            None => Command::Begin(begin),
        };
        env.ask(self.me(), tag, Request::Command(command));
        env.observe(&Observation::Memory {
            what: "begins of a client",
            count: self.begins.len(),
            limit: MAX_BEGINS,
        });
    }
}

/// An upper bound on a client's unacknowledged begins in a simulation of this size.
const MAX_BEGINS: usize = 1_000;
