//! Tracks attached agents, and the phase-two orders that are in flight or waiting for an agent.
//!
//! An order goes to the agent that registered the branch, or else to any agent of the resource. If
//! there is none, the order waits and is visible to operators. If the branch belongs to an
//! application, only that application's agents qualify. The order stays here until the state
//! machine has recorded its outcome. The orders of a disconnected agent go to other agents, or to
//! the same agent when it reconnects.

mod abandoned;
mod early;
mod promises;
mod status;
mod table;
mod unlogged;
mod window;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use accede_core::{
    Action, Attempt, Branch, BranchId, Epoch, Mode, Order, ProcessId, Resource, Xid,
};
use accede_proto::{TraceContext, v1::BranchEvent};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    clock,
    dispatch::sessions::BranchSession,
    limits::{DATABASE_WAITS_KEPT_MS, ORDER_SILENCE},
};

use window::Window;

pub(crate) use promises::Promises;
pub(crate) use status::{
    AgentStatus, BranchOrder, OrderCounts, OrderLocation, OrdersSnapshot, ResourceOrders, Service,
};

type Key = (Xid, BranchId);

/// The attached agents and the open orders. After a crash, the orders are rebuilt from the state.
pub(crate) struct Orders {
    table: Mutex<Table>,
}

struct Table {
    agents: HashMap<ProcessId, Agent>,
    by_resource: HashMap<Resource, Vec<ProcessId>>,
    /// When the last agent of each resource detached. Entries are kept for at least `NAME_IDLE`.
    left: HashMap<Resource, Instant>,
    /// When each agent detached that may still reconnect. Entries are kept for at least
    /// `OWN_AGENT_WAIT`.
    detached: HashMap<ProcessId, Instant>,
    /// When this daemon became the leader. Shortly after that, an absent agent may still be
    /// reconnecting.
    since: Instant,
    open: HashMap<Key, Open>,
    /// The keys of the open orders that are not sent yet, by resource.
    unsent: HashMap<Resource, BTreeSet<Key>>,
    /// The keys of the open orders for held branches that may still be open. It is pruned lazily.
    of_open_held: BTreeSet<Key>,
    /// The round-robin position for orders that cannot go to their own agent.
    turn: usize,
    /// The maximum number of messages in flight per agent, for each subscription for which an
    /// operator has set it.
    windows: HashMap<Resource, usize>,
}

struct Agent {
    session: Arc<BranchSession>,
    name: String,
    application: Option<Arc<str>>,
    resources: Vec<Resource>,
    since: Instant,
    open: u32,
    messages: Window,
    /// The agent's latest report, by resource, about 3PC branches that voted yes and are overdue
    /// for the decision.
    promises: HashMap<Resource, Promises>,
}

struct Open {
    order: Order,
    /// If set, only agents of this application may get the order.
    application: Option<Arc<str>>,
    span: Option<Box<TraceContext>>,
    sent: Option<Sent>,
    /// What the order's undo waits for in its database, and when its agent said so.
    undo_wait: Option<(String, Instant)>,
    /// Whether an agent may have executed the order before it was last sent.
    is_repeat: bool,
    /// Whether the order rolls back the victim of a deadlock.
    is_deadlock: bool,
    /// The leader is answering the order itself, so it must never be sent.
    is_given_up: bool,
    /// A held branch has reported its success, which is on its way into the log.
    has_succeeded: bool,
    /// The order was sent before it was logged, and the log does not have the answer yet.
    awaits_early_answer: bool,
    /// When the order was opened, or when its agent detached.
    since: Instant,
}

/// The result of an attempt to send an order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Sent,
    /// The order waits for a specific agent or application.
    Waits,
    /// No agent has capacity for the order.
    NoRoom,
}

#[derive(Clone, Copy)]
struct Sent {
    to: ProcessId,
    at: Instant,
}

impl Orders {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            table: Mutex::new(Table {
                agents: HashMap::new(),
                by_resource: HashMap::new(),
                left: HashMap::new(),
                detached: HashMap::new(),
                since: clock::now(),
                open: HashMap::new(),
                unsent: HashMap::new(),
                of_open_held: BTreeSet::new(),
                turn: 0,
                windows: HashMap::new(),
            }),
        })
    }

    /// Registers a connected agent and sends it the waiting orders. Any earlier session of the same
    /// process is ended.
    ///
    /// `response` answers the agent's opening frame. It is queued while the table is locked, so it
    /// precedes all orders, and an agent that has received it is in every later report.
    pub(crate) fn attach(
        &self,
        session: &Arc<BranchSession>,
        name: String,
        application: Option<Arc<str>>,
        resources: &[Resource],
        response: Option<BranchEvent>,
    ) {
        let mut table = self.table.lock();
        if let Some(response) = response {
            session.output.push(response);
        }
        let former = table.remove_agent(session.agent);
        for resource in resources {
            let agents = table.by_resource.entry(Arc::clone(resource)).or_default();
            agents.push(session.agent);
        }
        let agent = Agent {
            session: Arc::clone(session),
            name,
            application,
            resources: resources.to_vec(),
            since: clock::now(),
            open: 0,
            messages: Window::default(),
            promises: HashMap::new(),
        };
        table.agents.insert(session.agent, agent);
        if let Some(former) = &former {
            table.requeue_orders_of(session.agent);
            for resource in &former.resources {
                table.send_unsent(resource);
            }
        }
        for resource in resources {
            table.send_unsent(resource);
        }
        drop(table);
        if let Some(former) = former {
            former.session.output.fail(Status::aborted(
                "the same agent process opened another session, which replaces this one",
            ));
        }
    }

    /// Sets the name and application of an attached agent once they are known.
    pub(crate) fn rename(&self, process: ProcessId, name: &str, application: &Arc<str>) {
        if let Some(agent) = self.table.lock().agents.get_mut(&process) {
            name.clone_into(&mut agent.name);
            agent.application = Some(Arc::clone(application));
        }
    }

    /// Makes a connected agent eligible for the orders of one more resource.
    pub(crate) fn serve(&self, process: ProcessId, resource: &Resource) {
        let mut table = self.table.lock();
        if let Some(agent) = table.agents.get_mut(&process) {
            agent.resources.push(Arc::clone(resource));
            table
                .by_resource
                .entry(Arc::clone(resource))
                .or_default()
                .push(process);
            table.send_unsent(resource);
        }
    }

    /// Detaches an agent whose session has ended. Its orders go to other agents, or wait.
    pub(crate) fn detach(&self, session: &BranchSession) {
        let mut table = self.table.lock();
        let current = table.agents.get(&session.agent);
        if current.is_none_or(|agent| agent.session.number != session.number) {
            return;
        }
        let Some(agent) = table.remove_agent(session.agent) else {
            return;
        };
        table.requeue_orders_of(session.agent);
        for resource in &agent.resources {
            table.send_unsent(resource);
        }
    }

    /// Opens and sends an order, replacing any earlier order for the same branch. For a message,
    /// `window` is its subscription's concurrency, or 0 for the default. `may_be_prepared` says
    /// that a former leader may have sent an early order.
    pub(crate) fn open(
        &self,
        order: Order,
        application: Option<Arc<str>>,
        span: Option<TraceContext>,
        window: u32,
        is_deadlock: bool,
        may_be_prepared: bool,
    ) {
        let mut table = self.table.lock();
        let key = (order.xid, order.branch);
        if table.absorbs(key, &order) {
            return;
        }
        let awaits_early_answer = order.attempt == Attempt::EARLY;
        let is_repeat =
            order.attempt != Attempt(1) || may_be_prepared || (order.held && table.is_early(key));
        table.close(key);
        if order.mode == Mode::Message {
            table.set_window(&order.resource, window);
        }
        if abandoned::is_of_open_held(&order) {
            table.of_open_held.insert(key);
        }
        let since = clock::now();
        let (sent, span) = (None, span.map(Box::new));
        table.open.insert(
            key,
            Open {
                order,
                application,
                span,
                sent,
                undo_wait: None,
                is_repeat,
                is_given_up: false,
                has_succeeded: false,
                awaits_early_answer,
                is_deadlock,
                since,
            },
        );
        table.send(key);
    }

    /// Marks all open orders as repeats, because a former leader may have sent them.
    pub(crate) fn inherit(&self) {
        for open in self.table.lock().open.values_mut() {
            open.is_repeat = true;
        }
    }

    /// Whether the open order for this branch deletes an undo record.
    pub(crate) fn commits_at(&self, key: Key) -> bool {
        let table = self.table.lock();
        let order = table.open.get(&key).map(|open| &open.order);
        order.is_some_and(|it| it.mode == Mode::At && it.action == Action::Commit)
    }

    /// The agent that an order was sent to, and the order's resource, if it has never been sent
    /// before.
    pub(crate) fn only_recipient(&self, key: Key) -> Option<(ProcessId, Resource)> {
        let table = self.table.lock();
        let open = table.open.get(&key).filter(|open| !open.is_repeat)?;
        Some((open.sent?.to, Arc::clone(&open.order.resource)))
    }

    /// Removes an order that the state machine no longer needs.
    pub(crate) fn drop_order(&self, xid: Xid, branch: BranchId) {
        self.table.lock().close((xid, branch));
    }

    /// Closes an order after the state machine has recorded its outcome. A failure of an earlier
    /// attempt leaves the order open.
    pub(crate) fn answered(
        &self,
        xid: Xid,
        branch: BranchId,
        attempt: Attempt,
        epoch: Epoch,
        finished: bool,
    ) {
        let mut table = self.table.lock();
        let Some(open) = table.open.get(&(xid, branch)) else {
            return;
        };
        if attempt == Attempt::EARLY && open.order.held {
            table.answered_early((xid, branch));
        } else if finished || (open.order.attempt == attempt && open.order.epoch == epoch) {
            table.close((xid, branch));
        }
    }

    /// Restarts the timeout of an order that the agent is still working on.
    pub(crate) fn in_progress(&self, agent: ProcessId, xid: Xid, branch: BranchId) {
        let mut table = self.table.lock();
        if let Some(sent) = table
            .open
            .get_mut(&(xid, branch))
            .and_then(|open| open.sent.as_mut())
            && sent.to == agent
        {
            sent.at = clock::now();
        }
    }

    /// Records what an undo waits for, if its order is for this resource.
    pub(crate) fn note_undo_wait(&self, resource: &str, key: (Xid, BranchId), waits_for: String) {
        let mut table = self.table.lock();
        if let Some(open) = table.open.get_mut(&key)
            && *open.order.resource == *resource
        {
            open.undo_wait = Some((waits_for, clock::now()));
        }
    }

    /// Says what a branch's undo waits for, if its agent has reported that lately.
    pub(crate) fn undo_wait(&self, key: (Xid, BranchId)) -> Option<String> {
        let table = self.table.lock();
        let (waits_for, at) = table.open.get(&key)?.undo_wait.as_ref()?;
        let age_ms = (clock::now() - *at).as_millis();
        (age_ms <= u128::from(DATABASE_WAITS_KEPT_MS))
            .then(|| format!("its undo is waiting for {waits_for}"))
    }

    /// Retries the orders that could not be sent.
    pub(crate) fn tick(&self) {
        let mut table = self.table.lock();
        let waiting: Vec<Resource> = table
            .unsent
            .keys()
            .filter(|resource| table.by_resource.contains_key(*resource))
            .cloned()
            .collect();
        for resource in waiting {
            table.send_unsent(&resource);
        }
    }

    /// Resends the orders that their agents have not responded to for too long.
    pub(crate) fn repeat_silent(&self) {
        let now = clock::now();
        let mut table = self.table.lock();
        let silent: Vec<Key> = table
            .open
            .iter()
            .filter(|(_, open)| {
                open.sent
                    .is_some_and(|sent| now.duration_since(sent.at) >= ORDER_SILENCE)
            })
            .map(|(key, _)| *key)
            .collect();
        for key in silent {
            tracing::debug!(
                xid = %key.0,
                branch = key.1.0,
                "an agent did not respond to an order in time; resending it"
            );
            table.unsend(key);
            table.send(key);
        }
    }

    /// Forgets all orders after a leadership change. The state machine reissues those that are
    /// still due.
    pub(crate) fn clear(&self) {
        let mut table = self.table.lock();
        table.since = clock::now();
        table.detached.clear();
        table.open.clear();
        table.unsent.clear();
        for agent in table.agents.values_mut() {
            agent.open = 0;
            agent.messages = Window::default();
        }
    }

    pub(crate) fn snapshot(&self) -> OrdersSnapshot {
        let now = clock::now();
        let table = self.table.lock();
        let mut agents: Vec<AgentStatus> = table
            .agents
            .values()
            .map(|agent| AgentStatus {
                name: agent.name.clone(),
                agent: agent.session.agent,
                resources: agent.resources.clone(),
                attached_for: now.duration_since(agent.since),
                open_orders: agent.open,
            })
            .collect();
        let mut resources: HashMap<Resource, ResourceOrders> = HashMap::new();
        for (resource, keys) in &table.unsent {
            resources.entry(Arc::clone(resource)).or_default().waiting = keys.len();
        }
        drop(table);
        agents.sort_by(|a, b| (&a.name, a.agent).cmp(&(&b.name, b.agent)));
        for agent in &agents {
            for resource in &agent.resources {
                let served = resources.entry(Arc::clone(resource)).or_default();
                served.agents.push(agent.name.clone());
            }
        }
        OrdersSnapshot { agents, resources }
    }

    /// Returns the number of a resource's attached agents, and the number of its unsent orders.
    pub(crate) fn of_resource(&self, resource: &str) -> (usize, usize) {
        let table = self.table.lock();
        (
            table.by_resource.get(resource).map_or(0, Vec::len),
            table.unsent.get(resource).map_or(0, BTreeSet::len),
        )
    }

    /// Returns which agents serve a resource, or for how long none has. The agent process `asks` is
    /// not counted.
    pub(crate) fn service(&self, resource: &str, asks: Option<ProcessId>) -> Service {
        let table = self.table.lock();
        let agents = table.by_resource.get(resource).into_iter().flatten();
        let others = agents.filter(|agent| Some(**agent) != asks);
        let names = others.filter_map(|agent| Some(table.agents.get(agent)?.name.clone()));
        let names: Vec<String> = names.collect();
        if !names.is_empty() {
            return Service::By(names);
        }
        let left = table.left.get(resource).copied();
        Service::Idle(clock::now() - left.unwrap_or(table.since).max(table.since))
    }

    pub(crate) fn of_branch(&self, xid: Xid, branch: &Branch) -> BranchOrder {
        let table = self.table.lock();
        let name_of = |agent| Some(table.agents.get(&agent)?.name.clone());
        let location = match table.open.get(&(xid, branch.id())) {
            None => OrderLocation::None,
            Some(Open { sent: None, .. }) => OrderLocation::Waits,
            Some(Open {
                sent: Some(sent), ..
            }) => OrderLocation::Sent(name_of(sent.to).unwrap_or_default()),
        };
        let agents = table.by_resource.get(branch.resource());
        BranchOrder {
            location,
            is_served: agents.is_some_and(|agents| !agents.is_empty()),
            own_agent: name_of(branch.agent()),
        }
    }

    /// The resources with this prefix that have orders waiting for an agent.
    pub(crate) fn resources_with_unsent(&self, prefix: &str) -> Vec<Resource> {
        let table = self.table.lock();
        let resources = table.unsent.keys().filter(|name| name.starts_with(prefix));
        resources.cloned().collect()
    }

    /// Whether an order is waiting because no agent that qualifies is attached.
    pub(crate) fn lacks_agent(&self, xid: Xid, branch: BranchId) -> bool {
        let table = self.table.lock();
        table.open.get(&(xid, branch)).is_some_and(|open| {
            let serving = table
                .by_resource
                .get(&open.order.resource)
                .into_iter()
                .flatten();
            let mut serving = serving.filter_map(|agent| table.agents.get(agent));
            let qualifies =
                |agent: &Agent| open.application.is_none() || agent.application == open.application;
            open.sent.is_none() && !serving.any(qualifies)
        })
    }

    pub(crate) fn counts(&self) -> OrderCounts {
        let table = self.table.lock();
        OrderCounts {
            agents: table.agents.len(),
            open: table.open.len(),
            unattached: table.unsent_except_messages(),
            promises: table.promises(),
        }
    }

    /// Records an agent's report about a resource's 3PC branches that voted yes and are overdue for
    /// the decision.
    pub(crate) fn promises_seen(&self, agent: ProcessId, resource: &Resource, seen: Promises) {
        let mut table = self.table.lock();
        if let Some(agent) = table.agents.get_mut(&agent)
            && agent.resources.contains(resource)
        {
            agent.promises.insert(Arc::clone(resource), seen);
        }
    }
}
