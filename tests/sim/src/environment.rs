//! The environment of a simulated process: time, randomness, the network, the databases and the
//! oracle.

use accede_core::{ProcessId, Xid};

use crate::{
    agent::AgentEvent,
    client::ClientEvent,
    database::{Database, Granted},
    event_queue::{Event, EventQueue},
    faults::{Plan, Rates},
    message::{Address, Message, Peer, Request, Response},
    network::{Delivery, Network},
    oracle::{Observation, Oracle},
    random::Random,
    trace::Trace,
};

/// The environment that all simulated processes share.
pub(crate) struct Env {
    pub(crate) now: u64,
    pub(crate) random: Random,
    pub(crate) event_queue: EventQueue,
    pub(crate) network: Network,
    pub(crate) databases: Vec<Database>,
    pub(crate) oracle: Oracle,
    pub(crate) trace: Trace,
    pub(crate) plan: Plan,
    /// The current fault rates, which are zero once faults have stopped.
    pub(crate) rates: Rates,
    pub(crate) calm: bool,
    pub(crate) faults: u64,
    /// Which agents serve each database.
    pub(crate) serving: Vec<Vec<usize>>,
    processes: u64,
}

impl Env {
    pub(crate) fn new(plan: Plan, random: Random, trace: Trace) -> Self {
        let databases = (0..plan.databases).map(|number| Database::new(number, plan.rows));
        let databases: Vec<Database> = databases.collect();
        Self {
            now: 0,
            random,
            event_queue: EventQueue::default(),
            network: Network::default(),
            oracle: Oracle::new(&databases),
            databases,
            trace,
            rates: plan.rates,
            calm: false,
            faults: 0,
            serving: Vec::new(),
            plan,
            processes: 0,
        }
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&self, who: Address, xid: Option<Xid>, what: impl FnOnce() -> String) {
        self.trace.line(self.now, who, xid, what);
    }

    /// Reports an event to the test oracle, which checks the invariants.
    pub(crate) fn observe(&mut self, observation: &Observation<'_>) {
        self.oracle.observe(self.now, observation);
    }

    /// Schedules an event `ms` milliseconds from now.
    pub(crate) fn later(&mut self, ms: u64, event: Event) {
        self.event_queue.schedule(self.now + ms, event);
    }

    pub(crate) fn agent_later(&mut self, ms: u64, who: Peer, event: AgentEvent) {
        if let Address::Agent(number) = who.address {
            self.later(ms, Event::Agent(number, who.incarnation, event));
        }
    }

    pub(crate) fn client_later(&mut self, ms: u64, who: Peer, event: ClientEvent) {
        if let Address::Client(number) = who.address {
            self.later(ms, Event::Client(number, who.incarnation, event));
        }
    }

    /// Returns a new random process id.
    pub(crate) fn new_process(&mut self) -> ProcessId {
        self.processes += 1;
        ProcessId((self.random.next() << 8) | (self.processes & 255))
    }

    /// Picks a random agent that serves this database.
    pub(crate) fn agent_of(&mut self, database: usize) -> Address {
        let agents = self.serving.get(database);
        let chosen = agents.and_then(|agents| self.random.pick(agents));
        Address::Agent(chosen.copied().unwrap_or(0))
    }

    /// Returns true `rate` times in a thousand, and counts each such result as an injected fault.
    pub(crate) fn injects_fault(&mut self, rate: u64) -> bool {
        let wrong = self.random.chance(rate);
        self.faults += u64::from(wrong);
        wrong
    }

    /// Sends a request to the coordinator.
    pub(crate) fn ask(&mut self, from: Peer, tag: u64, ask: Request) {
        let message = Message::Request { from, tag, ask };
        self.send(from.address, Address::Coordinator, None, message);
    }

    pub(crate) fn answer(&mut self, to: Peer, tag: u64, answer: Response) {
        let message = Message::Response { tag, answer };
        self.send(
            Address::Coordinator,
            to.address,
            Some(to.incarnation),
            message,
        );
    }

    /// Sends a message over the network, which may lose, delay or duplicate it.
    pub(crate) fn send(
        &mut self,
        from: Address,
        to: Address,
        incarnation: Option<u32>,
        message: Message,
    ) {
        let begin = match &message {
            Message::Request { from, .. } if message.is_begin() => Some(*from),
            _ => None,
        };
        let parts = (&mut self.event_queue, &mut self.random, &self.rates);
        let delivery = self
            .network
            .send(parts, self.now, (from, to, incarnation), message);
        self.faults += u64::from(delivery != Delivery::Sent);
        if let (Delivery::Lost, Some(client)) = (delivery, begin) {
            // A lost begin request counts as a broken connection, which the client notices shortly
            // afterward.
            let ms = self.random.between(5, 500);
            self.client_later(ms, client, ClientEvent::ConnectionLost(client.session));
        }
    }

    /// Wakes the agents that got a local lock.
    pub(crate) fn wake(&mut self, granted: Vec<Granted>) {
        for (agent, incarnation, job) in granted {
            self.later(
                0,
                Event::Agent(agent, incarnation, AgentEvent::LocalLock(job)),
            );
        }
    }
}
