//! The table `accede_unsettled`: messages that a broker has acknowledged but could still lose. One
//! row holds all messages of a request, which is far cheaper than keeping their outbox rows and
//! skipping over them.

use std::time::Duration;

use accede_proto::v1::Publish;
use async_trait::async_trait;
use prost::Message as _;

use super::{
    DbResult, decoded, finds,
    refusal::{Write, WriteError},
    select,
};
use crate::{
    limits::UNSETTLED_BATCH,
    store::{pool::AtPool, tables::own_tables::OwnTables},
};

const KEEP: Write = Write {
    purpose: "keep sent messages in accede_unsettled",
    privileges: "SELECT, INSERT, DELETE ON accede_unsettled",
};

#[async_trait]
pub(crate) trait Unsettled {
    /// Durably stores messages that a broker has acknowledged but could still lose.
    async fn keep_unsettled(&self, messages: &Publish) -> Result<(), WriteError>;

    /// Whether `accede_unsettled` holds any messages.
    async fn has_unsettled(&self) -> DbResult<bool>;

    /// The next batch of rows after the id `after`, in the order in which they were sent.
    async fn unsettled(&self, after: i64) -> DbResult<Vec<(i64, Publish)>>;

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
