//! Tests that the proxy for PostgreSQL refuses unmarked writes.

use accede_proto::v1::Status;
use accede_rm_agent::schema;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{ALLOW_UNMARKED, Fixture, Proxy, TAKE, until_page},
};

pub(crate) async fn refuses_only_lost_writes(f: &Fixture, proxy: &Proxy) -> Result<()> {
    let (before, mut client) = (f.count().await?, proxy.client().await?);
    let function =
        format!("CREATE OR REPLACE FUNCTION take() RETURNS void LANGUAGE sql AS '{TAKE}'");
    f.client().await?.ok(&[&function]).await?;
    let reset = "RESET ALL; SELECT pg_advisory_unlock_all(); SELECT count(*), version(), current_schema() FROM stock";
    client.ok(&["VACUUM stock", "DISCARD ALL", reset]).await?;
    let (block, procedure) = (
        format!("BEGIN; {TAKE}; COMMIT"),
        format!("DO 'BEGIN {TAKE}; COMMIT; END'"),
    );
    for statements in [
        &[TAKE][..],
        &["SELECT take()"],
        &["TRUNCATE stock"],
        &["RESET ALL; DELETE FROM stock"],
        &["RESET ALL; SELECT take()"],
        &[&block],
        &[&procedure],
        &["BEGIN", "SELECT 1", "RESET ALL", TAKE, "COMMIT"],
        &[
            "BEGIN",
            "SAVEPOINT a",
            "SELECT 1",
            "ROLLBACK TO a",
            TAKE,
            "COMMIT",
        ],
    ] {
        assert!(client.ok(statements).await.is_err(), "{statements:?}");
        client.ok(&["ROLLBACK"]).await?;
    }
    assert_eq!(
        client.pipeline(&[TAKE]).answer().await?,
        "error 0A000, idle"
    );
    for part in ["a write to \"stock\" has no XID", "`job`", "PGOPTIONS"] {
        assert!(client.error.contains(part), "{}", client.error);
    }
    assert_eq!(f.count().await?, before);

    let serializable = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE";
    let lock = "SELECT FROM stock FOR UPDATE";
    client
        .ok(&[
            "SELECT 1",
            "SELECT now()",
            "BEGIN",
            serializable,
            lock,
            "COMMIT",
        ])
        .await?;
    client
        .ok(&[
            "BEGIN",
            "SELECT 1",
            "SET LOCAL accede.xid = ''",
            TAKE,
            "COMMIT",
        ])
        .await?;
    client
        .ok(&[
            "SET accede.xid = 'local'",
            "TRUNCATE visits",
            TAKE,
            "SET accede.xid = ''",
            "BEGIN",
            "SELECT 1",
        ])
        .await?;
    let xid = f.begin().await?;
    client.set(xid).await?;
    client.ok(&[TAKE, "COMMIT"]).await?;
    assert_eq!(f.commit(xid).await?, Status::Committed);

    client.set(f.begin().await?).await?;
    client
        .ok(&["BEGIN", "SELECT 1", "SET accede.xid = ''"])
        .await?;
    assert!(client.ok(&[TAKE, "COMMIT"]).await.is_err());
    assert_eq!(f.count().await?, before - 3);
    Ok(())
}

#[tokio::test]
async fn writes_without_an_xid_are_refused_in_every_mode() -> Result<()> {
    let f = Fixture::new().await?;
    for mode in ["at", "xa", "held"] {
        let proxy = f.proxy(&["--mode", mode]).await?;
        refuses_only_lost_writes(&f, &proxy).await?;
        // Only AT needs the capture.
        schema::remove_capture(&f.url).await?;
    }
    Ok(())
}

const RELOADS: &str = "
CREATE SCHEMA old; CREATE TABLE old.price (cents int PRIMARY KEY); INSERT INTO old.price VALUES (150);
CREATE FUNCTION run(statement text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE statement; END'";

#[tokio::test]
async fn unmarked_job_destroys_no_rows_in_any_mode() -> Result<()> {
    let f = Fixture::new().await?;
    f.client().await?.ok(&[RELOADS]).await?;
    schema::capture(&f.url, &[]).await?;
    let before = f.rows().await?;
    for mode in ["at", "xa", "held"] {
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        let temporary = "CREATE TEMP TABLE fresh AS SELECT 1 AS id, 150 AS cents";
        client.ok(&[temporary]).await?;
        for (statements, table) in [
            (&["TRUNCATE stock"][..], "stock"),
            (&["TRUNCATE fresh, event"], "event_"),
            (&["DROP TABLE stock"], "stock"),
            (&["SELECT 1; DROP TABLE IF EXISTS fresh, stock"], "stock"),
            (&["DROP SCHEMA old CASCADE"], "price"),
            (&["ALTER TABLE keyless DROP what"], "keyless"),
            (&["DO 'BEGIN TRUNCATE stock; END'"], "stock"),
            (&["SELECT run('DROP TABLE stock')"], "stock"),
            (
                &[
                    "BEGIN",
                    "SAVEPOINT a",
                    "SELECT run('')",
                    "ROLLBACK TO a",
                    "TRUNCATE stock",
                    "COMMIT",
                ],
                "stock",
            ),
            (
                &[
                    "BEGIN",
                    "DROP TABLE stock",
                    "CREATE TABLE stock ()",
                    "COMMIT",
                ],
                "stock",
            ),
            (&["BEGIN", "TRUNCATE stock", "CLOSE ALL", "COMMIT"], "stock"),
            (&["TRUNCATE stock; CLOSE ALL"], ""),
            (
                &["CREATE TABLE new AS SELECT run('TRUNCATE stock')::text"],
                "stock",
            ),
            (
                &[
                    "BEGIN",
                    "TRUNCATE stock",
                    "SET accede.xid = 'local'",
                    "SELECT 1",
                    "COMMIT",
                ],
                "stock",
            ),
        ] {
            assert!(
                client.ok(statements).await.is_err(),
                "{mode}: {statements:?}"
            );
            let error = &client.error;
            let is_explained = error.contains(table) && error.contains("has no XID");
            assert!(is_explained, "{mode}: {statements:?}: {error}");
            client.ok(&["ROLLBACK", "SET accede.xid = ''"]).await?;
        }
        let answer = client.pipeline(&["TRUNCATE stock"]).answer().await?;
        assert_eq!(answer, "error 0A000, idle", "{mode}");

        let harmless = [
            "TRUNCATE fresh",
            "ALTER TABLE fresh DROP cents",
            "DROP TABLE fresh",
            "DROP TABLE IF EXISTS absent",
            "DO 'BEGIN CREATE TABLE new (id int); DROP TABLE new; END'",
            "ALTER TABLE old.price ALTER cents TYPE int8, ALTER cents DROP DEFAULT",
            "ALTER TABLE old.price ALTER cents TYPE int",
            "CREATE INDEX CONCURRENTLY by_cents ON old.price (cents)",
            "DROP INDEX CONCURRENTLY old.by_cents",
            "CREATE VIEW all_stock AS TABLE stock",
            "DROP VIEW all_stock",
            "BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY, DEFERRABLE; TABLE stock; COMMIT",
            "BEGIN",
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; CREATE TABLE new (id int)",
            "ROLLBACK",
            "BEGIN",
            "SELECT run('')",
            "SET accede.xid = 'local'",
            "UPDATE stock SET count = count",
            "COMMIT",
            "SET accede.xid = ''",
        ];
        client.ok(&harmless).await?;
        let marked = [
            "CREATE TABLE new (id int)",
            "TRUNCATE new",
            "DROP TABLE new",
        ];
        proxy.marked_client().await?.ok(&marked).await?;
        assert_eq!(f.rows().await?, before, "{mode}");
        assert_eq!(f.number("SELECT cents FROM old.price").await?, 150);
        // Only AT needs the capture.
        schema::remove_capture(&f.url).await?;
    }
    Ok(())
}

#[tokio::test]
async fn table_that_is_newer_than_the_capture_is_protected_too() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut client = proxy.client().await?;
    client.ok(&["CREATE TABLE new (id int)"]).await?;
    let insert = "INSERT INTO new VALUES (1)";
    assert!(client.ok(&[insert]).await.is_err());
    assert!(
        client.error.contains("\"new\" has no XID"),
        "{}",
        client.error
    );
    proxy.marked_client().await?.ok(&[insert]).await?;
    assert_eq!(f.number("SELECT count(*) FROM new").await?, 1);
    Ok(())
}

#[tokio::test]
async fn pool_that_requires_an_xid_destroys_no_rows_during_the_adoption() -> Result<()> {
    let f = Fixture::new().await?;
    let before = f.rows().await?;
    for mode in ["at", "xa", "held"] {
        let proxy = f.proxy(&["--mode", mode, ALLOW_UNMARKED]).await?;
        let required = "-c accede.xid=required";
        let mut client = Client::connect(proxy.port, &proxy.database, required).await?;
        for statement in ["TRUNCATE stock", TAKE] {
            assert!(
                client.ok(&[statement]).await.is_err(),
                "{mode}: {statement}"
            );
        }
        assert_eq!(f.rows().await?, before, "{mode}");
        // Only AT needs the capture.
        schema::remove_capture(&f.url).await?;
    }
    Ok(())
}

#[tokio::test]
async fn local_transaction_that_loses_its_mark_goes_on_only_during_the_adoption() -> Result<()> {
    let f = Fixture::new().await?;
    let begin = ["SET accede.xid = 'local'", "BEGIN", TAKE];
    let rest = ["SET accede.xid = ''", TAKE, "COMMIT"];
    for mode in ["at", "xa", "held"] {
        let before = f.count().await?;
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        client.ok(&begin).await?;
        assert!(client.ok(&rest).await.is_err(), "{mode}");
        let error = client.error.to_lowercase();
        assert!(error.contains("mark"), "{mode}: {error}");
        client.ok(&["ROLLBACK"]).await?;

        let proxy = f.proxy(&["--mode", mode, ALLOW_UNMARKED]).await?;
        let mut client = proxy.client().await?;
        client.ok(&begin).await?;
        client.ok(&rest).await?;
        assert_eq!(f.count().await?, before - 2, "{mode}");
        until_page(&proxy.process, "metrics", "unmarked_writes_total 1\n").await?;
    }
    Ok(())
}

/// Scripts whose answers and rows must be those of a direct connection.
const SCRIPTS: &[&str] = &[
    "BEGIN; INSERT INTO stock VALUES (11, 1); SELECT count(*) FROM stock; COMMIT;",
    "SET statement_timeout = 0; BEGIN; INSERT INTO stock VALUES (12, 1); ROLLBACK; SELECT 1",
    "INSERT INTO stock VALUES (13, 1); BEGIN; INSERT INTO stock VALUES (14, 1); ROLLBACK",
    "INSERT INTO stock VALUES (15, 1); ROLLBACK",
    "INSERT INTO stock VALUES (16, 1); COMMIT; INSERT INTO stock VALUES (17, 1), (1, 1)",
    "SELECT 1 / 0; BEGIN; INSERT INTO stock VALUES (18, 1); COMMIT",
    "BEGIN; INSERT INTO stock VALUES (19, 1); INSERT INTO stock VALUES (1, 1); COMMIT; SELECT 1",
    "BEGIN; DELETE FROM stock WHERE product = 99; SAVEPOINT a; DELETE FROM stock; ROLLBACK TO a; COMMIT",
    "BEGIN; CREATE TABLE late (id int UNIQUE INITIALLY DEFERRED); INSERT INTO late VALUES (1), (1); COMMIT; DELETE FROM stock",
    "START TRANSACTION ISOLATION LEVEL SERIALIZABLE; UPDATE stock SET count = 7; COMMIT; BEGIN; DELETE FROM stock",
];

#[tokio::test]
async fn marked_script_with_its_own_transactions_runs_as_on_a_direct_connection() -> Result<()> {
    let f = Fixture::new().await?;
    let play = async |mut client: Client| {
        let mut answers = Vec::new();
        for script in SCRIPTS {
            // The next message must not overtake the script's parts.
            client.query(script).query("ROLLBACK");
            // The warnings about a BEGIN inside a block, or an end outside one, may differ.
            let answer = client.answer().await?;
            answers.push(
                answer
                    .replace("notice 25001, ", "")
                    .replace("notice 25P01, ", ""),
            );
            client.answer().await?;
            answers.push(client.run("SELECT sum(product * count) FROM stock").await?);
        }
        let restore = "DELETE FROM stock WHERE product > 8; UPDATE stock SET count = 100";
        client.ok(&[restore]).await?;
        anyhow::Ok(answers)
    };
    let expected = play(f.client().await?).await?;
    for mode in ["at", "xa", "held"] {
        let proxy = f.proxy(&["--mode", mode]).await?;
        assert_eq!(
            play(proxy.marked_client().await?).await?,
            expected,
            "{mode}"
        );
        // Only AT needs the capture.
        schema::remove_capture(&f.url).await?;
    }
    Ok(())
}

#[tokio::test]
async fn marked_script_waits_for_an_undecided_row() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let mut job = proxy.marked_client().await?;
    job.query(&format!("BEGIN; {TAKE}; COMMIT")).send().await?;
    f.until_lock_wait().await?;
    assert_eq!(f.commit(xid).await?, Status::Committed);
    assert_eq!(job.answer().await?, "BEGIN, UPDATE 1, COMMIT, idle");
    assert_eq!(f.count().await?, 98);
    Ok(())
}
