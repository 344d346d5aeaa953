//! Idempotency keys, which make work take effect once no matter how often it is requested.
//!
//! A transaction claims a key, and the command that commits it also stores its result. The result
//! therefore exists if and only if the work committed.

use alloc::sync::Arc;

use crate::{id::Xid, payload::Payload};

/// Claims an idempotency key for an undecided transaction. The key is released when the transaction
/// has fully rolled back, or has committed and is no longer retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimKey {
    /// The transaction.
    pub xid: Xid,
    /// The idempotency key, which is the same for every retry.
    pub key: Arc<str>,
    /// A digest that distinguishes a retry from different work with the same key.
    pub content: u64,
}

/// Like [`Commit`](crate::Commit), but also stores the response for duplicate requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitWithResult {
    /// A transaction that has claimed an idempotency key.
    pub xid: Xid,
    /// The opaque result.
    pub result: Payload,
}

/// The outcome of [`ClaimKey`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// This transaction now owns the key and should do the work.
    Fresh,
    /// Another transaction owns the key and is undecided or rolling back. Retry later.
    Running,
    /// Another transaction has committed with this result.
    Done(Payload),
    /// Another transaction owns the idempotency key, but claimed it for a different request.
    OtherContent,
}

/// The additional state of a transaction that has claimed an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) key: Arc<str>,
    pub(crate) content: u64,
    pub(crate) result: Payload,
}
