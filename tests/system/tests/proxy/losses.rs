//! Tests that a global transaction does not commit without writes that a failure has rolled back.

use accede_proto::{
    Xid,
    v1::{Status, roll_back_reason::Code},
};
use anyhow::{Context as _, Result, ensure};

use self::Verdict::{Commits, RollsBack};
use crate::fixture::{Fixture, Processes, Proxy, TAKE};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Verdict {
    Commits,
    RollsBack,
}

impl Verdict {
    /// Asks for the commit, as an application that has caught every error does.
    pub(crate) async fn check(self, f: &Processes, xid: Xid) -> Result<()> {
        let status = f.commit(xid).await?;
        let reason = f.outcome(xid).await?.reason.unwrap_or_default();
        if self == Commits {
            ensure!(status == Status::Committed, "{reason:?}");
        } else {
            ensure!(status == Status::RolledBack, "it is {status:?}");
            ensure!(reason.code() == Code::BranchFailed, "{reason:?}");
            ensure!(reason.detail.contains(" lost"), "{reason:?}");
        }
        Ok(())
    }
}

const DUPLICATE: &str = "INSERT INTO stock VALUES (2, 0)";
const BAD_WRITE: &str = "INSERT INTO stock VALUES (20, NULL)";
const BAD_READ: &str = "SELECT 1 / 0 FROM stock FOR UPDATE";

/// Statements, a part of the last one's answer on PostgreSQL, and how the transaction ends.
type Case = (&'static [&'static str], &'static str, Verdict);

/// These end alike on every database.
#[rustfmt::skip]
pub(crate) const EVERYWHERE: &[Case] = &[
    (&[BAD_WRITE], "23502", RollsBack),
    (&["UPDATE stock SET missing = 1"], "42703", RollsBack),
    (&["BEGIN", BAD_WRITE, "ROLLBACK"], "ROLLBACK", RollsBack),
    (&["BEGIN", BAD_WRITE, "COMMIT"], "ROLLBACK", RollsBack),
    (&["BEGIN", TAKE, DUPLICATE, "ROLLBACK"], "ROLLBACK", RollsBack),
    (&["SELECT missing FROM stock"], "42703", Commits),
    (&[DUPLICATE, TAKE], "UPDATE 1", Commits),
    (&["BEGIN", DUPLICATE, "ROLLBACK"], "ROLLBACK", Commits),
    (&["BEGIN", TAKE, "SAVEPOINT a", BAD_WRITE, "ROLLBACK TO a", "COMMIT"], "COMMIT", Commits),
];

const CONFLICT: &str = "DO $$ BEGIN RAISE serialization_failure; END $$";
const LONG_ERROR: &str = "SELECT repeat('x', 100000)::int";
const TAKE_IN_QUERY: &str = "WITH taken AS (UPDATE stock SET count = 7 WHERE product = 3) SELECT 1";
const FAILS_AT_COMMIT: &str = "INSERT INTO stock VALUES (21, 0)";
const DISCONNECT: &str = "SELECT pg_terminate_backend(pg_backend_pid())";

const DEFERRED: &str = "
CREATE SEQUENCE ids START 100;
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE check_violation; END';
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON stock INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.product = 21) EXECUTE FUNCTION refuse()";

#[rustfmt::skip]
const ON_POSTGRES: &[Case] = &[
    (&["BEGIN", TAKE, DUPLICATE, "COMMIT"], "40000", RollsBack),
    (&["BEGIN", TAKE, BAD_READ, "SELECT 1", "COMMIT"], "40000", RollsBack),
    (&["BEGIN", TAKE, LONG_ERROR, "COMMIT"], "40000", RollsBack),
    (&["BEGIN", TAKE, "SAVEPOINT a", BAD_WRITE, "COMMIT"], "40000", RollsBack),
    (&["BEGIN", TAKE, "PREPARE TRANSACTION 'a'", "COMMIT"], "40000", RollsBack),
    (&["BEGIN", TAKE_IN_QUERY, DUPLICATE, "COMMIT"], "40000", RollsBack),
    (&["BEGIN", TAKE_IN_QUERY, DUPLICATE, "ROLLBACK"], "ROLLBACK", RollsBack),
    (&["BEGIN", "SELECT FROM stock FOR UPDATE", DUPLICATE, "COMMIT"], "ROLLBACK", Commits),
    (&["DELETE FROM stock WHERE product = 4; INSERT INTO stock VALUES (2, 0)"], "", RollsBack),
    (&["BEGIN", TAKE, DISCONNECT], "", RollsBack),
    (&["BEGIN", TAKE, CONFLICT, "COMMIT"], "40001", RollsBack),
    (&["BEGIN", TAKE, CONFLICT, "ROLLBACK", "SELECT FROM pg_class LIMIT 1"], "", RollsBack),
    (&["BEGIN", TAKE, CONFLICT, "ROLLBACK", "BEGIN", "SELECT FROM stock", "ROLLBACK"], "ROLLBACK", Commits),
    (&["BEGIN", TAKE, CONFLICT, "ROLLBACK", "BEGIN", TAKE, CONFLICT, "ROLLBACK", TAKE], "UPDATE 1", Commits),
    (&["BEGIN", TAKE, CONFLICT, "ROLLBACK", TAKE], "UPDATE 1", Commits),
    (&["BEGIN", BAD_READ, "COMMIT"], "ROLLBACK", Commits),
    (&["BEGIN", FAILS_AT_COMMIT, "COMMIT"], "23514", RollsBack),
    (&["BEGIN", FAILS_AT_COMMIT, "COMMIT", "INSERT INTO stock VALUES (nextval('ids'), 0)"], "", RollsBack),
    (&[FAILS_AT_COMMIT], "23514", RollsBack),
];

async fn play(f: &Fixture, proxy: &Proxy, case: &Case, is_extended: bool) -> Result<()> {
    let (statements, expected, verdict) = case;
    let xid = f.begin().await?;
    let (mut client, mut answer) = (proxy.client_in(xid).await?, String::new());
    for sql in *statements {
        answer = if is_extended && !sql.contains("; INSERT") {
            client.parse("", sql).execute("").sync().answer().await?
        } else {
            client.run(sql).await?
        };
    }
    ensure!(answer.contains(expected), "{answer}");
    verdict.check(f, xid).await
}

/// The application reconnects, and writes again. A held session ends with its connection.
async fn repeat_after_disconnect(f: &Fixture, proxy: &Proxy, is_held: bool) -> Result<()> {
    let xid = f.begin().await?;
    let mut client = proxy.client_in(xid).await?;
    client.ok(&["BEGIN", TAKE]).await?;
    client.run(DISCONNECT).await?;
    let mut client = proxy.client_in(xid).await?;
    client.run(TAKE).await?;
    for advice in ["savepoint", "timed out", "accede tx why"] {
        ensure!(is_held || client.error.contains(advice), "{}", client.error);
    }
    RollsBack.check(f, xid).await
}

#[tokio::test]
async fn lost_writes_prevent_the_global_commit_in_every_mode() -> Result<()> {
    for mode in ["at", "held", "xa"] {
        let f = Fixture::new().await?;
        f.client().await?.ok(&[DEFERRED]).await?;
        let proxy = f.proxy(&["--mode", mode]).await?;
        for is_extended in [false, true] {
            for case in EVERYWHERE.iter().chain(ON_POSTGRES) {
                let played = play(&f, &proxy, case, is_extended).await;
                played.with_context(|| format!("{mode}, {is_extended}: {:?}", case.0))?;
            }
        }
        let repeated = repeat_after_disconnect(&f, &proxy, mode == "held");
        repeated.await.context(mode)?;
    }
    Ok(())
}
