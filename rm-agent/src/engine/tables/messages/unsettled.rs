//! The table `accede_unsettled`: messages that a broker has acknowledged but could still lose. One
//! row holds all messages of a request, which is far cheaper than keeping their outbox rows and
//! skipping over them.

use std::time::Duration;

use accede_proto::v1::{OutgoingMessage, Publish};
use async_trait::async_trait;
use bytes::Bytes;
use prost::Message as _;
use uuid::Uuid;

use super::{
    DbResult, decoded, finds,
    refusal::{Write, WriteError},
    select,
};
use crate::{
    clock,
    engine::{pool::AtPool, tables::own_tables::OwnTables},
    limits::UNSETTLED_BATCH,
};

const KEEP: Write = Write {
    purpose: "keep sent messages in accede_unsettled",
    privileges: "SELECT, INSERT, DELETE ON accede_unsettled",
};
const RETURN: Write = Write {
    purpose: "return refused messages to accede_outbox",
    privileges: "INSERT ON accede_outbox",
};
const REMOVE: Write = Write {
    purpose: "remove refused messages from accede_unsettled",
    privileges: "UPDATE ON accede_unsettled",
};

#[async_trait]
pub(crate) trait Unsettled {
    /// Durably stores messages that a broker has acknowledged but could still lose.
    async fn keep_unsettled(&self, messages: &Publish) -> Result<(), WriteError>;

    /// Whether `accede_unsettled` holds any messages.
    async fn has_unsettled(&self) -> DbResult<bool>;

    /// The next batch of rows after the id `after`, in the order in which they were sent.
    async fn unsettled(&self, after: i64) -> DbResult<Vec<(i64, Publish)>>;

    /// Moves the messages with these ids from a row to the front of the outbox, where they get
    /// negative row ids. It can be repeated after a failure.
    async fn return_to_outbox(&self, row: i64, ids: &[Bytes]) -> Result<(), WriteError>;

    /// Deletes the messages that were sent at least `age` ago.
    async fn settle(&self, age: Duration) -> DbResult;
}

#[async_trait]
impl<DB: OwnTables> Unsettled for AtPool<DB> {
    async fn keep_unsettled(&self, messages: &Publish) -> Result<(), WriteError> {
        let messages = DB::bytes(&messages.encode_to_vec());
        let text = format!("INSERT INTO accede_unsettled (messages) VALUES ({messages})");
        KEEP.run(self, text).await.map(drop)
    }

    async fn has_unsettled(&self) -> DbResult<bool> {
        finds(self, "SELECT id FROM accede_unsettled LIMIT 1".to_owned()).await
    }

    async fn unsettled(&self, after: i64) -> DbResult<Vec<(i64, Publish)>> {
        let query = format!(
            "SELECT id, messages FROM accede_unsettled WHERE id > {after} ORDER BY id LIMIT {UNSETTLED_BATCH}"
        );
        select(self, query, |row| {
            Ok((DB::read_int(row, 0)?, decoded::<DB, _>(row, 1)?))
        })
        .await
    }

    async fn return_to_outbox(&self, row: i64, ids: &[Bytes]) -> Result<(), WriteError> {
        let query = format!(
            "SELECT messages, COALESCE((SELECT MIN(id) FROM accede_outbox WHERE id < 0), 0) \
             FROM accede_unsettled WHERE id = {row}"
        );
        let read = |row: &DB::Row| Ok((decoded::<DB, Publish>(row, 0)?, DB::read_int(row, 1)?));
        let (sent, front) = select(self, query, read).await?.pop().unwrap_or_default();
        let (refused, messages): (Vec<_>, _) = sent
            .messages
            .into_iter()
            .partition(|message| ids.contains(&message.message_id));
        if refused.is_empty() {
            return Ok(());
        }
        RETURN
            .run(self, insert_before::<DB>(front, &refused))
            .await?;
        let rest = DB::bytes(&Publish { messages }.encode_to_vec());
        let text = format!("UPDATE accede_unsettled SET messages = {rest} WHERE id = {row}");
        REMOVE.run(self, text).await.map(drop)
    }

    async fn settle(&self, age: Duration) -> DbResult {
        DB::finish(
            self,
            format!(
                "DELETE FROM accede_unsettled WHERE sent <= {}",
                DB::before(age)
            ),
        )
        .await
    }
}

/// Builds the SQL that inserts messages into the outbox just before the row id `front`. It first
/// deletes the copies that an interrupted attempt has left.
fn insert_before<DB: OwnTables>(front: i64, messages: &[OutgoingMessage]) -> String {
    const COLUMNS: &str = "message_id, topic, headers, body, may_go_unheard, created";
    let (mut ids, mut inserts) = (Vec::new(), Vec::new());
    for (row, message) in (front - messages.len() as i64..).zip(messages) {
        let id = Uuid::from_slice(&message.message_id).unwrap_or_default();
        let key = message.key.as_deref().map(DB::text);
        let age = Duration::from_millis(clock::wall_ms().saturating_sub(message.created_ms));
        let values = format!(
            "'{id}', {}, {}, {}, {}, {}",
            DB::text(&message.topic),
            DB::text(&message.headers),
            DB::bytes(&message.body),
            message.may_go_unheard,
            DB::before(age)
        );
        let key = key.as_deref().unwrap_or("NULL");
        inserts.push(DB::insert_message_at(row, key, COLUMNS, &values));
        ids.push(format!("'{id}'"));
    }
    format!(
        "DELETE FROM accede_outbox WHERE id < 0 AND message_id IN ({}); {}",
        ids.join(", "),
        inserts.join("; ")
    )
}
