//! Checks that a client without an XID cannot tell the proxy from the database, if its writes may run.

use accede_proxy_wire::postgres::message::frontend::*;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{ALLOW_UNMARKED, Fixture},
};

/// Queues messages, and returns the number of responses to expect.
type Script = fn(&mut Client) -> usize;

fn one(_: &mut Client) -> usize {
    1
}

const SCRIPTS: &[Script] = &[
    |c| one(c.query("SELECT 1; SELECT 1 / 0; SELECT 2")),
    |c| one(c.query("")),
    |c| one(c.query("CREATE TEMP TABLE t (a int); DO $$ BEGIN RAISE NOTICE 'hello'; END $$")),
    |c| {
        one(c.pipeline(&[
            "BEGIN",
            "INSERT INTO t VALUES (1)",
            "SELECT 1 / 0",
            "COMMIT",
        ]))
    },
    |c| one(c.query("ROLLBACK AND CHAIN")),
    |c| {
        3 * one(c
            .pipeline(&["COMMIT"])
            .pipeline(&["nonsense"])
            .query("SELECT 3"))
    },
    |c| {
        one(c
            .parse("a", "BEGIN")
            .parse("a", "SELECT 1")
            .message(SYNC, ""))
    },
    |c| one(c.execute("a").message(FLUSH, "").pipeline(&["ROLLBACK"])),
    |c| one(c.pipeline(&["COPY t FROM STDIN"])),
    |c| {
        one(c
            .message(COPY_DATA, "1\n2\n")
            .message(COPY_DONE, "")
            .message(SYNC, ""))
    },
    |c| {
        2 * one(c
            .query("COPY t FROM STDIN")
            .message(COPY_DATA, "no\n")
            .message(COPY_DONE, ""))
    },
    |c| 2 * one(c.query("COPY t FROM STDIN").message(COPY_FAIL, "no\0")),
    |c| one(c.query("COPY t TO STDOUT; LISTEN news; NOTIFY news")),
    |c| one(c.query(&format!("SELECT md5('{}')", "x".repeat(3 << 20)))),
    |c| one(c.query("SELECT repeat('y', 5000000) FROM generate_series(1, 2)")),
    |c| one(c.pipeline(&["SELECT 1"; 5_000])),
];

#[tokio::test]
async fn plain_traffic_gets_the_same_responses_as_without_a_proxy() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[ALLOW_UNMARKED]).await?;
    let mut transcripts = Vec::new();
    for mut client in [f.client().await?, proxy.client().await?] {
        let mut transcript = Vec::new();
        for script in SCRIPTS {
            for _ in 0..script(&mut client) {
                transcript.push(client.answer().await?);
            }
        }
        client.ok(&["UNLISTEN *"]).await?;
        transcripts.push(transcript);
    }
    for (direct, proxied) in transcripts[0].iter().zip(&transcripts[1]) {
        assert!(direct == proxied, "{direct:.200} became {proxied:.200}");
    }
    Ok(())
}

#[tokio::test]
async fn notifications_and_cancel_requests_are_forwarded() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut client = proxy.client_in(f.begin().await?).await?;
    client.ok(&["LISTEN news"]).await?;
    f.client().await?.ok(&["NOTIFY news"]).await?;
    assert_eq!(client.next().await.map(|(tag, _)| tag), Some(b'A'));

    client.query("SELECT pg_sleep(600)").send().await?;
    f.session("wait_event = 'PgSleep'").await?;
    client.cancel().await?;
    assert_eq!(client.answer().await?, "error 57014, idle");
    assert_eq!(client.run("SELECT 1").await?, "row 1, SELECT 1, idle");
    Ok(())
}

#[tokio::test]
async fn a_damaged_frame_ends_only_its_own_connection() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut other = proxy.client().await?;
    for (frame, reason) in [
        (&b"Q\0\0\0\x02"[..], "its length is 2 bytes"),
        (b"Q\x7f\xff\xff\xff", "above the limit"),
        (b"Q\xff\xff\xff\xff", "its length is 4294967295 bytes"),
        (b"S\x01\0\0\0", "above the limit"),
        (b"?\0\0\0\x04", "its type is 0x3f"),
    ] {
        let mut client = proxy.client().await?;
        assert_eq!(client.raw(frame).answer().await?, "error 08P01, closed");
        assert!(client.error.contains(reason), "{}", client.error);
    }
    // The header announces a gigabyte, which is never sent.
    let mut slow = proxy.client_in(f.begin().await?).await?;
    slow.raw(b"Q\x3f\xff\xff\xffSELECT").send().await?;
    assert_eq!(other.run("SELECT 1").await?, "row 1, SELECT 1, idle");

    other.set(f.begin().await?).await?;
    let long = format!("SELECT 1 -- {}", "x".repeat(64 << 20));
    assert_eq!(other.run(&long).await?, "error 54000, idle");
    assert_eq!(other.run("SELECT 1").await?, "row 1, SELECT 1, idle");
    Ok(())
}
