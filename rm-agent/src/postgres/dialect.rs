//! Implements the agent's `Dialect` trait for PostgreSQL.

use std::sync::Arc;

use accede_connect::Login;
use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{PgConnection, Postgres, Row as _, postgres::PgArguments};

use super::{
    AtConnection, AtPool, Branch, Statement, begin, branch, builder, codes,
    connection::PooledConnection, plan::Plan, pool,
};
use crate::engine::transaction::{modes::Modes, ordinary::text::Verb};
use crate::{
    at::access::Migration,
    at::{
        access::Syntax, named::keys::Parameter, postgres::analysis, savepoint::SavepointCommand,
        table::Table,
    },
    context::Kind,
    engine::transaction::{turns::Savepoint, watch::Waiting},
    engine::{
        bound,
        dialect::{Dialect, DirectResult, Failed, Joined, Options, Step, Written},
        pool::builder::{Connections, Settings},
        searches::SearchSql,
        transaction::outcome::{NotCommitted, Outcome},
        xa::Ending,
    },
    error::{Error, sql_state},
    registrar::RowLocks,
};

impl Dialect for Postgres {
    type Pool = pool::PgPoolState;
    type Branch = branch::PgBranchState;
    type Plan = Plan;
    type Settings = builder::PgBuilderState;

    const SYNTAX: Syntax = Syntax::Postgres;
    const KEEPS_HISTORIES: bool = true;

    fn read_url(url: &str) -> Result<Login<Options<Self>>, String> {
        Login::parse(url)
    }

    fn connect(
        settings: Settings<Self>,
        login: Login<Options<Self>>,
    ) -> Result<Connections<Self>, Error> {
        builder::connect(settings, login)
    }

    fn check(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(pool.check_database())
    }

    fn check_fences(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(super::start_check::check_fences(pool.phase_two()))
    }

    fn waiting_sessions(pool: &AtPool) -> BoxFuture<'_, Option<Waiting>> {
        Box::pin(async move {
            let query = "SELECT pid::int8, pg_catalog.pg_blocking_pids(pid)::int8[] \
                         FROM pg_catalog.pg_locks WHERE NOT granted";
            let rows = sqlx::raw_sql(query).fetch_all(pool.phase_two()).await;
            let waiter =
                |row: &sqlx::postgres::PgRow| Some((row.try_get(0).ok()?, row.try_get(1).ok()?));
            rows.ok()?.iter().map(waiter).collect()
        })
    }

    fn run_direct(
        pool: &AtPool,
        statement: Statement,
        kind: Kind,
    ) -> BoxFuture<'_, Result<DirectResult<'_, Self>, sqlx::Error>> {
        Box::pin(pool.run_direct(statement, kind))
    }

    /// A pooler may change the session between the two messages of a statement with parameters.
    fn needs_transaction(pool: &AtPool, statement: &Statement) -> bool {
        pool.is_behind_pooler() && statement.has_arguments()
    }

    fn record_everything(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(connection.capture_everything())
    }

    fn begin_non_branch<'c>(
        pooled: &'c mut PooledConnection,
        pool: &'c AtPool,
        only_reads: bool,
        modes: Modes,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(begin::begin_non_branch(pooled, pool, only_reads, modes))
    }

    fn new_branch(pool: &AtPool) -> branch::PgBranchState {
        let mut own = branch::PgBranchState::default();
        if pool.has_session_names() {
            own.names.forget();
        }
        own
    }

    fn begin(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(connection.begin_as_branch())
    }

    fn split(sql: &str) -> Option<Vec<&str>> {
        analysis::split(sql)
    }

    fn read_savepoint(sql: &str) -> Option<SavepointCommand> {
        SavepointCommand::read(sql)
    }

    /// A savepoint command may have reverted the role, the search path or the capture's setting.
    fn after_savepoint<'c>(
        connection: &'c mut AtConnection,
        command: &'c SavepointCommand,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        if let Some(branch) = &mut connection.branch {
            branch.turns.note_savepoint(match command {
                SavepointCommand::Set(_) => Savepoint::Set,
                SavepointCommand::Release(_) => Savepoint::Release,
                SavepointCommand::RollBackTo(_) => Savepoint::RollBackTo,
            });
            branch.own.names.invalidate_planner();
            if branch.own.capture.is_some() && matches!(command, SavepointCommand::RollBackTo(_)) {
                return Box::pin(connection.resume_capture());
            }
        }
        Box::pin(std::future::ready(Ok(())))
    }

    /// Behind a pooler, the catalog can be queried only inside a local transaction, which pins a
    /// session.
    fn plans_first(pool: &AtPool) -> bool {
        !pool.is_behind_pooler()
    }

    fn plan<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<Arc<Plan>, sqlx::Error>> {
        Box::pin(async move { Ok(connection.plan_statement(statement).await?) })
    }

    fn only_reads(plan: &Plan) -> bool {
        matches!(plan, Plan::Read | Plan::Command)
    }

    fn table_for_turns<'p>(_: &mut AtConnection, mut plan: &'p Plan) -> Option<&'p Table> {
        while let Plan::Captured(inner) | Plan::Counted(inner, _) = plan {
            plan = inner;
        }
        match plan {
            Plan::Locking { tables, .. } => tables.first().map(Arc::as_ref),
            Plan::Write(write) if !write.adds_only => Some(&write.table),
            _ => None,
        }
    }

    fn search_sql() -> &'static dyn SearchSql<Self> {
        &super::searches::Sql
    }

    fn keeps_snapshot(connection: &AtConnection) -> bool {
        connection
            .branch
            .as_ref()
            .is_some_and(|it| it.own.keeps_snapshot)
    }

    fn parameters(arguments: PgArguments) -> Vec<Parameter> {
        bound::of_postgres(arguments)
    }

    fn note_statement(connection: &mut AtConnection, statement: &Statement, plan: &Plan) {
        if matches!(plan, Plan::Command) {
            connection.note_table_lock(statement.sql.as_str());
        }
        connection.note_statement(Some(&statement.sql), plan);
    }

    fn take_snapshot(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(connection.take_snapshot())
    }

    fn changes_names(plan: &Plan) -> bool {
        match plan {
            Plan::Captured(plan) | Plan::Counted(plan, _) => Self::changes_names(plan),
            _ => matches!(plan, Plan::Setting(_)),
        }
    }

    fn run<'c>(
        connection: &'c mut AtConnection,
        statement: Statement,
        plan: &'c Plan,
    ) -> BoxFuture<'c, Result<Vec<Step<Self>>, Failed>> {
        Box::pin(async move {
            let filters = connection.skip_filters(statement.sql.as_str()).await?;
            Ok(connection
                .run_planned(statement.filtered(filters), plan)
                .await?)
        })
    }

    fn before_command<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
        _: Verb,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        connection.before_command(statement);
        Box::pin(std::future::ready(Ok(())))
    }

    fn run_unplanned<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<Option<Vec<Step<Self>>>, Failed>> {
        Box::pin(async move { Ok(connection.run_unplanned(statement).await?) })
    }

    fn count_open_records(pool: &AtPool) {
        tokio::spawn(pool.clone().count_open_records());
    }

    fn may_be_undecided<'c>(
        pool: &'c AtPool,
        branch: &'c Branch,
        locks: &'c RowLocks,
    ) -> BoxFuture<'c, Result<bool, Error>> {
        Box::pin(pool.may_be_undecided(branch, locks))
    }

    fn wait_for_tables<'c>(
        pool: &'c AtPool,
        connection: &'c mut PgConnection,
        branch: &'c Branch,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            // Deferred triggers and foreign keys lock their tables only when they run.
            let deferred = sqlx::raw_sql("SET CONSTRAINTS ALL IMMEDIATE").execute(&mut *connection);
            deferred.await.map_err(Error::database("committing"))?;
            pool.wait_for_locked_tables(connection, branch).await
        })
    }

    fn before_migration<'c>(
        connection: &'c mut AtConnection,
        migration: &'c Migration,
        is_alone: bool,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(async move {
            let waited = connection.note_migration(migration).await;
            if is_alone {
                connection.own_branch().own.migrating = None;
            }
            Ok(waited?)
        })
    }

    fn wait_in_advance<'c>(
        connection: &'c mut AtConnection,
        _: &'c Statement,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let branch = connection
            .branch
            .as_ref()
            .expect("only called for a branch");
        let pool = &connection.pool;
        Box::pin(async move { Ok(pool.wait_for_all(branch).await?) })
    }

    fn collect<'c>(
        connection: &'c mut AtConnection,
        branch: &'c mut Branch,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            connection.collect_captured(branch).await?;
            if branch.ending == Ending::Prepared {
                let locks = RowLocks::from(&branch.changes);
                branch.check_undone(&connection.pool, &locks, false).await?;
            }
            Ok(())
        })
    }

    fn written<'c>(
        connection: &'c mut AtConnection,
        branch: &'c mut Branch,
    ) -> BoxFuture<'c, Result<Written, Error>> {
        Box::pin(async move {
            let mut written = branch.written(connection.pool.planner()).await?;
            let has_record = written.record.is_some();
            branch
                .check_undone(&connection.pool, &written.locks, has_record)
                .await?;
            let (pool, connection) = (&connection.pool, connection.pooled.get());
            if pool
                .is_unconcerned(connection, branch, &written.locks)
                .await?
            {
                written.locks = RowLocks::default();
            }
            Ok(written)
        })
    }

    fn commit<'c>(
        connection: &'c mut AtConnection,
        branch: &'c Branch,
        joined: Joined,
        outcome: &'c mut Outcome,
    ) -> BoxFuture<'c, Result<(), NotCommitted>> {
        Box::pin(connection.commit_recorded(branch, joined, outcome))
    }

    fn prepare<'c>(
        connection: &'c mut AtConnection,
        xid: Xid,
        branch: &'c Branch,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(connection.prepare_beside_at(xid, branch))
    }

    fn explain(error: sqlx::Error) -> sqlx::Error {
        match sql_state(&error).as_deref() {
            Some(codes::LOCK_NOT_AVAILABLE) => Error::LocalLockTimedOut { source: error }.into(),
            _ => error,
        }
    }

    fn aborts(error: &sqlx::Error) -> bool {
        error.as_database_error().is_some()
    }

    fn needs_autocommit(error: &sqlx::Error) -> bool {
        matches!(
            sql_state(error).as_deref(),
            Some(codes::ACTIVE_SQL_TRANSACTION | codes::INVALID_TRANSACTION_TERMINATION)
        )
    }

    fn refuses_write(error: &sqlx::Error, alone: bool) -> bool {
        match sql_state(error).as_deref() {
            Some(codes::READ_ONLY_SQL_TRANSACTION) => true,
            // The statement cannot run inside a transaction at all, such as `VACUUM`.
            Some(codes::ACTIVE_SQL_TRANSACTION) => alone,
            _ => false,
        }
    }

    fn learn(pool: &AtPool, error: &sqlx::Error) {
        let changed = matches!(Error::from_sqlx(error), Some(Error::TableChanged { .. }))
            || matches!(
                sql_state(error).as_deref(),
                Some(
                    codes::UNDEFINED_COLUMN | codes::UNDEFINED_TABLE | codes::FEATURE_NOT_SUPPORTED
                )
            );
        if changed {
            pool.planner().forget();
        }
    }
}
