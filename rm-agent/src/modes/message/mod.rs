//! Subscribers, whose handlers take effect once for each message.

mod envelope;
mod handlers;
mod inbox;
pub(crate) mod received;

use std::{
    fmt,
    future::Future,
    sync::{Arc, OnceLock},
};

use serde::de::DeserializeOwned;

pub use self::{
    envelope::{Envelope, EnvelopeHandlers, OnEnvelope},
    handlers::{MessageHandlers, OnMessage},
    received::Received,
};
pub use crate::modes::tcc::HandlerError;
use crate::{
    engine::phase_two::finish::PhaseTwoError,
    error::Error,
    modes::{action::HasFences, pools::Pools, saga::StepTransaction, served::Receive},
};

/// Used only by the code that `#[subscriber]` generates.
#[doc(hidden)]
pub mod __macros {
    pub use crate::modes::saga::__macros::ended;
}

/// Handles the messages of a subscription. `#[subscriber(…)]` generates the implementation.
pub trait MessageHandler: Send + Sync + 'static {
    /// The transaction type that the handler runs in: the database's `FencedTransaction`.
    type Transaction: StepTransaction;
    /// The type of the message body, deserialized from JSON.
    type Body: DeserializeOwned + Send + 'static;

    /// The topic to subscribe to, for example `order.placed`.
    fn topic(&self) -> &str;

    /// The subscription's name, for example `stock.reserve`. Every subscription of the topic
    /// receives each message, in one of the processes that serve it.
    fn name(&self) -> &str;

    /// Handles a message. Takes effect once, however often the message is delivered.
    ///
    /// # Errors
    /// [`HandlerError::Definite`] means that the message needs manual repair. Any other error is
    /// retried. In both cases nothing takes effect, and later messages with the same key wait.
    fn handle(
        &self,
        tx: &mut Self::Transaction,
        message: Received<Self::Body>,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;
}

/// A subscription that an agent can serve. Pass it to the agent's builder. Clones share the same
/// subscription.
///
/// Create it with the function that `#[subscriber]` generates, or with [`Subscriber::new`].
#[derive(Clone)]
pub struct Subscriber {
    inner: Arc<dyn UnboundSubscriber>,
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriber")
            .field("topic", &self.inner.topic())
            .field("name", &self.inner.name())
            .finish_non_exhaustive()
    }
}

impl Subscriber {
    /// Creates a subscriber from a [`MessageHandler`] implementation.
    pub fn new<H: MessageHandler>(handler: H) -> Self {
        let fences = OnceLock::new();
        Self {
            inner: Arc::new(Bound { handler, fences }),
        }
    }

    /// The subscribed topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.inner.topic()
    }

    /// The subscription's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    pub(crate) fn unbound(&self) -> Arc<dyn UnboundSubscriber> {
        Arc::clone(&self.inner)
    }
}

/// A subscriber that is not yet bound to its database, because its agent has not started.
pub(crate) trait UnboundSubscriber: Send + Sync {
    fn topic(&self) -> &str;
    fn name(&self) -> &str;

    /// Binds the subscriber to its database. Fails if it is already bound.
    fn bind(self: Arc<Self>, pools: &Pools, database: &str) -> Result<Arc<dyn Receive>, Error>;
}

/// A subscriber with its database.
struct Bound<H: MessageHandler> {
    handler: H,
    fences: OnceLock<<H::Transaction as HasFences>::Fences>,
}

impl<H: MessageHandler> UnboundSubscriber for Bound<H> {
    fn topic(&self) -> &str {
        self.handler.topic()
    }

    fn name(&self) -> &str {
        self.handler.name()
    }

    fn bind(self: Arc<Self>, pools: &Pools, database: &str) -> Result<Arc<dyn Receive>, Error> {
        let fences = <H::Transaction as HasFences>::fences(pools, database)?;
        if self.fences.set(fences).is_err() {
            return Err(Error::Configuration(format!(
                "the subscription {:?} is already served by another agent; create one for \
                 each agent",
                self.handler.name()
            )));
        }
        Ok(self)
    }
}

pub(crate) fn unreadable(subscription: &str, topic: &str, why: &str) -> PhaseTwoError {
    PhaseTwoError::stuck(format!(
        "the subscription {subscription:?} cannot read a message to {topic:?}: {why}; deploy \
         a service that can read it and retry the message, or drop it"
    ))
}
