//! Tests TCC while the service is killed at each step, and while the daemon is killed with many
//! transactions in phase two. The daemon, the database and the service process are real.

mod service;

use std::{path::PathBuf, sync::Arc, time::Duration};

use accede_rm_agent::schema;
use accede_test_servers::postgres as server;
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually, order,
    service::Service,
};
use accede_tm_client::{
    CommitError, GlobalTransaction, Options, RollBackError, TransactionClient, Xid,
};
use sqlx::PgPool;
use tempfile::TempDir;
use tokio::task::JoinSet;

use service::{Life, Point};

/// A timeout far longer than a restart of the daemon or the service.
const SOON: Duration = Duration::from_secs(60);
/// The number of orders: enough that many are still open when the daemon is killed. They finish
/// three at a time.
const MANY: i64 = 48;
/// The number of orders that have finished when the daemon is killed.
const A_FEW: i64 = 6;

/// Each order has its own account, from which it takes one unit.
const TABLES: &str = "
    CREATE TABLE accounts (id bigint PRIMARY KEY, free bigint NOT NULL, frozen bigint NOT NULL,
        spent bigint NOT NULL);
    INSERT INTO accounts SELECT n, 5, 0, 0 FROM generate_series(1, 48) n";

/// An account's free, frozen and spent amounts, and the status of its order's fence.
type Books = (i64, i64, i64, Option<i16>);
const BOOKS: &str = "
    SELECT free, frozen, spent, (SELECT status FROM accede_fence WHERE xid = $2)
    FROM accounts WHERE id = $1";

/// The expected state after a confirm.
const SPENT: Books = (4, 0, 1, Some(1));
const CANCELLED: Books = (5, 0, 0, Some(2));
/// The expected state if the cancel came before the try. The fence blocks a late try.
const BARRED: Books = (5, 0, 0, Some(3));

const FENCES: &str = "SELECT count(*) FROM accede_fence";
const FINISHED: &str = "SELECT count(*) FROM accede_fence WHERE status IN (1, 2)";
/// Counts the confirms and cancels that are blocked on the test's advisory locks.
const WAITING: &str =
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted AND database =
        (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Not a test: the entry point of the service process, which reruns this binary with only this
/// test.
#[test]
fn service_process() {
    service::run_if_service();
}

struct World {
    data: PathBuf,
    port: u16,
    daemon: Daemon,
    url: String,
    database: String,
    pool: PgPool,
    transactions: TransactionClient,
    service: Arc<Service>,
    _folder: TempDir,
}

impl World {
    async fn start(life: Life) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let (data, port) = (folder.path().join("data"), free_port());
        let daemon = Daemon::start(&data, port).await?;
        let url = daemon.url();
        let database = server::database().await;
        schema::create(&database).await?;
        let pool = PgPool::connect(&database).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        Ok(Self {
            data,
            port,
            daemon,
            service: Arc::new(Service::start(
                module_path!(),
                &[&url, &database, &life.word()],
            )?),
            transactions: TransactionClient::connect(&url).await?,
            url,
            database,
            pool,
            _folder: folder,
        })
    }

    /// Kills the service if it is still running, and starts a new one, which has no state except
    /// the database.
    fn next_service(&mut self, life: Life) -> anyhow::Result<()> {
        self.service.kill()?;
        let words = [&*self.url, &self.database, &life.word()];
        self.service = Arc::new(Service::start(module_path!(), &words)?);
        Ok(())
    }

    async fn begin(&self) -> anyhow::Result<GlobalTransaction> {
        let options = Options::new("order").timeout(SOON / 2);
        Ok(self.transactions.begin(options).await?)
    }

    async fn number(&self, sql: &'static str) -> Option<i64> {
        sqlx::query_scalar(sql).fetch_one(&self.pool).await.ok()
    }

    async fn books(&self, number: i64, xid: Xid) -> Option<Books> {
        let select = sqlx::query_as(BOOKS).bind(number);
        let select = select.bind(xid.as_u64().cast_signed());
        select.fetch_one(&self.pool).await.ok()
    }

    /// Waits until an order's account and fence match `books`.
    async fn settled(&self, number: i64, xid: Xid, books: Books) -> anyhow::Result<()> {
        let settled = eventually("the books are in order", SOON, async || {
            (self.books(number, xid).await? == books).then_some(())
        });
        let Err(late) = settled.await else {
            return Ok(());
        };
        let found = self.books(number, xid).await;
        Err(late.context(format!("order {number}: {found:?}, not {books:?}")))
    }

    /// Waits until all fences are swept, checks that nothing is frozen, and shuts down.
    async fn end(mut self) -> anyhow::Result<()> {
        self.next_service(Life::Sweeping)?;
        let swept = eventually("no fence is left", SOON, async || {
            (self.number(FENCES).await? == 0).then_some(())
        });
        swept.await?;
        assert_eq!(
            self.number("SELECT sum(frozen)::bigint FROM accounts")
                .await,
            Some(0)
        );
        self.transactions.shutdown().await;
        self.pool.close().await;
        Ok(())
    }
}

/// Requests a commit or a rollback, and tolerates an unknown outcome or a commit that rolls back.
async fn end(order: GlobalTransaction, commit: bool) -> anyhow::Result<()> {
    if !commit {
        return match order.rollback("changed my mind").await {
            Ok(_) | Err(RollBackError::Unknown { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
    }
    match order.commit().await {
        Ok(_) | Err(CommitError::RolledBack(_) | CommitError::Unknown { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn order_stays_atomic_if_the_service_is_killed_at_any_step() -> anyhow::Result<()> {
    // Each case has the crash point, whether the client commits, and the expected final state.
    let cases = [
        (Point::InTry, true, BARRED),
        (Point::InTry, false, BARRED),
        (Point::AfterTry, true, CANCELLED),
        (Point::AfterTry, false, CANCELLED),
        (Point::BeforeConfirm, true, SPENT),
        (Point::InConfirm, true, SPENT),
        (Point::AfterConfirm, true, SPENT),
        (Point::BeforeCancel, false, CANCELLED),
        (Point::InCancel, false, CANCELLED),
        (Point::AfterCancel, false, CANCELLED),
    ];
    let lives = (1..)
        .zip(cases)
        .map(|(number, (point, ..))| Life::Until(point, number));
    let mut lives = lives.chain([Life::Steady]);
    let first = lives.next().expect("there are cases");
    let mut w = World::start(first).await?;
    let mut orders = Vec::new();
    for ((number, (point, commits, books)), next) in (1..).zip(cases).zip(lives) {
        let order = w.begin().await?;
        let xid = order.xid();
        let worked = w.service.work(xid, number).await;
        match point {
            Point::InTry => assert!(worked.is_err(), "the service died before responding"),
            // Either result is possible: the service may have responded to its client before it
            // crashed, although the coordinator got no report of the try.
            Point::AfterTry => {}
            _ => worked?,
        }
        if matches!(point, Point::InTry | Point::AfterTry) {
            w.service.died(SOON).await?;
        }
        end(order, commits).await?;
        w.service.died(SOON).await?;
        w.next_service(next)?;
        assert_eq!(
            order::ended(&w.transactions, xid, SOON).await?,
            books == SPENT,
            "{point:?}"
        );
        w.settled(number, xid, books).await?;
        orders.push((number, xid, books));
    }
    // Later service processes have not changed the orders that were already finished.
    for (number, xid, books) in orders {
        w.settled(number, xid, books).await?;
    }
    w.end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn confirms_and_cancels_complete_after_the_daemon_is_killed() -> anyhow::Result<()> {
    let mut w = World::start(Life::Steady).await?;
    let mut tries = JoinSet::new();
    for number in 1..=MANY {
        let (order, service) = (w.begin().await?, Arc::clone(&w.service));
        tries.spawn(async move {
            service.work(order.xid(), number).await?;
            anyhow::Ok((number, order))
        });
    }
    let mut tried = Vec::new();
    while let Some(done) = tries.join_next().await {
        tried.push(done??);
    }

    // Block one confirm and one cancel, while the others run one after another.
    let mut holder = w.pool.begin().await?;
    sqlx::query("SELECT pg_advisory_xact_lock(1), pg_advisory_xact_lock(3)")
        .execute(&mut *holder)
        .await?;
    let mut orders = Vec::new();
    let mut ends = JoinSet::new();
    for (number, order) in tried {
        let commits = number % 3 != 0;
        orders.push((number, order.xid(), commits));
        ends.spawn(end(order, commits));
    }
    let amid = eventually("a few are finished, two are blocked", SOON, async || {
        let few = w.number(FINISHED).await? >= A_FEW;
        (few && w.number(WAITING).await? == 2).then_some(())
    });
    amid.await?;
    w.daemon.kill()?;
    holder.rollback().await?;
    w.daemon = Daemon::start(&w.data, w.port).await?;
    while let Some(ended) = ends.join_next().await {
        ended??;
    }

    for (number, xid, commits) in orders {
        // An order that was undecided when the daemon died may have been rolled back.
        let committed = order::ended(&w.transactions, xid, SOON).await?;
        assert!(commits || !committed, "order {number}");
        let books = if committed { SPENT } else { CANCELLED };
        w.settled(number, xid, books).await?;
    }
    w.end().await
}
