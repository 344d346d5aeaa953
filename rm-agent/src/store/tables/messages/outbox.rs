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
    error::Error,
    message::Message,
    store::{
        phase_two::finish::{BranchKey, PRE_COMMITTED, UNDOABLE},
        pool::AtPool,
        tables::own_tables::OwnTables,
    },
};

/// What becomes of a message that the table holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposition {
    /// It is to be sent.
    Send,
    /// The global transaction that wrote it is not decided, or it needs manual repair.
    Wait,
    /// The global transaction that wrote it was rolled back.
    Drop,
}

impl Disposition {
    /// As [`disposition`] tells it.
    pub(super) fn read(number: i64) -> Self {
        match number {
            0 => Self::Send,
            1 => Self::Wait,
            _ => Self::Drop,
        }
    }
}

/// A message in the table.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    /// Its id is its place in the order.
    pub(crate) row: RowKey,
    pub(crate) message: OutgoingMessage,
    /// Why it cannot be sent as it is. `message` is then incomplete.
    pub(crate) defect: Option<String>,
    pub(crate) disposition: Disposition,
    /// The last row of the table when this one was read. Only on a first page.
    pub(crate) newest: Option<RowKey>,
}

/// An outbox, as the agent empties it.
#[async_trait]
pub(crate) trait Outbox: Send + Sync + 'static {
    /// Waits until a message is written by this process. Others are found by looking.
    async fn written(&self);

    /// Whether there is no message at all. Costs less than to read.
    async fn is_empty(&self) -> DbResult<bool>;

    /// The first messages, at most `limit`, in their order. Those of closed topics are left out.
    async fn read(&self, limit: usize, closed: &[String]) -> DbResult<Vec<Waiting>>;

    /// The same behind the id `after`, up to `end`. None if that row is gone: the database may be a
    /// promoted replica, whose earlier rows this would skip.
    async fn read_on(
        &self,
        after: i64,
        end: &RowKey,
        limit: usize,
        closed: &[String],
    ) -> DbResult<Vec<Waiting>>;

    /// The first messages without these rows. It costs a third, because it looks at no undo records and
    /// fences: all messages of global transactions wait. `newest` is not known.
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

    /// Notes why a message can never be sent as it is.
    async fn set_aside(&self, row: &RowKey, problem: &str) -> DbResult;
}

/// A message that may be written.
#[derive(Clone, Copy)]
pub(crate) struct NewRow<'a> {
    pub(crate) message: &'a Message,
    /// The undecided transaction that writes it, and the branch of that if it has a fence.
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

/// The values follow.
pub(in crate::store) const INSERT: &str = "INSERT INTO accede_outbox \
    (message_id, xid, branch_id, topic, ordering_key, headers, body, may_go_unheard) VALUES";

/// The statement that writes a message, with its values in it.
pub(in crate::store) fn insert<DB: OwnTables>(NewRow { message, sender }: NewRow<'_>) -> String {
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

/// Says what to do if a message cannot be written because its table is missing.
pub(in crate::store) fn explain<DB: OwnTables>(error: sqlx::Error) -> sqlx::Error {
    missing::<DB>("accede_outbox", "writing a message")(error).into()
}

/// What becomes of a row, as a number: 0 is [`Disposition::Send`], 1 [`Disposition::Wait`],
/// 2 [`Disposition::Drop`].
///
/// A branch of AT is undecided as long as its undo record is there, one with a fence as long as that is
/// tried. Their markers say that they were rolled back. Asked in the statement that reads the messages:
/// otherwise a rollback could delete the record in between.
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

/// Deletes messages that these transactions wrote and took back. Without their markers, nobody could tell
/// them from those of committed ones.
pub(in crate::store) async fn drop_unsent<DB: OwnTables>(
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

/// `disposition` and `newest` are the SQL for those fields, `rows` is a condition.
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
    let ask = format!(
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
    select(pool, ask, read).await
}
