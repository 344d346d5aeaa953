//! Ends a branch on MariaDB.

use std::{fmt::Write as _, time::Duration};

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::{Executor as _, MySqlConnection, Row as _};
use tokio::time::timeout;

use super::{
    AtConnection, Branch, codes,
    definitions::Assumed,
    error_number,
    proxied::Extent,
    record,
    session::{self, NOW, Session},
    undone, xa,
};
use crate::{
    at::mysql::quote_qualified,
    clock,
    engine::{
        dialect::{Joined, Written},
        transaction::{
            outcome::{NotCommitted, Outcome},
            watch::Watch,
        },
    },
    error::Error,
    limits,
    registrar::RowLocks,
};

/// The MariaDB-specific state of a branch.
#[derive(Debug, Default)]
pub(crate) struct MariaDbBranchState {
    /// The session details that the database returned when the branch began.
    pub(super) session: Option<Session>,
    /// A statement may have locked rows without changing them.
    pub(super) locks_rows: bool,
    /// An ordinary transaction has run a statement that a rollback to its start would take back.
    pub(super) has_work: bool,
    /// The session variables in which an upsert saves before images may still hold an image from a
    /// failed statement.
    pub(super) captures: bool,
    /// The metadata by which the branch has written.
    pub(super) assumed: Assumed,
    /// The value for `undo_log.row_keys`, once the branch has an undo record.
    row_keys: Vec<u8>,
}

impl Branch {
    /// Records that the database has begun the branch's local transaction.
    pub(super) fn begin(&mut self, session: Session) {
        self.begun = Some(clock::now());
        self.backend = session.backend;
        self.own.session = Some(session);
    }

    /// The session details that the database returned when the branch began.
    pub(super) fn session(&self) -> &Session {
        let session = self.own.session.as_ref();
        session.expect("a branch with changes has begun")
    }
}

impl AtConnection {
    /// Returns the branch's row locks and undo record. Fails if its changes cannot be undone.
    pub(super) async fn written(&mut self, branch: &mut Branch) -> Result<Written, Error> {
        let locks = RowLocks::from(&branch.changes);
        branch.check_undone(&self.pool, &locks).await?;
        if branch.xid.is_none() {
            return Written::new(locks, None);
        }
        let is_unchanged = branch.changes.is_empty();
        let row_keys = undone::row_keys(&locks, &branch.changes);
        branch.turns.note_changes(&branch.changes);
        let record = branch.changes.take_record();
        // A write to a column that the agent does not know looks like no change.
        Box::pin(self.pool.check_definitions(&branch.own.assumed, &record)).await?;
        if is_unchanged {
            return Written::new(locks, None);
        }
        self.pool.planner().check_undo(&record)?;
        branch.own.row_keys = row_keys;
        let written = Written::new(locks, Some(&record))?;
        if let Some(record) = &written.record {
            let keys = &branch.own.row_keys;
            record::check_fits(self.pooled.get(), [record, keys]).await?;
        }
        Ok(written)
    }

    /// Writes the undo record and commits, in one round trip.
    pub(super) async fn commit_recorded(
        &mut self,
        branch: &Branch,
        joined: Joined,
        outcome: &mut Outcome,
    ) -> Result<(), NotCommitted> {
        let left = branch.left(joined.sent, joined.registered.give_up);
        let keys = record::literal(&branch.own.row_keys);
        let mut insert = String::with_capacity(2 * joined.record.len() + keys.len() + 800);
        let _ = write!(
            insert,
            "INSERT INTO {} (xid, branch_id, rollback_info, log_status, log_created, row_keys) \
             VALUES ({}, {}, {}, 0, {}, {keys})",
            quote_qualified(self.pool.database(), "undo_log"),
            joined.xid.as_u64(),
            joined.registered.branch,
            record::literal(&joined.record),
            in_time(branch.session(), left),
        );
        let (message, before) = match self.pooled.session().lent {
            Some(_) => Extent::commit(&insert),
            None => (session::commit(&insert), session::BEFORE_COMMIT),
        };
        outcome.sent = true;
        let began = clock::now();
        let commit = send_commit(self.pooled.get(), message, before, branch.backend);
        let watch = Watch::new(&self.pool, Some(joined.xid), branch.backend);
        let failed = |failure| not_committed(joined.xid, failure);
        watch.over(commit).await.map_err(failed)?;
        self.pool.confirm_if_slow(began).await.map_err(failed)
    }

    /// Prepares, as an XA transaction, a branch on tables that AT branches also write. The branch
    /// registers row locks, because it may have built on AT changes that can still be undone.
    pub(super) async fn prepare_beside_at(
        &mut self,
        xid: Xid,
        branch: &Branch,
    ) -> Result<(), sqlx::Error> {
        let row_locks = RowLocks::from(&branch.changes);
        // A branch that locked rows without changing them is prepared too, to keep those locks.
        if row_locks.is_empty() && !branch.own.locks_rows {
            let commit = sqlx::AssertSqlSafe(xa::commit_unwritten(&mut self.pooled));
            sqlx::raw_sql(commit).execute(self.pooled.get()).await?;
            self.pooled.clean();
            return Ok(());
        }
        xa::prepare(&self.pool, &mut self.pooled, xid, branch, row_locks).await?;
        Ok(())
    }
}

/// The SQL expression for the timestamp of a row whose transaction must commit within `left` of its
/// start. After that deadline, by the database's clock, it is NULL, which the table rejects.
pub(super) fn in_time(session: &Session, left: Duration) -> String {
    format!(
        "CASE WHEN {NOW} >= {began} \
         AND {NOW} < {began} + INTERVAL {} MICROSECOND THEN {NOW} END",
        left.as_micros(),
        began = session.began,
    )
}

/// Converts the error of the SQL that commits or prepares a branch. `certain` means that the branch
/// is known to be neither committed nor prepared.
pub(super) fn not_committed(xid: Xid, (error, certain): (sqlx::Error, bool)) -> NotCommitted {
    NotCommitted {
        error: commit_error(xid, error, certain),
        certain,
    }
}

/// Converts the error of the SQL that commits a branch. `certain` means that the local transaction
/// did not commit.
fn commit_error(xid: Xid, error: sqlx::Error, certain: bool) -> Error {
    if !certain {
        return Error::CommitUnknown {
            xid,
            reason: error.to_string(),
        };
    }
    match error_number(&error) {
        Some(codes::BAD_NULL) => Error::GaveUp { xid },
        Some(codes::DUP_ENTRY) => Error::RolledBackMeanwhile { xid },
        // The savepoint that was set when the branch began no longer exists.
        Some(codes::SP_DOES_NOT_EXIST) => Error::Broken {
            reason: "the database has already rolled it back".to_owned(),
        },
        _ => Error::Database {
            doing: "committing the branch",
            source: error,
        },
    }
}

/// Sends the SQL that commits or prepares a branch, after `before` other statements, to the session
/// `backend`. An error comes with whether the local transaction certainly did not commit.
///
/// An error of the committing statement proves nothing, because KILL QUERY, a timeout or the binary log
/// can fail it after it has taken effect. The exception is a deadlock, by which a Galera node reports
/// that it has rolled back. After an error of an earlier statement, the server reads no further.
pub(super) async fn send_commit(
    connection: &mut MySqlConnection,
    message: String,
    before: usize,
    backend: Option<i64>,
) -> Result<(), (sqlx::Error, bool)> {
    let mut steps = connection.fetch_many(sqlx::raw_sql(sqlx::AssertSqlSafe(message)));
    let mut ended = 0;
    let error = loop {
        // KILL QUERY between two statements makes MariaDB announce a result that it never sends.
        let step = match ended {
            0 => steps.try_next().await,
            _ => timeout(limits::COMMIT_SILENCE, steps.try_next())
                .await
                .map_err(|_| (response_stalled_error(), false))?,
        };
        match step {
            Ok(Some(_)) => ended += 1,
            // The statement that commits or prepares has succeeded.
            Ok(None) | Err(_) if ended > before => return Ok(()),
            Ok(None) => {
                let what = "the response ended before the result of the commit";
                break sqlx::Error::Protocol(what.to_owned());
            }
            Err(error) => break error,
        }
    };
    drop(steps);
    let refused =
        error_number(&error).is_some_and(|number| ended < before || number == codes::LOCK_DEADLOCK);
    let certain = refused && is_same_session(connection, backend).await;
    Err((error, certain))
}

fn response_stalled_error() -> sqlx::Error {
    let limit = limits::COMMIT_SILENCE;
    sqlx::Error::Protocol(format!("the response stopped halfway for {limit:?}"))
}

/// Whether the session that ran the transaction still responds, and so has sent the error itself.
///
/// A proxy that loses its server during a commit reports an error of its own. Or it repeats the message
/// on the next server, where it conflicts with what did commit.
async fn is_same_session(connection: &mut MySqlConnection, backend: Option<i64>) -> bool {
    let query = sqlx::raw_sql("SELECT CAST(CONNECTION_ID() AS SIGNED) LIMIT 1");
    match (backend, query.fetch_one(connection).await) {
        (Some(backend), Ok(row)) => row.try_get::<i64, _>(0).is_ok_and(|id| id == backend),
        _ => false,
    }
}
