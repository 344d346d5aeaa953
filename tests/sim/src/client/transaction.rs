//! Runs a transaction on the client side.

use std::collections::BTreeSet;

use accede_core::{Begin, Command, Commit, Decision, Rejection, Reply, RollBack, Xid};

use super::{
    Call, Client, ClientEvent, PendingBegin,
    script::{Ending, Script, Step},
};
use crate::{
    environment::Env,
    message::{Message, Request, Response},
    oracle::Observation,
    work::WorkError,
};

/// The timeout of a transaction's call to an agent, or of its request to the coordinator for a
/// named lock, an idempotency key, sequence numbers or an id lease.
pub(super) const WORK_TIMEOUT_MS: u64 = 9_000;
/// How long the client waits before it resends the request for a decision.
const ASK_AGAIN_MS: u64 = 1_000;
/// How long the client waits for a decision before it gives up.
pub(super) const RESPONSE_TIMEOUT_MS: u64 = 30_000;

/// An open transaction.
#[derive(Debug)]
pub(super) struct Transaction {
    pub(super) script: Script,
    /// The index of the next step in the script.
    at: usize,
    parent: Option<Xid>,
    /// The correlation ids of the transaction's calls that are in progress.
    parts: BTreeSet<u64>,
    /// The nested transaction that is running, if any.
    nested: Option<Xid>,
    /// How the client asked the coordinator to end the transaction, and the correlation id of that
    /// request.
    pub(super) asked: Option<(Ending, u64)>,
    failed: bool,
}

impl Client {
    /// Begins the next transaction.
    pub(super) fn next(&mut self, env: &mut Env) {
        if self.left == 0 {
            return;
        }
        let ms = env
            .random
            .between(1, 2 * env.plan.calm_at / env.plan.transactions_per_client);
        env.client_later(ms, self.me(), ClientEvent::Next);
        let script = Script::draw_outermost(env);
        if self.begin(env, script, None).is_some() {
            self.left -= 1;
        }
    }

    fn begin(&mut self, env: &mut Env, script: Script, parent: Option<Xid>) -> Option<Xid> {
        let xid = self.make_xid(env)?;
        let plain = if parent.is_some() { "nested" } else { "order" };
        let name = script.lock.unwrap_or(plain).into();
        let around = |xid: &Xid| self.transactions.get(xid);
        let lock = parent.filter(|xid| around(xid).is_some_and(|t| t.script.lock.is_some()));
        let timeout_ms = script.timeout_ms;
        let begin = Begin {
            process: self.process,
            xid,
            name,
            timeout_ms,
            parent,
        };
        env.note(self.me().address, Some(xid), || {
            let inside = parent.map_or_else(String::new, |parent| format!(" inside {parent}"));
            format!(
                "begins{inside}; timeout {timeout_ms} ms, then {:?}",
                script.ending
            )
        });
        let begin = PendingBegin { xid, begin, lock };
        self.begins.push_back(begin.clone());
        if self.connected {
            self.send_begin(env, begin);
        }
        let transaction = Transaction {
            script,
            at: 0,
            parent,
            parts: BTreeSet::new(),
            nested: None,
            asked: None,
            failed: false,
        };
        self.transactions.insert(xid, transaction);
        env.client_later(0, self.me(), ClientEvent::Advance(xid));
        Some(xid)
    }

    /// Runs the transaction's next step, unless the previous step is still in progress.
    pub(super) fn advance(&mut self, env: &mut Env, xid: Xid) {
        let me = self.me();
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        if transaction.asked.is_some()
            || transaction.nested.is_some()
            || !transaction.parts.is_empty()
        {
            return;
        }
        let over = transaction.failed && !transaction.script.ignores_failures;
        let step = transaction
            .script
            .steps
            .get(transaction.at)
            .filter(|_| !over)
            .cloned();
        transaction.at += 1;
        match step {
            None => self.end(env, xid),
            Some(Step::Pause(ms)) => env.client_later(ms, me, ClientEvent::Advance(xid)),
            Some(Step::Request(service)) => {
                let tag = self.begin_part(xid);
                self.ask_service(env, xid, tag, service);
            }
            Some(Step::Call) => self.call_service(env, xid),
            Some(Step::Action) => {
                let tag = self.begin_part(xid);
                self.add_action(env, xid, tag);
            }
            Some(Step::Nested(script)) => {
                let nested = self.begin(env, *script, Some(xid));
                match self.transactions.get_mut(&xid) {
                    Some(transaction) if nested.is_some() => transaction.nested = nested,
                    // Without a lease there is no XID, so the nested transaction is skipped.
                    _ => env.client_later(50, me, ClientEvent::Advance(xid)),
                }
            }
            Some(Step::Work(works)) => {
                for work in works {
                    let tag = self.begin_part(xid);
                    let agent = env.agent_of(work.database);
                    let message = Message::Work {
                        from: me,
                        tag,
                        xid,
                        work,
                    };
                    env.send(me.address, agent, None, message);
                    env.client_later(WORK_TIMEOUT_MS, me, ClientEvent::WorkTimeout(xid, tag));
                }
            }
        }
    }

    /// Records a new call that the transaction must wait for, and returns its correlation id.
    fn begin_part(&mut self, xid: Xid) -> u64 {
        let tag = self.next_tag();
        if let Some(transaction) = self.transactions.get_mut(&xid) {
            transaction.parts.insert(tag);
        }
        tag
    }

    /// Handles the result of a call, and continues its transaction.
    pub(super) fn call_finished(&mut self, env: &mut Env, tag: u64, result: Result<(), WorkError>) {
        let mut open = self.transactions.iter_mut();
        let Some((xid, transaction)) = open.find(|(_, t)| t.parts.contains(&tag)) else {
            return;
        };
        let xid = *xid;
        transaction.parts.remove(&tag);
        transaction.failed |= result.is_err();
        self.advance(env, xid);
    }

    pub(super) fn work_timeout(&mut self, env: &mut Env, xid: Xid, tag: u64) {
        let waits = self
            .transactions
            .get(&xid)
            .is_some_and(|t| t.parts.contains(&tag));
        if waits {
            self.call_finished(env, tag, Err(WorkError::NoAnswer));
        }
    }

    /// Ends a transaction that has no steps left, usually by requesting the decision.
    fn end(&mut self, env: &mut Env, xid: Xid) {
        let tag = self.next_tag();
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        let failed = transaction.failed && !transaction.script.ignores_failures;
        let ending = if failed {
            Ending::RollBack
        } else {
            transaction.script.ending
        };
        if ending == Ending::Silence {
            self.finish(env, xid);
            return self.ask_outcome(env, xid);
        }
        let saga = transaction.script.saga.as_ref();
        let saga = saga.filter(|_| ending == Ending::Commit);
        let ending = saga.map_or(ending, |_| Ending::Saga);
        let abort_after = saga.and_then(|saga| saga.abort_after_ms);
        transaction.asked = Some((ending, tag));
        if let Some(ms) = abort_after {
            env.client_later(ms, self.me(), ClientEvent::AbortSaga(xid, tag));
        }
        env.client_later(
            RESPONSE_TIMEOUT_MS,
            self.me(),
            ClientEvent::RequestTimeout(xid, tag),
        );
        self.ask_decision(env, xid, tag);
    }

    pub(super) fn ask_decision(&mut self, env: &mut Env, xid: Xid, tag: u64) {
        let me = self.me();
        let asked = self
            .transactions
            .get(&xid)
            .and_then(|transaction| transaction.asked);
        let Some((ending, _)) = asked.filter(|(_, asked)| *asked == tag) else {
            return;
        };
        if self.connected {
            let command = match ending {
                Ending::Saga => match self.start_saga(xid, tag) {
                    Some(command) => command,
                    None => return,
                },
                Ending::Commit => {
                    let with_result = self.transactions[&xid].script.commit_with_result(xid);
                    with_result.unwrap_or(Command::Commit(Commit { xid }))
                }
                Ending::RollBack | Ending::Silence => Command::RollBack(RollBack {
                    xid,
                    detail: "as planned".to_owned(),
                }),
            };
            env.note(me.address, Some(xid), || format!("requests {ending:?}"));
            env.ask(me, tag, Request::Command(command));
        }
        env.client_later(ASK_AGAIN_MS, me, ClientEvent::AskDecision(xid, tag));
    }

    /// Handles the response to a request for a decision.
    pub(super) fn decision_answered(&mut self, env: &mut Env, tag: u64, answer: Response) {
        let asked = |t: &Transaction| t.asked.is_some_and(|(_, asked)| asked == tag);
        let Some(xid) = self
            .transactions
            .iter()
            .find(|(_, t)| asked(t))
            .map(|(xid, _)| *xid)
        else {
            return;
        };
        match answer {
            Response::Reply(Reply::Decided(decision, _)) => self.on_decision(env, xid, decision),
            Response::Reply(Reply::SagaDone(..)) => self.saga_done(env, xid),
            Response::Reply(Reply::Refused(rejection)) => {
                env.note(self.me().address, Some(xid), || {
                    format!("receives {rejection:?}")
                });
                // A `NotBegun` refusal is not final while the transaction's begin is
                // unacknowledged, since the begin may still arrive.
                let announced = !self.begins.iter().any(|begin| begin.xid == xid);
                if announced || rejection != Rejection::NotBegun {
                    self.finish(env, xid);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_decision(&mut self, env: &mut Env, xid: Xid, decision: Decision) {
        env.note(self.me().address, Some(xid), || {
            format!("receives the decision: {decision:?}")
        });
        env.observe(&Observation::ClientDecision(xid, decision));
        self.finish(env, xid);
    }

    /// Gives up waiting for a decision. The client does not learn the outcome.
    pub(super) fn request_timed_out(&mut self, env: &mut Env, xid: Xid, tag: u64) {
        let asked = self
            .transactions
            .get(&xid)
            .and_then(|transaction| transaction.asked);
        if asked.is_some_and(|(_, asked)| asked == tag) {
            env.note(self.me().address, Some(xid), || "stops retrying".to_owned());
            self.finish(env, xid);
            self.ask_outcome(env, xid);
        }
    }

    /// Queries the outcome of a transaction whose decision the client did not receive. No later
    /// step depends on the response.
    fn ask_outcome(&mut self, env: &mut Env, xid: Xid) {
        let tag = self.next_tag();
        self.calls.insert(tag, Call::Outcome(xid));
        env.ask(self.me(), tag, Request::Outcome(xid));
    }

    /// Abandons a transaction whose begin the coordinator will never log.
    pub(super) fn begin_refused(&mut self, env: &mut Env, xid: Xid) {
        self.begins.retain(|begin| begin.xid != xid);
        if self.transactions.contains_key(&xid) {
            env.note(self.me().address, Some(xid), || {
                "learns that it did not begin".to_owned()
            });
            self.finish(env, xid);
        }
    }

    /// Forgets a transaction, and resumes its parent if it has one.
    fn finish(&mut self, env: &mut Env, xid: Xid) {
        let Some(transaction) = self.transactions.remove(&xid) else {
            return;
        };
        let parent = transaction
            .parent
            .and_then(|parent| self.transactions.get_mut(&parent));
        if let (Some(parent), Some(number)) = (parent, transaction.parent) {
            parent.nested = None;
            env.client_later(0, self.me(), ClientEvent::Advance(number));
        }
    }
}
