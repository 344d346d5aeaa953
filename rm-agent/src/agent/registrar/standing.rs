//! Asks the coordinator how transactions stand, and which have written a table.

use accede_link::session::Call;
use accede_proto::{
    Xid,
    v1::{
        AskStanding, AskWriters, branch_event::Body as EventBody,
        branch_request::Body as RequestBody, standing::State,
    },
};

use super::SessionRegistrar;
use crate::agent::limits::{SETTLED_BATCH, SETTLED_TIMEOUT};

impl SessionRegistrar {
    /// Selects the transactions in one of `states`. Leaves out those about which the coordinator does not answer at once, so that
    /// workers go on with other rows while it is down.
    pub(super) async fn select_by_state(
        &self,
        resource: &str,
        xids: &[Xid],
        states: &[State],
    ) -> Vec<Xid> {
        let mut selected = Vec::new();
        let Some(session) = self.connected_session() else {
            return selected;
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
                if State::try_from(state).is_ok_and(|state| states.contains(&state)) {
                    selected.push(*xid);
                }
            }
        }
        selected
    }

    pub(super) async fn ask_writers(
        &self,
        resource: &str,
        tables: Vec<String>,
    ) -> Option<Vec<(u64, u32)>> {
        let resource = resource.to_owned();
        let body = RequestBody::AskWriters(AskWriters { resource, tables });
        let session = self.connected_session()?;
        match session.call(body, Call::once(SETTLED_TIMEOUT)).await {
            Ok(EventBody::Writers(writers)) if !writers.are_too_many => {
                Some(writers.xids.into_iter().zip(writers.branches).collect())
            }
            _ => None,
        }
    }
}
