//! Reads a row of `accede_outbox`, whatever was written there. Tables from older versions have no
//! constraints, and one statement reads a whole page, so no value may make it fail.

use std::collections::BTreeMap;

use accede_proto::v1::OutgoingMessage;
use uuid::Uuid;

use super::{count, text};
use crate::{
    clock,
    engine::tables::own_tables::OwnTables,
    limits::{MAX_MESSAGE_BYTES, MAX_MESSAGE_HEADER_BYTES, MAX_MESSAGE_KEY_BYTES, MAX_TOPIC_BYTES},
};

/// How many [`columns`] there are.
pub(super) const COLUMNS: usize = 8;

/// The select list for [`read`], with the body only if the condition `with_body` holds. Oversized
/// values are truncated or omitted.
pub(super) fn columns<DB: OwnTables>(with_body: &str) -> String {
    let cut = |column, limit: usize| DB::as_bytes(&format!("SUBSTR({column}, 1, {})", limit + 1));
    format!(
        "message_id, {}, {}, {}, CASE WHEN {with_body} AND LENGTH(body) <= {MAX_MESSAGE_BYTES} THEN body END, \
         CASE WHEN may_go_unheard THEN 1 ELSE 0 END, COALESCE({}, -1), LENGTH(body)",
        cut("topic", MAX_TOPIC_BYTES),
        cut("ordering_key", MAX_MESSAGE_KEY_BYTES),
        cut("headers", MAX_MESSAGE_HEADER_BYTES),
        DB::age_ms("created")
    )
}

pub(super) fn body_bytes<DB: OwnTables>(row: &DB::Row) -> Result<u64, sqlx::Error> {
    count::<DB>(row, 7)
}

/// Decodes a row into a message and, if it cannot be sent, the reason.
pub(super) fn read<DB: OwnTables>(
    row: &DB::Row,
) -> Result<(OutgoingMessage, Option<String>), sqlx::Error> {
    let mut defect = None;
    let mut utf8 = |column, name| {
        let decode = |bytes| {
            String::from_utf8(bytes).unwrap_or_else(|error| {
                defect = Some(format!("its column {name} is not valid UTF-8"));
                String::from_utf8_lossy(error.as_bytes()).into_owned()
            })
        };
        DB::read_bytes(row, column).map(|bytes| bytes.map(decode))
    };
    let (id, age_ms) = (Uuid::parse_str(&text::<DB>(row, 0)?), DB::read_int(row, 6)?);
    let message = OutgoingMessage {
        message_id: id.map(Vec::from).unwrap_or_default().into(),
        topic: utf8(1, "topic")?.unwrap_or_default(),
        key: utf8(2, "ordering_key")?,
        headers: utf8(3, "headers")?.unwrap_or_default(),
        body: DB::read_bytes(row, 4)?.unwrap_or_default().into(),
        may_go_unheard: DB::read_int(row, 5)? != 0,
        created_ms: clock::wall_ms().saturating_sub(age_ms.unsigned_abs()),
    };
    let checked = check(&message, body_bytes::<DB>(row)?, age_ms);
    Ok((message, defect.or(checked.err())))
}

fn check(message: &OutgoingMessage, body_bytes: u64, age_ms: i64) -> Result<(), String> {
    let OutgoingMessage {
        topic,
        key,
        headers,
        ..
    } = message;
    let body_bytes = usize::try_from(body_bytes).unwrap_or(usize::MAX);
    super::outgoing::check(topic, key.as_deref(), headers, body_bytes).map_err(
        |error| match error {
            // Omit the error's advice, which is meant for a publisher whose transaction has not
            // committed yet.
            crate::error::Error::TooLarge { what, limit } => {
                format!("{what} exceeds the limit of {limit} bytes")
            }
            other => other.to_string(),
        },
    )?;
    let why = if message.message_id.is_empty() {
        "its message_id is not a UUID"
    } else if age_ms < 0 {
        "its column created is not a valid time"
    } else if !headers.is_empty()
        && serde_json::from_str::<BTreeMap<String, String>>(headers).is_err()
    {
        "its headers are not a JSON object of strings"
    } else {
        return Ok(());
    };
    Err(why.to_owned())
}
