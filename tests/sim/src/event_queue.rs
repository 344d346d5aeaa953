//! The event queue, ordered by simulated time.

use std::collections::BTreeMap;

use crate::{
    agent::AgentEvent,
    client::ClientEvent,
    coordinator::CoordinatorEvent,
    faults::Fault,
    message::{Address, Message},
};

/// A scheduled event. It is ignored if its process has restarted since it was scheduled.
#[derive(Debug)]
pub(crate) enum Event {
    Deliver {
        to: Address,
        incarnation: Option<u32>,
        message: Message,
    },
    Coordinator(u32, CoordinatorEvent),
    Agent(usize, u32, AgentEvent),
    Client(usize, u32, ClientEvent),
    DeposedLeaders,
    Operator,
    Sender,
    Fault(Fault),
}

/// The event queue. Events in the same millisecond run in the order in which they were scheduled.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    events: BTreeMap<(u64, u64), Event>,
    planned: u64,
}

impl EventQueue {
    pub(crate) fn schedule(&mut self, at: u64, event: Event) {
        self.planned += 1;
        self.events.insert((at, self.planned), event);
    }

    /// Removes the next event and returns it with its time.
    pub(crate) fn next(&mut self) -> Option<(u64, Event)> {
        let ((at, _), event) = self.events.pop_first()?;
        Some((at, event))
    }
}
