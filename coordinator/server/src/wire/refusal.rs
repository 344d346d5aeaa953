//! Rejections and troubles as the wire tells them: a code for programs, a sentence for people.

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

/// The metadata key that names the refusal's code in the status of a unary call; the same key
/// with `-bin` appended holds the whole `Refusal` message.
pub const REFUSAL_KEY: &str = "accede-refusal";
const REFUSAL_KEY_BIN: &str = "accede-refusal-bin";

/// A refusal of the doors themselves.
pub(crate) fn new(code: Code, message: impl Into<String>) -> Refusal {
    Refusal {
        code: code.into(),
        message: message.into(),
        ..Refusal::default()
    }
}

/// Breaks a rule of the protocol.
pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
    new(Code::Invalid, message)
}

/// Over a limit.
pub(crate) fn too_large(what: &str, found: usize, limit: usize) -> Refusal {
    new(
        Code::TooLarge,
        format!("{what} is too large: {found}, at most {limit} are allowed; make it smaller"),
    )
}

/// What a caller is told whose answer is no good one.
pub(crate) fn of_answer(answer: Answer, xid: Option<Xid>, resource: Option<&str>) -> Refusal {
    match answer {
        Ok(Reply::Refused(rejection)) => of_rejection(&rejection, xid, resource),
        Ok(other) => {
            tracing::error!(
                ?xid,
                ?other,
                "the state machine's reply does not match the request"
            );
            let text = "the coordinator's answer does not fit the request, which is a bug in it";
            new(Code::UnknownOutcome, text)
        }
        Err(trouble) => of_trouble(&trouble),
    }
}

/// Why a request did not get through.
pub(crate) fn of_trouble(trouble: &SubmitError) -> Refusal {
    match trouble {
        SubmitError::Overloaded => Refusal {
            retry_after_ms: RETRY_AFTER_MS,
            ..new(
                Code::Overloaded,
                "the coordinator has too much to do and finishes what is begun first; nothing \
                 was done, try again later",
            )
        },
        SubmitError::Unknown(reason) => new(
            Code::UnknownOutcome,
            format!(
                "whether the request was logged is not known ({reason}); ask again with the same id"
            ),
        ),
        SubmitError::NotLeader => new(
            Code::NotLeader,
            "this coordinator does not lead: it is starting, its cluster chooses a leader, or \
             another member leads; ask again in a moment",
        ),
        SubmitError::ShuttingDown => new(
            Code::ShuttingDown,
            "the coordinator is shutting down; connect to another one, or again when it is back",
        ),
    }
}

/// The state machine's rejection. `xid` and `resource` are those of the request.
pub(crate) fn of_rejection(
    rejection: &Rejection,
    xid: Option<Xid>,
    resource: Option<&str>,
) -> Refusal {
    let it = xid.map_or_else(
        || "the request".to_owned(),
        |xid| match xid.is_outside() {
            true => xid.to_string(),
            false => format!("transaction {xid}"),
        },
    );
    let resource = resource.unwrap_or("the resource");
    let (code, message) = match rejection {
        Rejection::TooLarge { what, found, limit } => (
            Code::TooLarge,
            format!(
                "{it}: {what} is too large: {found}, at most {limit} are allowed; make it smaller"
            ),
        ),
        Rejection::Malformed(what) => (
            Code::Invalid,
            format!("{it}: the request makes no sense: {what}"),
        ),
        Rejection::LeaseEnded => (
            Code::LeaseEnded,
            format!(
                "{it}: the worker's lease has ended or belongs to another process; take a new one"
            ),
        ),
        Rejection::NoWorkerLeft => (
            Code::LimitReached,
            "all worker ids are leased; try again when a client process has ended".to_owned(),
        ),
        Rejection::OutsideLease => (
            Code::Invalid,
            format!(
                "{it}: the id lies outside its worker's lease or not above its earlier ones; is the client's id maker sound?"
            ),
        ),
        Rejection::TooManyOpen { limit } => (
            Code::LimitReached,
            format!(
                "{it}: {limit} transactions are open, more are not allowed; try again when some have ended"
            ),
        ),
        Rejection::NotBegun => (
            Code::NotBegun,
            format!("{it} was never begun here; begin it first, over the same session"),
        ),
        Rejection::Forgotten => (
            Code::Forgotten,
            format!("{it} ended so long ago that its outcome is forgotten"),
        ),
        Rejection::DifferentContent => (
            Code::DifferentContent,
            format!(
                "{it}: the same request id came before with other content; number requests anew"
            ),
        ),
        Rejection::Withdrawn => (
            Code::Withdrawn,
            format!("{it}: this request was withdrawn before; send a new one with a new id"),
        ),
        Rejection::AlreadyDecided(decision) => (
            Code::AlreadyDecided,
            format!(
                "{it} is decided already: it {}; roll back the local transaction",
                went(*decision)
            ),
        ),
        Rejection::CommitAsked => (
            Code::AlreadyDecided,
            format!(
                "{it}: its commit was asked for, so no branch can join; roll back the local transaction and finish all calls before the commit"
            ),
        ),
        Rejection::ResourceUnknown => (
            Code::ResourceUnknown,
            format!(
                "{it}: resource {resource:?} is not known here; attach an agent that serves it first"
            ),
        ),
        Rejection::ResourceIsAction => (
            Code::ResourceMismatch,
            format!(
                "{it}: {resource:?} is the name of an action; only TCC, Saga and 3PC branches go there, so give the database another name"
            ),
        ),
        Rejection::ResourceIsDatabase => (
            Code::ResourceMismatch,
            format!(
                "{it}: {resource:?} is the name of a database; only AT and XA branches go there, so give the action another name"
            ),
        ),
        Rejection::ResourceMismatch {
            resource: bound,
            database,
        } => (
            Code::ResourceMismatch,
            format!(
                "resource {resource:?} does not fit: the name {bound:?} belongs to database {}; give each database a name of its own, the same in all services",
                uuid::Uuid::from_bytes(*database)
            ),
        ),
        Rejection::ResourceNeeded { by } => (
            Code::ResourceMismatch,
            match by.is_outside() {
                true => format!("{resource:?} is needed by {by}; try again when that has ended"),
                false => format!(
                    "{resource:?} is needed by transaction {by}; `accede tx why {by}` says how that ends"
                ),
            },
        ),
        Rejection::TooManyBranches { limit } => (
            Code::LimitReached,
            format!(
                "{it} has {limit} branches or requests, more are not allowed; split the work into smaller transactions"
            ),
        ),
        Rejection::PayloadsFull { limit } => (
            Code::LimitReached,
            format!(
                "{it}: the payloads of all open branches take {limit} bytes already, more are not allowed; try again when some transactions have ended"
            ),
        ),
        Rejection::TooManyWaiting { limit } => (
            Code::LimitReached,
            format!("{it}: {limit} requests wait already, more are not allowed; try again later"),
        ),
        Rejection::HolderRollingBack { holder } => (
            Code::HolderRollingBack,
            format!(
                "{it}: a row is locked by transaction {holder}, which rolls back and needs the row; roll back locally and try again"
            ),
        ),
        Rejection::HolderBlocked { holder } => (
            Code::HolderBlocked,
            format!(
                "{it}: a row is locked by transaction {holder}, which waits in a database, perhaps for this local transaction; roll back locally and try again"
            ),
        ),
        Rejection::Deadlock { cycle } => (Code::Deadlock, format!("{it}: waiting for the row would be a deadlock: {}; roll back and try again", circle(cycle))),
        Rejection::LockWaitTimedOut { holder } => {
            let who = match holder.is_outside() {
                true => "wanted by a local transaction before".to_owned(),
                false => format!("locked by transaction {holder}"),
            };
            let text = format!(
                "{it}: a row is {who} and was not free within the wait limit; roll back locally and try again"
            );
            (Code::LockWaitTimedOut, text)
        }
        Rejection::OtherSaga => (
            Code::OtherSaga,
            format!(
                "{it} has a saga already, and a transaction has one at most; put all steps into \
                 that one, or run this one in a transaction of its own"
            ),
        ),
        Rejection::ActionUnknown { action } => (
            Code::ResourceUnknown,
            format!(
                "{it}: no agent has ever served the action {action:?}, of which the saga has a step; attach one first"
            ),
        ),
        Rejection::BranchUnknown => (Code::BranchState, format!("{it} has no such branch")),
        Rejection::BranchState(state) => (
            Code::BranchState,
            format!("{it}: the branch does not allow this: {state}"),
        ),
        Rejection::NotStuck => (
            Code::BranchState,
            format!("{it}: there is nothing stuck to repair"),
        ),
Rejection::NobodyListens { topic } if topic.starts_with(QUESTIONS) => (Code::ResourceUnknown,
format!("nobody answers for {:?}; start a service that does, before any half message", &topic[QUESTIONS.len()..])),
        Rejection::NobodyListens { topic } => (
            Code::ResourceUnknown,
            format!(
                "nobody subscribes to topic {topic:?}; start a service that does, or publish the message as one that may go unheard"
            ),
        ),
        Rejection::SubscriptionFull { subscription } => (
            Code::LimitReached,
            format!(
                "subscription {subscription:?} has as many messages waiting as it may have; is it served? `accede subscription list` shows that"
            ),
        ),
        Rejection::MessagesFull => (
            Code::LimitReached,
            "as many messages wait as all subscriptions together may have; `accede subscription list` shows for which".to_owned(),
        ),
        Rejection::BehindRefused => (
            Code::LimitReached,
            "an earlier message of its key was refused; publish it again when that one is accepted"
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
                "subscription {resource:?} receives topic {topic:?}, and a subscription has one topic; give the new one another name, or remove this one: `accede subscription remove {resource}`"
            ),
        ),
        Rejection::ResourceIsSubscription => (
            Code::ResourceMismatch,
            format!(
                "{resource:?} is a subscription; remove that first: `accede subscription remove {resource}`"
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

fn went(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => "commits",
        Decision::RollBack => "rolls back",
    }
}

pub(crate) fn circle(cycle: &[Xid]) -> String {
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
