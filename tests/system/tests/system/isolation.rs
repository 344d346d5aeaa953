//! Tests isolation for every kind of read, with concurrent clients and a real daemon and database.
//! It covers each cell of the table in docs/guides/at.md.

use std::{fmt::Write as _, sync::Arc};

use accede_proto::v1::{
    GetTransactionRequest, ListRowLocksRequest, ListTransactionsRequest,
    operator_client::OperatorClient,
};
use accede_rm_agent::{AtTransaction, is_retryable};
use accede_tests::eventually;
use accede_tm_client::{GlobalTransaction, Options};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::stock::{Fixture, SOON};
use accede_test_servers::assert_generated;

/// The way in which a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadMode {
    /// A plain local transaction outside of any global one.
    Outside,
    /// A branch that reads by SELECT.
    Branch,
    /// A branch that reads by SELECT … FOR UPDATE.
    BranchForUpdate,
    /// A local transaction in a `global_lock` scope that reads by SELECT … FOR UPDATE.
    GlobalLock,
}

use ReadMode::{Branch, BranchForUpdate, GlobalLock, Outside};

/// Each read mode, with its label in the isolation table of docs/guides/at.md and that table's text
/// for the round trips that the mode adds.
const READ_MODES: [(ReadMode, &str, &str); 4] = [
    (
        Outside,
        "local transaction outside of any global one, non-locking SELECT",
        "nothing",
    ),
    (
        Branch,
        "branch, non-locking SELECT",
        "one to register, if it writes",
    ),
    (
        BranchForUpdate,
        "branch, SELECT … FOR UPDATE",
        "one for each such SELECT, one to register, if it writes",
    ),
    (
        GlobalLock,
        "`global_lock` scope, SELECT … FOR UPDATE",
        "one for each such SELECT, one before a commit that writes",
    ),
];

const ANOMALIES: [&str; 9] = [
    "dirty write",
    "dirty read",
    "non-repeatable read",
    "the same, between two branches of one transaction",
    "lost update",
    "write skew",
    "phantom",
    "row missed by its key",
    "row missed by another condition",
];

/// Whether each of the anomalies can happen, according to docs/guides/at.md.
fn claimed(mode: ReadMode) -> [bool; 9] {
    match mode {
        Outside => [true; 9],
        Branch => [false, false, true, true, true, true, true, false, false],
        BranchForUpdate | GlobalLock => {
            [false, false, false, true, false, false, true, false, false]
        }
    }
}

/// A client's local transaction, and its global one if it has one.
struct Client {
    tx: AtTransaction,
    global: Option<GlobalTransaction>,
    mode: ReadMode,
}

impl Client {
    async fn begin(s: &Fixture, mode: ReadMode) -> anyhow::Result<Self> {
        let global = match mode {
            Outside | GlobalLock => None,
            Branch | BranchForUpdate => Some(s.transactions.begin(Options::new("client")).await?),
        };
        let tx = match (&global, mode) {
            (Some(global), _) => s.pool.begin_in(global.xid()).await?,
            (None, GlobalLock) => s.pool.begin_checked().await?,
            (None, _) => s.pool.begin_plain().await?,
        };
        Ok(Self { tx, global, mode })
    }

    async fn read(&mut self, condition: &str) -> Result<Vec<i64>, sqlx::Error> {
        let lock = match self.mode {
            Outside | Branch => "",
            BranchForUpdate | GlobalLock => " FOR UPDATE",
        };
        let sql = format!("SELECT count FROM stock WHERE {condition} ORDER BY product{lock}");
        let rows = sqlx::query(sqlx::AssertSqlSafe(sql))
            .fetch_all(&mut self.tx)
            .await?;
        Ok(rows.iter().map(|row| sqlx::Row::get(row, 0)).collect())
    }

    async fn write(&mut self, product: i64, count: i64) -> Result<(), sqlx::Error> {
        sqlx::query("UPDATE stock SET count = $2 WHERE product = $1")
            .bind(product)
            .bind(count)
            .execute(&mut self.tx)
            .await
            .map(drop)
    }

    /// Commits the local transaction, and then the global one.
    async fn commit(self) -> anyhow::Result<()> {
        self.tx.commit().await?;
        if let Some(global) = self.global {
            global.commit().await?;
        }
        Ok(())
    }

    /// Commits the local transaction and begins another in the same global transaction.
    async fn next(&mut self, s: &Fixture) -> anyhow::Result<()> {
        let next = match (&self.global, self.mode) {
            (Some(global), _) => s.pool.begin_in(global.xid()).await?,
            (None, GlobalLock) => s.pool.begin_checked().await?,
            (None, _) => s.pool.begin_plain().await?,
        };
        std::mem::replace(&mut self.tx, next).commit().await?;
        Ok(())
    }

    async fn give_up(self) -> anyhow::Result<()> {
        self.tx.rollback().await?;
        if let Some(global) = self.global {
            global.rollback("given up").await?;
        }
        Ok(())
    }
}

/// Waits until the previous case has released its row locks, then resets both products to 100.
async fn reset(s: &Fixture) -> anyhow::Result<()> {
    let operator = OperatorClient::connect(s.url.clone()).await?;
    eventually("no row is locked", SOON, async || {
        let mut operator = operator.clone();
        let listed = operator.list_row_locks(ListRowLocksRequest::default());
        let listed = listed.await.ok()?.into_inner().row_locks;
        listed.is_empty().then_some(())
    })
    .await?;
    let setup = "DELETE FROM stock; INSERT INTO stock VALUES (1, 100), (2, 100)";
    sqlx::raw_sql(setup).execute(s.pool.plain()).await?;
    Ok(())
}

/// Whether a search waits for one of the open transactions.
async fn has_search(mut operator: OperatorClient<Channel>) -> Option<bool> {
    let open = operator.list_transactions(ListTransactionsRequest::default());
    for summary in open.await.ok()?.into_inner().transactions {
        let detail = operator.get_transaction(GetTransactionRequest { xid: summary.xid });
        let waits = detail.await.ok()?.into_inner().database_waits;
        let mut waiters = waits
            .into_iter()
            .flat_map(|it| it.waits)
            .flat_map(|it| it.waiter);
        if waiters.any(|waiter| waiter.state == accede_proto::waits::SEARCHING) {
            return Some(true);
        }
    }
    Some(false)
}

/// Waits until the task has finished, or is blocked at the coordinator or in the database.
async fn ended_or_waits<T>(s: &Fixture, task: &JoinHandle<T>) -> anyhow::Result<()> {
    let operator = OperatorClient::connect(s.url.clone()).await?;
    eventually("a client ends or waits", SOON, async || {
        let mut operator = operator.clone();
        let listed = operator.list_row_locks(ListRowLocksRequest::default());
        let listed = listed.await.ok()?.into_inner().row_locks;
        let waits = listed.iter().any(|row| !row.waiting.is_empty());
        let blocked: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_locks WHERE NOT granted")
            .fetch_one(s.pool.plain())
            .await
            .ok()?;
        (task.is_finished() || waits || blocked > 0 || has_search(operator).await?).then_some(())
    })
    .await
}

/// Runs a client's work, and repeats it after retryable errors.
async fn until_done<T>(
    s: Arc<Fixture>,
    mode: ReadMode,
    mut work: impl AsyncFnMut(&mut Client) -> Result<T, sqlx::Error>,
) -> anyhow::Result<T> {
    loop {
        let mut client = Client::begin(&s, mode).await?;
        match work(&mut client).await {
            Ok(value) => match client.commit().await {
                Ok(()) => return Ok(value),
                Err(error) if error.downcast_ref().is_some_and(is_retryable) => {}
                // The global commit has waited for a writer, which has then rolled back.
                Err(error) if error.to_string().contains("retryable") => {}
                Err(error) => return Err(error),
            },
            Err(error) if is_retryable(&error) => client.give_up().await?,
            Err(error) => return Err(error.into()),
        }
    }
}

/// A branch changes a row, and another client changes it again before the rollback. Returns whether
/// that prevented the undo.
async fn dirty_write(s: &Arc<Fixture>, mode: ReadMode) -> anyhow::Result<bool> {
    let mut first = Client::begin(s, Branch).await?;
    first.write(1, 50).await?;
    first.next(s).await?;
    let second = tokio::spawn(until_done(Arc::clone(s), mode, async |c| {
        c.write(1, 7).await
    }));
    ended_or_waits(s, &second).await?;
    let xid = first.tx.xid().expect("a branch");
    first.give_up().await?;
    second.await??;
    let mut operator = OperatorClient::connect(s.url.clone()).await?;
    let get = GetTransactionRequest { xid: xid.as_u64() };
    let status = eventually("the rollback ends or is stuck", SOON, async || {
        let detail = operator
            .clone()
            .get_transaction(get)
            .await
            .ok()?
            .into_inner();
        let status = detail.summary?.status();
        use accede_proto::v1::Status::{RolledBack, Stuck};
        matches!(status, RolledBack | Stuck).then_some(status)
    })
    .await?;
    if status == accede_proto::v1::Status::Stuck {
        let accept = accede_proto::v1::RepairRequest {
            xid: xid.as_u64(),
            verb: accede_proto::v1::RepairVerb::Accept.into(),
            by: "test".to_owned(),
            reason: "played".to_owned(),
            ..Default::default()
        };
        operator.repair(accept).await?;
        return Ok(true);
    }
    assert_eq!(s.counts().await[0], 7, "the second one's write is lost");
    Ok(false)
}

/// Returns whether a client can read a change that is later undone.
async fn dirty_read(s: &Arc<Fixture>, mode: ReadMode) -> anyhow::Result<bool> {
    let mut writer = Client::begin(s, Branch).await?;
    writer.write(1, 50).await?;
    writer.next(s).await?;
    let reader = tokio::spawn(until_done(Arc::clone(s), mode, async |c| {
        c.read("product = 1").await
    }));
    ended_or_waits(s, &reader).await?;
    writer.give_up().await?;
    Ok(reader.await?? == [50])
}

/// Returns whether two reads of a row can differ.
async fn non_repeatable_read(
    s: &Arc<Fixture>,
    mode: ReadMode,
    between: bool,
) -> anyhow::Result<bool> {
    let mut reader = Client::begin(s, mode).await?;
    let first = reader.read("product = 1").await?;
    if between {
        reader.next(s).await?;
    }
    let writer = tokio::spawn(until_done(Arc::clone(s), Branch, async |c| {
        c.write(1, 50).await
    }));
    ended_or_waits(s, &writer).await?;
    let second = reader.read("product = 1").await?;
    reader.commit().await?;
    writer.await??;
    Ok(first != second)
}

/// Two clients read a count and each write it back minus 10. Returns whether an update was lost.
async fn lost_update(s: &Arc<Fixture>, mode: ReadMode) -> anyhow::Result<bool> {
    let mut first = Client::begin(s, mode).await?;
    let seen = first.read("product = 1").await?[0];
    let (saw, seen_too) = tokio::sync::oneshot::channel();
    let (go, gone) = tokio::sync::oneshot::channel::<()>();
    let mut signals = Some((saw, gone));
    let second = tokio::spawn(until_done(Arc::clone(s), mode, async move |c| {
        let seen = c.read("product = 1").await?[0];
        if let Some((saw, gone)) = signals.take() {
            let _ = saw.send(());
            let _ = gone.await;
        }
        c.write(1, seen - 10).await
    }));
    saw_or_waits(s, seen_too, &second).await?;
    first.write(1, seen - 10).await?;
    first.commit().await?;
    let _ = go.send(());
    second.await??;
    Ok(s.counts().await[0] != 80)
}

/// Each of two clients takes 100 from its own product if the total is 200. Returns whether both
/// did.
async fn write_skew(s: &Arc<Fixture>, mode: ReadMode) -> anyhow::Result<bool> {
    let mut first = Client::begin(s, mode).await?;
    let seen: i64 = first.read("true").await?.iter().sum();
    let (saw, seen_too) = tokio::sync::oneshot::channel();
    let (go, gone) = tokio::sync::oneshot::channel::<()>();
    let mut signals = Some((saw, gone));
    let second = tokio::spawn(until_done(Arc::clone(s), mode, async move |c| {
        let seen: i64 = c.read("true").await?.iter().sum();
        if let Some((saw, gone)) = signals.take() {
            let _ = saw.send(());
            let _ = gone.await;
        }
        if seen >= 200 {
            c.write(2, 0).await?;
        }
        Ok(())
    }));
    saw_or_waits(s, seen_too, &second).await?;
    if seen >= 200 {
        first.write(1, 0).await?;
    }
    first.commit().await?;
    let _ = go.send(());
    second.await??;
    Ok(s.counts().await.iter().sum::<i64>() < 100)
}

/// Waits until the client has done its read, or is blocked.
async fn saw_or_waits<T: Send + 'static>(
    s: &Fixture,
    saw: tokio::sync::oneshot::Receiver<()>,
    client: &JoinHandle<T>,
) -> anyhow::Result<()> {
    tokio::select! {
        _ = saw => Ok(()),
        waits = ended_or_waits(s, client) => waits,
    }
}

/// Returns whether new rows can appear between two reads.
async fn phantom(s: &Arc<Fixture>, mode: ReadMode) -> anyhow::Result<bool> {
    let mut reader = Client::begin(s, mode).await?;
    let first = reader.read("count > 10").await?;
    let insert = "INSERT INTO stock VALUES (3, 100)";
    let writer = until_done(Arc::clone(s), Branch, async |c| {
        sqlx::query(insert).execute(&mut c.tx).await
    });
    writer.await?;
    let second = reader.read("count > 10").await?;
    reader.commit().await?;
    Ok(first != second)
}

/// Returns whether a client can miss a row whose deletion by another transaction is later undone.
async fn missed(s: &Arc<Fixture>, mode: ReadMode, condition: &'static str) -> anyhow::Result<bool> {
    let mut first = Client::begin(s, Branch).await?;
    let delete = sqlx::query("DELETE FROM stock WHERE product = 1");
    delete.execute(&mut first.tx).await?;
    first.next(s).await?;
    let second = tokio::spawn(until_done(Arc::clone(s), mode, async move |c| {
        let sql = format!("UPDATE stock SET count = 7 WHERE {condition}");
        let update = sqlx::query(sqlx::AssertSqlSafe(sql));
        Ok(update.execute(&mut c.tx).await?.rows_affected())
    }));
    ended_or_waits(s, &second).await?;
    first.give_up().await?;
    Ok(second.await?? == 0)
}

async fn play(s: &Arc<Fixture>, mode: ReadMode, anomaly: usize) -> anyhow::Result<bool> {
    reset(s).await?;
    match anomaly {
        0 => dirty_write(s, mode).await,
        1 => dirty_read(s, mode).await,
        2 => non_repeatable_read(s, mode, false).await,
        3 => non_repeatable_read(s, mode, true).await,
        4 => lost_update(s, mode).await,
        5 => write_skew(s, mode).await,
        7 => missed(s, mode, "product = 1").await,
        8 => missed(s, mode, "count = 100 AND product < 2").await,
        _ => phantom(s, mode).await,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_read_mode_allows_exactly_the_documented_anomalies() -> anyhow::Result<()> {
    let s = Arc::new(Fixture::new(|pool| pool).await?);
    let mut table = format!(
        "| how to ask | further round trips | {} |\n",
        ANOMALIES.join(" | ")
    );
    let _ = writeln!(table, "|---|---|{}", "---|".repeat(ANOMALIES.len()));
    for (mode, name, cost) in READ_MODES {
        let _ = write!(table, "| {name} | {cost} |");
        for (anomaly, claim) in claimed(mode).into_iter().enumerate() {
            let happened = play(&s, mode, anomaly).await?;
            assert_eq!(happened, claim, "{mode:?}: {}", ANOMALIES[anomaly]);
            let _ = write!(table, " {} |", if happened { "possible" } else { "never" });
        }
        table.push('\n');
    }
    assert_generated(
        "docs/guides/at.md",
        "isolation",
        &table,
        "-p accede-tests --test system isolation",
    );
    Arc::into_inner(s)
        .expect("all clients are done")
        .end()
        .await;
    Ok(())
}
