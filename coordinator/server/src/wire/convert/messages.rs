//! Converts messages and subscriptions between the protocol and the state machine.

use std::collections::HashSet;

use accede_core::{self as core, Payload, Rejection, limits as core_limits};
use accede_proto::message::QUESTIONS;
use accede_proto::v1::{
    self, MessageAccepted, MessageDelivery, MessageRefused, PublishOutcome, message_refused::Code,
    publish_outcome::Outcome,
};
use prost::Message as _;

use super::{Checked, check_audit_fields, name, resource};
use crate::{limits, wire::refusal};

/// The messages that are refused before anything is logged, with their positions in the request.
pub(crate) type RefusedEarly = Vec<(usize, MessageRefused)>;

pub(crate) fn subscribe(wire: v1::Subscription) -> Checked<core::Subscribe> {
    Ok(core::Subscribe {
        name: resource(&wire.name)?,
        topic: name("topic of a subscription", wire.topic)?.into(),
    })
}

pub(crate) fn remove_subscription(
    wire: v1::RemoveSubscriptionRequest,
) -> Checked<core::RemoveSubscription> {
    check_audit_fields(&wire.by, &wire.reason)?;
    Ok(core::RemoveSubscription {
        name: resource(&wire.name)?,
        by: wire.by,
        reason: wire.reason,
    })
}

pub(crate) fn publish(wire: v1::Publish) -> Checked<(core::Publish, RefusedEarly)> {
    let (found, most) = (wire.messages.len(), limits::MESSAGES_PER_PUBLISH);
    if found > most {
        let what = "the list of messages";
        return Err(Box::new(refusal::too_large(what, found, most)));
    }
    let mut messages = Vec::with_capacity(found);
    let mut refused = RefusedEarly::new();
    // The ordering keys of the messages refused so far. Later messages with these keys are refused
    // too, or they would overtake the refused ones.
    let mut held = HashSet::new();
    for (place, message) in wire.messages.into_iter().enumerate() {
        let key = message.key.as_ref();
        let key = key.map(|key| (message.topic.clone(), key.clone()));
        if key.as_ref().is_some_and(|key| held.contains(key)) {
            refused.push((place, self::refused(&Rejection::BehindRefused)));
            continue;
        }
        match check(&message) {
            Ok(()) => messages.push(outgoing(message)),
            Err(reason) => {
                refused.push((place, never(reason)));
                held.extend(key);
            }
        }
    }
    Ok((core::Publish { messages }, refused))
}

pub(crate) fn publish_one(message: v1::OutgoingMessage) -> Checked<core::Publish> {
    check(&message).map_err(refusal::invalid)?;
    let messages = vec![outgoing(message)];
    Ok(core::Publish { messages })
}

pub(crate) fn settings(settings: core::DeliverySettings) -> v1::DeliverySettings {
    v1::DeliverySettings {
        concurrency: settings.concurrency,
        timeout_ms: settings.timeout_ms,
        attempts: settings.attempts,
    }
}

pub(crate) fn prepare(wire: v1::PrepareMessage) -> Checked<core::PrepareMessage> {
    let message = wire.message.unwrap_or_default();
    check(&message).map_err(refusal::invalid)?;
    // Check a half message's key and topic now. The state machine sees them only when the message
    // is confirmed, and by then the sender has done its work.
    let key = message.key.as_ref().map_or(0, String::len);
    super::at_most(
        "the key (in bytes)",
        key,
        core_limits::MAX_MESSAGE_KEY_BYTES,
    )?;
    if name("topic", message.topic.clone())?.is_empty() {
        return Err(Box::new(refusal::invalid("a message must have a topic")));
    }
    Ok(core::PrepareMessage {
        topic: format!("{QUESTIONS}{}", resource(&wire.answerer)?).into(),
        payload: Payload::from(&message.encode_to_vec()[..]),
        ask_after_ms: wire.ask_after_ms,
    })
}

pub(crate) fn drop(
    state: &core::State,
    wire: v1::DropMessageRequest,
) -> Checked<core::DropMessage> {
    check_audit_fields(&wire.by, &wire.reason)?;
    let (xid, id) = (super::xid(wire.xid)?, core::BranchId(wire.branch));
    let mut branches = state
        .transaction(xid)
        .into_iter()
        .flat_map(core::Transaction::branches);
    // Look up the delivery only to build the notice for its sender. If it does not exist, the state
    // machine refuses the command.
    let branch = branches
        .find(|branch| branch.id() == id)
        .filter(|_| wire.compensate);
    let notice =
        branch.map(|branch| delivery(branch).undeliverable(branch.resource(), &wire.reason));
    Ok(core::DropMessage {
        xid,
        branch: id,
        notice: notice.map(outgoing).map(Box::new),
        by: wire.by,
        reason: wire.reason,
    })
}

/// Decodes the message that a branch delivers, or the half message whose outcome the branch asks
/// the sender about.
pub(crate) fn delivery(branch: &core::Branch) -> MessageDelivery {
    MessageDelivery::decode(branch.payload()).unwrap_or_default()
}

/// Validates the message fields that the state machine cannot check, because the payload is opaque
/// to it.
fn check(message: &v1::OutgoingMessage) -> Result<(), String> {
    let id = message.message_id.len();
    if id != 16 {
        return Err(format!(
            "the message id has {id} bytes instead of 16; use a UUID"
        ));
    }
    for (what, found, most) in [
        ("body", message.body.len(), core_limits::MAX_PAYLOAD_BYTES),
        ("headers", message.headers.len(), limits::HEADER_BYTES),
    ] {
        if found > most {
            return Err(format!(
                "the message's {what} of {found} bytes is too large: at most {most} are \
                 allowed; store the data elsewhere and send a reference"
            ));
        }
    }
    Ok(())
}

fn outgoing(wire: v1::OutgoingMessage) -> core::Message {
    let may_go_unheard = wire.may_go_unheard;
    let delivery = MessageDelivery::from(wire);
    core::Message {
        payload: Payload::from(&delivery.encode_to_vec()[..]),
        topic: delivery.topic.into(),
        key: delivery.key.map(Into::into),
        may_go_unheard,
    }
}

/// Builds the response to a publish request. It merges the messages refused during validation with
/// the state machine's outcomes, in request order.
pub(crate) fn published(
    early: RefusedEarly,
    outcomes: Vec<Result<(), Rejection>>,
) -> v1::Published {
    let outcomes = outcomes.into_iter().map(|outcome| match outcome {
        Ok(()) => Outcome::Accepted(MessageAccepted {}),
        Err(rejection) => Outcome::Refused(refused(&rejection)),
    });
    let mut all: Vec<Outcome> = outcomes.collect();
    for (place, refused) in early {
        all.insert(place, Outcome::Refused(refused));
    }
    let outcomes = all.into_iter().map(|outcome| PublishOutcome {
        outcome: Some(outcome),
    });
    v1::Published {
        outcomes: outcomes.collect(),
    }
}

fn refused(rejection: &Rejection) -> MessageRefused {
    let refusal = refusal::of_rejection(rejection, None, None);
    let code = match rejection {
        Rejection::NobodyListens { .. } => Code::NobodyListens,
        Rejection::BehindRefused => Code::BehindAnother,
        // Report any other refusal with a retry delay as temporary overload, because a later retry
        // may succeed.
        _ if refusal.retry_after_ms > 0 => Code::TooMuchWaiting,
        _ => Code::NeverPossible,
    };
    MessageRefused {
        code: code.into(),
        reason: refusal.message,
        retry_after_ms: refusal.retry_after_ms,
    }
}

fn never(reason: String) -> MessageRefused {
    MessageRefused {
        code: Code::NeverPossible.into(),
        reason,
        retry_after_ms: 0,
    }
}

/// Summarizes the message that a transaction delivers. Returns `None` for other transactions.
pub(crate) fn summary(transaction: &core::Transaction) -> Option<v1::MessageSummary> {
    if !transaction.is_message() {
        return None;
    }
    let branches = transaction.branches().iter();
    let missed = branches.filter(|branch| branch.status() != core::BranchStatus::Finished);
    // Any unfinished branch will do for reading the message, because they all have the same
    // payload.
    let payloads = transaction.branches().iter().map(core::Branch::payload);
    let payload = payloads.into_iter().find(|payload| !payload.is_empty());
    let delivery = payload.and_then(|payload| MessageDelivery::decode(payload).ok());
    Some(v1::MessageSummary {
        topic: transaction.name().to_owned(),
        key: transaction.message_key().map(ToOwned::to_owned),
        subscriptions: missed.map(|b| (**b.resource()).to_owned()).collect(),
        message_id: delivery.map_or_else(Default::default, |delivery| delivery.message_id),
    })
}

/// Whether an agent's subscription already exists with this topic and without a URL.
pub(crate) fn is_known(state: &core::State, shown: &core::Subscribe) -> bool {
    let mut all = state.subscriptions();
    state.url_of(&shown.name).is_none()
        && all.any(|(topic, name, _)| (topic, name) == (&shown.topic, &shown.name))
}
