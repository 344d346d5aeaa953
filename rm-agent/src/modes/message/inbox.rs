//! Receives messages, committing the handler's work together with the message's row in
//! `accede_inbox`.

use accede_link::{
    context::{TransactionContext, by_default, scope},
    trace,
};
use accede_proto::{TRACEPARENT, Xid, v1::MessageDelivery};
use futures_util::future::BoxFuture;
use prost::Message as _;
use tracing::Instrument as _;

use super::{Bound, MessageHandler, Received, received, unreadable};
use crate::{
    engine::{phase_two::finish::PhaseTwoError, tables::fence::Fences},
    limits,
    modes::{
        action::{HasFences, run_handler},
        served::Receive,
    },
};

type FencesOf<H> = <<H as MessageHandler>::Transaction as HasFences>::Fences;

impl<H: MessageHandler> Receive for Bound<H> {
    fn topic(&self) -> &str {
        self.handler.topic()
    }

    fn receive<'a>(
        &'a self,
        xid: Option<Xid>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        Box::pin(async move {
            let delivery = MessageDelivery::decode(payload)
                .map_err(|error| self.unreadable(&error.to_string()))?;
            let fences = self.fences.get().ok_or_else(|| PhaseTwoError::Failed {
                reason: format!(
                    "the subscription {:?} is not served yet",
                    self.handler.name()
                ),
            })?;
            let mut tx = fences.begin_step(limits::LOCK_WAIT).await?;
            let received = self.receive_in(fences, &mut tx, xid, delivery).await;
            // For a new message, `receive_in` has committed. After a duplicate or an error, roll
            // back.
            if !matches!(received, Ok(Delivery::New)) {
                <FencesOf<H> as Fences>::roll_back(&mut tx).await;
            }
            received.map(drop)
        })
    }
}

/// Whether a delivery is the first of its message.
enum Delivery {
    New,
    /// The message was received before.
    Duplicate,
}

impl<H: MessageHandler> Bound<H> {
    async fn receive_in(
        &self,
        fences: &FencesOf<H>,
        tx: &mut H::Transaction,
        xid: Option<Xid>,
        delivery: MessageDelivery,
    ) -> Result<Delivery, PhaseTwoError> {
        let id = received::id(&delivery.message_id).map_err(|why| self.unreadable(&why))?;
        // A duplicate that arrives while the first delivery is running blocks here until that one
        // ends.
        if !fences.receive(tx, id.0, self.handler.name()).await? {
            return Ok(Delivery::Duplicate);
        }
        let message = Received::read(delivery, xid).map_err(|why| self.unreadable(&why))?;
        let context = xid.map_or_else(by_default, TransactionContext::of_step);
        let span = trace::continued(message.headers.get(TRACEPARENT).map(String::as_str), || {
            tracing::info_span!(
                "receive",
                subscription = self.handler.name(),
                otel.kind = "consumer"
            )
        });
        let work = span
            .in_scope(|| scope(Some(context), self.handler.handle(tx, message)))
            .instrument(span);
        run_handler(work, <FencesOf<H> as Fences>::failure).await?;
        fences.commit_received(tx).await?;
        Ok(Delivery::New)
    }

    fn unreadable(&self, why: &str) -> PhaseTwoError {
        unreadable(self.handler.name(), self.handler.topic(), why)
    }
}
