//! The callbacks through which a session calls its owner.

use accede_proto::v1::Refusal;
use futures_util::future::BoxFuture;
use tonic::{metadata::AsciiMetadataValue, transport::Channel};

use super::{ClusterId, ConnectProblem, Frames, shared::Shared};

/// The owner of a session: a transaction manager or a resource manager.
///
/// The session's task calls these methods one at a time. They must return quickly, so move any real
/// work to another task. For each connection, the order is [`opening`](Self::opening), then
/// [`opened`](Self::opened) or [`opening_refused`](Self::opening_refused), then any number of
/// [`news`](Self::news) calls, then [`disconnected`](Self::disconnected).
pub trait Role<F: Frames>: Send + Sync + 'static {
    /// Called with each new connection and its `authorization` header, for unary calls. The opening
    /// frame waits for the result.
    #[doc(hidden)]
    fn dialed(&self, _: Channel, _: Option<AsciiMetadataValue>) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// The headers of the request that opens a session.
    #[doc(hidden)]
    fn headers(&self) -> Vec<(&'static str, AsciiMetadataValue)> {
        Vec::new()
    }

    /// Builds the opening frame for a new connection. `cluster` is the cluster that the session is
    /// pinned to, if known. This is called just before the frame is sent, so a TTL in the response
    /// counts from this call.
    fn opening(&self, cluster: Option<ClusterId>) -> F::Ask;

    /// Handles the opening response. Returns the frames (with tag 0) to resend first, in order. The
    /// session then resends idempotent calls and deliveries itself.
    ///
    /// # Errors
    /// A human-readable message if the response is unacceptable. The session then closes the
    /// connection and retries later.
    fn opened(
        &self,
        answer: F::Answer,
        cluster: ClusterId,
        queue: &QueuedFrames<'_, F>,
    ) -> Result<Vec<F::Ask>, String>;

    /// Called when the coordinator refuses the opening frame. The next attempt calls
    /// [`opening`](Self::opening) again, which can return a different frame.
    fn opening_refused(&self, _refusal: &Refusal) {}

    /// Called when every address belongs to a different cluster than the one that the session is
    /// pinned to.
    ///
    /// Either the coordinator was started without its data, or the addresses are wrong. Return true
    /// to leave the previous cluster permanently and join whichever one responds. Do so only if
    /// this side has no state that belongs to the previous cluster.
    fn leaves_cluster(&self, _problem: &ConnectProblem) -> bool {
        false
    }

    /// Handles a notification: an event with tag 0.
    fn news(&self, news: F::Answer);

    /// Called when the coordinator permanently refuses a frame that awaits its acknowledgment. The
    /// frame will not be resent.
    fn delivery_refused(&self, body: &F::Ask, refusal: &Refusal) {
        tracing::warn!(?body, reason = %refusal.message, "the coordinator refused a message");
    }

    /// Called when an opened connection ends.
    fn disconnected(&self) {}
}

/// The frames that need no response and were queued while the session was disconnected.
pub struct QueuedFrames<'a, F: Frames>(pub(super) &'a Shared<F>);

impl<F: Frames> QueuedFrames<'_, F> {
    /// Drops the queued frames, because [`Role::opened`] returns them again or because they are
    /// obsolete. A session owner that stores its own frames must call this under the lock that it
    /// uses to store and send them, so that none is lost or duplicated.
    pub fn discard(&self) {
        self.0.discard_plain();
    }
}

impl<F: Frames> std::fmt::Debug for QueuedFrames<'_, F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("QueuedFrames")
    }
}
