//! Messages whose handlers begin a global transaction.

use std::{fmt, sync::Arc};

use accede_link::context::{current_xid, scope};
use accede_proto::{Xid, v1::MessageDelivery};
use futures_util::future::BoxFuture;
use prost::Message as _;
use serde::de::DeserializeOwned;

use super::{HandlerError, Received, Subscriber, UnboundSubscriber, unreadable};
use crate::{
    action::handled,
    agent::{Pools, Receive},
    error::Error,
    store::{phase_two::finish::PhaseTwoError, tables::messages::MessageTables},
};

/// A message that has arrived, for a handler that begins a global transaction. It can be read once it is
/// [opened](Self::open) there.
pub struct Envelope<B> {
    message: Received<B>,
    subscription: &'static str,
    tables: Arc<dyn MessageTables>,
}

impl<B> fmt::Debug for Envelope<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Envelope")
            .field("id", &self.message.id())
            .field("topic", &self.message.topic())
            .field("subscription", &self.subscription)
            .finish_non_exhaustive()
    }
}

impl<B> Envelope<B> {
    /// Notes in `accede_inbox`, as a branch of the task's global transaction, that the message was
    /// received, and hands it out. `None`: it took effect before, and nothing is left to do.
    ///
    /// If the global transaction rolls back, so does the note, and the message comes again.
    ///
    /// # Errors
    /// [`Error::NoTransaction`] outside of a global transaction, what the database says, or a refusal while
    /// an earlier delivery is still undecided. Return it from the handler, and the message comes again.
    pub async fn open(self) -> Result<Option<Received<B>>, sqlx::Error> {
        if current_xid().is_none() {
            let what = "opening the envelope of a message".to_owned();
            return Err(Error::NoTransaction { what }.into());
        }
        let noted = self
            .tables
            .note_in_branch(self.message.id().0, self.subscription);
        Ok(noted.await?.then_some(self.message))
    }
}

/// What the handler of a service `S` does with an envelope.
pub type OnEnvelope<S, B> =
    for<'h> fn(&'h S, Envelope<B>) -> BoxFuture<'h, Result<(), HandlerError>>;

/// A subscription whose handler begins a global transaction. `#[subscriber]` writes it.
pub struct EnvelopeHandlers<S, B> {
    /// The topic whose messages arrive.
    pub topic: &'static str,
    /// The subscription's name.
    pub name: &'static str,
    /// Does the work.
    pub handle: OnEnvelope<S, B>,
}

impl<S, B> fmt::Debug for EnvelopeHandlers<S, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnvelopeHandlers")
            .field("topic", &self.topic)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

struct OfEnvelopes<S, B> {
    service: Arc<S>,
    handlers: EnvelopeHandlers<S, B>,
}

impl Subscriber {
    /// A subscriber whose handler begins a global transaction. `#[subscriber]` writes a call of this.
    pub fn of_envelopes<S, B>(service: &Arc<S>, handlers: EnvelopeHandlers<S, B>) -> Self
    where
        S: Send + Sync + 'static,
        B: DeserializeOwned + Send + 'static,
    {
        let service = Arc::clone(service);
        Self {
            inner: Arc::new(OfEnvelopes { service, handlers }),
        }
    }
}

impl<S, B> UnboundSubscriber for OfEnvelopes<S, B>
where
    S: Send + Sync + 'static,
    B: DeserializeOwned + Send + 'static,
{
    fn topic(&self) -> &str {
        self.handlers.topic
    }

    fn name(&self) -> &str {
        self.handlers.name
    }

    fn bind(self: Arc<Self>, pools: &Pools, database: &str) -> Result<Arc<dyn Receive>, Error> {
        let tables = pools.message_tables(database)?;
        Ok(Arc::new(Served { of: self, tables }))
    }
}

/// With its database.
struct Served<S, B> {
    of: Arc<OfEnvelopes<S, B>>,
    tables: Arc<dyn MessageTables>,
}

impl<S, B> Receive for Served<S, B>
where
    S: Send + Sync + 'static,
    B: DeserializeOwned + Send + 'static,
{
    fn topic(&self) -> &str {
        self.of.handlers.topic
    }

    fn receive<'a>(
        &'a self,
        xid: Option<Xid>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        let OfEnvelopes { service, handlers } = &*self.of;
        Box::pin(async move {
            let delivery = MessageDelivery::decode(payload).map_err(|error| error.to_string());
            let message = delivery.and_then(|delivery| Received::read(delivery, xid));
            let unreadable = |why: String| unreadable(handlers.name, handlers.topic, &why);
            let envelope = Envelope {
                message: message.map_err(unreadable)?,
                subscription: handlers.name,
                tables: Arc::clone(&self.tables),
            };
            let work = scope(None, (handlers.handle)(service, envelope));
            handled(work, PhaseTwoError::of_driver).await
        })
    }
}
