//! The client's error types.

use std::{fmt, time::Duration};

use accede_link::{
    context::NoTransaction,
    session::{ConnectProblem, SessionError},
};
use accede_proto::{
    Xid,
    v1::{self, refusal::Code},
};

use crate::{Committed, NoXid, RolledBack};

/// An error from beginning, joining or ending a transaction.
///
/// The error type of a `#[global_transaction]` function must implement
/// `From<accede_tm_client::Error>`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The transaction did not commit, or its outcome is unknown.
    ///
    /// Remedy: match on the inner [`CommitError`]. Do not treat an unknown outcome as a failure.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The transaction did not roll back, or its outcome is unknown.
    ///
    /// Remedy: match on the inner [`RollBackError`].
    #[error(transparent)]
    RollBack(#[from] RollBackError),
    /// The client cannot generate an XID, usually because it has no connection to the coordinator
    /// and thus no valid lease. No transaction was begun.
    ///
    /// Remedy: retry later. If the error persists, check that the coordinator is running and fix
    /// the connection problem that the message names.
    #[error("cannot begin a transaction: {reason} (waited {waited:?}){}", because(.problem.as_ref()))]
    CannotBegin {
        /// Why no XID is available.
        reason: NoXid,
        /// How long the call waited for a lease.
        waited: Duration,
        /// Why there is no connection to the coordinator, if there is none.
        problem: Option<ConnectProblem>,
    },
    /// Too many begin requests of this client are waiting for the coordinator to log them. No
    /// transaction was begun.
    ///
    /// Remedy: retry later. If the error persists, check the connection to the coordinator and its
    /// load.
    #[error(
        "cannot begin a transaction: {unlogged} begin requests are already waiting for the \
         coordinator; retry later"
    )]
    TooManyBegins {
        /// The limit that was reached.
        unlogged: usize,
    },
    /// The coordinator is overloaded and recently refused a new transaction in order to finish the
    /// open ones. No transaction was begun.
    ///
    /// Remedy: retry after `retry_after`.
    #[error(
        "cannot begin a transaction: the coordinator is overloaded; retry in {retry_after:.0?}"
    )]
    Overloaded {
        /// The time until this client begins transactions again.
        retry_after: Duration,
    },
    /// The client was shut down. The call had no effect.
    ///
    /// Remedy: create a new client, or call `shutdown` only after all work has finished.
    #[error("the transaction client was shut down")]
    ShutDown,
    /// An option has an invalid value. The call had no effect.
    ///
    /// Remedy: fix the option that the message names.
    #[error("{option} {problem}")]
    InvalidOption {
        /// The name of the option.
        option: &'static str,
        /// What is wrong and what is allowed.
        problem: String,
    },
    /// The operation requires a transaction, as with
    /// [`Propagation::Mandatory`](crate::Propagation), but none is active in this task. It did not
    /// run.
    ///
    /// Remedy: call it inside a transaction. Check that the server has the layer that reads the
    /// `x-accede-xid` header, and spawn tasks with `spawn_in_transaction` instead of
    /// `tokio::spawn`.
    #[error("{name:?} must run inside a transaction: {source}")]
    Required {
        /// The name of the operation.
        name: String,
        /// Lists the usual ways of losing the transaction.
        source: NoTransaction,
    },
    /// A function with [`Propagation::Never`](crate::Propagation) was called inside a transaction.
    /// It did not run.
    ///
    /// Remedy: call it outside the transaction, or use `NotSupported`, which suspends the
    /// transaction.
    #[error("{name:?} must not run inside a transaction, but was called in {xid}")]
    Forbidden {
        /// The name of the operation.
        name: String,
        /// The caller's transaction.
        xid: Xid,
    },
    /// A hook was added to a transaction that this client did not begin, or that has ended. The
    /// hook was not registered.
    ///
    /// Remedy: add the hook through the client that began the transaction, before the transaction
    /// ends.
    #[error(
        "transaction {xid} was not begun by this client, or has ended: only the client that begins \
         a transaction can run hooks for it"
    )]
    BegunElsewhere {
        /// The caller's transaction.
        xid: Xid,
    },
    /// The transaction already has the maximum number of hooks. The new hook was not registered.
    ///
    /// Remedy: combine the work into fewer hooks.
    #[error("transaction {xid} already has the maximum of {limit} hooks")]
    TooManyHooks {
        /// The caller's transaction.
        xid: Xid,
        /// The maximum number of hooks.
        limit: usize,
    },
    /// The coordinator did not return the transaction's state. The transaction is not affected.
    ///
    /// Remedy: call `outcome` again later.
    #[error("cannot determine the outcome of transaction {xid}: {reason}; retry later")]
    OutcomeUnavailable {
        /// The transaction.
        xid: Xid,
        /// Why the request failed.
        reason: String,
    },
    /// The lock could not be acquired within the wait time, because other clients hold it or are
    /// ahead in the queue.
    ///
    /// Remedy: retry later, or allow more time with `LockRequest::wait`.
    #[error("the lock {name:?} is held or awaited by other clients{}; retry, or wait longer", .holder.map(|xid| format!(", including {xid}")).unwrap_or_default())]
    LockBusy {
        /// The lock's name.
        name: String,
        /// One of the holders or waiters.
        holder: Option<Xid>,
    },
    /// The lock was lost: the lease was not renewed in time, an operator revoked the lock, or an
    /// enclosing lock ended. Undecided transactions that were begun under it roll back.
    ///
    /// Remedy: stop the work, because another process may now hold the lock. Acquire it again
    /// before you continue.
    #[error(
        "the lock {name:?} was lost: the lease was not renewed in time, an operator revoked \
         it, or an enclosing lock ended"
    )]
    LockLost {
        /// The lock's name.
        name: String,
    },
    /// A lock was requested inside a transaction, which would then commit after the lock is
    /// released. The lock was not acquired.
    ///
    /// Remedy: acquire the lock first, and begin the transaction inside `lock.run`.
    #[error(
        "the lock {name:?} would not cover transaction {xid}, which began before it; acquire \
         the lock first, and begin the transaction inside `lock.run`"
    )]
    LockInTransaction {
        /// The lock's name.
        name: String,
        /// The caller's transaction.
        xid: Xid,
    },
    /// No id can be generated, because the lease for ids has expired or its range is exhausted.
    ///
    /// Remedy: retry after the lease is renewed. If the error persists, check the connection to the
    /// coordinator.
    #[error("cannot generate an id: {0}; retry later")]
    NoId(NoXid),
    /// The sequence's source failed or went backward, so no number is available.
    ///
    /// Remedy: retry later. If the source went backward, raise its counter to the value that the
    /// message names.
    #[error("the sequence has no number available: {reason}")]
    NoNumber {
        /// What went wrong with the source.
        reason: String,
    },
    /// No endpoint of the service is known or reachable. The request was not sent.
    ///
    /// Remedy: retry later, and check the service's endpoints with `accede service list`.
    #[error("cannot call the service {service:?}: {reason}; see `accede service list`")]
    NoEndpoint {
        /// The service's name.
        service: String,
        /// Why no endpoint could be used.
        reason: String,
    },
    /// The coordinator refused a request for a lock, an idempotency key, ids or sequence numbers.
    ///
    /// Remedy: follow the advice in the refusal's message. Programs can match on its code.
    #[error("cannot {doing}: {refusal}")]
    Refused {
        /// The operation that was attempted.
        doing: String,
        /// The coordinator's reason.
        refusal: Refusal,
    },
    /// A request for a lock, an idempotency key, ids or sequence numbers got no usable response in
    /// time.
    ///
    /// Remedy: retry later. If the error persists, check that the coordinator is running and
    /// reachable.
    #[error("cannot {doing} now: {reason}")]
    Unanswered {
        /// The operation that was attempted.
        doing: String,
        /// Why the request failed.
        reason: String,
    },
    /// The function's idempotency key is empty or too long, or is neither a string nor a number. The
    /// function did not run.
    ///
    /// Remedy: pass a string of 1 to 255 bytes, such as a UUID, or `None` to run without a key.
    #[error("the key of transaction {name:?} must be a number, or a string of 1 to 255 bytes")]
    InvalidKey {
        /// The transaction's name.
        name: &'static str,
    },
    /// Another call with the same idempotency key is running. This one had no effect.
    ///
    /// Remedy: retry later with the same key, to get that call's result.
    #[error(
        "another transaction {name:?} with this key is in progress; retry later to get its result"
    )]
    InProgress {
        /// The transaction's name.
        name: &'static str,
    },
    /// The idempotency key was used for a different request. The function did not run.
    ///
    /// Remedy: give each request its own key.
    #[error(
        "this key of transaction {name:?} was used for a different request; give each request its own key"
    )]
    KeyReused {
        /// The transaction's name.
        name: &'static str,
    },
    /// The result under an idempotency key could not be read or stored. This call had no effect, but
    /// an earlier one with the key may have committed.
    ///
    /// Remedy: fix the cause that `reason` names, and retry with the same key.
    #[error("cannot use the key of transaction {name:?}: {reason}")]
    KeyFailed {
        /// The transaction's name.
        name: &'static str,
        /// What went wrong.
        reason: String,
    },
    /// The coordinator's address is missing or invalid. The client was not created.
    ///
    /// Remedy: pass an address such as `http://127.0.0.1:7700`.
    #[error("{0}")]
    Configuration(SessionError),
}

fn because(problem: Option<&ConnectProblem>) -> String {
    problem.map_or_else(String::new, |problem| format!("; {problem}"))
}

/// Why a commit failed, or why its outcome is unknown.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// The coordinator decided to roll back. None of the transaction's changes persist.
    ///
    /// Remedy: inspect `cause`. If `may_be_tried_again` returns true, retry the work in a new
    /// transaction. `accede tx why <xid>` shows the details.
    #[error("{0}")]
    RolledBack(RolledBack),
    /// A `before_commit` hook failed, so the transaction was rolled back. If the coordinator was
    /// unreachable, it rolls back at its timeout. None of its changes persist.
    ///
    /// Remedy: fix the failure that `reason` describes, and run the work in a new transaction.
    #[error("transaction {xid} was rolled back because a hook prevented its commit: {reason}")]
    Prevented {
        /// The transaction.
        xid: Xid,
        /// The hook's error message.
        reason: String,
    },
    /// The application ignored a failed call that a strict client ([`propagate`](crate::propagate))
    /// detected, made another mistake that could commit half of the transaction, or called
    /// [`doom`](crate::context::doom). The transaction was rolled back. If
    /// the coordinator was unreachable, it rolls back at its timeout. None of its changes persist.
    ///
    /// Remedy: handle the failure that `reason` describes. If the status is expected, `allow` it on
    /// the strict client, or make the call inside `context::suspend`.
    #[error("transaction {xid} was rolled back, not committed: {reason}")]
    Doomed {
        /// The transaction.
        xid: Xid,
        /// What failed.
        reason: String,
    },
    /// The coordinator never began the transaction, so no branch could join it and nothing changed.
    ///
    /// Remedy: resolve the cause that `refusal` names, and run the work in a new transaction.
    #[error("transaction {xid} was never begun: {refusal}")]
    NeverBegun {
        /// The transaction.
        xid: Xid,
        /// The coordinator's reason.
        refusal: Refusal,
    },
    /// The commit was not confirmed in time, so the outcome is **unknown**. The transaction may be
    /// committed, rolled back or still undecided.
    ///
    /// Remedy: call [`TransactionClient::outcome`](crate::TransactionClient::outcome) until it
    /// returns a decision. Until then, do not retry the work or treat it as failed.
    #[error(
        "the outcome of the commit of transaction {xid} is unknown: {reason}; query its outcome"
    )]
    Unknown {
        /// The transaction.
        xid: Xid,
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The transaction ended so long ago that the coordinator no longer retains its outcome. It may
    /// have committed.
    ///
    /// Remedy: check your own data to find out whether the work took effect.
    #[error("transaction {xid} ended long ago, and its outcome is no longer retained")]
    Forgotten {
        /// The transaction.
        xid: Xid,
    },
    /// The coordinator refused the commit request. The transaction rolls back when its timeout
    /// expires.
    ///
    /// Remedy: fix the problem that `refusal` names, and run the work in a new transaction.
    #[error("the commit of transaction {xid} was refused: {refusal}")]
    Refused {
        /// The transaction.
        xid: Xid,
        /// The coordinator's reason.
        refusal: Refusal,
    },
}

impl CommitError {
    /// Returns the transaction's XID.
    #[must_use]
    pub fn xid(&self) -> Xid {
        match self {
            Self::RolledBack(back) => back.xid,
            Self::Prevented { xid, .. }
            | Self::Doomed { xid, .. }
            | Self::NeverBegun { xid, .. }
            | Self::Unknown { xid, .. }
            | Self::Forgotten { xid }
            | Self::Refused { xid, .. } => *xid,
        }
    }

    /// Returns true if the transaction may have committed despite this error.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Forgotten { .. })
    }
}

/// Why a rollback failed, or why its outcome is unknown.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RollBackError {
    /// The transaction had already committed and cannot be rolled back.
    ///
    /// Remedy: treat the work as done. To reverse it, run a new transaction.
    #[error("transaction {} is already committed and cannot be rolled back", .0.xid)]
    Committed(Committed),
    /// The rollback was not confirmed in time. If the request did not take effect, the transaction
    /// rolls back when its timeout expires.
    ///
    /// Remedy: usually none is needed. To confirm the rollback, call `TransactionClient::outcome`.
    #[error(
        "the outcome of the rollback of transaction {xid} is unknown: {reason}; it rolls back \
         at its timeout at the latest"
    )]
    Unknown {
        /// The transaction.
        xid: Xid,
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The transaction ended so long ago that the coordinator no longer retains its outcome.
    ///
    /// Remedy: check your own data to find out whether the work took effect.
    #[error("transaction {xid} ended long ago, and its outcome is no longer retained")]
    Forgotten {
        /// The transaction.
        xid: Xid,
    },
    /// The coordinator refused the rollback request. The transaction rolls back when its timeout
    /// expires.
    ///
    /// Remedy: fix the problem that `refusal` names. The transaction's rows stay locked until it
    /// rolls back.
    #[error("the rollback of transaction {xid} was refused: {refusal}")]
    Refused {
        /// The transaction.
        xid: Xid,
        /// The coordinator's reason.
        refusal: Refusal,
    },
}

/// Why the coordinator did not carry out a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The code that programs can match on.
    pub code: Code,
    /// A human-readable message with the object, the cause and the remedy.
    pub message: String,
}

impl Refusal {
    pub(crate) fn from_wire(refusal: v1::Refusal) -> Self {
        Self {
            code: refusal.code(),
            message: refusal.message,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.message.is_empty() {
            f.write_str(self.code.as_str_name())
        } else {
            f.write_str(&self.message)
        }
    }
}

/// An error type that can represent a failure to begin or end a transaction. Implemented for every
/// type that implements `From<accede_tm_client::Error>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot represent the errors of a global transaction",
    label = "the error type must implement `From<accede_tm_client::Error>`",
    note = "the function must be able to report a failed commit or an unknown outcome: with \
     thiserror, add a variant like `Transaction(#[from] accede_tm_client::Error)`"
)]
pub trait HoldsTransactionError {
    /// Wraps the error.
    fn from_transaction(error: Error) -> Self;
}

#[diagnostic::do_not_recommend]
impl<E: From<Error>> HoldsTransactionError for E {
    fn from_transaction(error: Error) -> Self {
        E::from(error)
    }
}
