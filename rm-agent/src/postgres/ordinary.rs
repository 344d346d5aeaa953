//! Finds out what [ordinary work](crate::engine::transaction::ordinary) must wait for on PostgreSQL.
//!
//! A transaction holds its rows' locks in the database, so every branch that has written one has
//! already committed its undo record. Only if there is such a record is the coordinator asked.

use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, postgres::PgRow};

use super::{
    AtConnection, AtPool, Branch, Statement, Step, codes,
    connection::Session,
    settings::Names,
    undecided::{self, Concern, Unknown},
};
use crate::{
    at::{
        access::{Migration, Reach, Syntax},
        postgres::{skim::has_word, timeouts::is_local_setting},
    },
    engine::{
        phase_two::finish::UNDOABLE,
        pool::connection::Poolable as _,
        transaction::keywords::{
            begins_with, is_one_of, mentions, without_leading_comments, words,
        },
    },
    error::{Error, sql_state},
    limits,
    registrar::RowLocks,
};

/// Whether the session may have emptied `undo_log`.
const HAS_LOCKED_UNDO_LOG: &str = "EXISTS (SELECT FROM pg_catalog.pg_locks
    WHERE pid = pg_catalog.pg_backend_pid() AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
      AND relation IN (SELECT oid FROM pg_catalog.pg_class WHERE relname = 'undo_log'))";

/// Whether a statement may change which tables later names resolve to.
pub(super) fn changes_names(sql: &str) -> bool {
    const NAMES: [&str; 4] = ["authorization", "role", "schema", "search_path"];
    if begins_with(sql, &["SET", "RESET"]) {
        let mut words = words(without_leading_comments(sql)).skip(1);
        let name = words.find(|word| !is_one_of(word, &["LOCAL", "SESSION"]));
        return name.is_some_and(|name| is_one_of(name, &NAMES));
    }
    let is_set = |name: &str| sql.contains(&format!("'{name}'"));
    mentions(sql, &["set_config"]) && NAMES.into_iter().any(is_set)
}

/// Lists the undecided transactions whose undo waits for a lock of this session. An undo locks its
/// record first.
fn blocked_undos(backend: i32) -> String {
    format!(
        "SELECT u.xid AS blocked FROM pg_catalog.pg_locks l JOIN undo_log u ON u.xmax = l.transactionid \
         WHERE l.granted AND u.log_status = 0 AND {backend} = ANY (pg_catalog.pg_blocking_pids(l.pid))"
    )
}

impl AtPool {
    /// Runs queries on the undo records, on one of the agent's own connections.
    pub(super) async fn read_undo_log(&self, sql: String) -> Result<Vec<PgRow>, Error> {
        let mut attempts = self.phase_two().size();
        loop {
            let read = sqlx::raw_sql(AssertSqlSafe(sql.clone())).fetch_all(self.phase_two());
            match read.await {
                Err(error) if attempts > 0 && Postgres::is_lost(&error) => attempts -= 1,
                // A test or a migration tool has emptied the database.
                Err(error) if sql_state(&error).as_deref() == Some(codes::UNDEFINED_TABLE) => {
                    return Ok(Vec::new());
                }
                rows => return rows.map_err(Error::database(undecided::LOOKING)),
            }
        }
    }

    /// Counts the open undo records, as far as that matters for a [crowd](crate::engine::pool::crowd).
    pub(super) async fn count_open_records(self) {
        let query = format!(
            "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; \
             SELECT FROM undo_log WHERE log_status = {UNDOABLE} LIMIT {}",
            limits::SHORTCUT_CROWD + 1
        );
        if let Ok(records) = self.read_undo_log(query).await {
            self.crowd().note_count(records.len());
        }
    }

    /// The transactions whose open undo records meet `condition`.
    async fn writers(&self, condition: String) -> Result<Vec<i64>, Error> {
        let query = undecided::query(&condition, false);
        Ok(undecided::xids(&self.read_undo_log(query).await?))
    }

    /// Those of the [`writers`](Self::writers) that may still roll back. Fails if one of their undos is
    /// blocked by the session `backend`, which would then wait in vain.
    pub(super) async fn awaited(
        &self,
        condition: String,
        backend: Option<i32>,
    ) -> Result<Vec<i64>, Error> {
        let writers = self.writers(condition).await?;
        let xids = self.undecided_among(writers, None).await;
        if let Some(backend) = backend.filter(|_| !xids.is_empty()) {
            let blocked = self.read_undo_log(blocked_undos(backend)).await?;
            let mut blocked = blocked.iter().filter_map(|row| row.try_get(0).ok());
            if let Some(xid) = blocked.find(|xid| xids.contains(xid)) {
                return Err(undecided::rolling_back(xid));
            }
        }
        Ok(Vec::from_iter(xids))
    }

    pub(super) async fn may_be_undecided(
        &self,
        branch: &Branch,
        locks: &RowLocks,
    ) -> Result<bool, Error> {
        let orphans = branch.changes.orphans();
        let condition = Concern { locks, orphans }.condition();
        Ok(!self.writers(condition).await?.is_empty())
    }

    /// Waits for the undecided writers of the tables in which the session has written or locked rows.
    /// The checks of foreign keys lock their tables too.
    pub(super) async fn wait_for_locked_tables(
        &self,
        connection: &mut PgConnection,
        branch: &Branch,
    ) -> Result<(), Error> {
        let query = format!(
            "SELECT pg_catalog.pg_backend_pid(), {HAS_LOCKED_UNDO_LOG}; {}",
            undecided::SEARCHED_TABLES
        );
        let failed = || Error::database(undecided::LOOKING);
        let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(connection);
        let rows = rows.await.map_err(failed())?;
        let backend = rows.first().and_then(|row| row.try_get(0).ok());
        let locked = undecided::texts(rows.get(1..).unwrap_or_default()).map_err(failed())?;
        if let Some((migrating, backend)) = branch.own.migrating.as_ref().zip(backend)
            && migrating.needs_check()
        {
            self.confirm_migration(branch, migrating, backend).await?;
        }
        // A fixture that truncates all tables keeps other sessions from reading the undo records.
        if locked.is_empty() || rows.first().and_then(|row| row.try_get(1).ok()) == Some(true) {
            return Ok(());
        }
        let tables = Vec::from_iter(undecided::tables_of("", &locked));
        let run = |condition| self.awaited(condition, backend);
        undecided::wait(branch, Unknown::Searched(&tables), run).await
    }

    pub(super) async fn wait_for_all(&self, branch: &Branch) -> Result<(), Error> {
        let run = |condition| self.awaited(condition, None);
        undecided::wait(branch, Unknown::Written(None), run).await
    }

    /// Whether an ordinary transaction can tell on its own connection that no undo record has one of
    /// its rows. That is the usual case, and needs no second connection.
    pub(super) async fn is_unconcerned(
        &self,
        connection: &mut PgConnection,
        branch: &Branch,
        locks: &RowLocks,
    ) -> Result<bool, Error> {
        let orphans = branch.changes.orphans();
        let sees_records = branch.is_ordinary()
            && matches!(branch.own.names, Names::OfSession)
            && !self.is_crowded();
        let keys =
            sees_records.then(|| Concern { locks, orphans }.search_keys(limits::MAX_NAMED_ROWS));
        let Some(keys) = keys.flatten() else {
            return Ok(false);
        };
        let failed = || Error::database(undecided::LOOKING);
        // Above READ COMMITTED, the function always says yes.
        let query = format!(
            "SAVEPOINT accede; SELECT {}(pg_catalog.pg_current_snapshot(), '{keys}'); RELEASE accede",
            undecided::SEARCH
        );
        let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(&mut *connection);
        match rows.await {
            Ok(rows) => Ok(rows.first().and_then(|row| row.try_get(0).ok()) == Some(false)),
            // The session has another search path or role, or the function is gone.
            Err(error) if sql_state(&error).is_some_and(|state| state.starts_with("42")) => {
                let recover = sqlx::raw_sql("ROLLBACK TO accede; RELEASE accede");
                recover.execute(connection).await.map_err(failed())?;
                Ok(false)
            }
            Err(error) => Err(failed()(error)),
        }
    }
}

impl AtConnection {
    /// Precedes a command, which may remove the statements that the agent has prepared.
    pub(super) fn before_command(&mut self, statement: &Statement) {
        let sql = statement.sql.as_str();
        if mentions(sql, &["DEALLOCATE", "DISCARD"]) {
            *self.pooled.session() = Session::default();
        }
        if is_local_setting(sql).is_some() {
            self.own_branch().turns.timeouts.note(sql);
        }
        self.note_settings(statement);
        self.note_table_lock(sql);
    }

    pub(super) fn note_table_lock(&mut self, sql: &str) {
        let is_strongest = || !mentions(sql, &["MODE"]) || mentions(sql, &["ACCESS"]);
        self.own_branch().own.excludes_readers |= begins_with(sql, &["LOCK"]) && is_strongest();
    }

    /// Precedes an ordinary statement that has no plan, or whose plan only reads.
    pub(super) fn note_settings(&mut self, statement: &Statement) {
        let sql = statement.sql.as_str();
        if !changes_names(sql) {
            return;
        }
        if !mentions(sql, &["LOCAL"]) {
            self.pool.note_session_names();
        }
        self.own_branch().own.names.forget();
    }

    /// Prepares for a statement without a plan. A locking read runs here, because its rows must be
    /// decided before the application sees them.
    pub(super) async fn run_unplanned(
        &mut self,
        statement: &Statement,
    ) -> Result<Option<Vec<Step>>, sqlx::Error> {
        let sql = statement.sql.as_str();
        self.note_settings(statement);
        if let Some(migration) = Migration::of(sql, Syntax::Postgres) {
            self.note_migration(&migration).await?;
        }
        let locks = has_word(sql, &["for"]) && has_word(sql, &["update", "share"]);
        self.capture_everything().await?;
        let branch = self.own_branch();
        branch.own.excludes_readers |= mentions(sql, &["TRUNCATE"]);
        if !locks {
            return Ok(None);
        }
        branch.changes.mark_incomplete();
        let run = statement.clone().unlimited();
        let steps = run.run(self.pooled.get(), true, |_| Ok(())).await?;
        self.wait_for_locked_tables().await?;
        Ok(Some(steps))
    }

    /// Precedes a migration in an ordinary transaction.
    pub(super) async fn note_migration(&mut self, migration: &Migration) -> Result<(), Error> {
        let branch = self.branch.as_mut().expect("only called for a branch");
        let earlier = branch.own.migrating.take();
        let mut backend = None;
        // The query could take the snapshot from which a copy then reads.
        if earlier.is_none() && migration.reach != Reach::Copies {
            let row =
                sqlx::raw_sql("SELECT pg_catalog.pg_backend_pid()").fetch_one(self.pooled.get());
            backend = row
                .await
                .map_err(Error::database(undecided::LOOKING))?
                .try_get(0)
                .ok();
        }
        let migrating = self
            .pool
            .before_migration(branch, migration, earlier, backend);
        let migrating = Box::pin(migrating).await?;
        if migrating.needs_check() {
            branch.changes.mark_incomplete();
        }
        branch.own.migrating = Some(migrating);
        Ok(())
    }

    /// Follows a statement whose rows the agent could not tell, because their table has changed or is locked.
    pub(super) async fn wait_for_changed_table(&mut self) -> Result<(), Error> {
        if !self.own_branch().own.excludes_readers {
            self.pool.planner().forget();
        }
        self.wait_for_locked_tables().await
    }

    async fn wait_for_locked_tables(&mut self) -> Result<(), Error> {
        let branch = self.branch.as_ref().expect("only called for a branch");
        let waited = self.pool.wait_for_locked_tables(self.pooled.get(), branch);
        Box::pin(waited).await
    }
}
