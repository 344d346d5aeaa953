//! The ways to give a service its databases.

use accede::{Accede, AtPool, Database, Error, schema, transaction};
use accede_test_servers::mariadb;
use anyhow::Result;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};

use crate::support::{
    Coordinator, TABLE, commit_and_roll_back, fresh_database, insert, nowhere, rooms,
};

#[tokio::test]
async fn pool_has_the_options_that_the_application_passes() -> Result<()> {
    let url = fresh_database().await?;
    schema::create(&url).await?;
    let options = url.parse::<PgConnectOptions>()?.application_name("own");
    let pool_options = PgPoolOptions::new().max_connections(3);
    let pool = pool_options.clone().connect_lazy_with(options.clone());
    let cases: [(Database, Option<u32>); 4] = [
        (options.clone().into(), None),
        ((options.clone(), pool_options).into(), Some(3)),
        ((&pool).into(), Some(3)),
        (
            AtPool::builder_with(options).max_connections(4).into(),
            Some(4),
        ),
    ];
    for (database, connections) in cases {
        let builder = Accede::builder("hotel")
            .postgres(database)
            .resource("rooms");
        let pool = builder.coordinator(nowhere()).start().await?.pool();
        let name = sqlx::query_scalar::<_, String>("SHOW application_name");
        assert_eq!(name.fetch_one(&pool).await?, "own");
        assert_eq!(pool.resource(), "rooms");
        let limit = pool.plain().options().get_max_connections();
        assert!(connections.is_none_or(|wanted| wanted == limit), "{limit}");
    }
    Ok(())
}

#[tokio::test]
async fn start_outside_a_test_creates_no_tables_and_names_the_command() -> Result<()> {
    let builder = Accede::builder("hotel").postgres(fresh_database().await?);
    let error = builder
        .coordinator(nowhere())
        .start()
        .await
        .expect_err("no tables");
    assert!(
        error.to_string().contains("accede schema create"),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn transaction_spans_all_databases_of_a_service() -> Result<()> {
    #[transaction]
    async fn book_and_fail(first: &AtPool, second: &AtPool) -> Result<(), Error> {
        insert(first, "attic").await?;
        insert(second, "attic").await?;
        Err(sqlx::Error::RowNotFound.into())
    }
    let coordinator = Coordinator::start().await?;
    let archive = fresh_database().await?;
    let accede = Accede::builder("hotel")
        .postgres(fresh_database().await?)
        .agent(|agent| agent.postgres("archive", &archive))
        .coordinator(coordinator.url())
        .for_test()
        .start()
        .await?;
    let archive = accede.agent()?.postgres_pool("archive")?;
    let failed = book_and_fail(&accede.pool(), &archive).await;
    assert!(
        matches!(failed, Err(Error::Database(sqlx::Error::RowNotFound))),
        "{failed:?}"
    );
    assert!(rooms(&accede.pool()).await?.is_empty());
    commit_and_roll_back(&archive).await
}

/// Checks a commit and a rollback on a pool of any type.
macro_rules! commits_and_rolls_back {
    ($builder:expr, $pool:ty) => {{
        #[transaction]
        async fn book(pool: &$pool, room: &str) -> Result<()> {
            let insert = sqlx::query("INSERT INTO booking VALUES (?)").bind(room);
            insert.execute(pool).await?;
            anyhow::ensure!(room != "tower");
            Ok(())
        }
        let coordinator = Coordinator::start().await?;
        let builder = $builder.coordinator(coordinator.url()).for_test();
        let pool = builder.start().await?.pool();
        sqlx::raw_sql(TABLE).execute(pool.plain()).await?;
        book(&pool, "sea").await?;
        book(&pool, "tower").await.expect_err("it is closed");
        let rooms = sqlx::query_scalar::<_, String>("SELECT room FROM booking");
        assert_eq!(rooms.fetch_all(&pool).await?, ["sea"]);
        Ok(())
    }};
}

#[tokio::test]
async fn service_runs_on_mariadb() -> Result<()> {
    let builder = Accede::builder("hotel").mariadb(mariadb::database().await);
    commits_and_rolls_back!(builder, accede::mariadb::AtPool)
}

#[tokio::test]
async fn service_runs_on_sqlite() -> Result<()> {
    let home = tempfile::tempdir()?;
    let url = format!("sqlite://{}/hotel.db?mode=rwc", home.path().display());
    commits_and_rolls_back!(Accede::builder("hotel").sqlite(url), accede::sqlite::AtPool)
}
