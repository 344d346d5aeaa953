//! Tests that operators see which session of the database holds up a rollback.

use accede_proto::v1::{Search, insight_client::InsightClient};
use accede_tests::{daemon::binary, eventually};
use accede_tm_client::Options;
use tokio::process::Command;

use crate::stock::{Fixture, SOON, take};

#[tokio::test(flavor = "multi_thread")]
async fn tx_why_and_the_console_name_the_session_that_blocks_an_undo() -> anyhow::Result<()> {
    let s = Fixture::new(|pool| pool).await?;
    let x = s.transactions.begin(Options::new("x")).await?;
    let xid = x.xid().to_string();
    let mut branch = s.pool.begin_in(x.xid()).await?;
    take(&mut branch, 1).await?;
    branch.commit().await?;

    let mut holder = s.pool.plain().begin().await?;
    let lock = "SELECT pg_backend_pid() FROM stock WHERE product = 1 FOR UPDATE";
    let pid: i32 = sqlx::query_scalar(lock).fetch_one(&mut *holder).await?;
    x.rollback("declined").await?;

    let expected = format!("undo is waiting for a row of stock, behind session {pid} (");
    let why = || async {
        let mut command = Command::new(binary());
        command.args(["--coordinator", &s.url, "tx", "why", &xid]);
        let said = command.output().await.ok()?.stdout;
        String::from_utf8_lossy(&said)
            .contains(&expected)
            .then_some(())
    };
    eventually("`tx why` names the blocker", SOON, why).await?;
    let insight = InsightClient::connect(s.url.clone()).await?;
    let listed = || async {
        let mut insight = insight.clone();
        let all = insight.list_matches(Search::default()).await.ok()?;
        let mut all = all.into_inner().transactions.into_iter();
        all.find(|one| one.problem.contains(&expected))
    };
    eventually("the console's list names the blocker", SOON, listed).await?;

    holder.rollback().await?;
    let restored = || async { (s.counts().await == [100, 100]).then_some(()) };
    eventually("the undo ends", SOON, restored).await?;
    s.end().await;
    Ok(())
}
