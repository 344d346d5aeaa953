//! One run: its processes, their interactions, and its end condition.

use crate::{
    agent::{Agent, AgentEvent},
    client::{Client, ClientEvent},
    coordinator::{Coordinator, CoordinatorEvent, CrashKind},
    environment::Env,
    event_queue::Event,
    faults::{Fault, Plan, Rates},
    message::{Address, Message, Peer},
    operator::Operator,
    oracle::{Observation, Violation},
    random::Random,
    sender::Sender,
    trace::Trace,
};

/// The simulated time after the last fault within which all work must finish.
pub(crate) const END_WITHIN_MS: u64 = 240_000;
/// How often the run checks whether all work has finished.
const POLL_MS: u64 = 1_000;
/// How long the coordinator remembers ended transactions, plus a margin.
const FORGOTTEN_WITHIN_MS: u64 = accede_core::limits::RETENTION_MS + 60_000;
/// A run with more events than this is considered endless.
const MAX_EVENTS: u64 = 2_000_000;

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// Transactions begun.
    pub transactions: u64,
    /// Faults injected.
    pub faults: u64,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// The simulated time at the end, in milliseconds.
    pub ended_at_ms: u64,
}

/// All the processes of one run, and their environment.
pub(crate) struct World {
    env: Env,
    coordinator: Coordinator,
    clients: Vec<Client>,
    agents: Vec<Agent>,
    operator: Operator,
    sender: Sender,
    events: u64,
    next_poll: u64,
    quiet_since: Option<u64>,
    /// Whether all work has finished at some point, even if the coordinator still remembered ended
    /// transactions then.
    was_over: bool,
}

impl World {
    pub(crate) fn new(seed: u64, trace: Trace) -> Self {
        let mut random = Random::new(seed);
        let plan = Plan::draw(&mut random);
        let disk_seed = random.next();
        let clients = (0..plan.clients).map(|n| Client::new(n, plan.transactions_per_client));
        let clients: Vec<Client> = clients.collect();
        // Each database is served by at least one agent, some by several.
        let agents: Vec<Agent> = (0..plan.agents)
            .map(|number| {
                let serves =
                    |database: &usize| database % plan.agents == number || random.chance(350);
                Agent::new(number, (0..plan.databases).filter(serves).collect())
            })
            .collect();
        let mut env = Env::new(plan, random, trace);
        env.serving = (0..env.plan.databases)
            .map(|database| {
                let serves = agents
                    .iter()
                    .filter(|agent| agent.databases.contains(&database));
                serves.map(|agent| agent.number).collect()
            })
            .collect();
        let mut world = Self {
            env,
            coordinator: Coordinator::new(disk_seed),
            clients,
            agents,
            operator: Operator::default(),
            sender: Sender::default(),
            events: 0,
            next_poll: 0,
            quiet_since: None,
            was_over: false,
        };
        world.schedule_start();
        world
    }

    fn schedule_start(&mut self) {
        let env = &mut self.env;
        let plan = env.plan.clone();
        env.note(Address::Operator, None, || {
            format!(
                "{} clients, {} agents, {} databases of {} rows; {:?}",
                plan.clients, plan.agents, plan.databases, plan.rows, plan.rates
            )
        });
        env.later(0, Event::Coordinator(0, CoordinatorEvent::Start));
        for number in 0..self.agents.len() {
            env.later(1, Event::Agent(number, 0, AgentEvent::Start));
        }
        for number in 0..self.clients.len() {
            env.later(2, Event::Client(number, 0, ClientEvent::Start));
        }
        env.later(5_000, Event::Operator);
        env.later(500, Event::Sender);
        for (at, fault) in &plan.faults {
            env.event_queue.schedule(*at, Event::Fault(*fault));
        }
        env.event_queue
            .schedule(plan.calm_at, Event::Fault(Fault::Calm));
    }

    /// Runs until all work has finished or an invariant is violated.
    pub(crate) fn run(mut self) -> Run {
        while let Some((at, event)) = self.env.event_queue.next() {
            self.env.now = at;
            self.step(event);
            self.events += 1;
            if self.env.oracle.violation().is_some() || self.is_over() {
                break;
            }
        }
        Run {
            transactions: self.env.oracle.transactions,
            faults: self.env.faults,
            violation: self.env.oracle.violation().cloned(),
            ended_at_ms: self.env.now,
        }
    }

    fn step(&mut self, event: Event) {
        let env = &mut self.env;
        let coordinator_incarnation = self.coordinator.incarnation();
        match event {
            Event::Deliver {
                to,
                incarnation,
                message,
            } => self.deliver(to, incarnation, message),
            Event::Coordinator(incarnation, event) => {
                self.coordinator.handle(env, incarnation, event)
            }
            Event::Agent(number, incarnation, event) => {
                self.agents[number].handle(env, incarnation, event)
            }
            Event::Client(number, incarnation, event) => {
                self.clients[number].handle(env, incarnation, event)
            }
            Event::DeposedLeaders => {
                for peer in self.coordinator.wake_deposed(env) {
                    self.lose_connection(1, peer);
                }
            }
            Event::Operator => self.operator.poll(env),
            Event::Sender => self.sender.poll(env),
            Event::Fault(fault) => self.inject(fault),
        }
        if self.coordinator.incarnation() != coordinator_incarnation {
            self.break_all();
        }
    }

    fn deliver(&mut self, to: Address, incarnation: Option<u32>, message: Message) {
        let env = &mut self.env;
        match to {
            Address::Coordinator => {
                if let Message::Request { from, tag, ask } = message {
                    self.coordinator.receive(env, from, tag, ask);
                }
            }
            Address::Client(number) => self.clients[number].receive(env, incarnation, message),
            Address::Agent(number) if self.agents[number].is_running(incarnation) => {
                self.agents[number].receive(env, message);
            }
            Address::Agent(_) => {
                if let Some(incarnation) = incarnation {
                    self.coordinator.not_delivered(env, to, incarnation);
                }
            }
            Address::Operator => self.operator.receive(env, message),
            Address::Sender => self.sender.receive(env, message),
        }
    }

    /// Returns the agents and clients that are not connected to a deposed leader.
    fn peers(&self) -> Vec<Peer> {
        let agents = self.agents.iter().map(Agent::me);
        let all = agents.chain(self.clients.iter().map(Client::me));
        all.filter(|peer| !self.coordinator.is_with_deposed(*peer))
            .collect()
    }

    fn peer(&self, address: Address) -> Option<Peer> {
        match address {
            Address::Client(number) => self.clients.get(number).map(Client::me),
            Address::Agent(number) => self.agents.get(number).map(Agent::me),
            Address::Coordinator | Address::Operator | Address::Sender => None,
        }
    }

    /// Breaks every connection to the coordinator, as when its process exits.
    fn break_all(&mut self) {
        for peer in self.peers() {
            let ms = self.env.random.between(1, 60);
            self.lose_connection(ms, peer);
        }
    }

    fn lose_connection(&mut self, ms: u64, peer: Peer) {
        self.env
            .agent_later(ms, peer, AgentEvent::ConnectionLost(peer.session));
        self.env
            .client_later(ms, peer, ClientEvent::ConnectionLost(peer.session));
    }

    fn inject(&mut self, fault: Fault) {
        if self.env.calm {
            return;
        }
        if let Fault::Reset(address) | Fault::Cut(address) = fault
            && let Some(peer) = self.peer(address)
        {
            // Unlike a reset, a partition is noticed only after a delay.
            let reset = matches!(fault, Fault::Reset(_));
            let ms = if reset {
                0
            } else {
                self.env.random.between(500, 3_000)
            };
            self.lose_connection(ms, peer);
            self.coordinator.detach(&mut self.env, peer);
        }
        let env = &mut self.env;
        if !matches!(fault, Fault::Calm | Fault::Heal(_) | Fault::DatabaseUp(_)) {
            env.faults += 1;
        }
        env.trace
            .line(env.now, "fault", None, || format!("{fault:?}"));
        match fault {
            Fault::Kill if self.coordinator.is_up() => self.coordinator.die(env, CrashKind::Killed),
            Fault::PowerLoss if self.coordinator.is_up() => {
                self.coordinator.die(env, CrashKind::PowerLost);
            }
            Fault::Kill | Fault::PowerLoss => {}
            Fault::PowerLossAtOperation(operations) => {
                self.coordinator.power_off_after(operations);
            }
            Fault::SyncError => self.coordinator.fail_next_sync(),
            Fault::Reelection => self.coordinator.reelect(env),
            Fault::Deposed(ms) => {
                let mut sessions = self.peers();
                sessions.retain(|_| self.env.random.chance(500));
                self.coordinator.depose(&mut self.env, sessions, ms);
            }
            Fault::ClockJump(ms) => self.coordinator.wall_offset += ms,
            Fault::Cut(address) => drop(env.network.cut.insert(address)),
            Fault::Reset(_) => {}
            Fault::Heal(address) => drop(env.network.cut.remove(&address)),
            Fault::KillAgent(number) => {
                if let Some(peer) = self.agents[number].die(env) {
                    self.coordinator.detach(env, peer);
                }
            }
            Fault::KillClient(number) => self.clients[number].die(env),
            Fault::DatabaseDown(number) => self.stop_database(number),
            Fault::DatabaseUp(number) => env.databases[number].up = true,
            Fault::Calm => self.calm(),
        }
    }

    fn stop_database(&mut self, number: usize) {
        let env = &mut self.env;
        env.databases[number].up = false;
        for agent in &mut self.agents {
            agent.database_stopped(env, number);
        }
        let granted = env.databases[number].end_all(None);
        debug_assert!(granted.is_empty(), "a stopped database grants no locks");
    }

    /// Stops injecting faults, and repairs the network, the databases and the disk.
    fn calm(&mut self) {
        let env = &mut self.env;
        env.calm = true;
        env.rates = Rates::default();
        env.network.cut.clear();
        for database in &mut env.databases {
            database.up = true;
        }
        self.coordinator.heal_disk();
        self.break_all();
    }

    /// Describes what still keeps the run from ending, if anything.
    fn unfinished(&self) -> Option<String> {
        self.open().or_else(|| self.known())
    }

    /// Describes the ended transactions that the coordinator still remembers, if this run must
    /// continue until it has dropped them all.
    fn known(&self) -> Option<String> {
        let counts = self.env.oracle.facts.witness.counts();
        let known = counts.committed + counts.rolled_back;
        (self.env.plan.until_forgotten && known > 0)
            .then(|| format!("{known} transactions are not forgotten"))
    }

    fn open(&self) -> Option<String> {
        let counts = self.env.oracle.facts.witness.counts();
        let open = counts.active
            + counts.delegated
            + counts.pre_committed
            + counts.committing
            + counts.rolling_back
            + counts.stuck;
        let agents = self.agents.iter().find_map(Agent::unfinished);
        let clients = self.clients.iter().find_map(Client::unfinished);
        let left = self.env.databases.iter().find_map(|database| {
            let ((xid, branch), _) = database.undo.first_key_value()?;
            let (name, open) = (&database.resource, database.open_locals());
            Some(format!(
                "{name}: the record of branch {} of {xid}; {open} local transactions are open",
                branch.0
            ))
        });
        let promised = self.env.databases.iter().find_map(|database| {
            let ((xid, branch), phase) = database.open_promise()?;
            let name = &database.action;
            Some(format!("{name}: branch {} of {xid} is {phase:?}", branch.0))
        });
        let said = clients
            .or(agents)
            .or(self.sender.unfinished())
            .or(self.coordinator.unfinished())
            .map(str::to_owned);
        let open = (open > 0).then(|| format!("{open} transactions are open"));
        said.or(open).or(left).or(promised)
    }

    /// Whether the run is over. If so, the invariants run their final checks.
    fn is_over(&mut self) -> bool {
        if !self.env.calm || self.env.now < self.next_poll {
            let is_livelocked = self.events > MAX_EVENTS;
            if is_livelocked {
                self.env
                    .observe(&Observation::Unfinished("the run has too many events"));
            }
            return is_livelocked;
        }
        self.next_poll = self.env.now + POLL_MS;
        let calm_for = self.env.now - self.env.plan.calm_at;
        let Some(what) = self.unfinished() else {
            // Wait for delayed messages that may still be in flight.
            let since = *self.quiet_since.get_or_insert(self.env.now);
            if self.env.now < since + 7_000 {
                return false;
            }
            let databases = std::mem::take(&mut self.env.databases);
            self.env.observe(&Observation::Over(&databases));
            return true;
        };
        self.quiet_since = None;
        // Remember that all work had finished, because lease renewals look like new work while the
        // run waits for the coordinator to drop ended transactions.
        self.was_over |= self.open().is_none();
        let within = if self.was_over {
            FORGOTTEN_WITHIN_MS
        } else {
            0
        } + END_WITHIN_MS;
        if calm_for > within || self.events > MAX_EVENTS {
            self.env.observe(&Observation::Unfinished(&what));
            return true;
        }
        false
    }
}
