//! Answers the services that ask whether they may run a call. A deposed leader does so too.

use accede_core::{
    Command, RollBack, State,
    calls::{Admission, Calls},
};

use crate::{
    environment::Env,
    message::{Peer, Request, Response},
};

/// Follows any request of a leader's. Returns the rollback that it causes.
pub(super) fn serve(
    env: &mut Env,
    (calls, state): (&mut Calls, &State),
    (from, tag): (Peer, u64),
    ask: &Request,
) -> Option<Command> {
    match ask {
        Request::Command(Command::Begin(begin)) => calls.note_begin(begin.xid),
        Request::ReleaseCall(ended) => drop(calls.release(*ended)),
        Request::StartCall(asking) => {
            let admission = calls.start(state, *asking);
            env.answer(from, tag, Response::Call(admission));
            let rolls_back = matches!(admission, Admission::Taken | Admission::Inherited);
            // The daemon waits before it rolls back, and may crash meanwhile.
            return (rolls_back && env.random.chance(300)).then(|| {
                Command::RollBack(RollBack {
                    xid: asking.xid,
                    detail: "a call may have run before".to_owned(),
                })
            });
        }
        _ => {}
    }
    None
}
