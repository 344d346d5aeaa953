//! The message tables in the application's database, one file per table.

mod delete;
pub(crate) mod inbox;
pub(crate) mod lease;
#[cfg(feature = "schema")]
pub(crate) mod operator;
pub(crate) mod outbox;
pub(crate) mod outgoing;
pub(crate) mod parked;
pub(crate) mod position;
pub(crate) mod publish;
pub(crate) mod published;
pub(crate) mod refusal;
mod row;
pub(crate) mod unsettled;

use std::time::Duration;

use async_trait::async_trait;

use self::{
    inbox::{Inbox, InboxTables},
    lease::Leases,
    outbox::Outbox,
    parked::Parked,
    position::Positions,
    unsettled::Unsettled,
};
use super::own_tables::OwnTables;
use crate::engine::{phase_two::finish::PhaseTwoError, pool::AtPool};
use crate::error::Error;

type DbResult<T = ()> = Result<T, PhaseTwoError>;

/// Identifies a row of `accede_outbox` or `accede_parked` on any connection. The id alone is not
/// enough: a promoted replica or a restored database reuses ids for other messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RowKey {
    pub(crate) id: i64,
    /// The stored message id, which need not be a valid UUID.
    pub(crate) message_id: String,
}

impl RowKey {
    /// Reads the columns `id, message_id`, starting at `column`.
    fn read<DB: OwnTables>(row: &DB::Row, column: usize) -> Result<Self, sqlx::Error> {
        Ok(Self {
            id: DB::read_int(row, column)?,
            message_id: text::<DB>(row, column + 1)?,
        })
    }

    /// The SQL condition that matches this row.
    fn matches<DB: OwnTables>(&self) -> String {
        format!(
            "id = {} AND message_id = {}",
            self.id,
            DB::message_id(&self.message_id)
        )
    }
}

/// All message tables, in any kind of database.
#[async_trait]
pub(crate) trait MessageTables:
    Outbox + Inbox + Leases + Parked + Positions + Unsettled
{
    /// Whether the table exists. On MariaDB and MySQL, a role without privileges on it does not see it.
    async fn has(&self, table: &'static str) -> DbResult<bool>;

    /// The number of messages in `accede_outbox` or `accede_parked`, and the age of the first
    /// message. Returns zeros if that age is less than `at_least`.
    async fn backlog(&self, table: &'static str, at_least: Duration) -> DbResult<(u64, Duration)>;
}

#[async_trait]
impl<DB: InboxTables> MessageTables for AtPool<DB> {
    async fn has(&self, table: &'static str) -> DbResult<bool> {
        finds(self, DB::find_table(table)).await
    }

    async fn backlog(&self, table: &'static str, at_least: Duration) -> DbResult<(u64, Duration)> {
        if !self.has(table).await? {
            return Ok(Default::default());
        }
        let query = format!(
            "SELECT (SELECT COUNT(*) FROM {table}), {age} \
             FROM (SELECT created FROM {table} WHERE {age} IS NOT NULL ORDER BY id LIMIT 1) oldest WHERE {}",
            DB::is_older("created", at_least),
            age = DB::age_ms("created"),
        );
        let read = |row: &DB::Row| {
            Ok((
                count::<DB>(row, 0)?,
                Duration::from_millis(count::<DB>(row, 1)?),
            ))
        };
        Ok(select(self, query, read).await?.pop().unwrap_or_default())
    }
}

/// Checks that the database has the inbox table, which subscribers need.
///
/// # Errors
/// [`Error::Schema`] if it does not.
pub(crate) async fn check<DB: OwnTables>(pool: &AtPool<DB>) -> Result<(), Error> {
    let query = "SELECT message_id FROM accede_inbox LIMIT 0";
    let looked = DB::query_pool(pool.phase_two(), query.to_owned()).await;
    looked.map(drop).map_err(missing::<DB>(
        "accede_inbox",
        "checking the database at startup",
    ))
}

/// Builds the error for a missing message table.
pub(crate) fn no_table(table: &str) -> Error {
    let reason = format!("the table {table} does not exist");
    Error::Schema { reason }
}

pub(crate) fn missing<DB: OwnTables>(
    table: &'static str,
    doing: &'static str,
) -> impl FnOnce(sqlx::Error) -> Error {
    move |error| {
        if DB::is_no_table(&error) {
            no_table(table)
        } else {
            Error::database(doing)(error)
        }
    }
}

async fn select<DB: OwnTables, T>(
    pool: &AtPool<DB>,
    query: String,
    read: impl Fn(&DB::Row) -> Result<T, sqlx::Error>,
) -> DbResult<Vec<T>> {
    let rows = DB::query_pool(pool.phase_two(), query).await;
    let found = rows.and_then(|rows| rows.iter().map(read).collect());
    found.map_err(|error| refusal::of_read::<DB>(&error))
}

/// Whether a statement finds a row.
async fn finds<DB: OwnTables>(pool: &AtPool<DB>, query: String) -> DbResult<bool> {
    Ok(!select(pool, query, |_| Ok(())).await?.is_empty())
}

fn count<DB: OwnTables>(row: &DB::Row, column: usize) -> Result<u64, sqlx::Error> {
    DB::read_int(row, column).map(i64::unsigned_abs)
}

fn text<DB: OwnTables>(row: &DB::Row, column: usize) -> Result<String, sqlx::Error> {
    let read = DB::read_text(row, column).or_else(|_| {
        // Read the text as bytes, because SQLite stores even invalid UTF-8 as text.
        let bytes = DB::read_bytes(row, column)?.unwrap_or_default();
        Ok::<_, sqlx::Error>(Some(String::from_utf8_lossy(&bytes).into_owned()))
    });
    read.map(Option::unwrap_or_default)
}

fn decoded<DB: OwnTables, T: prost::Message + Default>(
    row: &DB::Row,
    column: usize,
) -> Result<T, sqlx::Error> {
    let bytes = DB::read_bytes(row, column)?.unwrap_or_default();
    T::decode(&bytes[..]).map_err(|error| sqlx::Error::Decode(error.into()))
}

/// Quotes human-readable text as an SQL literal. The text may cite a message, so it is truncated
/// and stripped of NULs: no message may make the statement fail.
fn text_literal<DB: OwnTables>(text: &str) -> String {
    let end = text.floor_char_boundary(accede_rules::limits::MAX_TEXT_BYTES);
    DB::text(&text[..end].replace('\0', " "))
}
