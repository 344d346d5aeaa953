//! A model operator that looks for stuck transactions and retries them.

use accede_core::{Command, ProcessId, RemoveSubscription, Repair, RepairVerb};

use crate::{
    agenda::Event,
    message::{Address, Answer, Ask, Message, Peer},
    outside::Outside,
};

/// How often the operator looks for stuck transactions.
const LOOK_MS: u64 = 3_000;

/// A model operator, which never crashes.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    last_tag: u64,
}

impl Operator {
    fn ask(&mut self, out: &mut Outside, ask: Ask) {
        self.last_tag += 1;
        let me = Peer {
            address: Address::Operator,
            life: 0,
            process: ProcessId(1),
            session: 0,
        };
        out.ask(me, self.last_tag, ask);
    }

    pub(crate) fn look(&mut self, out: &mut Outside) {
        out.later(LOOK_MS, Event::Operator);
        self.ask(out, Ask::Stuck);
        if !out.calm && out.random.chance(30) {
            self.remove_subscription(out);
        }
    }

    /// Removes a random subscription. Agents recreate it when they reconnect.
    fn remove_subscription(&mut self, out: &mut Outside) {
        let database = out.random.below(out.databases.len() as u64) as usize;
        let name = out.databases[database].action.clone();
        out.note(Address::Operator, None, || {
            format!("removes subscription {name}")
        });
        let remove = RemoveSubscription {
            name,
            by: "ada".to_owned(),
            reason: "nobody needs it".to_owned(),
        };
        self.ask(out, Ask::Command(Command::RemoveSubscription(remove)));
    }

    pub(crate) fn receive(&mut self, out: &mut Outside, message: Message) {
        let Message::Answer {
            answer: Answer::Stuck(stuck),
            ..
        } = message
        else {
            return;
        };
        for xid in stuck {
            let verb = if out.random.chance(800) {
                RepairVerb::Retry
            } else {
                RepairVerb::Apply
            };
            out.note(Address::Operator, Some(xid), || {
                format!("repairs with {verb:?}")
            });
            let repair = Repair {
                xid,
                branch: None,
                verb,
                by: "ada".to_owned(),
                reason: "looked at it".to_owned(),
            };
            self.ask(out, Ask::Command(Command::Repair(repair)));
        }
    }
}
