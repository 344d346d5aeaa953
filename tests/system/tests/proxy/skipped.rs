//! Checks that a statement which had no effect because of another transaction's undecided change
//! waits for that transaction's decision.

use accede_proto::v1::Status;
use accede_proxy_wire::postgres::message::frontend::{BIND, EXECUTE, SYNC};
use accede_rm_agent::schema;
use accede_test_servers::postgres;
use anyhow::Result;

use crate::{client::Client, fixture::Fixture};

const TABLES: &str = "
CREATE TABLE request (id serial PRIMARY KEY, key text UNIQUE, day date, UNIQUE (day, key));
CREATE TABLE login (id serial PRIMARY KEY, name text, folded text GENERATED ALWAYS AS (lower(name)) STORED UNIQUE);
CREATE TABLE pair (a text, b text, PRIMARY KEY (a, b));
CREATE TABLE point (id serial PRIMARY KEY, a int, b int);
CREATE TABLE seat (id serial PRIMARY KEY, a int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE path (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) STORED);
CREATE TABLE event_3 (month int NOT NULL, id int NOT NULL);
ALTER TABLE event ATTACH PARTITION event_3 FOR VALUES IN (3);
CREATE FUNCTION claim(text) RETURNS void LANGUAGE sql AS 'INSERT INTO request (key) VALUES ($1) ON CONFLICT DO NOTHING'";

const REQUEST: &str = "INSERT INTO request (key) VALUES ('a')";
const DELETE: &str = "DELETE FROM stock WHERE product = 1";

/// Each case has the first transaction's statement, the second's, and the second's response if the
/// first commits.
const CASES: &[(&str, &str, &str)] = &[
    (
        REQUEST,
        "INSERT INTO request (key) VALUES ('a') ON CONFLICT DO NOTHING",
        "INSERT 0 0",
    ),
    (
        REQUEST,
        "INSERT INTO request (key) VALUES ('b'), (lower('A')) ON CONFLICT (key) DO NOTHING",
        "INSERT 0 1",
    ),
    (
        REQUEST,
        "INSERT INTO request (key) VALUES ('a') ON CONFLICT (key) DO UPDATE SET day = NULL WHERE false",
        "INSERT 0 0",
    ),
    (
        REQUEST,
        "WITH new AS (INSERT INTO request (key) VALUES ('a') ON CONFLICT DO NOTHING RETURNING id) TABLE new",
        "SELECT 0",
    ),
    (
        REQUEST,
        "INSERT INTO request (key) SELECT 'a' WHERE NOT EXISTS (SELECT FROM request WHERE key = 'a')",
        "INSERT 0 0",
    ),
    (REQUEST, "DO $$ BEGIN PERFORM claim('a'); END $$", "DO"),
    (REQUEST, REQUEST, "error 23505"),
    (
        "INSERT INTO login (name) VALUES ('Ann')",
        "INSERT INTO login (name) VALUES ('ANN') ON CONFLICT DO NOTHING",
        "INSERT 0 0",
    ),
    (
        "INSERT INTO event VALUES (7, 3)",
        "INSERT INTO event VALUES (7, 3) ON CONFLICT DO NOTHING",
        "INSERT 0 0",
    ),
    (
        "INSERT INTO event VALUES (7, 3)",
        "INSERT INTO event VALUES (7, 3)",
        "error 23505",
    ),
    (
        "INSERT INTO pair VALUES ('a, ''b', 'c)')",
        "INSERT INTO pair VALUES ('a, ''b', 'c)')",
        "error 23505",
    ),
    (
        "INSERT INTO customer (email) VALUES ('New')",
        "INSERT INTO customer (email) VALUES ('NEW')",
        "error 23505",
    ),
    (DELETE, DELETE, "DELETE 0"),
    (
        DELETE,
        "DELETE FROM stock WHERE product IN (1, 2)",
        "DELETE 1",
    ),
    (
        DELETE,
        "UPDATE stock s SET count = 0 WHERE s.product = 1",
        "UPDATE 0",
    ),
    (
        DELETE,
        "UPDATE stock s SET count = v.n FROM (VALUES (1, 5), (2, 6)) v (id, n) \
         WHERE s.product = v.id AND s.product IN (1, 2)",
        "UPDATE 1",
    ),
    (
        DELETE,
        "SELECT FROM stock WHERE product = 1 FOR UPDATE",
        "SELECT 0",
    ),
    (
        DELETE,
        "SELECT FROM ONLY stock WHERE product = 1 FOR UPDATE",
        "SELECT 0",
    ),
    (
        DELETE,
        "SET application_name = a; DELETE FROM stock WHERE product = 1",
        "SET, DELETE 0",
    ),
    (
        DELETE,
        "WITH d AS (DELETE FROM stock WHERE product = 1 RETURNING 1) SELECT count(*) FROM d",
        "row 0, SELECT 1",
    ),
    (
        "INSERT INTO point (a) VALUES (1)",
        "INSERT INTO point (a) VALUES (1) ON CONFLICT DO NOTHING",
        "INSERT 0 0",
    ),
    (
        "INSERT INTO point (a) VALUES (1)",
        "INSERT INTO point (a) VALUES (1)",
        "error 23505",
    ),
    (
        "INSERT INTO seat (a) VALUES (1)",
        "INSERT INTO seat (a) VALUES (1)",
        "error 23505",
    ),
    (
        "INSERT INTO path VALUES (1)",
        "INSERT INTO path VALUES (1) ON CONFLICT DO NOTHING",
        "INSERT 0 0",
    ),
];

/// The proxy keeps a partitioned table locked while it rereads other tables in the background. To
/// avoid a deadlock, `event` is emptied in a transaction of its own.
const RESET: &[&str] = &[
    "TRUNCATE event",
    "TRUNCATE request, point, seat, path, login, pair; DELETE FROM customer WHERE email = 'New';
     INSERT INTO stock VALUES (1, 100), (2, 100) ON CONFLICT DO NOTHING",
];

async fn fixture() -> Result<Fixture> {
    let f = Fixture::without_queues().await?;
    f.client().await?.ok(&[TABLES]).await?;
    if !postgres::is_14() {
        let unique = "ALTER TABLE point ADD UNIQUE NULLS NOT DISTINCT (a, b)";
        f.client().await?.ok(&[unique]).await?;
    }
    schema::capture(&f.url, &[]).await?;
    Ok(f)
}

/// Sends the client's queued messages, waits until they block on the first transaction, and decides
/// that transaction. Returns the client's response.
async fn answer_after(
    f: &Fixture,
    client: &mut Client,
    first: accede_proto::Xid,
    commits: bool,
) -> Result<String> {
    let mut answer = Box::pin(client.answer());
    tokio::select! {
        answer = &mut answer => anyhow::bail!("the statement did not wait: {answer:?}"),
        waits = f.until_lock_wait() => waits?,
    }
    let (decided, answer) = tokio::join!(f.decide(first, commits), answer);
    decided?;
    f.ended(first).await?;
    answer
}

#[tokio::test]
async fn write_made_a_no_op_by_an_undecided_change_fails_only_if_that_change_is_undone()
-> Result<()> {
    let f = fixture().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    for (first_sql, sql, if_committed) in CASES {
        if sql.contains("point") && postgres::is_14() {
            continue;
        }
        for commits in [false, true] {
            let (first, second) = (f.begin().await?, f.begin().await?);
            proxy.client_in(first).await?.ok(&[first_sql]).await?;
            let mut client = proxy.client_in(second).await?;
            let answer = answer_after(&f, client.query(sql), first, commits).await;
            let expected = if commits { if_committed } else { "error 40001" };
            assert_eq!(
                answer.map_err(|error| error.context(*sql))?,
                format!("{expected}, idle"),
                "{sql}: {}",
                client.error
            );
            // A write that failed with a conflict and was never repeated prevents the commit.
            let outcome = if commits {
                Status::Committed
            } else {
                Status::RolledBack
            };
            assert_eq!(f.commit(second).await?, outcome, "{sql}");
            f.client().await?.ok(RESET).await?;
        }
    }
    Ok(())
}

/// A write that had no effect because of a change that is then undone must fail at once, not at the
/// commit. The application may never commit: it may roll the local transaction back and respond
/// "already done".
#[tokio::test]
async fn write_made_a_no_op_by_an_undone_change_fails_before_its_local_commit() -> Result<()> {
    let f = fixture().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    for (first_sql, sql, _) in [CASES[0], CASES[3], CASES[6], CASES[12]] {
        let first = f.begin().await?;
        proxy.client_in(first).await?.ok(&[first_sql]).await?;
        let mut client = proxy.client_in(f.begin().await?).await?;
        client.ok(&["BEGIN", "SAVEPOINT a"]).await?;
        let answer = answer_after(&f, client.pipeline(&[sql]), first, false).await?;
        assert_eq!(answer, "error 40001, failed", "{sql}");
        client.ok(&["ROLLBACK", "BEGIN", sql, "ROLLBACK"]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn prepared_statement_waits_for_undecided_rows_that_its_parameters_would_match() -> Result<()>
{
    let f = fixture().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    let statements = [
        // Two parameters: the first identifies no row, and the second is in binary format.
        (
            "UPDATE stock SET count = $1 WHERE product = $2",
            "\0\x02\0\0\0\x01\0\x02\0\0\0\x015\0\0\0\x04\0\0\0\x01",
        ),
        (
            "DELETE FROM stock WHERE product = ANY ($1)",
            "\0\0\0\x01\0\0\0\x05{1,2}",
        ),
    ];
    for (sql, parameters) in statements {
        let (first, mut client) = (f.begin().await?, proxy.client().await?);
        client.parse("s", sql).message(SYNC, "").answer().await?;
        proxy.client_in(first).await?.ok(&[DELETE]).await?;
        client.set(f.begin().await?).await?;
        client.message(BIND, &format!("\0s\0{parameters}\0\0"));
        client.message(EXECUTE, "\0\0\0\0\0").message(SYNC, "");
        assert_eq!(
            answer_after(&f, &mut client, first, false).await?,
            "error 40001, idle",
            "{sql}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn statement_that_depends_on_no_undecided_row_does_not_wait() -> Result<()> {
    let f = fixture().await?;
    f.client().await?.ok(&[REQUEST]).await?;
    let proxy = f.proxy(&["--lock-wait", "10m"]).await?;
    let others = [
        DELETE,
        "UPDATE request SET day = NULL",
        "INSERT INTO request (key) VALUES ('x')",
    ];
    proxy.client_in(f.begin().await?).await?.ok(&others).await?;
    let mut client = proxy.client_in(f.begin().await?).await?;
    client
        .ok(&["BEGIN", "CREATE TEMP TABLE t (id int PRIMARY KEY)"])
        .await?;
    for (sql, expected) in [
        ("DELETE FROM stock WHERE product = 99", "DELETE 0, open"),
        (
            "DELETE FROM stock WHERE product = 99999999999",
            "DELETE 0, open",
        ),
        ("DELETE FROM stock WHERE count = 7", "DELETE 0, open"),
        ("DELETE FROM t WHERE id = 1", "DELETE 0, open"),
        ("DELETE FROM keyless WHERE what = 'a'", "DELETE 0, open"),
        (
            "SELECT FROM stock WHERE product = 1 FOR UPDATE SKIP LOCKED",
            "SELECT 0, open",
        ),
        (
            "WITH job AS (SELECT product FROM stock WHERE product = 1 FOR UPDATE SKIP LOCKED) \
             UPDATE public.stock s SET count = (1 BETWEEN SYMMETRIC 2 AND 0)::int FROM job \
             WHERE s.product = job.product",
            "UPDATE 0, open",
        ),
        (CASES[0].1, "INSERT 0 0, open"),
        (REQUEST, "error 23505, failed"),
    ] {
        assert_eq!(client.run(sql).await?, expected, "{sql}: {}", client.error);
    }
    Ok(())
}

#[tokio::test]
async fn write_that_missed_an_undecided_row_is_detected_despite_a_later_error_or_row_limit()
-> Result<()> {
    let f = fixture().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    for has_limit in [false, true] {
        let first = f.begin().await?;
        proxy.client_in(first).await?.ok(&[DELETE]).await?;
        let mut client = proxy.client_in(f.begin().await?).await?;
        if has_limit {
            client.parse("", "DELETE FROM stock WHERE product IN (1, 2) RETURNING 1");
            client
                .message(BIND, "\0\0\0\0\0\0\0\0")
                .message(EXECUTE, "\0\0\0\0\x01")
                .message(SYNC, "");
        } else {
            client.ok(&["BEGIN"]).await?;
            client
                .run(&format!("{DELETE}; SAVEPOINT s; SELECT 1 / 0"))
                .await?;
            client.query("ROLLBACK TO s");
        }
        let answer = answer_after(&f, &mut client, first, false).await?;
        assert!(answer.starts_with("error 40001"), "{answer}");
    }
    Ok(())
}

#[tokio::test]
async fn statement_with_unknown_rows_waits_for_the_writers_of_its_table() -> Result<()> {
    const UNKNOWN: &str =
        "UPDATE stock SET count = (1 BETWEEN SYMMETRIC 2 AND 0)::int WHERE product";
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(&["--lock-wait", "1m", "--reads", "nowait"]).await?;
    let single = format!("{UNKNOWN} = 1");
    for (sql, commits) in [
        (&*single, false),
        (&format!("{UNKNOWN} IN (1, 2)"), false),
        (
            &format!("WITH u AS ({single} RETURNING 1) SELECT count(*) FROM u"),
            false,
        ),
        (
            &format!("WITH e AS (SELECT FROM event FOR UPDATE SKIP LOCKED) {single}"),
            false,
        ),
        ("DELETE FROM U&\"stock\" WHERE product = 1", false),
        (
            "MERGE INTO stock USING (VALUES (1), (2)) s(n) ON product + 0 = n WHEN MATCHED THEN DELETE",
            false,
        ),
        (
            "DELETE FROM ONLY stock USING generate_series(1, 2) n WHERE product = n",
            false,
        ),
        (&single, true),
    ] {
        if !postgres::has_statement(sql) {
            continue;
        }
        let (first, second) = (f.begin().await?, f.begin().await?);
        proxy.client_in(first).await?.ok(&[DELETE]).await?;
        let mut client = proxy.client_in(second).await?;
        // Neither a statement that finds all its rows nor one on another table waits.
        client
            .ok(&[
                &format!("{UNKNOWN} IN (3, 4)"),
                "DELETE FROM ONLY event WHERE id = 9",
            ])
            .await?;
        let polls = format!("query LIKE '%xid = ANY%{}%'", first.as_u64());
        let mut answer = Box::pin(client.query(sql).answer());
        tokio::select! {
            answer = &mut answer => anyhow::bail!("{sql} did not wait: {answer:?}"),
            waits = f.session(&polls) => waits?,
        }
        f.decide(first, commits).await?;
        let expected = if commits {
            "UPDATE 0, idle"
        } else {
            "error 40001, idle"
        };
        assert_eq!(answer.await?, expected, "{sql}");
        f.ended(first).await?;
        f.roll_back(second).await?;
    }
    Ok(())
}

#[tokio::test]
async fn skipped_row_is_recognized_under_settings_that_change_its_text() -> Result<()> {
    const INSERT: &str =
        "INSERT INTO odd VALUES ('2020-03-04', '-1 day -2 hours', 0.1::float8 + 0.2, chr(233))";
    let f = Fixture::new().await?;
    let table = "CREATE TABLE odd (a date, b interval, c float8, d text, PRIMARY KEY (a, b, c, d))";
    f.client().await?.ok(&[table]).await?;
    schema::capture(&f.url, &[]).await?;
    let (proxy, first) = (f.proxy(&["--lock-wait", "1m"]).await?, f.begin().await?);
    proxy.client_in(first).await?.ok(&[INSERT]).await?;
    let mut client = proxy.client_in(f.begin().await?).await?;
    client
        .ok(&["BEGIN", "SET client_encoding = LATIN1"])
        .await?;
    client.query(&format!(
        "SET DateStyle = 'SQL, DMY'; SET IntervalStyle = sql_standard; SET extra_float_digits = 0;
         {INSERT} ON CONFLICT DO NOTHING; RESET DateStyle; RESET IntervalStyle"
    ));
    let answer = answer_after(&f, &mut client, first, false).await?;
    assert!(answer.ends_with("error 40001, failed"), "{answer}");
    Ok(())
}

#[tokio::test]
async fn capture_that_depends_on_settings_is_refused() -> Result<()> {
    let f = Fixture::new().await?;
    f.client()
        .await?
        .ok(&["DROP FUNCTION accede_capture.drop_notes"])
        .await?;
    let output = f.spawn(&f.url, &[])?.refusal().await?;
    assert!(output.contains("earlier version"), "{output}");
    Ok(())
}

#[tokio::test]
async fn temporal_keys_are_locked_without_their_periods() -> Result<()> {
    const ROOMS: &str = "CREATE EXTENSION btree_gist;
        CREATE TABLE room (id int, open int4range, PRIMARY KEY (id, open WITHOUT OVERLAPS));
        CREATE TABLE stay (id int PRIMARY KEY, room int, days int4range, UNIQUE (room, days WITHOUT OVERLAPS),
                           FOREIGN KEY (room, PERIOD days) REFERENCES room (id, PERIOD open));
        INSERT INTO room VALUES (1, '[1,10)'), (3, '[1,10)');
        INSERT INTO stay VALUES (1, 1, '[2,4)')";
    let f = Fixture::new().await?;
    if f.number("current_setting('server_version_num')").await? < 180_000 {
        return Ok(());
    }
    f.client().await?.ok(&[ROOMS]).await?;
    schema::capture(&f.url, &[]).await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    let other_room = "INSERT INTO stay VALUES (3, 3, '[2,4)')";
    proxy
        .client_in(f.begin().await?)
        .await?
        .ok(&[other_room])
        .await?;
    let (leave, extend) = (
        "DELETE FROM stay WHERE id = 1",
        "UPDATE stay SET days = '[2,15)' WHERE id = 1",
    );
    for (first_sql, sql) in [
        (
            "INSERT INTO room VALUES (2, '[1,365)')",
            "INSERT INTO stay VALUES (2, 2, '[5,9)')",
        ),
        ("INSERT INTO room VALUES (1, '[10,20)')", extend),
        ("UPDATE room SET open = '[1,20)' WHERE id = 1", extend),
        (leave, "UPDATE room SET open = '[5,10)' WHERE id = 1"),
        (leave, "INSERT INTO stay VALUES (2, 1, '[3,5)')"),
        (
            "UPDATE room SET open = '[1,5)' WHERE id = 1",
            "INSERT INTO room VALUES (1, '[7,8)')",
        ),
    ] {
        let first = f.begin().await?;
        proxy.client_in(first).await?.ok(&[first_sql]).await?;
        let mut client = proxy.client_in(f.begin().await?).await?;
        let answer = answer_after(&f, client.query(sql), first, false).await;
        assert_eq!(
            answer.map_err(|error| error.context(sql))?,
            "error 40001, idle"
        );
        assert_eq!(f.ended(first).await?, Status::RolledBack, "{first_sql}");
    }
    Ok(())
}

#[tokio::test]
async fn merge_waits_only_for_the_keys_that_its_source_gives() -> Result<()> {
    let merge = |source: &str, on: &str| {
        format!("MERGE INTO stock s USING {source} ON {on} WHEN MATCHED THEN UPDATE SET count = 5")
    };
    if !postgres::has_statement(&merge("", "")) {
        return Ok(());
    }
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let (first, second) = (f.begin().await?, f.begin().await?);
    proxy.client_in(first).await?.ok(&[DELETE]).await?;
    let mut client = proxy.client_in(second).await?;
    let others = [
        merge("(VALUES (2, now()), (30, now())) v (n, at)", "product = n"),
        merge(
            "(SELECT 3 AS product) v",
            "v.product = s.product AND count > 0",
        ),
        merge("unnest(ARRAY[4]) n", "(s.product = n)"),
    ];
    client.ok(&others.each_ref().map(String::as_str)).await?;
    let deleted = merge("(VALUES (1), (2)) v (n)", "s.product = v.n");
    let answer = client.query(&deleted).answer();
    let decide = async {
        f.until_lock_wait().await?;
        f.decide(first, false).await
    };
    assert_eq!(tokio::try_join!(answer, decide)?.0, "error 40001, idle");
    Ok(())
}

#[tokio::test]
async fn settings_and_spellings_do_not_let_a_missed_row_pass() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&["--lock-wait", "1s"]).await?;
    for search in [
        "SELECT count FROM U&\"stock\" WHERE product = 1 FOR UPDATE",
        "UPDATE stock SET count = 1 WHERE product = 1; SET search_path = pg_catalog",
    ] {
        let (writer, searcher) = (f.begin().await?, f.begin().await?);
        proxy.client_in(writer).await?.ok(&[DELETE]).await?;
        let answer = proxy.client_in(searcher).await?.run(search).await?;
        f.roll_back(writer).await?;
        assert_eq!(
            f.commit(searcher).await?,
            Status::RolledBack,
            "{search}: {answer}"
        );
    }
    Ok(())
}
