//! Encodes and decodes messages and subscriptions.

use super::{
    DecodeError, Reader, Writer,
    command::{flags, get_flags},
    get_branch_id, get_xid, put_xid,
};
use crate::{
    command::{
        Command, DropMessage, Message, PrepareMessage, Publish, RemoveSubscription, Subscribe,
        SubscribeUrl,
    },
    payload::Payload,
    subscription::DeliverySettings,
};

/// Flag: the message has a key, which is encoded after the topic.
const HAS_KEY: u8 = 1;
/// Flag: the message is dropped instead of refused if its topic has no subscription.
const MAY_GO_UNHEARD: u8 = 2;

pub(super) fn put_subscribe(w: &mut Writer, Subscribe { topic, name }: &Subscribe) {
    w.str(topic);
    w.str(name);
}

pub(super) fn get_subscribe(r: &mut Reader<'_>) -> Result<Subscribe, DecodeError> {
    Ok(Subscribe {
        topic: r.shared_str()?,
        name: r.shared_str()?,
    })
}

pub(super) fn put_remove_subscription(w: &mut Writer, remove: &RemoveSubscription) {
    let RemoveSubscription { name, by, reason } = remove;
    w.str(name);
    w.str(by);
    w.str(reason);
}

pub(super) fn get_remove_subscription(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    Ok(Command::RemoveSubscription(RemoveSubscription {
        name: r.shared_str()?,
        by: r.string()?,
        reason: r.string()?,
    }))
}

pub(super) fn put_subscribe_url(w: &mut Writer, SubscribeUrl { subscribe, url }: &SubscribeUrl) {
    put_subscribe(w, subscribe);
    w.str(url);
}

pub(super) fn get_subscribe_url(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    Ok(Command::SubscribeUrl(SubscribeUrl {
        subscribe: get_subscribe(r)?,
        url: r.shared_str()?,
    }))
}

pub(crate) fn put_delivery_settings(w: &mut Writer, settings: DeliverySettings) {
    w.varint(settings.concurrency.into());
    w.varint(settings.timeout_ms.into());
    w.varint(settings.attempts.into());
}

pub(crate) fn get_delivery_settings(r: &mut Reader<'_>) -> Result<DeliverySettings, DecodeError> {
    Ok(DeliverySettings {
        concurrency: r.small("concurrency")?,
        timeout_ms: r.small("delivery timeout")?,
        attempts: r.small("number of attempts")?,
    })
}

pub(super) fn put_publish(w: &mut Writer, Publish { messages }: &Publish) {
    w.list(messages, put_message);
}

pub(super) fn get_publish(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    let messages = r.list(get_message)?;
    Ok(Command::Publish(Publish { messages }))
}

pub(super) fn put_prepare_message(w: &mut Writer, prepare: &PrepareMessage) {
    w.str(&prepare.topic);
    w.bytes(&prepare.payload);
    w.varint(prepare.ask_after_ms.into());
}

pub(super) fn get_prepare_message(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    Ok(Command::PrepareMessage(PrepareMessage {
        topic: r.shared_str()?,
        payload: Payload::from(r.bytes()?),
        ask_after_ms: r.small("half message check delay")?,
    }))
}

pub(super) fn put_drop_message(w: &mut Writer, drop: &DropMessage) {
    put_xid(w, drop.xid);
    w.varint(drop.branch.0.into());
    w.str(&drop.by);
    w.str(&drop.reason);
    w.option(drop.notice.as_deref(), put_message);
}

pub(super) fn get_drop_message(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    Ok(Command::DropMessage(DropMessage {
        xid: get_xid(r)?,
        branch: get_branch_id(r)?,
        by: r.string()?,
        reason: r.string()?,
        notice: r.option(get_message)?.map(Into::into),
    }))
}

fn put_message(w: &mut Writer, message: &Message) {
    let Message {
        topic,
        key,
        payload,
        may_go_unheard,
    } = message;
    w.u8(flags([
        (key.is_some(), HAS_KEY),
        (*may_go_unheard, MAY_GO_UNHEARD),
    ]));
    w.str(topic);
    if let Some(key) = key {
        w.str(key);
    }
    w.bytes(payload);
}

fn get_message(r: &mut Reader<'_>) -> Result<Message, DecodeError> {
    let flags = get_flags(r, "set of message flags", HAS_KEY | MAY_GO_UNHEARD)?;
    Ok(Message {
        topic: r.shared_str()?,
        key: match flags & HAS_KEY {
            0 => None,
            _ => Some(r.str()?.into()),
        },
        payload: Payload::from(r.bytes()?),
        may_go_unheard: flags & MAY_GO_UNHEARD != 0,
    })
}
