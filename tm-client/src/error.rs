//! What can go wrong, sorted by what the caller can do.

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

/// What can go wrong when a transaction is begun, joined or ended.
///
/// The error type of a function under `#[global_transaction]` must be able to
/// hold it: `From<accede_tm_client::Error>`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The transaction did not commit, or its outcome is unknown; see [`CommitError`].
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The transaction did not roll back, or its outcome is unknown; see [`RollBackError`].
    #[error(transparent)]
    RollBack(#[from] RollBackError),
    /// Retry later: no transaction can be begun now. Nothing was done.
    #[error("cannot begin a transaction: {reason} (waited {waited:?}){}", because(.problem.as_ref()))]
    CannotBegin {
        /// What is missing.
        reason: NoXid,
        /// How long the call waited for a lease.
        waited: Duration,
        /// Why there is no connection to the coordinator, if there is none.
        problem: Option<ConnectProblem>,
    },
    /// Retry later: too many begins are not logged by the coordinator yet.
    /// Nothing was done.
    #[error(
        "cannot begin a transaction: {unlogged} begins wait for the coordinator already; retry later"
    )]
    TooManyBegins {
        /// The bound that was reached.
        unlogged: usize,
    },
    /// Retry later: the coordinator has just refused a begin, to finish what has begun first.
    /// Nothing was done.
    #[error(
        "cannot begin a transaction: the coordinator is overloaded; retry in {retry_after:.0?}"
    )]
    Overloaded {
        /// When this client begins transactions again.
        retry_after: Duration,
    },
    /// The client was shut down; make a new one. Nothing was done.
    #[error("the transaction client was shut down")]
    ShutDown,
    /// Correct the program: an option is out of its bounds. Nothing was done.
    #[error("{option} {problem}")]
    InvalidOption {
        /// The name of the option.
        option: &'static str,
        /// What is wrong and what is allowed.
        problem: String,
    },
    /// Correct the program or the caller: [`Propagation::Mandatory`](crate::Propagation)
    /// and no transaction. Nothing was done.
    #[error("{name:?} must run inside a transaction: {source}")]
    Required {
        /// The work that was asked for.
        name: String,
        /// Where a transaction can get lost.
        source: NoTransaction,
    },
    /// Correct the program or the caller: [`Propagation::Never`](crate::Propagation)
    /// and a transaction. Nothing was done.
    #[error("{name:?} must not run inside a transaction, but was called in {xid}")]
    Forbidden {
        /// The work that was asked for.
        name: String,
        /// The caller's transaction.
        xid: Xid,
    },
    /// Correct the program: a hook for a transaction that this client did not begin, or that has
    /// ended. Add the hook where the transaction is begun.
    #[error(
        "transaction {xid} was not begun by this client, or has ended: only the client that begins \
         a transaction can run hooks for it"
    )]
    BegunElsewhere {
        /// The caller's transaction.
        xid: Xid,
    },
    /// Correct the program: hooks are for a few things around a transaction. This one was not
    /// added.
    #[error("transaction {xid} has {limit} hooks already")]
    TooManyHooks {
        /// The caller's transaction.
        xid: Xid,
        /// The most that it may have.
        limit: usize,
    },
    /// Retry later: the coordinator did not tell where the transaction stands.
    #[error("cannot tell the outcome of transaction {xid}: {reason}; ask again")]
    OutcomeUnavailable {
        /// The transaction.
        xid: Xid,
        /// What happened instead of an answer.
        reason: String,
    },
    /// Retry later: others had the lock for as long as the caller wanted to wait.
    #[error("others have the lock {name:?} or wait for it{}; try again, or wait longer", .holder.map(|xid| format!(", first {xid}")).unwrap_or_default())]
    LockBusy {
        /// The lock's name.
        name: String,
        /// One of those.
        holder: Option<Xid>,
    },
    /// Stop the work: another process may have the lock by now.
    #[error(
        "the lock {name:?} is lost: the lease was not renewed in time, an operator took it away, or a lock around it has ended"
    )]
    LockLost {
        /// The lock's name.
        name: String,
    },
    /// Correct the program: the transaction would commit after the lock is released. Nothing was done.
    #[error(
        "the lock {name:?} would not cover transaction {xid}, which was begun before it; take the lock first, and begin the transaction inside `lock.run`"
    )]
    LockInTransaction {
        /// The lock's name.
        name: String,
        /// The caller's transaction.
        xid: Xid,
    },
    /// Retry later: no id can be made now.
    #[error("cannot make an id: {0}; try again later")]
    NoId(NoXid),
    /// Retry later, or see to the source of the sequence.
    #[error("the sequence has no number: {reason}")]
    NoNumber {
        /// What its source did.
        reason: String,
    },
    /// Retry later: no process of a service can be reached. Nothing was sent.
    #[error("cannot call the service {service:?}: {reason}; see `accede service list`")]
    NoEndpoint {
        /// Its name.
        service: String,
        /// What was found.
        reason: String,
    },
    /// The coordinator refused a request for a lock, a key, ids or numbers; see the refusal.
    #[error("cannot {doing}: {refusal}")]
    Refused {
        /// What was asked for.
        doing: String,
        /// The coordinator's reason.
        refusal: Refusal,
    },
    /// Retry later: the coordinator did not answer such a request.
    #[error("cannot {doing} now: {reason}")]
    Unanswered {
        /// What was asked for.
        doing: String,
        /// What happened instead of an answer.
        reason: String,
    },
    /// Correct the configuration: see the message.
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
    /// The decision was to roll back: none of the changes stay.
    #[error("{0}")]
    RolledBack(RolledBack),
    /// A hook before the commit failed, so the transaction was rolled back, or will be by its
    /// time-out if the coordinator could not be told. None of the changes stay.
    #[error("transaction {xid} was rolled back, a hook prevented its commit: {reason}")]
    Prevented {
        /// The transaction.
        xid: Xid,
        /// What the hook said.
        reason: String,
    },
    /// A call inside the transaction failed and the application ignored that: a strict client
    /// ([`propagate`](crate::propagate)) noticed it, or [`doom`](crate::context::doom) was called.
    /// The transaction was rolled back, or will be by its time-out if the coordinator could not be
    /// told. None of the changes stay.
    #[error("transaction {xid} was rolled back, not committed: {reason}")]
    Doomed {
        /// The transaction.
        xid: Xid,
        /// What failed.
        reason: String,
    },
    /// The coordinator never began the transaction, so no branch could join it and nothing was
    /// changed.
    #[error("transaction {xid} was never begun: {refusal}")]
    NeverBegun {
        /// The transaction.
        xid: Xid,
        /// The coordinator's reason.
        refusal: Refusal,
    },
    /// **Not known**: committed, rolled back or still undecided. Neither repeat the
    /// work nor treat it as failed before
    /// [`TransactionClient::outcome`](crate::TransactionClient::outcome) has told.
    #[error("whether transaction {xid} committed is not known: {reason}; ask for its outcome")]
    Unknown {
        /// The transaction.
        xid: Xid,
        /// What happened instead of an answer.
        reason: String,
    },
    /// The transaction ended so long ago that the coordinator has forgotten its outcome.
    #[error("transaction {xid} ended long ago, and its outcome is forgotten")]
    Forgotten {
        /// The transaction.
        xid: Xid,
    },
    /// The coordinator refused to decide; the transaction will be rolled back
    /// when its time-out passes. Correct what the refusal names.
    #[error("the commit of transaction {xid} was refused: {refusal}")]
    Refused {
        /// The transaction.
        xid: Xid,
        /// The coordinator's reason.
        refusal: Refusal,
    },
}

impl CommitError {
    /// The transaction that it is about.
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

    /// Whether the transaction may have committed all the same.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Forgotten { .. })
    }
}

/// Why a rollback failed, or why its outcome is unknown.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RollBackError {
    /// The transaction had committed before.
    #[error("transaction {} is committed, it cannot be rolled back", .0.xid)]
    Committed(Committed),
    /// The outcome is not known. The transaction's time-out rolls it back if nothing else does.
    #[error(
        "whether transaction {xid} is rolled back yet is not known: {reason}; its time-out does it if nothing else does"
    )]
    Unknown {
        /// The transaction.
        xid: Xid,
        /// What happened instead of an answer.
        reason: String,
    },
    /// The transaction ended so long ago that the coordinator has forgotten its outcome.
    #[error("transaction {xid} ended long ago, and its outcome is forgotten")]
    Forgotten {
        /// The transaction.
        xid: Xid,
    },
    /// The coordinator refused; the transaction's time-out rolls it back.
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
    /// What programs can match on.
    pub code: Code,
    /// For people: names the thing, the reason and what to do.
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

/// So that a gRPC handler may be a transaction: rolled back is `ABORTED`, not
/// known is `UNKNOWN`, nothing done and retry later is `UNAVAILABLE`.
impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::Commit(
                CommitError::RolledBack(_)
                | CommitError::Prevented { .. }
                | CommitError::Doomed { .. }
                | CommitError::NeverBegun { .. },
            )
            | Error::LockBusy { .. }
            | Error::LockLost { .. } => Self::aborted(text),
            Error::Commit(CommitError::Unknown { .. } | CommitError::Forgotten { .. })
            | Error::RollBack(RollBackError::Unknown { .. } | RollBackError::Forgotten { .. }) => {
                Self::unknown(text)
            }
            Error::CannotBegin { .. }
            | Error::TooManyBegins { .. }
            | Error::Overloaded { .. }
            | Error::ShutDown
            | Error::NoId(_)
            | Error::NoNumber { .. }
            | Error::NoEndpoint { .. }
            | Error::Unanswered { .. }
            | Error::OutcomeUnavailable { .. } => Self::unavailable(text),
            Error::Required { .. }
            | Error::Forbidden { .. }
            | Error::RollBack(RollBackError::Committed(_)) => Self::failed_precondition(text),
            Error::Commit(CommitError::Refused { .. })
            | Error::RollBack(RollBackError::Refused { .. })
            | Error::InvalidOption { .. }
            | Error::BegunElsewhere { .. }
            | Error::TooManyHooks { .. }
            | Error::LockInTransaction { .. }
            | Error::Refused { .. }
            | Error::Configuration(_) => Self::internal(text),
        }
    }
}

/// Can hold what starting and ending a transaction may end with. Implemented for
/// every type with `From<accede_tm_client::Error>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot hold the errors of a global transaction",
    label = "the error type must implement `From<accede_tm_client::Error>`",
    note = "a commit that rolled back or is not known must be told: with thiserror, add a variant \
            like `Transaction(#[from] accede_tm_client::Error)`"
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

#[cfg(test)]
mod tests {
    use tonic::{Code as GrpcCode, Status};

    use super::*;

    #[test]
    fn a_grpc_caller_hears_what_it_can_do() {
        let xid = Xid::from_u64(0x4d).expect("an id");
        let refusal = Refusal {
            code: Code::Invalid,
            message: String::new(),
        };
        let reason = || "no answer".to_owned();
        let cases: [(Error, GrpcCode, &str); 8] = [
            (
                CommitError::Unknown {
                    xid,
                    reason: reason(),
                }
                .into(),
                GrpcCode::Unknown,
                "whether transaction 000000000000004d committed is not known",
            ),
            (
                CommitError::Forgotten { xid }.into(),
                GrpcCode::Unknown,
                "ended long ago",
            ),
            (
                CommitError::NeverBegun {
                    xid,
                    refusal: refusal.clone(),
                }
                .into(),
                GrpcCode::Aborted,
                "never begun: INVALID",
            ),
            (
                CommitError::Refused { xid, refusal }.into(),
                GrpcCode::Internal,
                "was refused",
            ),
            (
                RollBackError::Unknown {
                    xid,
                    reason: reason(),
                }
                .into(),
                GrpcCode::Unknown,
                "its time-out does it",
            ),
            (
                Error::OutcomeUnavailable {
                    xid,
                    reason: reason(),
                },
                GrpcCode::Unavailable,
                "ask again",
            ),
            (
                Error::Forbidden {
                    name: "n".into(),
                    xid,
                },
                GrpcCode::FailedPrecondition,
                "must not run inside",
            ),
            (
                Error::CannotBegin {
                    reason: NoXid::RangeUsedUp,
                    waited: Duration::from_secs(5),
                    problem: None,
                },
                GrpcCode::Unavailable,
                "all ids of the lease are used (waited 5s)",
            ),
        ];
        for (error, code, text) in cases {
            let status = Status::from(error);
            assert_eq!(status.code(), code, "{status}");
            assert!(status.message().contains(text), "{status}");
        }
    }
}
