//! The request handling that the server middleware of all frameworks shares.

use http::{HeaderMap, Method};

use super::{
    headers,
    refusal::{Refusal, needs_transaction},
};
use crate::context::{DoomWatch, Scoped, TransactionContext, scope, span, sync_scope};

/// A request whose transaction headers were accepted.
#[derive(Debug)]
pub struct Admitted {
    /// The request's transaction, if any.
    pub context: Option<TransactionContext>,
    watch: Option<DoomWatch>,
}

impl Admitted {
    /// Reads a request's transaction. `strict` refuses a request that needs one and has none.
    ///
    /// # Errors
    /// The response to send instead of calling the handler.
    pub fn read(method: &Method, headers: &HeaderMap, strict: bool) -> Result<Self, Refusal> {
        let context = match headers::read(headers) {
            Ok(None) if strict && needs_transaction(method, headers) => Err(Refusal::Outside),
            context => context.map_err(Refusal::from),
        };
        let context =
            context.inspect_err(|refusal| tracing::warn!(%refusal, "refused a request"))?;
        let watch = context.map(|context| DoomWatch::new(context.xid()));
        Ok(Self { context, watch })
    }

    /// Calls the handler in the transaction.
    pub fn call<F: Future>(&self, handler: impl FnOnce() -> F) -> Scoped<F> {
        // Inner layers may read the context and open spans before they return a future.
        let context = self.context;
        span(context).in_scope(|| sync_scope(context, || scope(context, handler())))
    }

    /// Returns the error that replaces a successful response, if the transaction was marked
    /// rollback-only while the handler ran.
    pub fn doomed(&mut self) -> Option<Refusal> {
        let (xid, reason) = (self.context?.xid(), self.watch.take()?.reason()?);
        Some(Refusal::Doomed { xid, reason })
    }

    /// The value of the response's [`JOINED_HEADER`](super::JOINED_HEADER), in the framework's type.
    #[must_use]
    pub fn joined<V: TryFrom<String>>(&self) -> Option<V> {
        self.context?.xid().to_string().try_into().ok()
    }
}
