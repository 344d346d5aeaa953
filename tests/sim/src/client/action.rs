//! Runs callback actions, whose work the client does itself.

use accede_core::{
    ActionDefinition, ActionEnd, AddAction, BranchId, Command, EndAction, Reply, RequestId, Xid,
};

use super::{Call, Client, ClientEvent, transaction::WORK_TIMEOUT_MS};
use crate::{
    environment::Env,
    message::{Request, Response},
    oracle::Observation,
    work::WorkError,
};

impl Client {
    /// Adds an action, without retries. The network may duplicate or lose the request.
    pub(super) fn add_action(&mut self, env: &mut Env, xid: Xid, tag: u64) {
        let add = AddAction {
            xid,
            request: RequestId {
                process: self.process,
                sequence: tag,
            },
            url: "http://client/action".into(),
            definition: ActionDefinition {
                name: "action".into(),
                input: tag.to_be_bytes()[..].into(),
                confirms: true,
                timeout_ms: env.random.between(200, 5_000) as u32,
            },
        };
        self.calls.insert(tag, Call::AddAction(xid));
        env.ask(self.me(), tag, Request::Command(Command::AddAction(add)));
        let too_late = ClientEvent::WorkTimeout(xid, tag);
        env.client_later(WORK_TIMEOUT_MS, self.me(), too_late);
    }

    /// Begins the action's work, which sometimes outlasts the transaction and its own timeout.
    pub(super) fn action_added(&mut self, env: &mut Env, xid: Xid, tag: u64, answer: &Response) {
        let Response::Reply(Reply::Registered { branch, .. }) = *answer else {
            return self.call_finished(env, tag, Err(WorkError::Refused));
        };
        let longest = if env.random.chance(250) { 6_000 } else { 100 };
        let ms = env.random.between(1, longest);
        env.client_later(ms, self.me(), ClientEvent::ActionWorked(xid, branch, tag));
    }

    /// Reports the end of the work, and goes on without waiting for the response.
    pub(super) fn action_worked(&mut self, env: &mut Env, xid: Xid, branch: BranchId, tag: u64) {
        let (end, result) = if env.random.chance(200) {
            (ActionEnd::Failed, Err(WorkError::Unknown))
        } else {
            (ActionEnd::Succeeded(tag.to_le_bytes()[..].into()), Ok(()))
        };
        env.note(self.me().address, Some(xid), || {
            format!("ends the action of branch {}: {end:?}", branch.0)
        });
        let end = EndAction { xid, branch, end };
        env.observe(&Observation::ActionWorked(&end));
        let report = self.next_tag();
        env.ask(self.me(), report, Request::Command(Command::EndAction(end)));
        self.call_finished(env, tag, result);
    }
}
