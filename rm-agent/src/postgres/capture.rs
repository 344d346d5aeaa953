//! Records a branch's changes inside the database, for statements whose text does not show them.
//!
//! `capture.sql` gives each table triggers that save row images while a setting is on. The first
//! statement that needs them switches it on for the rest of the local transaction. At the commit,
//! the images join the changes that were recorded before.

#[cfg(feature = "schema")]
pub(super) mod install;
pub(super) mod kept;
pub(super) mod notes;
pub(super) mod report;

use std::collections::HashSet;

use sqlx::{AssertSqlSafe, PgConnection, PgPool, Row as _, postgres::PgCopyIn};

use self::report::Report;
use super::{
    AtConnection, Branch,
    plan::{INSTALL_CAPTURE, Plan},
    settings::{NAMES_QUERY, Names, restore_names},
};
use crate::{
    at::access,
    engine::transaction::{ordinary::is_tracking_failure, watch::Watch},
    error::Error,
};

/// The value of `kind` that `accede_capture.take_local` returns when the keys of some written
/// rows are unknown. The content lists the hashes of their tables, if those are known.
pub(super) const BULK: &str = "bulk";

pub(super) const OUTDATED: &str = "the capture is that of an earlier version; run `accede schema capture URL` \
    as the tables' owner";

/// Whether the database has a capture that lacks the newest function.
pub(super) async fn is_outdated(pool: &PgPool) -> Result<bool, sqlx::Error> {
    let lacking = sqlx::raw_sql(
        "SELECT FROM pg_catalog.pg_namespace n WHERE nspname = 'accede_capture' AND NOT EXISTS (
           SELECT FROM pg_catalog.pg_proc WHERE proname = 'drop_notes' AND pronamespace = n.oid)",
    );
    Ok(!lacking.fetch_all(pool).await?.is_empty())
}

/// What `accede schema capture` has set up in a database.
#[derive(Debug, Default)]
pub(super) struct Setup {
    pub(super) installed: bool,
    /// The oids of the kept tables: those whose changes a global rollback does not undo.
    pub(super) kept: HashSet<u32>,
}

impl Setup {
    pub(super) async fn read(connection: &mut PgConnection) -> Result<Self, sqlx::Error> {
        let installed = sqlx::query_scalar(
            "SELECT EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'record'
                            AND pronamespace = pg_catalog.to_regnamespace('accede_capture'))",
        );
        if !installed.fetch_one(&mut *connection).await? {
            return Ok(Self::default());
        }
        // Read both lists of kept tables: a database restored from a schema dump has only the
        // marker triggers, and an older version of the capture has only `accede_capture.kept`.
        let kept = sqlx::query_scalar(
            "SELECT name::oid::int8 FROM accede_capture.kept
             UNION SELECT tgrelid::int8 FROM pg_catalog.pg_trigger
             WHERE tgname = 'accede_capture_kept' AND tgqual IS NOT NULL
               AND tgfoid = 'pg_catalog.suppress_redundant_updates_trigger'::regproc",
        );
        let kept: Vec<i64> = kept.fetch_all(connection).await?;
        Ok(Self {
            installed: true,
            kept: kept.into_iter().flat_map(u32::try_from).collect(),
        })
    }
}

/// The state of the capture triggers in a branch that has switched them on.
#[derive(Debug, Default)]
pub(super) struct Capture {
    /// The SQL that restores the session's role and search path, which a function may have changed.
    restore_names: String,
    /// The transaction is ordinary, so the capture refuses nothing.
    is_ordinary: bool,
    /// The pool records full images.
    needs_whole_rows: bool,
}

impl Capture {
    fn switch_on(&self) -> &'static str {
        if self.is_ordinary {
            "SELECT accede_capture.start('local', NULL, false, true)"
        } else if self.needs_whole_rows {
            "SELECT accede_capture.start('library', NULL, false, false)"
        } else {
            "SELECT accede_capture.start('library', NULL, false, true)"
        }
    }
}

impl AtConnection {
    pub(super) async fn start_capture(&mut self) -> Result<(), sqlx::Error> {
        if self.own_branch().own.capture.is_some() {
            return Ok(());
        }
        let mut capture = Capture {
            is_ordinary: self.is_ordinary(),
            needs_whole_rows: self.pool.full_images(),
            ..Capture::default()
        };
        let start = AssertSqlSafe(format!("{NAMES_QUERY}; {}", capture.switch_on()));
        let rows = sqlx::raw_sql(start).fetch_all(self.pooled.get()).await?;
        let own = &mut self.own_branch().own;
        capture.restore_names = match own.names.restore_sql() {
            "" => restore_names(rows.first().ok_or(sqlx::Error::RowNotFound)?)?,
            restore_sql => restore_sql.to_owned(),
        };
        own.capture = Some(capture);
        Ok(())
    }

    /// Switches the capture on, so that it records the changes of statements that the agent does
    /// not see, such as COPY.
    pub(super) async fn capture_everything(&mut self) -> Result<(), sqlx::Error> {
        let is_on = self.own_branch().own.capture.is_some();
        let is_installed = match self.is_ordinary() {
            _ if is_on => true,
            true => self.pool.planner().has_capture(self.pooled.get()).await?,
            false => Setup::read(self.pooled.get()).await?.installed,
        };
        if !is_installed && !self.is_ordinary() {
            return Err(Error::Statement {
                part:
                    "`impl Acquire`, `raw()` and COPY use sqlx's own connection, whose statements \
                       can be undone only with the capture"
                        .to_owned(),
                advice: format!(
                    "{INSTALL_CAPTURE}, or make the function take `impl PgExecutor` or \
                     `&mut AtConnection`"
                ),
            }
            .into());
        }
        self.note_statement(None, &Plan::Captured(Plan::Read.into()));
        self.take_snapshot().await?;
        let Branch { xid, basis, .. } = self.branch.as_mut().expect("only called for a branch");
        (self.pool.first_reads()).note_source(*xid, basis, access::Names::everything());
        if !is_installed {
            self.own_branch().changes.mark_incomplete();
            return Ok(());
        }
        self.start_capture().await
    }

    /// Starts a `COPY … FROM STDIN`. In a branch, this needs the capture, as [`raw`](Self::raw)
    /// does.
    ///
    /// # Errors
    /// [`Error::Statement`] if the capture is not installed, or the database's error.
    pub async fn copy_in_raw(
        &mut self,
        statement: &str,
    ) -> Result<PgCopyIn<&mut PgConnection>, sqlx::Error> {
        let unmarked = self.only_reads().then(|| self.pool.clone());
        let copy = self.raw().await?.copy_in_raw(statement).await;
        copy.map_err(|error| match unmarked {
            Some(pool) => pool.explain_refused_write(error, statement, false),
            None => error,
        })
    }

    /// Switches the capture on again, because a rollback to an earlier savepoint switches it off.
    pub(super) async fn resume_capture(&mut self) -> Result<(), sqlx::Error> {
        let capture = self.own_branch().own.capture.as_ref();
        let resume =
            sqlx::raw_sql(capture.map_or("", Capture::switch_on)).execute(self.pooled.get());
        resume.await.map(drop)
    }

    /// Adds the captured images to the branch's changes. Fails if the branch made a write that was
    /// not captured.
    pub(super) async fn collect_captured(&mut self, branch: &mut Branch) -> Result<(), Error> {
        let Some(Capture {
            restore_names,
            is_ordinary,
            ..
        }) = &branch.own.capture
        else {
            return Ok(());
        };
        // Run deferred triggers now, so that their writes are captured too.
        let take = match is_ordinary {
            // Branches can also write the tables that lack the capture.
            true => format!(
                "SET CONSTRAINTS ALL IMMEDIATE; SELECT kind, content FROM accede_capture.take_local() \
                 UNION ALL SELECT '{BULK}', '' FROM accede_capture.written() \
                 WHERE kind NOT IN ('captured', 'kept', 'locked', 'outbox', 'own')"
            ),
            false => format!(
                "SET CONSTRAINTS ALL IMMEDIATE; {restore_names}\
                 SELECT kind, content FROM accede_capture.take('library', {}, true)",
                branch.publishes
            ),
        };
        if !branch.is_ordinary() {
            branch.own.names = Names::OfSession;
        }
        let take = sqlx::raw_sql(AssertSqlSafe(take)).fetch_all(self.pooled.get());
        let watch = Watch::new(&self.pool, branch.xid, branch.backend);
        let rows = watch.over(take).await;
        let rows = rows.map_err(Error::database("committing the branch"))?;
        // Skip the row without a `kind`, which comes from restoring the role and search path.
        let kinds = rows.iter().filter_map(|row| {
            let kind = row.try_get("kind").ok()?;
            Some(row.try_get("content").map(|content| (kind, content)))
        });
        let kinds: Result<Vec<_>, _> = kinds.collect();
        let kinds = kinds.map_err(Error::database("reading the captured rows"))?;
        if branch.is_ordinary() {
            return self.note_touched(branch, &kinds).await;
        }
        let report = Report::read(&self.pool, &kinds, branch.publishes).await?;
        let (planner, connection) = (self.pool.planner(), self.pooled.get());
        notes::record(planner, connection, &report, branch).await?;
        for (probe, refusal) in kept::probes(planner, connection, &report, &branch.changes).await? {
            let found = sqlx::raw_sql(AssertSqlSafe(probe))
                .fetch_all(&mut *connection)
                .await;
            if !found
                .map_err(Error::database("checking a foreign key"))?
                .is_empty()
            {
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Adds the keys of the captured rows to those of an ordinary transaction.
    async fn note_touched(
        &mut self,
        branch: &mut Branch,
        rows: &[(&str, &str)],
    ) -> Result<(), Error> {
        // The wait for the tables covers the noted rows too.
        if rows.iter().any(|(kind, _)| *kind == BULK) {
            branch.changes.mark_incomplete();
            return Ok(());
        }
        let touched = async {
            let report = Report::read(&self.pool, rows, false).await?;
            notes::touched(self.pool.planner(), self.pooled.get(), &report).await
        };
        match touched.await {
            Ok(touched) => branch.changes.merge_keys(touched),
            Err(error) if is_tracking_failure(&error) => branch.changes.mark_incomplete(),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
