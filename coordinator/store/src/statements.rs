//! The statements on the three tables. [`Tables`] says what each must do.

use accede_log::rows::{
    Append, Digest, InstanceRow, Kind, Link, Row, SnapshotId, StoreError, StoredSnapshot, Tables,
};
use async_trait::async_trait;
use bytes::Bytes;

use crate::connection::{Connection, Record};
use crate::dialect::Dialect;
use crate::error::{Cause, Failure};
use crate::limits::LOCK_TIMEOUT_SECS;
use crate::postgres::NOT_DURABLE;
use crate::replication;

const INSERT_ROW: &str = "INSERT INTO accede_log (idx, span, kind, chain, server, body)";

/// A connection to a server whose settings were checked.
pub(crate) struct Session {
    pub(crate) connection: Connection,
    pub(crate) dialect: Dialect,
    /// Whether the server had `read_only` on, which MySQL does not enforce for an administrator.
    pub(crate) is_read_only: bool,
}

impl Session {
    pub(crate) fn is_postgres(&self) -> bool {
        matches!(self.connection, Connection::Postgres(..))
    }

    pub(crate) async fn select(&mut self, query: &str) -> Result<Vec<Record>, Failure> {
        let message = [&self.dialect.begin, self.dialect.reading, query].concat();
        self.connection.fetch(message).await
    }

    /// Returns whether the statement changed a row.
    pub(crate) async fn write(&mut self, statement: &str) -> Result<bool, Failure> {
        self.send([&self.dialect.begin, statement].concat()).await
    }

    async fn send(&mut self, message: String) -> Result<bool, Failure> {
        if self.is_read_only {
            return Err(Failure {
                cause: Cause::ReadOnly,
                message: "the server has read_only = ON".to_owned(),
            });
        }
        Ok(self.connection.execute(message + self.dialect.end).await? > 0)
    }

    /// Returns whether the message inserted a row. MySQL reports an existing key as an error:
    /// INSERT IGNORE would also ignore others, and ON DUPLICATE KEY can count the row as affected.
    async fn insert(&mut self, message: String) -> Result<bool, StoreError> {
        match self.send(message).await {
            Err(failure) if failure.cause == Cause::Duplicate => Ok(false),
            other => Ok(empty_if_dropped(other)?),
        }
    }

    async fn body(&mut self, query: &str) -> Result<Option<Bytes>, StoreError> {
        first_body(&self.select(query).await?)
    }

    async fn rows(&mut self, body: &str, rest: &str) -> Result<Vec<Row>, StoreError> {
        let query = format!("SELECT idx, span, kind, chain, {body} FROM accede_log WHERE {rest}");
        let row = |record: Record| {
            Ok(Row {
                idx: record.get(0)?,
                span: record.get(1)?,
                kind: Kind(record.get(2)?),
                chain: record.get(3)?,
                body: record.bytes(4)?.unwrap_or_default(),
            })
        };
        let records = empty_if_dropped(self.select(&query).await)?;
        records.into_iter().map(row).collect()
    }
}

/// Treats a missing table as an empty one. A running instance then reports that it has the only
/// copy of the log, instead of an outage that invites a restart.
fn empty_if_dropped<T: Default>(result: Result<T, Failure>) -> Result<T, Failure> {
    match result {
        Err(failure) if failure.cause == Cause::NoTable => Ok(T::default()),
        other => other,
    }
}

fn first_body(records: &[Record]) -> Result<Option<Bytes>, StoreError> {
    records.first().map_or(Ok(None), |record| record.bytes(0))
}

/// The values of a row before its server and body.
fn values(row: &Row) -> String {
    format!("{}, {}, {}, '{}'", row.idx, row.span, row.kind.0, row.chain)
}

fn is_row(Link { idx, chain }: Link) -> String {
    format!("idx = {idx} AND chain = '{chain}'")
}

fn is_snapshot(SnapshotId { idx, digest }: SnapshotId) -> String {
    format!("idx = {idx} AND digest = '{digest}'")
}

/// The condition that a row exists. MySQL lets a DELETE read its own table only through a derived
/// table, which the LIMIT keeps it from merging.
fn exists(table: &str, condition: &str) -> String {
    format!("EXISTS (SELECT 1 FROM (SELECT idx FROM {table} WHERE {condition} LIMIT 1) AS one)")
}

fn has_head(id: SnapshotId) -> String {
    let is_head = format!("{} AND part = 0", is_snapshot(id));
    exists("accede_log_snapshot", &is_head)
}

/// The condition that a row follows `after`. The header is row -1, so it never does.
fn follows(after: Option<u64>) -> String {
    after.map_or_else(|| "idx >= 0".to_owned(), |after| format!("idx > {after}"))
}

#[async_trait]
impl Tables for Session {
    async fn header(&mut self) -> Result<Option<Bytes>, StoreError> {
        let query = "SELECT body FROM accede_log WHERE idx = -1";
        first_body(&empty_if_dropped(self.select(query).await)?)
    }

    async fn create(&mut self, header: &[u8], first: &Row) -> Result<(), StoreError> {
        if let Some(old) = self.old_version().await? {
            return Err(StoreError::refusal(old.to_string()));
        }
        self.create_tables().await?;
        let Dialect {
            begin,
            server,
            durable,
            ..
        } = &self.dialect;
        let (header, body) = (self.dialect.value(header), self.dialect.value(&first.body));
        let (kind, chain) = (Kind::HEADER.0, Digest::default());
        let header = format!("-1, 0, {kind}, '{chain}', NULL, {header}");
        let first = format!("{}, {server}, {body}", values(first));
        let message = if self.is_postgres() {
            format!(
                "{begin}WITH header AS ({INSERT_ROW} VALUES ({header}) \
               ON CONFLICT (idx) DO NOTHING RETURNING idx) \
             {INSERT_ROW} SELECT {first} FROM header WHERE idx = -1{durable}"
            )
        } else {
            format!("{INSERT_ROW} VALUES ({header}), ({first})")
        };
        self.insert(message).await.map(drop)
    }

    async fn check(&mut self) -> Result<(), StoreError> {
        // An existing log must still open, if only to be moved.
        if let Some(old) = self.old_version().await? {
            old.warn();
        }
        self.check_tables().await
    }

    async fn why_asynchronous(&mut self) -> Result<Option<String>, StoreError> {
        replication::why_asynchronous(self).await
    }

    async fn has_failed_over(&mut self) -> Result<bool, StoreError> {
        let of_another = format!("server <> {} LIMIT 1", self.dialect.server);
        Ok(!self.rows("NULL", &of_another).await?.is_empty())
    }

    async fn append(&mut self, after: Link, row: &Row, how: Append) -> Result<bool, StoreError> {
        let Dialect {
            server, durable, ..
        } = self.dialect;
        let (recorded, after) = match how {
            Append::OnAnyServer => (server, is_row(after)),
            Append::OnSameServer => ("server", format!("{} AND server = {server}", is_row(after))),
            Append::Refill => ("NULL", is_row(after)),
        };
        // Without the lock, a deposed leader could append during a trim:
        // 1. Its statement sees its last row, which an uncommitted trim has deleted.
        // 2. Its insert waits for the trim, which has also deleted the successor.
        // 3. The trim commits, so the key is free.
        //
        // Both forms name the primary key, so they fail while a restored table lacks it.
        let source = if self.is_postgres() {
            // Locking a row is a write, whose commit waits for the synchronous replica. NOT EXISTS
            // keeps each retry of a row that is already there from leaving a waiting session.
            format!(
                " FROM accede_log WHERE {after}{durable} \
             AND NOT EXISTS (SELECT FROM accede_log WHERE idx = {}) \
             FOR KEY SHARE ON CONFLICT (idx) DO NOTHING",
                row.idx
            )
        } else {
            format!(" FROM accede_log FORCE INDEX (PRIMARY) WHERE {after} LOCK IN SHARE MODE")
        };
        let insert = format!("{INSERT_ROW} SELECT {}, {recorded}, ", values(row));
        self.insert(self.dialect.message(&insert, &row.body, &source))
            .await
    }

    async fn read(&mut self, from: u64, most: usize) -> Result<Vec<Row>, StoreError> {
        let body = format!("CASE WHEN idx > {from} THEN body END");
        self.rows(&body, &format!("idx >= {from} ORDER BY idx LIMIT {most}"))
            .await
    }

    async fn last(&mut self) -> Result<Option<Row>, StoreError> {
        let rows = self.rows("NULL", "idx >= 0 ORDER BY idx DESC LIMIT 1");
        Ok(rows.await?.pop())
    }

    async fn has_gap(&mut self, from: u64) -> Result<bool, StoreError> {
        let query = format!(
            "SELECT 1 FROM accede_log WHERE idx >= {from} \
             HAVING max(idx + span) - sum(span) > {from}"
        );
        Ok(!self.select(&query).await?.is_empty())
    }

    async fn put_part(
        &mut self,
        at: Link,
        digest: Digest,
        part: u32,
        body: &[u8],
    ) -> Result<(), StoreError> {
        let insert = format!(
            "INSERT INTO accede_log_snapshot (idx, digest, part, body) \
             SELECT idx, '{digest}', {part}, "
        );
        let mut source = format!(
            " FROM accede_log WHERE {}{}",
            is_row(at),
            self.dialect.durable
        );
        if self.is_postgres() {
            source.push_str(" ON CONFLICT (idx, digest, part) DO NOTHING");
        }
        let message = self.dialect.message(&insert, body, &source);
        self.insert(message).await.map(drop)
    }

    async fn part(&mut self, of: SnapshotId, part: u32) -> Result<Option<Bytes>, StoreError> {
        let of = is_snapshot(of);
        let query = format!("SELECT body FROM accede_log_snapshot WHERE {of} AND part = {part}");
        self.body(&query).await
    }

    async fn snapshots(&mut self) -> Result<Vec<StoredSnapshot>, StoreError> {
        let query = "SELECT s.idx, s.digest, s.parts, head.body \
            FROM (SELECT idx, digest, count(*) AS parts FROM accede_log_snapshot \
                  GROUP BY idx, digest) AS s \
            LEFT JOIN accede_log_snapshot AS head \
              ON head.idx = s.idx AND head.digest = s.digest AND head.part = 0";
        let snapshot = |record: Record| {
            Ok(StoredSnapshot {
                id: SnapshotId {
                    idx: record.get(0)?,
                    digest: record.get(1)?,
                },
                parts: record.get(2)?,
                head: record.bytes(3)?,
            })
        };
        self.select(query)
            .await?
            .into_iter()
            .map(snapshot)
            .collect()
    }

    async fn remove_snapshot(
        &mut self,
        id: SnapshotId,
        kept: Option<SnapshotId>,
    ) -> Result<(), StoreError> {
        let (id, durable) = (is_snapshot(id), self.dialect.durable);
        let mut delete = format!("DELETE FROM accede_log_snapshot WHERE {id}{durable}");
        if let Some(kept) = kept {
            delete.extend([" AND ", &has_head(kept)]);
        }
        self.write(&delete).await?;
        Ok(())
    }

    async fn batch_end(
        &mut self,
        after: Option<u64>,
        before: u64,
        most: usize,
    ) -> Result<Option<u64>, StoreError> {
        let query = format!(
            "SELECT idx FROM (SELECT idx FROM accede_log WHERE {} AND idx < {before} \
             ORDER BY idx LIMIT {most}) AS batch ORDER BY idx DESC LIMIT 1",
            follows(after)
        );
        let end = self.select(&query).await?.pop();
        end.map(|end| end.get(0)).transpose()
    }

    async fn trim(
        &mut self,
        after: Option<u64>,
        through: u64,
        kept: SnapshotId,
    ) -> Result<bool, StoreError> {
        let mut delete = format!(
            "DELETE FROM accede_log WHERE {} AND idx <= {through}{} AND {}",
            follows(after),
            self.dialect.durable,
            has_head(kept)
        );
        if let Some(after) = after {
            delete.extend([
                " AND NOT ",
                &exists("accede_log", &format!("idx = {after}")),
            ]);
        }
        Ok(self.write(&delete).await?)
    }

    async fn put_instance(&mut self, row: &InstanceRow) -> Result<(), StoreError> {
        let (id, beat, status) = (row.id, row.beat, self.dialect.value(&row.status));
        let row = format!("accede_log_instance (id, beat, status) SELECT {id}, {beat}, {status}");
        let statement = if self.is_postgres() {
            format!(
                "{NOT_DURABLE}INSERT INTO {row} \
             ON CONFLICT (id) DO UPDATE SET beat = excluded.beat, status = excluded.status"
            )
        } else {
            // A commit cannot skip the replica here, and MariaDB releases its row locks before it
            // waits. The named lock keeps each retry from leaving another waiting session.
            format!(
                "REPLACE INTO {row} FROM DUAL WHERE get_lock('accede {id}', {LOCK_TIMEOUT_SECS}); \
             DO release_lock('accede {id}')"
            )
        };
        if self.write(&statement).await? {
            Ok(())
        } else {
            Err(StoreError::from(Failure {
                cause: Cause::Locked,
                message: "an earlier write of this instance's status has not ended".to_owned(),
            }))
        }
    }

    async fn instances(&mut self) -> Result<Vec<InstanceRow>, StoreError> {
        let query = "SELECT id, beat, status FROM accede_log_instance ORDER BY id";
        let instance = |record: Record| {
            Ok(InstanceRow {
                id: record.get(0)?,
                beat: record.get(1)?,
                status: record.bytes(2)?.unwrap_or_default(),
            })
        };
        self.select(query)
            .await?
            .into_iter()
            .map(instance)
            .collect()
    }

    async fn remove_instance(&mut self, id: u64, beat: u64) -> Result<(), StoreError> {
        let setting = if self.is_postgres() { NOT_DURABLE } else { "" };
        let delete =
            format!("{setting}DELETE FROM accede_log_instance WHERE id = {id} AND beat <= {beat}");
        self.write(&delete).await?;
        Ok(())
    }
}
