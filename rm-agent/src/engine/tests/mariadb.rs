//! Runs the shared tests on a real MariaDB server, or on MySQL if `ACCEDE_TEST_SERVER` selects it.

use std::time::Duration;

use accede_test_servers::mariadb::{self, is_mysql};
use futures_util::future::BoxFuture;
use sqlx::{
    AssertSqlSafe, Connection as _, MySql, MySqlConnection, MySqlPool, Row as _,
    mysql::{MySqlQueryResult, MySqlRow},
};
use tempfile::TempDir;

use super::{On, TestDatabase, numbers, xa::Server};
use crate::{
    Error, RmAgent, RmAgentBuilder,
    at::mysql::quote,
    engine::{
        AtPool,
        phase_two::{finish::BranchKey, ledger},
    },
};

impl TestDatabase for MySql {
    const ON: On = On::MariaDb;
    const UNREACHABLE_URL: &'static str = "mysql://x@127.0.0.1:1/x";
    const END_SESSION: &'static str = "KILL CONNECTION_ID()";
    const SLOW: &'static str = "SLEEP(0.3) = 0";

    fn create() -> BoxFuture<'static, (String, Option<TempDir>)> {
        Box::pin(async { (mariadb::database().await, None) })
    }

    /// On MySQL, creates the sequence tables that MariaDB has built in, such as `seq_1_to_9`.
    fn adapt(setup: &str) -> String {
        let mut made = String::new();
        for name in setup.split(|c: char| !c.is_alphanumeric() && c != '_') {
            let Some((first, last)) = name
                .strip_prefix("seq_")
                .and_then(|name| name.split_once("_to_"))
                .filter(|_| is_mysql())
            else {
                continue;
            };
            made += &format!(
                "CREATE TABLE IF NOT EXISTS {name} (seq INT PRIMARY KEY) \
                 WITH RECURSIVE counted (seq) AS \
                 (SELECT {first} UNION ALL SELECT seq + 1 FROM counted WHERE seq < {last}) \
                 SELECT seq FROM counted; "
            );
        }
        made + setup
    }

    fn accepts(sql: &str) -> bool {
        !is_mysql()
            || !(sql.contains("RETURNING") || sql.starts_with("INSERT") && sql.contains("SELECT"))
    }

    /// Every row as the hexadecimal form of all its columns.
    fn dump<'a>(pool: &'a MySqlPool, table: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let columns: Vec<(String, String)> = sqlx::query_as(
                "SELECT CAST(COLUMN_NAME AS CHAR), CAST(DATA_TYPE AS CHAR)
                 FROM information_schema.COLUMNS
                 WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = ? ORDER BY ORDINAL_POSITION",
            )
            .bind(table)
            .fetch_all(pool)
            .await
            .expect("readable");
            let shown: Vec<String> = columns
                .iter()
                .map(|(name, kind)| {
                    let name = quote(name);
                    let value = match kind.as_str() {
                        // Casting to DOUBLE keeps all digits, and the sign of zero.
                        "float" | "double" => format!("CAST(CAST({name} AS DOUBLE) AS CHAR)"),
                        "enum" | "set" => format!("CONCAT({name} + 0, ':', {name})"),
                        _ => format!("CAST({name} AS BINARY)"),
                    };
                    format!("COALESCE(HEX({value}), 'NULL')")
                })
                .collect();
            let sql = format!("SELECT {} FROM {}", shown.join(", "), quote(table));
            let rows = sqlx::query(AssertSqlSafe(sql)).fetch_all(pool).await;
            let rows = rows.unwrap_or_else(|error| panic!("{table}: {error}"));
            let line = |row: &MySqlRow| {
                let values = (0..row.len()).map(|column| row.get::<String, _>(column));
                values.collect::<Vec<_>>().join("|")
            };
            let mut lines: Vec<String> = rows.iter().map(line).collect();
            lines.sort();
            lines
        })
    }

    fn rows_affected(done: &MySqlQueryResult) -> u64 {
        done.rows_affected()
    }

    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder {
        agent.mariadb(resource, url)
    }

    fn pool_of(agent: &RmAgent, resource: &str) -> Result<AtPool<Self>, Error> {
        agent.mariadb_pool(resource)
    }
}

impl Server for MySql {
    const SESSION: &'static str = "SELECT CAST(CONNECTION_ID() AS SIGNED)";
    const NOTE: &'static str = "CREATE FUNCTION note() RETURNS INT MODIFIES SQL DATA
        BEGIN INSERT INTO heap VALUES ('x'); RETURN 1; END";
    const TOUCH: &'static str = "CREATE TRIGGER touch BEFORE UPDATE ON stock FOR EACH ROW
        SET NEW.note = 'touched'";
    const UNTOUCH: &'static str = "DROP TRIGGER touch";
    const SET_LEVEL: &'static str = "SET SESSION TRANSACTION ISOLATION LEVEL";
    const ROLL_BACK_PREPARED: &'static str = "XA ROLLBACK";

    fn terminate(pool: &MySqlPool, session: i64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let kill = format!("KILL CONNECTION {session}");
            let killed = sqlx::raw_sql(AssertSqlSafe(kill)).execute(pool);
            killed.await.expect("killed");
            // The session ends asynchronously. On MySQL 8.0, it sometimes stays listed as killed.
            let list = "SELECT ID FROM information_schema.PROCESSLIST \
                        WHERE NOT (COMMAND = 'Killed' AND TIME >= 3)";
            let ended = async {
                while numbers(pool, list).await.contains(&session) {
                    tokio::task::yield_now().await;
                }
            };
            let ended = tokio::time::timeout(Duration::from_secs(20), ended);
            ended.await.expect("ended");
        })
    }

    fn dies_on_insert(table: &str, condition: &str) -> String {
        format!(
            "CREATE TRIGGER die BEFORE INSERT ON {table} FOR EACH ROW
             IF {condition} THEN KILL CONNECTION CONNECTION_ID(); END IF"
        )
    }

    fn survives(_: &str) -> String {
        "DROP TRIGGER die".to_owned()
    }

    fn foreign_names(url: &str, ours: &str) -> Vec<String> {
        let (_, database) = url.rsplit_once('/').expect("the URL has a database");
        let cluster = &ours["'accede:".len()..][..32];
        let other = ours.trim_end_matches(|end: char| end != ':');
        vec![
            format!("'mine','{database}'"),
            format!("X'ff','{database}'"),
            ours.replace(cluster, &"0".repeat(32)),
            // An XA transaction name like the agent's, but with a different format id.
            format!("{other}{:016x}',7", 77),
        ]
    }

    fn prepare_foreign<'a>(url: &'a str, name: &'a str, sql: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut other = MySqlConnection::connect(url).await.expect("connects");
            let prepare = format!("XA START {name}; {sql}; XA END {name}; XA PREPARE {name}");
            let prepared = sqlx::raw_sql(AssertSqlSafe(prepare)).execute(&mut other);
            prepared.await.expect("prepared");
            other.close().await.expect("closes");
        })
    }

    fn name<'a>(
        pool: &'a AtPool<Self>,
        key: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let meta = ledger::read_meta(pool.phase_two()).await.expect("reads");
            let cluster = meta.cluster_id.expect("tied").simple();
            let database = meta.database_id.simple();
            let token = u64::from_be_bytes(payload.try_into().expect("eight bytes"));
            format!("'accede:{cluster}:{}','{database}:{token:016x}'", key.xid)
        })
    }
}

everywhere!(MySql);
on_servers!(MySql);
