//! The simulated network, which loses, delays, duplicates and reorders messages, and can be
//! partitioned.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    event_queue::{Event, EventQueue},
    faults::Rates,
    message::{Address, Message, Peer, Request},
    random::Random,
};

/// The state of the network. The begin requests of one connection stay in order, as on a stream:
/// once one is lost, so are all later begin requests on that connection.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The processes that are partitioned from the coordinator.
    pub(crate) cut: BTreeSet<Address>,
    /// For each process, the number of the connection on which a begin request was lost.
    broken: BTreeMap<Address, u64>,
    /// The arrival time of each process's latest begin request.
    begins_until: BTreeMap<Address, u64>,
}

/// What the network did with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Sent,
    /// The message is delayed by up to several seconds.
    Slow,
    Repeated,
    Lost,
}

impl Network {
    /// Schedules the delivery of a message, which may be lost, delayed or duplicated.
    pub(crate) fn send(
        &mut self,
        (event_queue, random, rates): (&mut EventQueue, &mut Random, &Rates),
        now: u64,
        (from, to, incarnation): (Address, Address, Option<u32>),
        message: Message,
    ) -> Delivery {
        let apart = |a: Address, b: Address| b == Address::Coordinator && self.cut.contains(&a);
        let cut = apart(from, to) || apart(to, from);
        if let Some(session) = begin_session(&message) {
            if cut || random.chance(rates.drop / 4) {
                self.broken.insert(from, session);
            }
            if self.broken.get(&from) == Some(&session) {
                return Delivery::Lost;
            }
            let floor = self.begins_until.get(&from).copied().unwrap_or(0);
            let at = floor.max(now + random.between(1, 4));
            self.begins_until.insert(from, at);
            event_queue.schedule(
                at,
                Event::Deliver {
                    to,
                    incarnation,
                    message,
                },
            );
            return Delivery::Sent;
        }
        if cut || random.chance(rates.drop) {
            return Delivery::Lost;
        }
        let mut delivery = Delivery::Sent;
        // Calls between a client and an agent are never duplicated.
        let through_coordinator = to == Address::Coordinator || from == Address::Coordinator;
        if through_coordinator && random.chance(rates.repeat) {
            delivery = Delivery::Repeated;
            let at = now + random.between(1, 6_000);
            event_queue.schedule(
                at,
                Event::Deliver {
                    to,
                    incarnation,
                    message: message.clone(),
                },
            );
        }
        let mut at = now + random.between(1, 4);
        if random.chance(rates.slow) {
            delivery = Delivery::Slow;
            at += random.between(20, 4_000);
        }
        event_queue.schedule(
            at,
            Event::Deliver {
                to,
                incarnation,
                message,
            },
        );
        delivery
    }
}

fn begin_session(message: &Message) -> Option<u64> {
    match message {
        Message::Request {
            from: Peer { session, .. },
            ask: Request::Command(_),
            ..
        } if message.is_begin() => Some(*session),
        _ => None,
    }
}
