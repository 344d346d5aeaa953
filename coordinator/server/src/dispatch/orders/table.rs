//! Assigns orders to agents and takes them back.

use std::{collections::HashMap, sync::Arc};

use accede_core::{Action, Mode, ProcessId, Resource};
use accede_proto::v1::{BranchEvent, Order, Traced, branch_event::Body};

use super::{Agent, Key, Open, Promises, Sending, Sent, Table, abandoned::is_of_open_held};
use crate::{
    clock,
    limits::{NAME_IDLE, OWN_AGENT_WAIT},
    wire::convert,
};

impl Table {
    pub(super) fn promises(&self) -> Promises {
        let mut of_resources: HashMap<&Resource, Promises> = HashMap::new();
        for (resource, seen) in self.agents.values().flat_map(|agent| &agent.promises) {
            let of_resource = of_resources.entry(resource).or_default();
            *of_resource = of_resource.seen_by_both(*seen);
        }
        of_resources
            .into_values()
            .fold(Promises::default(), Promises::and)
    }

    pub(super) fn remove_agent(&mut self, process: ProcessId) -> Option<Agent> {
        let agent = self.agents.remove(&process)?;
        let now = clock::now();
        self.detached.retain(|_, at| now - *at < OWN_AGENT_WAIT);
        self.detached.insert(process, now);
        for resource in &agent.resources {
            if let Some(agents) = self.by_resource.get_mut(resource) {
                agents.retain(|other| *other != process);
                if agents.is_empty() {
                    self.by_resource.remove(resource);
                    self.left.retain(|_, left| now - *left < NAME_IDLE);
                    self.left.insert(Arc::clone(resource), now);
                }
            }
        }
        Some(agent)
    }

    /// Marks the orders that were sent to a lost session as unsent.
    pub(super) fn requeue_orders_of(&mut self, process: ProcessId) {
        let lost: Vec<Key> = self
            .open
            .iter()
            .filter(|(_, open)| open.sent.is_some_and(|sent| sent.to == process))
            .map(|(key, _)| *key)
            .collect();
        for key in lost {
            if let Some(open) = self.open.get_mut(&key) {
                open.sent = None;
                open.is_repeat = true;
                open.since = clock::now();
                let unsent = self.unsent.entry(Arc::clone(&open.order.resource));
                unsent.or_default().insert(key);
            }
        }
    }

    pub(super) fn unsend(&mut self, key: Key) {
        if let Some(open) = self.open.get_mut(&key)
            && let Some(sent) = open.sent.take()
            && let Some(agent) = self.agents.get_mut(&sent.to)
        {
            open.is_repeat = true;
            agent.open = agent.open.saturating_sub(1);
            agent.messages.remove(&open.order);
        }
    }

    pub(super) fn close(&mut self, key: Key) {
        self.unsend(key);
        if let Some(open) = self.open.remove(&key) {
            self.no_longer_unsent(&open.order.resource, key);
            if open.order.mode == Mode::Message {
                self.send_next(&open.order.resource);
            }
        }
    }

    pub(super) fn no_longer_unsent(&mut self, resource: &Resource, key: Key) {
        // Skip the lookup in the common case that no order is waiting.
        if !self.unsent.is_empty()
            && let Some(keys) = self.unsent.get_mut(resource)
        {
            keys.remove(&key);
            if keys.is_empty() {
                self.unsent.remove(resource);
            }
        }
    }

    /// Sends the waiting orders of a resource until its agents have no more capacity.
    pub(super) fn send_unsent(&mut self, resource: &Resource) {
        let Some(mut left) = self.unsent.remove(resource) else {
            return;
        };
        while let Some(key) = left.pop_first() {
            if self.send(key) == Sending::NoRoom {
                break;
            }
        }
        // Merge the orders that were tried and must still wait back into the untried ones. Merging
        // in this direction avoids moving the untried orders, which can be many.
        left.extend(self.unsent.remove(resource).into_iter().flatten());
        if !left.is_empty() {
            self.unsent.insert(Arc::clone(resource), left);
        }
    }

    /// Sends an order to the best agent that has capacity, or leaves it waiting.
    pub(super) fn send(&mut self, key: Key) -> Sending {
        let may_return = |open: &Open| {
            if open.order.held {
                self.holder_may_return(&open.order)
            } else {
                clock::now().duration_since(open.since) < OWN_AGENT_WAIT
            }
        };
        let Some(open) = self.open.get(&key).filter(|open| !open.is_given_up) else {
            return Sending::Sent;
        };
        // An order to prepare or to commit in one phase should go to the agent that keeps the XA
        // branch open, because any other agent can only roll the branch back. So should the
        // rollback of an open held branch, whose locks no other agent can release.
        let of_open = matches!(open.order.action, Action::Prepare | Action::CommitOnePhase)
            || is_of_open_held(&open.order);
        let waits_for_own = of_open && may_return(open);
        let open = self.open.get_mut(&key).expect("it was just found");
        let order = &open.order;
        let mut try_agent = |agents: &mut HashMap<ProcessId, Agent>, process: ProcessId| {
            let Some(agent) = agents.get_mut(&process) else {
                return false;
            };
            if !agent.messages.has_room(order, &self.windows) {
                return false;
            }
            let push = |body| {
                agent.session.output.push_order(BranchEvent {
                    tag: 0,
                    body: Some(body),
                })
            };
            if let Some(span) = &open.span {
                push(Body::Traced(Traced {
                    xid: order.xid.get(),
                    traceparent: span.to_string(),
                }));
            }
            let taken = push(Body::Order(Order {
                is_deadlock: open.is_deadlock,
                ..convert::order(order)
            }));
            if taken {
                agent.open += 1;
                agent.messages.add(order);
                open.sent = Some(Sent {
                    to: process,
                    at: clock::now(),
                });
            }
            taken
        };
        let serves = |agents: &HashMap<ProcessId, Agent>| {
            let agent = agents.get(&order.agent);
            agent.is_some_and(|agent| agent.resources.contains(&order.resource))
        };
        let own = serves(&self.agents);
        if own && try_agent(&mut self.agents, order.agent) {
            return Sending::Sent;
        }
        if of_open && own || waits_for_own {
            let unsent = self.unsent.entry(Arc::clone(&order.resource));
            unsent.or_default().insert(key);
            return Sending::Waits;
        }
        let mut left = Sending::NoRoom;
        if let Some(agents) = self.by_resource.get(&order.resource) {
            for offset in 0..agents.len() {
                let process = agents[(self.turn + offset) % agents.len()];
                // Skip agents of other Seata applications. Even with the same database URL, one may
                // use another schema, where it would find no undo record and wrongly report a
                // success.
                let is_foreign = |agent: &Agent| agent.application != open.application;
                if open.application.is_some() && self.agents.get(&process).is_some_and(is_foreign) {
                    left = Sending::Waits;
                } else if try_agent(&mut self.agents, process) {
                    self.turn = self.turn.wrapping_add(1);
                    return Sending::Sent;
                }
            }
        }
        let unsent = self.unsent.entry(Arc::clone(&order.resource));
        unsent.or_default().insert(key);
        left
    }
}
