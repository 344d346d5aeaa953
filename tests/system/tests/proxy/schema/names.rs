//! Tests application tables and triggers whose names look like Accede's.

use anyhow::{Result, ensure};

use super::{fails, prepared, run, succeeds};
use crate::fixture::TAKE;

const LOOKALIKES: &str = "
CREATE TABLE accede_test (id int PRIMARY KEY);
CREATE SCHEMA app; CREATE SCHEMA seata; CREATE SCHEMA archive;
CREATE TABLE app.undo_log (id int PRIMARY KEY);
CREATE TABLE app.accede_outbox (id int PRIMARY KEY);
CREATE TABLE app.accede_meta (id int PRIMARY KEY);
CREATE TABLE seata.accede_meta (LIKE accede_meta INCLUDING ALL);
CREATE TABLE seata.undo_log (xid varchar(128) PRIMARY KEY, branch_id bigint, rollback_info bytea);
CREATE TABLE archive.accede_sequence (LIKE accede_sequence INCLUDING ALL)";

const ROWS: [(&str, &str); 6] = [
    ("accede_test", "1"),
    ("app.undo_log", "1"),
    ("app.accede_outbox", "1"),
    ("app.accede_meta", "1"),
    ("seata.undo_log", "'1'"),
    ("archive.accede_sequence", "'a', 1"),
];

#[tokio::test]
async fn tables_named_like_accedes_are_refused_until_captured_and_then_undone() -> Result<()> {
    let fixture = prepared().await?;
    run(&fixture, LOOKALIKES).await?;
    let (proxy, xid) = (fixture.proxy(&[]).await?, fixture.begin().await?);
    let mut client = proxy.client().await?;
    let inserts = ROWS.map(|(table, row)| format!("INSERT INTO {table} VALUES ({row})"));
    for insert in &inserts {
        client.set(fixture.begin().await?).await?;
        let answer = client.run(insert).await?;
        let lacks_capture = client.error.contains("not installed on this table");
        ensure!(
            answer.contains("0A000") && lacks_capture,
            "{insert}: {answer}"
        );
    }
    let tables = ROWS.map(|(table, _)| table);
    fails(&["check", &fixture.url, "--proxy"], &tables)?;
    ensure!(succeeds(&["check", &fixture.url])?.contains("accede_test"));

    succeeds(&["capture", &fixture.url])?;
    succeeds(&["check", &fixture.url, "--proxy"])?;
    client.set(xid).await?;
    client.ok(&["SET search_path = app, public"]).await?;
    client.ok(&inserts.each_ref().map(String::as_str)).await?;
    fixture.roll_back(xid).await?;
    for table in tables {
        let rows = format!("SELECT count(*) FROM {table}");
        ensure!(fixture.number(&rows).await? == 0, "{table}");
    }
    Ok(())
}

#[tokio::test]
async fn a_trigger_named_like_accedes_is_not_counted_replaced_or_dropped() -> Result<()> {
    let fixture = prepared().await?;
    let url = &*fixture.url;
    let lookalike = "
        CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER accede_capture_audit AFTER TRUNCATE ON stock EXECUTE FUNCTION nothing();
        ALTER TABLE stock ENABLE ALWAYS TRIGGER accede_capture_audit;
        ALTER TABLE stock DISABLE TRIGGER accede_capture_update";
    run(&fixture, lookalike).await?;
    let (proxy, xid) = (fixture.proxy(&[]).await?, fixture.begin().await?);
    let mut client = proxy.client_in(xid).await?;
    ensure!(client.run(TAKE).await?.contains("0A000"));

    succeeds(&["capture", url])?;
    let xid = fixture.begin().await?;
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    fixture.roll_back(xid).await?;
    ensure!(fixture.count().await? == 100);

    succeeds(&["capture", url, "--remove"])?;
    let left = "SELECT (SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'accede_capture%')
                     + (SELECT count(*) FROM pg_proc WHERE proname LIKE 'accede_capture%')";
    ensure!(fixture.number(left).await? == 1);
    let rename = "ALTER TRIGGER accede_capture_audit ON stock RENAME TO accede_capture_insert";
    run(&fixture, rename).await?;
    fails(&["capture", url], &["rename that trigger"])
}
