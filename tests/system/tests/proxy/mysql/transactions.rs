//! Nothing commits under an XID without its undo record.

use accede_proto::v1::Status;
use accede_proxy_wire::mysql::command;
use anyhow::Result;

use super::{
    Fixture, TAKE,
    client::{Client, MULTI_STATEMENTS},
};
use crate::losses::Verdict;

#[tokio::test]
async fn every_way_to_commit_writes_an_undo_record() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let scripts: [&[&str]; 7] = [
        &[TAKE],
        &["BEGIN", TAKE, "COMMIT WORK"],
        &["BEGIN", TAKE, "START TRANSACTION", "ROLLBACK"],
        &["BEGIN", TAKE, "COMMIT AND CHAIN", "ROLLBACK"],
        &["SET autocommit = 0", TAKE, "SET @@session.autocommit = ON"],
        &["BEGIN", TAKE, "SET autocommit = 0", "SET autocommit = 1"],
        &[&format!("BEGIN; {TAKE}; COMMIT; BEGIN; ROLLBACK")],
    ];
    for script in scripts {
        let (xid, mut client) = (f.begin().await?, f.client_with(MULTI_STATEMENTS).await?);
        client.set(xid).await?;
        client.ok(script).await?;
        assert_eq!(f.count().await?, "99", "{script:?}");
        f.roll_back(xid).await?;
        assert_eq!(f.count().await?, "100", "{script:?}");
    }
    let xid = f.undecided().await?;
    assert_eq!(f.commit(xid).await?, Status::Committed);
    assert_eq!(f.count().await?, "99");
    let metrics = f.proxy.get("metrics").await?;
    assert!(
        metrics.contains("accede_proxy_commits_total{result=\"committed\"} 8"),
        "{metrics}"
    );
    Ok(())
}

#[tokio::test]
async fn whatever_would_commit_implicitly_or_write_unseen_is_refused() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let routines = "CREATE FUNCTION writes() RETURNS int BEGIN DELETE FROM part; RETURN 1; END; \
                    CREATE PROCEDURE commits() COMMIT";
    f.direct().await?.run(routines).await?;
    let (before, mut client) = (f.rows().await?, f.client_with(MULTI_STATEMENTS).await?);
    client.run("PREPARE hidden FROM 'COMMIT'").await?;
    client.set(f.begin().await?).await?;
    client.ok(&["BEGIN", TAKE]).await?;
    for sql in [
        "CREATE TABLE t (a int)",
        "TRUNCATE part",
        "LOCK TABLES stock WRITE",
        "UNLOCK TABLES",
        "FLUSH TABLES",
        "ANALYZE TABLE stock",
        "CALL commits()",
        "EXECUTE hidden",
        "XA START 'a'",
        "COMMIT TRANSACTION",
        "START TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "ROLLBACK SAVEPOINT a",
        "/*!40101 COMMIT */",
        "SELECT 1; DROP TABLE part",
        "BEGIN NOT ATOMIC COMMIT; END",
        "SET PASSWORD = ''",
        "SET autocommit = 0, autocommit = 1",
        "SET foreign_key_checks = 0",
        "SET @a = writes()",
        "SELECT writes()",
        "SHOW TABLES WHERE writes()",
        "DO writes()",
        "USE mysql",
        "SET accede.xid = ''",
    ] {
        let message = client.fails(sql, 1235).await?;
        assert!(
            !message.contains("AtPool") && !message.contains("XA mode"),
            "{message}"
        );
    }
    let message = client.fails("SELECT writes()", 1235).await?;
    assert!(message.contains("`--allow-function writes`"), "{message}");
    for refused in [&[command::REFRESH, 4][..], b"\x02mysql"] {
        assert_eq!(
            client.command(refused).await?.error.map(|e| e.number),
            Some(1235)
        );
    }
    client.ok(&["DO 1", "SET autocommit = 0"]).await?;
    client
        .fails("SET autocommit = 1, sql_select_limit = 'x'", 1235)
        .await?;
    client.fails("DELETE FROM missing", 1146).await?;
    assert_eq!(client.value("SELECT count FROM stock").await?, "99");
    client.run("ROLLBACK").await?;
    assert_eq!(f.rows().await?, before);
    Ok(())
}

#[tokio::test]
async fn xid_outlasts_a_reset_and_a_change_of_user_which_roll_the_branch_back() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let change = format!(
        "\x11root\0\0{}\0\x2d\0mysql_native_password\0",
        f.proxy.database
    );
    for is_reset in [true, false] {
        let xid = f.begin().await?;
        let mut client = f.client_in(xid).await?;
        let start_over = async |client: &mut Client| {
            if is_reset {
                let status = client.command(&[command::RESET_CONNECTION]).await?.status;
                assert_eq!(status, Some(2));
            } else {
                client.send(change.as_bytes()).await?;
                client.finish_login().await?;
            }
            anyhow::Ok(())
        };
        start_over(&mut client).await?;
        client.ok(&[TAKE, "BEGIN", TAKE]).await?;
        assert_eq!(f.count().await?, "99");
        start_over(&mut client).await?;
        Verdict::RollsBack.check(&f, xid).await?;
        assert_eq!(f.count().await?, "100");
    }
    Ok(())
}

#[tokio::test]
async fn transaction_changes_its_xid_until_it_writes_and_keeps_its_savepoints() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (xid, mut client) = (f.begin().await?, f.client_in("local").await?);
    client.ok(&["BEGIN", TAKE]).await?;
    client
        .fails(&format!("SET accede.xid = '{xid}'"), 1235)
        .await?;
    client
        .ok(&["ROLLBACK", "BEGIN", "SAVEPOINT a", "SAVEPOINT b"])
        .await?;
    assert_eq!(client.set(xid).await?.status, Some(3));
    client
        .ok(&["SELECT * FROM stock FOR UPDATE", "SAVEPOINT c"])
        .await?;
    client.set("closed").await?;
    client.fails(TAKE, 1235).await?;
    client.set(xid).await?;
    client
        .ok(&[
            "DELETE FROM part",
            "ROLLBACK TO c",
            TAKE,
            "RELEASE SAVEPOINT b",
            "COMMIT",
        ])
        .await?;
    assert_eq!(client.value("SELECT COUNT(*) FROM part").await?, "2");
    assert_eq!(f.count().await?, "99");
    f.roll_back(xid).await?;
    assert_eq!(f.count().await?, "100");
    Ok(())
}

#[tokio::test]
async fn savepoint_before_any_table_is_used_survives_without_autocommit() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    for (value, left) in [("local".into(), "1"), (f.begin().await?.to_string(), "0")] {
        let mut client = f.client_in(value).await?;
        client.ok(&["SET autocommit = 0", "SAVEPOINT a"]).await?;
        client.fails("UPDATE item SET name = nothing", 1054).await?;
        let delete = "DELETE FROM item ORDER BY id LIMIT 1";
        let script = [
            "ROLLBACK TO a",
            "DELETE FROM item",
            "ROLLBACK TO a",
            delete,
            "COMMIT",
        ];
        client.ok(&script).await?;
        assert_eq!(client.value("SELECT COUNT(*) FROM item").await?, left);
        client.run("COMMIT").await?;
    }
    Ok(())
}

#[tokio::test]
async fn plain_read_takes_a_named_lock() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    let take = "SELECT GET_LOCK(DATABASE(), 0)";
    assert_eq!(client.value(take).await?, "1");
    assert_eq!(f.direct().await?.value(take).await?, "0");
    let release = "SELECT RELEASE_LOCK(DATABASE())";
    assert_eq!(client.value(release).await?, "1");
    Ok(())
}

#[tokio::test]
async fn session_with_unsuitable_settings_is_refused_until_it_corrects_them() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    let home = format!("USE {}", f.proxy.database);
    for (wrong, named, right) in [
        ("SET NAMES gbk", "utf8mb4", "SET NAMES utf8mb4"),
        (
            "SET sql_mode = 'NO_BACKSLASH_ESCAPES'",
            "NO_BACKSLASH_ESCAPES",
            "SET sql_mode = ''",
        ),
        (
            "SET foreign_key_checks = 0",
            "foreign_key_checks",
            "SET foreign_key_checks = 1",
        ),
        (
            "SET completion_type = 1",
            "completion_type",
            "SET completion_type = 0",
        ),
        ("USE mysql", "another proxy", &home),
    ] {
        client.run(wrong).await?;
        let message = client.fails(TAKE, 1235).await?;
        assert!(message.contains(named), "{message}");
        client.run(right).await?;
        let xid = f.begin().await?;
        client.set(xid).await?;
        client.run(TAKE).await?;
        f.commit(xid).await?;
        client.set(f.begin().await?).await?;
    }
    assert_eq!(f.count().await?, "95");
    Ok(())
}

#[tokio::test]
async fn commit_into_a_decided_transaction_fails_and_rolls_back() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    client
        .ok(&["SET innodb_lock_wait_timeout = 77", "BEGIN", TAKE])
        .await?;
    f.roll_back(xid).await?;
    client.fails("COMMIT", 1180).await?;
    client.fails(TAKE, 1180).await?;
    let state = "SELECT CONCAT(count, ' ', @@innodb_lock_wait_timeout) FROM stock";
    assert_eq!(client.value(state).await?, "100 77");
    Ok(())
}

#[tokio::test]
async fn statement_above_the_limits_takes_the_rest_of_its_transaction_with_it() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let digits =
        "(SELECT 0 n UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5)";
    let fill = format!(
        "CREATE TABLE many (id int AUTO_INCREMENT PRIMARY KEY) \
         SELECT a.n FROM {digits} a, {digits} b, {digits} c, {digits} d, {digits} e, {digits} f"
    );
    f.direct().await?.run(&fill).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    client.ok(&["BEGIN", TAKE]).await?;
    client.fails("UPDATE many SET n = 9", 1235).await?;
    assert_eq!(client.value("SHOW accede.state").await?, "failed");
    client.fails(TAKE, 1180).await?;
    client.fails("COMMIT", 1180).await?;
    Verdict::RollsBack.check(&f, xid).await?;
    client.set(f.begin().await?).await?;
    client.fails("DELETE FROM many", 1235).await?;
    client.set(f.begin().await?).await?;
    client.run(TAKE).await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}

#[tokio::test]
async fn message_is_deleted_unsent_if_its_transaction_rolls_back() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    client
        .run("INSERT INTO accede_outbox (topic, body) VALUES ('a', 'b'), ('a', CONCAT('c', ')'))")
        .await?;
    // The refusals roll their transaction back.
    client.set(f.begin().await?).await?;
    client
        .fails(
            "INSERT INTO accede_outbox (topic, body, xid) VALUES ('a', 'b', NULL)",
            1235,
        )
        .await?;
    client
        .fails(
            "INSERT INTO accede_outbox (topic, body) SELECT 'a', 'b'",
            1235,
        )
        .await?;
    let message = client.fails("DELETE FROM accede_outbox", 1235).await?;
    assert!(message.contains("only add messages"), "{message}");
    let waiting = format!(
        "SELECT COUNT(*) FROM accede_outbox WHERE xid = {}",
        xid.as_u64()
    );
    assert_eq!(client.value(&waiting).await?, "2");
    f.roll_back(xid).await?;
    f.until_value("SELECT COUNT(*) FROM accede_outbox", "0")
        .await
}

#[tokio::test]
async fn writes_without_an_xid_are_refused() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_with(MULTI_STATEMENTS).await?;
    client
        .ok(&[
            "/*!40101 SET NAMES utf8mb4 */;",
            "SELECT 1; SELECT 2",
            "CREATE TABLE t (a int, b int, KEY (b))",
            "ALTER TABLE t DROP INDEX b, ALTER b DROP DEFAULT",
            "CREATE TEMPORARY TABLE fresh AS SELECT 1; DROP TEMPORARY TABLE fresh",
            "/*!50001 DROP VIEW IF EXISTS absent */",
        ])
        .await?;
    let drop_database = format!("DROP DATABASE {}", f.proxy.database);
    for (sql, table) in [
        (TAKE, "stock"),
        ("SELECT 1; DELETE FROM part", "part"),
        ("/*!40101 DELETE FROM part */", ""),
        ("TRUNCATE part", "part"),
        ("IF 1 THEN DELETE FROM part; END IF", ""),
        ("DROP TABLE IF EXISTS part", "part"),
        ("/*!50001 DROP TABLE part */", ""),
        (
            "CREATE OR REPLACE TABLE part (id int) /*!50100 PARTITION BY HASH (id) */",
            "",
        ),
        ("ANALYZE FORMAT = JSON DELETE FROM part", ""),
        ("CREATE OR REPLACE TABLE part (id int)", "part"),
        (
            "ALTER TABLE stock ADD a int, ADD b int, ADD c int, DROP count",
            "stock",
        ),
        ("ALTER TABLE stock TRUNCATE PARTITION ALL", "stock"),
        (&drop_database, ""),
    ] {
        let error = client.fails(sql, 1235).await?;
        for part in [table, "has no XID", "USER~local"] {
            assert!(error.contains(part), "{sql}: {error}");
        }
    }
    let prepared = client.prepare(TAKE).await?;
    assert_eq!(
        client
            .execute(prepared, &[], true)
            .await?
            .error
            .map(|e| e.number),
        Some(1235)
    );
    client.set("local").await?;
    client
        .ok(&[TAKE, "INSERT INTO t VALUES (1, 1)", "DROP TABLE t"])
        .await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}

#[tokio::test]
async fn table_that_a_client_alters_is_read_again_at_once() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    f.commit(f.undecided().await?).await?;
    let (xid, mut client) = (f.begin().await?, f.client_in("").await?);
    client
        .run("ALTER TABLE stock ADD note int DEFAULT 1")
        .await?;
    client.set(xid).await?;
    client.run("UPDATE stock SET note = 2").await?;
    f.roll_back(xid).await?;
    assert_eq!(client.value("SELECT MAX(note) FROM stock").await?, "1");
    Ok(())
}
