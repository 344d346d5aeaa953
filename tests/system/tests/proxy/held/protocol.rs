//! Checks that a held session answers each message of the protocol as the database does.

use accede_proto::v1::Status;
use accede_proxy_wire::postgres::message::{backend, frontend::*};
use anyhow::{Result, ensure};
use futures_util::future::try_join_all;

use super::{
    script::SILENCE,
    service::{CONFLICT, REPEAT, Service, is_long},
};
use crate::client::Client;

/// Queues messages, and returns the types of the responses to read up to, one after another.
type Step = fn(&mut Client) -> &'static str;

fn ready(_: &mut Client) -> &'static str {
    "Z"
}

fn up_to(types: &'static str, _: &mut Client) -> &'static str {
    types
}

const THREE: &str = "SELECT generate_series(1, 3)";
const PUT: &str = "INSERT INTO t VALUES ($1) RETURNING id";

#[rustfmt::skip]
const SCRIPTS: &[(&str, &[Step])] = &[
    ("empty statements and notices", &[
        |c| ready(c.query("")),
        |c| ready(c.query(" ; -- nothing")),
        |c| ready(c.pipeline(&[""])),
        |c| ready(c.sync()),
        |c| ready(c.query("DO $$ BEGIN RAISE NOTICE 'a; COMMIT'; END $$; /* ; */ SELECT ';'")),
        |c| ready(c.query("COMMIT; ROLLBACK; BEGIN; BEGIN; END")),
    ]),
    ("a ping in a failed transaction", &[
        |c| ready(c.query("BEGIN; SAVEPOINT p; SELECT 1 / 0")),
        |c| ready(c.query(";")),
        |c| ready(c.query("ROLLBACK TO p; SELECT 1; RELEASE p; SELECT 1 / 0")),
        |c| ready(c.query("-- ping")),
        |c| ready(c.query("ROLLBACK")),
    ]),
    ("a simple query is skipped after an error, up to the Sync", &[
        |c| ready(c.query("BEGIN; SAVEPOINT p")),
        |c| ready(c.parse("", "SELECT 1 / 0").execute("").query("RELEASE p").sync()),
        |c| ready(c.query("ROLLBACK TO p; SELECT put(1); COMMIT")),
    ]),
    ("a pipeline is one transaction, and is skipped after an error", &[
        |c| ready(c.parse("put", PUT).bind("", "put", &["1"]).fetch("", 0).bind("", "put", &["2"]).fetch("", 0).sync()),
        |c| ready(c.bind("", "put", &["3"]).fetch("", 0).parse("", CONFLICT).execute("").parse("late", THREE).sync()),
        |c| ready(c.execute("late").sync()),
        |c| ready(c.parse("", "SELECT $1::int").bind("", "", &["no number"]).fetch("", 0).sync()),
        |c| up_to("ZZZ", c.pipeline(&["SELECT put(4)"]).pipeline(&["SELECT nonsense"]).query("SELECT put(5)")),
        |c| ready(c.query(REPEAT)),
    ]),
    ("descriptions", &[
        |c| ready(c.parse("put", PUT).message(DESCRIBE, "Sput\0").sync()),
        |c| ready(c.bind("p", "put", &["1"]).message(DESCRIBE, "Pp\0").fetch("p", 0).sync()),
        |c| ready(c.parse("", "BEGIN").message(DESCRIBE, "S\0").bind("", "", &[]).message(DESCRIBE, "P\0").fetch("", 0).sync()),
        |c| ready(c.query("DECLARE c CURSOR FOR TABLE t")),
        |c| ready(c.message(DESCRIBE, "Pc\0").fetch("c", 0).message(CLOSE, "Pc\0").sync()),
        |c| ready(c.message(DESCRIBE, "Smissing\0").sync()),
        |c| ready(c.query("ROLLBACK")),
    ]),
    ("the time keeps its column names and types", &[
        |c| ready(c.query("SELECT now(), CURRENT_TIMESTAMP, CURRENT_DATE, LOCALTIME(0), CURRENT_TIME, LOCALTIMESTAMP, now()::date LIMIT 0")),
        |c| ready(c.query("SELECT now() LIMIT 0; SELECT now() ORDER BY 1 LIMIT 0")),
        |c| ready(c.parse("", "SELECT now(), $1::int FROM now() LIMIT 0").message(DESCRIBE, "S\0").bind("", "", &["1"]).fetch("", 0).sync()),
    ]),
    ("the unnamed statement lasts until the next one", &[
        |c| ready(c.parse("", PUT).sync()),
        |c| ready(c.bind("", "", &["1"]).fetch("", 0).sync()),
        |c| ready(c.bind("", "", &["2"]).fetch("", 0).sync()),
        |c| ready(c.query("SELECT 1")),
        |c| ready(c.bind("", "", &["3"]).fetch("", 0).sync()),
    ]),
    ("names are taken and freed", &[
        |c| ready(c.parse("a", THREE).parse("a", "SELECT 1").sync()),
        |c| ready(c.parse("b", "SELECT nonsense").sync()),
        |c| ready(c.parse("b", THREE).message(CLOSE, "Sa\0").message(CLOSE, "Smissing\0").execute("b").sync()),
        |c| ready(c.execute("a").sync()),
        |c| ready(c.parse("a", "SELECT put(1)").execute("a").sync()),
        |c| ready(c.parse("begin", "BEGIN").parse("commit", "COMMIT").execute("begin").execute("b").execute("commit").sync()),
    ]),
    ("suspended portals", &[
        |c| ready(c.query("BEGIN")),
        |c| ready(c.parse("three", THREE).bind("p", "three", &[]).fetch("p", 1).bind("q", "three", &[]).sync()),
        |c| ready(c.query("SELECT put(1)")),
        |c| ready(c.fetch("q", 2).fetch("p", 1).sync()),
        |c| ready(c.query("COMMIT")),
        |c| ready(c.fetch("p", 1).sync()),
        |c| ready(c.bind("p", "three", &[]).fetch("p", 1).sync()),
        |c| ready(c.fetch("p", 1).sync()),
        |c| ready(c.parse("", "INSERT INTO t VALUES (2), (3) RETURNING id").bind("", "", &[]).fetch("", 1).sync()),
    ]),
    ("the unnamed portal lasts through its local transaction", &[
        |c| ready(c.query("BEGIN")),
        |c| ready(c.parse("", THREE).bind("", "", &[]).fetch("", 1).sync()),
        |c| ready(c.fetch("", 1).sync()),
        |c| ready(c.query("COMMIT")),
    ]),
    ("Flush", &[
        |c| up_to("t", c.parse("", PUT).message(DESCRIBE, "S\0").message(FLUSH, "")),
        |c| up_to("C", c.bind("", "", &["1"]).fetch("", 0).message(FLUSH, "")),
        |c| up_to("s", c.parse("", THREE).bind("", "", &[]).fetch("", 1).message(FLUSH, "")),
        |c| ready(c.fetch("", 0).sync()),
        |c| up_to("E", c.parse("", CONFLICT).execute("").message(FLUSH, "")),
        |c| ready(c.pipeline(&["SELECT put(2)"])),
        |c| up_to("C", c.parse("", "BEGIN").execute("").message(FLUSH, "")),
        |c| ready(c.pipeline(&["SELECT put(3)", "COMMIT"])),
        |c| ready(c.query(REPEAT)),
    ]),
    ("a failed local transaction", &[
        |c| ready(c.parse("three", THREE).pipeline(&["BEGIN", "SELECT 1 / 0"])),
        |c| ready(c.parse("other", THREE).sync()),
        |c| ready(c.execute("three").sync()),
        |c| ready(c.pipeline(&["ROLLBACK", "SELECT put(1)"])),
        |c| ready(c.execute("other").sync()),
    ]),
    ("COPY", &[
        |c| up_to("G", c.query("COPY t (id) FROM STDIN")),
        |c| ready(c.message(COPY_DATA, "1\n2\n").message(COPY_DONE, "")),
        |c| up_to("G", c.pipeline(&["COPY t (id) FROM STDIN"])),
        |c| ready(c.message(COPY_DATA, "3\n").message(COPY_DONE, "").sync()),
        |c| up_to("GZ", c.query("COPY t (id) FROM STDIN; SELECT put(5)").message(COPY_DATA, "4\n").message(COPY_DONE, "")),
        |c| ready(c.query("COPY t TO STDOUT")),
        |c| ready(c.pipeline(&["COPY t TO STDOUT"])),
    ]),
    ("COPY that fails", &[
        |c| ready(c.query("BEGIN; SAVEPOINT p")),
        |c| up_to("GZ", c.query("COPY t (id) FROM STDIN").message(COPY_DATA, "1\nno\n").message(COPY_DATA, "2\n").message(COPY_DONE, "")),
        |c| ready(c.query("ROLLBACK TO p")),
        |c| up_to("GZ", c.query("COPY t (id) FROM STDIN").message(COPY_DATA, "3\n").message(COPY_FAIL, "no\0")),
        |c| ready(c.query("ROLLBACK TO p")),
        |c| up_to("G", c.pipeline(&["COPY t (id) FROM STDIN"])),
        |c| ready(c.message(COPY_FAIL, "no\0").sync()),
        |c| ready(c.query("ROLLBACK TO p")),
        |c| up_to("GZ", c.query("COPY missing FROM STDIN").message(COPY_DATA, "4\n").message(COPY_DONE, "").query("ROLLBACK TO p; SELECT put(5); COMMIT")),
    ]),
    ("large messages and long pipelines", &[
        |c| ready(c.query(&format!("SELECT md5('{}')", "x".repeat(1 << 20)))),
        |c| ready(c.parse("", "SELECT md5($1)").bind("", "", &[&"x".repeat(3 << 20)]).fetch("", 0).sync()),
        |c| ready(c.query("SELECT put(n), repeat('y', 3000000) FROM generate_series(1, 2) n")),
        |c| ready(c.pipeline(&["SELECT 1"; 2_000])),
    ]),
];

async fn transcript(mut client: Client, steps: &[Step]) -> Result<Vec<String>> {
    let mut transcript = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        for last in step(&mut client).bytes() {
            let answer = client.answer_up_to(&[last, backend::READY_FOR_QUERY]).await;
            let answer = answer.map_err(|error| error.context(format!("step {number}")))?;
            transcript.push(format!("step {number}: {answer} [{}]", client.messages));
        }
    }
    Ok(transcript)
}

#[tokio::test]
async fn each_message_is_answered_as_without_a_proxy_even_through_a_relay() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    let replica = s.f.held_proxy(&s.database.url, &[]).await?;
    let mut report = String::new();
    for (name, steps) in SCRIPTS {
        let mut expected = transcript(s.database.client().await?, steps).await?;
        expected.push(s.direct.ids().await?);
        for route in ["held", "relayed", "ordinary"] {
            s.reset().await?;
            let xid = s.f.begin().await?;
            s.proxy
                .app_in(xid)
                .await?
                .ok(&["INSERT INTO keyless VALUES (1)"])
                .await?;
            let client = match route {
                "held" => s.proxy.app_in(xid).await?,
                "relayed" => replica.app_in(xid).await?,
                _ => s.proxy.marked_app().await?,
            };
            let found = transcript(client, steps).await;
            let mut found = found.unwrap_or_else(|error| vec![format!("{error:#}")]);
            s.f.commit(xid).await?;
            found.push(s.direct.ids().await?);
            if let Some((expected, found)) = expected.iter().zip(&found).find(|(a, b)| a != b) {
                report += &format!("\n{name}, {route}:\n  {expected:.400} became\n  {found:.400}");
            }
        }
        s.reset().await?;
    }
    ensure!(report.is_empty(), report);
    Ok(())
}

/// The database never sends such an error unasked, and drivers lose track of their requests.
#[tokio::test]
async fn global_rollback_before_the_sync_fails_the_next_message_and_no_earlier() -> Result<()> {
    let s = Service::new(&[]).await?;
    for (sql, last, fetches) in [
        (THREE, b"s", true),
        ("INSERT INTO t VALUES (1)", b"C", false),
    ] {
        let xid = s.f.begin().await?;
        let mut client = s.proxy.app_in(xid).await?;
        client.parse("", sql).bind("p", "", &[]).fetch("p", 1);
        client.message(FLUSH, "").answer_up_to(last).await?;
        s.f.roll_back(xid).await?;
        assert!(client.is_silent_for(SILENCE).await, "{sql}");
        if fetches {
            client.fetch("p", 1);
        }
        assert_eq!(client.sync().answer().await?, "error 40000, idle", "{sql}");
    }
    Ok(())
}

#[tokio::test]
async fn fast_path_call_is_refused() -> Result<()> {
    let s = Service::new(&[]).await?;
    let mut client = s.proxy.app_in(s.f.begin().await?).await?;
    // The function 89 is version().
    client.message(FUNCTION_CALL, "\0\0\0\x59\0\0\0\0\0\0");
    assert_eq!(client.answer().await?, "error 0A000, idle");
    client.ok(&["SELECT put(1)"]).await
}

#[tokio::test]
async fn eight_connections_of_one_xid_run_many_local_transactions_at_once() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    let (xid, each) = (s.f.begin().await?, if is_long() { 1_000 } else { 40 });
    let work = async |first: i32| -> Result<()> {
        let mut client = s.proxy.app_in(xid).await?;
        for id in first..first + each {
            let put = format!("SELECT put({id})");
            client.ok(&["BEGIN", &put, "SELECT 1"]).await?;
            if id % 4 == 0 {
                client.run(CONFLICT).await?;
                client.ok(&["ROLLBACK", REPEAT]).await?;
            } else {
                client.ok(&["COMMIT"]).await?;
            }
        }
        Ok(())
    };
    try_join_all((0..8).map(|n| work(n * each))).await?;
    assert_eq!(s.f.commit(xid).await?, Status::Committed);
    let counts = "SELECT count(*) || ' ' || count(*) FILTER (WHERE id % 4 = 0) FROM t";
    assert_eq!(s.direct.value(counts).await?, format!("{} 0", each * 6));
    Ok(())
}
