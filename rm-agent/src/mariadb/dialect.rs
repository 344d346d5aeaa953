//! The implementation of `Dialect` for MariaDB and MySQL.

use std::sync::{Arc, atomic::Ordering};

use accede_connect::Login;
use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{MySql, MySqlConnection, mysql::MySqlArguments};

use super::{
    AtConnection, AtPool, Branch, Statement, begin, branch, builder,
    codes::{self, error_number},
    connection::PooledConnection,
    failure,
    plan::Plan,
    pool, privileges, proxied, quotes,
    row_count::{mentions_row_count, with_row_count},
    server::Server,
    session, start_check, undone,
};
use crate::engine::transaction::{
    modes::Modes,
    ordinary::{LOOKING, text::Verb},
    raw::unrecorded,
};
use crate::{
    at::access::Migration,
    at::{
        access::Syntax,
        mysql::{analysis, quote},
        named::keys::Parameter,
        savepoint::SavepointCommand,
        statement::Wait,
        table::Table,
    },
    context::Kind,
    engine::transaction::watch::Waiting,
    engine::{
        bound,
        dialect::{Dialect, DirectResult, Failed, Joined, Options, Step, Written},
        pool::builder::{Connections, Settings},
        searches::SearchSql,
        transaction::outcome::{NotCommitted, Outcome},
        xa::Ending,
    },
    error::Error,
    registrar::RowLocks,
};

impl Dialect for MySql {
    type Pool = pool::MariaDbPoolState;
    type Branch = branch::MariaDbBranchState;
    type Plan = Plan;
    type Settings = ();

    const SYNTAX: Syntax = Syntax::MySql;
    const SAVEPOINTS_REPLACE: bool = true;
    const COMMITS_IMPLICITLY: bool = true;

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
        Box::pin(async move {
            start_check::check(pool.phase_two()).await?;
            // Every readiness probe repeats this check.
            if !pool
                .own()
                .has_checked_privileges
                .swap(true, Ordering::Relaxed)
            {
                privileges::warn_if_missing(pool.phase_two()).await;
            }
            Ok(())
        })
    }

    fn check_fences(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(start_check::check_fences(pool.phase_two()))
    }

    /// Whether the session waits for a lock. The query needs the PROCESS privilege.
    fn waiting_sessions(pool: &AtPool) -> BoxFuture<'_, Option<Waiting>> {
        Box::pin(super::waiting::sessions(pool))
    }

    /// Closes the oldest connection that holds a prepared branch, so that other work can connect.
    fn free_connections(pool: &AtPool) {
        pool.parked().close_oldest();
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
        pool: &'c AtPool,
        only_reads: bool,
        modes: Modes,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(begin::begin_non_branch(pooled, pool, only_reads, modes))
    }

    fn begin(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(connection.begin_as_branch())
    }

    fn commit_text(pooled: &mut PooledConnection, kind: Kind) -> &'static str {
        match (pooled.session().lent, kind) {
            (Some(extent), _) => extent.commit_unrecorded(),
            (None, Kind::Branch(_) | Kind::Checked(_)) => session::COMMIT_IF_STILL_OPEN,
            (None, Kind::Ordinary) => session::COMMIT_ORDINARY,
            (None, Kind::Plain | Kind::ReadOnly) => pooled.session().commit_text(),
        }
    }

    fn keeps_modes(pooled: &mut PooledConnection) -> bool {
        let session = pooled.session();
        session.has_modes && session.lent.is_none()
    }

    fn depends_on_session(statement: &Statement) -> bool {
        quotes::has_double_quote(statement)
    }

    fn normalize(branch: &Branch, statement: Statement) -> Result<Statement, Error> {
        quotes::as_read_by(branch, statement)
    }

    fn split(sql: &str) -> Option<Vec<&str>> {
        analysis::split(sql)
    }

    fn read_savepoint(sql: &str) -> Option<SavepointCommand> {
        SavepointCommand::read_mysql(sql)
    }

    fn quote(name: &str) -> String {
        quote(name)
    }

    fn plan<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<Arc<Plan>, sqlx::Error>> {
        Box::pin(async move {
            let (pool, sql) = (&connection.pool, statement.sql.as_str());
            let mut branch = connection.branch.as_mut();
            let plan = if connection.pooled.session().lent.is_some() {
                proxied::plan(pool, sql, statement.has_arguments()).await?
            } else if let Some(plan) = pool.planner().current_plan(sql) {
                plan
            } else {
                // MySQL keeps its catalog in InnoDB.
                if let Some(branch) = branch
                    .as_mut()
                    .filter(|branch| branch.own.session.is_some())
                    && !pool.planner().is_on(Server::MariaDb)
                {
                    pool.before_read_view(&mut branch.basis).await?;
                }
                let plan = pool.planner().replan(sql, connection.pooled.get()).await;
                if branch.as_ref().is_some_and(|branch| branch.is_ordinary()) {
                    pool.or_read(sql, plan.map_err(Into::into)).await?
                } else {
                    plan?
                }
            };
            if let Some(branch) = branch.filter(|_| undone::opens_read_view(&plan)) {
                pool.before_read_view(&mut branch.basis).await?;
            }
            Ok(plan)
        })
    }

    fn only_reads(plan: &Plan) -> bool {
        matches!(plan, Plan::Read)
    }

    /// A loan takes the turns of an ordinary transaction itself, because that outlasts the branch.
    fn table_for_turns<'p>(connection: &mut AtConnection, plan: &'p Plan) -> Option<&'p Table> {
        let is_ordinary = connection.xid().is_none() && connection.pooled.session().lent.is_some();
        plan.table_for_turns().filter(|_| !is_ordinary)
    }

    fn search_sql() -> &'static dyn SearchSql<Self> {
        &super::searches::Sql
    }

    fn keeps_snapshot(connection: &AtConnection) -> bool {
        let session = connection
            .branch
            .as_ref()
            .and_then(|it| it.own.session.as_ref());
        let level = connection
            .modes
            .isolation
            .map(|level| level.ends_with("REPEATABLE READ"));
        level.unwrap_or_else(|| session.is_none_or(|it| it.repeats_reads))
    }

    fn parameters(arguments: MySqlArguments) -> Vec<Parameter> {
        bound::of_mysql(arguments)
    }

    fn note_statement(connection: &mut AtConnection, statement: &Statement, plan: &Plan) {
        undone::note(&mut connection.own_branch().basis, plan, &statement.sql);
    }

    fn take_snapshot(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        let branch = connection
            .branch
            .as_mut()
            .expect("only called for a branch");
        Box::pin(connection.pool.take_snapshot(branch.xid, &mut branch.basis))
    }

    fn run<'c>(
        connection: &'c mut AtConnection,
        statement: Statement,
        plan: &'c Plan,
    ) -> BoxFuture<'c, Result<Vec<Step<Self>>, Failed>> {
        Box::pin(async move {
            let (sql, xid) = (statement.sql.as_str(), connection.xid());
            let filters = match plan {
                Plan::Locking(read) if read.wait == Wait::Skip && connection.pool.is_crowded() => {
                    None
                }
                _ => connection.pool.skip_filters(sql, xid).await?,
            };
            let statement = statement.filtered(filters);
            if connection.is_ordinary() {
                Box::pin(connection.run_revocably(statement, plan)).await
            } else {
                connection.run_planned(statement, plan).await
            }
        })
    }

    fn before_command<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
        verb: Verb,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        connection.before_command(statement, verb);
        Box::pin(std::future::ready(Ok(())))
    }

    fn has_manual_transactions(pooled: &mut PooledConnection) -> bool {
        pooled.session().is_manual
    }

    fn run_unplanned<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<Option<Vec<Step<Self>>>, Failed>> {
        Box::pin(connection.run_unplanned(statement))
    }

    fn count_open_records(pool: &AtPool) {
        tokio::spawn(pool.clone().count_open_records());
    }

    fn may_be_undecided<'c>(
        pool: &'c AtPool,
        branch: &'c Branch,
        locks: &'c RowLocks,
    ) -> BoxFuture<'c, Result<bool, Error>> {
        let listed = pool.may_be_undecided(branch, locks);
        Box::pin(async { listed.await.map_err(Error::own_or_database(LOOKING)) })
    }

    /// The server does not tell which tables a transaction has written.
    fn wait_for_tables<'c>(
        pool: &'c AtPool,
        _: &'c mut MySqlConnection,
        _: &'c Branch,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async { (pool.wait_for_all().await).map_err(Error::own_or_database(LOOKING)) })
    }

    fn before_migration<'c>(
        connection: &'c mut AtConnection,
        migration: &'c Migration,
        is_alone: bool,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let has_locks = !is_alone || connection.pooled.session().is_manual;
        Box::pin(connection.pool.before_migration(migration, has_locks))
    }

    fn wait_in_advance<'c>(
        connection: &'c mut AtConnection,
        statement: &'c Statement,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(connection.pool.wait_for_mentioned(statement.sql.as_str()))
    }

    fn after_own_row(connection: &mut AtConnection) {
        connection.own_branch().own.has_work = true;
    }

    fn first_message_id(done: &Self::QueryResult) -> Option<u64> {
        Some(done.last_insert_id())
    }

    fn renumber_messages(
        connection: &mut MySqlConnection,
        rows: Vec<(u64, u64)>,
    ) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(super::messages::renumber(connection, rows))
    }

    fn with_row_count(sql: &str, count: i64) -> Option<String> {
        let text = mentions_row_count(sql.as_bytes()).then(|| with_row_count(sql, count));
        text.flatten()
    }

    fn record_everything(connection: &mut AtConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        connection.own_branch().own.has_work = true;
        Box::pin(std::future::ready(Err(unrecorded().into())))
    }

    fn collect<'c>(
        connection: &'c mut AtConnection,
        branch: &'c mut Branch,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            if branch.ending == Ending::Prepared {
                let locks = RowLocks::from(&branch.changes);
                branch.check_undone(&connection.pool, &locks).await?;
            }
            Ok(())
        })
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

    fn prepare<'c>(
        connection: &'c mut AtConnection,
        xid: Xid,
        branch: &'c Branch,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(connection.prepare_beside_at(xid, branch))
    }

    fn explain(error: sqlx::Error) -> sqlx::Error {
        match error_number(&error) {
            Some(codes::LOCK_WAIT_TIMEOUT) => Error::LocalLockTimedOut { source: error }.into(),
            _ => error,
        }
    }

    fn is_statement_level_error(error: &sqlx::Error) -> bool {
        failure::is_statement_level_error(error)
    }

    fn continues_after(error: &sqlx::Error) -> bool {
        error_number(error) == Some(codes::LOCK_WAIT_TIMEOUT)
    }

    fn refuses_write(error: &sqlx::Error, _: bool) -> bool {
        error_number(error) == Some(codes::CANT_EXECUTE_IN_READ_ONLY_TRANSACTION)
    }

    fn learn(pool: &AtPool, error: &sqlx::Error) {
        let changed = matches!(Error::from_sqlx(error), Some(Error::TableChanged { .. }))
            || failure::is_from_old_definition(error);
        if changed {
            pool.planner().forget();
        }
    }
}
