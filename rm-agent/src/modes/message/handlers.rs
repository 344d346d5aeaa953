//! Builds a subscriber from a service's function.

use std::{fmt, sync::Arc};

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;

use super::{HandlerError, MessageHandler, Received, Subscriber};
use crate::modes::saga::StepTransaction;

/// The handler of a service `S`, in a transaction `T`, for messages with the body `B`.
pub type OnMessage<S, T, B> =
    for<'h> fn(&'h S, &'h mut T, Received<B>) -> BoxFuture<'h, Result<(), HandlerError>>;

/// A subscription and its handler; see [`MessageHandler`] for what it must do.
pub struct MessageHandlers<S, T, B> {
    /// The topic to subscribe to.
    pub topic: &'static str,
    /// The subscription's name.
    pub name: &'static str,
    /// Handles a message.
    pub handle: OnMessage<S, T, B>,
}

impl<S, T, B> fmt::Debug for MessageHandlers<S, T, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageHandlers")
            .field("topic", &self.topic)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

struct OfService<S, T, B> {
    service: Arc<S>,
    handlers: MessageHandlers<S, T, B>,
}

impl<S, T, B> MessageHandler for OfService<S, T, B>
where
    S: Send + Sync + 'static,
    T: StepTransaction,
    B: DeserializeOwned + Send + 'static,
{
    type Transaction = T;
    type Body = B;

    fn topic(&self) -> &str {
        self.handlers.topic
    }

    fn name(&self) -> &str {
        self.handlers.name
    }

    async fn handle(&self, tx: &mut T, message: Received<B>) -> Result<(), HandlerError> {
        (self.handlers.handle)(&self.service, tx, message).await
    }
}

impl Subscriber {
    /// Creates a subscriber from a service's function. `#[subscriber]` generates a call to this.
    pub fn of_service<S, T, B>(service: &Arc<S>, handlers: MessageHandlers<S, T, B>) -> Self
    where
        S: Send + Sync + 'static,
        T: StepTransaction,
        B: DeserializeOwned + Send + 'static,
    {
        let service = Arc::clone(service);
        Self::new(OfService { service, handlers })
    }
}
