//! Tests that code written for sqlx works in global transactions.

use accede_rm_agent::{
    Error, any,
    message::{Message, Publish as _},
    postgres, schema, suspend,
};
use accede_testkit::{BoxError, TestService};
use sqlx::{Acquire, PgPool, PgTransaction, Postgres, query, query_scalar, raw_sql};

type Result = std::result::Result<(), BoxError>;

const TABLE: &str =
    "CREATE TABLE stock (id int PRIMARY KEY, n int); INSERT INTO stock VALUES (1, 0)";
const ADD: &str = "UPDATE stock SET n = n + 1 WHERE id = 1";
const SUM: &str = "SELECT sum(n) * 1e0 FROM stock";

fn is_refused<T>(result: sqlx::Result<T>, words: &str) -> bool {
    result.is_err_and(|error| {
        Error::from_sqlx(&error).is_some_and(|own| own.to_string().contains(words))
    })
}

macro_rules! on_each_database {
    ($($name:ident: $database:ty, $url:expr, $serializable:expr;)*) => {$(mod $name {
        use super::*;

        async fn start() -> std::result::Result<(sqlx::Pool<$database>, TestService<$database>, impl Sized), BoxError> {
            let home = tempfile::tempdir()?;
            let url: String = $url(home.path()).await;
            let pool = sqlx::Pool::<$database>::connect(&url).await?;
            raw_sql(TABLE).execute(&pool).await?;
            let service = TestService::start(&pool).await?;
            Ok((pool, service, home))
        }

        async fn n(pool: &sqlx::Pool<$database>) -> i32 {
            query_scalar("SELECT n FROM stock WHERE id = 1").fetch_one(pool).await.expect("a row")
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn connection_commits_each_statement_in_the_current_global_transaction() -> Result {
            let (pool, service, _home) = start().await?;
            let mut connection = service.pool.acquire().await?;
            query(ADD).execute(&mut *connection).await?;
            assert_eq!(n(&pool).await, 1);
            service.rollback(async {
                query(ADD).execute(&mut *connection).await?;
                assert_eq!(n(&pool).await, 2);
                query("INSERT INTO stock VALUES (1, 0)").execute(&mut *connection).await.expect_err("a duplicate");
                assert!(is_refused(connection.raw().await, "begin a transaction"));
                let mut dropped = connection.begin().await?;
                query(ADD).execute(&mut *dropped).await?;
                drop(dropped);
                let mut tx = connection.begin().await?;
                query(ADD).execute(&mut *tx).await?;
                let mut nested = tx.begin().await?;
                query(ADD).execute(&mut *nested).await?;
                nested.rollback().await?;
                assert_eq!(n(&pool).await, 2);
                tx.commit().await?;
                assert_eq!(n(&pool).await, 3);
                Ok::<_, sqlx::Error>(())
            }).await??;
            assert_eq!(n(&pool).await, 1);
            service.commit(query(ADD).execute(&mut *connection)).await??;
            assert!(is_refused(Acquire::begin(&mut *connection).await, "begin a transaction"));
            let mut tx = connection.begin().await?;
            query(ADD).execute(&mut *tx).await?;
            tx.commit().await?;
            connection.publish(Message::new("counted", "3")).await?;
            drop(connection);
            assert_eq!(n(&pool).await, 3);
            service.shutdown().await
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn custom_begin_statement_sets_the_isolation_level_and_cannot_hide_a_write() -> Result {
            let (pool, service, _home) = start().await?;
            let begin = "BEGIN ISOLATION LEVEL SERIALIZABLE";
            let work = async || {
                let mut tx = service.pool.begin_with(begin).await?;
                query(SUM).execute(&mut *tx).await?;
                $serializable(&mut tx, &pool).await?;
                query(ADD).execute(&mut *tx).await?;
                tx.commit().await
            };
            work().await?;
            service.rollback(work()).await??;
            assert_eq!(n(&pool).await, 1);
            let hidden = service.rollback(service.pool.begin_with("BEGIN; DELETE FROM stock")).await?;
            assert!(is_refused(hidden, "DELETE"));
            service.shutdown().await
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn sqlxs_own_connection_is_refused_if_its_writes_could_not_be_undone() -> Result {
            let (pool, service, _home) = start().await?;
            // Check that an `AtPoolBuilder` can be created from the application's pool, whose
            // options it copies.
            drop(any::AtPoolBuilder::from(&pool));
            service.commit(async {
                let mut tx = service.pool.begin().await?;
                assert!(is_refused(Acquire::acquire(&mut *tx).await, "undone"));
                query(ADD).execute(&mut *tx).await?;
                tx.commit().await
            }).await??;
            for commits in [true, false] {
                let mut tx = service.pool.begin().await?;
                let mut nested = Acquire::begin(&mut tx).await?;
                query(ADD).execute(&mut *nested).await?;
                nested.commit().await?;
                if commits { tx.commit().await? } else { tx.rollback().await? }
            }
            assert_eq!(n(&pool).await, 2);
            service.shutdown().await
        }
    })*};
}

on_each_database! {
    on_postgres: Postgres, async |_| accede_test_servers::postgres::database().await,
        async |tx: &mut postgres::AtTransaction, _| {
            let level = query_scalar("SELECT current_setting('transaction_isolation')");
            let level: String = level.fetch_one(tx).await?;
            assert_eq!(level, "serializable");
            Ok::<_, sqlx::Error>(())
        };
    on_mariadb: sqlx::MySql, async |_| accede_test_servers::mariadb::database().await,
        async |_: &mut accede_rm_agent::mariadb::AtTransaction, other: &sqlx::MySqlPool| {
            // At the serializable level, a plain read locks its rows.
            query("SELECT n FROM stock FOR UPDATE NOWAIT").execute(other).await.expect_err("locked");
            Ok::<_, sqlx::Error>(())
        };
    on_sqlite: sqlx::Sqlite,
        async |home: &std::path::Path| format!("sqlite://{}/db?mode=rwc", home.display()),
        async |_: &mut accede_rm_agent::sqlite::AtTransaction, _| Ok::<_, sqlx::Error>(());
}

/// This function and the next use only sqlx's types, as a third-party crate would.
async fn takes_acquire(on: impl Acquire<'_, Database = Postgres>) -> sqlx::Result<()> {
    let mut tx = on.begin().await?;
    takes_transaction(&mut tx).await?;
    tx.commit().await
}

async fn takes_transaction(tx: &mut PgTransaction<'_>) -> sqlx::Result<()> {
    query(ADD).execute(&mut **tx).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn capture_undoes_copy_and_writes_through_raw_sqlx_connections() -> Result {
    let url = accede_test_servers::postgres::database().await;
    let pool = PgPool::connect(&url).await?;
    raw_sql(TABLE).execute(&pool).await?;
    schema::create(&url).await?;
    schema::capture(&url, &[]).await?;
    let service = TestService::start(&pool).await?;
    let sum = async || {
        query_scalar::<_, i64>("SELECT sum(n) FROM stock")
            .fetch_one(&pool)
            .await
    };
    let work = async || {
        let mut tx = service.pool.begin().await?;
        query(ADD).execute(&mut *tx).await?;
        takes_acquire(&mut *tx).await?;
        takes_transaction(&mut Acquire::begin(&mut tx).await?).await?;
        let mut copy = tx.copy_in_raw("COPY stock FROM STDIN (FORMAT csv)").await?;
        copy.send(&b"2,10\n3,20\n"[..]).await?;
        copy.finish().await?;
        query("UPDATE stock SET n = n + 100 WHERE id = 3")
            .execute(&mut *tx)
            .await?;
        tx.commit().await?;
        assert_eq!(sum().await?, 132, "the dropped savepoint is rolled back");
        Ok::<_, sqlx::Error>(())
    };
    service.rollback(work()).await??;
    assert_eq!(sum().await?, 0);
    service.commit(work()).await??;
    assert_eq!(sum().await?, 132);

    // If the application ignores a failed statement, the commit must fail instead of reporting
    // success.
    let swallows = async {
        let mut tx = service.pool.begin().await?;
        takes_acquire(&mut *tx).await?;
        let _ = query("SELECT 1 / 0").execute(tx.raw().await?).await;
        tx.commit().await
    };
    service
        .rollback(swallows)
        .await?
        .expect_err("the transaction has failed");
    service.shutdown().await
}

#[tokio::test]
async fn plain_pool_logs_a_warning_inside_a_global_transaction() -> Result {
    let log = tempfile::NamedTempFile::new()?;
    let subscriber = tracing_subscriber::fmt()
        .with_writer(log.reopen()?)
        .finish();
    let _logs = tracing::subscriber::set_default(subscriber);
    let warnings =
        || std::fs::read_to_string(&log).map(|text| text.matches("pool.plain() is used").count());
    let pool = PgPool::connect(&accede_test_servers::postgres::database().await).await?;
    raw_sql(TABLE).execute(&pool).await?;
    let service = TestService::start(&pool).await?;
    let stored = service.pool.plain().clone();
    service
        .rollback(async {
            query(SUM).execute(&service.pool).await?;
            query(ADD).execute(&service.pool).await?;
            suspend(query(SUM).execute(&stored)).await?;
            assert_eq!(warnings()?, 0);
            query("INSERT INTO stock VALUES (2, 0)")
                .execute(&stored)
                .await?;
            assert_eq!(warnings()?, 1);
            query("INSERT INTO stock VALUES (3, 0)")
                .execute(service.pool.plain())
                .await?;
            assert!(std::fs::read_to_string(&log)?.contains(file!()));
            Ok::<_, BoxError>(())
        })
        .await??;
    service.shutdown().await
}
