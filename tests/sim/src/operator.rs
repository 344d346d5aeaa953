//! A model operator that looks for stuck transactions and retries them.

use accede_core::{Command, ProcessId, RemoveSubscription, Repair, RepairVerb};

use crate::{
    environment::Env,
    event_queue::Event,
    message::{Address, Message, Peer, Request, Response},
};

/// How often the operator looks for stuck transactions.
const POLL_MS: u64 = 3_000;

/// A model operator, which never crashes.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    last_tag: u64,
}

impl Operator {
    fn ask(&mut self, env: &mut Env, ask: Request) {
        self.last_tag += 1;
        let me = Peer {
            address: Address::Operator,
            incarnation: 0,
            process: ProcessId(1),
            session: 0,
        };
        env.ask(me, self.last_tag, ask);
    }

    pub(crate) fn poll(&mut self, env: &mut Env) {
        env.later(POLL_MS, Event::Operator);
        self.ask(env, Request::Stuck);
        if !env.calm && env.random.chance(30) {
            self.remove_subscription(env);
        }
    }

    /// Removes a random subscription. Agents recreate it when they reconnect.
    fn remove_subscription(&mut self, env: &mut Env) {
        let database = env.random.below(env.databases.len() as u64) as usize;
        let name = env.databases[database].action.clone();
        env.note(Address::Operator, None, || {
            format!("removes subscription {name}")
        });
        let remove = RemoveSubscription {
            name,
            by: "ada".to_owned(),
            reason: "nobody needs it".to_owned(),
        };
        self.ask(env, Request::Command(Command::RemoveSubscription(remove)));
    }

    pub(crate) fn receive(&mut self, env: &mut Env, message: Message) {
        let Message::Response {
            answer: Response::Stuck(stuck),
            ..
        } = message
        else {
            return;
        };
        for xid in stuck {
            let verb = if env.random.chance(800) {
                RepairVerb::Retry
            } else {
                RepairVerb::Apply
            };
            env.note(Address::Operator, Some(xid), || {
                format!("repairs with {verb:?}")
            });
            let repair = Repair {
                xid,
                branch: None,
                verb,
                by: "ada".to_owned(),
                reason: "looked at it".to_owned(),
            };
            self.ask(env, Request::Command(Command::Repair(repair)));
        }
    }
}
