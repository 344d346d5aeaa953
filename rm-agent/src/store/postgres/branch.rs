//! Ends a branch on PostgreSQL.

use std::time::Duration;

use accede_proto::Xid;

use super::{
    AtConnection, Branch, capture::Capture, codes, connection::Session, plan::Planner,
    settings::Names, xa,
};
use crate::{
    error::{Error, sql_state},
    store::{
        dialect::{Joined, Written},
        tables::own_tables::hex,
        transaction::{
            outcome::{NotCommitted, Outcome},
            watch::Watch,
        },
    },
};

/// The time of a row without which the local transaction cannot commit. It is NULL, which the table
/// refuses, once what is left has passed on the database's clock, counted from its BEGIN. A commit
/// that would be lost by a crash of the database must not be reported as done: it is made durable
/// whatever the session's setting.
macro_rules! in_time {
    ($left:literal) => {
        concat!(
            "CASE WHEN clock_timestamp() - transaction_timestamp() < ",
            $left,
            " AND (current_setting('synchronous_commit') <> 'off' \
             OR set_config('synchronous_commit', 'on', true) = 'on') \
             THEN clock_timestamp() END"
        )
    };
}

/// Writes an undo record. Prepared once in a session, for its analysis costs the database as much
/// as the change that it is for.
const PREPARE: &str = concat!(
    "PREPARE accede_undo(bigint, integer, bytea, interval) AS \
     INSERT INTO undo_log (xid, branch_id, rollback_info, log_status, log_created) \
     VALUES ($1, $2, $3, 0, ",
    in_time!("$4"),
    "); "
);

/// The same for a session in which nothing is prepared.
pub(super) fn insert_undo_record(table: &str) -> String {
    format!(
        concat!(
            "INSERT INTO {} (xid, branch_id, rollback_info, log_status, log_created) \
             VALUES ($1, $2, $3, 0, ",
            in_time!("$4::interval"),
            ")"
        ),
        table
    )
}

/// Asks whether the session has it.
pub(super) const IS_PREPARED: &str =
    "EXISTS (SELECT FROM pg_prepared_statements WHERE name = 'accede_undo')";

/// The name of the statement that writes the fences of XA.
pub(super) const FENCE_STATEMENT: &str = "accede_xa_fence";

/// Prepares it, once in a session, for the same reason.
pub(super) fn prepare_fence(table: &str, status: i16) -> String {
    format!(
        concat!(
            "PREPARE {}(bigint, integer, text, interval) AS \
             INSERT INTO {} (xid, branch_id, status, resource, created) \
             VALUES ($1, $2, {}, $3, ",
            in_time!("$4"),
            "); "
        ),
        FENCE_STATEMENT, table, status
    )
}

/// What a branch keeps for PostgreSQL.
#[derive(Debug, Default)]
pub(in crate::store) struct PgBranchState {
    pub(super) names: Names,
    /// A statement of XA may have taken the session's prepared statements away.
    pub(super) unsure: bool,
    /// Set once the capture is on. From then on it records all changes.
    pub(super) capture: Option<Capture>,
    /// An allowed trigger may have written rows that were not recorded.
    pub(super) hides_writes: bool,
}

impl Branch {
    /// What it has done, if that can be undone.
    pub(super) async fn written(&mut self, planner: &Planner) -> Result<Written, Error> {
        let locks = self.changes.locks();
        if self.xid.is_none() || self.changes.is_empty() {
            return Written::new(locks, None);
        }
        let tables = self.changes.tables();
        let mut record = self.changes.take_record();
        Box::pin(planner.check_restorable(&record, &tables)).await?;
        record.without_triggers = planner.needs_triggers_off(&record, self).await?;
        Written::new(locks, Some(&record))
    }

    /// The undo record and COMMIT as one message; before it the record's statement, if the
    /// session does not have it yet.
    fn commit_message(&self, joined: &Joined, session: Session) -> String {
        let Joined {
            xid,
            registered,
            sent,
            record,
        } = joined;
        let left = self.left(*sent, registered.give_up);
        let prepare = if session.undo_prepared { "" } else { PREPARE };
        format!(
            "{}{prepare}EXECUTE accede_undo({}, {}, '\\x{}', '{} ms'); COMMIT",
            self.own.names.back(),
            xid.as_u64(),
            registered.branch,
            hex(record),
            left.as_millis()
        )
    }
}

impl AtConnection {
    /// Writes the undo record and commits.
    pub(super) async fn commit_recorded(
        &mut self,
        branch: &Branch,
        joined: Joined,
        outcome: &mut Outcome,
    ) -> Result<(), NotCommitted> {
        // What a failed message leaves in the session is asked for the next time.
        let session = std::mem::take(self.held.session());
        let message = branch.commit_message(&joined, session);
        outcome.sent = true;
        let commit = sqlx::raw_sql(sqlx::AssertSqlSafe(message)).execute(self.held.get());
        let committed = Watch::new(&self.pool, Some(joined.xid), branch.backend)
            .over(commit)
            .await;
        self.pool.learn_from(&committed);
        committed.map_err(|error| not_committed(joined.xid, error))?;
        if self.pool.sessions_stay() {
            *self.held.session() = Session {
                undo_prepared: true,
                ..session
            };
        }
        Ok(())
    }

    /// The database prepares the branch. Others cannot build on its rows meanwhile, but it may have
    /// built on theirs: hence the row locks.
    pub(super) async fn prepare_beside_at(
        &mut self,
        xid: Xid,
        branch: &Branch,
    ) -> Result<(), sqlx::Error> {
        let row_locks = branch.changes.locks();
        if row_locks.is_empty() && !xa::has_written(&mut self.held).await? {
            sqlx::raw_sql("COMMIT").execute(self.held.get()).await?;
            self.held.clean();
            return Ok(());
        }
        let back = branch.own.names.back().to_owned();
        if !back.is_empty() {
            let back = sqlx::raw_sql(sqlx::AssertSqlSafe(back));
            back.execute(self.held.get()).await?;
        }
        xa::prepare(&self.pool, &mut self.held, xid, branch, row_locks).await?;
        Ok(())
    }
}

/// The time of a row whose transaction must commit so long after its BEGIN at the latest.
pub(super) fn in_time(left: Duration) -> String {
    format!(in_time!("'{} ms'"), left.as_millis())
}

/// What a failed message that ends in COMMIT means.
pub(super) fn not_committed(xid: Xid, error: sqlx::Error) -> NotCommitted {
    let certain = rolled_back_for_sure(&error);
    NotCommitted {
        error: commit_error(xid, error, certain),
        certain,
    }
}

/// What a failed commit message of a branch means. `certain`: it did not commit.
pub(super) fn commit_error(xid: Xid, error: sqlx::Error, certain: bool) -> Error {
    if !certain {
        return Error::CommitUnknown {
            xid,
            reason: error.to_string(),
        };
    }
    let ours = error
        .as_database_error()
        .is_some_and(|database| matches!(database.table(), Some("undo_log" | "accede_fence")));
    match sql_state(&error).as_deref() {
        Some(codes::NOT_NULL_VIOLATION) if ours => Error::GaveUp { xid },
        Some(codes::UNIQUE_VIOLATION) if ours => Error::RolledBackMeanwhile { xid },
        _ => Error::Database {
            doing: "committing the branch",
            source: error,
        },
    }
}

/// Whether this answer to the message that ends in COMMIT excludes a commit. An ERROR of the
/// database does. What ends the connection does not, nor does what is said about a connection
/// (class 08): a pooler that has lost the database in the middle may call that an ERROR, too.
pub(super) fn rolled_back_for_sure(error: &sqlx::Error) -> bool {
    let Some(database) = error.as_database_error() else {
        return false;
    };
    // The proxy's errors have no severity here; it reports a fatal one as a lost connection.
    let postgres = database.try_downcast_ref::<sqlx::postgres::PgDatabaseError>();
    postgres.is_none_or(|error| error.severity() == sqlx::postgres::PgSeverity::Error)
        && database
            .code()
            .is_some_and(|code| !(code.starts_with("57P") || code.starts_with("08")))
}
