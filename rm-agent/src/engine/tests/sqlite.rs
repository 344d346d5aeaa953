//! Runs the shared tests on real SQLite files.

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Row as _, Sqlite, SqlitePool, sqlite::SqliteQueryResult};
use tempfile::TempDir;

use super::{On, TestDatabase};
use crate::{Error, RmAgent, RmAgentBuilder, at::table::quote, engine::AtPool};

/// Creates a temporary directory, in memory if possible, because durable commits to disk are slow.
pub(crate) fn folder() -> TempDir {
    let shared = std::path::Path::new("/dev/shm");
    let parent = if shared.is_dir() {
        shared.into()
    } else {
        std::env::temp_dir()
    };
    let folder = tempfile::Builder::new()
        .prefix("accede-rm-test-")
        .tempdir_in(parent);
    folder.expect("a folder")
}

impl TestDatabase for Sqlite {
    const ON: On = On::Sqlite;
    const UNREACHABLE_URL: &'static str = "sqlite:///nowhere/shop.db";
    const SLOW: &'static str = "(WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n
        WHERE i < 300000) SELECT MAX(i) FROM n) > 0";

    fn create() -> BoxFuture<'static, (String, Option<TempDir>)> {
        let folder = folder();
        let url = format!("sqlite://{}", folder.path().join("shop.db").display());
        Box::pin(std::future::ready((url, Some(folder))))
    }

    /// Dumps each row's rowid, if it has one, and the storage class and bytes of every column,
    /// including generated ones.
    fn dump<'a>(pool: &'a SqlitePool, table: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let names: Vec<String> = sqlx::query_scalar("SELECT name FROM pragma_table_xinfo(?)")
                .bind(table)
                .fetch_all(pool)
                .await
                .expect("readable");
            let without: bool =
                sqlx::query_scalar("SELECT wr FROM pragma_table_list WHERE name = ?")
                    .bind(table)
                    .fetch_one(pool)
                    .await
                    .expect("readable");
            let mut shown: Vec<String> = names
                .iter()
                .map(|name| {
                    let name = quote(name);
                    // This format distinguishes all real values except for the sign of zero.
                    format!(
                        "typeof({name}) || ':' || COALESCE(CASE typeof({name}) \
                         WHEN 'real' THEN format('%!.20g', {name}) \
                         ELSE hex(CAST({name} AS BLOB)) END, '')"
                    )
                })
                .collect();
            if !without {
                shown.insert(0, "_rowid_".to_owned());
            }
            let shown = shown.join(" || '|' || ");
            let sql = format!("SELECT CAST({shown} AS TEXT) FROM {}", quote(table));
            let rows = sqlx::query(AssertSqlSafe(sql)).fetch_all(pool).await;
            let rows = rows.unwrap_or_else(|error| panic!("{table}: {error}"));
            rows.iter().map(|row| row.get(0)).collect()
        })
    }

    fn rows_affected(done: &SqliteQueryResult) -> u64 {
        done.rows_affected()
    }

    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder {
        agent.sqlite(resource, url)
    }

    fn pool_of(agent: &RmAgent, resource: &str) -> Result<AtPool<Self>, Error> {
        agent.sqlite_pool(resource)
    }
}

everywhere!(Sqlite);
shared_tests! { Sqlite: cancelled { branch_can_only_roll_back_after_a_failed_statement } }
