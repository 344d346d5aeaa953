//! Checks that writes outside any global transaction never make a rollback stuck, and that a
//! session with `accede.xid = 'closed'` cannot write.

use accede_proto::v1::Status;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{Fixture, Proxy, TAKE, port_and_database},
};

const LOCAL: &str = "SET accede.xid = 'local'";
const TOP_UP: &str = "UPDATE stock SET count = count + 50 WHERE product = 1";
const BULK: &str =
    "INSERT INTO customer (email) SELECT repeat('a', 1000) || n FROM generate_series(1, 3000) n";

/// Connects with `accede.xid=required`, as the client packages' guides do, and runs these
/// statements.
async fn strict(f: &Fixture, proxy: &Proxy, statements: &[&str]) -> Result<Client> {
    let mut client = Client::connect(
        proxy.port,
        &port_and_database(&f.url)?.1,
        "-c accede.xid=required",
    )
    .await?;
    client.ok(statements).await?;
    Ok(client)
}

#[tokio::test]
async fn non_global_write_waits_for_a_row_of_an_undecided_transaction() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(&[]).await?;
    let in_one_text = format!("SELECT set_config('accede.xid', '', true); {TOP_UP}");
    let ways: [(&[&str], &str); 6] = [
        (&[LOCAL], TOP_UP),
        (
            &[LOCAL, "BEGIN", "SET LOCAL accede.xid = ''", TOP_UP],
            "COMMIT",
        ),
        (
            &[
                "BEGIN",
                "SET LOCAL accede.xid = ''",
                "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                TOP_UP,
            ],
            "COMMIT",
        ),
        (
            &[LOCAL, "BEGIN", "SAVEPOINT a", TAKE, "ROLLBACK TO a", TOP_UP],
            "COMMIT",
        ),
        (&["BEGIN; SET LOCAL accede.xid = ''", TOP_UP], "COMMIT"),
        (&[], &in_one_text),
    ];
    for ((before, last), commits) in ways.iter().flat_map(|way| [(way, false), (way, true)]) {
        let (xid, count) = (f.begin().await?, f.count().await?);
        proxy.client_in(xid).await?.ok(&[TAKE]).await?;
        let mut client = strict(&f, &proxy, before).await?;
        client.query(last).send().await?;
        f.until_lock_wait().await?;
        if commits {
            assert_eq!(f.commit(xid).await?, Status::Committed);
            assert!(!client.answer().await?.contains("error"), "{before:?}");
            assert_eq!(f.count().await?, count + 49);
        } else {
            f.roll_back(xid).await?;
            assert_eq!(client.answer().await?, "error 40001, idle", "{before:?}");
            assert_eq!(f.count().await?, count);
        }
    }
    Ok(())
}

#[tokio::test]
async fn non_global_write_waits_for_undecided_unique_and_foreign_keys() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let child = "ALTER TABLE keyless ADD customer_id int REFERENCES customer";
    f.client().await?.ok(&[child]).await?;
    let proxy = f.proxy(&[]).await?;
    for (branch, ordinary) in [
        (
            "INSERT INTO customer (id, email) VALUES (98, 'new')",
            "INSERT INTO keyless VALUES ('a', 98)",
        ),
        (
            "DELETE FROM stock WHERE product = 2",
            "INSERT INTO stock VALUES (2, 0)",
        ),
        (
            "DELETE FROM stock WHERE product = 2",
            "DELETE FROM stock WHERE product = 2",
        ),
        (
            "INSERT INTO stock VALUES (9, 0)",
            "INSERT INTO stock VALUES (9, 1) ON CONFLICT DO NOTHING",
        ),
        (
            "INSERT INTO customer (id, email) VALUES (99, 'new')",
            "INSERT INTO note (customer_id) VALUES (99)",
        ),
        (
            "DELETE FROM line WHERE order_id = 1",
            "DELETE FROM orders WHERE id = 1",
        ),
    ] {
        let (xid, rows) = (f.begin().await?, f.rows().await?);
        proxy.client_in(xid).await?.ok(&[branch]).await?;
        let mut client = strict(&f, &proxy, &[LOCAL]).await?;
        client.pipeline(&[ordinary]).send().await?;
        f.until_lock_wait().await?;
        f.roll_back(xid).await?;
        assert!(
            client.answer().await?.ends_with("error 40001, idle"),
            "{ordinary}"
        );
        assert_eq!(f.rows().await?, rows, "{ordinary}");
    }
    Ok(())
}

#[tokio::test]
async fn non_global_write_does_not_build_on_an_undone_value() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let mut client = strict(&f, &proxy, &[LOCAL, "BEGIN", "SELECT count FROM stock"]).await?;
    f.roll_back(xid).await?;
    let write = "UPDATE stock SET count = 149 WHERE product = 1";
    assert_eq!(client.run(write).await?, "error 40001, failed");
    assert_eq!(f.count().await?, 100);
    Ok(())
}

#[tokio::test]
async fn non_global_statements_work_without_a_coordinator() -> Result<()> {
    let mut f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    f.coordinator = None;
    let mut client = strict(&f, &proxy, &[LOCAL]).await?;
    client
        .ok(&[
            "UPDATE stock SET count = 0 WHERE product = 2",
            "DELETE FROM stock WHERE product IN (3, 77)",
            "INSERT INTO keyless VALUES ('a')",
            "CREATE TABLE later (id int)",
            "CREATE INDEX CONCURRENTLY ON later (id)",
            "INSERT INTO later VALUES (1)",
            "SELECT count(*) FROM later",
            "NOTIFY a",
            "VACUUM later",
            "SET accede.xid = ''",
            "BEGIN",
            "SET LOCAL accede.xid = ''",
            "DELETE FROM stock WHERE product = 4; COMMIT",
        ])
        .await?;
    assert_eq!(f.number("SELECT count(*) FROM stock").await?, 6);
    assert_eq!(client.run(TOP_UP).await?, "error 0A000, idle");
    client
        .ok(&[
            LOCAL,
            "CLUSTER",
            "BEGIN",
            "TRUNCATE undo_log, stock",
            "INSERT INTO stock VALUES (1, 1)",
            "COMMIT",
        ])
        .await?;
    Client::connect(proxy.port, "postgres", "")
        .await?
        .ok(&[LOCAL, "SELECT pg_backend_pid()"])
        .await
}

#[tokio::test]
async fn non_global_write_whose_rows_are_unknown_waits_for_all_undecided_transactions() -> Result<()>
{
    let f = Fixture::new().await?;
    let proxy = f.proxy(&["--lock-wait", "2s"]).await?;
    let patient = f.proxy(&[]).await?;
    for hides_keys in [BULK, "LOCK TABLE stock"] {
        let xid = f.begin().await?;
        patient.client_in(xid).await?.ok(&[TAKE]).await?;
        let work = [LOCAL, "BEGIN", hides_keys, TOP_UP];
        let mut client = strict(&f, &proxy, &work).await?;
        assert_eq!(client.run("COMMIT").await?, "error 40001, idle");
        assert!(client.error.contains(&xid.to_string()), "{}", client.error);

        let mut client = strict(&f, &patient, &work).await?;
        client.query("COMMIT").send().await?;
        f.registering().await?;
        assert_eq!(f.commit(xid).await?, Status::Committed);
        assert_eq!(client.answer().await?, "COMMIT, idle");
    }
    assert_eq!(f.count().await?, 198);
    Ok(())
}

#[tokio::test]
async fn local_transaction_cannot_change_its_xid_setting_after_a_write() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let global = format!("SET accede.xid = '{xid}'");
    for (first, second) in [
        (LOCAL, &*global),
        (&global, LOCAL),
        (LOCAL, "SET accede.xid = ''"),
    ] {
        let mut client = strict(&f, &proxy, &[first, "BEGIN", TAKE, second]).await?;
        assert_eq!(client.run(TOP_UP).await?, "error 0A000, failed");
        client
            .ok(&[
                "ROLLBACK", first, "BEGIN", "SELECT 1", &global, TAKE, "ROLLBACK",
            ])
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn session_with_xid_set_to_closed_can_read_but_not_write() -> Result<()> {
    let f = Fixture::new().await?;
    f.client()
        .await?
        .ok(&["CREATE TABLE later (id int)"])
        .await?;
    for (mode, code) in [("at", "error 0A000, idle"), ("xa", "error 25006, idle")] {
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        client
            .ok(&["SET accede.xid = 'closed'", "SELECT FROM stock"])
            .await?;
        for write in [
            TAKE,
            "INSERT INTO later VALUES (1)",
            "INSERT INTO accede_outbox (topic, body) VALUES ('a', '')",
        ] {
            assert_eq!(client.run(write).await?, code, "{write}");
        }
        assert_eq!(client.run("NOTIFY a").await?, "error 0A000, idle");
        strict(&f, &proxy, &[LOCAL, TOP_UP]).await?;
    }
    assert_eq!(f.count().await?, 200);
    Ok(())
}
