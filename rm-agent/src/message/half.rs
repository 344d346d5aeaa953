//! Half messages: for work in a store that has no transaction to write a message in.

use std::{sync::Arc, time::Duration};

use accede_proto::{Xid, message::QUESTIONS, v1::OutgoingMessage};
use futures_util::future::BoxFuture;
use prost::Message as _;

use super::{HandlerError, Message, MessageId, received, unreadable};
use crate::{
    action::unpanicked,
    agent::{Coordinator, Receive},
    clock,
    error::Error,
    limits::HALF_MESSAGE_PATIENCE,
    store::phase_two::finish::PhaseTwoError,
};

/// A message that the coordinator keeps and does not deliver yet; see
/// [`RmAgent::prepare`](crate::RmAgent::prepare). If it is neither confirmed nor cancelled, the service is
/// asked about it.
#[derive(Debug)]
#[must_use = "confirm or cancel it, or it waits until the service is asked"]
pub struct HalfMessage {
    id: MessageId,
    xid: Xid,
    message: OutgoingMessage,
    coordinator: Coordinator,
}

impl HalfMessage {
    pub(crate) async fn prepare(
        coordinator: Coordinator,
        answerer: &str,
        message: Message,
        ask_after: Duration,
    ) -> Result<Self, Error> {
        message.check()?;
        let (id, message) = (message.id, message.into_wire());
        let xid = coordinator
            .prepare(answerer, message.clone(), ask_after)
            .await?;
        Ok(Self {
            id,
            xid,
            message,
            coordinator,
        })
    }

    /// The message's name. Store it with the work, so that a [`Question`] can be answered.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// The work has happened: sends the message. `false`: that is not possible now, which is no reason to
    /// take the work back, because the message goes out when the service has been asked.
    pub async fn confirm(self) -> bool {
        let sent = self.coordinator.publish_one(self.message).await;
        match &sent {
            Ok(()) => self.coordinator.need_not_ask(self.xid).await,
            Err(reason) => {
                tracing::warn!(xid = %self.xid, reason, "a half message waits until the service is asked")
            }
        }
        sent.is_ok()
    }

    /// The work has certainly not happened, and will not: nobody gets the message. After an error that
    /// leaves this open, such as a time-out, drop the half message instead.
    pub async fn cancel(self) {
        self.coordinator.need_not_ask(self.xid).await;
    }
}

/// Asks whether the work of a half message has happened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Question {
    /// What [`HalfMessage::id`] returned.
    pub id: MessageId,
    /// The message's topic.
    pub topic: String,
    /// The message's key.
    pub key: Option<String>,
    /// The message's body.
    pub body: Vec<u8>,
    /// Since it was prepared, by the clocks of the two processes.
    pub age: Duration,
}

/// What became of the work of a half message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The message is sent.
    Happened,
    /// It has not happened and cannot any more: the message is deleted.
    DidNot,
    /// The question comes again. After an hour the message is stuck.
    StillRunning,
}

type Ask = dyn Fn(Question) -> BoxFuture<'static, Result<Answer, HandlerError>> + Send + Sync;

/// The function that answers, before its agent has started.
pub(crate) struct Answerer(Box<Ask>);

impl Answerer {
    pub(crate) fn new<F>(answer: impl Fn(Question) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Answer, HandlerError>> + Send + 'static,
    {
        Self(Box::new(move |question| Box::pin(answer(question))))
    }

    /// Questions come as the messages of a subscription.
    pub(crate) fn bind(self, name: &str, coordinator: Coordinator) -> Arc<dyn Receive> {
        Arc::new(Answering {
            topic: format!("{QUESTIONS}{name}"),
            ask: self.0,
            coordinator,
        })
    }
}

struct Answering {
    topic: String,
    ask: Box<Ask>,
    coordinator: Coordinator,
}

impl Receive for Answering {
    fn topic(&self) -> &str {
        &self.topic
    }

    fn receive<'a>(
        &'a self,
        _: Option<Xid>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        Box::pin(async move {
            let unreadable =
                |why: String| unreadable(&self.topic[QUESTIONS.len()..], &self.topic, &why);
            let message =
                OutgoingMessage::decode(payload).map_err(|error| unreadable(error.to_string()))?;
            let age = Duration::from_millis(clock::wall_ms().saturating_sub(message.created_ms));
            let question = Question {
                id: received::id(&message.message_id).map_err(unreadable)?,
                topic: message.topic.clone(),
                key: message.key.clone(),
                body: message.body.to_vec(),
                age,
            };
            let answer = unpanicked(async { (self.ask)(question).await }).await;
            let later = |reason| PhaseTwoError::Unavailable { reason };
            match answer.map_err(|error| error.into_problem(PhaseTwoError::of_driver))? {
                // The question ends only after this, so a crash in between causes a repeat at worst.
                Answer::Happened => self.coordinator.publish_one(message).await.map_err(later),
                Answer::DidNot => Ok(()),
                Answer::StillRunning if age < HALF_MESSAGE_PATIENCE => {
                    Err(later("the work is still running".to_owned()))
                }
                Answer::StillRunning => Err(PhaseTwoError::stuck(format!(
                    "the work is still running after {} minutes; find out how it ended",
                    age.as_secs() / 60
                ))),
            }
        })
    }
}
