//! Checks what is particular to MariaDB and MySQL in the waits of [searches](crate::searches).

use accede_proto::v1::Status;
use anyhow::Result;

use super::{Client, Fixture};

#[tokio::test]
async fn snapshot_outlasts_a_rollback_of_rows_that_it_does_not_read() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (writer, mut client) = (f.undecided().await?, f.client_in(f.begin().await?).await?);
    client.ok(&["BEGIN", "SELECT * FROM part"]).await?;
    f.roll_back(writer).await?;
    client.run("SELECT * FROM stock WHERE product > 1").await?;
    client.fails("SELECT * FROM stock", 1213).await.map(drop)
}

#[tokio::test]
async fn isolation_level_that_precedes_the_xid_counts() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (searcher, mut client) = (f.begin().await?, f.client_with(0).await?);
    client
        .ok(&["SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN"])
        .await?;
    client.set(searcher).await?;
    client.run("SELECT * FROM part").await?;
    let writer = f.undecided().await?;
    client.ok(&["SELECT * FROM stock", "COMMIT"]).await?;
    f.roll_back(writer).await?;
    assert_eq!(f.ended(searcher).await?, Status::RolledBack);
    Ok(())
}

#[tokio::test]
async fn escrow_row_matches_whatever_others_have_added_since() -> Result<()> {
    let f = Fixture::new(&["--escrow-column", "stock:count:0.."]).await?;
    let (writer, later, searcher) = (f.undecided().await?, f.begin().await?, f.begin().await?);
    let take = "UPDATE stock SET count = count - 90 WHERE product = 1";
    f.client_in(later).await?.run(take).await?;
    assert_eq!(f.commit(later).await?, Status::Committed);
    let scarce = "SELECT count FROM stock WHERE count < 10";
    assert_eq!(f.client_in(searcher).await?.value(scarce).await?, "9");
    f.roll_back(writer).await?;
    assert_eq!(f.ended(searcher).await?, Status::RolledBack);
    Ok(())
}

#[tokio::test]
async fn statement_without_privileges_is_refused_before_any_wait() -> Result<()> {
    let f = Fixture::new(&["--lock-wait", "10m"]).await?;
    let (user, port) = (&f.proxy.database, f.proxy.port);
    let grant = format!(
        "CREATE USER {user}@localhost, {user}@'127.0.0.1'; GRANT ALL ON part TO {user}@localhost, {user}@'127.0.0.1'"
    );
    f.direct().await?.run(&grant).await?;
    f.undecided().await?;
    let mut client = Client::log_in(
        port,
        0,
        &format!("{user}\0\0{user}\0mysql_native_password\0"),
    )
    .await?;
    client.set("local").await?;
    let guess = "DELETE FROM part WHERE EXISTS (SELECT 1 FROM stock WHERE count = 99)";
    client.fails(guess, 1142).await.map(drop)
}
