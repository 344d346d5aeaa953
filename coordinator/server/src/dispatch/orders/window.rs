//! Limits how many messages an agent has in flight.

use std::{collections::HashMap, sync::Arc};

use accede_core::{Mode, Order, Resource};

use super::Table;
use crate::limits::DELIVERIES_AT_ONCE;

/// The messages that are out at one agent, by subscription: a backlog waits here and not in the
/// memory of the agent, where it would hold up orders that end transactions. Other orders always
/// have room.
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
    /// 0: the default.
    pub(super) fn set_window(&mut self, subscription: &Resource, window: u32) {
        match window {
            0 => self.windows.remove(subscription),
            set => self.windows.insert(Arc::clone(subscription), set as usize),
        };
    }

    /// Orders that are not sent. A backlog of messages is no reason for an alarm; it has metrics of
    /// its own.
    pub(super) fn unsent_except_messages(&self) -> usize {
        // A name is a subscription or not, so the first order speaks for all.
        let branches = self.unsent.values().filter_map(|keys| {
            let first = &self.open.get(keys.first()?)?.order;
            (first.mode != Mode::Message).then_some(keys.len())
        });
        branches.sum()
    }

    /// An agent has finished a message: it may have room for one that waits.
    pub(super) fn send_next(&mut self, subscription: &Resource) {
        let waiting = self.unsent.get(subscription);
        if let Some(first) = waiting.and_then(|keys| keys.first().copied()) {
            self.no_longer_unsent(subscription, first);
            self.send(first);
        }
    }
}
