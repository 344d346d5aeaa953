//! Models deposed leaders that do not yet know that they have a successor.
//!
//! The log represents what a majority has committed, and the successor continues from it. The
//! deposed leader keeps its state, its orders and some of its sessions. It resends those orders
//! with its old epoch, and cannot commit any request. When it notices that, it closes the sessions.

use accede_core::{Effects, Entry, State, WallTime, calls::Calls};

use super::{
    Coordinator, CrashKind, ME, WALL_AT_START, calls,
    orders::{Orders, RESEND_AFTER_MS},
    send_orders,
};
use crate::{
    environment::Env,
    event_queue::Event,
    message::{Peer, Request, Response},
    planted::{self, Bug},
};

pub(super) struct Deposed {
    state: State,
    orders: Orders,
    calls: Calls,
    sessions: Vec<Peer>,
    notices_at: u64,
}

impl Coordinator {
    /// Replaces the leader with a new one. `sessions` stay connected to the old leader until it
    /// notices the change, `ms` milliseconds later.
    pub(crate) fn depose(&mut self, env: &mut Env, sessions: Vec<Peer>, ms: u64) {
        let Some(process) = self.process.as_mut().filter(|process| process.is_leader) else {
            return;
        };
        let deposed = Deposed {
            state: process.log.machine().state.clone(),
            orders: std::mem::take(&mut process.orders),
            calls: std::mem::take(&mut process.calls),
            sessions,
            notices_at: env.now + ms,
        };
        self.deposed.push(deposed);
        for ms in [env.random.below(ms), env.random.below(ms), ms] {
            env.later(ms, Event::DeposedLeaders);
        }
        self.die(env, CrashKind::Deposed);
    }

    pub(crate) fn is_with_deposed(&self, peer: Peer) -> bool {
        self.deposed
            .iter()
            .any(|leader| leader.sessions.contains(&peer))
    }

    /// Lets deposed leaders resend their orders. Returns the sessions of those that have now
    /// noticed their successor, to be closed.
    pub(crate) fn wake_deposed(&mut self, env: &mut Env) -> Vec<Peer> {
        for leader in &mut self.deposed {
            let epoch = leader.state.epoch().0;
            env.note(ME, None, || {
                format!("of epoch {epoch} still believes that it is the leader")
            });
            leader.orders.resend_unanswered(env.now + RESEND_AFTER_MS);
            send_orders(&mut leader.orders, env);
        }
        if planted::is(Bug::SessionsOutliveTheOffice) {
            return Vec::new();
        }
        let gone = self
            .deposed
            .extract_if(.., |leader| leader.notices_at <= env.now);
        gone.flat_map(|leader| leader.sessions).collect()
    }

    /// Handles a request to a deposed leader. It answers only about calls, because no majority
    /// accepts its entries or confirms its reads.
    pub(super) fn receive_deposed(&mut self, env: &mut Env, from: Peer, tag: u64, ask: Request) {
        let mut leaders = self.deposed.iter_mut();
        let Some(leader) = leaders.find(|leader| leader.sessions.contains(&from)) else {
            return;
        };
        calls::serve(env, (&mut leader.calls, &leader.state), (from, tag), &ask);
        if planted::is(Bug::AnswersWithoutMajority)
            && let Request::Command(command) = ask
        {
            let entry = Entry {
                index: 0,
                at: leader.state.now(),
                wall: WallTime(WALL_AT_START + env.now),
                command,
            };
            let reply = leader.state.apply(entry, &mut Effects::new());
            if super::is_final(&reply) {
                env.answer(from, tag, Response::Reply(reply));
            }
        }
    }
}
