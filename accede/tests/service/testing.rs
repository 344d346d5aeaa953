//! What a service's own tests rely on.

use std::{thread, time::Duration};

use accede::{Accede, AtPool};
use accede_test_servers::postgres;
use anyhow::Result;
use sqlx::{AssertSqlSafe, PgPool, postgres::PgPoolOptions};
use tokio::{runtime, time::timeout};

use crate::support::{
    Coordinator, commit_and_roll_back, fresh_database, insert, is_refused_write, nowhere, rooms,
};

/// Shorter than any wait for the coordinator.
const AT_ONCE: Duration = Duration::from_millis(2500);

/// Makes the instances on this runtime use this coordinator instead of the environment's.
async fn use_coordinator(url: String) -> Result<()> {
    let builder = Accede::builder("test").coordinator(url);
    builder.for_test().start().await?;
    Ok(())
}

/// The start function that a service shares between `main` and its tests.
async fn start_service(url: &str) -> Result<AtPool> {
    Ok(Accede::builder("hotel").postgres(url).start().await?.pool())
}

#[tokio::test]
async fn service_starts_reads_and_stops_at_once_without_a_coordinator() -> Result<()> {
    use_coordinator(nowhere()).await?;
    let pool = PgPool::connect(&fresh_database().await?).await?;
    // The first start also creates the tables, which may be slow.
    Accede::for_test(&pool).await?;
    let accede = timeout(AT_ONCE, Accede::for_test(&pool)).await??;
    assert!(timeout(AT_ONCE, rooms(&accede.pool())).await??.is_empty());
    Ok(timeout(AT_ONCE, accede.shutdown()).await?)
}

#[tokio::test]
async fn ordinary_writes_run_in_the_body_of_a_test_but_not_in_a_lost_task() -> Result<()> {
    use_coordinator(nowhere()).await?;
    let pool = PgPool::connect(&fresh_database().await?).await?;
    let pool = Accede::for_test(&pool).await?.pool();
    insert(&pool, "body").await?;
    let mut tx = pool.begin().await?;
    sqlx::query("UPDATE booking SET room = 'changed'")
        .execute(&mut *tx)
        .await?;
    tx.commit().await?;
    assert_eq!(rooms(&pool).await?, ["changed"]);

    let lost = tokio::spawn(async move { insert(&pool, "lost").await });
    assert!(is_refused_write(
        &lost.await?.expect_err("as in production")
    ));
    Ok(())
}

#[tokio::test]
async fn start_function_of_main_shares_the_database_with_the_test() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    use_coordinator(coordinator.url()).await?;
    let url = fresh_database().await?;
    let test = Accede::for_test(&PgPool::connect(&url).await?).await?;
    let pool = start_service(&url).await?;
    assert_eq!(pool.resource(), test.pool().resource());
    commit_and_roll_back(&pool).await
}

#[tokio::test]
async fn tests_that_share_a_new_database_create_its_tables_together() -> Result<()> {
    use_coordinator(nowhere()).await?;
    let url = fresh_database().await?;
    tokio::try_join!(
        start_service(&url),
        start_service(&url),
        start_service(&url)
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tests_on_their_own_runtimes_do_not_disturb_each_other() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let one_test = || {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            use_coordinator(coordinator.url()).await?;
            commit_and_roll_back(&start_service(&fresh_database().await?).await?).await
        })
    };
    thread::scope(|scope| {
        let threads = [(); 3].map(|()| scope.spawn(|| one_test().and_then(|()| one_test())));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
    })
}

/// `#[sqlx::test]` ends in this way, while the tasks of the test still run.
#[tokio::test]
async fn database_can_be_dropped_once_the_test_has_closed_its_pool() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    use_coordinator(coordinator.url()).await?;
    let admin = PgPool::connect(&postgres::database().await).await?;
    let pool = PgPool::connect(&fresh_database().await?).await?;
    let accede = Accede::for_test(&pool).await?;
    commit_and_roll_back(&accede.pool()).await?;

    pool.close().await;
    let options = pool.connect_options();
    let drop = format!(
        "DROP DATABASE {}",
        options.get_database().expect("it has a name")
    );
    sqlx::raw_sql(AssertSqlSafe(drop)).execute(&admin).await?;
    Ok(())
}

/// The pools of `#[sqlx::test]` share the permits of one parent, which parallel tests use up.
#[tokio::test]
async fn pool_needs_no_permit_from_the_parent_of_the_tests_pool() -> Result<()> {
    use_coordinator(nowhere()).await?;
    let url = fresh_database().await?;
    let parent = PgPoolOptions::new().max_connections(1).connect_lazy(&url)?;
    let options = PgPoolOptions::new().max_connections(1).parent(parent);
    let accede = Accede::for_test(&options.connect(&url).await?).await?;
    assert!(rooms(&accede.pool()).await?.is_empty());
    Ok(())
}
