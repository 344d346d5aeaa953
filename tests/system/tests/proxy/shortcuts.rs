//! Checks the cases that would break the shortcuts of AT mode: an ordinary write or a read that commits in
//! one round trip, a BEGIN that the proxy answers, and a branch that registers before its changes are collected.
//!
//! The proxy pauses a shortcut that has failed, so each case has tables or a statement of its own.

use accede_proto::v1::Status;
use accede_rm_agent::schema;
use accede_test_servers::until;
use anyhow::{Result, ensure};

use crate::fixture::{ALLOW_UNMARKED, Fixture, NOWAIT, TAKE};

const LOCAL: &str = "SET accede.xid = 'local'";

const PATIENT: &[&str] = &["--lock-wait", "60s"];

const TABLES: &str = r#"
CREATE TABLE "Größe" (id int PRIMARY KEY);
CREATE TABLE seat (id int PRIMARY KEY, place int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE ticket (id int PRIMARY KEY, event int, month int, FOREIGN KEY (event, month) REFERENCES event);
CREATE TABLE sale (id serial PRIMARY KEY, product int);
CREATE FUNCTION sell() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN UPDATE stock SET count = count - 1 WHERE product = NEW.product; RETURN NULL; END';
CREATE CONSTRAINT TRIGGER sell AFTER INSERT ON sale INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION sell();
CREATE FUNCTION run(text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; RETURN 1; END'"#;

async fn fixture() -> Result<Fixture> {
    let f = Fixture::without_queues().await?;
    f.client().await?.ok(&[TABLES]).await?;
    schema::capture(&f.url, &[]).await?;
    Ok(f)
}

#[tokio::test]
async fn ordinary_write_waits_whenever_a_rollback_concerns_it() -> Result<()> {
    let f = fixture().await?;
    let proxy = f.proxy(&[PATIENT, NOWAIT].concat()).await?;
    let mut client = proxy.client().await?;
    client.ok(&[LOCAL]).await?;
    for (branch, ordinary) in [
        (
            r#"INSERT INTO "Größe" VALUES (1)"#,
            r#"DELETE FROM "Größe""#,
        ),
        (
            "INSERT INTO event VALUES (2, 2)",
            "INSERT INTO ticket VALUES (1, 2, 2)",
        ),
        (
            "INSERT INTO event VALUES (2, 2)",
            "INSERT INTO event_2 VALUES (2, 2) ON CONFLICT DO NOTHING",
        ),
        (TAKE, "INSERT INTO sale (product) VALUES (1)"),
        (
            "INSERT INTO seat VALUES (1, 1)",
            "INSERT INTO seat VALUES (2, 1)",
        ),
        (
            "DELETE FROM stock WHERE product = 2",
            "INSERT INTO keyless VALUES ('a'); DELETE FROM stock WHERE product = 2",
        ),
    ] {
        let xid = f.begin().await?;
        proxy.client_in(xid).await?.ok(&[branch]).await?;
        client.query(ordinary).send().await?;
        f.until_lock_wait().await?;
        f.roll_back(xid).await?;
        assert_eq!(client.answer().await?, "error 40001, idle", "{ordinary}");
    }

    // The branch has no undo record yet when the write begins.
    let xid = f.begin().await?;
    let mut branch = proxy.client_in(xid).await?;
    branch.ok(&["BEGIN", TAKE]).await?;
    client.query(TAKE).send().await?;
    f.session("wait_event = 'transactionid'").await?;
    branch.ok(&["COMMIT"]).await?;
    f.until_lock_wait().await?;
    f.roll_back(xid).await?;
    assert_eq!(client.answer().await?, "error 40001, idle");

    // RESET ALL erases what the capture has noted.
    let xid = f.begin().await?;
    branch.set(xid).await?;
    branch.ok(&[TAKE]).await?;
    let impatient = f.proxy(&["--lock-wait", "1s"]).await?;
    let mut resets = impatient.client().await?;
    resets.ok(&[LOCAL, "BEGIN", TAKE, "RESET ALL"]).await?;
    assert_eq!(resets.run("COMMIT").await?, "error 40001, idle");
    f.roll_back(xid).await?;

    // The write's snapshot hides the undo record.
    let xid = f.begin().await?;
    client
        .ok(&["BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1"])
        .await?;
    branch.set(xid).await?;
    branch.ok(&["DELETE FROM stock WHERE product = 3"]).await?;
    client.ok(&["INSERT INTO stock VALUES (3, 0)"]).await?;
    client.pipeline(&["COMMIT"]).send().await?;
    f.until_lock_wait().await?;
    f.roll_back(xid).await?;
    assert_eq!(client.answer().await?, "error 40001, idle");

    // The record is undone while the write, which has read its row, is still running.
    let (xid, mut direct) = (f.begin().await?, f.client().await?);
    branch.set(xid).await?;
    branch.ok(&[TAKE]).await?;
    direct.ok(&["SELECT pg_advisory_lock(1)"]).await?;
    let stale = "UPDATE stock s SET count = (SELECT min(count) FROM stock, pg_advisory_xact_lock(1)) WHERE product = 1";
    client.query(stale).send().await?;
    f.session("wait_event = 'advisory'").await?;
    f.roll_back(xid).await?;
    drop(direct);
    assert_eq!(client.answer().await?, "error 40001, idle");
    assert_eq!(f.count().await?, 100);
    Ok(())
}

#[tokio::test]
async fn ordinary_write_beside_an_undecided_row_commits_and_the_next_waits_for_it() -> Result<()> {
    let f = fixture().await?;
    let (proxy, xid) = (f.proxy(PATIENT).await?, f.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let mut client = proxy.client().await?;
    let other_row = "UPDATE stock SET count = 7 WHERE product = 2";
    client.ok(&[LOCAL, other_row, other_row]).await?;
    client.query(TAKE).send().await?;
    f.until_lock_wait().await?;
    f.roll_back(xid).await?;
    assert_eq!(client.answer().await?, "error 40001, idle");
    assert_eq!(f.count().await?, 100);
    let other_count = "SELECT count(*) FROM stock WHERE product = 2 AND count = 7";
    assert_eq!(f.number(other_count).await?, 1);
    Ok(())
}

#[tokio::test]
async fn read_under_an_xid_gets_the_same_answers_as_without_the_proxy() -> Result<()> {
    let f = fixture().await?;
    let (proxy, xid) = (f.proxy(PATIENT).await?, f.begin().await?);
    let (mut client, mut direct) = (proxy.client_in(xid).await?, f.client().await?);
    // The usual commit needs this function, so all reads below take the shortcut.
    let hide = "ALTER FUNCTION accede_capture.collect RENAME TO hidden";
    direct.ok(&[hide]).await?;
    for sql in [
        "SELECT * FROM stock ORDER BY 1",
        "SELECT count(*) FROM seat; SELECT 2",
        "SELECT 1 / (product - product) FROM stock",
        "SELECT missing FROM stock",
    ] {
        assert_eq!(client.run(sql).await?, direct.run(sql).await?);
        assert_eq!(client.messages, direct.messages);
        let statements = Vec::from_iter(sql.split("; "));
        let expected = direct.pipeline(&statements).answer().await?;
        assert_eq!(client.pipeline(&statements).answer().await?, expected);
        assert_eq!(client.messages, direct.messages);
    }
    Ok(())
}

#[tokio::test]
async fn write_that_hides_in_a_view_is_undone_or_waits() -> Result<()> {
    let f = fixture().await?;
    let skip = "INSERT INTO seat VALUES (1, 1) ON CONFLICT (id) DO NOTHING";
    let views = format!(
        "CREATE VIEW taking AS SELECT run('{TAKE}'); CREATE VIEW skipping AS SELECT run('{skip}')"
    );
    f.client().await?.ok(&[&views]).await?;
    let (proxy, xid) = (f.proxy(PATIENT).await?, f.begin().await?);
    let mut client = proxy.client_in(xid).await?;
    let answer = client.run("SELECT * FROM taking").await?;
    assert_eq!(answer, "row 1, SELECT 1, idle");
    assert_eq!(f.count().await?, 99);
    client.ok(&["INSERT INTO seat VALUES (1, 1)"]).await?;

    let unpaused = f.proxy(PATIENT).await?;
    let mut other = unpaused.client_in(f.begin().await?).await?;
    other.pipeline(&["SELECT * FROM skipping"]).send().await?;
    f.until_lock_wait().await?;
    f.roll_back(xid).await?;
    assert_eq!(other.answer().await?, "error 40001, idle");
    assert_eq!(f.count().await?, 100);
    Ok(())
}

/// Django sends this for an `atomic()` block that fails at the start of another one.
#[tokio::test]
async fn ordinary_write_that_a_savepoint_has_taken_back_does_not_wait() -> Result<()> {
    let f = fixture().await?;
    let (proxy, xid) = (f.proxy(&["--lock-wait", "1s"]).await?, f.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let mut client = proxy.client().await?;
    // The lock on the key's sequence outlasts the savepoint.
    let insert = "INSERT INTO customer (email) VALUES ('new')";
    client.ok(&[LOCAL, "BEGIN", "SAVEPOINT a", insert]).await?;
    client.ok(&["ROLLBACK TO a", "RELEASE a"]).await?;
    let answer = client.run("COMMIT").await?;
    assert_eq!(answer, "COMMIT, idle", "{}", client.error);
    Ok(())
}

#[tokio::test]
async fn ordinary_statements_get_the_same_answers_as_without_the_proxy() -> Result<()> {
    let f = fixture().await?;
    // Only an unmarked statement that the proxy just relays can drop its statements unnoticed.
    let proxy = f.proxy(&[PATIENT, &[ALLOW_UNMARKED]].concat()).await?;
    let xid = f.begin().await?;
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let (mut client, mut direct) = (proxy.client().await?, f.client().await?);
    client.ok(&[LOCAL]).await?;
    // The usual commit needs this function, so all commits below take the shortcut.
    direct
        .ok(&["ALTER FUNCTION accede_capture.take_local RENAME TO hidden"])
        .await?;
    for (sql, answer) in [
        (
            "INSERT INTO keyless VALUES ('a') RETURNING what",
            "row a, INSERT 0 1, idle",
        ),
        ("DELETE FROM seat WHERE id = 7", "DELETE 0, idle"),
        ("INSERT INTO seat VALUES (NULL)", "error 23502, idle"),
        (
            "INSERT INTO seat VALUES (1, 1), (2, 1)",
            "error 23505, idle",
        ),
    ] {
        assert_eq!(client.run(sql).await?, answer);
        assert_eq!(client.pipeline(&[sql]).answer().await?, answer);
    }
    let insert = "INSERT INTO keyless VALUES ('b')";
    client
        .ok(&["BEGIN", insert, "COMMIT", "BEGIN", insert])
        .await?;
    assert_eq!(client.pipeline(&["COMMIT"]).answer().await?, "COMMIT, idle");
    client.ok(&["BEGIN", insert]).await?;
    client.pipeline(&["INSERT INTO seat VALUES (NULL)", "COMMIT"]);
    assert_eq!(client.answer().await?, "error 23502, failed");

    // The answered BEGIN fails on the server, which has lost the proxy's prepared statements.
    client
        .ok(&[
            "ROLLBACK",
            insert,
            "SET accede.xid = ''",
            "SELECT run('DEALLOCATE ALL')",
            LOCAL,
            "BEGIN",
        ])
        .await?;
    assert_eq!(client.run(insert).await?, "error 26000, failed");
    assert_eq!(client.run(insert).await?, "error 25P02, failed");

    direct
        .ok(&[
            "ALTER FUNCTION accede_capture.hidden RENAME TO take_local",
            "DROP FUNCTION accede_is_undecided",
        ])
        .await?;
    client
        .ok(&["ROLLBACK", insert, "DEALLOCATE ALL; DELETE FROM seat"])
        .await?;
    assert_eq!(f.number("SELECT count(*) FROM keyless").await?, 6);
    Ok(())
}

#[tokio::test]
async fn branch_whose_announced_images_are_wrong_locks_the_rows_that_it_changed() -> Result<()> {
    let f = fixture().await?;
    let proxy = f.proxy(PATIENT).await?;
    let taken_back = "DO $$ BEGIN UPDATE stock SET count = 0 WHERE product = 2; RAISE 'no';
        EXCEPTION WHEN raise_exception THEN UPDATE stock SET count = 0 WHERE product = 1; END $$";
    for sql in ["INSERT INTO sale (product) VALUES (1)", taken_back] {
        // This branch makes the tables known, and keeps the lock of the row that is taken back.
        let (first, xid, rival) = (f.begin().await?, f.begin().await?, f.begin().await?);
        let mut client = proxy.client_in(first).await?;
        client
            .ok(&["INSERT INTO sale (product) VALUES (2)"])
            .await?;
        client.set(xid).await?;
        client.ok(&[sql]).await?;
        client.set(rival).await?;
        client.ok(&["BEGIN", TAKE]).await?;
        client.query("COMMIT").send().await?;
        f.until_lock_wait().await?;
        f.roll_back(xid).await?;
        assert_eq!(client.answer().await?, "error 40001, idle");
        assert_eq!(f.commit(first).await?, Status::Committed);
        assert_eq!(f.count().await?, 100);
    }
    Ok(())
}

#[tokio::test]
async fn locks_are_scanned_only_after_an_unseen_write_which_is_refused() -> Result<()> {
    let f = fixture().await?;
    let proxy = f.proxy(PATIENT).await?;
    let uncaptured =
        "CREATE TABLE later (id int); ALTER TABLE seat DISABLE TRIGGER accede_capture_insert";
    let announce_scans = "ALTER FUNCTION accede_capture.written RENAME TO scan;
        CREATE FUNCTION accede_capture.written() RETURNS TABLE (id oid, kind text) LANGUAGE plpgsql AS
        $$ BEGIN RAISE NOTICE 'scan'; RETURN QUERY SELECT * FROM accede_capture.scan(); END $$";
    f.client().await?.ok(&[uncaptured, announce_scans]).await?;
    for hidden in [
        "INSERT INTO later VALUES (1)",
        "INSERT INTO seat VALUES (1)",
        "TRUNCATE keyless",
        "ALTER SEQUENCE sale_id_seq RESTART 7",
        "SELECT lo_create(0)",
    ] {
        // A new session has no statistics of the earlier cases.
        let xid = f.begin().await?;
        let mut client = proxy.client_in(xid).await?;
        until(async || {
            let answer = client.run(TAKE).await?;
            ensure!(
                answer == "UPDATE 1, idle",
                "the table is not known yet: {answer}"
            );
            Ok(())
        })
        .await?;
        client
            .ok(&["BEGIN", TAKE, &format!("SELECT run('{hidden}')")])
            .await?;
        assert_eq!(
            client.run("COMMIT").await?,
            "notice 00000, error 0A000, idle",
            "{hidden}"
        );
        f.roll_back(xid).await?;
    }
    assert_eq!(f.count().await?, 100);
    Ok(())
}

#[tokio::test]
async fn checks_read_no_records_that_were_undone_earlier() -> Result<()> {
    let f = Fixture::new().await?;
    let mut direct = f.client().await?;
    direct.ok(&[
        "INSERT INTO undo_log SELECT n, 1, '', 1, now(), '{1}', 1 FROM generate_series(1, 5000) n",
        "ANALYZE undo_log",
        "BEGIN",
        "SELECT accede_check_undone(2, '{}', '{1}'), accede_is_undecided('2:2:', '{1}')",
    ]).await?;
    let read = "SELECT seq_tup_read + idx_tup_fetch < 100 FROM pg_stat_xact_user_tables WHERE relname = 'undo_log'";
    assert_eq!(direct.run(read).await?, "row t, SELECT 1, open");
    Ok(())
}

#[tokio::test]
async fn long_snapshot_does_not_slow_ordinary_writes_down() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(PATIENT).await?;
    let (mut direct, mut dump) = (f.client().await?, f.client().await?);
    // A branch from before the snapshot stays open, and another commits only after the checkpoint.
    let (open, late) = (f.begin().await?, f.begin().await?);
    proxy.client_in(open).await?.ok(&[TAKE]).await?;
    let mut branch = proxy.client_in(late).await?;
    let take_another = "UPDATE stock SET count = 0 WHERE product = 2";
    branch.ok(&["BEGIN", take_another]).await?;
    direct.ok(&[PAGES]).await?;
    let usual = f.number("SELECT pages()").await?;

    dump.ok(&["BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1"])
        .await?;
    direct.ok(&[
        "INSERT INTO undo_log SELECT n, 1, '', 0, now(), '{1}' FROM generate_series(1, 60000) n;
         DELETE FROM undo_log WHERE xid <= 60000 AND xid > 0",
    ]).await?;
    until(async || {
        let pages = f.number("SELECT pages()").await?;
        ensure!(pages <= 3 * usual, "{pages} pages instead of {usual}");
        Ok(())
    })
    .await?;

    branch.ok(&["COMMIT"]).await?;
    let mut client = proxy.client().await?;
    client.ok(&[LOCAL]).await?;
    for (xid, write) in [(open, TAKE), (late, take_another)] {
        client.query(write).send().await?;
        f.until_lock_wait().await?;
        f.roll_back(xid).await?;
        assert_eq!(client.answer().await?, "error 40001, idle");
    }

    // Neither a replicated record nor a checkpoint from another server's dump hides anything.
    let find = "SELECT xid FROM accede_undecided()";
    direct
        .ok(&[
            "BEGIN; SET LOCAL session_replication_role = replica",
            "INSERT INTO undo_log VALUES (1, 1, '', 0, now(), '{1}', NULL, 3)",
        ])
        .await?;
    assert_eq!(direct.run(find).await?, "row 1, SELECT 1, open");
    direct.ok(&["ROLLBACK"]).await?;
    direct
        .ok(&[
            "BEGIN",
            "INSERT INTO accede_checkpoint VALUES (1e12, 1e12, '{}')",
            "INSERT INTO undo_log VALUES (1, 1, '', 0, now(), '{1}')",
        ])
        .await?;
    assert_eq!(direct.run(find).await?, "row 1, SELECT 1, open");
    Ok(())
}

/// Counts the pages that the check of an ordinary write reads, once its plan is cached.
const PAGES: &str = "
CREATE FUNCTION pages() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    plan json;
BEGIN
    FOR round IN 1..2 LOOP
        EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON)
        SELECT accede_is_undecided(pg_current_snapshot(), '{1}') INTO plan;
    END LOOP;
    RETURN (plan #>> '{0, Plan, Shared Hit Blocks}')::bigint + (plan #>> '{0, Plan, Shared Read Blocks}')::bigint;
END $$";
