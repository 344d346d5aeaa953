//! Checks the database's tables and settings at startup.

use accede_connect::server_version;
use sqlx::{MySqlPool, Row as _};

use super::server::Server;
use crate::{
    engine::pool::start_check::{self, failed, in_time, missing, wrong_type},
    error::Error,
};

/// Every column that this library uses, its type, and whether it may be NULL.
const COLUMNS: &[(&str, &str, &str, &str)] = &[
    ("undo_log", "xid", "bigint", "NO"),
    ("undo_log", "branch_id", "int", "NO"),
    ("undo_log", "rollback_info", "longblob", "NO"),
    ("undo_log", "log_status", "smallint", "NO"),
    ("undo_log", "log_created", "datetime", "NO"),
    ("accede_meta", "database_id", "char", "NO"),
    ("accede_meta", "cluster_id", "char", "YES"),
    ("accede_meta", "schema_version", "int", "NO"),
];

/// Like [`COLUMNS`], for the fence table.
const FENCE_COLUMNS: &[(&str, &str, &str, &str)] = &[
    ("accede_fence", "xid", "bigint", "NO"),
    ("accede_fence", "branch_id", "int", "NO"),
    ("accede_fence", "status", "smallint", "NO"),
    ("accede_fence", "resource", "varchar", "NO"),
    ("accede_fence", "created", "datetime", "NO"),
    ("accede_fence", "payload", "mediumblob", "YES"),
];

/// Checks the server, tables, columns, the undo log's key and engine, and what the
/// role may see.
pub(crate) async fn check(pool: &MySqlPool) -> Result<(), Error> {
    in_time(check_all(pool)).await
}

/// Checks the table of fences, for which a role that only uses AT needs no privileges.
pub(crate) async fn check_fences(pool: &MySqlPool) -> Result<(), Error> {
    in_time(async {
        check_columns(pool, FENCE_COLUMNS).await?;
        check_key(pool, "accede_fence").await
    })
    .await
}

async fn check_all(pool: &MySqlPool) -> Result<(), Error> {
    check_server(pool).await?;
    check_columns(pool, COLUMNS).await?;
    check_key(pool, "undo_log").await?;
    check_version(pool).await?;
    let newest = sqlx::raw_sql(
        "SELECT 1 FROM information_schema.COLUMNS
         WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'undo_log' AND COLUMN_NAME = 'undone_by'",
    );
    let found = newest.fetch_all(pool).await.map_err(failed())?;
    start_check::require_migration("0008", !found.is_empty())
}

/// Fails only if `undo_log` is Seata's table.
pub(crate) async fn refuse_seata(pool: &MySqlPool) -> Result<(), Error> {
    // The first column is the XID.
    match check_columns(pool, &COLUMNS[..1]).await {
        Err(seata @ Error::Configuration(_)) => Err(seata),
        _ => Ok(()),
    }
}

async fn check_columns(
    pool: &MySqlPool,
    columns: &[(&str, &str, &str, &str)],
) -> Result<(), Error> {
    let found: Vec<(String, String, String, String)> = sqlx::query_as(
        "SELECT CAST(TABLE_NAME AS CHAR), CAST(COLUMN_NAME AS CHAR), CAST(DATA_TYPE AS CHAR),
                CAST(IS_NULLABLE AS CHAR)
         FROM information_schema.COLUMNS
         WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN ('undo_log', 'accede_meta', 'accede_fence')",
    )
    .fetch_all(pool)
    .await
    .map_err(failed())?;
    for (table, column, expected, nullable) in columns {
        if !found.iter().any(|row| row.0 == *table) {
            return missing(format!("the table {table} does not exist in the database"));
        }
        let Some(row) = found.iter().find(|row| row.0 == *table && row.1 == *column) else {
            return missing(format!("the table {table} has no column {column}"));
        };
        if row.2 != *expected {
            return wrong_type(table, column, &row.2, expected);
        }
        if row.3 != *nullable && *nullable == "NO" {
            return missing(format!("{table}.{column} is not declared NOT NULL"));
        }
    }
    Ok(())
}

async fn check_key(pool: &MySqlPool, table: &str) -> Result<(), Error> {
    // Unless each view is compared with constants, MariaDB opens every table of the server.
    let key: Vec<(String, String)> = sqlx::query_as(
        "SELECT CAST(s.COLUMN_NAME AS CHAR), CAST(t.ENGINE AS CHAR)
         FROM information_schema.STATISTICS s
         JOIN information_schema.TABLES t
           ON t.TABLE_SCHEMA = s.TABLE_SCHEMA AND t.TABLE_NAME = s.TABLE_NAME
         WHERE s.TABLE_SCHEMA = DATABASE() AND s.TABLE_NAME = ?
           AND t.TABLE_SCHEMA = DATABASE() AND t.TABLE_NAME = ?
           AND s.INDEX_NAME = 'PRIMARY' ORDER BY s.SEQ_IN_INDEX",
    )
    .bind(table)
    .bind(table)
    .fetch_all(pool)
    .await
    .map_err(failed())?;
    if !key
        .iter()
        .map(|row| row.0.as_str())
        .eq(["xid", "branch_id"])
    {
        return missing(format!(
            "the primary key of {table} is not (xid, branch_id)"
        ));
    }
    if key.iter().any(|row| row.1 != "InnoDB") {
        return missing(format!("{table} is not an InnoDB table"));
    }
    Ok(())
}

async fn check_version(pool: &MySqlPool) -> Result<(), Error> {
    let found: Option<i32> = sqlx::query_scalar("SELECT MAX(schema_version) FROM accede_meta")
        .fetch_one(pool)
        .await
        .map_err(failed())?;
    start_check::check_version(found.map(i64::from))
}

async fn check_server(pool: &MySqlPool) -> Result<(), Error> {
    let row = sqlx::query(
        "SELECT CAST(VERSION() AS CHAR), CAST(@@global.innodb_flush_log_at_trx_commit AS CHAR),
                CAST(@@log_bin + 0 AS CHAR), CAST(@@global.binlog_format AS CHAR)
                /*!80000 , CAST(@@performance_schema + 0 AS CHAR)*/",
    )
    .fetch_one(pool)
    .await
    .map_err(failed())?;
    let text = |index: usize| row.try_get::<String, _>(index).map_err(failed());
    let wrong = |what: String| Err(Error::Configuration(what));
    let version = text(0)?;
    check_server_version(&version)?;
    let is_mysql = Server::read(&version) == Server::MySql;
    // MariaDB skips the last column.
    if is_mysql && row.len() < 5 {
        return wrong(format!(
            "the server is MariaDB, but reports the version {version}, so the agent would take it \
             for MySQL; remove the server's setting `version`, or add \"-MariaDB\" to it"
        ));
    }
    if is_mysql && text(4)? != "1" {
        return wrong(
            "performance_schema is off, so the agent cannot see running statements and could \
             purge a marker that a delayed branch still needs; set performance_schema = ON and \
             restart the server"
                .to_owned(),
        );
    }
    let flush = text(1)?;
    if flush != "1" && flush != "3" {
        return wrong(format!(
            "innodb_flush_log_at_trx_commit is {flush}: a crash would lose acknowledged \
             commits; set it to 1"
        ));
    }
    if text(2)? == "1" && text(3)? == "STATEMENT" {
        return wrong(
            "binlog_format is STATEMENT, which does not allow writes at READ COMMITTED; set \
             it to MIXED or ROW"
                .to_owned(),
        );
    }
    if !sees_triggers(pool).await? {
        return wrong(
            "the database user cannot see triggers, so their writes would go unnoticed; run \
             GRANT TRIGGER ON <database>.* TO <user>"
                .to_owned(),
        );
    }
    Ok(())
}

/// Refuses an unsupported server before any table is created there.
pub(super) async fn require_supported_server(pool: &MySqlPool) -> Result<(), Error> {
    let version = sqlx::query_scalar::<_, String>("SELECT CAST(VERSION() AS CHAR)");
    check_server_version(&version.fetch_one(pool).await.map_err(failed())?)
}

fn check_server_version(version: &str) -> Result<(), Error> {
    server_version::check_mysql(version).map_err(|old| Error::Configuration(old.to_string()))
}

/// Whether the user has the TRIGGER privilege on the whole database: directly, through an active
/// role or through PUBLIC. Only SHOW GRANTS covers all three.
async fn sees_triggers(pool: &MySqlPool) -> Result<bool, Error> {
    let grants = sqlx::raw_sql("/*M!SET STATEMENT sql_quote_show_create = 1 FOR*/ SHOW GRANTS")
        .fetch_all(pool)
        .await
        .map_err(failed())?;
    for row in grants {
        let grant: String = row.try_get(0).map_err(failed())?;
        let covers = match triggers_of(&grant) {
            None => false,
            Some(databases) => sqlx::query_scalar::<_, i64>("SELECT DATABASE() LIKE ?")
                .bind(databases)
                .fetch_one(pool)
                .await
                .map_err(failed())?
                .eq(&1),
        };
        if covers {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Parses a line of SHOW GRANTS. If it gives the TRIGGER privilege on whole databases, returns
/// their names as a LIKE pattern.
fn triggers_of(grant: &str) -> Option<String> {
    let (privileges, place) = grant.strip_prefix("GRANT ")?.split_once(" ON ")?;
    if !privileges
        .split(", ")
        .any(|one| matches!(one, "TRIGGER" | "ALL PRIVILEGES"))
    {
        return None;
    }
    if place.starts_with("*.* ") {
        return Some("%".to_owned());
    }
    let (database, _) = place.strip_prefix('`')?.split_once("`.* TO ")?;
    Some(database.replace("``", "`"))
}

#[cfg(test)]
mod tests {
    use super::triggers_of;

    #[test]
    fn show_grants_line_yields_databases_with_trigger_privilege() {
        for (grant, databases) in [
            (
                "GRANT ALL PRIVILEGES ON *.* TO `root`@`localhost` WITH GRANT OPTION",
                Some("%"),
            ),
            (
                "GRANT SELECT, TRIGGER ON `shop`.* TO `clerks`",
                Some("shop"),
            ),
            (r"GRANT TRIGGER ON `shop\_1`.* TO PUBLIC", Some(r"shop\_1")),
            ("GRANT TRIGGER ON `a``b`.* TO `u`@`%`", Some("a`b")),
            ("GRANT SELECT ON `shop`.* TO `u`@`%`", None),
            ("GRANT TRIGGER ON `shop`.`stock` TO `u`@`%`", None),
            ("GRANT `clerks` TO `u`@`%`", None),
            ("SET DEFAULT ROLE `clerks` FOR `u`@`%`", None),
        ] {
            assert_eq!(triggers_of(grant).as_deref(), databases, "{grant}");
        }
    }
}
