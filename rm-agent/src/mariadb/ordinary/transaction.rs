//! Runs the library's [ordinary work](crate::engine::transaction::ordinary) on MariaDB and MySQL.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use sqlx::Executor as _;

use super::{footprint::Outline, rows::Rows, statement::Ordinary};
use crate::{
    engine::{
        dialect::{Dialect as _, Failed},
        transaction::{
            keywords::{begins_with, mentions},
            ordinary::{holds_tracking_failure, text::Verb},
        },
    },
    error::Error,
    mariadb::{
        AtConnection, AtPool, Branch, Statement, Step,
        failure::{is_from_old_definition, is_statement_level_error},
        plan::Plan,
        proxied::Work,
        session::{self, BEGIN_SAVEPOINT},
    },
    registrar::RowLocks,
};

/// The savepoint to which a write returns if the agent could not find its rows.
const SAVEPOINT: &str = "accede_statement";

pub(super) fn work(sql: &str) -> Work<'_> {
    Work {
        xid: None,
        sql,
        parameters: None,
        is_in_transaction: true,
        autocommits: false,
    }
}

impl AtPool {
    pub(super) async fn outline(
        &self,
        sql: &str,
        is_readable: bool,
    ) -> Result<Outline, sqlx::Error> {
        let outline = self.undos().read(|connection| {
            let (planner, sql) = (Arc::clone(self.planner()), sql.to_owned());
            Box::pin(async move { Ok(planner.outline(&sql, is_readable, connection).await?) })
        });
        let mut outline = outline.await?;
        outline.rest.is_unbounded |= outline.rest.has_hidden_code;
        Ok(outline)
    }

    /// Turns the refusal of a statement that writes and locks no rows into the plan of a read.
    pub(in crate::mariadb) async fn or_read(
        &self,
        sql: &str,
        plan: Result<Arc<Plan>, sqlx::Error>,
    ) -> Result<Arc<Plan>, sqlx::Error> {
        if plan.as_ref().is_err_and(holds_tracking_failure) && !mentions(sql, &["SHARE"]) {
            let outline = self.outline(sql, true).await?;
            if outline.footprint(&Rows::default()).is_empty() {
                return Ok(Arc::new(Plan::Read));
            }
        }
        plan
    }

    pub(in crate::mariadb) async fn may_be_undecided(
        &self,
        branch: &Branch,
        locks: &RowLocks,
    ) -> Result<bool, sqlx::Error> {
        let (listing, keys) = (self.list_open_records().await?, locks.record_keys());
        let mut records = listing.values();
        Ok(records.any(|record| branch.changes.orphans() || record.may_hold(&keys)))
    }

    pub(in crate::mariadb) async fn wait_for_all(&self) -> Result<(), sqlx::Error> {
        let mut outline = Outline::default();
        outline.rest.is_unbounded = true;
        let mut anything = Ordinary::with_outline(work(""), outline);
        anything.wait_with_locks(self).await
    }

    /// Waits for the undecided writers of the tables that a text mentions.
    pub(in crate::mariadb) async fn wait_for_mentioned(
        &self,
        sql: &str,
    ) -> Result<(), sqlx::Error> {
        let outline = self.outline(sql, false).await?;
        let mut ordinary = Ordinary::with_outline(work(sql), outline);
        ordinary.wait_with_locks(self).await
    }
}

impl AtConnection {
    /// Runs a planned statement so that it has changed nothing if only its plan fails.
    pub(in crate::mariadb) async fn run_revocably(
        &mut self,
        statement: Statement,
        plan: &Plan,
    ) -> Result<Vec<Step>, Failed> {
        let savepoint = self.savepoint_for(plan).await?;
        let failed = match self.run_planned(statement, plan).await {
            Err(failed) => failed,
            done => return done,
        };
        let error = &failed.error;
        // A plan may split a statement, as it does REPLACE, and fail after the first part.
        let is_halfway = !failed.alone && is_statement_level_error(error);
        let is_of_plan = holds_tracking_failure(error) || is_from_old_definition(error);
        let has_timed_out = sqlx::MySql::continues_after(error);
        if !(is_halfway || is_of_plan || has_timed_out) {
            return Err(failed);
        }
        if let Some(name) = savepoint {
            let undone = session::send(self.pooled.get(), format!("ROLLBACK TO {name}")).await;
            // With `innodb_rollback_on_timeout`, the savepoint is gone, and so is the statement's work.
            if !has_timed_out {
                undone?;
            }
        }
        if has_timed_out {
            return Err(failed);
        }
        sqlx::MySql::learn(&self.pool, error);
        let (part, advice) = (error.to_string(), String::new());
        Err(Failed {
            error: Error::Statement { part, advice }.into(),
            alone: true,
        })
    }

    /// A savepoint costs a round trip, so a read gets none, and the first write uses the one of BEGIN.
    async fn savepoint_for(&mut self, plan: &Plan) -> Result<Option<&'static str>, sqlx::Error> {
        if matches!(plan, Plan::Read | Plan::Locking(_)) {
            return Ok(None);
        }
        let is_first = !std::mem::replace(&mut self.own_branch().own.has_work, true);
        if is_first && self.savepoints.is_empty() {
            return Ok(Some(BEGIN_SAVEPOINT));
        }
        session::send(self.pooled.get(), format!("SAVEPOINT {SAVEPOINT}")).await?;
        Ok(Some(SAVEPOINT))
    }

    /// Runs a statement between two waits for the rows that it may touch. Returns `None` if it touches none.
    pub(in crate::mariadb) async fn run_unplanned(
        &mut self,
        statement: &Statement,
    ) -> Result<Option<Vec<Step>>, Failed> {
        let (sql, branch) = (statement.sql.as_str(), self.own_branch());
        let is_readable = !branch.plans_nothing;
        branch.own.has_work = true;
        self.pooled.session().checked = None;
        let outline = self.pool.outline(sql, is_readable).await?;
        if outline.footprint(&Rows::default()).is_empty() {
            return Ok(None);
        }
        let (pool, connection) = (&self.pool, self.pooled.get());
        let mut ordinary = Ordinary::with_outline(work(sql), outline);
        let filtered = statement
            .clone()
            .filtered(ordinary.skip_undecided(pool).await?);
        if ordinary.is_contended(pool).await? {
            ordinary.find_rows((pool, connection), statement).await?;
            ordinary.wait_with_locks(pool).await?;
        }
        let steps = connection.fetch_many(filtered).try_collect().await;
        // A procedure may have written before its error.
        if steps.is_ok() || begins_with(sql, &["CALL"]) {
            ordinary.wait_with_locks(pool).await?;
        }
        steps.map(Some).map_err(|error| Failed {
            alone: is_statement_level_error(&error),
            error,
        })
    }

    pub(in crate::mariadb) fn before_command(&mut self, statement: &Statement, verb: Verb) {
        let (sql, session) = (statement.sql.as_str(), self.pooled.session());
        session.checked = None;
        session.has_modes |= verb == Verb::Command && mentions(sql, &["isolation", "read"]);
        session.is_manual |= begins_with(sql, &["LOCK", "XA"])
            || verb == Verb::Command && mentions(sql, &["autocommit"]);
        let branch = self.own_branch();
        branch.own.has_work = true;
        branch.plans_nothing |= mentions(sql, &["sql_mode"]);
    }
}
