//! Models half messages, which are prepared at the coordinator before the sender does its work, and
//! confirmed or canceled afterward. The work may or may not commit, and the sender often fails to
//! report which.

use std::collections::BTreeMap;

use accede_core::{
    Attempt, BranchId, Command, Epoch, FinishBranch, Order, Outcome, PrepareMessage, Problem,
    Reply, Subscribe, Xid,
};

use super::{Connection, KEYS, MessageId};
use crate::{environment::Env, message::Request, oracle::Origin};

const ANSWERER: &str = "avatars";
const QUESTIONS: &str = "accede.half.avatars";

#[derive(Debug, Default)]
pub(super) struct HalfMessages {
    last_number: u64,
    /// Messages whose prepare request the coordinator has not answered yet, by correlation id.
    preparing: BTreeMap<u64, MessageId>,
    publishing: BTreeMap<u64, Xid>,
    running: BTreeMap<MessageId, Xid>,
    /// For each prepared message, whether the work that it announces has committed.
    store: BTreeMap<MessageId, bool>,
}

impl HalfMessages {
    pub(super) fn poll(&mut self, env: &mut Env, connection: &mut Connection) {
        let waiting = env
            .oracle
            .facts
            .witness
            .subscriptions()
            .find_map(|(topic, _, known)| (**topic == *QUESTIONS).then(|| known.waiting()));
        // The sender is not notified of a broken connection, so it reconnects at random intervals
        // to receive the coordinator's queries about unconfirmed messages.
        if waiting != Some(0) && env.random.chance(150) {
            connection.ask(env, Request::Attach(vec![(ANSWERER.into(), None)]));
            let subscribe = Subscribe {
                topic: QUESTIONS.into(),
                name: ANSWERER.into(),
            };
            connection.ask(env, Request::Command(Command::Subscribe(subscribe)));
        }
        if !env.calm && env.random.chance(100) {
            self.last_number += 1;
            let message = MessageId {
                key: KEYS,
                number: self.last_number,
            };
            let prepare = PrepareMessage {
                topic: QUESTIONS.into(),
                payload: message.message().payload,
                ask_after_ms: env.random.between(0, 3_000) as u32,
            };
            let tag = connection.ask(env, Request::Command(Command::PrepareMessage(prepare)));
            self.preparing.insert(tag, message);
        }
        if env.random.chance(300)
            && let Some((message, xid)) = self.running.pop_first()
        {
            let happened = env.random.chance(700);
            self.store.insert(message, happened);
            if happened {
                env.oracle
                    .facts
                    .messages
                    .origins
                    .insert(message, Origin::Happened);
            }
            // Report the outcome only half of the time, to simulate a crash before the report.
            if env.random.chance(500) {
                self.end(env, connection, message, xid);
            }
        }
    }

    /// Confirms a prepared message if its work has committed, and otherwise cancels it. Work that
    /// has not started is recorded as not committed.
    fn end(&mut self, env: &mut Env, connection: &mut Connection, message: MessageId, xid: Xid) {
        if *self.store.entry(message).or_default() {
            self.publishing
                .insert(connection.publish(env, [message]), xid);
        } else {
            connection.ask(env, finished(xid));
        }
    }

    pub(super) fn answered(
        &mut self,
        env: &mut Env,
        connection: &mut Connection,
        tag: u64,
        reply: &Reply,
    ) {
        match (
            reply,
            self.preparing.remove(&tag),
            self.publishing.remove(&tag),
        ) {
            (Reply::MessagePrepared(xid), Some(message), _)
                if !self.store.contains_key(&message) =>
            {
                self.running.insert(message, *xid);
            }
            (Reply::Published(outcomes), _, Some(xid)) if outcomes == &[Ok(())] => {
                connection.ask(env, finished(xid));
            }
            _ => {}
        }
    }

    pub(super) fn asked(&mut self, env: &mut Env, connection: &mut Connection, order: &Order) {
        let message = MessageId::read(&order.payload).expect("this model encoded the payload");
        let outcome = if env.injects_fault(env.rates.failed_order) {
            Outcome::Failed(Problem::default())
        } else if env.injects_fault(env.rates.stuck_order) {
            Outcome::Stuck(Problem::default())
        } else if self.running.contains_key(&message) {
            Outcome::Unavailable(Problem::default())
        } else {
            return self.end(env, connection, message, order.xid);
        };
        connection.ask(env, answer(order.xid, order.attempt, order.epoch, outcome));
    }
}

fn finished(xid: Xid) -> Request {
    answer(xid, Attempt(0), Epoch(0), Outcome::Finished)
}

fn answer(xid: Xid, attempt: Attempt, epoch: Epoch, outcome: Outcome) -> Request {
    Request::Command(Command::FinishBranch(FinishBranch {
        xid,
        branch: BranchId(1),
        attempt,
        epoch,
        outcome,
    }))
}
