//! The table `accede_outbox`: messages that were written in local transactions and wait to be sent.

use accede_proto::{Xid, v1::OutgoingMessage};
use async_trait::async_trait;

use super::{
    DbResult, RowKey, delete, finds, missing,
    refusal::WriteError,
    row::{self, COLUMNS},
    select, text, text_literal,
};
use crate::{
    engine::{
        phase_two::finish::{BranchKey, PRE_COMMITTED, UNDOABLE},
        pool::AtPool,
        tables::{messages::outgoing::Message, own_tables::OwnTables},
    },
    error::Error,
};

/// What the relay does with a message in the outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposition {
    /// Send the message.
    Send,
    /// Keep the message: its global transaction is undecided, or it needs manual repair.
    Wait,
    /// Delete the message, because its global transaction was rolled back.
    Drop,
}

impl Disposition {
    /// Decodes the number that [`disposition`] computes.
    pub(super) fn read(number: i64) -> Self {
        match number {
            0 => Self::Send,
            1 => Self::Wait,
            _ => Self::Drop,
        }
    }
}

/// A message that is waiting in `accede_outbox`.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    /// The row's id determines the order of sending.
    pub(crate) row: RowKey,
    pub(crate) message: OutgoingMessage,
    /// Why the message cannot be sent. If set, `message` is incomplete.
    pub(crate) defect: Option<String>,
    pub(crate) disposition: Disposition,
    /// The outbox's last row at the time of the read. Set only on the first page of messages.
    pub(crate) newest: Option<RowKey>,
}

/// The relay's operations on an outbox.
#[async_trait]
pub(crate) trait Outbox: Send + Sync + 'static {
    /// Waits until this process writes a message. Messages from other processes are found by
    /// polling.
    async fn written(&self);

    /// Whether the outbox is empty. Cheaper than a read.
    async fn is_empty(&self) -> DbResult<bool>;

    /// Reads the first `limit` messages in order, skipping the topics in `closed`.
    async fn read(&self, limit: usize, closed: &[String]) -> DbResult<Vec<Waiting>>;

    /// Reads the next page, after the id `after` and up to `end`. Returns nothing if the row `end`
    /// is gone: the database may be a promoted replica, whose earlier rows this would skip.
    async fn read_on(
        &self,
        after: i64,
        end: &RowKey,
        limit: usize,
        closed: &[String],
    ) -> DbResult<Vec<Waiting>>;

    /// Reads the first messages except those in `without`. Costs a third as much as `read` because
    /// it ignores undo records and fences, so all messages of global transactions are reported as
    /// waiting. Does not set `newest`.
    async fn read_fast(
        &self,
        limit: usize,
        closed: &[String],
        without: &[RowKey],
    ) -> DbResult<Vec<Waiting>>;

    /// Deletes messages that were sent or dropped.
    async fn delete(&self, rows: &[RowKey]) -> Result<(), WriteError>;

    /// Fails if the database would not let the relay delete what it sends.
    async fn check_delete(&self) -> Result<(), WriteError>;

    /// Records why a message can never be sent unchanged.
    async fn set_aside(&self, row: &RowKey, problem: &str) -> DbResult;
}

/// A validated message that is ready to be inserted.
#[derive(Clone, Copy)]
pub(crate) struct NewRow<'a> {
    pub(crate) message: &'a Message,
    /// The undecided global transaction that writes the message, and the branch's number if the
    /// branch has a fence.
    pub(crate) sender: Option<(Xid, Option<u32>)>,
}

impl<'a> NewRow<'a> {
    pub(super) fn new(
        message: &'a Message,
        sender: Option<(Xid, Option<u32>)>,
    ) -> Result<Self, Error> {
        message.check().map(|()| Self { message, sender })
    }
}

/// The start of the INSERT statement, up to its values.
pub(crate) const INSERT: &str = "INSERT INTO accede_outbox \
    (message_id, xid, branch_id, topic, ordering_key, headers, body, may_go_unheard) VALUES";

/// Builds the INSERT for a message, with its values inlined.
pub(crate) fn insert<DB: OwnTables>(NewRow { message, sender }: NewRow<'_>) -> String {
    let null = || "NULL".to_owned();
    let text = |text: Option<&str>| text.map_or_else(null, DB::text);
    let (xid, branch) = match sender {
        Some((xid, branch)) => (Some(xid), branch),
        None => (None, None),
    };
    format!(
        "{INSERT} ('{}', {}, {}, {}, {}, {}, {}, {})",
        message.id,
        xid.map_or_else(null, |xid| xid.as_u64().to_string()),
        branch.map_or_else(null, |branch| branch.to_string()),
        DB::text(&message.topic),
        text(message.key.as_deref()),
        text(message.headers_json().as_deref()),
        DB::bytes(&message.body),
        if message.may_go_unheard {
            "TRUE"
        } else {
            "FALSE"
        }
    )
}

/// Adds advice to the error if a message cannot be written because the table is missing.
pub(crate) fn explain<DB: OwnTables>(error: sqlx::Error) -> sqlx::Error {
    missing::<DB>("accede_outbox", "writing a message")(error).into()
}

/// The SQL expression for what the relay does with a message: 0 is [`Disposition::Send`], 1
/// [`Disposition::Wait`], 2 [`Disposition::Drop`].
///
/// An AT branch is undecided while its undo record exists, and a fenced branch while its fence is
/// tried. A marker shows that the branch was rolled back. This must be part of the statement that
/// reads the messages, or a rollback could delete the record between the two.
pub(super) fn disposition() -> String {
    format!(
        "CASE WHEN accede_outbox.xid IS NULL THEN 0 \
         WHEN accede_outbox.branch_id IS NULL THEN COALESCE( \
           (SELECT MIN(CASE u.log_status WHEN {UNDOABLE} THEN 1 ELSE 2 END) \
            FROM undo_log u WHERE u.xid = accede_outbox.xid), 0) \
         ELSE COALESCE( \
           (SELECT CASE WHEN f.status IN ({UNDOABLE}, {PRE_COMMITTED}) THEN 1 \
                        WHEN f.status = 1 THEN 0 ELSE 2 END \
            FROM accede_fence f \
            WHERE f.xid = accede_outbox.xid AND f.branch_id = accede_outbox.branch_id), 0) END"
    )
}

/// Deletes the messages of those of these transactions that were rolled back. Once the rows that
/// record the rollback are purged, the messages would look committed.
pub(crate) async fn drop_unsent<DB: OwnTables>(
    pool: &AtPool<DB>,
    branches: &[BranchKey],
) -> DbResult {
    let xids: Vec<String> = branches
        .iter()
        .map(|key| key.xid_column().to_string())
        .collect();
    let of = format!("FROM accede_outbox WHERE xid IN ({})", xids.join(", "));
    if !finds(pool, DB::find_table("accede_outbox")).await?
        || !finds(pool, format!("SELECT id {of} LIMIT 1")).await?
    {
        return Ok(());
    }
    DB::finish(pool, format!("DELETE {of} AND {} = 2", disposition())).await
}

#[async_trait]
impl<DB: OwnTables> Outbox for AtPool<DB> {
    async fn written(&self) {
        AtPool::written(self).notified().await;
    }

    async fn is_empty(&self) -> DbResult<bool> {
        Ok(!finds(self, "SELECT id FROM accede_outbox LIMIT 1".to_owned()).await?)
    }

    async fn read(&self, limit: usize, closed: &[String]) -> DbResult<Vec<Waiting>> {
        let newest = "(SELECT MAX(id) FROM accede_outbox), \
                      (SELECT message_id FROM accede_outbox ORDER BY id DESC LIMIT 1)";
        page(self, (&disposition(), Some(newest)), "TRUE", limit, closed).await
    }

    async fn read_on(
        &self,
        after: i64,
        end: &RowKey,
        limit: usize,
        closed: &[String],
    ) -> DbResult<Vec<Waiting>> {
        let rows = format!(
            "id > {after} AND id <= {} AND EXISTS (SELECT 1 FROM accede_outbox WHERE {})",
            end.id,
            end.matches::<DB>()
        );
        page(self, (&disposition(), None), &rows, limit, closed).await
    }

    async fn read_fast(
        &self,
        limit: usize,
        closed: &[String],
        without: &[RowKey],
    ) -> DbResult<Vec<Waiting>> {
        let disposition = "CASE WHEN xid IS NULL THEN 0 ELSE 1 END";
        let rows = match without {
            [] => "TRUE".to_owned(),
            _ => format!("NOT ({})", DB::is_one_of(without)),
        };
        page(self, (disposition, None), &rows, limit, closed).await
    }

    async fn delete(&self, rows: &[RowKey]) -> Result<(), WriteError> {
        if rows.is_empty() {
            return Ok(());
        }
        delete::run(self, rows).await
    }

    async fn check_delete(&self) -> Result<(), WriteError> {
        delete::check(self).await
    }

    async fn set_aside(&self, row: &RowKey, problem: &str) -> DbResult {
        let (problem, row) = (text_literal::<DB>(problem), row.matches::<DB>());
        DB::finish(
            self,
            format!("UPDATE accede_outbox SET problem = {problem} WHERE {row}"),
        )
        .await
    }
}

/// Reads up to `limit` messages that match the SQL condition `rows`, skipping the topics in
/// `closed`. `disposition` and `newest` are the SQL expressions for the `Waiting` fields of those
/// names.
async fn page<DB: OwnTables>(
    pool: &AtPool<DB>,
    (disposition, newest): (&str, Option<&str>),
    rows: &str,
    limit: usize,
    closed: &[String],
) -> DbResult<Vec<Waiting>> {
    let closed: Vec<String> = closed.iter().map(|topic| DB::text(topic)).collect();
    let open = if closed.is_empty() {
        String::new()
    } else {
        format!("AND topic NOT IN ({}) ", closed.join(", "))
    };
    let query = format!(
        "SELECT {}, id, CASE WHEN problem IS NULL THEN {disposition} ELSE 1 END, {} \
         FROM accede_outbox WHERE {rows} {open}ORDER BY id LIMIT {limit}",
        row::columns::<DB>("problem IS NULL"),
        newest.unwrap_or("NULL"),
    );
    let read = |row: &DB::Row| {
        let (message, defect) = row::read::<DB>(row)?;
        Ok(Waiting {
            message,
            defect,
            row: RowKey {
                id: DB::read_int(row, COLUMNS)?,
                message_id: text::<DB>(row, 0)?,
            },
            disposition: Disposition::read(DB::read_int(row, COLUMNS + 1)?),
            newest: newest
                .map(|_| RowKey::read::<DB>(row, COLUMNS + 2))
                .transpose()?,
        })
    };
    let page = select(pool, query, read).await?;
    if page
        .iter()
        .any(|waiting| waiting.disposition == Disposition::Send)
    {
        DB::await_standby(pool)
            .await
            .map_err(|error| DB::failure(&error))?;
    }
    Ok(page)
}
