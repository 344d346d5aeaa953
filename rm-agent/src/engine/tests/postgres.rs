//! Runs the shared tests on a real PostgreSQL server.

use accede_test_servers::postgres;
use futures_util::future::BoxFuture;
use sqlx::{
    AssertSqlSafe, Connection as _, PgConnection, PgPool, Postgres, postgres::PgQueryResult,
};
use tempfile::TempDir;

use super::{On, TestDatabase, xa::Server, xid};
use crate::{
    Error, RmAgent, RmAgentBuilder,
    engine::{
        AtPool,
        phase_two::{finish::BranchKey, ledger},
    },
};

impl TestDatabase for Postgres {
    const ON: On = On::Postgres;
    const UNREACHABLE_URL: &'static str = "postgres://x@127.0.0.1:1/x";
    const END_SESSION: &'static str = "SELECT pg_terminate_backend(pg_backend_pid())";
    const LONG: [&'static str; 2] = ["text", "bytea"];
    const SLOW: &'static str = "pg_sleep(0.3) IS NOT NULL";
    const PARAMETER: &'static str = "$1";

    fn create() -> BoxFuture<'static, (String, Option<TempDir>)> {
        Box::pin(async { (postgres::database().await, None) })
    }

    fn dump<'a>(pool: &'a PgPool, table: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let rows = format!("SELECT whole::text FROM {table} whole ORDER BY 1");
            let rows = sqlx::query_scalar(AssertSqlSafe(rows)).fetch_all(pool);
            rows.await.expect("the table can be read")
        })
    }

    fn rows_affected(done: &PgQueryResult) -> u64 {
        done.rows_affected()
    }

    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder {
        agent.postgres(resource, url)
    }

    fn pool_of(agent: &RmAgent, resource: &str) -> Result<AtPool<Self>, Error> {
        agent.postgres_pool(resource)
    }
}

impl Server for Postgres {
    const SESSION: &'static str = "SELECT pg_backend_pid()::bigint";
    const NOTE: &'static str = "CREATE FUNCTION note() RETURNS bigint LANGUAGE sql AS
        'INSERT INTO heap VALUES (''x''); SELECT 1::bigint'";
    const TOUCH: &'static str = "
        CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS
          'BEGIN NEW.note = ''touched''; RETURN NEW; END';
        CREATE TRIGGER touch BEFORE UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION touch()";
    const UNTOUCH: &'static str = "DROP TRIGGER touch ON stock";
    const SET_LEVEL: &'static str = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL";
    const ROLL_BACK_PREPARED: &'static str = "ROLLBACK PREPARED";

    fn terminate(pool: &PgPool, session: i64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let terminate = sqlx::query("SELECT pg_terminate_backend($1::integer, 5000)")
                .bind(session)
                .execute(pool);
            terminate.await.expect("terminates");
        })
    }

    fn dies_on_insert(table: &str, condition: &str) -> String {
        format!(
            "CREATE FUNCTION die() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(5);
              RETURN NEW; END';
             CREATE TRIGGER die BEFORE INSERT ON {table} FOR EACH ROW WHEN ({condition})
             EXECUTE FUNCTION die()"
        )
    }

    fn survives(table: &str) -> String {
        format!("DROP TRIGGER die ON {table}; DROP FUNCTION die")
    }

    fn foreign_names(url: &str, _: &str) -> Vec<String> {
        let (_, database) = url.rsplit_once('/').expect("the URL has a database");
        let cluster = "0".repeat(32);
        vec![
            format!("'accede:{cluster}:{}:1{database}'", xid(1)),
            format!("'mine-{database}'"),
        ]
    }

    fn prepare_foreign<'a>(url: &'a str, name: &'a str, sql: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut other = PgConnection::connect(url).await.expect("connects");
            let prepare = format!("BEGIN; {sql}; PREPARE TRANSACTION {name}");
            let prepared = sqlx::raw_sql(AssertSqlSafe(prepare)).execute(&mut other);
            prepared.await.expect("prepared");
            other.close().await.expect("closes");
        })
    }

    fn name<'a>(pool: &'a AtPool<Self>, key: BranchKey, _: &'a [u8]) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let meta = ledger::read_meta(pool.phase_two()).await.expect("reads");
            let cluster = meta.cluster_id.expect("tied").simple();
            format!("accede:{cluster}:{}:{}", key.xid, key.branch)
        })
    }
}

everywhere!(Postgres);
on_servers!(Postgres);
shared_tests! { Postgres:
    cancelled { branch_can_only_roll_back_after_a_failed_statement }
    dependent_rows { changes_to_interdependent_rows_are_undone_in_batches }
}
