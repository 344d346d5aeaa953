//! Asks the coordinator how transactions stand, and which have written a table, and waits for those.

use std::time::Duration;

use accede_link::session::Call;
use accede_proto::{
    Xid,
    v1::{
        AskStanding, AskWriters, AwaitWriters, AwaitedWriters, Writers,
        branch_event::Body as EventBody, branch_request::Body as RequestBody, standing::State,
    },
};

use super::{SessionRegistrar, refused, unexpected};
use crate::{
    agent::limits::{ANSWER_MARGIN, SETTLED_BATCH, SETTLED_TIMEOUT},
    registrar::{RefusalCode, Refused},
};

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

    pub(super) async fn ask_writers(&self, question: AskWriters) -> Option<Writers> {
        let (session, body) = (self.connected_session()?, RequestBody::AskWriters(question));
        match session.call(body, Call::once(SETTLED_TIMEOUT)).await {
            Ok(EventBody::Writers(writers)) if !writers.are_too_many => Some(writers),
            _ => None,
        }
    }

    pub(super) async fn send_report(
        &self,
        report: RequestBody,
        patience: Duration,
    ) -> Result<(), Refused> {
        let session = self.session.borrow().clone();
        let session = session.expect("a held branch has registered over the session");
        match session.call(report, Call::idempotent(patience)).await {
            Ok(EventBody::Accepted(_)) => Ok(()),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(refused(&error)),
        }
    }

    pub(super) async fn wait_for_writers(
        &self,
        request: AwaitWriters,
        patience: Duration,
    ) -> Result<AwaitedWriters, Refused> {
        let session = self.session.borrow().clone().ok_or_else(|| {
            let message = "the coordinator has not been reached yet, and this statement's search \
                           matches a row that a global transaction may still undo; retry it later";
            Refused::new(RefusalCode::Unreachable, message)
        })?;
        let limit = patience.max(Duration::from_millis(request.wait_limit_ms.into()));
        let call = Call::idempotent(limit + ANSWER_MARGIN);
        match session.call(RequestBody::AwaitWriters(request), call).await {
            Ok(EventBody::AwaitedWriters(awaited)) => Ok(awaited),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(refused(&error)),
        }
    }
}
