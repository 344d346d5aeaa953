//! Tracks the parameters that a branch sets for its own local transaction.

use std::sync::Arc;

use sqlx::{AssertSqlSafe, Row as _, postgres::PgRow};

use super::{
    AtConnection, Statement, Step,
    plan::{Planner, Sets},
};
use crate::{error::Error, limits};

/// The search path and role under which the statements of a branch run.
#[derive(Debug, Default)]
pub(super) enum Names {
    /// The session's own search path and role.
    #[default]
    OfSession,
    /// The branch has changed its search path or role, at least temporarily.
    Own {
        /// The SQL that restores the session's search path and role.
        restore_sql: String,
        /// The planner for the current search path and role; `None` if they may have changed.
        planner: Option<Arc<Planner>>,
    },
}

impl Names {
    /// The SQL that must precede the agent's own statements, so that their table names resolve
    /// correctly.
    pub(super) fn restore_sql(&self) -> &str {
        match self {
            Self::OfSession => "",
            Self::Own { restore_sql, .. } => restore_sql,
        }
    }

    /// Follows a change that the agent will not reverse, so that each name must be looked up anew.
    pub(super) fn forget(&mut self) {
        *self = Self::Own {
            restore_sql: self.restore_sql().to_owned(),
            planner: None,
        };
    }

    /// Forgets the planner, because a SET or a savepoint may have changed the search path or role.
    pub(super) fn invalidate_planner(&mut self) {
        if let Self::Own { planner, .. } = self {
            *planner = None;
        }
    }
}

/// An SQL string literal that is valid regardless of `standard_conforming_strings`.
pub(super) fn literal(value: &str) -> String {
    format!("E'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

/// Queries the search path and the role.
pub(super) const NAMES_QUERY: &str =
    "SELECT pg_catalog.current_setting('search_path'), pg_catalog.current_setting('role')";

/// The statement that restores what [`NAMES_QUERY`] returned.
pub(super) fn restore_names(row: &PgRow) -> Result<String, sqlx::Error> {
    let [path, role] = [row.try_get(0)?, row.try_get(1)?].map(literal);
    Ok(format!(
        "SELECT pg_catalog.set_config('role', {role}, true), \
         pg_catalog.set_config('search_path', {path}, true); "
    ))
}

impl AtConnection {
    /// Runs a statement that sets a parameter that the agent tracks.
    pub(super) async fn run_setting(
        &mut self,
        statement: Statement,
        sets: Sets,
    ) -> Result<Vec<Step>, sqlx::Error> {
        if sets.names && self.own_branch().own.names.restore_sql().is_empty() {
            let row = self.fetch_row(NAMES_QUERY.to_owned()).await?;
            self.own_branch().own.names = Names::Own {
                restore_sql: restore_names(&row)?,
                planner: None,
            };
        }
        let steps = statement.run(self.pooled.get(), true, |_| Ok(())).await?;
        if sets.lock_timeout && !self.is_ordinary() {
            self.limit_lock_timeout().await?;
        }
        if sets.names {
            self.own_branch().own.names.invalidate_planner();
            if !self.is_ordinary() {
                self.own_planner().await?;
            }
        }
        Ok(steps)
    }

    pub(super) async fn fetch_row(&mut self, sql: String) -> Result<PgRow, sqlx::Error> {
        let query = sqlx::raw_sql(AssertSqlSafe(sql));
        query.fetch_one(self.pooled.get()).await
    }

    /// Caps `lock_timeout` at the branch's limit. A statement that waited longer, or
    /// forever, would block other transactions for no visible reason.
    async fn limit_lock_timeout(&mut self) -> Result<(), sqlx::Error> {
        let most = self
            .own_branch()
            .lock_wait()
            .max(limits::MIN_LOCK_TIMEOUT)
            .as_millis();
        let limit = format!(
            "SELECT CASE WHEN pg_catalog.current_setting('lock_timeout')::interval \
                              BETWEEN '1 ms' AND '{most} ms' THEN ''
                    ELSE pg_catalog.set_config('lock_timeout', '{most}', true) END"
        );
        self.fetch_row(limit).await.map(drop)
    }

    /// The planner for the next statement; `None` if that is the pool's planner.
    pub(super) async fn own_planner(&mut self) -> Result<Option<Arc<Planner>>, Error> {
        let Some(branch) = &self.branch else {
            return Ok(None);
        };
        match &branch.own.names {
            Names::OfSession => return Ok(None),
            Names::Own {
                planner: Some(planner),
                ..
            } => return Ok(Some(Arc::clone(planner))),
            Names::Own { planner: None, .. } => {}
        }
        let failed = || Error::database("reading the search path");
        let query = "SELECT pg_catalog.current_schemas(true)::text, current_user::text, \
                   pg_catalog.current_setting('row_security')";
        let row = self.fetch_row(query.to_owned()).await.map_err(failed())?;
        let [schemas, role, security] = [0, 1, 2].map(|column| row.try_get::<String, _>(column));
        let schemas = schemas.map_err(failed())?;
        let mut listed = schemas.trim_start_matches('{').split([',', '}']);
        if listed.find(|name| !name.starts_with("pg_temp_")) != Some("pg_catalog") {
            return Err(Error::Statement {
                part:
                    "the search_path lists pg_catalog after other schemas, whose functions would \
                 shadow the built-in ones"
                        .to_owned(),
                advice: "omit pg_catalog, so that it is searched first".to_owned(),
            });
        }
        let names = format!(
            "{schemas} {} {}",
            role.map_err(failed())?,
            security.map_err(failed())?
        );
        let planner = self.pool.planner().under(names);
        if let Names::Own { planner: own, .. } = &mut self.own_branch().own.names {
            *own = Some(Arc::clone(&planner));
        }
        Ok(Some(planner))
    }
}
