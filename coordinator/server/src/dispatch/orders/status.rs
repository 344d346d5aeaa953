//! The status that is reported for agents and orders.

use std::{collections::HashMap, time::Duration};

use accede_core::{ProcessId, Resource};

use super::Promises;

/// The attached agents and the waiting orders at one moment, so that the parts of a report agree.
pub(crate) struct OrdersSnapshot {
    /// The agents, sorted by name.
    pub(crate) agents: Vec<AgentStatus>,
    /// The resources that have an agent or a waiting order.
    pub(crate) resources: HashMap<Resource, ResourceOrders>,
}

/// The names of a resource's attached agents, and the number of its unsent orders.
#[derive(Default)]
pub(crate) struct ResourceOrders {
    pub(crate) agents: Vec<String>,
    pub(crate) waiting: usize,
}

/// An attached agent, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AgentStatus {
    pub(crate) name: String,
    pub(crate) agent: ProcessId,
    pub(crate) resources: Vec<Resource>,
    pub(crate) attached_for: Duration,
    pub(crate) open_orders: u32,
}

/// A branch's order and its agents at one moment.
pub(crate) struct BranchOrder {
    pub(crate) location: OrderLocation,
    /// An agent of the branch's resource is attached.
    pub(crate) is_served: bool,
    /// The name of the agent that registered the branch, if that agent is attached.
    pub(crate) own_agent: Option<String>,
}

/// Whether a branch's order has been sent to an agent or is still waiting, for display to
/// operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OrderLocation {
    /// The order was sent to the agent with this name.
    Sent(String),
    /// No agent of the resource is attached, or none has capacity.
    Waits,
    /// The branch has no open order.
    None,
}

/// Whether any agent serves a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// The names of the agents that serve the resource.
    By(Vec<String>),
    /// No agent has served the resource for this long, as far as this leader knows.
    Idle(Duration),
}

/// The numbers of agents, orders and overdue 3PC branches, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OrderCounts {
    pub(crate) agents: usize,
    pub(crate) open: usize,
    pub(crate) unattached: usize,
    pub(crate) promises: Promises,
}
