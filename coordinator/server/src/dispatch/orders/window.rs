//! Limits how many messages an agent has in flight.

use std::{collections::HashMap, sync::Arc};

use accede_core::{Mode, Order, Resource};

use super::Table;
use crate::limits::DELIVERIES_AT_ONCE;

/// The number of messages in flight at one agent, by subscription. The limit keeps a backlog out of
/// the agent's memory, where it would delay the orders that end transactions. Other orders are not
/// limited.
#[derive(Default)]
pub(super) struct Window(HashMap<Resource, usize>);

impl Window {
    pub(super) fn has_room(&self, order: &Order, windows: &HashMap<Resource, usize>) -> bool {
        let out = || self.0.get(&order.resource).copied().unwrap_or_default();
        order.mode != Mode::Message
            || out() < *windows.get(&order.resource).unwrap_or(&DELIVERIES_AT_ONCE)
    }

    pub(super) fn add(&mut self, order: &Order) {
        if order.mode == Mode::Message {
            *self.0.entry(Arc::clone(&order.resource)).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, order: &Order) {
        if let Some(out) = self.0.get_mut(&order.resource) {
            *out = out.saturating_sub(1);
        }
    }
}

impl Table {
    /// Sets how many of a subscription's messages an agent may have in flight. 0 selects the
    /// default.
    pub(super) fn set_window(&mut self, subscription: &Resource, window: u32) {
        match window {
            0 => self.windows.remove(subscription),
            set => self.windows.insert(Arc::clone(subscription), set as usize),
        };
    }

    /// Counts the unsent orders, except message deliveries. A message backlog has its own metrics,
    /// and should not trigger the alert about orders without an agent.
    pub(super) fn unsent_except_messages(&self) -> usize {
        // A resource's orders are either all message deliveries or none of them are, so checking
        // its first order is enough.
        let branches = self.unsent.values().filter_map(|keys| {
            let first = &self.open.get(keys.first()?)?.order;
            (first.mode != Mode::Message).then_some(keys.len())
        });
        branches.sum()
    }

    /// Sends the next waiting message after an agent has finished one.
    pub(super) fn send_next(&mut self, subscription: &Resource) {
        let waiting = self.unsent.get(subscription);
        if let Some(first) = waiting.and_then(|keys| keys.first().copied()) {
            self.no_longer_unsent(subscription, first);
            self.send(first);
        }
    }
}
