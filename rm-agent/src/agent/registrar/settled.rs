//! Asks the coordinator which transactions will undo nothing any more.

use accede_link::session::Call;
use accede_proto::{
    Xid,
    v1::{
        AskStanding, branch_event::Body as EventBody, branch_request::Body as RequestBody,
        standing::State,
    },
};

use super::SessionRegistrar;
use crate::agent::limits::{SETTLED_BATCH, SETTLED_TIMEOUT};

impl SessionRegistrar {
    /// Leaves out the transactions about which the coordinator does not answer at once, so that
    /// workers go on with other rows while it is down.
    pub(super) async fn ask_settled(&self, resource: &str, xids: &[Xid]) -> Vec<Xid> {
        let mut settled = Vec::new();
        let Some(session) = self.connected_session() else {
            return settled;
        };
        for xids in xids.chunks(SETTLED_BATCH) {
            let body = RequestBody::AskStanding(AskStanding {
                resource: resource.to_owned(),
                xids: xids.iter().map(|xid| xid.as_u64()).collect(),
            });
            let answer = session.call(body, Call::once(SETTLED_TIMEOUT)).await;
            let Ok(EventBody::Standing(standing)) = answer else {
                break;
            };
            for (xid, state) in xids.iter().zip(standing.states) {
                // A transaction that the coordinator does not know holds no row locks either.
                if matches!(
                    State::try_from(state),
                    Ok(State::Committing | State::Forgotten | State::NeverBegun)
                ) {
                    settled.push(*xid);
                }
            }
        }
        settled
    }
}
