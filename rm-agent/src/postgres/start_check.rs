//! Checks the database's tables and settings at startup.

use accede_connect::server_version;
use sqlx::{AssertSqlSafe, PgPool, Row as _};

use super::capture;
use crate::{
    at::advice::choose,
    engine::pool::start_check::{
        check_version, failed, in_time, missing, require_migration, wrong_type,
    },
    error::Error,
};

/// Every column that this library uses, and its type.
const COLUMNS: &[(&str, &str, &str)] = &[
    ("undo_log", "xid", "bigint"),
    ("undo_log", "branch_id", "integer"),
    ("undo_log", "rollback_info", "bytea"),
    ("undo_log", "log_status", "smallint"),
    ("undo_log", "log_created", "timestamp with time zone"),
    ("accede_meta", "database_id", "uuid"),
    ("accede_meta", "cluster_id", "uuid"),
    ("accede_meta", "schema_version", "integer"),
];

/// The columns of the fence table, and their types.
const FENCE_COLUMNS: &[(&str, &str, &str)] = &[
    ("accede_fence", "xid", "bigint"),
    ("accede_fence", "branch_id", "integer"),
    ("accede_fence", "status", "smallint"),
    ("accede_fence", "resource", "text"),
    ("accede_fence", "created", "timestamp with time zone"),
    ("accede_fence", "payload", "bytea"),
];

/// The privileges that fences need.
const FENCE_PRIVILEGES: &[(&str, &str)] = &[
    ("accede_fence", "SELECT"),
    ("accede_fence", "INSERT"),
    ("accede_fence", "UPDATE"),
    ("accede_fence", "DELETE"),
];

/// The privileges that phases one and two need.
const PRIVILEGES: &[(&str, &str)] = &[
    ("undo_log", "SELECT"),
    ("undo_log", "INSERT"),
    ("undo_log", "UPDATE"),
    ("undo_log", "DELETE"),
    ("accede_meta", "SELECT"),
    ("accede_meta", "UPDATE"),
];

/// The migrations that a release may lack, each with a function that it creates.
const MIGRATIONS: [(&str, &str); 5] = [
    ("0008", "accede_check_undone"),
    ("0010", "accede_outbox_hold"),
    ("0011", "accede_is_undecided"),
    ("0012", "accede_take_checkpoint"),
    ("0013", "accede_await_writers"),
];

/// Checks the server, tables, columns, the undo log's key, privileges, migrations and the settings
/// that the statement analysis relies on.
pub(crate) async fn check(pool: &PgPool) -> Result<(), Error> {
    in_time(async {
        require_supported_server(pool).await?;
        check_columns(pool, COLUMNS).await?;
        check_key(pool, "undo_log").await?;
        check_privileges(pool, PRIVILEGES).await?;
        check_settings(pool).await?;
        check_migrations(pool).await
    })
    .await
}

/// Refuses a server on which the migrations and the catalog queries would fail with an SQL error.
pub(super) async fn require_supported_server(pool: &PgPool) -> Result<(), Error> {
    let query = sqlx::raw_sql("SELECT current_setting('server_version')");
    let version = query.fetch_one(pool).await.and_then(|row| row.try_get(0));
    let version: String = version.map_err(failed())?;
    server_version::check_postgres(&version).map_err(|old| Error::Configuration(old.to_string()))
}

/// Checks the table of fences, for which a role that only uses AT needs no privileges.
pub(crate) async fn check_fences(pool: &PgPool) -> Result<(), Error> {
    in_time(async {
        check_columns(pool, FENCE_COLUMNS).await?;
        check_key(pool, "accede_fence").await?;
        check_privileges(pool, FENCE_PRIVILEGES).await
    })
    .await
}

/// Checks the connections that undo rows, when they have their own URL.
pub(super) async fn check_undoer(undoer: &PgPool, other: &PgPool) -> Result<(), Error> {
    check(undoer).await?;
    in_time(async {
        let mut databases = Vec::new();
        for pool in [undoer, other] {
            let query = sqlx::raw_sql(
                "SELECT current_database()::text || to_regclass('undo_log')::oid::text
                        || (SELECT min(database_id::text) FROM accede_meta)",
            );
            let row = query.fetch_one(pool).await.map_err(failed())?;
            databases.push(row.try_get::<String, _>(0).map_err(failed())?);
        }
        if databases[0] != databases[1] {
            let option = choose("undo_url", "--undo-url");
            return Err(Error::Configuration(format!(
                "{option} resolves to a different undo_log table than the pool's own URL: it \
                 must name the same database, and its role needs the same search_path"
            )));
        }
        Ok(())
    })
    .await
}

/// Fails only if `undo_log` is Seata's table.
pub(crate) async fn refuse_seata(pool: &PgPool) -> Result<(), Error> {
    // The first column is the XID.
    match check_columns(pool, &COLUMNS[..1]).await {
        Err(seata @ Error::Configuration(_)) => Err(seata),
        _ => Ok(()),
    }
}

async fn check_columns(pool: &PgPool, columns: &[(&str, &str, &str)]) -> Result<(), Error> {
    let found = sqlx::raw_sql(
        "SELECT c.relname::text, a.attname::text, format_type(a.atttypid, NULL), a.attnotnull
         FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_class c ON c.oid = a.attrelid
         WHERE c.oid IN (to_regclass('undo_log'), to_regclass('accede_meta'), to_regclass('accede_fence'))
           AND a.attnum > 0 AND NOT a.attisdropped",
    )
    .fetch_all(pool)
    .await
    .map_err(failed())?;
    for (table, column, expected) in columns {
        let mut in_table = found
            .iter()
            .filter(|row| row.try_get::<&str, _>(0).is_ok_and(|t| t == *table))
            .peekable();
        if in_table.peek().is_none() {
            return missing(format!(
                "the table {table} does not exist in the search_path"
            ));
        }
        let row = in_table.find(|row| row.try_get::<&str, _>(1).is_ok_and(|c| c == *column));
        let Some(row) = row else {
            return missing(format!("the table {table} has no column {column}"));
        };
        let actual: String = row.try_get(2).map_err(failed())?;
        if actual != *expected {
            return wrong_type(table, column, &actual, expected);
        }
        let not_null: bool = row.try_get(3).map_err(failed())?;
        if matches!(*column, "log_created" | "created") && !not_null {
            return missing(format!("{table}.{column} is not declared NOT NULL"));
        }
    }
    Ok(())
}

async fn check_privileges(pool: &PgPool, privileges: &[(&str, &str)]) -> Result<(), Error> {
    for (table, privilege) in privileges {
        let query = format!("SELECT has_table_privilege(to_regclass('{table}'), '{privilege}')");
        let granted = sqlx::raw_sql(AssertSqlSafe(query)).fetch_one(pool).await;
        if !granted.map_err(failed())?.try_get(0).map_err(failed())? {
            return Err(Error::Configuration(format!(
                "the database role has no {privilege} privilege on {table}; run GRANT SELECT, \
                 INSERT, UPDATE, DELETE ON undo_log, accede_fence, accede_meta, accede_outbox, \
                 accede_unsettled, accede_parked TO <role>"
            )));
        }
    }
    Ok(())
}

async fn check_key(pool: &PgPool, table: &str) -> Result<(), Error> {
    let query = format!(
        "SELECT ARRAY(SELECT a.attname::text FROM unnest(i.indkey::int2[]) k
                JOIN pg_catalog.pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k)
         FROM pg_catalog.pg_index i
         WHERE i.indrelid = to_regclass('{table}') AND i.indisprimary"
    );
    let row = sqlx::raw_sql(AssertSqlSafe(query))
        .fetch_optional(pool)
        .await;
    let row = row.map_err(failed())?;
    let key: Option<Vec<String>> = row
        .map(|row| row.try_get(0))
        .transpose()
        .map_err(failed())?;
    match key {
        Some(columns) if columns == ["xid", "branch_id"] => Ok(()),
        _ => missing(format!(
            "the primary key of {table} is not (xid, branch_id)"
        )),
    }
}

async fn check_migrations(pool: &PgPool) -> Result<(), Error> {
    let exists = MIGRATIONS.map(|(_, function)| format!("to_regproc('{function}') IS NOT NULL"));
    let query = sqlx::raw_sql(AssertSqlSafe(format!("SELECT {}", exists.join(", "))));
    let row = query.fetch_one(pool).await.map_err(failed())?;
    for (column, (number, _)) in MIGRATIONS.into_iter().enumerate() {
        require_migration(number, row.try_get(column).map_err(failed())?)?;
    }
    Ok(())
}

/// Refuses the capture of an earlier release, with which a rollback could damage rows.
pub(super) async fn check_capture(pool: &PgPool) -> Result<(), Error> {
    if capture::is_outdated(pool).await.map_err(failed())? {
        return Err(Error::Configuration(capture::OUTDATED.to_owned()));
    }
    Ok(())
}

async fn check_settings(pool: &PgPool) -> Result<(), Error> {
    let row = sqlx::raw_sql(
        "SELECT current_setting('standard_conforming_strings'),
                (SELECT max(schema_version) FROM accede_meta)",
    )
    .fetch_one(pool)
    .await
    .map_err(failed())?;
    if row.try_get::<&str, _>(0).map_err(failed())? != "on" {
        return Err(Error::Configuration(
            "standard_conforming_strings is off; AT parses statements as standard SQL, so \
             turn it on for this role or database"
                .to_owned(),
        ));
    }
    let version: Option<i32> = row.try_get(1).map_err(failed())?;
    check_version(version.map(i64::from))
}
