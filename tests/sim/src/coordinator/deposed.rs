//! Models deposed leaders that do not yet know that they have a successor.
//!
//! The log represents what a majority has committed, and the successor continues from it. The
//! deposed leader keeps its state, its orders and some of its sessions. It resends those orders
//! with its old epoch, and cannot commit any request. When it notices that, it closes the sessions.

use accede_core::{Effects, Entry, State, WallTime};

use super::{
    Coordinator, Death, ME, WALL_AT_START,
    orders::{Orders, SILENCE_MS},
    send_orders,
};
use crate::{
    agenda::Event,
    message::{Answer, Ask, Peer},
    outside::Outside,
    planted::{self, Bug},
};

pub(super) struct Deposed {
    state: State,
    orders: Orders,
    sessions: Vec<Peer>,
    notices_at: u64,
}

impl Coordinator {
    /// Deposes the leader. `sessions` stay connected to it until it notices, `ms` milliseconds
    /// later.
    pub(crate) fn depose(&mut self, out: &mut Outside, sessions: Vec<Peer>, ms: u64) {
        let Some(process) = self.process.as_mut().filter(|process| process.in_office) else {
            return;
        };
        let deposed = Deposed {
            state: process.log.machine().state.clone(),
            orders: std::mem::take(&mut process.orders),
            sessions,
            notices_at: out.now + ms,
        };
        self.deposed.push(deposed);
        for ms in [out.random.below(ms), out.random.below(ms), ms] {
            out.later(ms, Event::DeposedLeaders);
        }
        self.die(out, Death::Deposed);
    }

    pub(crate) fn is_with_deposed(&self, peer: Peer) -> bool {
        self.deposed
            .iter()
            .any(|leader| leader.sessions.contains(&peer))
    }

    /// Lets deposed leaders resend their orders. Returns the sessions that they close.
    pub(crate) fn wake_deposed(&mut self, out: &mut Outside) -> Vec<Peer> {
        for leader in &mut self.deposed {
            let epoch = leader.state.epoch().0;
            out.note(ME, None, || {
                format!("of epoch {epoch} still believes that it is the leader")
            });
            leader.orders.repeat_silent(out.now + SILENCE_MS);
            send_orders(&mut leader.orders, out);
        }
        if planted::is(Bug::SessionsOutliveTheOffice) {
            return Vec::new();
        }
        let gone = self
            .deposed
            .extract_if(.., |leader| leader.notices_at <= out.now);
        gone.flat_map(|leader| leader.sessions).collect()
    }

    /// Handles a request to a deposed leader. It never responds, because no majority accepts its
    /// entries or confirms its reads.
    pub(super) fn receive_deposed(&mut self, out: &mut Outside, from: Peer, tag: u64, ask: Ask) {
        let leader = self
            .deposed
            .iter_mut()
            .find(|leader| leader.sessions.contains(&from));
        if planted::is(Bug::AnswersWithoutMajority)
            && let (Some(leader), Ask::Command(command)) = (leader, ask)
        {
            let entry = Entry {
                index: 0,
                at: leader.state.now(),
                wall: WallTime(WALL_AT_START + out.now),
                command,
            };
            let reply = leader.state.apply(entry, &mut Effects::new());
            if super::is_final(&reply) {
                out.answer(from, tag, Answer::Reply(reply));
            }
        }
    }
}
