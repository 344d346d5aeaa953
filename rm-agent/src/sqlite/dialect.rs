//! Implements the agent's `Dialect` trait for SQLite.

use std::{str::FromStr as _, sync::Arc};

use accede_connect::Login;
use futures_util::future::BoxFuture;
use sqlx::{Sqlite, SqliteConnection, sqlite::SqliteConnectOptions};

use super::{
    AtConnection, AtPool, Branch, CHECK, CONSTRAINT, Statement, branch, builder,
    capture::LOG_LIMIT, changes, connection::PooledConnection, error_number, plan::Plan, pool,
    read_only, searches, session, start_check,
};
use crate::engine::transaction::{keywords::mentions, modes::Modes, ordinary::text::Verb};
use crate::{
    at::access::{Migration, Syntax},
    at::savepoint::SavepointCommand,
    context::Kind,
    engine::transaction::watch::Waiting,
    engine::{
        dialect::{Dialect, DirectResult, Failed, Joined, Options, Step, Written},
        pool::{
            builder::{Connections, Settings},
            cache::ConnectionCache,
        },
        searches::SearchSql,
        transaction::outcome::{NotCommitted, Outcome},
    },
    error::Error,
};

fn is_log_full(error: &sqlx::Error) -> bool {
    error_number(error) == Some(CHECK) && error.to_string().contains(LOG_LIMIT)
}

impl Dialect for Sqlite {
    type Pool = pool::SqlitePoolState;
    type Branch = branch::SqliteBranchState;
    type Plan = Plan;
    type Settings = ();

    /// A branch waits only when it takes the write lock, never in a statement.
    const STATEMENTS_WAIT: bool = false;
    const SYNTAX: Syntax = Syntax::Sqlite;

    fn read_url(url: &str) -> Result<Login<Options<Self>>, String> {
        // Without a scheme, the driver would treat any string as a file name.
        let options = if url.starts_with("sqlite:") {
            SqliteConnectOptions::from_str(url).map_err(|error| error.to_string())
        } else {
            Err("it does not start with sqlite:".to_owned())
        };
        options
            .map(Login::fixed)
            .map_err(|why| format!("the database URL is invalid: {why}"))
    }

    fn connect(
        settings: Settings<Self>,
        login: Login<Options<Self>>,
    ) -> Result<Connections<Self>, Error> {
        Ok(builder::connect(settings, login.options))
    }

    fn check(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(start_check::check(pool.phase_two()))
    }

    fn check_fences(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(start_check::check_fences(pool.phase_two()))
    }

    /// Never reports a branch as blocked: on SQLite it waits only for the write lock at its start,
    /// so there is nothing to query.
    fn waiting_sessions(_: &AtPool) -> BoxFuture<'_, Option<Waiting>> {
        Box::pin(std::future::ready(None))
    }

    fn connection_cache(pool: &AtPool, kind: Kind) -> Option<&Arc<ConnectionCache<Self>>> {
        match kind {
            Kind::Plain => None,
            Kind::ReadOnly => Some(pool.reads()),
            Kind::Ordinary | Kind::Checked(_) | Kind::Branch(_) => Some(pool.branches()),
        }
    }

    fn run_direct(
        pool: &AtPool,
        statement: Statement,
        kind: Kind,
    ) -> BoxFuture<'_, Result<DirectResult<'_, Self>, sqlx::Error>> {
        Box::pin(pool.run_direct(statement, kind))
    }

    fn begin_non_branch<'c>(
        pooled: &'c mut PooledConnection,
        _: &'c AtPool,
        only_reads: bool,
        modes: Modes,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let begin = match modes.locking {
            _ if only_reads => read_only::BEGIN,
            Some("IMMEDIATE") => "BEGIN IMMEDIATE",
            Some(_) => "BEGIN EXCLUSIVE",
            None => "BEGIN",
        };
        Box::pin(async move {
            pooled.mark_dirty();
            sqlx::raw_sql(begin).execute(pooled.get()).await.map(drop)
        })
    }

    fn begin(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(connection.begin_as_branch())
    }

    /// Never splits a text into statements: on SQLite it is planned as a whole, and refused if it
    /// has several.
    fn split(_: &str) -> Option<Vec<&str>> {
        None
    }

    fn read_savepoint(sql: &str) -> Option<SavepointCommand> {
        SavepointCommand::read(sql)
    }

    fn after_savepoint<'c>(
        connection: &'c mut AtConnection,
        command: &'c SavepointCommand,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(connection.follow_savepoint(command))
    }

    /// The schema is stable only inside a transaction, so the transaction begins before planning.
    fn plans_first(_: &AtPool) -> bool {
        false
    }

    fn plan<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<Arc<Plan>, sqlx::Error>> {
        Box::pin(connection.plan_statement(statement))
    }

    fn search_sql() -> &'static dyn SearchSql<Self> {
        &searches::Sql
    }

    fn keeps_snapshot(_: &AtConnection) -> bool {
        true
    }

    fn only_reads(plan: &Plan) -> bool {
        matches!(plan, Plan::Read)
    }

    fn run<'c>(
        connection: &'c mut AtConnection,
        statement: Statement,
        plan: &'c Plan,
    ) -> BoxFuture<'c, Result<Vec<Step<Self>>, Failed>> {
        Box::pin(async move {
            match connection.run_planned(statement, plan).await {
                Err(error) if connection.is_ordinary() && is_log_full(&error) => Err(Failed {
                    error: Self::explain(error),
                    alone: true,
                }),
                steps => Ok(steps?),
            }
        })
    }

    /// Functions cannot write on SQLite.
    fn is_read_by_text(statement: &Statement) -> Option<bool> {
        let writes = ["DELETE", "INSERT", "INTO", "UPDATE"];
        Some(!mentions(statement.sql.as_str(), &writes))
    }

    fn before_command<'c>(
        connection: &'c mut AtConnection,
        _: &'c Statement,
        verb: Verb,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(connection.before_command(verb))
    }

    fn run_unplanned<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<Option<Vec<Step<Self>>>, Failed>> {
        Box::pin(async move {
            if Self::is_read_by_text(statement) != Some(true) {
                connection.run_rest_unplanned().await?;
            }
            Ok(None)
        })
    }

    fn wait_for_tables<'c>(
        pool: &'c AtPool,
        connection: &'c mut SqliteConnection,
        _: &'c Branch,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(pool.wait_for_all(connection, true))
    }

    fn before_migration<'c>(
        connection: &'c mut AtConnection,
        _: &'c Migration,
        is_alone: bool,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let (pool, connection) = (&connection.pool, connection.pooled.get());
        Box::pin(async move {
            // In a transaction, all DDL waits.
            if is_alone {
                pool.wait_for_all(connection, false).await?;
            }
            Ok(())
        })
    }

    fn wait_in_advance<'c>(
        connection: &'c mut AtConnection,
        _: &'c Statement,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let (pool, connection) = (&connection.pool, connection.pooled.get());
        Box::pin(async move { Ok(pool.wait_for_all(connection, false).await?) })
    }

    /// Excludes a row that the agent itself has written from the count of changed rows, which the
    /// commit compares with the captured changes.
    fn after_own_row(connection: &mut AtConnection) {
        let begun = connection.own_branch().own.begun();
        begun.session.total_changes += 1;
    }

    fn written<'c>(
        connection: &'c mut AtConnection,
        branch: &'c mut Branch,
    ) -> BoxFuture<'c, Result<Written, Error>> {
        Box::pin(connection.written(branch))
    }

    fn commit<'c>(
        connection: &'c mut AtConnection,
        branch: &'c Branch,
        joined: Joined,
        outcome: &'c mut Outcome,
    ) -> BoxFuture<'c, Result<(), NotCommitted>> {
        Box::pin(connection.commit_recorded(branch, joined, outcome))
    }

    fn explain(error: sqlx::Error) -> sqlx::Error {
        if session::is_locked(&error) {
            Error::LocalLockTimedOut { source: error }.into()
        } else if is_log_full(&error) {
            changes::too_many_rows().into()
        } else {
            error
        }
    }

    /// A constraint, or `SQLITE_ERROR`, which covers mistakes in the text.
    fn continues_after(error: &sqlx::Error) -> bool {
        error_number(error).is_some_and(|number| matches!(number & 0xff, 1 | CONSTRAINT))
    }

    fn refuses_write(error: &sqlx::Error, _: bool) -> bool {
        error_number(error) == Some(read_only::READ_ONLY)
    }
}
