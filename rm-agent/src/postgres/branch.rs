//! Ends a branch on PostgreSQL.

use std::time::Duration;

use accede_proto::Xid;

use super::{
    AtConnection, Branch,
    capture::Capture,
    commit::{self, ID},
    connection::Session,
    migration::Migrating,
    plan::Planner,
    settings::Names,
    undone, xa,
};
use crate::{
    engine::{
        dialect::{Joined, Written},
        reads::Check,
        transaction::{
            outcome::{NotCommitted, Outcome},
            watch::Watch,
        },
    },
    error::Error,
    registrar::RowLocks,
};

/// The SQL expression for the timestamp of a row that the local transaction needs in order to
/// commit. It enforces the deadline: once `$left` has passed since BEGIN on the database's clock,
/// the expression is NULL, which the table rejects. It also turns `synchronous_commit` on if that
/// is off, because a commit that a database crash could lose must not be reported as done. And it
/// lets warnings through, because only a warning tells of a commit that the standby lacks.
macro_rules! in_time {
    ($left:literal) => {
        concat!(
            "CASE WHEN clock_timestamp() - transaction_timestamp() < ",
            $left,
            " AND (current_setting('synchronous_commit') <> 'off' \
             OR set_config('synchronous_commit', 'on', true) = 'on') \
             AND (current_setting('client_min_messages') <> 'error' \
             OR set_config('client_min_messages', 'warning', true) = 'warning') \
             THEN clock_timestamp() END"
        )
    };
}

/// Writes an undo record and its keys, and returns the transaction's [`ID`]. The fourth parameter
/// is how long the transaction may take.
pub(super) fn insert_undo_record(table: &str) -> String {
    format!(
        concat!(
            "INSERT INTO {} (xid, branch_id, rollback_info, log_status, log_created, row_keys) \
             VALUES ($1, $2, $3, 0, ",
            in_time!("$4::interval"),
            ", $5) RETURNING {}"
        ),
        table, ID
    )
}

/// An SQL condition that tests whether the session has prepared [`insert_undo_record`]. Parsing
/// that statement costs the database as much as the branch's own change.
pub(super) const IS_PREPARED: &str =
    "EXISTS (SELECT FROM pg_prepared_statements WHERE name = 'accede_undo_record')";

/// The name of the prepared statement that inserts an XA branch's fence row.
pub const FENCE_STATEMENT: &str = "accede_xa_fence";

/// The SQL that prepares the INSERT of an XA branch's fence row. It runs once per session, to save
/// parsing the INSERT for each branch.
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

/// The PostgreSQL-specific state of a branch.
#[derive(Debug, Default)]
pub(crate) struct PgBranchState {
    pub(super) names: Names,
    /// An XA statement may have deallocated the session's prepared statements.
    pub(super) may_have_deallocated: bool,
    /// Set once the branch has switched on the capture triggers, which record all its later
    /// changes.
    pub(super) capture: Option<Capture>,
    /// A trigger that the application has allowed may have written rows that are missing from the
    /// undo record.
    pub(super) hides_writes: bool,
    /// The transaction may have locked a table so that no other session can read it.
    pub(super) excludes_readers: bool,
    /// Set once an ordinary transaction has run a migration.
    pub(super) migrating: Option<Migrating>,
    /// The branch runs above READ COMMITTED, so its connection cannot see an undo that commits
    /// after the branch's snapshot.
    pub(super) keeps_snapshot: bool,
    /// The value for `undo_log.row_keys`. Empty if the branch has only published messages.
    pub(super) row_keys: Vec<i64>,
    /// The check that none of the branch's rows was undone after it was read. It runs first in the
    /// message that commits the branch.
    pub(super) check: Option<Check>,
}

impl Branch {
    /// Returns the branch's row locks and undo record. Fails if its changes cannot be undone.
    pub(super) async fn written(&mut self, planner: &Planner) -> Result<Written, Error> {
        let locks = RowLocks::from(&self.changes);
        if self.xid.is_none() || self.changes.is_empty() {
            return Written::new(locks, None);
        }
        self.turns.note_changes(&self.changes);
        let tables = self.changes.tables();
        self.own.row_keys = undone::row_keys(self, &locks);
        let mut record = self.changes.take_record();
        Box::pin(planner.check_restorable(&record, &tables)).await?;
        record.without_triggers = planner.needs_triggers_off(&record, self).await?;
        Written::new(locks, Some(&record))
    }

    /// The SQL that checks that none of the branch's rows was undone meanwhile, inserts the undo
    /// record and commits, all in one round trip. `is_repeated` means that this check has failed
    /// for a harmless undo.
    fn commit_message(&self, joined: &Joined, session: Session, is_repeated: bool) -> String {
        let left = self.left(joined.sent, joined.registered.give_up);
        let (restore_sql, xid, number) = (
            self.own.names.restore_sql(),
            joined.xid,
            joined.registered.branch,
        );
        let record = format!(
            "{}, {number}, '\\x{}'",
            xid.as_u64(),
            hex::encode(&joined.record)
        );
        let keys = undone::array(self.own.row_keys.iter().copied());
        let (start, check) = match &self.own.check {
            Some(_) if is_repeated => ("ROLLBACK TO accede; RELEASE accede; ", None),
            check => (restore_sql, check.as_ref().map(undone::statement)),
        };
        let check = check.map(|check| format!("SAVEPOINT accede; {check}; RELEASE accede; "));
        let prepare = (!session.undo_prepared).then(|| {
            format!(
                "PREPARE accede_undo_record AS {}; ",
                insert_undo_record("undo_log")
            )
        });
        format!(
            "{start}{}{}EXECUTE accede_undo_record({record}, '{} ms', '{keys}'); COMMIT",
            check.unwrap_or_default(),
            prepare.unwrap_or_default(),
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
        // A failed commit message leaves the session's state unknown. Clear the cached state, so
        // that the next transaction queries it again.
        let session = std::mem::take(self.pooled.session());
        outcome.sent = true;
        let (pool, connection) = (&self.pool, self.pooled.get());
        let message = |is_repeated| branch.commit_message(&joined, session, is_repeated);
        let commit = async {
            let committed = commit::send(connection, joined.xid, message(false)).await;
            if let Err(failed) = &committed
                && let Error::Database { source, .. } = &failed.error
                && branch.is_cleared(pool, source).await
            {
                return commit::send(connection, joined.xid, message(true)).await;
            }
            committed
        };
        let committed = Watch::new(&self.pool, Some(joined.xid), branch.backend)
            .over(commit)
            .await;
        self.pool.learn_from(&committed);
        committed.map_err(|failed| NotCommitted {
            error: undone::explain(failed.error, &branch.basis),
            ..failed
        })?;
        if self.pool.sessions_stay() {
            *self.pooled.session() = Session {
                undo_prepared: true,
                ..session
            };
        }
        Ok(())
    }

    /// Prepares an XA branch in a database that AT branches also write. The database's locks
    /// protect the XA branch's own changes, but it may have changed rows that an AT branch can
    /// still undo, so it takes the coordinator's row locks too.
    pub(super) async fn prepare_beside_at(
        &mut self,
        xid: Xid,
        branch: &Branch,
    ) -> Result<(), sqlx::Error> {
        let row_locks = RowLocks::from(&branch.changes);
        if row_locks.is_empty() && !xa::has_written(&mut self.pooled).await? {
            sqlx::raw_sql("COMMIT").execute(self.pooled.get()).await?;
            self.pooled.clean();
            return Ok(());
        }
        let restore_sql = branch.own.names.restore_sql().to_owned();
        if !restore_sql.is_empty() {
            let restore_sql = sqlx::raw_sql(sqlx::AssertSqlSafe(restore_sql));
            restore_sql.execute(self.pooled.get()).await?;
        }
        xa::prepare(&self.pool, &mut self.pooled, xid, branch, row_locks).await?;
        Ok(())
    }
}

/// The SQL timestamp of a row whose transaction must commit within `left` after its BEGIN.
pub(super) fn in_time(left: Duration) -> String {
    format!(in_time!("'{} ms'"), left.as_millis())
}
