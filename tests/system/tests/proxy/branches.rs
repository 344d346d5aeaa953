//! Checks that every statement under an XID is either undone exactly or refused.

use accede_proto::v1::Status;
use accede_proxy_wire::postgres::message::frontend::*;
use accede_test_servers::postgres;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{ALLOW_UNMARKED, Fixture, TAKE, port_and_database},
};

const UNDONE: &[&[&str]] = &[
    &["DELETE FROM customer WHERE id < 4"],
    &["UPDATE customer SET id = id + 100, email = upper(email) WHERE id < 4"],
    &[
        "WITH gone AS (DELETE FROM orders WHERE id < 3 RETURNING *) INSERT INTO orders (customer_id, total) SELECT 9, total FROM gone",
    ],
    &[
        "DO $$ BEGIN BEGIN DELETE FROM line; RAISE 'no'; EXCEPTION WHEN OTHERS THEN DELETE FROM note; END; END $$",
    ],
    &["UPDATE small SET total = total + 1"],
    &[
        "MERGE INTO customer USING (VALUES ('c1'), ('m')) v(e) ON email = e WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (email) VALUES (e)",
    ],
    &[
        "UPDATE event SET month = 2",
        "INSERT INTO event_2 VALUES (2, 2)",
    ],
    &[
        "BEGIN",
        "SAVEPOINT a",
        "DELETE FROM customer",
        "ROLLBACK TO a",
        TAKE,
        "COMMIT",
    ],
    &[
        "BEGIN",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        TAKE,
        "SET CONSTRAINTS ALL IMMEDIATE",
        "END",
    ],
    &[TAKE, TAKE, "DELETE FROM stock WHERE product = 1"],
    &[
        "PREPARE p AS DELETE FROM line",
        "EXECUTE p",
        "DISCARD ALL",
        TAKE,
    ],
    &["BEGIN", "LOCK TABLE stock", TAKE, "COMMIT"],
    &["BEGIN", TAKE, "CLOSE ALL", "COMMIT"],
    &["BEGIN", TAKE, "COMMIT", "DEALLOCATE ALL", TAKE],
    &["SET search_path = ''", "UPDATE public.stock SET count = 0"],
    &[
        "BEGIN",
        "CREATE TEMP TABLE t ON COMMIT DROP AS SELECT 1 AS a",
        "DELETE FROM stock USING t WHERE product = a",
        "COMMIT",
    ],
];

#[tokio::test]
async fn statements_are_undone_exactly_in_each_protocol() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let before = f.rows().await?;
    for statements in UNDONE.iter().filter(|all| postgres::has_statement(all[0])) {
        for protocol in ["simple", "extended", "pipeline"] {
            let xid = f.begin().await?;
            let mut client = proxy.client_in(xid).await?;
            let is_pipelined = protocol == "pipeline" && !statements.contains(&"DISCARD ALL");
            for unit in statements.chunks(if is_pipelined { statements.len() } else { 1 }) {
                let answer = match protocol {
                    "simple" => client.run(unit[0]).await?,
                    _ => client.pipeline(unit).answer().await?,
                };
                let is_quiet = !answer.contains("error") && !answer.contains("notice");
                assert!(is_quiet, "{protocol} {unit:?}: {answer}: {}", client.error);
            }
            assert_ne!(f.rows().await?, before, "{protocol} {statements:?}");
            f.roll_back(xid).await?;
            assert_eq!(f.rows().await?, before, "{protocol} {statements:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn copies_and_pipelines_commit_and_roll_back() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let (before, mut client) = (f.rows().await?, proxy.client().await?);
    let rows = |from| String::from_iter((from..from + 1_000).map(|n| format!("{n}\t1\n")));
    for commits in [false, true] {
        let xid = f.begin().await?;
        let set = format!("SET accede.xid = '{xid}'");
        // Rolling back a write would roll the global transaction back.
        client.pipeline(&[
            &set, "BEGIN", TAKE, "COMMIT", "BEGIN", "SELECT", "ROLLBACK", TAKE,
        ]);
        let expected = "SET, BEGIN, UPDATE 1, COMMIT, BEGIN, SELECT 1, ROLLBACK, UPDATE 1, idle";
        assert_eq!(client.answer().await?, expected);

        assert_eq!(client.run("COPY stock FROM STDIN").await?, "copy");
        client.message(COPY_DATA, &rows(100)).message(COPY_DONE, "");
        assert_eq!(client.answer().await?, "COPY 1000, idle");
        assert_eq!(
            client.pipeline(&["COPY stock FROM STDIN"]).answer().await?,
            "copy"
        );
        client
            .message(COPY_DATA, &rows(2_000))
            .message(COPY_DONE, "")
            .message(SYNC, "");
        assert_eq!(client.answer().await?, "COPY 1000, idle");

        if commits {
            assert_eq!(f.commit(xid).await?, Status::Committed);
        } else {
            client.pipeline(&[TAKE, "BEGIN"]);
            assert!(client.answer().await?.ends_with("BEGIN, open"));
            assert_eq!(client.run("COPY stock FROM STDIN").await?, "copy");
            client
                .message(COPY_DATA, "9\t1\nno\n")
                .message(COPY_DONE, "");
            assert_eq!(client.answer().await?, "error 22P02, failed");
            client.ok(&["ROLLBACK"]).await?;
            f.roll_back(xid).await?;
            assert_eq!(f.rows().await?, before);
        }
    }
    assert_eq!(
        f.number("SELECT sum(count) FROM stock").await?,
        800 - 2 + 2_000
    );
    Ok(())
}

/// Each case has statements, the response to the last one, and a part of its error message.
const REFUSED: &[(&[&str], &str, &str)] = &[
    (
        &["TRUNCATE line"],
        "error 0A000, idle",
        "TRUNCATE cannot be undone",
    ),
    (
        &["DO $$ BEGIN TRUNCATE line; END $$"],
        "error 0A000, idle",
        "table line",
    ),
    (
        &["BEGIN", TAKE, "COMMENT ON TABLE line IS 'x'"],
        "error 0A000, failed",
        "COMMENT",
    ),
    (
        &["INSERT INTO keyless VALUES ('x')"],
        "error 0A000, idle",
        "primary key",
    ),
    (
        &["INSERT INTO late VALUES (1)"],
        "error 0A000, idle",
        "accede schema capture",
    ),
    (
        &["BEGIN", TAKE, "INSERT INTO late VALUES (1)", "COMMIT"],
        "error 0A000, idle",
        "table late",
    ),
    (
        &["SELECT lo_from_bytea(0, 'x')"],
        "error 0A000, idle",
        "lo_from_bytea",
    ),
    (
        &["SELECT pg_notify('a', 'b')"],
        "error 0A000, idle",
        "pg_notify",
    ),
    (
        &["DELETE FROM accede_outbox"],
        "error 0A000, idle",
        "accede_outbox",
    ),
    (
        &["BEGIN; DELETE FROM line; COMMIT"],
        "error 0A000, idle",
        "send each on its own",
    ),
    (
        &["BEGIN", TAKE, "COMMIT AND CHAIN"],
        "error 0A000, failed",
        "AND CHAIN",
    ),
    (
        &["BEGIN", TAKE, "PREPARE TRANSACTION 'a'"],
        "error 0A000, failed",
        "PREPARE TRANSACTION",
    ),
    (
        &["BEGIN", "SET LOCAL accede.xid = ''"],
        "error 0A000, failed",
        "SET LOCAL cannot change accede.xid",
    ),
    (
        &["SELECT set_config('accede.xid', '0000000000000001', false)"],
        "error 0A000, idle",
        "set with set_config",
    ),
    (
        &["SELECT set_config('accede' || '.xid', '', false)"],
        "error 0A000, idle",
        "does not follow",
    ),
    (
        &[
            "BEGIN",
            "DECLARE c CURSOR WITH HOLD FOR SELECT take()",
            "COMMIT",
        ],
        "error 0A000, idle",
        "cursor WITH HOLD",
    ),
    (
        &["BEGIN", TAKE, "RESET ALL", TAKE, "COMMIT"],
        "error 0A000, idle",
        "RESET ALL",
    ),
    (
        &[
            "BEGIN",
            "SELECT 1",
            "RESET ALL",
            TAKE,
            "SAVEPOINT a",
            "ROLLBACK TO a",
            "SELECT 1",
        ],
        "error 0A000, failed",
        "has written outside",
    ),
    (
        &["BEGIN", TAKE, "SET accede.xid = ''", "DELETE FROM note"],
        "error 0A000, failed",
        "cannot continue outside",
    ),
    (
        &[
            "BEGIN",
            TAKE,
            "SAVEPOINT a",
            "SET accede.xid = '0000000000000001'",
            "SELECT 1",
            "ROLLBACK TO a",
            TAKE,
        ],
        "error 0A000, failed",
        "cannot continue in",
    ),
    (
        &[
            "BEGIN",
            "SET client_encoding = LATIN1",
            "DELETE FROM note",
            "RESET client_encoding",
            "COMMIT",
        ],
        "error 0A000, idle",
        "client_encoding=UTF8",
    ),
    (
        &["SET client_encoding = LATIN1", TAKE],
        "error 0A000, idle",
        "client_encoding=UTF8",
    ),
    (
        &["INSERT INTO stock SELECT n, 1 FROM generate_series(100, 10100) n"],
        "error 54000, idle",
        "10000",
    ),
    (
        &["SET accede.xid = 'oops'"],
        "error 22023, idle",
        "16 hex digits",
    ),
    (
        &["SET accede.xid = '0000000000000001'", TAKE],
        "error 40000, idle",
        "0000000000000001",
    ),
    (
        &["BEGIN", TAKE, "SELECT 1 / 0", "COMMIT"],
        "error 40000, idle",
        "22012",
    ),
    (
        &[
            "BEGIN",
            "SET CONSTRAINTS ALL DEFERRED",
            "INSERT INTO pair VALUES (1, 1), (2, 1)",
            "COMMIT",
        ],
        "error 23505, idle",
        "duplicate key",
    ),
];

#[tokio::test]
async fn statements_that_cannot_be_undone_are_refused_without_effect() -> Result<()> {
    let f = Fixture::new().await?;
    let mut direct = f.client().await?;
    direct
        .ok(&[
            "CREATE TABLE pair (id int PRIMARY KEY, a int UNIQUE DEFERRABLE)",
            &format!("CREATE FUNCTION take() RETURNS void LANGUAGE sql AS '{TAKE}'"),
        ])
        .await?;
    accede_rm_agent::schema::capture(&f.url, &[]).await?;
    direct
        .ok(&["CREATE TABLE late (id int PRIMARY KEY)"])
        .await?;
    let (proxy, before) = (f.proxy(&[]).await?, f.rows().await?);
    for (statements, expected, reason) in REFUSED {
        for is_simple in [true, false] {
            let xid = f.begin().await?;
            let (mut client, mut answer) = (proxy.client_in(xid).await?, String::new());
            for sql in *statements {
                answer = if is_simple || sql.starts_with("BEGIN;") {
                    client.run(sql).await?
                } else {
                    client.pipeline(&[sql]).answer().await?
                };
            }
            // A statement that has waited, as for the catalog, joins again. It is then part of the branch.
            if statements.contains(&"RESET ALL") && !answer.starts_with("error") {
                client.run("COMMIT").await?;
                f.roll_back(xid).await?;
                assert_eq!(f.rows().await?, before, "{statements:?}");
                continue;
            }
            assert_eq!(answer, *expected, "{statements:?}: {}", client.error);
            assert!(
                client.error.contains(reason),
                "{statements:?}: {}",
                client.error
            );
            client.run("COMMIT").await?;
            client.ok(&["SELECT 1"]).await?;
            assert_eq!(f.rows().await?, before, "{statements:?}");
        }
    }
    assert_eq!(f.number("SELECT count(*) FROM late").await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_transaction_that_has_only_read_may_change_its_xid() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let mut client = proxy.client().await?;
    client
        .ok(&["BEGIN", "SELECT FROM stock FOR UPDATE"])
        .await?;
    client.set(xid).await?;
    client
        .ok(&[TAKE, "INSERT INTO visits VALUES ('kept')", "COMMIT"])
        .await?;
    client
        .ok(&[
            "BEGIN",
            "SELECT FROM stock",
            "SET accede.xid = 'local'",
            "DELETE FROM note",
            "COMMIT",
        ])
        .await?;
    f.roll_back(xid).await?;
    assert_eq!(f.count().await?, 100);
    assert_eq!(f.number("SELECT count(*) FROM note").await?, 0);
    assert_eq!(f.number("SELECT count(*) FROM visits").await?, 1);
    Ok(())
}

#[tokio::test]
async fn database_refuses_writes_that_bypass_the_proxy_or_lack_a_required_xid() -> Result<()> {
    let f = Fixture::new().await?;
    let mut direct = f.client().await?;
    direct.set(f.begin().await?).await?;
    assert_eq!(direct.run(TAKE).await?, "notice AC000, error 0A000, idle");
    assert!(direct.error.contains("without its undo record"));

    // A database-wide `accede.xid = required` also applies to the proxy's own connections, which
    // must still work.
    let database = port_and_database(&f.url)?.1;
    let require = format!("ALTER DATABASE {database} SET accede.xid = required");
    direct.ok(&[&require]).await?;
    let (proxy, xid) = (f.proxy(&[ALLOW_UNMARKED]).await?, f.begin().await?);
    let mut client = proxy.client_in(xid).await?;
    client
        .ok(&[TAKE, "SET accede.xid = ''", "SELECT FROM stock"])
        .await?;
    assert_eq!(client.run(TAKE).await?, "error 0A000, idle");
    assert!(client.error.contains("\"stock\" has no XID"));
    f.roll_back(xid).await?;
    client
        .ok(&["BEGIN", "SET LOCAL accede.xid = ''", TAKE, "COMMIT"])
        .await?;
    assert_eq!(f.count().await?, 99);

    let mut elsewhere = Client::connect(proxy.port, "postgres", "").await?;
    assert!(elsewhere.set(xid).await.is_err() && elsewhere.error.contains(&database));
    Ok(())
}

#[tokio::test]
async fn write_that_fires_a_notify_trigger_is_refused_unless_the_trigger_is_allowed() -> Result<()>
{
    let f = Fixture::new().await?;
    let trigger = "CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY a; RETURN NULL; END';
                   CREATE TRIGGER tell AFTER UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION tell()";
    f.client().await?.ok(&[trigger]).await?;
    let xid = f.begin().await?;
    let strict = f.proxy(&[]).await?;
    let mut client = strict.client_in(xid).await?;
    assert_eq!(client.run(TAKE).await?, "error 0A000, idle");
    let warns_of_workers = client
        .error
        .contains("a job library's worker does not wait");
    assert!(warns_of_workers, "{}", client.error);
    let lenient = f.proxy(&["--allow-trigger", "stock:tell"]).await?;
    let xid = f.begin().await?;
    lenient.client_in(xid).await?.ok(&[TAKE]).await?;
    f.roll_back(xid).await?;
    assert_eq!(f.count().await?, 100);
    Ok(())
}

#[tokio::test]
async fn function_that_notifies_is_refused_unless_it_is_allowed() -> Result<()> {
    let f = Fixture::new().await?;
    let functions = "CREATE FUNCTION tell() RETURNS int LANGUAGE plpgsql AS 'BEGIN PERFORM pg_notify(''a'', ''b''); RETURN 1; END';
                     CREATE FUNCTION announce() RETURNS int LANGUAGE sql AS 'SELECT tell()';
                     CREATE VIEW news AS SELECT announce()";
    f.client().await?.ok(&[functions]).await?;
    let (strict, lenient) = (
        f.proxy(&[]).await?,
        f.proxy(&["--allow-function", "announce"]).await?,
    );
    for call in [
        "SELECT announce()",
        "TABLE news",
        "UPDATE stock SET count = announce() WHERE product = 1",
    ] {
        let mut client = strict.client_in(f.begin().await?).await?;
        assert_eq!(client.run(call).await?, "error 0A000, idle", "{call}");
        let advice = format!("{} {}", client.error, client.hint);
        assert!(advice.contains("`--allow-function announce`"), "{advice}");
        strict.marked_client().await?.ok(&[call]).await?;
        let xid = f.begin().await?;
        lenient.client_in(xid).await?.ok(&[call]).await?;
        f.roll_back(xid).await?;
    }
    Ok(())
}

#[tokio::test]
async fn function_that_uses_dblink_is_refused() -> Result<()> {
    let f = Fixture::new().await?;
    let functions = "CREATE FUNCTION dblink_exec(text, text) RETURNS text RETURN 'only its name matters';
                     CREATE FUNCTION reach_out() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN dblink_exec(NULL, NULL); END'";
    f.client().await?.ok(&[functions]).await?;
    let (proxy, call) = (f.proxy(&[]).await?, "SELECT reach_out()");
    let mut client = proxy.client_in(f.begin().await?).await?;
    assert_eq!(client.run(call).await?, "error 0A000, idle");
    let message = format!("{} {}", client.error, client.hint);
    for part in ["uses dblink", "`--allow-function reach_out`"] {
        assert!(message.contains(part), "{message}");
    }
    proxy.marked_client().await?.ok(&[call]).await
}

#[tokio::test]
async fn multi_statement_query_may_set_the_isolation_level_before_writing() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let mut client = proxy.client_in(xid).await?;
    let text = format!(
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; {TAKE}; SHOW transaction_isolation"
    );
    assert_eq!(
        client.run(&text).await?,
        "SET, UPDATE 1, row repeatable read, SHOW, idle"
    );
    client.ok(&["BEGIN", &text, "COMMIT"]).await?;
    assert_eq!(f.count().await?, 98);
    f.roll_back(xid).await?;
    assert_eq!(f.count().await?, 100);
    Ok(())
}

#[tokio::test]
async fn transaction_that_wrote_without_an_xid_cannot_write_under_one() -> Result<()> {
    let f = Fixture::new().await?;
    for mode in ["at", "xa"] {
        let proxy = f.proxy(&["--mode", mode, ALLOW_UNMARKED]).await?;
        let set = format!("SET accede.xid = '{}'", f.begin().await?);
        let mut client = proxy.client().await?;
        client.ok(&["BEGIN", TAKE, &set]).await?;
        assert_eq!(
            client.run("DELETE FROM note").await?,
            "error 0A000, failed",
            "{mode}"
        );
        let mut client = proxy.client().await?;
        let answer = client
            .pipeline(&["DELETE FROM line", &set, "DELETE FROM note"])
            .answer()
            .await?;
        assert!(
            answer.ends_with("SET, error 0A000, idle"),
            "{mode}: {answer}"
        );
    }
    Ok(())
}
