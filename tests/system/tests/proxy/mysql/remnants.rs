//! What a session did before its XID was set cannot mislead a branch.

use accede_proxy_wire::mysql::command;
use anyhow::Result;

use super::{Fixture, TAKE, client::MULTI_STATEMENTS};

#[tokio::test]
async fn statement_that_was_prepared_elsewhere_is_refused() -> Result<()> {
    let (f, other) = (Fixture::new(&[]).await?, Fixture::new(&[]).await?);
    let mut client = f.client_with(MULTI_STATEMENTS).await?;
    let here = client.prepare(TAKE).await?;
    client.run(&format!("USE {}", other.proxy.database)).await?;
    let there = client.prepare(TAKE).await?;
    let back = [&[command::INIT_DB], f.proxy.database.as_bytes()].concat();
    client.command(&back).await?;
    client.set(f.begin().await?).await?;
    let refused = client.execute(there, &[], true).await?.error;
    assert_eq!(refused.map(|error| error.number), Some(1235));
    client.set("local").await?;
    assert_eq!(client.execute(there, &[], true).await?.error, None);
    client.set(f.begin().await?).await?;
    assert_eq!(client.execute(here, &[], true).await?.error, None);
    assert_eq!([f.count().await?, other.count().await?], ["99", "99"]);
    client.run("DO 1; SET sql_mode = 'ANSI_QUOTES'").await?;
    assert!(client.execute(here, &[], true).await?.error.is_some());
    Ok(())
}

#[tokio::test]
async fn locked_tables_stay_locked() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (xid, mut client) = (f.begin().await?, f.client_in("local").await?);
    client.ok(&["LOCK TABLES stock WRITE", TAKE]).await?;
    client.fails("SELECT * FROM part", 1100).await?;
    client
        .fails(&format!("SET accede.xid = '{xid}'"), 1235)
        .await?;
    client.run("UNLOCK TABLES").await?;
    client.set(xid).await?;
    client.run(TAKE).await?;
    f.roll_back(xid).await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}

#[tokio::test]
async fn temporary_table_is_not_taken_for_the_table_that_it_hides() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (xid, mut client) = (f.begin().await?, f.client_in("local").await?);
    let create = "CREATE TEMPORARY TABLE stock (product int PRIMARY KEY, count int)";
    client
        .ok(&[create, "INSERT INTO stock VALUES (9, 9)"])
        .await?;
    client.set(xid).await?;
    let message = client.fails("DELETE FROM stock", 1235).await?;
    assert!(message.contains("temporary table `stock`"), "{message}");
    client.set("").await?;
    client.run("DROP TEMPORARY TABLE stock").await?;
    let xid = f.begin().await?;
    client.set(xid).await?;
    client.run(TAKE).await?;
    assert_eq!(f.count().await?, "99");
    f.direct()
        .await?
        .run(&format!("CREATE PROCEDURE hide() {create}"))
        .await?;
    client.set("local").await?;
    client.run("CALL hide()").await?;
    client.set(xid).await?;
    client.fails(TAKE, 1235).await?;
    Ok(())
}

#[tokio::test]
async fn snapshot_from_before_the_xid_cannot_bring_an_undone_value_back() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let openings: [&[&str]; 3] = [
        &["BEGIN", "SELECT * FROM part"],
        &[
            "SET accede.xid = 'local'",
            "SET autocommit = 0",
            "SELECT * FROM part",
        ],
        &["START TRANSACTION WITH CONSISTENT SNAPSHOT"],
    ];
    for opening in openings {
        for is_stale in [true, false] {
            let (holder, mut client) = (f.undecided().await?, f.client_with(0).await?);
            // Where it exists, MariaDB's snapshot isolation would notice the undo by itself.
            client.query("SET innodb_snapshot_isolation = OFF").await?;
            client.ok(if is_stale { opening } else { &[] }).await?;
            f.roll_back(holder).await?;
            client.ok(if is_stale { &[] } else { opening }).await?;
            let xid = f.begin().await?;
            client.set(xid).await?;
            let read = client.query("SELECT * FROM stock").await?;
            let error = read.error.map(|error| error.number);
            assert_eq!(error, is_stale.then_some(1213), "{opening:?}");
            f.roll_back(xid).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn setting_that_a_function_changes_between_branches_is_noticed() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let create = "CREATE FUNCTION lax() RETURNS int BEGIN \
        SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; RETURN 1; END";
    f.direct().await?.run(create).await?;
    let (xid, mut client) = (f.begin().await?, f.client_with(0).await?);
    client.set(xid).await?;
    client.ok(&[TAKE, TAKE]).await?;
    client.set("").await?;
    client.run("SELECT lax()").await?;
    client.set(xid).await?;
    let message = client.fails(TAKE, 1235).await?;
    assert!(message.contains("READ UNCOMMITTED"), "{message}");
    Ok(())
}

#[tokio::test]
async fn row_count_is_refused_rather_than_wrong() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    client.run(TAKE).await?;
    client.fails("SELECT ROW_COUNT()", 1235).await?;
    f.commit(xid).await?;
    client.set("local").await?;
    client.run(TAKE).await?;
    assert_eq!(client.value("SELECT ROW_COUNT()").await?, "1");
    Ok(())
}

#[tokio::test]
async fn guards_of_the_session_apply_to_rewritten_statements() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    client
        .ok(&["SET sql_safe_updates = 1", "BEGIN", TAKE, "SAVEPOINT a"])
        .await?;
    client
        .fails("UPDATE stock SET count = 0 WHERE 1 = 1", 1175)
        .await?;
    client.run("ROLLBACK TO a").await?;
    let limit: usize = client.value("SELECT @@max_allowed_packet").await?.parse()?;
    let blob = vec![0xff; limit / 2];
    let insert = [b"INSERT INTO item (data) VALUES ('", &blob[..], b"')"].concat();
    let refused = client.query(insert).await?.error;
    assert_eq!(refused.map(|error| error.number), Some(1235));
    client.ok(&["ROLLBACK TO a", "COMMIT"]).await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}
