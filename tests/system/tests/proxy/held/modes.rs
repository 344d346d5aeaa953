//! Plays each row of the table of modes in docs/guides/choosing-a-mode.md, held and in AT.

use accede_test_servers::assert_generated;
use anyhow::{Context as _, Result};

use super::{
    script::{Protocol, Stage, matches},
    service::{Database, Service},
};

struct Row {
    text: &'static str,
    script: &'static str,
    /// The answers that the script's last step may get, and how the table puts each.
    words: &'static [(&'static str, &'static str)],
}

const WORKS: &[(&str, &str)] = &[("idle", "works"), ("error 0A000", "**is refused**")];

const ROWS: &[Row] = &[
    Row {
        text: "The request reads its own write on another connection",
        script: "a: INSERT INTO t VALUES (1)
                 b: SELECT count(*) FROM t",
        words: &[("row 1", "sees it")],
    },
    Row {
        text: "A worker or another request reads its new row",
        script: "a: INSERT INTO t VALUES (1)
                 plain: SELECT count(*) FROM t",
        words: &[("row 0", "does not see it"), ("row 1", "**sees it**")],
    },
    Row {
        text: "A lock from `SELECT … FOR UPDATE`",
        script: "direct: INSERT INTO t VALUES (1)
                 a: BEGIN
                 a: SELECT FROM t FOR UPDATE
                 a: INSERT INTO t VALUES (2)
                 a: COMMIT
                 y: SELECT id FROM t WHERE id = 1 FOR UPDATE NOWAIT => ?",
        words: &[("error 55P03", "lasts until the decision"), ("row 1", "**ends at the local commit**")],
    },
    Row {
        text: "An advisory lock",
        script: "a: SELECT pg_advisory_lock(1)
                 a: INSERT INTO t VALUES (1)
                 a: SELECT pg_advisory_unlock(1)
                 y: SELECT pg_try_advisory_xact_lock(1)",
        words: &[("row f", "lasts until the decision"), ("row t", "**ends at the unlock**")],
    },
    Row {
        text: "DDL",
        script: "a: CREATE TABLE made (id int) => ?",
        words: WORKS,
    },
    Row {
        text: "A write to a table without a key",
        script: "a: INSERT INTO keyless VALUES (1) => ?",
        words: WORKS,
    },
    Row {
        text: "A write that bypasses the proxy changes its row",
        script: "direct: INSERT INTO t VALUES (1)
                 a: UPDATE t SET n = 1
                 admin: SET lock_timeout = '50ms'
                 admin: UPDATE t SET n = 1 => ?",
        words: &[("error 55P03", "**waits**"), ("UPDATE 1", "goes on")],
    },
    Row {
        text: "A second connection writes while the first has uncommitted writes (`REQUIRES_NEW`)",
        script: "a: BEGIN
                 a: INSERT INTO t VALUES (1)
                 b: INSERT INTO t VALUES (2) => ?",
        words: &[("error 55P03", "**waits, then fails**"), ("INSERT 0 1", "works")],
    },
    Row {
        text: "A stronger isolation level after a write",
        script: "a: INSERT INTO t VALUES (1)
                 a: BEGIN ISOLATION LEVEL SERIALIZABLE => ?
                 a: INSERT INTO t VALUES (2) => ?
                 a: COMMIT",
        words: &[("COMMIT", "works"), ("ROLLBACK", "**is refused**")],
    },
    Row {
        text: "A temporary table",
        script: "a: CREATE TEMP TABLE work (id int) => ?",
        words: &[("idle", "works"), ("error 0A000", "**needs `--commit-last`**")],
    },
    Row {
        text: "`DEFAULT now()` in a later local transaction",
        script: "a: INSERT INTO stamped VALUES (1)
                 a: INSERT INTO stamped VALUES (2)
                 a: SELECT count(DISTINCT at) FROM stamped",
        words: &[("row 1", "**stands still**"), ("row 2", "advances")],
    },
    Row {
        text: "Database sessions that it occupies between requests",
        script: "a: INSERT INTO t VALUES (1)
                 direct: SELECT count(DISTINCT pid) FROM pg_locks JOIN pg_database d ON d.oid = database WHERE datname = current_database() AND relation = 't'::regclass",
        words: &[("row 1", "**one**"), ("row 0", "none")],
    },
    Row {
        text: "The proxy is killed after the local commit",
        script: "a: INSERT INTO t VALUES (1)
                 restart proxy
                 commit X",
        words: &[("rolled back", "**it rolls back**"), ("committed", "it can commit")],
    },
    // This is the last row, because a stuck transaction keeps its locks.
    Row {
        text: "It rolls back after a write that has bypassed the proxy",
        script: "direct: INSERT INTO t VALUES (1)
                 a: UPDATE t SET n = 1
                 admin: SET lock_timeout = '50ms'
                 admin: UPDATE t SET n = 2 => ?
                 roll back X",
        words: &[("rolled back", "is undone"), ("stuck", "**is stuck**")],
    },
];

async fn column(mode: &str) -> Result<Vec<&'static str>> {
    // One row waits this long in held mode. In AT, the limit also applies to reading the catalog.
    let lock_wait = if mode == "held" { "5s" } else { "30s" };
    let (mut database, flags) = (
        Database::new().await?,
        ["--mode", mode, "--lock-wait", lock_wait],
    );
    if mode == "at" {
        database.capture().await?;
    }
    let service = Service::on(database, &flags).await?;
    let (mut stage, mut cells) = (Stage::new(service, &flags, Protocol::Simple), Vec::new());
    for row in ROWS {
        stage.reset().await?;
        let place = || format!("{}, {mode}", row.text);
        let answer = stage.play(row.script).await.with_context(place)?;
        let words = row
            .words
            .iter()
            .find(|(expected, _)| matches(&answer, expected));
        cells.push(words.context(answer).with_context(place)?.1);
    }
    Ok(cells)
}

#[tokio::test]
async fn guide_table_of_modes_matches_held_and_at() -> Result<()> {
    let (held, at) = tokio::try_join!(column("held"), column("at"))?;
    let mut table = "| While a transaction is undecided | Held | AT |\n|---|---|---|\n".to_owned();
    for ((row, held), at) in ROWS.iter().zip(held).zip(at) {
        table += &format!("| {} | {held} | {at} |\n", row.text);
    }
    let test = "-p accede-tests --test proxy held::modes";
    assert_generated("docs/guides/choosing-a-mode.md", "modes", &table, test);
    Ok(())
}

#[tokio::test]
async fn equal_times_in_one_table_cause_a_warning() -> Result<()> {
    const STAMP: &str = "UPDATE stock SET count = extract(year FROM now())";
    let f = crate::fixture::Fixture::new().await?;
    let proxy = f.proxy(&["--mode", "held"]).await?;
    let has_warned = || proxy.process.output().contains("clock_timestamp()");
    let mut client = proxy.client_in(f.begin().await?).await?;
    client.ok(&["BEGIN", STAMP, STAMP, "COMMIT"]).await?;
    assert!(!has_warned());
    client.ok(&[STAMP]).await?;
    assert!(has_warned());
    Ok(())
}
