//! Tests what a proxy refuses by default, and what `accede status` says about opt-outs.

use accede_test_servers::until;
use anyhow::{Context as _, Result, ensure};

use crate::{
    fixture::{ALLOW_UNMARKED, Fixture, Processes, TAKE, until_page},
    losses::Verdict::{self, Commits, RollsBack},
};

const MISS: &str = "UPDATE stock SET count = 1 WHERE product = 2 AND count = -1";
const DUPLICATE: &str = "INSERT INTO stock VALUES (2, 0)";

/// Local transactions, and how the global one ends.
#[rustfmt::skip]
pub(crate) const ROLLBACKS: &[(&[&str], Verdict)] = &[
    (&["BEGIN", TAKE, "ROLLBACK"], RollsBack),
    (&["BEGIN", TAKE, "ROLLBACK", TAKE], RollsBack),
    (&["BEGIN", TAKE, "SAVEPOINT a", TAKE, "ROLLBACK TO a", "ROLLBACK"], RollsBack),
    (&["BEGIN", TAKE, "SAVEPOINT a", TAKE, "ROLLBACK TO a", TAKE, "ROLLBACK TO a", "ROLLBACK"], RollsBack),
    (&["BEGIN", "SAVEPOINT a", TAKE, "SAVEPOINT b", TAKE, "ROLLBACK TO b", "ROLLBACK TO a", "ROLLBACK"], Commits),
    (&["BEGIN", "SAVEPOINT a", TAKE, "RELEASE SAVEPOINT a", "ROLLBACK"], RollsBack),
    (&["BEGIN", TAKE, MISS, "ROLLBACK"], RollsBack),
    (&["BEGIN", TAKE, MISS, "ROLLBACK", "BEGIN", TAKE, "COMMIT"], Commits),
    (&["BEGIN", TAKE, MISS, TAKE, "ROLLBACK", TAKE], Commits),
    (&["BEGIN", MISS, "SELECT * FROM stock FOR UPDATE", "ROLLBACK"], Commits),
    (&["BEGIN", "SAVEPOINT a", TAKE, "ROLLBACK TO a", "RELEASE SAVEPOINT a", "ROLLBACK"], Commits),
    (&["BEGIN", TAKE, "SAVEPOINT a", DUPLICATE, "ROLLBACK TO a", "COMMIT"], Commits),
    (&["BEGIN", DUPLICATE, "ROLLBACK", TAKE], Commits),
    (&["BEGIN", TAKE, "COMMIT", "ROLLBACK"], Commits),
];

/// They follow the XID, which follows `BEGIN` and `SAVEPOINT a`. The global transaction commits.
pub(crate) const UNDO_TO_EARLY_SAVEPOINT: &[&str] = &[
    TAKE,
    "SAVEPOINT b",
    TAKE,
    "ROLLBACK TO b",
    "ROLLBACK TO a",
    "ROLLBACK",
];

const CONFLICT: &str = "DO $$ BEGIN RAISE serialization_failure; END $$";

#[rustfmt::skip]
const ON_POSTGRES: &[(&[&str], Verdict)] = &[
    (&["BEGIN", TAKE, "INSERT INTO stock VALUES (2, 0) ON CONFLICT DO NOTHING", "ROLLBACK", TAKE], RollsBack),
    (&["BEGIN", TAKE, CONFLICT, "ROLLBACK", TAKE], Commits),
    (&["BEGIN", TAKE, "SAVEPOINT a", CONFLICT, "ROLLBACK TO a", "ROLLBACK", TAKE], Commits),
];

impl Processes {
    /// Waits until `accede status --safety` exits as expected, and has a line with these words.
    pub(crate) async fn until_safety(&self, succeeds: bool, words: &str) -> Result<()> {
        until(async || {
            let result = self.accede(&["status", "--safety"]).await;
            ensure!(result.is_ok() == succeeds, "{result:?}");
            let text = result.unwrap_or_else(|error| error.to_string());
            let has_words = |line: &str| {
                Vec::from_iter(line.split_whitespace())
                    .join(" ")
                    .contains(words)
            };
            ensure!(text.lines().any(has_words), "no {words:?} in {text}");
            Ok(())
        })
        .await
    }
}

#[tokio::test]
async fn unmarked_and_discarded_writes_are_refused_in_every_mode() -> Result<()> {
    for mode in ["at", "held", "xa"] {
        let mut f = Fixture::new().await?;
        // These once turned the checks off.
        f.environment = vec![
            ("ACCEDE_SAFETY", "0".into()),
            ("ACCEDE_CHECKS", "warn".into()),
        ];
        let proxy = f.proxy(&["--mode", mode]).await?;
        f.until_safety(true, &format!("{mode} - 0")).await?;
        let mut client = proxy.client().await?;
        assert!(client.announcements.contains(&"accede.reads=wait".into()));
        assert!(client.run(TAKE).await?.contains("0A000"), "{mode}");

        let mut job = proxy.marked_client().await?;
        job.ok(&[TAKE, "DISCARD ALL", TAKE]).await?;
        let xid = f.begin().await?;
        job.set(xid).await?;
        job.ok(&[TAKE]).await?;
        f.roll_back(xid).await?;
        job.ok(&["SET accede.xid = ''", TAKE]).await?;
        assert_eq!(f.count().await?, 97, "{mode}");

        for (number, (statements, verdict)) in ROLLBACKS.iter().chain(ON_POSTGRES).enumerate() {
            let xid = f.begin().await?;
            let mut client = proxy.client_in(xid).await?;
            for sql in *statements {
                match number % 2 {
                    0 => client.run(sql).await?,
                    _ => client.parse("", sql).execute("").sync().answer().await?,
                };
            }
            let checked = verdict.check(&f, xid).await;
            checked.with_context(|| format!("{mode}: {statements:?}"))?;
        }
        let (xid, mut client) = (f.begin().await?, proxy.marked_client().await?);
        client.ok(&["BEGIN", "SAVEPOINT a"]).await?;
        client.set(xid).await?;
        client.ok(UNDO_TO_EARLY_SAVEPOINT).await?;
        Commits.check(&f, xid).await.context(mode)?;
    }
    Ok(())
}

#[tokio::test]
async fn refused_writes_show_in_the_log_the_status_and_the_metrics() -> Result<()> {
    for mode in ["at", "held", "xa"] {
        let f = Fixture::new().await?;
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        for sql in [TAKE, TAKE, "TRUNCATE visits"] {
            assert!(client.ok(&[sql]).await.is_err(), "{mode}: {sql}");
        }
        f.until_metric("accede_refused_writes_total 3").await?;
        let status = f.accede(&["status"]).await?;
        assert!(status.contains("has refused 3 unmarked writes"), "{status}");
        let log = proxy.process.output();
        for table in ["stock", "visits"] {
            let lines = log.lines().filter(|line| line.contains("refused a write"));
            assert_eq!(lines.filter(|it| it.contains(table)).count(), 1, "{log}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn proxy_that_opts_out_says_so_and_counts_unmarked_writes() -> Result<()> {
    for (flags, shown) in [
        (&["--mode", "at"][..], "at"),
        (
            &["--mode", "held", "--reads", "nowait"],
            "held --reads nowait,",
        ),
    ] {
        let f = Fixture::new().await?;
        let proxy = f.proxy(&[flags, &[ALLOW_UNMARKED]].concat()).await?;
        let mut client = proxy.client().await?;
        client.ok(&[TAKE, "SELECT * FROM stock FOR UPDATE"]).await?;
        client.parse("", TAKE).execute("").sync().answer().await?;
        client.ok(&["SET accede.xid = 'local'", TAKE]).await?;
        assert_eq!(f.count().await?, 97);
        until_page(&proxy.process, "metrics", "unmarked_writes_total 2\n").await?;
        let row = format!("{shown} {ALLOW_UNMARKED} 2");
        for words in [&row, "Mark the clients", "none or asynchronous"] {
            f.until_safety(false, words).await?;
        }
        let log = proxy.process.output();
        for text in ["has lost its XID survives", "neither an XID nor"] {
            assert_eq!(log.matches(text).count(), 1, "{log}");
        }
        drop(proxy);
        f.until_safety(false, "No process").await?;
    }
    Ok(())
}

#[tokio::test]
async fn unverified_certificate_stops_the_proxy() -> Result<()> {
    let url = format!(
        "postgres://ann@127.0.0.1:{}/shop?sslrootcert=ca.pem",
        accede_test_servers::free_port()
    );
    let f = Processes::start().await?;
    let output = f.spawn(&url, &[])?.refusal().await?;
    assert!(output.contains("write sslmode=verify-full"), "{output}");
    Ok(())
}
