//! The status that is reported for agents and orders.

use std::time::Duration;

use accede_core::{ProcessId, Resource};

use super::Promises;

/// An attached agent, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AgentStatus {
    pub(crate) name: String,
    pub(crate) agent: ProcessId,
    pub(crate) resources: Vec<Resource>,
    pub(crate) attached_for: Duration,
    pub(crate) open_orders: u32,
}

/// Where an order is, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OrderLocation {
    /// Sent to the agent of this name.
    Sent(String),
    /// No agent of the resource is attached, or none has room.
    Waits,
    /// None is open.
    None,
}

/// Who serves a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// The agents of these names.
    By(Vec<String>),
    /// No agent for this long, as far as this leader knows.
    Idle(Duration),
}

/// How many there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OrderCounts {
    pub(crate) agents: usize,
    pub(crate) open: usize,
    pub(crate) unattached: usize,
    pub(crate) promises: Promises,
}
