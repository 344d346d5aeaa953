//! Work that takes effect once, however often it is asked for. A transaction claims a key, and its result
//! is stored by the command that commits it: the result exists exactly if the work does.

use alloc::sync::Arc;

use crate::{id::Xid, payload::Payload};

/// Gives an undecided transaction a key that no other known one has. The key is free again when its
/// transaction is forgotten, or has rolled back to the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimKey {
    /// The transaction.
    pub xid: Xid,
    /// The same for all repeats of the work.
    pub key: Arc<str>,
    /// A digest by which repeats are told from other work with the same key.
    pub content: u64,
}

/// As [`Commit`](crate::Commit), and keeps what repeats of the work are answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitWithResult {
    /// A transaction that has claimed a key.
    pub xid: Xid,
    /// Opaque here.
    pub result: Payload,
}

/// What came of [`ClaimKey`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The transaction has the key: do the work.
    Fresh,
    /// Another transaction has it, and is undecided or is being undone: ask again later.
    Running,
    /// Another transaction has committed with this result.
    Done(Payload),
    /// Another transaction has it for other work.
    OtherContent,
}

/// What only a transaction that has claimed a key has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) key: Arc<str>,
    pub(crate) content: u64,
    pub(crate) result: Payload,
}
