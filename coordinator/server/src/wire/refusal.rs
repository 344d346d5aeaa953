//! Converts the state machine's rejections, and failures to get a command into the log, to the
//! protocol's refusals. Each has a machine-readable code and a message.

use std::fmt::Display;

use accede_core::{Decision, Rejection, Reply, Xid};
use accede_proto::message::QUESTIONS;
use accede_proto::v1::{self, Refusal, refusal::Code};
use bytes::Bytes;
use prost::Message as _;
use tonic::{Status, metadata::MetadataValue};

use crate::{
    limits::{RETRY_AFTER_LIMIT_MS, RETRY_AFTER_MS},
    wire::{
        convert,
        submit_error::{Answer, SubmitError},
    },
};

/// The metadata key that holds the refusal code in the status of a unary call. The same key with
/// `-bin` appended holds the whole `Refusal` message.
pub const REFUSAL_KEY: &str = "accede-refusal";
const REFUSAL_KEY_BIN: &str = "accede-refusal-bin";

/// A refusal from a request handler rather than from the state machine.
pub(crate) fn new(code: Code, message: impl Into<String>) -> Refusal {
    Refusal {
        code: code.into(),
        message: message.into(),
        ..Refusal::default()
    }
}

/// The refusal for a request that violates the protocol.
pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
    new(Code::Invalid, message)
}

/// The refusal for a value that exceeds a limit.
pub(crate) fn too_large<N: Display>(what: &str, found: N, limit: N) -> Refusal {
    // Users do not choose their row locks, which follow from the rows that they change.
    let remedy = if what.contains("row locks") {
        "split the work into several local transactions"
    } else {
        "reduce it"
    };
    let message = format!("{what} is too large: {found}, at most {limit} are allowed; {remedy}");
    new(Code::TooLarge, message)
}

/// Converts an unsuccessful result of a command to a refusal: a rejection by the state machine, a
/// failure to log the command, or an unexpected reply.
pub(crate) fn of_answer(answer: Answer, xid: Option<Xid>, resource: Option<&str>) -> Refusal {
    match answer {
        Ok(Reply::Refused(rejection)) => of_rejection(&rejection, xid, resource),
        Ok(other) => {
            tracing::error!(
                ?xid,
                ?other,
                "the state machine's reply does not match the request"
            );
            let text = "the coordinator's response does not match the request; this is a bug in the \
             coordinator";
            new(Code::UnknownOutcome, text)
        }
        Err(error) => of_submit_error(&error),
    }
}

/// Converts a failure to get a command into the log to a refusal.
pub(crate) fn of_submit_error(error: &SubmitError) -> Refusal {
    match error {
        SubmitError::Overloaded => Refusal {
            retry_after_ms: RETRY_AFTER_MS,
            ..new(
                Code::Overloaded,
                "the coordinator is overloaded and is rejecting new work; nothing was done, \
                 retry later",
            )
        },
        SubmitError::Rewound => Refusal {
            retry_after_ms: RETRY_AFTER_MS,
            ..new(Code::Overloaded, crate::databases::REWOUND)
        },
        SubmitError::Unknown(reason) => new(
            Code::UnknownOutcome,
            format!(
                "the request may or may not have been logged ({reason}); retry with the same id"
            ),
        ),
        SubmitError::NotLeader => new(
            Code::NotLeader,
            "this coordinator is not the leader: it is starting, a leader election is in \
             progress, or another member is the leader; retry shortly",
        ),
        SubmitError::ShuttingDown => new(
            Code::ShuttingDown,
            "the coordinator is shutting down; connect to another member, or reconnect after \
             it restarts",
        ),
    }
}

/// Converts the state machine's rejection to a refusal. `xid` and `resource` are those of the
/// request.
pub(crate) fn of_rejection(
    rejection: &Rejection,
    xid: Option<Xid>,
    resource: Option<&str>,
) -> Refusal {
    let it = xid.map_or_else(
        || "the request".to_owned(),
        |xid| {
            if xid.is_outside() {
                xid.to_string()
            } else {
                format!("transaction {xid}")
            }
        },
    );
    let resource = resource.unwrap_or("the resource");
    let (code, message) = match rejection {
        Rejection::TooLarge { what, found, limit } => {
            let refusal = too_large(what, *found, *limit);
            (Code::TooLarge, format!("{it}: {}", refusal.message))
        }
        Rejection::Malformed(what) => (Code::Invalid, format!("{it}: malformed request: {what}")),
        Rejection::LeaseEnded => (
            Code::LeaseEnded,
            format!(
                "{it}: the worker's lease has ended or belongs to another process; acquire a \
                 new one"
            ),
        ),
        Rejection::NoWorkerLeft => (
            Code::LimitReached,
            "all worker ids are leased or were just released; retry after a client process has \
             stopped, or start fewer processes per second"
                .to_owned(),
        ),
        Rejection::OutsideLease => (
            Code::Invalid,
            format!(
                "{it}: the id is outside its worker's lease or not above the worker's earlier \
                 ids; check the client's id generator"
            ),
        ),
        Rejection::TooManyOpen { limit } => (
            Code::LimitReached,
            format!(
                "{it}: {limit} transactions are open, which is the limit; retry after some \
                 have ended"
            ),
        ),
        Rejection::NotBegun => (
            Code::NotBegun,
            format!(
                "{it} was never begun here, or a crash of the coordinator has lost its begin; begin a \
                 new transaction. If the coordinator was restored, `accede status` lists what the lost \
                 transactions have left"
            ),
        ),
        Rejection::Forgotten => (
            Code::Forgotten,
            format!(
                "{it} ended so long ago that its outcome has been forgotten, or a restore has lost it"
            ),
        ),
        Rejection::DifferentContent => (
            Code::DifferentContent,
            format!("{it}: this request id was already used with different content; use a new id"),
        ),
        Rejection::Withdrawn => (
            Code::Withdrawn,
            format!("{it}: this request was already withdrawn; send a new one with a new id"),
        ),
        Rejection::AlreadyDecided(decision) => (
            Code::AlreadyDecided,
            format!(
                "{it} is already decided: it {}; roll back the local transaction",
                decision_verb(*decision)
            ),
        ),
        Rejection::CommitAsked => (
            Code::AlreadyDecided,
            format!(
                "{it}: its commit was already requested, so no branch can join; roll back the \
                 local transaction, and finish all calls before committing"
            ),
        ),
        Rejection::OtherCommitsLast { resource: first } => (
            Code::Invalid,
            format!(
                "{it} cannot use both {first:?} and {resource:?}, because both commit last and \
                 only one database of a transaction can; run the proxy of one of them without \
                 --commit-last"
            ),
        ),
        Rejection::ResourceUnknown => (
            Code::ResourceUnknown,
            format!("{it}: resource {resource:?} is unknown; first attach an agent that serves it"),
        ),
        Rejection::ResourceIsAction => (
            Code::ResourceMismatch,
            format!(
                "{it}: {resource:?} is the name of an action, which accepts only TCC, saga \
                 and 3PC branches; give the database another name"
            ),
        ),
        Rejection::ResourceIsDatabase => (
            Code::ResourceMismatch,
            format!(
                "{it}: {resource:?} is the name of a database, which accepts only AT and XA \
                 branches; give the action another name"
            ),
        ),
        Rejection::ResourceMismatch {
            resource: bound,
            database,
        } => (
            Code::ResourceMismatch,
            format!(
                "resource {resource:?} does not match: the name {bound:?} belongs to database \
                 {}; give each database its own name, the same in all services",
                uuid::Uuid::from_bytes(*database)
            ),
        ),
        Rejection::ResourceNeeded { by } => (
            Code::ResourceMismatch,
            if by.is_outside() {
                format!("{resource:?} is needed by {by}; retry after that has ended")
            } else {
                format!(
                    "{resource:?} is needed by transaction {by}; `accede tx why {by}` \
                 explains what it is waiting for"
                )
            },
        ),
        Rejection::TooManyBranches { limit } => (
            Code::LimitReached,
            format!(
                "{it} has {limit} branches or requests, which is the limit; split the work \
                 into smaller transactions, or raise the coordinator's max_branches setting"
            ),
        ),
        Rejection::PayloadsFull { limit } => (
            Code::LimitReached,
            format!(
                "{it}: the payloads of all open branches have reached the limit of {limit} \
                 bytes; retry after some transactions have ended"
            ),
        ),
        Rejection::TooManyWaiting { limit } => (
            Code::LimitReached,
            format!("{it}: {limit} requests are already waiting, which is the limit; retry later"),
        ),
        Rejection::HolderRollingBack { holder } => (
            Code::HolderRollingBack,
            format!(
                "{it}: a row is locked by transaction {holder}, which is rolling back and \
                 needs the row; roll back locally and retry"
            ),
        ),
        Rejection::HolderBlocked { holder } => (
            Code::HolderBlocked,
            format!(
                "{it}: a row is locked by transaction {holder}, which is blocked in a \
                 database, possibly by this local transaction; roll back locally and retry"
            ),
        ),
        Rejection::Deadlock { cycle } => (
            Code::Deadlock,
            format!(
                "{it}: waiting for the row would deadlock: {}; roll back and retry",
                format_cycle(cycle)
            ),
        ),
        Rejection::LockWaitTimedOut { holder } => {
            let who = if holder.is_outside() {
                "awaited by an earlier local transaction".to_owned()
            } else {
                format!("locked by transaction {holder}")
            };
            let text = format!(
                "{it}: a row is {who} and did not become free within the wait limit; roll \
                 back locally and retry"
            );
            (Code::LockWaitTimedOut, text)
        }
        Rejection::OtherSaga => (
            Code::OtherSaga,
            format!(
                "{it} already has a saga, and a transaction can have only one; put all steps \
                 into that saga, or run this one in its own transaction"
            ),
        ),
        Rejection::ActionUnknown { action } => (
            Code::ResourceUnknown,
            format!(
                "{it}: no agent has ever served the action {action:?}, which a step of the \
                 saga uses; attach one first"
            ),
        ),
        Rejection::BranchUnknown => (Code::BranchState, format!("{it} has no such branch")),
        Rejection::BranchState(state) => (
            Code::BranchState,
            format!("{it}: the branch's state does not allow this: {state}"),
        ),
        Rejection::NotStuck => (
            Code::BranchState,
            format!(
                "{it}: there is nothing stuck to repair; if an attempt is in flight, try again after it"
            ),
        ),
        Rejection::NobodyListens { topic } if topic.starts_with(QUESTIONS) => (
            Code::ResourceUnknown,
            format!(
                "no service resolves half messages for {:?}; start one, or subscribe a URL to {topic:?}",
                &topic[QUESTIONS.len()..]
            ),
        ),
        Rejection::NobodyListens { topic } => (
            Code::ResourceUnknown,
            format!(
                "topic {topic:?} has no subscribers; start a service that subscribes to it, \
                 subscribe a URL with `accede subscription add`, or publish the message with \
                 may_go_unheard"
            ),
        ),
        Rejection::SubscriptionFull { subscription } => (
            Code::LimitReached,
            format!(
                "subscription {subscription:?} has reached its limit of waiting messages; \
                 check with `accede subscription list` that it is being served"
            ),
        ),
        Rejection::MessagesFull => (
            Code::LimitReached,
            "the limit of waiting messages across all subscriptions is reached; `accede \
             subscription list` shows where they wait"
                .to_owned(),
        ),
        Rejection::BehindRefused => (
            Code::LimitReached,
            "an earlier message with the same key was refused; publish this one again after \
             that one is accepted"
                .to_owned(),
        ),
        Rejection::SubscriptionUnknown => (
            Code::ResourceUnknown,
            format!(
                "there is no subscription {resource:?}; `accede subscription list` shows all of them"
            ),
        ),
        Rejection::SubscribedToOther { topic } => (
            Code::ResourceMismatch,
            format!(
                "subscription {resource:?} already receives topic {topic:?}, and a \
                 subscription can have only one topic; give the new one another name, or \
                 remove this one: `accede subscription remove {resource}`"
            ),
        ),
        Rejection::ResourceIsSubscription => (
            Code::ResourceMismatch,
            format!(
                "{resource:?} is a subscription; remove it first: `accede subscription remove \
                 {resource}`"
            ),
        ),
    };
    Refusal {
        retry_after_ms: retry_after(rejection),
        holder: holder(rejection),
        decision: match rejection {
            Rejection::AlreadyDecided(decision) => crate::wire::convert::decision(*decision).into(),
            _ => v1::Decision::Unspecified.into(),
        },
        ..new(code, message)
    }
}

fn decision_verb(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => "commits",
        Decision::RollBack => "rolls back",
    }
}

pub(crate) fn format_cycle(cycle: &[Xid]) -> String {
    let path = cycle.iter().chain(cycle.first()).map(ToString::to_string);
    path.collect::<Vec<_>>().join(" waits for ")
}

fn retry_after(rejection: &Rejection) -> u32 {
    match rejection {
        Rejection::NoWorkerLeft
        | Rejection::TooManyOpen { .. }
        | Rejection::PayloadsFull { .. }
        | Rejection::SubscriptionFull { .. }
        | Rejection::MessagesFull
        | Rejection::TooManyWaiting { .. } => RETRY_AFTER_LIMIT_MS,
        Rejection::HolderRollingBack { .. } | Rejection::HolderBlocked { .. } => RETRY_AFTER_MS,
        _ => 0,
    }
}

fn holder(rejection: &Rejection) -> u64 {
    match rejection {
        Rejection::HolderRollingBack { holder }
        | Rejection::HolderBlocked { holder }
        | Rejection::LockWaitTimedOut { holder } => convert::on_wire(*holder),
        Rejection::Deadlock { cycle } => cycle.get(1).copied().map_or(0, convert::on_wire),
        _ => 0,
    }
}

/// A refusal as the status of a unary call.
pub(crate) fn status(refusal: &Refusal) -> Status {
    let mut status = Status::new(grpc_code(refusal.code()), refusal.message.clone());
    let name = refusal.code().as_str_name();
    status
        .metadata_mut()
        .insert(REFUSAL_KEY, MetadataValue::from_static(name));
    let whole = MetadataValue::from_bytes(&Bytes::from(refusal.encode_to_vec()));
    status.metadata_mut().insert_bin(REFUSAL_KEY_BIN, whole);
    status
}

fn grpc_code(code: Code) -> tonic::Code {
    match code {
        Code::Invalid | Code::TooLarge | Code::DifferentContent => tonic::Code::InvalidArgument,
        Code::NotBegun | Code::Forgotten | Code::ResourceUnknown => tonic::Code::NotFound,
        Code::AlreadyDecided
        | Code::LeaseEnded
        | Code::ResourceMismatch
        | Code::BranchState
        | Code::OtherSaga
        | Code::OtherCluster => tonic::Code::FailedPrecondition,
        Code::Withdrawn
        | Code::HolderRollingBack
        | Code::HolderBlocked
        | Code::Deadlock
        | Code::LockWaitTimedOut => tonic::Code::Aborted,
        Code::Overloaded | Code::LimitReached => tonic::Code::ResourceExhausted,
        Code::NotLeader | Code::ShuttingDown => tonic::Code::Unavailable,
        Code::UnknownOutcome | Code::Unspecified => tonic::Code::Unknown,
    }
}

#[cfg(test)]
mod tests;
