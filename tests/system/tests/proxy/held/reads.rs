//! Compares generated reads that bring their own evidence with a direct connection, and their waits
//! with those of the probes.

use std::time::Duration;

use accede_proxy_wire::postgres::message::{backend, frontend};
use accede_test_servers::{postgres::Postgres, until};
use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::service::{Database, Service, seeds};
use crate::{
    client::Client,
    fixture::{Fixture, Proxy},
};

const ROWS: &str = "
    INSERT INTO t SELECT id, nullif(id % 3, 2) FROM generate_series(1, 6) id;
    INSERT INTO child (t, u) SELECT id / 2, id FROM generate_series(2, 9) id;
    CREATE VIEW seen AS SELECT * FROM t";

const SOURCES: &[&str] = &[
    "t a",
    "ONLY public.t AS \"a\"",
    "t a JOIN child c ON c.t = a.id",
    "t a LEFT JOIN child c ON c.t = a.id AND c.u > 4",
    "child c, t a",
    "seen a",
    "(t JOIN keyless USING (id)) a",
];

/// Some of the columns, conditions and endings are errors.
const COLUMNS: &[&str] = &[
    "a.id",
    "a.id, a.n",
    "a.*",
    "ALL a.n total -- ä\n",
    "'ü', coalesce(a.n, -1)::text /* , */",
    "a",
    "count(*)",
    "sum(a.n), avg(a.id)",
    "max(a.id)",
    "DISTINCT a.n",
    "a.n, count(*)",
    "6 / (a.id - 4)",
    "a.missing",
    "",
];

const CONDITIONS: &[&str] = &[
    "WHERE a.id = $1",
    "WHERE a.id > $1",
    "WHERE a.id IN ($1, 1) AND a.n IS NOT NULL",
    "WHERE a.id = $1 OR a.id IN (SELECT t FROM child WHERE u = 9)",
    "WHERE a.id = $1 AND 'ö' = nothing",
];

const ENDINGS: &[&str] = &[
    "ORDER BY 1",
    "ORDER BY 1 DESC LIMIT 1",
    "ORDER BY 1 LIMIT 21",
    "ORDER BY 2, 1",
    "ORDER BY 1 LIMIT 0",
];

const WRITES: &[&str] = &[
    "UPDATE t SET n = 7 WHERE id = $1",
    "DELETE FROM child WHERE t = $1",
    "BEGIN; SAVEPOINT s; UPDATE t SET n = 7 WHERE id = $1; RELEASE s; COMMIT",
    // The row's xmax becomes a multixact.
    "INSERT INTO child (t) VALUES ($1); UPDATE t SET n = 7 WHERE id = $1",
];

/// How a client sends a read.
#[derive(Clone, Copy, Debug)]
enum Way {
    Query,
    AfterWriteInQuery,
    InBlock,
    Unnamed,
    /// With binary results, and a Close of the portal.
    Named,
    InPipelinedBlock,
}

const WAYS: &[Way] = &[
    Way::Query,
    Way::AfterWriteInQuery,
    Way::InBlock,
    Way::Unnamed,
    Way::Named,
    Way::InPipelinedBlock,
];

/// Most responses arrive before the first look at the server.
async fn until_waiting(f: &Fixture) -> Result<()> {
    tokio::time::sleep(Duration::from_millis(10)).await;
    f.session("wait_event = 'transactionid'").await
}

/// Returns every byte of the next response, apart from the proxy's announcements. Cancels a
/// statement that waits for a row.
async fn response(f: &Fixture, client: &mut Client) -> Result<String> {
    client.send().await?;
    let (mut messages, mut is_canceled) = (String::new(), false);
    loop {
        let (tag, body) = tokio::select! {
            biased;
            next = client.next() => next.context("closed")?,
            waits = until_waiting(f), if !is_canceled => {
                waits?;
                client.cancel().await?;
                is_canceled = true;
                continue;
            }
        };
        if tag != backend::PARAMETER_STATUS {
            messages += &format!("{}({})\n", char::from(tag), body.escape_ascii());
        }
        if tag == backend::READY_FOR_QUERY {
            return Ok(messages);
        }
    }
}

/// Runs a read twice, because the first of its shape has no evidence.
async fn run(f: &Fixture, client: &mut Client, way: Way, sql: &str, value: &str) -> Result<String> {
    let (text, mut responses) = (sql.replace("$1", value), String::new());
    let unnamed = |client: &mut Client| {
        client.parse("", sql).bind("", "", &[value]);
        client
            .message(frontend::DESCRIBE, "P\0")
            .fetch("", 0)
            .sync();
    };
    if matches!(way, Way::Named) {
        client
            .message(frontend::CLOSE, "Sread\0")
            .parse("read", sql);
        responses += &response(f, client.sync()).await?;
    }
    for _ in 0..2 {
        match way {
            Way::Query => drop(client.query(&text)),
            Way::AfterWriteInQuery => {
                client.ok(&["BEGIN", "DELETE FROM keyless"]).await?;
                client.query(&format!("{text}; SELECT 1"));
            }
            Way::InBlock => {
                client.ok(&["BEGIN"]).await?;
                client.query(&text);
            }
            Way::Unnamed => unnamed(client),
            Way::Named => {
                let bind = format!("\0read\0\0\0\0\x01\0\0\0\x01{value}\0\x01\0\x01");
                client.message(frontend::BIND, &bind).fetch("", 0);
                client.message(frontend::CLOSE, "P\0").sync();
            }
            Way::InPipelinedBlock => unnamed(client.parse("", "BEGIN").execute("")),
        }
        responses += &response(f, client).await?;
        if !responses.ends_with("Z(I)\n") {
            client.ok(&["ROLLBACK"]).await?;
        }
    }
    Ok(responses)
}

/// A client under `local`, and the process id of its session.
async fn local_client(s: &Service) -> Result<(Client, String)> {
    let mut local = s.proxy.app().await?;
    local.ok(&["SET accede.xid = 'local'"]).await?;
    let backend = local.value("SELECT pg_backend_pid()").await?;
    Ok((local, backend))
}

/// Starts a proxy that does not report its writes, so that only the rows' locks can make a read wait.
async fn silent_proxy(s: &Service) -> Result<Proxy> {
    s.f.held_proxy(&s.database.url, &["--reads", "nowait"])
        .await
}

/// Whether the last statement of a session has had evidence.
async fn had_evidence(direct: &mut Client, backend: &str) -> Result<bool> {
    let query = format!("SELECT query FROM pg_stat_activity WHERE pid = {backend}");
    Ok(direct.run(&query).await?.contains("accede evidence"))
}

/// Repeats a read until it has evidence. On a busy machine, a slow run postpones that.
async fn until_evidence(
    s: &mut Service,
    (local, backend): (&mut Client, &str),
    read: &str,
) -> Result<()> {
    until(async || {
        local.ok(&[read]).await?;
        ensure!(
            had_evidence(&mut s.direct, backend).await?,
            "{read} has no evidence"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn reads_give_the_same_answers_as_directly_and_lose_no_wait() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    s.direct.ok(&[ROWS]).await?;
    let (mut local, backend) = local_client(&s).await?;
    let (silent, mut with_evidence, mut waits) = (silent_proxy(&s).await?, 0, 0);
    for seed in seeds(12, 500) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut reads = Vec::new();
        for _ in 0..12 {
            let [columns, source, condition, ending] = [COLUMNS, SOURCES, CONDITIONS, ENDINGS]
                .map(|choices| choices.choose(&mut random).unwrap());
            let sql = format!("SELECT {columns} FROM {source} {condition} {ending}");
            let value = random.random_range(1..=6).to_string();
            reads.push((*WAYS.choose(&mut random).unwrap(), sql, value));
        }
        let (reader, writer) = (s.f.begin().await?, s.f.begin().await?);
        let mut branch = s.proxy.app_in(reader).await?;
        for (way, sql, value) in &reads {
            let expected = run(&s.f, &mut s.direct, *way, sql, value).await?;
            for client in [&mut local, &mut branch] {
                let found = run(&s.f, client, *way, sql, value).await?;
                ensure!(
                    found == expected,
                    "ACCEDE_TEST_SEED={seed}, {way:?}, {value}: {sql}\ndirectly:\n{expected}\nfound:\n{found}"
                );
            }
            with_evidence += usize::from(had_evidence(&mut s.direct, &backend).await?);
        }

        let write = WRITES.choose(&mut random).unwrap();
        let write = write.replace("$1", &random.random_range(1..=4).to_string());
        silent.app_in(writer).await?.ok(&[&write]).await?;
        for (way, sql, value) in &reads {
            for client in [&mut local, &mut branch] {
                let has_waited = |response: String| response.matches("C57014").count();
                // A query with an offset has no evidence.
                let probed = run(&s.f, client, *way, &format!("{sql} OFFSET 0"), value).await?;
                let expected = has_waited(probed);
                let found = has_waited(run(&s.f, client, *way, sql, value).await?);
                ensure!(
                    found == expected,
                    "ACCEDE_TEST_SEED={seed}, {way:?}, {value}: {sql} waited {found} times after {write}"
                );
                waits += found;
            }
        }
        s.f.roll_back(writer).await?;
        s.f.roll_back(reader).await?;
    }
    let is_sample = seeds(12, 500).count() >= 12;
    ensure!(
        !is_sample || with_evidence > 0 && waits > 0,
        "{with_evidence} reads had evidence, and {waits} have waited"
    );
    Ok(())
}

#[tokio::test]
async fn read_with_evidence_fails_as_directly_behind_a_migration_and_after_it() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    let (mut local, backend) = local_client(&s).await?;
    let mut direct = s.database.client().await?;
    let (read, prepared) = ("SELECT \"ä\".* FROM keyless \"ä\"", "SELECT * FROM keyless");
    until_evidence(&mut s, (&mut local, &backend), prepared).await?;
    for client in [&mut local, &mut direct] {
        client.ok(&["SET lock_timeout = 20"]).await?;
        client.parse("read", prepared);
        client.message(frontend::DESCRIBE, "Sread\0").sync();
        response(&s.f, client).await?;
    }
    until_evidence(&mut s, (&mut local, &backend), read).await?;

    let migration = ["BEGIN", "ALTER TABLE keyless ADD extra int"];
    s.direct.ok(&migration).await?;
    let expected = response(&s.f, direct.query(read)).await?;
    assert!(expected.contains("C55P03") && expected.contains("\\x00P"));
    assert_eq!(response(&s.f, local.query(read)).await?, expected);

    s.direct.ok(&["COMMIT"]).await?;
    let expected = response(&s.f, direct.execute("read").sync()).await?;
    assert!(expected.contains("C0A000"), "{expected}");
    let found = response(&s.f, local.execute("read").sync()).await?;
    assert_eq!(found, expected);
    Ok(())
}

#[tokio::test]
async fn read_has_evidence_only_while_it_is_cheap_and_harmless() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    let tables = "INSERT INTO t SELECT generate_series(1, 2000); INSERT INTO keyless VALUES (1);
        ALTER TABLE keyless ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY counted ON keyless USING (nextval('numbers') > 0)";
    s.direct.ok(&[tables]).await?;
    let (mut local, backend) = local_client(&s).await?;
    for (small, costly) in [
        (
            "SELECT id FROM t WHERE id < 5",
            "SELECT id FROM t WHERE id < 1500",
        ),
        (
            "SELECT count(*) FROM t WHERE id < 5",
            "SELECT count(*) FROM t WHERE id < 1500",
        ),
        // It returns one row, but looks at four million.
        (
            "SELECT a.id FROM t a, t b WHERE a.id < 2 AND b.id < 2 ORDER BY a.id * b.id LIMIT 1",
            "SELECT a.id FROM t a, t b WHERE a.id < 2000 AND b.id < 2000 ORDER BY a.id * b.id LIMIT 1",
        ),
    ] {
        until_evidence(&mut s, (&mut local, &backend), small).await?;
        local.ok(&[costly, small, small]).await?;
        assert!(!had_evidence(&mut s.direct, &backend).await?, "{small}");
    }

    local.ok(&["SELECT id FROM keyless"; 20]).await?;
    assert!(!had_evidence(&mut s.direct, &backend).await?);
    Ok(())
}

#[tokio::test]
async fn read_stays_in_the_implicit_transaction_of_its_pipeline() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    s.direct.ok(&[ROWS]).await?;
    let (mut local, backend) = local_client(&s).await?;
    let read = "SELECT n FROM t WHERE id = 6";
    until_evidence(&mut s, (&mut local, &backend), read).await?;
    let chained = ["DELETE FROM keyless", read, "COMMIT AND CHAIN"];
    let expected = s.direct.pipeline(&chained).answer().await?;
    assert_eq!(local.pipeline(&chained).answer().await?, expected);

    let level = "SET default_transaction_isolation = 'repeatable read'";
    local.ok(&[level]).await?;
    local
        .parse("", read)
        .execute("")
        .message(frontend::FLUSH, "");
    local.answer_up_to(&[backend::COMMAND_COMPLETE]).await?;
    let update = "UPDATE t SET n = 9 WHERE id = 6";
    s.direct.ok(&[update]).await?;
    let answer = local.pipeline(&[update]).answer().await?;
    assert_eq!(answer, "error 40001, idle");
    Ok(())
}

/// Multixacts have a counter of their own, so a row's `xmax` can equal its `xmin` by chance.
#[tokio::test]
async fn read_waits_for_a_multixact_that_has_the_number_of_the_rows_creator() -> Result<()> {
    let server = Postgres::start_with("-c max_prepared_transactions=10");
    let mut s = Service::on(Database::on(&server, "service").await?, &[]).await?;
    let (mut local, backend) = local_client(&s).await?;
    let use_up_multixacts = "DO $$ BEGIN
        PERFORM FROM t WHERE id = 2 FOR KEY SHARE;
        WHILE mxid_age('1') + 1 < (SELECT xmin::text::int FROM t WHERE id = 1) LOOP
          BEGIN PERFORM FROM t WHERE id = 2 FOR UPDATE; RAISE EXCEPTION 'unlock';
          EXCEPTION WHEN raise_exception THEN END;
        END LOOP; END $$";
    s.direct
        .ok(&["INSERT INTO t VALUES (1), (2)", use_up_multixacts])
        .await?;
    let read = "SELECT n FROM t WHERE id = 1";
    until_evidence(&mut s, (&mut local, &backend), read).await?;
    let mut writer = s.proxy.app_in(s.f.begin().await?).await?;
    let writes = [
        "INSERT INTO child (t) VALUES (1)",
        "UPDATE t SET n = 1 WHERE id = 1",
    ];
    writer.ok(&writes).await?;
    let is_equal = "SELECT xmin = xmax FROM t WHERE id = 1";
    assert_eq!(s.direct.value(is_equal).await?, "t");
    // The first read has evidence, and the second only a probe.
    for _ in 0..2 {
        let found = response(&s.f, local.query(read)).await?;
        assert!(found.contains("C57014"), "{found}");
    }
    Ok(())
}

/// An UPDATE that has waited for its row leaves the same trace as this FOR UPDATE.
#[tokio::test]
async fn read_of_a_row_that_its_own_transaction_has_locked_and_updated_runs_once() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    s.direct.ok(&[ROWS]).await?;
    let (mut local, backend) = local_client(&s).await?;
    let scans = "TABLE scans";
    let view = "CREATE VIEW scans AS SELECT seq_scan + idx_scan FROM pg_stat_xact_user_tables \
        WHERE relname = 't'";
    s.direct.ok(&[view]).await?;
    for read in [
        "SELECT n FROM t WHERE id = 1",
        "SELECT sum(n) FROM t WHERE id = 1",
    ] {
        until_evidence(&mut s, (&mut local, &backend), read).await?;
        let xid = s.f.begin().await?;
        let mut branch = s.proxy.app_in(xid).await?;
        let writes = [
            "BEGIN",
            "SELECT FROM t WHERE id = 1 FOR UPDATE",
            "UPDATE t SET n = 5 WHERE id = 1",
        ];
        branch.ok(&writes).await?;
        let before: u32 = branch.value(scans).await?.parse()?;
        branch.ok(&[read; 10]).await?;
        let after: u32 = branch.value(scans).await?.parse()?;
        assert_eq!(after - before, 10, "{read}");
        s.f.roll_back(xid).await?;
    }
    Ok(())
}

#[tokio::test]
async fn read_waits_with_the_function_of_the_newest_migration_and_without_it() -> Result<()> {
    for (change, statement) in [
        ("", "SELECT public.accede_await_writers("),
        ("DROP FUNCTION accede_await_writers", "DO "),
        (
            "REVOKE ALL ON FUNCTION accede_await_writers FROM PUBLIC",
            "DO ",
        ),
    ] {
        let mut s = Service::new(&[]).await?;
        s.direct.ok(&[ROWS]).await?;
        let writer = s.f.begin().await?;
        let write = "UPDATE t SET n = 7 WHERE id = 1";
        s.proxy.app_in(writer).await?.ok(&[write]).await?;
        s.direct.ok(&[change]).await?;
        let mut reader = s.proxy.app_in(s.f.begin().await?).await?;
        reader.query("SELECT n FROM t WHERE id = 1").send().await?;
        let is_waiting = format!("wait_event_type = 'Lock' AND query LIKE '{statement}%'");
        s.f.session(&is_waiting).await?;
        s.f.commit(writer).await?;
        let answer = reader.answer().await?;
        assert!(answer.contains("row 7"), "{change}: {answer}");
    }
    Ok(())
}

#[tokio::test]
async fn prepared_read_still_waits_after_a_function_has_deallocated_its_probe() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    s.direct.ok(&[ROWS]).await?;
    let silent = silent_proxy(&s).await?;
    let mut writer = silent.app_in(s.f.begin().await?).await?;
    writer.ok(&["UPDATE t SET n = 7 WHERE id = 1"]).await?;
    let (mut local, _) = local_client(&s).await?;
    local.parse("read", "SELECT n FROM t WHERE id = 1 OFFSET 0");
    response(&s.f, local.sync()).await?;
    let deallocate = "DO $$ BEGIN EXECUTE (SELECT format('DEALLOCATE %I', name) \
        FROM pg_prepared_statements WHERE statement LIKE 'WITH accede_read%'); END $$";
    for _ in 0..2 {
        let found = response(&s.f, local.execute("read").sync()).await?;
        assert!(found.contains("C57014"), "{found}");
        // This fails unless the probe has stayed prepared.
        local.ok(&[deallocate]).await?;
    }
    Ok(())
}
