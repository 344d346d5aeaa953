//! Sends a database's messages to a broker, and keeps them for as long as the broker could lose
//! them.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use accede_brokers::{Broker, Refused, Sender, in_time};
use accede_proto::v1::{MessageRefused, OutgoingMessage, Publish, message_refused::Code};
use async_trait::async_trait;

use super::{
    BoxError,
    lease::Lease,
    relay::{OrderingKey, Outcomes, Transport, ordering_key},
};
use crate::{agent::limits::SETTLE_CHECK_INTERVAL, clock, engine::tables::messages::MessageTables};

pub(super) struct BrokerTransport {
    broker: Broker,
    tables: Arc<dyn MessageTables>,
    /// The connection to the broker. It is taken out during use and put back only on success, so
    /// that any error forces a reconnect.
    connection: Option<Connection>,
    settle_at: Instant,
    /// Messages that the broker has acknowledged, but whose backup copy could not be written to
    /// `accede_unsettled`. Nothing is sent until that write succeeds, because their rows stay in
    /// the outbox and would be sent again on every scan.
    unrecorded: Option<Publish>,
}

struct Connection {
    sender: Box<dyn Sender>,
    /// Since this instant, the broker has not restarted and has held all messages that are backed
    /// up in `accede_unsettled`.
    since: Instant,
}

impl BrokerTransport {
    pub(super) fn new(broker: Broker, tables: Arc<dyn MessageTables>) -> Self {
        Self {
            broker,
            tables,
            connection: None,
            settle_at: clock::now(),
            unrecorded: None,
        }
    }

    async fn keep_unsettled(&mut self) -> Result<(), BoxError> {
        if let Some(messages) = &self.unrecorded {
            self.tables.keep_unsettled(messages).await?;
            self.unrecorded = None;
        }
        Ok(())
    }

    /// Takes the broker connection or opens a new one. A new connection first resends the messages
    /// that the broker may have lost (`accede_unsettled`), so that no later message overtakes them.
    async fn connection(&mut self) -> Result<Connection, BoxError> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let mut sender = self.broker.sender().await?;
        let refusal = self.resend(&mut *sender).await?;
        let connection = Connection {
            sender,
            since: clock::now(),
        };
        let Some(reason) = refusal else {
            return Ok(connection);
        };
        // The relay must rescan the outbox, or the rows that it has already read would overtake
        // the returned ones.
        self.connection = Some(connection);
        Err(format!("messages that could not be resent are back in accede_outbox: {reason}").into())
    }

    /// Resends the messages in `accede_unsettled`. Those that the broker now refuses, and the later
    /// ones of their keys, go back to the outbox, where they wait like any refused message. Returns
    /// the reason for the first refusal.
    async fn resend(&mut self, sender: &mut dyn Sender) -> Result<Option<String>, BoxError> {
        let (mut held, mut refused, mut reason) = (HashSet::new(), Vec::new(), None);
        let mut rows = self.tables.unsettled(0).await?;
        while let Some(last) = rows.last().map(|(id, _)| *id) {
            for (row, sent) in rows {
                let outcomes = in_order(sender, &sent.messages, &mut held).await?;
                let mut ids = Vec::new();
                for (message, outcome) in sent.messages.into_iter().zip(outcomes) {
                    if let Err(refusal) = outcome {
                        reason.get_or_insert(refusal.reason);
                        ids.push(message.message_id);
                    }
                }
                if !ids.is_empty() {
                    refused.push((row, ids));
                }
            }
            rows = self.tables.unsettled(last).await?;
        }
        // Each row's messages go to the very front, so the newest must go first.
        for (row, ids) in refused.into_iter().rev() {
            let returned = self.tables.return_to_outbox(row, &ids).await;
            // A missing privilege must not end the relay, because the broker's refusal may pass.
            returned.map_err(|error| error.to_string())?;
        }
        Ok(reason)
    }
}

#[async_trait]
impl Transport for BrokerTransport {
    async fn ready(&mut self, lease: &mut Lease) -> Result<(), BoxError> {
        self.keep_unsettled().await?;
        if clock::now() < self.settle_at {
            return Ok(());
        }
        self.settle_at = clock::now() + SETTLE_CHECK_INTERVAL;
        if !self.tables.has_unsettled().await? || !lease.try_hold().await? {
            return Ok(());
        }
        let mut connection = self.connection().await?;
        let (unbroken_for, needed) = (
            clock::now() - connection.since,
            connection.sender.settles_after(),
        );
        in_time(connection.sender.is_unbroken()).await?;
        self.connection = Some(connection);
        if unbroken_for >= needed {
            self.tables.settle(needed).await?;
        }
        Ok(())
    }

    async fn send(&mut self, messages: Vec<OutgoingMessage>) -> Result<Outcomes, BoxError> {
        let mut connection = self.connection().await?;
        let outcomes = in_order(&mut *connection.sender, &messages, &mut HashSet::new()).await?;
        let is_durable = connection.sender.settles_after().is_zero();
        self.connection = Some(connection);
        if !is_durable && outcomes.iter().any(Result::is_ok) {
            let confirmed = messages
                .into_iter()
                .zip(&outcomes)
                .filter(|(_, outcome)| outcome.is_ok());
            let messages = confirmed.map(|(message, _)| message).collect();
            self.unrecorded = Some(Publish { messages });
            self.keep_unsettled().await?;
        }
        Ok(outcomes)
    }
}

/// Sends the first message of every key, then the second, and so on. In a single batch, a broker
/// could refuse one message and still accept the next one with the same key. `held` collects the
/// keys of refused messages, and nothing is sent for those.
async fn in_order(
    sender: &mut dyn Sender,
    messages: &[OutgoingMessage],
    held: &mut HashSet<OrderingKey>,
) -> Result<Outcomes, BoxError> {
    let mut waves: Vec<Vec<usize>> = Vec::new();
    let mut last_wave = HashMap::new();
    for (index, message) in messages.iter().enumerate() {
        let next = |ordering_key| {
            *last_wave
                .entry(ordering_key)
                .and_modify(|wave| *wave += 1)
                .or_insert(0)
        };
        match waves.get_mut(ordering_key(message).map_or(0, next)) {
            Some(wave) => wave.push(index),
            None => waves.push(vec![index]),
        }
    }
    let mut outcomes = vec![refusal(Code::BehindAnother, String::new()); messages.len()];
    for mut wave in waves {
        wave.retain(|index| {
            ordering_key(&messages[*index]).is_none_or(|ordering_key| !held.contains(&ordering_key))
        });
        if wave.is_empty() {
            break;
        }
        let sent: Vec<_> = wave
            .iter()
            .map(|index| messages[*index].clone().into())
            .collect();
        for (index, outcome) in wave.into_iter().zip(in_time(sender.send(&sent)).await?) {
            outcomes[index] = match outcome {
                Ok(()) => Ok(()),
                Err(Refused::NobodyListens(_)) if messages[index].may_go_unheard => Ok(()),
                Err(Refused::NobodyListens(why)) => refusal(Code::NobodyListens, why),
                Err(Refused::ForNow(why)) => refusal(Code::TooMuchWaiting, why),
                Err(Refused::Never(why)) => refusal(Code::NeverPossible, why),
            };
            if outcomes[index].is_err() {
                held.extend(ordering_key(&messages[index]));
            }
        }
    }
    Ok(outcomes)
}

fn refusal(code: Code, reason: String) -> Result<(), MessageRefused> {
    Err(MessageRefused {
        code: code.into(),
        reason,
        retry_after_ms: 0,
    })
}
