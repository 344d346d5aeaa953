//! Implements `accede schema capture`.

use std::time::Duration;

use sqlx::{AssertSqlSafe, PgPool};

use crate::{
    engine::schema::Captured,
    error::{Error, sql_state},
    postgres::{codes, settings::literal},
};

pub(in crate::postgres) const SQL: &str = concat!(
    include_str!("tables.sql"),
    "\nCREATE OR REPLACE VIEW accede_capture.own AS\n",
    include_str!("../own_tables.sql"),
    ";\nGRANT SELECT ON accede_capture.own TO PUBLIC;\n\n",
    include_str!("capture.sql"),
    "\n",
    include_str!("large.sql"),
    "\n",
    include_str!("written.sql"),
    "\n",
    include_str!("branch.sql"),
    "\n",
    include_str!("local.sql"),
    "\n",
    include_str!("truncate.sql"),
    "\n",
    include_str!("view.sql"),
    "\n",
    include_str!("privileges.sql"),
);

/// How long one attempt to install or remove the capture waits for a table's lock. The table's
/// writers queue up behind the attempt.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);

/// The pause between attempts to lock a table, in which the table's queued writers catch up.
const PAUSE: Duration = Duration::from_secs(1);

const ATTEMPTS: u32 = 30;

const TO_INSTALL: &str = "FROM accede_capture.tables WHERE needs = 'install'";

const TO_MARK: &str = "FROM accede_capture.tables WHERE needs = 'mark'";

/// The FROM and WHERE clauses that select the functions in the application's schemas that wrap
/// `accede_capture.record`.
pub(in crate::postgres) const WRAPPERS: &str = "FROM pg_catalog.pg_proc
    WHERE proname = 'accede_capture_record' AND prosrc LIKE '%accede_capture.record(%'";

fn keep(tables: &[String]) -> String {
    let names: Vec<String> = tables.iter().map(|name| literal(name)).collect();
    format!(
        "SELECT accede_capture.keep(ARRAY[{}]::text[])",
        names.join(", ")
    )
}

/// The SQL of [`install`], as one migration.
pub(crate) fn migration(kept: &[String]) -> String {
    let keep = keep(kept);
    format!(
        "{SQL}\n{keep};\nSELECT accede_capture.mark(name) {TO_MARK};\n\n\
         -- Repeat this in every migration that creates a table.\n\
         SELECT accede_capture.install(name) {TO_INSTALL};\n"
    )
}

pub(crate) async fn install(pool: &PgPool, kept: &[String]) -> Result<Captured, Error> {
    const DOING: &str = "installing the capture";
    if !run(pool, &format!("{SQL}; {}", keep(kept)), DOING).await? {
        return Err(busy("the tables to keep"));
    }
    on_each(pool, "mark", TO_MARK, DOING).await?;
    let added = on_each(pool, "install", TO_INSTALL, DOING).await?;
    let in_state = async |state: &str| {
        let from = format!("FROM accede_capture.tables WHERE state = '{state}'");
        names(pool, &from).await
    };
    Ok(Captured {
        added,
        captured: in_state("captured").await?,
        kept: in_state("kept").await?,
        not_owned: in_state("not owned").await?,
    })
}

/// Removes the capture, and returns the tables that had it.
pub(crate) async fn remove(pool: &PgPool) -> Result<Vec<String>, Error> {
    const DOING: &str = "removing the capture";
    let traces = "FROM (SELECT to_regnamespace('accede_capture')::oid UNION ALL SELECT tgrelid
                        FROM pg_catalog.pg_trigger WHERE starts_with(tgname, 'accede_capture_')
                          AND tgfoid = 'suppress_redundant_updates_trigger'::regproc) t(name)
                  WHERE name IS NOT NULL";
    if names(pool, traces).await?.is_empty() {
        return Ok(Vec::new());
    }
    // Reinstall the uninstall functions first: they may be outdated, or lost in a restore.
    if !run(pool, SQL, DOING).await? {
        return Err(busy("the schema accede_capture"));
    }
    let having = |condition: &str| {
        format!(
            "FROM (SELECT DISTINCT table_id::regclass FROM accede_capture.triggers
                   WHERE NOT is_inherited AND {condition}) t(name)"
        )
    };
    let captured = having("name <> 'accede_capture_kept'");
    let removed = on_each(pool, "uninstall", &captured, DOING).await?;
    on_each(pool, "uninstall", &having("true"), DOING).await?;
    let wrappers = format!("FROM (SELECT oid::regprocedure {WRAPPERS}) f(name)");
    let wrappers = names(pool, &wrappers).await?.into_iter();
    let mut drops: Vec<String> = wrappers.map(|f| format!("DROP FUNCTION {f}")).collect();
    drops.push("DROP SCHEMA accede_capture CASCADE".to_owned());
    if !run(pool, &drops.join("; "), DOING).await? {
        return Err(busy("accede_capture.kept"));
    }
    Ok(removed)
}

/// Calls a function of `tables.sql` for each table, in a transaction of its own, so that no lock is
/// held while another is awaited.
async fn on_each(
    pool: &PgPool,
    function: &str,
    from: &str,
    doing: &'static str,
) -> Result<Vec<String>, Error> {
    let tables = names(pool, from).await?;
    let mut left = tables.clone();
    for _ in 0..ATTEMPTS {
        let mut locked = Vec::new();
        for table in left {
            let name = literal(&table);
            let call = format!("SELECT accede_capture.{function}({name}::regclass)");
            if !attempt(pool, &call, doing).await? {
                locked.push(table);
            }
        }
        left = locked;
        if left.is_empty() {
            return Ok(tables);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(busy(&left.join(", ")))
}

/// Runs `sql`, and retries after lock timeouts. Returns false if the locks were never free.
async fn run(pool: &PgPool, sql: &str, doing: &'static str) -> Result<bool, Error> {
    for _ in 0..ATTEMPTS {
        if attempt(pool, sql, doing).await? {
            return Ok(true);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(false)
}

/// Runs `sql` once. Returns false after a lock timeout or a deadlock.
async fn attempt(pool: &PgPool, sql: &str, doing: &'static str) -> Result<bool, Error> {
    let sql = format!(
        "SET LOCAL lock_timeout = {}; {sql}",
        LOCK_TIMEOUT.as_millis()
    );
    let Err(error) = sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await else {
        return Ok(true);
    };
    match sql_state(&error).as_deref() {
        Some(codes::LOCK_NOT_AVAILABLE | codes::DEADLOCK_DETECTED) => Ok(false),
        _ => Err(Error::database(doing)(error)),
    }
}

async fn names(pool: &PgPool, from: &str) -> Result<Vec<String>, Error> {
    let sql = format!("SELECT name::text {from} ORDER BY 1");
    let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(pool).await;
    let names = rows.and_then(|rows| rows.iter().map(|row| sqlx::Row::try_get(row, 0)).collect());
    names.map_err(Error::database("listing the tables"))
}

fn busy(tables: &str) -> Error {
    let reason = format!(
        "open transactions kept {tables} locked through {ATTEMPTS} attempts; find them in \
         pg_stat_activity, then run the command again to finish"
    );
    crate::error::failed_while("changing the capture", reason)
}
