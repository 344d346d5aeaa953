//! Records a branch's changes inside the database, for statements whose text does not show them.
//!
//! `capture.sql` gives each table triggers that put row images aside while a setting is on. The
//! first statement that needs them switches it on for the rest of the local transaction. At the
//! commit, the images join the changes that were recorded before.

#[cfg(feature = "schema")]
pub(super) mod install;
pub(super) mod notes;

use std::collections::HashSet;

use sqlx::{AssertSqlSafe, PgConnection, Row as _, postgres::PgCopyIn};

use super::{
    AtConnection, Branch,
    plan::{INSTALL_CAPTURE, lacks_capture},
    settings::{ASK_NAMES, Names, restore_names},
};
use crate::{at::names::HOW_TO_PUBLISH, error::Error, store::transaction::watch::Watch};

const SWITCH_ON: &str = "SET LOCAL accede.xid = 'library'";

/// What `accede schema capture` has set up in a database.
#[derive(Debug, Default)]
pub(super) struct Setup {
    pub(super) installed: bool,
    /// The tables whose rows stay after a rollback.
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
        // A schema dump has only the marks, and an older capture only the rows.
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

/// The capture in a branch that has switched it on.
#[derive(Debug, Default)]
pub(super) struct Capture {
    /// Restores the session's role and search path, which a function may have changed.
    restore_names: String,
}

impl AtConnection {
    pub(super) async fn start_capture(&mut self) -> Result<(), sqlx::Error> {
        if self.own_branch().own.capture.is_some() {
            return Ok(());
        }
        let names = self.ask(format!("{SWITCH_ON}; {ASK_NAMES}")).await?;
        let own = &mut self.own_branch().own;
        let restore_names = match &own.names {
            Names::OfSession => restore_names(&names)?,
            Names::Own { back, .. } => back.clone(),
        };
        own.capture = Some(Capture { restore_names });
        Ok(())
    }

    /// Records the changes of statements that the agent does not see.
    pub(super) async fn capture_everything(&mut self) -> Result<(), sqlx::Error> {
        let is_on = self.own_branch().own.capture.is_some();
        if !is_on && !Setup::read(self.held.get()).await?.installed {
            return Err(Error::Statement {
                part: "COPY and other statements on sqlx's own connection can be undone only with \
                       the capture"
                    .to_owned(),
                advice: format!("{INSTALL_CAPTURE}, or run them on `&mut *tx`"),
            }
            .into());
        }
        self.start_capture().await
    }

    /// Starts a `COPY … FROM STDIN`. In a branch, this needs the capture, as [`raw`](Self::raw) does.
    ///
    /// # Errors
    /// [`Error::Statement`] if the capture is not installed, or the database's error.
    pub async fn copy_in_raw(
        &mut self,
        statement: &str,
    ) -> Result<PgCopyIn<&mut PgConnection>, sqlx::Error> {
        self.raw().await?.copy_in_raw(statement).await
    }

    /// A rollback to an earlier savepoint switches it off.
    pub(super) async fn resume_capture(&mut self) -> Result<(), sqlx::Error> {
        let resume = sqlx::raw_sql(SWITCH_ON).execute(self.held.get());
        resume.await.map(drop)
    }

    /// Adds the captured images to the branch's changes. Fails if anything else was written.
    pub(super) async fn collect_captured(&mut self, branch: &mut Branch) -> Result<(), Error> {
        let Some(Capture { restore_names }) = &branch.own.capture else {
            return Ok(());
        };
        // Deferred triggers may write too.
        let take = format!(
            "SET CONSTRAINTS ALL IMMEDIATE; {restore_names}\
             SELECT kind, content FROM accede_capture.take('library', {})",
            branch.publishes
        );
        branch.own.names = Names::OfSession;
        let take = sqlx::raw_sql(AssertSqlSafe(take)).fetch_all(self.held.get());
        let watch = Watch::new(&self.pool, branch.xid, branch.backend);
        let rows = watch.over(take).await;
        let rows = rows.map_err(Error::database("committing the branch"))?;
        // Restoring the names returns a row too.
        let taken = rows.iter().filter_map(|row| {
            let kind = row.try_get("kind").ok()?;
            let content = row.try_get("content");
            let content = content.map_err(Error::database("reading the captured rows"));
            Some(content.and_then(|content| images(kind, content)))
        });
        let chunks = taken.collect::<Result<Vec<&str>, Error>>()?;
        notes::record(self.pool.planner(), self.held.get(), &chunks, branch).await
    }
}

/// The images in a row of `accede_capture.take`, or the problem that it reports.
pub(super) fn images<'a>(kind: &str, content: &'a str) -> Result<&'a str, Error> {
    let refuse = |part: &str, advice: &str| {
        Err(Error::Table {
            table: content.to_owned(),
            part: part.to_owned(),
            advice: advice.to_owned(),
        })
    };
    match kind {
        "images" => Ok(content),
        "uncaptured" => Err(lacks_capture(content.to_owned())),
        "uncapturable" => refuse(
            "it is a foreign table or a system catalog, whose changes cannot be undone",
            "write to it outside the global transaction",
        ),
        "encoding" => refuse(
            "its rows were captured in a client encoding other than UTF8",
            "connect with client_encoding=UTF8",
        ),
        "outbox" => refuse("it is one of Accede's own tables", HOW_TO_PUBLISH),
        "altered" => refuse(
            "it was created, altered, truncated, dropped or locked exclusively, which cannot be \
             undone",
            "do that outside the global transaction, or use XA mode",
        ),
        _ => Err(Error::Statement {
            part: "the setting accede.xid was reset inside the branch, so its changes were not \
                   recorded"
                .to_owned(),
            advice: "remove RESET ALL and SET LOCAL accede.xid from the local transaction and its \
                     functions, or use XA mode"
                .to_owned(),
        }),
    }
}
