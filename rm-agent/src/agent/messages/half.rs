//! Half messages, for work in a store that has no transaction to write a message in.

use std::{sync::Arc, time::Duration};

use accede_proto::{
    Xid,
    message::{HALF_MESSAGE_PATIENCE, QUESTIONS},
    v1::OutgoingMessage,
};
use futures_util::future::BoxFuture;
use prost::Message as _;

use crate::{
    agent::Coordinator,
    clock,
    engine::phase_two::finish::PhaseTwoError,
    error::Error,
    modes::{action::catch_panic, served::Receive},
};
use crate::{
    engine::tables::messages::outgoing::{Message, MessageId},
    modes::message::{HandlerError, received, unreadable},
};

/// A message that the coordinator has stored but does not deliver yet; see
/// [`RmAgent::prepare`](crate::RmAgent::prepare). If it is neither confirmed nor canceled, the
/// coordinator asks the service about it.
#[derive(Debug)]
#[must_use = "confirm or cancel it, or it stays pending until the coordinator asks the service"]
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

    /// The message ID. Store it with the work, so that the service can answer a [`Question`].
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// Confirms that the work has happened, which sends the message.
    ///
    /// Returns `false` if the confirmation failed. Do not undo the work in that case: the message
    /// is sent once the coordinator has asked the service.
    pub async fn confirm(self) -> bool {
        let sent = self.coordinator.publish_one(self.message).await;
        match &sent {
            Ok(()) => self.coordinator.end_half_message(self.xid).await,
            Err(reason) => {
                tracing::warn!(xid = %self.xid, reason, "a half message is pending until the coordinator asks the service")
            }
        }
        sent.is_ok()
    }

    /// Cancels the message, so that it is never delivered. Call this only if the work has certainly
    /// not happened and never will. After an ambiguous error, such as a timeout, drop the half
    /// message instead.
    pub async fn cancel(self) {
        self.coordinator.end_half_message(self.xid).await;
    }
}

/// The coordinator's query whether the work of a half message has happened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Question {
    /// The ID that [`HalfMessage::id`] returned.
    pub id: MessageId,
    /// The message's topic.
    pub topic: String,
    /// The message's key.
    pub key: Option<String>,
    /// The message's body.
    pub body: Vec<u8>,
    /// The time since the message was prepared, measured across the clocks of two processes.
    pub age: Duration,
}

/// A service's response to a [`Question`]: the outcome of the work that a half message announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The work has happened, so the message is sent.
    Happened,
    /// The work has not happened and no longer can, so the message is deleted.
    DidNot,
    /// The work is still running, so the coordinator asks again. After an hour the message is
    /// stuck.
    StillRunning,
}

type CheckFn = dyn Fn(Question) -> BoxFuture<'static, Result<Answer, HandlerError>> + Send + Sync;

/// The application's function that tells the coordinator whether the work of a half message has
/// happened, before it is bound to an agent.
pub(crate) struct HalfMessageChecker(Box<CheckFn>);

impl HalfMessageChecker {
    pub(crate) fn new<F>(answer: impl Fn(Question) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Answer, HandlerError>> + Send + 'static,
    {
        Self(Box::new(move |question| Box::pin(answer(question))))
    }

    /// Turns the half-message checker into a subscriber, because the coordinator's queries arrive
    /// as messages of a special topic.
    pub(crate) fn bind(self, name: &str, coordinator: Coordinator) -> Arc<dyn Receive> {
        Arc::new(Answering {
            topic: format!("{QUESTIONS}{name}"),
            check_fn: self.0,
            coordinator,
        })
    }
}

struct Answering {
    topic: String,
    check_fn: Box<CheckFn>,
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
            let answer = catch_panic(async { (self.check_fn)(question).await }).await;
            let later = |reason| PhaseTwoError::Unavailable { reason };
            match answer.map_err(|error| error.into_phase_two_error(PhaseTwoError::of_driver))? {
                // The coordinator's query is acknowledged only after the message is published, so a
                // crash in between causes at worst a duplicate.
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
