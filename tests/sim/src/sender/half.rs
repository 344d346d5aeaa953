//! Models half messages for work in a store. The work may or may not commit, and its outcome is
//! often not reported.

use std::collections::BTreeMap;

use accede_core::{
    Attempt, BranchId, Command, Epoch, FinishBranch, Order, Outcome, PrepareMessage, Problem,
    Reply, Subscribe, Xid,
};

use super::{Connection, KEYS, Numbered};
use crate::{message::Ask, oracle::Origin, outside::Outside};

const ANSWERER: &str = "avatars";
const QUESTIONS: &str = "accede.half.avatars";

#[derive(Debug, Default)]
pub(super) struct Halves {
    last_number: u64,
    /// Half messages that are being prepared, by request tag.
    preparing: BTreeMap<u64, Numbered>,
    publishing: BTreeMap<u64, Xid>,
    running: BTreeMap<Numbered, Xid>,
    /// Whether each half message's work has committed.
    store: BTreeMap<Numbered, bool>,
}

impl Halves {
    pub(super) fn look(&mut self, out: &mut Outside, connection: &mut Connection) {
        let waiting = out
            .oracle
            .facts
            .witness
            .subscriptions()
            .find_map(|(topic, _, known)| (**topic == *QUESTIONS).then(|| known.waiting()));
        // This model is not notified of a broken connection, so it reconnects periodically.
        if waiting != Some(0) && out.random.chance(150) {
            connection.ask(out, Ask::Attach(vec![(ANSWERER.into(), None)]));
            let subscribe = Subscribe {
                topic: QUESTIONS.into(),
                name: ANSWERER.into(),
            };
            connection.ask(out, Ask::Command(Command::Subscribe(subscribe)));
        }
        if !out.calm && out.random.chance(100) {
            self.last_number += 1;
            let message = Numbered {
                key: KEYS,
                number: self.last_number,
            };
            let prepare = PrepareMessage {
                topic: QUESTIONS.into(),
                payload: message.message().payload,
                ask_after_ms: out.random.between(0, 3_000) as u32,
            };
            let tag = connection.ask(out, Ask::Command(Command::PrepareMessage(prepare)));
            self.preparing.insert(tag, message);
        }
        if out.random.chance(300)
            && let Some((message, xid)) = self.running.pop_first()
        {
            let happened = out.random.chance(700);
            self.store.insert(message, happened);
            if happened {
                out.oracle
                    .facts
                    .messages
                    .origins
                    .insert(message, Origin::Happened);
            }
            // Otherwise, simulate a crash before the outcome is reported.
            if out.random.chance(500) {
                self.end(out, connection, message, xid);
            }
        }
    }

    /// Confirms or cancels a half message according to the store. Work that has not started is
    /// fenced off.
    fn end(&mut self, out: &mut Outside, connection: &mut Connection, message: Numbered, xid: Xid) {
        if *self.store.entry(message).or_default() {
            self.publishing
                .insert(connection.publish(out, [message]), xid);
        } else {
            connection.ask(out, finished(xid));
        }
    }

    pub(super) fn answered(
        &mut self,
        out: &mut Outside,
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
                connection.ask(out, finished(xid));
            }
            _ => {}
        }
    }

    pub(super) fn asked(&mut self, out: &mut Outside, connection: &mut Connection, order: &Order) {
        let message = Numbered::read(&order.payload).expect("this model encoded the payload");
        let outcome = if out.goes_wrong(out.rates.failed_order) {
            Outcome::Failed(Problem::default())
        } else if out.goes_wrong(out.rates.stuck_order) {
            Outcome::Stuck(Problem::default())
        } else if self.running.contains_key(&message) {
            Outcome::Unavailable(Problem::default())
        } else {
            return self.end(out, connection, message, order.xid);
        };
        connection.ask(out, answer(order.xid, order.attempt, order.epoch, outcome));
    }
}

fn finished(xid: Xid) -> Ask {
    answer(xid, Attempt(0), Epoch(0), Outcome::Finished)
}

fn answer(xid: Xid, attempt: Attempt, epoch: Epoch, outcome: Outcome) -> Ask {
    Ask::Command(Command::FinishBranch(FinishBranch {
        xid,
        branch: BranchId(1),
        attempt,
        epoch,
        outcome,
    }))
}
