//! A request's cost does not grow with the server's other work. `./dev bench proxy --growth`
//! measures that.

use accede_proto::v1::Status;
use accede_rm_agent::schema;
use accede_test_servers::{postgres::Postgres, until};
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use crate::fixture::{Fixture, TAKE};

const STOCK: &str = "CREATE TABLE stock (product int PRIMARY KEY, count int);
    INSERT INTO stock VALUES (1, 100)";

/// Counts how often a transaction that has written scans all locks of the server. That leaves out
/// the search for deadlocks, which a slow statement sets off in the background.
const COUNT_SCANS: &str = "SET allow_system_table_mods = on;
    CREATE SEQUENCE scans;
    ALTER FUNCTION pg_lock_status RENAME TO real_lock_status;
    CREATE FUNCTION pg_catalog.pg_lock_status() RETURNS SETOF pg_locks LANGUAGE sql AS $$
      SELECT nextval('public.scans') WHERE pg_current_xact_id_if_assigned() IS NOT NULL;
      SELECT * FROM real_lock_status() $$;
    CREATE OR REPLACE VIEW pg_catalog.pg_locks AS SELECT * FROM pg_lock_status()";

#[tokio::test]
async fn branches_and_ordinary_writes_do_not_read_pg_locks() -> Result<()> {
    let server = Postgres::start_unmanaged("-c max_prepared_transactions=10");
    let f = Fixture::bare(server.url("postgres")).await?;
    schema::create(&f.url).await?;
    f.client().await?.ok(&[STOCK, COUNT_SCANS]).await?;
    let scan = format!("{TAKE}; SELECT count(*) FROM pg_locks");
    f.client().await?.ok(&[&scan]).await?;
    ensure!(f.number("nextval('scans')").await? == 2, "a scan is missed");
    for mode in ["held", "at"] {
        if mode == "at" {
            schema::capture(&f.url, &[]).await?;
        }
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        for is_branch in [false, true] {
            // A proxy scans the locks as long as it does not know the table's definition.
            until(async || {
                let before = f.number("nextval('scans')").await?;
                let xid = f.begin().await?;
                if is_branch {
                    client.set(xid).await?
                } else {
                    client.ok(&["SET accede.xid = 'local'"]).await?
                }
                client.ok(&[TAKE, "BEGIN", TAKE, "COMMIT"]).await?;
                ensure!(f.commit(xid).await? == Status::Committed);
                let scans = f.number("nextval('scans')").await? - before - 1;
                ensure!(scans == 0, "{mode}, branch: {is_branch}: {scans} scans");
                Ok(())
            })
            .await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn branch_with_too_many_rows_is_refused_while_its_statement_runs() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut client = proxy.client_in(f.begin().await?).await?;
    let at_limit = "INSERT INTO stock SELECT generate_series(101, 10100), 0";
    client.ok(&[at_limit, "BEGIN"]).await?;
    let endless = "INSERT INTO stock SELECT generate_series(20000, 2000000000), 0";
    assert!(client.run(endless).await?.contains("54000"));
    assert!(client.error.contains("10000 rows"), "{}", client.error);
    Ok(())
}

#[tokio::test]
async fn large_values_that_a_branch_leaves_alone_count_toward_no_limit() -> Result<()> {
    let f = Fixture::new().await?;
    // In a partition, the capture cannot avoid reading them.
    let pages =
        "CREATE TABLE page (id int PRIMARY KEY, views int, body text) PARTITION BY HASH (id);
        CREATE TABLE part PARTITION OF page FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        INSERT INTO page SELECT id, 0, repeat('x', 100000) FROM generate_series(1, 700) id";
    f.client().await?.ok(&[pages]).await?;
    schema::capture(&f.url, &[]).await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let mut client = proxy.client_in(xid).await?;
    client.ok(&["UPDATE page SET views = 1"]).await?;
    f.roll_back(xid).await?;
    let restored = "SELECT count(*) FROM page WHERE views = 0 AND length(body) = 100000";
    assert_eq!(f.number(restored).await?, 700);
    Ok(())
}

/// The code is 40000 if the coordinator's limit comes first, and 40001 if one of the proxy's own does.
fn assert_wait_runs_out(answer: &str) {
    let expected = ["error 40000, idle", "error 40001, idle"];
    assert!(expected.contains(&answer), "{answer}");
}

#[tokio::test]
async fn ordinary_bulk_write_waits_only_for_what_it_may_have_met() -> Result<()> {
    const LAST: &str = "UPDATE big SET n = 7 WHERE id = 15000";
    let f = Fixture::new().await?;
    let big = "CREATE TABLE big (id int PRIMARY KEY, n int);
        INSERT INTO big SELECT generate_series(1, 15000), 0";
    let mut direct = f.client().await?;
    direct.ok(&[big]).await?;
    schema::capture(&f.url, &[]).await?;
    let proxy = f.proxy(&["--lock-wait", "2s", "--reads", "nowait"]).await?;
    let (mut bulk, xid) = (proxy.marked_client().await?, f.begin().await?);
    let mut branch = proxy.client_in(xid).await?;
    branch.ok(&[TAKE]).await?;
    bulk.ok(&["BEGIN", "UPDATE big SET n = 1"]).await?;
    let noted = "SELECT WHERE EXISTS (SELECT FROM accede_capture.notes())";
    assert_eq!(bulk.run(noted).await?, "SELECT 0, open");
    bulk.ok(&["COMMIT"]).await?;

    // The branch commits a row after the write has stopped noting its own.
    direct.ok(&["SELECT pg_advisory_lock(1)"]).await?;
    let pausing = "UPDATE big SET n = CASE id WHEN 14000 THEN length(pg_advisory_xact_lock(1)::text) ELSE 2 END";
    bulk.query(pausing).send().await?;
    f.session("wait_event = 'advisory'").await?;
    branch.ok(&[LAST]).await?;
    direct.ok(&["SELECT pg_advisory_unlock(1)"]).await?;
    assert_eq!(bulk.answer().await?, "error 40001, idle");

    // Now the table has an undecided row from the start.
    bulk.ok(&["UPDATE big SET n = 3 WHERE id < 15000"]).await?;
    assert_wait_runs_out(&bulk.run("DELETE FROM big").await?);
    f.roll_back(xid).await?;
    assert_eq!(f.number("SELECT n FROM big WHERE id = 15000").await?, 1);
    Ok(())
}

#[tokio::test]
async fn ordinary_bulk_insert_notices_the_undecided_row_that_it_skips() -> Result<()> {
    let f = Fixture::new().await?;
    let mut direct = f.client().await?;
    let big = "CREATE TABLE big (id int PRIMARY KEY, n int); SELECT pg_advisory_lock(1)";
    direct.ok(&[big]).await?;
    schema::capture(&f.url, &[]).await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let (mut bulk, mut branch) = (proxy.marked_client().await?, proxy.client_in(xid).await?);
    let pausing = "INSERT INTO big SELECT id, CASE id WHEN 14000 THEN length(pg_advisory_xact_lock(1)::text) END
        FROM generate_series(1, 15000) id ON CONFLICT DO NOTHING";
    bulk.ok(&["BEGIN"]).await?;
    bulk.query(pausing).send().await?;
    f.session("wait_event = 'advisory'").await?;
    branch.ok(&["INSERT INTO big VALUES (15000, 7)"]).await?;
    direct.ok(&["SELECT pg_advisory_unlock(1)"]).await?;
    assert_eq!(bulk.answer().await?, "INSERT 0 14999, open");
    f.roll_back(xid).await?;
    assert_eq!(bulk.run("COMMIT").await?, "error 40001, idle");
    Ok(())
}

#[tokio::test]
async fn ordinary_write_in_a_crowd_waits_for_undecided_rows_and_survives_a_hung_coordinator()
-> Result<()> {
    const FREE: &str = "UPDATE stock SET count = 5 WHERE product = 2";
    let f = Fixture::without_queues().await?;
    let (proxy, xid) = (f.proxy(&["--lock-wait", "2s"]).await?, f.begin().await?);
    let (mut branch, mut ordinary) = (proxy.client_in(xid).await?, proxy.marked_client().await?);
    branch.ok(&[TAKE; 260]).await?;
    ordinary.ok(&[FREE; 50]).await?;
    assert_wait_runs_out(&ordinary.run(TAKE).await?);
    let next = "SELECT FROM stock WHERE product < 3 FOR UPDATE SKIP LOCKED";
    assert_eq!(ordinary.run(next).await?, "SELECT 1, idle");
    assert_eq!(branch.run(next).await?, "SELECT 2, idle");
    // A writer that is known already adds a branch, and another one comes and goes.
    let (later, other) = (next.replace("< 3", "IN (3, 4, 5)"), f.begin().await?);
    branch.ok(&[&FREE.replace("= 2", "= 3")]).await?;
    let mut client = proxy.client_in(other).await?;
    client.ok(&[&FREE.replace("= 2", "= 4")]).await?;
    assert_eq!(ordinary.run(&later).await?, "SELECT 1, idle");
    f.commit(other).await?;
    assert_eq!(ordinary.run(&later).await?, "SELECT 2, idle");
    let coordinator = f.coordinator.as_ref().context("it is running")?;
    coordinator.signal(Signal::STOP)?;
    let written = ordinary.ok(&[FREE; 2]).await;
    coordinator.signal(Signal::CONT)?;
    written
}
