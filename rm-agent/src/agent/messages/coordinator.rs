//! The agent's message-related requests to the coordinator.

use std::{sync::Arc, time::Duration};

use accede_link::session::{BranchFrames, Call, Session};
use accede_proto::{
    Xid,
    v1::{
        BranchFinished, Empty, MessagesSeen, OutgoingMessage, PrepareMessage, Publish,
        branch_event::Body as EventBody, branch_finished::Result as End,
        branch_request::Body as RequestBody, publish_outcome::Outcome,
    },
};
use async_trait::async_trait;
use tokio::sync::watch;

use super::{
    BoxError,
    lease::Lease,
    relay::{Outcomes, Transport},
};
use crate::{
    agent::{
        limits::PUBLISH,
        registrar::refused,
        resource::{Resource, ResourceState},
    },
    registrar::{RefusalCode, Refused},
};

/// A handle to the agent's session, which is `None` until the session has started.
#[derive(Clone, Debug)]
pub(crate) struct Coordinator(pub(in crate::agent) watch::Receiver<Option<Session<BranchFrames>>>);

impl Coordinator {
    fn session(&self) -> Result<Session<BranchFrames>, Refused> {
        let none = || {
            Refused::new(
                RefusalCode::Unreachable,
                "the agent has no session with the coordinator",
            )
        };
        self.0.borrow().clone().ok_or_else(none)
    }

    /// Sends a request with retries. At worst, a retry causes a duplicate message.
    async fn call(&self, request: RequestBody) -> Result<EventBody, Refused> {
        let answer = self
            .session()?
            .call(request, Call::idempotent(PUBLISH))
            .await;
        answer.map_err(|error| refused(&error))
    }

    async fn publish(&self, messages: Vec<OutgoingMessage>) -> Result<Outcomes, Refused> {
        let count = messages.len();
        let outcomes = match self
            .call(RequestBody::Publish(Publish { messages }))
            .await?
        {
            EventBody::Published(published) if published.outcomes.len() == count => {
                published.outcomes
            }
            _ => return Err(unexpected_response()),
        };
        let outcomes = outcomes.into_iter().map(|outcome| match outcome.outcome {
            Some(Outcome::Accepted(_)) => Ok(Ok(())),
            Some(Outcome::Refused(refused)) => Ok(Err(refused)),
            None => Err(unexpected_response()),
        });
        outcomes.collect()
    }

    /// Publishes one message. After an error, the coordinator may not have the message.
    pub(crate) async fn publish_one(&self, message: OutgoingMessage) -> Result<(), String> {
        let outcomes = self
            .publish(vec![message])
            .await
            .map_err(|refused| refused.message)?;
        outcomes
            .into_iter()
            .try_for_each(|outcome| outcome.map_err(|refused| refused.reason))
    }

    /// Stores a half message at the coordinator, which does not deliver it yet. Returns the XID of
    /// the transaction through which the coordinator will ask whether to deliver it.
    pub(crate) async fn prepare(
        &self,
        answerer: &str,
        message: OutgoingMessage,
        ask_after: Duration,
    ) -> Result<Xid, Refused> {
        let prepare = PrepareMessage {
            message: Some(message),
            answerer: answerer.to_owned(),
            ask_after_ms: u32::try_from(ask_after.as_millis()).unwrap_or(u32::MAX),
        };
        match self.call(RequestBody::PrepareMessage(prepare)).await? {
            EventBody::MessagePrepared(prepared) => {
                Xid::from_u64(prepared.xid).ok_or_else(unexpected_response)
            }
            _ => Err(unexpected_response()),
        }
    }

    /// Tells the coordinator that a half message was confirmed or canceled, without waiting for a
    /// response. If the request is lost, the coordinator asks for the outcome later.
    pub(crate) async fn end_half_message(&self, xid: Xid) {
        let finished = BranchFinished {
            xid: xid.as_u64(),
            branch: 1,
            result: Some(End::Finished(Empty {})),
            ..BranchFinished::default()
        };
        if let Ok(session) = self.session()
            && let Err(error) = session.send(RequestBody::Finished(finished)).await
        {
            tracing::debug!(%xid, %error, "could not confirm or cancel a half message");
        }
    }

    /// Reports a database's message backlog. Returns the age of the oldest message that is waiting
    /// anywhere in the cluster.
    pub(super) async fn report(&self, seen: MessagesSeen) -> Result<Duration, Refused> {
        match self.call(RequestBody::MessagesSeen(seen)).await? {
            EventBody::Backlog(backlog) => Ok(Duration::from_millis(backlog.oldest_ms)),
            _ => Err(unexpected_response()),
        }
    }
}

fn unexpected_response() -> Refused {
    Refused::new(
        RefusalCode::Other,
        "the coordinator's response does not match the request; update the agent",
    )
}

/// Waits until a database is known to belong to the coordinator's cluster.
pub(super) async fn attached(resource: &Resource) {
    // The resource owns the channel's sender, so the wait cannot fail.
    let _ = resource
        .state()
        .wait_for(|state| matches!(state, ResourceState::Attached))
        .await;
}

/// Sends the messages of a database to the coordinator.
pub(super) struct CoordinatorTransport {
    pub(super) coordinator: Coordinator,
    pub(super) resource: Arc<Resource>,
}

#[async_trait]
impl Transport for CoordinatorTransport {
    async fn ready(&mut self, _: &mut Lease) -> Result<(), BoxError> {
        attached(&self.resource).await;
        Ok(())
    }

    async fn send(&mut self, messages: Vec<OutgoingMessage>) -> Result<Outcomes, BoxError> {
        Ok(self.coordinator.publish(messages).await?)
    }
}
