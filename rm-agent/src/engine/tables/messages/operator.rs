//! Lets operators list and repair the messages in a database.

use accede_proto::v1::{
    ListMessagesRequest, ListMessagesResponse, MessageDelivery, WaitingMessage,
    waiting_message::For,
};
use uuid::Uuid;

use super::{
    DbResult, MessageTables as _, RowKey, count, decoded,
    inbox::InboxTables,
    missing, no_table,
    outbox::{Disposition, disposition},
    parked,
    row::{self, COLUMNS},
    select, text, text_literal,
};
use crate::{
    engine::{
        phase_two::finish::PhaseTwoError,
        pool::AtPool,
        tables::messages::{
            outgoing::{Message, MessageId},
            publish::Publish as _,
        },
    },
    error::{Error, failed_while},
};

/// An operator's repair action for a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// Retries the message unchanged.
    Retry,
    /// Deletes the message and records that in `accede_dropped`.
    Drop {
        /// The operator who drops the message.
        by: String,
        /// The operator's reason for dropping the message.
        reason: String,
        /// Whether to publish the message to `<topic>.undeliverable` in the same local transaction.
        compensate: bool,
    },
}

pub(crate) async fn list<DB: InboxTables>(
    pool: &AtPool<DB>,
    wanted: &ListMessagesRequest,
) -> Result<ListMessagesResponse, Error> {
    let failed = |error: PhaseTwoError| failed_while("reading the messages", error.to_string());
    if !pool.has("accede_outbox").await.map_err(failed)? {
        return Err(no_table("accede_outbox"));
    }
    let mut messages = unsent(pool, wanted).await.map_err(failed)?;
    if pool.has("accede_parked").await.map_err(failed)? {
        messages.extend(parked(pool, wanted).await.map_err(failed)?);
    }
    let more = messages.len() > wanted.limit as usize;
    messages.truncate(wanted.limit as usize);
    Ok(ListMessagesResponse { messages, more })
}

/// Builds a subquery, aliased to the table's name, for the messages that match the operator's
/// filter. It returns at most one row more than the limit.
fn matching<DB: InboxTables>(
    table: &str,
    wanted: &ListMessagesRequest,
    own: [Option<String>; 3],
) -> String {
    let id =
        wanted
            .message_id
            .as_deref()
            .map(|id| match (Uuid::parse_str(id), id.parse::<i64>()) {
                // Match the usual spellings of a UUID in a text column.
                (Ok(id), _) => format!(
                    "message_id IN ('{id}', '{id:X}', '{0}', '{0:X}')",
                    id.simple()
                ),
                (_, Ok(row)) if table == "accede_outbox" => format!("id = {row}"),
                _ => "FALSE".to_owned(),
            });
    let topic = wanted
        .topic
        .as_deref()
        .map(|topic| format!("topic = {}", DB::text(topic)));
    let all: Vec<String> = [Some("TRUE".to_owned()), id, topic]
        .into_iter()
        .chain(own)
        .flatten()
        .collect();
    let (all, limit) = (all.join(" AND "), u64::from(wanted.limit) + 1);
    format!("(SELECT * FROM {table} WHERE {all} ORDER BY id LIMIT {limit}) {table} ORDER BY id")
}

async fn unsent<DB: InboxTables>(
    pool: &AtPool<DB>,
    wanted: &ListMessagesRequest,
) -> DbResult<Vec<WaitingMessage>> {
    let own = [
        wanted
            .key
            .as_deref()
            .map(|key| format!("ordering_key = {}", DB::text(key))),
        wanted.stuck.then(|| "problem IS NOT NULL".to_owned()),
        wanted.subscription.as_ref().map(|_| "FALSE".to_owned()),
    ];
    let query = format!(
        "SELECT {}, id, COALESCE({}, 0), COALESCE(xid, 0), {}, problem, \
         (SELECT e.message_id FROM accede_outbox e WHERE e.id < accede_outbox.id \
          AND e.topic = accede_outbox.topic AND e.ordering_key = accede_outbox.ordering_key \
          ORDER BY e.id LIMIT 1), \
         (SELECT name FROM accede_relay WHERE until > {}) FROM {}",
        row::columns::<DB>(&wanted.message_id.is_some().to_string()),
        DB::age_ms("created"),
        disposition(),
        DB::NOW,
        matching::<DB>("accede_outbox", wanted, own),
    );
    let read = |row: &DB::Row| {
        let number = |column| DB::read_int(row, COLUMNS + column);
        let text = |column| DB::read_text(row, COLUMNS + column);
        let (problem, earlier) = (text(4)?, text(5)?);
        let waits_for = match Disposition::read(number(3)?) {
            _ if problem.is_some() => For::Person,
            Disposition::Wait => For::Decision,
            _ if earlier.is_some() => For::EarlierOfKey,
            _ => For::Relay,
        };
        Ok(WaitingMessage {
            message: Some(MessageDelivery::from(row::read::<DB>(row)?.0).listed(wanted)),
            row: number(0)?,
            body_bytes: row::body_bytes::<DB>(row)?,
            age_ms: number(1)?.unsigned_abs(),
            xid: number(2)?.cast_unsigned(),
            waits_for: waits_for.into(),
            problem: problem.unwrap_or_default(),
            waits_on: earlier.or(text(6)?).unwrap_or_default(),
            ..WaitingMessage::default()
        })
    };
    select(pool, query, read).await
}

async fn parked<DB: InboxTables>(
    pool: &AtPool<DB>,
    wanted: &ListMessagesRequest,
) -> DbResult<Vec<WaitingMessage>> {
    let own = [
        wanted
            .key
            .as_deref()
            .map(|key| format!("key_id = '{}'", parked::digest(key))),
        wanted.stuck.then(|| "due IS NULL".to_owned()),
        wanted
            .subscription
            .as_deref()
            .map(|name| format!("subscription = {}", DB::text(name))),
    ];
    let query = format!(
        "SELECT delivery, id, {}, subscription, problem, failures, CASE WHEN due IS NULL THEN 1 ELSE 0 END, \
         (SELECT e.message_id FROM accede_parked e WHERE e.id < accede_parked.id \
          AND e.subscription = accede_parked.subscription AND e.key_id = accede_parked.key_id \
          ORDER BY e.id LIMIT 1), \
         (SELECT COUNT(*) FROM accede_reader r \
          WHERE r.subscription = accede_parked.subscription AND r.until > {}) FROM {}",
        DB::age_ms("created"),
        DB::NOW,
        matching::<DB>("accede_parked", wanted, own),
    );
    let read = |row: &DB::Row| {
        let message: MessageDelivery = decoded::<DB, _>(row, 0)?;
        let (is_stuck, earlier, readers) = (
            count::<DB>(row, 6)? == 1,
            text::<DB>(row, 7)?,
            count::<DB>(row, 8)?,
        );
        let waits_for = match readers {
            _ if is_stuck => For::Person,
            _ if !earlier.is_empty() => For::EarlierOfKey,
            0 => For::Agent,
            _ => For::Handler,
        };
        Ok(WaitingMessage {
            body_bytes: message.body.len() as u64,
            message: Some(message.listed(wanted)),
            row: DB::read_int(row, 1)?,
            age_ms: count::<DB>(row, 2)?,
            subscription: text::<DB>(row, 3)?,
            problem: text::<DB>(row, 4)?,
            attempts: count::<DB>(row, 5)? as u32,
            waits_for: waits_for.into(),
            waits_on: earlier,
            ..WaitingMessage::default()
        })
    };
    select(pool, query, read).await
}

pub(crate) async fn repair_messages<DB: InboxTables>(
    pool: &AtPool<DB>,
    found: &WaitingMessage,
    repair: &Repair,
) -> sqlx::Result<()> {
    let subscription = &found.subscription;
    let (table, reset) = if subscription.is_empty() {
        ("accede_outbox", "problem = NULL".to_owned())
    } else {
        ("accede_parked", format!("failures = 0, due = {}", DB::NOW))
    };
    let row = find_listed_row(pool, table, found).await?.matches::<DB>();
    let Repair::Drop {
        by,
        reason,
        compensate,
    } = repair
    else {
        let retried = DB::finish(pool, format!("UPDATE {table} SET {reset} WHERE {row}")).await;
        return Ok(
            retried.map_err(|error| failed_while("retrying the message", error.to_string()))?
        );
    };
    let message = found.message.clone().unwrap_or_default();
    let mut tx = pool.begin_plain().await?;
    tx.begin_non_branch().await?;
    DB::send(tx.connection(), format!("DELETE FROM {table} WHERE {row}")).await?;
    // Insert an inbox row, which keeps a redelivery of the dropped message from taking effect. If
    // the row already exists, the message has taken effect after all.
    let id = Uuid::from_slice(&message.message_id).unwrap_or_default();
    if subscription.is_empty() || DB::note(&mut tx, id, subscription).await? {
        let values = [&message.id(), &message.topic, subscription, by, reason]
            .map(|text| text_literal::<DB>(text));
        let record = format!(
            "INSERT INTO accede_dropped (message_id, topic, subscription, dropped_by, reason) VALUES ({})",
            values.join(", ")
        );
        let recorded = DB::send(tx.connection(), record).await;
        recorded.map_err(missing::<DB>("accede_dropped", "dropping the message"))?;
        if *compensate {
            tx.publish(notice(message, subscription, reason)).await?;
        }
    }
    tx.commit().await
}

/// Finds the row of a listed message again, because a failover may have happened since the listing.
async fn find_listed_row<DB: InboxTables>(
    pool: &AtPool<DB>,
    table: &str,
    found: &WaitingMessage,
) -> Result<RowKey, Error> {
    let failed = |reason| failed_while("repairing the message", reason);
    let query = format!(
        "SELECT id, message_id FROM {table} WHERE id = {}",
        found.row
    );
    let rows = select(pool, query, |row| RowKey::read::<DB>(row, 0)).await;
    let listed = found
        .message
        .as_ref()
        .and_then(|message| Uuid::from_slice(&message.message_id).ok());
    let row = rows.map_err(|error| failed(error.to_string()))?.pop();
    row.filter(|row| Uuid::parse_str(&row.message_id).ok() == listed)
        .ok_or_else(|| {
            failed(format!(
                "it is no longer in {table}, so nothing was changed; list the messages again"
            ))
        })
}

fn notice(dropped: MessageDelivery, subscription: &str, reason: &str) -> Message {
    let notice = dropped.undeliverable(subscription, reason);
    Message {
        id: MessageId(Uuid::from_slice(&notice.message_id).unwrap_or_default()),
        key: notice.key,
        headers: serde_json::from_str(&notice.headers).unwrap_or_default(),
        ..Message::new(notice.topic, notice.body)
    }
}
