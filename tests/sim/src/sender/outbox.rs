//! A model outbox with its writers and relay. Rows may commit in a different order than their ids,
//! and some may be sent only once a client's global transaction is decided.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Decision, Reply, Status, Xid};

use super::{Connection, KEYS, MessageId, planted};
use crate::{
    environment::Env,
    oracle::{Observation, Origin},
};

/// The number of rows that the relay reads per page. It is small, so that many events fall between
/// two pages.
const PAGE: usize = 3;
/// Milliseconds after which the relay gives up waiting for a response and starts over.
const RESPONSE_TIMEOUT_MS: u64 = 1_500;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    rows: BTreeMap<u64, Row>,
    last_id: u64,
    /// For each message key, the outbox row whose local transaction is still open. The next writer
    /// of that key waits for this transaction.
    open: BTreeMap<u8, (u64, Row)>,
    written: BTreeMap<u8, u64>,
    pass: Option<Pass>,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    message: MessageId,
    of: Option<Xid>,
}

/// The relay's entire state: its progress in one pass over the outbox.
#[derive(Debug, Default)]
struct Pass {
    after: u64,
    end: u64,
    held: BTreeSet<u8>,
    sent: Option<Sent>,
}

#[derive(Debug)]
struct Sent {
    tag: u64,
    at: u64,
    rows: Vec<(u64, MessageId)>,
    /// Whether the relay holds local locks on the outbox rows that it sent, and a gap lock after
    /// them.
    is_locked: bool,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.open.is_empty()
    }

    /// Randomly commits some writers' local transactions and begins new ones.
    pub(super) fn write(&mut self, env: &mut Env) {
        for key in 0..KEYS {
            if !env.random.chance(500) {
                continue;
            }
            if let Some((id, row)) = self.open.remove(&key) {
                let origin = row.of.map_or(Origin::Happened, Origin::Branch);
                env.oracle
                    .facts
                    .messages
                    .origins
                    .insert(row.message, origin);
                self.rows.insert(id, row);
            }
            let number = self.written.entry(key).or_default();
            if *number == env.plan.messages_per_key || env.calm {
                continue;
            }
            *number += 1;
            let message = MessageId {
                key,
                number: *number,
            };
            let sent = self.pass.as_ref().and_then(|pass| pass.sent.as_ref());
            let waits = sent.is_some_and(|sent| sent.is_locked);
            env.observe(&Observation::Writes { message, waits });
            let of = env.random.chance(200).then(|| {
                let mut all = env.oracle.facts.witness.transactions_after(None);
                all.find(|known| known.status() == Status::Active)
                    .map(|known| known.xid())
            });
            self.last_id += 1;
            self.open.insert(
                key,
                (
                    self.last_id,
                    Row {
                        message,
                        of: of.flatten(),
                    },
                ),
            );
        }
    }

    /// Reads one page of the outbox and publishes it, as the real agent's relay does.
    pub(super) fn relay(&mut self, env: &mut Env, connection: &mut Connection) {
        let is_late = |pass: &mut Pass| {
            pass.sent
                .as_ref()
                .is_some_and(|sent| env.now - sent.at > RESPONSE_TIMEOUT_MS)
        };
        self.pass.take_if(is_late);
        let newest = self.rows.keys().next_back().copied().unwrap_or_default();
        let end = if planted!(PassWithoutEnd) {
            u64::MAX
        } else {
            newest
        };
        let pass = self.pass.get_or_insert_with(|| Pass {
            end,
            ..Pass::default()
        });
        if pass.sent.is_some() {
            return;
        }
        let behind = self
            .rows
            .range(pass.after + 1..)
            .map(|(id, row)| (*id, *row));
        let page: Vec<_> = behind
            .filter(|(id, _)| *id <= pass.end)
            .take(PAGE)
            .collect();
        if page.is_empty() {
            self.pass = None;
            return;
        }
        let mut rows = Vec::new();
        for (id, Row { message, of }) in page {
            pass.after = id;
            let of = of.filter(|_| !planted!(HeldMessageSent));
            let decision = of.map_or(Some(&Decision::Commit), |xid| {
                env.oracle.facts.decisions.get(&xid)
            });
            match decision {
                Some(Decision::RollBack) if !planted!(TakenBackMessageStays) => {
                    self.rows.remove(&id);
                }
                Some(Decision::Commit)
                    if !(message.is_keyed() && pass.held.contains(&message.key)) =>
                {
                    rows.push((id, message))
                }
                _ => drop(pass.held.insert(message.key)),
            }
        }
        if !rows.is_empty() {
            let tag = connection.publish(env, rows.iter().map(|(_, message)| *message));
            pass.sent = Some(Sent {
                tag,
                at: env.now,
                rows,
                is_locked: planted!(RelayLocksRows),
            });
        }
    }

    pub(super) fn answered(&mut self, tag: u64, reply: &Reply) {
        let (Some(pass), Reply::Published(outcomes)) = (&mut self.pass, reply) else {
            return;
        };
        let sent = pass.sent.take_if(|sent| sent.tag == tag);
        for ((id, message), outcome) in sent.into_iter().flat_map(|sent| sent.rows).zip(outcomes) {
            match outcome {
                Ok(()) => drop(self.rows.remove(&id)),
                Err(_) => drop(pass.held.insert(message.key)),
            }
        }
    }
}
