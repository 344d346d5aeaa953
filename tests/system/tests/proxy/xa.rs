//! Tests `--mode xa`, in which local transactions are prepared instead of writing undo records.

use accede_proto::v1::Status;
use accede_rm_agent::schema;
use accede_test_servers::postgres::Postgres;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{ALLOW_UNMARKED, Fixture, TAKE, port_and_database},
};

#[tokio::test]
async fn any_sql_commits_and_rolls_back_without_the_capture() -> Result<()> {
    let f = Fixture::new().await?;
    schema::remove_capture(&f.url).await?;
    let proxy = f.proxy(&["--mode", "xa"]).await?;
    let (before, mut client) = (f.rows().await?, proxy.client().await?);
    let work = [
        "BEGIN",
        TAKE,
        "INSERT INTO keyless VALUES ('x')",
        "CREATE TABLE made ()",
        "COMMIT",
    ];
    let made = "SELECT count(to_regclass('made'))";

    let xid = f.begin().await?;
    client.set(xid).await?;
    client.ok(&work).await?;
    client
        .ok(&["DELETE FROM note", "SELECT FROM stock"])
        .await?;
    assert_eq!(
        f.rows().await?,
        before,
        "nothing is visible before the decision"
    );
    let prepared = "SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()";
    assert_eq!(f.number(prepared).await?, 2, "a read is not prepared");
    f.roll_back(xid).await?;
    assert_eq!((f.rows().await?, f.number(made).await?), (before, 0));

    let xid = f.begin().await?;
    client.set(xid).await?;
    assert!(
        client
            .pipeline(&work)
            .answer()
            .await?
            .ends_with("COMMIT, idle")
    );
    assert_eq!(f.commit(xid).await?, Status::Committed);
    assert_eq!((f.count().await?, f.number(made).await?), (99, 1));

    client.set(f.begin().await?).await?;
    client
        .ok(&["BEGIN", "DELETE FROM note", "SET accede.xid = 'local'"])
        .await?;
    assert_eq!(client.run("DELETE FROM line").await?, "error 0A000, failed");
    Ok(())
}

#[tokio::test]
async fn required_setting_refuses_a_write_without_an_xid() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (
        f.proxy(&["--mode", "xa", ALLOW_UNMARKED]).await?,
        f.begin().await?,
    );
    let mut client = Client::connect(
        proxy.port,
        &port_and_database(&f.url)?.1,
        "-c accede.xid=required",
    )
    .await?;
    assert_eq!(client.run(TAKE).await?, "error 0A000, idle");
    client.set(xid).await?;
    client.ok(&[TAKE]).await?;
    assert_eq!(f.commit(xid).await?, Status::Committed);
    assert_eq!(f.count().await?, 99);
    Ok(())
}

#[tokio::test]
async fn xa_is_refused_if_the_proxy_could_not_prepare_or_finish_the_branch() -> Result<()> {
    let server = Postgres::start();
    let f = Fixture::on(server.url("postgres")).await?;
    let refusal = f.spawn(&f.url, &["--mode", "xa"])?.refusal().await?;
    assert!(refusal.contains("max_prepared_transactions"), "{refusal}");

    let role = "CREATE ROLE agent LOGIN PASSWORD 'secret'; GRANT ALL ON ALL TABLES IN SCHEMA public TO agent";
    let other = role.replace("agent", "app");
    f.client().await?.ok(&[role, &other]).await?;
    server.down();
    server.up_with("-c max_prepared_transactions=5");
    let proxy = f
        .proxy_to(&f.url.replace("postgres@", "agent@"), &["--mode", "xa"])
        .await?;
    let mut client = Client::connect_as("app", proxy.port, &proxy.database, "").await?;
    client.set(f.begin().await?).await?;
    assert_eq!(client.run(TAKE).await?, "error 0A000, idle");
    assert!(
        client.error.contains("use the service's role"),
        "{}",
        client.error
    );
    Ok(())
}
