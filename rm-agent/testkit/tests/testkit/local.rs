//! Tests a service with a real coordinator, agent and client in one process.

use accede_rm_agent::{RmAgent, global_lock, schema};
use accede_testkit::LocalCoordinator;
use accede_tm_client::{Options, TransactionClient};

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[tokio::test(flavor = "multi_thread")]
async fn database_can_be_reused_with_a_new_local_coordinator() -> Result {
    let home = tempfile::tempdir()?;
    let database = format!("sqlite://{}?mode=rwc", home.path().join("db").display());
    schema::create(&database).await?;
    for _ in 0..2 {
        let coordinator = LocalCoordinator::start().await?;
        let agent = RmAgent::builder("wallet")
            .coordinator(coordinator.url())
            .sqlite("wallet", &database)
            .start()
            .await?;
        let pool = agent.sqlite_pool("wallet")?;
        let table = "CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, euros INTEGER);
                     INSERT INTO account VALUES (1, 100) ON CONFLICT DO NOTHING";
        sqlx::raw_sql(table).execute(pool.plain()).await?;
        let client = TransactionClient::builder(coordinator.url())
            .name("test")
            .build()?;

        let transaction = client.begin(Options::new("pay")).await?;
        let pay = sqlx::query("UPDATE account SET euros = euros - 30").execute(&pool);
        transaction.scope(pay).await?;
        transaction.rollback("the test says so").await?;
        let touch = sqlx::query_scalar("UPDATE account SET euros = euros RETURNING euros");
        let euros: i64 = global_lock(touch.fetch_one(&pool)).await?;
        assert_eq!(euros, 100);

        client.shutdown().await;
        agent.shutdown().await;
        coordinator.shutdown().await?;
    }
    Ok(())
}
