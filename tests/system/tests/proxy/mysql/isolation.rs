//! Clients wait for undecided rows as the library does, and get errors that they know.

use anyhow::Result;

use super::{Fixture, TAKE, client::MULTI_STATEMENTS};
use crate::fixture::NOWAIT;

const LOCK: &str = "SELECT count FROM stock WHERE product = 1 FOR UPDATE";

#[tokio::test]
async fn locking_read_waits_and_rolls_back_like_a_deadlock_if_the_row_is_undone() -> Result<()> {
    let f = Fixture::without_queues(&[]).await?;
    let holder = f.undecided().await?;
    let mut client = f.client_in(f.begin().await?).await?;
    client.ok(&["BEGIN", "DELETE FROM part"]).await?;
    let skipping = client
        .run("SELECT product FROM stock FOR UPDATE SKIP LOCKED")
        .await?;
    assert_eq!(skipping.rows, [b"\x012", b"\x013"]);
    client.start(LOCK).await?;
    f.until_lock_wait().await?;
    f.roll_back(holder).await?;
    let error = client
        .finish()
        .await?
        .error
        .map(|error| (error.number, error.state));
    assert_eq!(error, Some((1213, "40001".to_owned())));
    client.run("BEGIN").await?;
    let after = client.run("SELECT * FROM part").await?;
    assert_eq!((after.rows.len(), after.status), (2, Some(3)));
    Ok(())
}

#[tokio::test]
async fn lone_write_is_retried_after_the_holder_rolls_back_with_and_without_an_xid() -> Result<()> {
    let f = Fixture::without_queues(&[]).await?;
    for (value, count) in [
        ("local".to_owned(), "99"),
        (f.begin().await?.to_string(), "98"),
    ] {
        let (holder, mut client) = (f.undecided().await?, f.client_in(value).await?);
        client.start(TAKE).await?;
        f.until_lock_wait().await?;
        f.roll_back(holder).await?;
        assert_eq!(client.finish().await?.counts, [[1, 0]]);
        assert_eq!(f.count().await?, count);
    }
    Ok(())
}

#[tokio::test]
async fn ordinary_write_that_times_out_fails_alone() -> Result<()> {
    // A coordinator times nothing out in its first five seconds.
    let f = Fixture::without_queues(&["--lock-wait", "6s"]).await?;
    let (holder, mut client) = (f.undecided().await?, f.client_in("local").await?);
    client.ok(&["BEGIN", "DELETE FROM part"]).await?;
    client.fails(TAKE, 1180).await?;
    client.run("COMMIT").await?;
    f.roll_back(holder).await?;
    assert_eq!(f.count().await?, "100");
    assert_eq!(client.value("SELECT COUNT(*) FROM part").await?, "0");
    Ok(())
}

#[tokio::test]
async fn reads_outlast_a_branch_that_ends_inside_its_transaction() -> Result<()> {
    let f = Fixture::new(NOWAIT).await?;
    let detours: [&[&str]; 3] = [
        &[
            "SAVEPOINT a",
            "INSERT INTO part VALUES (1, 1)",
            "ROLLBACK TO a",
        ],
        &["DELETE FROM missing"],
        &["SELECT * FROM part FOR UPDATE", "SET time_zone = '+01:00'"],
    ];
    for detour in detours {
        let (holder, mut client) = (f.undecided().await?, f.client_in(f.begin().await?).await?);
        // Where it exists, MariaDB's snapshot isolation would notice the undo by itself.
        client.query("SET innodb_snapshot_isolation = OFF").await?;
        client.ok(&["BEGIN", "SELECT * FROM stock"]).await?;
        f.roll_back(holder).await?;
        for sql in detour {
            client.query(sql).await?;
        }
        client.run(TAKE).await?;
        client.fails("COMMIT", 1213).await?;
    }
    Ok(())
}

#[tokio::test]
async fn conflict_is_retryable_only_if_nothing_of_its_text_has_committed() -> Result<()> {
    let f = Fixture::new(NOWAIT).await?;
    for (start, number) in [("BEGIN", 1213), ("SELECT 1", 1180)] {
        let (holder, mut client) = (f.undecided().await?, f.client_with(MULTI_STATEMENTS).await?);
        client.set(f.begin().await?).await?;
        client.run("SELECT * FROM stock").await?;
        f.roll_back(holder).await?;
        let stale = "UPDATE stock SET count = 98 WHERE product = 1";
        let text = format!("{start}; INSERT INTO item () VALUES (); {stale}; COMMIT");
        client.fails(&text, number).await?;
    }
    let items = f.direct().await?.value("SELECT COUNT(*) FROM item").await?;
    assert_eq!(items, "3");
    Ok(())
}

#[tokio::test]
async fn conflict_under_mariadbs_snapshot_isolation_is_reported_as_a_deadlock() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    let set = client.query("SET innodb_snapshot_isolation = ON").await?;
    client.ok(&["BEGIN", "SELECT * FROM stock"]).await?;
    f.direct().await?.run(TAKE).await?;
    let conflict = client.query(TAKE).await?.error.map(|error| error.number);
    assert_eq!(conflict, set.error.is_none().then_some(1213));
    // A server without that setting has accepted the write.
    let rest = conflict.map_or(&["COMMIT"][..], |_| &["ROLLBACK", TAKE]);
    client.ok(rest).await?;
    assert_eq!(f.count().await?, "98");
    Ok(())
}

#[tokio::test]
async fn write_that_builds_on_an_undone_value_fails_until_it_reads_again() -> Result<()> {
    let f = Fixture::new(NOWAIT).await?;
    let (holder, mut client) = (f.undecided().await?, f.client_in(f.begin().await?).await?);
    let read = "SELECT count FROM stock WHERE product = 1";
    assert_eq!(client.value(read).await?, "99");
    f.roll_back(holder).await?;
    client
        .fails("UPDATE stock SET count = 98 WHERE product = 1", 1213)
        .await?;
    assert_eq!(client.value(read).await?, "100");
    client
        .run("UPDATE stock SET count = 99 WHERE product = 1")
        .await?;
    Ok(())
}

#[tokio::test]
async fn kill_query_ends_a_wait_for_the_coordinator_and_nothing_after_it_commits() -> Result<()> {
    let f = Fixture::without_queues(&["--lock-wait", "10m"]).await?;
    let (_, mut client) = (f.undecided().await?, f.client_in(f.begin().await?).await?);
    client
        .ok(&["BEGIN", "DELETE FROM part WHERE id = 1"])
        .await?;
    client.start(LOCK).await?;
    f.until_lock_wait().await?;
    f.client_in("")
        .await?
        .run(&format!("KILL QUERY {}", client.connection_id))
        .await?;
    assert_eq!(
        client.finish().await?.error.map(|error| error.number),
        Some(1317)
    );
    assert_eq!(client.set("").await?.status, Some(3));
    client.fails("DELETE FROM part WHERE id = 2", 1180).await?;
    client.fails("COMMIT", 1180).await?;
    assert_eq!(client.value("SELECT COUNT(*) FROM part").await?, "2");
    Ok(())
}

#[tokio::test]
async fn deadlock_in_the_database_fails_the_rest_of_its_transaction() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (before, xid) = (f.rows().await?, f.begin().await?);
    let (mut client, mut other) = (f.client_in(xid).await?, f.direct().await?);
    // The server rolls back the transaction that has written less.
    other
        .ok(&[
            "BEGIN",
            "DELETE FROM item",
            "UPDATE stock SET count = 0 WHERE product = 2",
        ])
        .await?;
    client.ok(&["BEGIN", TAKE]).await?;
    other.start(LOCK).await?;
    client
        .fails("UPDATE stock SET count = 5 WHERE product = 2", 1213)
        .await?;
    other.finish().await?;
    other.run("ROLLBACK").await?;
    client.fails(TAKE, 1180).await?;
    client.ok(&["SET accede.xid = 'local'", "SELECT 1"]).await?;
    client.set(xid).await?;
    client.fails(TAKE, 1180).await?;
    client.set("").await?;
    client.fails("COMMIT", 1180).await?;
    f.roll_back(xid).await?;
    let xid = f.begin().await?;
    client.set(xid).await?;
    assert_eq!(client.run(TAKE).await?.status, Some(2));
    f.roll_back(xid).await?;
    assert_eq!(f.rows().await?, before);
    Ok(())
}

#[tokio::test]
async fn flags_allow_triggers_merge_columns_and_escrow() -> Result<()> {
    let flags =
        "--allow-trigger item:rounds --merge-column item:price --escrow-column stock:count:98..";
    let f = Fixture::new(&flags.split(' ').collect::<Vec<_>>()).await?;
    let trigger = |name, table| {
        format!("CREATE TRIGGER {name} BEFORE UPDATE ON {table} FOR EACH ROW SET @a = 1")
    };
    let mut direct = f.direct().await?;
    direct
        .ok(&[&trigger("rounds", "item"), &trigger("other", "part")])
        .await?;
    let (first, second) = (f.undecided().await?, f.undecided().await?);
    let mut client = f.client_in(f.begin().await?).await?;
    client.fails(TAKE, 3819).await?;
    client.set(f.begin().await?).await?;
    let message = client.fails("UPDATE part SET item = 2", 1235).await?;
    assert!(message.contains("--allow-trigger part:other"), "{message}");
    client.set(first).await?;
    client
        .run("UPDATE item SET name = 'z', price = 2 WHERE id = 1")
        .await?;
    direct.run("UPDATE item SET price = 3").await?;
    f.roll_back(first).await?;
    f.commit(second).await?;
    assert_eq!(f.count().await?, "99");
    assert_eq!(
        direct
            .value("SELECT CONCAT(name, price) FROM item WHERE id = 1")
            .await?,
        "a3.00"
    );
    Ok(())
}

#[tokio::test]
async fn write_is_refused_only_if_an_earlier_read_could_have_seen_the_undone_transaction()
-> Result<()> {
    let f = Fixture::new(NOWAIT).await?;
    let view = "CREATE VIEW counts AS SELECT count FROM stock";
    f.direct().await?.run(view).await?;
    for (table, is_refused) in [
        ("part", false),
        ("(SELECT 1 AS stock FROM DUAL) x", false),
        ("stock", true),
        ("counts", true),
        (
            "part WHERE id = 1 AND 0 < (SELECT min(count) FROM stock) FOR UPDATE",
            true,
        ),
    ] {
        let (holder, reader) = (f.undecided().await?, f.begin().await?);
        let mut client = f.client_in(reader).await?;
        client.run(&format!("SELECT * FROM {table}")).await?;
        f.roll_back(holder).await?;
        let write = client.query("UPDATE stock SET count = 98 WHERE product = 1");
        let number = write.await?.error.map(|error| error.number);
        assert_eq!(number, is_refused.then_some(1213), "{table}");
        f.roll_back(reader).await?;
    }
    Ok(())
}

#[tokio::test]
async fn wait_for_a_turn_survives_the_owners_rollback_and_ends_with_kill_query() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    // The killed write rolls its global transaction back, so the second wait has another.
    let xids = [f.begin().await?.to_string(), f.begin().await?.to_string()];
    for [first, second] in [["local"; 2].map(String::from), xids] {
        let (holder, mut client) = (f.undecided().await?, f.client_in(first).await?);
        client.start(TAKE).await?;
        f.until_queued(holder, 1).await?;
        let kill = format!("KILL QUERY {}", client.connection_id);
        f.client_in("").await?.run(&kill).await?;
        let error = client.finish().await?.error;
        assert_eq!(error.map(|error| error.number), Some(1317));

        client.set(second).await?;
        client.run("BEGIN").await?;
        client.start(LOCK).await?;
        f.until_queued(holder, 1).await?;
        f.roll_back(holder).await?;
        assert_eq!(client.finish().await?.rows, [b"\x03100"]);
        client.run("COMMIT").await?;
    }
    Ok(())
}

#[tokio::test]
async fn locking_read_of_a_parent_does_not_wait_for_its_undecided_child() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let child = "CREATE TABLE sale (id int PRIMARY KEY, product int, FOREIGN KEY (product) REFERENCES stock (product))";
    f.direct().await?.run(child).await?;
    let mut seller = f.client_in(f.begin().await?).await?;
    seller.run("INSERT INTO sale VALUES (1, 1)").await?;
    let mut client = f.client_in(f.begin().await?).await?;
    assert_eq!(client.value(&format!("{LOCK} NOWAIT")).await?, "100");
    Ok(())
}
