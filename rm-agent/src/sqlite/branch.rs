//! Begins, runs and ends a branch on SQLite.

use std::{sync::Arc, time::Duration};

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::Executor as _;

use super::{
    AtConnection, Branch, FOREIGN_KEY, NOT_NULL, NOT_UNIQUE, Statement, Step,
    capture::{CONFLICTING, Capture, LOG, NEW_KEY},
    catalog::{Catalog, TableInfo},
    changes, error_number,
    phase_two::NOW,
    plan::{Plan, plan},
    session::{self, Session},
};
use crate::{
    at::savepoint::SavepointCommand,
    clock,
    engine::{
        dialect::{Joined, Written},
        phase_two::finish::BranchKey,
        searches::View,
        transaction::outcome::{NotCommitted, Outcome},
    },
    error::Error,
    registrar::RowLocks,
};

/// The SQLite-specific state of a branch.
#[derive(Debug, Default)]
pub(crate) struct SqliteBranchState(Option<Begun>);

/// The session details and the catalog as of the start of the branch.
#[derive(Debug)]
pub(super) struct Begun {
    pub(super) session: Session,
    pub(super) catalog: Arc<Catalog>,
    /// False once an ordinary transaction knows that no row is undecided.
    pub(super) is_tracked: bool,
}

impl SqliteBranchState {
    pub(super) fn begun(&mut self) -> &mut Begun {
        let begun = self.0.as_mut();
        begun.expect("a branch has begun before it runs a statement")
    }
}

impl AtConnection {
    /// Takes the database's write lock, the only thing in the database that a branch
    /// waits for.
    pub(super) async fn begin_as_branch(&mut self) -> Result<(), sqlx::Error> {
        let branch = self.branch.as_ref().expect("only called for a branch");
        let session = session::begin(&mut self.pooled, &self.pool, branch.lock_wait()).await?;
        let at = clock::now();
        let catalog = self
            .pool
            .catalog(self.pooled.get(), session.version)
            .await?;
        let branch = self.own_branch();
        branch.begun = Some(at);
        branch.basis.view = View::exclusive();
        branch.own = SqliteBranchState(Some(Begun {
            session,
            catalog,
            is_tracked: true,
        }));
        if self.is_ordinary() {
            self.begin_ordinary().await
        } else {
            Ok(())
        }
    }

    /// Updates the capture state after a rollback to a savepoint. The capture log is part of the
    /// transaction, so the database has rolled it back along with the rows.
    pub(super) async fn follow_savepoint(
        &mut self,
        command: &SavepointCommand,
    ) -> Result<(), sqlx::Error> {
        let (Some(branch), SavepointCommand::RollBackTo(_)) = (&mut self.branch, command) else {
            return Ok(());
        };
        let session = &mut branch.own.begun().session;
        // The rollback has dropped the capture triggers that were created after the savepoint.
        session.capture = Capture::read(self.pooled.get()).await?;
        // `total_changes()` still counts the rolled-back changes, so recompute the baseline from
        // the log.
        let logged = match session.capture.log_root {
            Some(_) => format!(
                "(SELECT COUNT(*) + COUNT(*) FILTER (WHERE k NOT IN ({NEW_KEY}, {CONFLICTING})) FROM temp.{LOG})"
            ),
            None => "0".to_owned(),
        };
        let sql = sqlx::AssertSqlSafe(format!("SELECT total_changes() - {logged}"));
        session.total_changes = sqlx::query_scalar(sql).fetch_one(self.pooled.get()).await?;
        Ok(())
    }

    pub(super) async fn plan_statement(
        &mut self,
        statement: &Statement,
    ) -> Result<Arc<Plan>, sqlx::Error> {
        let branch = self.branch.as_mut().expect("only called for a branch");
        let begun = branch.own.begun();
        plan(
            self.pooled.get(),
            &begun.catalog,
            self.pool.allowed(),
            begun.session.capture.log_root,
            statement.sql.as_str(),
        )
        .await
    }

    /// Runs a planned statement to completion.
    pub(super) async fn run_planned(
        &mut self,
        statement: Statement,
        plan: &Plan,
    ) -> Result<Vec<Step>, sqlx::Error> {
        match plan {
            Plan::Read => self.pooled.get().fetch_many(statement).try_collect().await,
            Plan::Write {
                tables,
                replaces,
                target,
            } => {
                let writing = (&tables[..], *replaces);
                self.run_write(&statement, writing, target).await
            }
        }
    }

    /// Runs a statement that changes rows of these tables.
    pub(super) async fn write(
        &mut self,
        statement: Statement,
        tables: &[Arc<TableInfo>],
        replaces: bool,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let branch = self.branch.as_mut().expect("only called for a branch");
        let Begun {
            session, catalog, ..
        } = branch.own.begun();
        for table in tables {
            let connection = self.pooled.get();
            session.capture.watch(connection, catalog, table).await?;
        }
        // The rows that REPLACE deletes fire triggers only if recursive triggers are on. That is
        // safe, because these tables have no application triggers that could then recurse.
        let switch = replaces && !session.recursive_triggers;
        if switch {
            self.pooled.session().poisoned = true;
            sqlx::raw_sql("PRAGMA recursive_triggers = ON")
                .execute(self.pooled.get())
                .await?;
        }
        let result = self.pooled.get().fetch_many(statement).try_collect().await;
        if switch {
            sqlx::raw_sql("PRAGMA recursive_triggers = OFF")
                .execute(self.pooled.get())
                .await?;
            self.pooled.session().poisoned = false;
        }
        result
    }

    /// Returns the row locks and the undo record for the branch's net changes.
    pub(super) async fn written(&mut self, branch: &mut Branch) -> Result<Written, Error> {
        match self.captured(branch).await {
            Err(error) if branch.is_ordinary() && !matches!(error, Error::Database { .. }) => {
                branch.changes.mark_incomplete();
                Written::new(RowLocks::default(), None)
            }
            written => written,
        }
    }

    async fn captured(&mut self, branch: &mut Branch) -> Result<Written, Error> {
        let begun = branch.own.begun();
        if begun.session.capture.log_root.is_none() || !begun.is_tracked {
            return Written::new(RowLocks::default(), None);
        }
        let connection = self.pooled.get();
        let net = changes::net(connection, &begun.catalog, self.pool.allowed()).await?;
        let changed: i64 = sqlx::query_scalar("SELECT total_changes()")
            .fetch_one(connection)
            .await
            .map_err(Error::database("reading the branch's changes"))?;
        if net.misses(changed - begun.session.total_changes) {
            tracing::error!(
                resource = self.pool.resource(),
                "some row changes were not captured; rolling back the branch"
            );
            return Err(Error::Broken {
                reason: "some row changes were not captured, so they could not be undone"
                    .to_owned(),
            });
        }
        let is_undone = branch.xid.is_some() && !net.is_empty();
        Written::new(net.locks, is_undone.then_some(&net.record))
    }

    /// Writes the undo record and commits.
    pub(super) async fn commit_recorded(
        &mut self,
        branch: &Branch,
        joined: Joined,
        outcome: &mut Outcome,
    ) -> Result<(), NotCommitted> {
        let xid = joined.xid;
        if let Err(error) = self.write_undo(branch, joined).await {
            return Err(NotCommitted {
                error: undo_error(xid, error),
                certain: true,
            });
        }
        outcome.sent = true;
        let committed = sqlx::raw_sql("COMMIT").execute(self.pooled.get()).await;
        committed
            .map(drop)
            .map_err(|error| commit_error(xid, error))
    }

    /// Inserts the undo record. Once the branch's deadline has passed on the database's clock, the
    /// record's timestamp is NULL, so the table rejects it.
    async fn write_undo(&mut self, branch: &Branch, joined: Joined) -> Result<(), sqlx::Error> {
        let Some(begun) = &branch.own.0 else {
            return Err(sqlx::Error::RowNotFound);
        };
        let left = branch.left(joined.sent, joined.registered.give_up);
        let began = begun.session.began_ms;
        let key = BranchKey {
            xid: joined.xid,
            branch: joined.registered.branch,
        };
        let insert = format!(
            "INSERT INTO main.undo_log (xid, branch_id, rollback_info, log_status, log_created) \
             SELECT ?, ?, ?, 0, CASE WHEN now >= ? AND now < ? THEN now END \
             FROM (SELECT {NOW} AS now)"
        );
        sqlx::query(sqlx::AssertSqlSafe(insert))
            .bind(key.xid_column())
            .bind(key.branch_column())
            .bind(joined.record)
            .bind(began)
            .bind(until(began, left))
            .execute(self.pooled.get())
            .await
            .map(drop)
    }
}

/// The database's time, in milliseconds, at which `left` has passed since `began_ms`.
pub(super) fn until(began_ms: i64, left: Duration) -> i64 {
    began_ms.saturating_add(i64::try_from(left.as_millis()).unwrap_or(i64::MAX))
}

/// Converts the error of a failed insert into `undo_log` or `accede_fence`.
pub(super) fn undo_error(xid: Xid, error: sqlx::Error) -> Error {
    match error_number(&error) {
        Some(NOT_NULL) => Error::GaveUp { xid },
        Some(number) if NOT_UNIQUE.contains(&number) => Error::RolledBackMeanwhile { xid },
        _ => Error::Database {
            doing: "writing the branch's row",
            source: error,
        },
    }
}

/// Converts the error of a branch's failed COMMIT.
pub(super) fn commit_error(xid: Xid, error: sqlx::Error) -> NotCommitted {
    let certain = error_number(&error) == Some(FOREIGN_KEY);
    let error = if certain {
        Error::Database {
            doing: "committing the branch",
            source: error,
        }
    } else {
        Error::CommitUnknown {
            xid,
            reason: error.to_string(),
        }
    };
    NotCommitted { error, certain }
}
