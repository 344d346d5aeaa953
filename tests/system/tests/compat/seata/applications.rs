//! Checks that the right application finishes each branch when several Seata Java applications
//! share a coordinator.

use accede_test_servers::{free_port, postgres};
use anyhow::{Result, ensure};

use super::java::{self, TABLES};
use crate::{fixture::Fixture, sql::sql};

/// Creates a database user with its own schema and tables. Returns its URL, for both AT and XA.
async fn with_own_schema(database: &str, name: &str) -> Result<[String; 2]> {
    let user = format!("{name}_{}", free_port());
    let create = format!("CREATE ROLE {user} LOGIN; CREATE SCHEMA AUTHORIZATION {user}");
    sql(database, &format!("DROP ROLE IF EXISTS {user}; {create}")).await?;
    let url = format!("postgres://{user}@{}", database.split_once('@').unwrap().1);
    sql(&url, TABLES).await?;
    Ok([url.clone(), url])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_waits_for_its_own_application_even_if_another_has_the_same_url() -> Result<()> {
    let (mut fixture, database) = (Fixture::new().await?, postgres::database().await);
    let of_orders = with_own_schema(&database, "orders").await?;
    let of_billing = with_own_schema(&database, "billing").await?;
    let start = async |fixture: &Fixture, name, urls| {
        java::start_with("2.6.0", fixture, urls, &[("APPLICATION", name)]).await
    };
    let (mut orders, mut billing) = tokio::try_join!(
        start(&fixture, "orders", &of_orders),
        start(&fixture, "billing", &of_billing)
    )?;
    let xid = orders
        .does(&["order", "at UPDATE stock SET n = 7 WHERE id = 1"])
        .await?;
    orders.kill().await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    let waits = "no instance of the application \"orders\"";
    fixture.until(&xid, waits).await?;

    fixture.crash().await?;
    billing.kill().await?;
    let mut billing = start(&fixture, "billing", &of_billing).await?;
    billing
        .does(&["order", "at UPDATE stock SET n = 1 WHERE id = 2", "return"])
        .await?;
    fixture.until(&xid, waits).await?;

    let _orders = start(&fixture, "orders", &of_orders).await?;
    fixture.until(&xid, "has rolled back").await?;
    ensure!(sql(&of_orders[0], "SELECT n FROM stock WHERE id = 1").await? == "0");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tcc_branch_tried_through_dubbo_is_confirmed_or_canceled_by_its_provider() -> Result<()> {
    let (fixture, database) = (Fixture::new().await?, postgres::database().await);
    sql(&database, TABLES).await?;
    let (urls, port) = ([database.clone(), database], free_port().to_string());
    let start = async |name: &str| {
        let variables = [("APPLICATION", name), ("DUBBO_PORT", &*port)];
        java::start_with("1.6.1-dubbo", &fixture, &urls, &variables).await
    };
    let (_provider, mut consumer) = (start("provider").await?, start("consumer").await?);

    let xid = consumer.does(&["order", "Hold 1", "return"]).await?;
    fixture.until(&xid, "has committed").await?;
    let xid = consumer.does(&["order", "Hold 2"]).await?;
    consumer.fails("throw", "sold out").await?;
    fixture.until(&xid, "has rolled back").await?;
    let notes = sql(&urls[0], "SELECT what FROM note").await?;
    ensure!(notes == "confirm 1 null, cancel 2 null", "{notes}");

    let xid = consumer.does(&["order", "Hold broken"]).await?;
    fixture.accede(&format!("tx commit {xid}")).await;
    fixture.until(&xid, "see its log").await
}
