//! Makes calls through a gateway that repeats them. The client also plays the called replicas.

use accede_core::{
    Xid,
    calls::{Admission, CallAttempt},
};

use super::{Call, Client, ClientEvent};
use crate::{
    environment::Env,
    message::{Request, Response},
    oracle::Observation,
};

impl Client {
    /// Has a call delivered at once, and again at any time, even after its transaction.
    pub(super) fn call_service(&mut self, env: &mut Env, xid: Xid) {
        let call = self.next_tag();
        env.client_later(0, self.me(), ClientEvent::CallArrives(xid, call));
        for longest in [50, 1_000, 4_000] {
            let ms = env.random.below(longest);
            env.client_later(ms, self.me(), ClientEvent::CallArrives(xid, call));
        }
        let ms = env.random.between(1, 1_500);
        env.client_later(ms, self.me(), ClientEvent::Advance(xid));
    }

    pub(super) fn call_arrives(&mut self, env: &mut Env, xid: Xid, call: u64) {
        let attempt = self.next_tag();
        let asking = CallAttempt { xid, call, attempt };
        self.calls.insert(attempt, Call::Start(asking));
        env.ask(self.me(), attempt, Request::StartCall(asking));
    }

    /// Runs the handler, which either writes or ends without an effect.
    pub(super) fn call_started(&mut self, env: &mut Env, asking: CallAttempt, answer: &Response) {
        if *answer != Response::Call(Admission::Granted) {
            return;
        }
        let writes = env.random.chance(600);
        env.note(self.me().address, Some(asking.xid), || {
            format!("runs call {}; writes: {writes}", asking.call)
        });
        if writes {
            env.observe(&Observation::CallWrote(asking))
        } else {
            env.ask(self.me(), 0, Request::ReleaseCall(asking))
        }
    }
}
