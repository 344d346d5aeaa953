//! The table `accede_parked`: broker messages that wait for a retry, for an operator, or for an
//! earlier message with the same key.

use std::{collections::HashSet, time::Duration};

use accede_proto::v1::MessageDelivery;
use async_trait::async_trait;
use prost::Message as _;
use uuid::Uuid;

use super::{DbResult, RowKey, count, decoded, select, text, text_literal};
use crate::{
    engine::{pool::AtPool, tables::own_tables::OwnTables},
    limits::PARKED_BATCH,
};

/// A fixed-size digest of a key of any length and content.
pub(super) fn digest(key: &str) -> String {
    Uuid::new_v5(&Uuid::nil(), key.as_bytes()).to_string()
}

/// An id shared by all messages that must be handled in order.
pub(crate) fn key_id(message: &MessageDelivery) -> String {
    message.key.as_deref().map_or_else(|| message.id(), digest)
}

/// What a parked message waits for.
#[derive(Clone, Debug)]
pub(crate) struct ParkReason {
    pub(crate) failures: u32,
    pub(crate) problem: String,
    /// The delay until the next attempt, or `None` if the message needs manual repair.
    pub(crate) pause: Option<Duration>,
}

impl ParkReason {
    /// The message waits only for an earlier message with the same key.
    pub(crate) const BEHIND: Self = Self {
        failures: 0,
        problem: String::new(),
        pause: Some(Duration::ZERO),
    };

    fn due<DB: OwnTables>(&self) -> String {
        self.pause.map_or_else(|| "NULL".to_owned(), DB::after)
    }
}

/// A parked message that is due for an attempt.
#[derive(Debug)]
pub(crate) struct Due {
    pub(crate) row: RowKey,
    pub(crate) failures: u32,
    pub(crate) message: MessageDelivery,
}

#[async_trait]
pub(crate) trait Parked {
    /// Returns those [`key_id`]s in `keys` that have a parked message.
    async fn parked_keys(&self, subscription: &str, keys: &[&str]) -> DbResult<HashSet<String>>;

    /// Durably parks a message, unless it is already parked.
    async fn park(
        &self,
        subscription: &str,
        message: &MessageDelivery,
        reason: &ParkReason,
    ) -> DbResult;

    /// Returns a batch of parked messages that are due for an attempt and are each the first for
    /// their key. With `key`, a [`key_id`], only that key's message is returned.
    async fn due(&self, subscription: &str, key: Option<&str>) -> DbResult<Vec<Due>>;

    /// Records another failed attempt to handle a parked message.
    async fn park_again(&self, row: &RowKey, reason: &ParkReason) -> DbResult;

    /// Deletes a parked message that has been handled.
    async fn unpark(&self, row: RowKey) -> DbResult;
}

#[async_trait]
impl<DB: OwnTables> Parked for AtPool<DB> {
    async fn parked_keys(&self, subscription: &str, keys: &[&str]) -> DbResult<HashSet<String>> {
        let query = format!(
            "SELECT DISTINCT key_id FROM accede_parked WHERE subscription = {} AND key_id IN ('{}')",
            DB::text(subscription),
            keys.join("', '")
        );
        Ok(select(self, query, |row| text::<DB>(row, 0))
            .await?
            .into_iter()
            .collect())
    }

    async fn park(
        &self,
        subscription: &str,
        message: &MessageDelivery,
        reason: &ParkReason,
    ) -> DbResult {
        let insert = format!(
            "INSERT INTO accede_parked (subscription, message_id, topic, key_id, delivery, failures, problem, due) \
             VALUES ({}, '{}', {}, '{}', {}, {}, {}, {}) {}",
            DB::text(subscription),
            message.id(),
            text_literal::<DB>(&message.topic),
            key_id(message),
            DB::bytes(&message.encode_to_vec()),
            reason.failures,
            text_literal::<DB>(&reason.problem),
            reason.due::<DB>(),
            DB::unless_taken("due"),
        );
        DB::finish(self, insert).await
    }

    async fn due(&self, subscription: &str, key: Option<&str>) -> DbResult<Vec<Due>> {
        let of_keys = key.map_or_else(
            || "GROUP BY key_id".to_owned(),
            |key| format!("AND key_id = '{key}'"),
        );
        let query = format!(
            "SELECT id, message_id, failures, delivery \
             FROM (SELECT MIN(id) AS head FROM accede_parked WHERE subscription = {} {of_keys}) heads \
             JOIN accede_parked ON id = head WHERE due <= {} ORDER BY due LIMIT {PARKED_BATCH}",
            DB::text(subscription),
            DB::NOW,
        );
        let read = |row: &DB::Row| {
            Ok(Due {
                row: RowKey::read::<DB>(row, 0)?,
                failures: count::<DB>(row, 2)? as u32,
                message: decoded::<DB, _>(row, 3)?,
            })
        };
        select(self, query, read).await
    }

    async fn park_again(&self, row: &RowKey, reason: &ParkReason) -> DbResult {
        let note = format!(
            "UPDATE accede_parked SET failures = {}, problem = {}, due = {} WHERE {}",
            reason.failures,
            text_literal::<DB>(&reason.problem),
            reason.due::<DB>(),
            row.matches::<DB>(),
        );
        DB::finish(self, note).await
    }

    async fn unpark(&self, row: RowKey) -> DbResult {
        DB::finish(self, DB::delete_messages("accede_parked", &[row])).await
    }
}
