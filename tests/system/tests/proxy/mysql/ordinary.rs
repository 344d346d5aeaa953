//! Under `local`, the client's own statement runs once, and never makes a rollback stuck.

use accede_proto::Xid;
use anyhow::{Context as _, Result};

use super::{
    Fixture, TAKE,
    client::{Client, MULTI_STATEMENTS, integer},
};
use crate::fixture::Proxy;

/// Further ways to reach the table `stock`.
const DETOURS: &str = "
CREATE VIEW shelf AS SELECT * FROM stock;
CREATE TABLE sale (n int);
CREATE TRIGGER sold AFTER INSERT ON sale FOR EACH ROW UPDATE stock SET count = count - 1;
CREATE PROCEDURE refill() UPDATE stock SET count = 100;
CREATE PROCEDURE report() SELECT * FROM stock;
CREATE FUNCTION take() RETURNS int BEGIN UPDATE stock SET count = count - 1; RETURN 1; END;
CREATE TABLE note (text varchar(20))";

const TEN: &str = "(SELECT 0 UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION \
                   SELECT 5 UNION SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9)";

#[tokio::test]
async fn answers_equal_those_of_a_direct_connection_beside_an_undecided_branch() -> Result<()> {
    let (f, twin) = (Fixture::new(&[]).await?, Fixture::new(&[]).await?);
    let (mut client, mut direct) = (f.client_with(MULTI_STATEMENTS).await?, twin.direct().await?);
    client.set("local").await?;
    f.undecided().await?;
    direct.run(TAKE).await?;
    let fill =
        format!("INSERT INTO big (n) SELECT 0 FROM {TEN} a, {TEN} b, {TEN} c, {TEN} d, item");
    for sql in [
        "CREATE TABLE big (id int AUTO_INCREMENT PRIMARY KEY, n int)",
        &fill,
        "UPDATE big SET n = 1",
        "SELECT CONCAT(ROW_COUNT()) AS n",
        "SET @runs = 0",
        "UPDATE stock SET count = 7 WHERE product = 2 AND (@runs := @runs + 1)",
        "SELECT @runs",
        "REPLACE INTO stock VALUES (3, 1), (3, 2)",
        "INSERT INTO part VALUES (ROW_COUNT() + 10, NULL)",
        "UPDATE stock SET count = 0 WHERE product = 2 AND count / 0 IS NULL",
        "INSERT IGNORE INTO item (name) VALUES ('too long')",
        "SHOW WARNINGS",
        "INSERT INTO item (id) VALUES (NULL), (9.6), (NULL); SELECT LAST_INSERT_ID()",
        "BEGIN",
        "DELETE FROM stock WHERE product = 2",
        "SELECT ROW_COUNT()",
        "ROLLBACK",
        "SET sql_safe_updates = 1",
        "DELETE FROM part WHERE 1 = 1",
    ] {
        assert_eq!(client.query(sql).await?, direct.query(sql).await?, "{sql}");
    }
    assert_eq!(f.rows().await?, twin.rows().await?);
    let count = client
        .prepare("SELECT ROW_COUNT() FROM DUAL WHERE ? = 1")
        .await?;
    for with_types in [true, false] {
        client.run("DELETE FROM big WHERE id > 0 LIMIT 5").await?;
        let answer = client.execute(count, &[integer(1)], with_types).await?;
        assert_eq!(
            (&*answer.columns[0].0, answer.rows[0][2]),
            ("ROW_COUNT()", 5)
        );
    }
    Ok(())
}

#[tokio::test]
async fn writes_that_leave_undecided_rows_alone_need_no_coordinator() -> Result<()> {
    let mut f = Fixture::new(&["--lock-wait", "5s"]).await?;
    f.direct().await?.run(DETOURS).await?;
    let mut branch = f.client_in(f.undecided().await?).await?;
    let undecided = [
        "UPDATE item SET name = 'z' WHERE id = 1",
        "INSERT INTO item (name) VALUES ('new')",
        "DELETE FROM part WHERE id = 1",
    ];
    branch.ok(&undecided).await?;
    f.processes.coordinator = None;
    let mut client = f.client_in("local").await?;
    let unrelated = [
        "UPDATE stock SET count = 5 WHERE product > 1",
        "UPDATE stock SET count = 6 WHERE product = 2 AND EXISTS (SELECT 1 FROM part WHERE id = 2)",
        "UPDATE stock SET count = 7 WHERE product > YEAR(NOW()) / 2000 AND CURRENT_DATE > 0",
        "UPDATE stock SET count = 8 WHERE product > 1 ORDER BY count LIMIT 1",
        "DELETE FROM stock WHERE product = 3 LIMIT 1",
        "UPDATE stock SET count = 9 WHERE product = 4",
        "INSERT INTO stock VALUES (4, 4)",
        "INSERT INTO item (name) VALUES ('b') ON DUPLICATE KEY UPDATE name = VALUES(name)",
        "INSERT INTO part VALUES (7, 2), (8, NULL)",
        "DELETE FROM item WHERE name = 'b'",
        "UPDATE IGNORE note SET text = 'call stock'",
        "INSERT INTO note SELECT count FROM stock WHERE product > 1",
        "SELECT * FROM note FOR UPDATE",
        "CALL report()",
    ];
    client.ok(&unrelated).await?;
    client.fails(TAKE, 1180).await?;
    Ok(())
}

#[tokio::test]
async fn write_waits_for_any_branch_whose_undo_it_could_obstruct() -> Result<()> {
    let f = Fixture::without_queues(&[]).await?;
    f.direct().await?.run(DETOURS).await?;
    let mut client = f.client_in("local").await?;
    for (undecided, ordinary) in [
        (TAKE, "UPDATE stock SET count = count + 1 WHERE count > 0"),
        (
            TAKE,
            "UPDATE stock SET count = 9 WHERE product IN (SELECT id FROM part)",
        ),
        (
            TAKE,
            "UPDATE stock, item SET count = 8, price = 8 WHERE product = id",
        ),
        (TAKE, "UPDATE /*! IGNORE */ shelf SET count = 7"),
        (TAKE, "INSERT INTO sale VALUES (1)"),
        (TAKE, "REPLACE INTO stock VALUES (1, 50)"),
        (TAKE, "INSERT INTO note VALUES (take())"),
        (TAKE, "SELECT take()"),
        (TAKE, "DO take()"),
        (TAKE, "CALL refill()"),
        (
            TAKE,
            "UPDATE stock SET count = 9 WHERE count < UNIX_TIMESTAMP() ORDER BY product LIMIT 1",
        ),
        (
            TAKE,
            "UPDATE stock SET count = 6 WHERE product = 2 AND NOW() < 0 || count > 0",
        ),
        ("DELETE FROM stock", TAKE),
        ("DELETE FROM stock", "INSERT INTO stock VALUES (ABS(1), 1)"),
        (
            "DELETE FROM item WHERE id = 2",
            "INSERT INTO item (name) VALUES ('B')",
        ),
        (
            "UPDATE item SET name = 'z' WHERE id = 2",
            "UPDATE item SET name = 'b' WHERE id = 1",
        ),
        (
            "UPDATE item SET price = 1",
            "INSERT INTO item (name) VALUES ('A') ON DUPLICATE KEY UPDATE price = 4",
        ),
        (
            "INSERT INTO item (id) VALUES (50)",
            "INSERT INTO part VALUES (5, 50)",
        ),
        (
            "INSERT INTO item (id) VALUES (50)",
            "UPDATE part SET item = item + 49",
        ),
        ("DELETE FROM part", "DELETE FROM item WHERE id = 1"),
        (TAKE, "TRUNCATE stock"),
    ] {
        let holder = f.begin().await?;
        f.client_in(holder).await?.run(undecided).await?;
        client.start(ordinary).await?;
        tokio::select! {
            waits = f.until_lock_wait() => waits.context(ordinary)?,
            waits = f.until_awaited(holder) => waits.context(ordinary)?,
        }
        f.roll_back(holder).await.context(ordinary)?;
        let error = client.finish().await?.error;
        // The restored rows may make it violate a constraint.
        assert!(
            error.as_ref().is_none_or(|e| e.state == "23000"),
            "{ordinary}: {error:?}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn write_waits_for_a_row_that_its_condition_is_about_to_match() -> Result<()> {
    let f = Fixture::without_queues(&[]).await?;
    let holder = f.begin().await?;
    let expires_soon = "UPDATE stock SET count = UNIX_TIMESTAMP() + 5 WHERE product = 1";
    f.client_in(holder).await?.run(expires_soon).await?;
    let mut client = f.client_in("local").await?;
    let expire = "DELETE FROM stock WHERE count > 1000 AND count < UNIX_TIMESTAMP()";
    client.start(expire).await?;
    f.until_lock_wait().await?;
    f.roll_back(holder).await?;
    assert!(client.finish().await?.error.is_none());
    Ok(())
}

#[tokio::test]
async fn agent_does_not_wait_for_a_table_that_its_client_has_locked() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut branch = f.client_in(f.begin().await?).await?;
    branch.run("UPDATE item SET price = 2 WHERE id = 1").await?;
    let script = [
        "LOCK TABLES item WRITE",
        "UPDATE item SET price = 3 WHERE id = 2",
    ];
    f.client_in("local").await?.ok(&script).await
}

#[tokio::test]
async fn branch_that_commits_just_before_the_write_is_still_undone() -> Result<()> {
    let f = Fixture::without_queues(&[]).await?;
    // This proxy knows nothing of the branch, so its write runs before it has anything to wait for.
    let other = f.proxy_to(&f.url, &[]).await?;
    for (port, error, count) in [(other.port, Some(1213), "100"), (f.proxy.port, None, "99")] {
        let holder = f.begin().await?;
        let mut branch = f.client_in(holder).await?;
        branch.ok(&["BEGIN", TAKE]).await?;
        let mut client = Client::connect(port, &other.database, 0).await?;
        client.set("local").await?;
        client.start(TAKE).await?;
        let is_blocked = format!(
            "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID = {} AND INFO LIKE '%stock%'",
            client.connection_id
        );
        f.until_value(&is_blocked, "1").await?;
        branch.run("COMMIT").await?;
        f.until_lock_wait().await?;
        f.roll_back(holder).await?;
        assert_eq!(client.finish().await?.error.map(|e| e.number), error);
        assert_eq!(f.count().await?, count);
    }
    Ok(())
}

/// Opens a transaction that writes once, on a proxy that then misses an undecided INSERT.
async fn after_unseen_insert(f: &Fixture, other: &Proxy) -> Result<(Client, Xid)> {
    let mut client = Client::connect(other.port, &other.database, 0).await?;
    client.set("local").await?;
    client.ok(&["BEGIN", "UPDATE item SET price = 2"]).await?;
    let holder = f.begin().await?;
    let mut branch = f.client_in(holder).await?;
    branch.run("INSERT INTO stock VALUES (4, 4)").await?;
    Ok((client, holder))
}

#[tokio::test]
async fn second_write_waits_for_a_key_that_became_undecided_after_the_first() -> Result<()> {
    let f = Fixture::without_queues(&[]).await?;
    let other = f.proxy_to(&f.url, &[]).await?;
    let (mut client, holder) = after_unseen_insert(&f, &other).await?;
    client.start("INSERT INTO stock VALUES (4, 1)").await?;
    f.until_lock_wait().await?;
    f.roll_back(holder).await?;
    let error = client.finish().await?.error;
    assert!(error.as_ref().is_none_or(|e| e.number == 1213), "{error:?}");
    Ok(())
}

#[tokio::test]
async fn second_write_passes_other_rows_that_became_undecided_after_the_first() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let other = f.proxy_to(&f.url, &[]).await?;
    let (mut client, _) = after_unseen_insert(&f, &other).await?;
    client.ok(&[TAKE, "COMMIT"]).await
}

#[tokio::test]
async fn update_of_many_rows_ignores_an_undecided_row_that_it_does_not_match() -> Result<()> {
    let f = Fixture::new(&["--lock-wait", "2s"]).await?;
    let fill = format!(
        "SET @n = 3; INSERT INTO stock SELECT @n := @n + 1, 0 FROM {TEN} a, {TEN} b, {TEN} c, {TEN} d"
    );
    f.direct().await?.run(&fill).await?;
    f.undecided().await?;
    let mut client = f.client_in("local").await?;
    client
        .ok(&["UPDATE stock SET count = 1 WHERE product > 1"])
        .await
}

#[tokio::test]
async fn write_in_a_crowd_still_waits_for_undecided_rows_and_keys() -> Result<()> {
    let f = Fixture::without_queues(&["--lock-wait", "1s"]).await?;
    let xid = f.undecided().await?;
    let (mut branch, mut client) = (f.client_in(xid).await?, f.client_in("local").await?);
    branch.ok(&[TAKE; 260]).await?;
    branch
        .ok(&[
            "DELETE FROM item WHERE id = 2",
            "INSERT INTO item (id) VALUES (7)",
        ])
        .await?;
    client
        .ok(&["UPDATE stock SET count = 5 WHERE product = 2"; 2])
        .await?;
    for sql in [
        TAKE,
        "INSERT INTO item (id, name) VALUES (8, 'b')",
        "INSERT INTO part VALUES (8, 7)",
        "UPDATE item SET price = 1 WHERE id = 2",
    ] {
        client.fails(sql, 1180).await?;
    }
    client
        .ok(&["INSERT INTO item (id, name) VALUES (8, 'c')"])
        .await?;
    f.roll_back(xid).await
}

#[tokio::test]
async fn search_in_a_crowd_of_other_tables_waits_only_for_its_own() -> Result<()> {
    const PRICE: &str = "UPDATE item SET price = 2 WHERE price > 1";
    let f = Fixture::without_queues(&["--lock-wait", "1s"]).await?;
    let (crowd, xid) = (f.undecided().await?, f.begin().await?);
    f.client_in(crowd).await?.ok(&[TAKE; 260]).await?;
    let mut client = f.client_in("local").await?;
    client.ok(&[PRICE; 2]).await?;

    f.client_in(xid)
        .await?
        .run("UPDATE item SET price = 3 WHERE id = 1")
        .await?;
    client.fails(PRICE, 1180).await?;
    let next = "SELECT id FROM item ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
    assert_eq!(client.value(next).await?, "2");
    f.roll_back(xid).await?;
    assert_eq!(client.value(next).await?, "1");
    client.ok(&[PRICE]).await
}

#[tokio::test]
async fn migration_waits_for_the_undecided_rows_of_its_table() -> Result<()> {
    const SWAP: &str = "RENAME TABLE stock TO former, successor TO stock";
    let f = Fixture::new(&["--lock-wait", "1s"]).await?;
    let (xid, mut tool) = (f.undecided().await?, f.client_in("local").await?);
    tool.ok(&[
        "CREATE TABLE successor LIKE stock",
        "CREATE VIEW shelf AS SELECT * FROM stock",
        "ALTER TABLE stock ADD INDEX (count)",
        "ALTER TABLE item ADD stock int",
    ])
    .await?;
    for sql in [
        SWAP,
        "CREATE TABLE copy SELECT * FROM shelf",
        "/*!40000 DROP TABLE stock */",
    ] {
        let message = tool.fails(sql, 1213).await?;
        assert!(message.contains(&xid.to_string()), "{message}");
    }
    f.roll_back(xid).await?;
    tool.ok(&[SWAP]).await?;
    assert_eq!(tool.value("SELECT MIN(count) FROM former").await?, "100");
    Ok(())
}

#[tokio::test]
async fn restore_can_fill_undo_log_while_it_has_locked_it() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let restore = [
        "LOCK TABLES `undo_log` WRITE",
        "/*!40000 ALTER TABLE `undo_log` DISABLE KEYS */",
        "INSERT INTO `undo_log` (xid, branch_id, rollback_info, log_status, log_created) \
         VALUES (1, 1, '', 1, NOW())",
        "UNLOCK TABLES",
    ];
    f.client_in("local").await?.ok(&restore).await
}

#[tokio::test]
async fn early_messages_come_after_those_that_commit_before_them() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let publish = "INSERT INTO accede_outbox (topic, ordering_key, body) VALUES";
    for mark in ["local".to_owned(), f.begin().await?.to_string()] {
        let (mut client, mut direct) = (f.client_with(0).await?, f.direct().await?);
        client.set(&mark).await?;
        for sql in [
            "SET sql_safe_updates = 1",
            "BEGIN",
            &format!("{publish} ('{mark}', 'k', 'a'), ('{mark}', 'k', 'b')"),
        ] {
            client.run(sql).await?;
        }
        direct
            .run(&format!("{publish} ('{mark}', 'k', 'other')"))
            .await?;
        // On MySQL, this rollback leaves a gap lock, which would block the other insert.
        let gone = format!("{publish} ('{mark}', 'k', 'gone')");
        client.ok(&["SAVEPOINT s", &gone, "ROLLBACK TO s"]).await?;
        client.run("INSERT INTO item () VALUES ()").await?;
        let id = client.value("SELECT LAST_INSERT_ID()").await?;
        client.run("COMMIT").await?;
        assert_eq!(client.value("SELECT LAST_INSERT_ID()").await?, id);
        let bodies = format!(
            "SELECT GROUP_CONCAT(body ORDER BY id) FROM accede_outbox WHERE topic = '{mark}'"
        );
        assert_eq!(direct.value(&bodies).await?, "other,a,b");
    }
    Ok(())
}
