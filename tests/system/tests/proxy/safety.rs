//! Tests what `ACCEDE_SAFETY=1` does to a proxy, and what `accede status` says about it.

use accede_test_servers::until;
use anyhow::{Context as _, Result, ensure};

use crate::{
    client::Client,
    fixture::{Fixture, Processes, TAKE, until_page},
    losses::Verdict::{self, Commits, RollsBack},
};

const MISS: &str = "UPDATE stock SET count = 1 WHERE product = 2 AND count = -1";
const DUPLICATE: &str = "INSERT INTO stock VALUES (2, 0)";

/// Local transactions, and how the global one ends at the level.
#[rustfmt::skip]
pub(crate) const ROLLBACKS: &[(&[&str], Verdict)] = &[
    (&["BEGIN", TAKE, "ROLLBACK"], RollsBack),
    (&["BEGIN", TAKE, "ROLLBACK", TAKE], RollsBack),
    (&["BEGIN", TAKE, "SAVEPOINT a", TAKE, "ROLLBACK TO a", "ROLLBACK"], RollsBack),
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

const CONFLICT: &str = "DO $$ BEGIN RAISE serialization_failure; END $$";

#[rustfmt::skip]
const ON_POSTGRES: &[(&[&str], Verdict)] = &[
    (&["BEGIN", TAKE, "INSERT INTO stock VALUES (2, 0) ON CONFLICT DO NOTHING", "ROLLBACK", TAKE], RollsBack),
    (&["BEGIN", TAKE, CONFLICT, "ROLLBACK", TAKE], Commits),
    (&["BEGIN", TAKE, "SAVEPOINT a", CONFLICT, "ROLLBACK TO a", "ROLLBACK", TAKE], Commits),
];

impl Processes {
    /// Gives the level to the proxies that are started from now on.
    pub(crate) fn set_level(&mut self, level: &str) {
        self.environment = vec![("ACCEDE_SAFETY", level.into())];
    }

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
async fn level_refuses_unmarked_and_discarded_writes_in_every_mode() -> Result<()> {
    for mode in ["at", "held", "xa"] {
        let mut f = Fixture::new().await?;
        f.set_level("1");
        f.checks = "warn";
        let proxy = f.proxy(&["--mode", mode]).await?;
        ensure!(!proxy.process.output().contains("without ACCEDE_SAFETY"));
        f.until_safety(true, &format!("{mode} 1 0")).await?;
        let mut client = proxy.client().await?;
        let reads_wait = client.announcements.contains(&"accede.reads=wait".into());
        assert_eq!(reads_wait, mode == "held");
        assert!(client.run(TAKE).await?.contains("0A000"), "{mode}");

        let mut job = Client::connect(proxy.port, &proxy.database, "-c accede.xid=local").await?;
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
    }
    Ok(())
}

#[tokio::test]
async fn proxy_without_the_level_says_so_and_counts_unmarked_writes() -> Result<()> {
    for (mode, shown) in [("at", "at"), ("held", "held, --reads nowait")] {
        let f = Fixture::new().await?;
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        client.ok(&[TAKE, "SELECT * FROM stock FOR UPDATE"]).await?;
        client.parse("", TAKE).execute("").sync().answer().await?;
        client.ok(&["SET accede.xid = 'local'", TAKE]).await?;
        until_page(&proxy.process, "metrics", "unmarked_writes_total 2\n").await?;
        f.until_safety(false, &format!("{shown} off 2")).await?;
        f.until_safety(false, "restart it with ACCEDE_SAFETY=1")
            .await?;
        f.until_safety(false, "none or asynchronous").await?;
        let log = proxy.process.output();
        for text in ["runs without ACCEDE_SAFETY=1", "neither an XID nor"] {
            assert_eq!(log.matches(text).count(), 1, "{log}");
        }
        drop(proxy);
        f.until_safety(false, "No process").await?;
    }
    Ok(())
}

#[tokio::test]
async fn unknown_level_and_unverified_certificate_stop_the_proxy() -> Result<()> {
    let mut f = Processes::start().await?;
    let url = format!(
        "postgres://ann@127.0.0.1:{}/shop?sslrootcert=ca.pem",
        accede_test_servers::free_port()
    );
    for (level, expected) in [
        ("2", "\"2\" is not a level"),
        ("1", "sslmode=verify-full, which ACCEDE_SAFETY=1 requires"),
    ] {
        f.set_level(level);
        let output = f.spawn(&url, &[])?.refusal().await?;
        assert!(output.contains(expected), "{output}");
    }
    Ok(())
}
