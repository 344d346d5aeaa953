//! Implements `accede schema` for PostgreSQL.

mod capture_status;
mod damage;
mod definitions;
mod held;
mod proxy;
mod roles;

use accede_connect::Login;
use sqlx::{AssertSqlSafe, PgPool, postgres::PgConnectOptions};

pub(crate) use self::proxy::check as check_proxy;
pub(crate) use super::capture::install::migration as print_capture;
use super::{capture::install, plan::Planner, pooler::BEGIN_AND_DEALLOCATE, start_check};
use crate::{
    engine::{
        planning::{allowed::Allowed, samples::Samples},
        pool::single,
        schema::{
            CaptureStatus, Captured, ExcessPrivileges, Finding, HeldProxy, OtherRole, TableSupport,
        },
    },
    error::Error,
};

/// The migrations that this library ships; [`create`] runs the same text.
const SQL: &str = concat!(
    include_str!("../../migrations/postgres/0001_accede.sql"),
    "\n",
    include_str!("../../migrations/postgres/0002_accede_fence.sql"),
    "\n",
    include_str!("../../migrations/postgres/0003_accede_message.sql"),
    "\n",
    include_str!("../../migrations/postgres/0004_accede_delivery.sql"),
    "\n",
    include_str!("../../migrations/postgres/0005_accede_lease.sql"),
    "\n",
    include_str!("../../migrations/postgres/0006_accede_position.sql"),
    "\n",
    include_str!("../../migrations/postgres/0007_accede_outbox_checks.sql"),
    "\n",
    include_str!("../../migrations/postgres/0008_accede_undone.sql"),
    "\n",
    include_str!("../../migrations/postgres/0009_accede_plain_checks.sql"),
    "\n",
    include_str!("../../migrations/postgres/0010_accede_outbox_hold.sql"),
    "\n",
    include_str!("../../migrations/postgres/0011_accede_undecided.sql"),
    "\n",
    include_str!("../../migrations/postgres/0012_accede_checkpoint.sql"),
    "\n",
    include_str!("../../migrations/postgres/0013_accede_await_writers.sql"),
);

/// Creates the schema `accede_capture`, without capturing any table.
pub const CAPTURE_FUNCTIONS: &str = install::SQL;

/// Selects the `id` of each of Accede's tables.
pub const OWN_TABLES: &str = include_str!("own_tables.sql");

async fn connect_to_any_version(url: &str) -> Result<PgPool, Error> {
    let options: PgConnectOptions = Login::parse(url).map_err(Error::Configuration)?.options;
    // Poolers refuse `extra_float_digits`, and may not support prepared statements.
    let options = options.extra_float_digits(None).statement_cache_capacity(0);
    single::connect(options).await
}

async fn connect(url: &str) -> Result<PgPool, Error> {
    let pool = connect_to_any_version(url).await?;
    if let Err(error) = start_check::require_supported_server(&pool).await {
        pool.close().await;
        return Err(error);
    }
    Ok(pool)
}

/// Creates this library's tables where they are missing, and repairs the others. Safe to repeat. Returns the
/// privileges that it has revoked.
pub(crate) async fn create(url: &str) -> Result<Vec<ExcessPrivileges>, Error> {
    let pool = connect(url).await?;
    let create = async {
        // The migrations rely on the keys and defaults of the tables that exist.
        let sql = damage::repairs(&pool).await? + SQL;
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await?;
        roles::revoke_excess(&pool).await
    };
    let created = create.await;
    // Only after a failure, because Seata's table may be in a later schema of the search path.
    let explained = if created.is_err() {
        start_check::refuse_seata(&pool).await
    } else {
        Ok(())
    };
    pool.close().await;
    explained?;
    created.map_err(Error::database("creating the tables"))
}

/// Checks that this library's tables exist and have the expected definitions.
pub(crate) async fn check(url: &str) -> Result<(), Error> {
    // Services call this when they start, so it accepts the same servers as an agent.
    let pool = connect_to_any_version(url).await?;
    let check = async {
        start_check::check(&pool).await?;
        start_check::check_fences(&pool).await?;
        start_check::check_capture(&pool).await?;
        damage::check(&pool).await
    };
    let checked = check.await;
    pool.close().await;
    checked
}

/// Checks this library's tables, and then the rest of the database for held sessions.
pub(crate) async fn check_held(url: &str, proxy: &HeldProxy) -> Result<Vec<Finding>, Error> {
    check(url).await?;
    let pool = connect(url).await?;
    let findings = held::check(&pool, proxy).await;
    pool.close().await;
    findings
}

pub(crate) async fn capture_status(url: &str) -> Result<CaptureStatus, Error> {
    let pool = connect(url).await?;
    let status = capture_status::read(&pool).await;
    pool.close().await;
    status
}

/// Installs the capture on all tables that lack it.
pub(crate) async fn capture(url: &str, keep: &[String]) -> Result<Captured, Error> {
    let pool = connect(url).await?;
    let captured = install::install(&pool, keep).await;
    pool.close().await;
    captured
}

pub(crate) async fn remove_capture(url: &str) -> Result<Vec<String>, Error> {
    let pool = connect(url).await?;
    let removed = install::remove(&pool).await;
    pool.close().await;
    removed
}

/// Lists the other roles that can read or write this library's tables.
pub(crate) async fn other_roles(url: &str) -> Result<Vec<OtherRole>, Error> {
    let pool = connect(url).await?;
    let found = roles::others(&pool).await;
    pool.close().await;
    found.map_err(Error::database("reading the privileges of other roles"))
}

pub(crate) async fn excess_privileges(url: &str) -> Result<Vec<ExcessPrivileges>, Error> {
    let pool = connect(url).await?;
    let found = roles::excess(&pool).await;
    pool.close().await;
    found.map_err(Error::database("reading the privileges of other roles"))
}

/// Reports which kinds of statement AT supports on each table.
pub(crate) async fn tables(url: &str) -> Result<Vec<TableSupport>, Error> {
    let pool = connect(url).await?;
    let tables = Samples::read(&pool, COLUMNS).await?;
    // PostgreSQL takes far longer to plan the catalog's queries than to run them, so they are prepared
    // once. Behind a pooler, only a transaction keeps its session.
    let options = (*pool.connect_options()).clone();
    let prepares: PgPool = single::connect(options.statement_cache_capacity(100)).await?;
    let failed = || Error::database("planning a statement");
    let begin = format!(
        "{BEGIN_AND_DEALLOCATE}; SET LOCAL jit = off; \
         SET LOCAL plan_cache_mode = force_generic_plan; SAVEPOINT accede"
    );
    let mut connection = prepares.acquire().await.map_err(failed())?;
    let begin = sqlx::raw_sql(AssertSqlSafe(begin)).execute(&mut *connection);
    begin.await.map_err(failed())?;
    let planner = Planner::new(Allowed::default(), pool);
    let mut all = Vec::with_capacity(tables.len());
    for samples in tables {
        let mut planned = Vec::new();
        for sql in &samples.statements {
            planned.push(planner.plan(sql, &mut connection).await.map(drop));
            // This releases the table's lock, and recovers from an error.
            let release = sqlx::raw_sql("ROLLBACK TO accede").execute(&mut *connection);
            release.await.map_err(failed())?;
        }
        all.push(samples.judge(planned)?);
    }
    let end = sqlx::raw_sql("DEALLOCATE ALL; ROLLBACK").execute(&mut *connection);
    end.await.map_err(failed())?;
    Ok(all)
}

/// Lists the writable columns of the application's tables, from which [`Samples::read`] builds
/// sample statements.
const COLUMNS: &str = concat!(
    "WITH own AS (",
    include_str!("own_tables.sql"),
    ")
SELECT n.nspname::text, c.relname::text, a.attname::text,
       (a.attidentity = 'a' OR EXISTS (
          SELECT FROM pg_catalog.pg_index i
          WHERE i.indrelid = c.oid AND i.indisprimary AND a.attnum = ANY (i.indkey)))::int::int8
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND a.attgenerated = ''
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^pg_'
  AND has_schema_privilege(n.oid, 'USAGE') AND c.oid NOT IN (SELECT id FROM own)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid)
ORDER BY 1, 2, a.attnum"
);

/// The migrations that [`create`] runs.
pub(crate) fn print() -> &'static str {
    SQL
}
