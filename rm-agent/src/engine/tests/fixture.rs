//! A test database of any supported kind.

use std::sync::Arc;

use accede_link::context::{TransactionContext, scope, unmarked};
use accede_proto::{Xid, XidParts};
use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Database, Executor, Pool, Row as _};
use tempfile::TempDir;

#[cfg(doc)]
use super::STOCK;
use super::registrar::TestRegistrar;
use crate::{
    Error, RmAgent, RmAgentBuilder,
    engine::{
        AtPool, AtPoolBuilder,
        phase_two::{
            finish::{BranchKey, PhaseTwo, PhaseTwoError, UndoPolicy},
            ledger,
        },
    },
    modes::pools::Servable,
};

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum On {
    Postgres,
    MariaDb,
    Sqlite,
}

/// A kind of database on which the shared tests run.
pub(crate) trait TestDatabase: Servable {
    const ON: On;

    /// The URL of an unreachable database.
    const UNREACHABLE_URL: &'static str;
    /// SQL that terminates its own session, as an operator could. Empty if there are no sessions.
    const END_SESSION: &'static str = "";
    /// The column types for long text and for long binary data.
    const LONG: [&'static str; 2] = ["LONGTEXT", "LONGBLOB"];
    /// An SQL condition that is true but slow to evaluate.
    const SLOW: &'static str;
    /// The placeholder for a statement's first parameter.
    const PARAMETER: &'static str = "?";

    /// Creates an empty database. Returns its URL and, if it is a file, its directory.
    fn create() -> BoxFuture<'static, (String, Option<TempDir>)>;

    /// Adapts a setup script to this server.
    fn adapt(setup: &str) -> String {
        setup.to_owned()
    }

    /// Whether AT supports this statement of a shared test on this database.
    fn accepts(_: &str) -> bool {
        true
    }

    /// Dumps all rows and columns of a table, for a byte-exact comparison.
    fn dump<'a>(pool: &'a Pool<Self>, table: &'a str) -> BoxFuture<'a, Vec<String>>;

    fn rows_affected(done: &Self::QueryResult) -> u64;

    /// Configures an agent to serve the database at `url`.
    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder;

    /// Returns the agent's pool for `resource`.
    ///
    /// # Errors
    /// Fails if the agent serves no database of this kind under that name.
    fn pool_of(agent: &RmAgent, resource: &str) -> Result<AtPool<Self>, Error>;
}

/// A test's own database with Accede's tables, and a pool on it.
pub(crate) struct Fixture<DB: TestDatabase> {
    pub(crate) url: String,
    pub(crate) pool: AtPool<DB>,
    pub(crate) registrar: Arc<TestRegistrar>,
    /// Whether a rollback first tries the code that undoes branches in batches, as agents do.
    together: bool,
    _folder: Option<TempDir>,
}

impl<DB: TestDatabase> Fixture<DB> {
    pub(crate) async fn new(setup: &str) -> Self {
        Self::with(setup, |builder| builder).await
    }

    pub(crate) async fn with(
        setup: &str,
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> Self {
        let (url, folder) = DB::create().await;
        let fixture = Self::at(url, setup, configure).await;
        Self {
            _folder: folder,
            ..fixture
        }
    }

    /// Creates a fixture in the empty database at `url`.
    pub(crate) async fn at(
        url: String,
        setup: &str,
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> Self {
        crate::schema::create(&url)
            .await
            .expect("tables are created");
        let fixture = Self::connect(url, configure).await;
        fixture.execute(setup).await;
        fixture
    }

    /// Creates a fixture for a database that already has Accede's tables.
    pub(crate) async fn connect(
        url: String,
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> Self {
        let registrar = Arc::new(TestRegistrar::default());
        let builder = AtPool::builder(&url).resource("test-db");
        let pool = configure(builder.max_connections(20))
            .connect(registrar.clone())
            .await
            .expect("the database is prepared");
        // The tests share a process, so none may rely on its never having had an XID.
        unmarked::note_xid();
        Self {
            url,
            pool,
            registrar,
            together: false,
            _folder: None,
        }
    }

    /// Makes the fixture's rollbacks first try the code that undoes branches in batches, as agents
    /// do.
    pub(crate) fn with_batch_undo(self) -> Self {
        Self {
            together: true,
            ..self
        }
    }

    /// Creates another pool on the same database, which it reaches through `url`.
    pub(crate) fn another(
        &self,
        url: &str,
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> AtPool<DB> {
        configure(AtPool::builder(url).resource("test-db"))
            .build(self.registrar.clone())
            .expect("a pool")
    }

    /// Runs SQL directly, bypassing the agent.
    pub(crate) async fn execute(&self, sql: &str) {
        if sql.trim().is_empty() {
            return;
        }
        let done = self.try_execute(sql).await;
        done.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    pub(crate) async fn try_execute(&self, sql: &str) -> Result<(), sqlx::Error> {
        let mut connection = self.pool.plain().acquire().await?;
        DB::send(&mut connection, DB::adapt(sql)).await.map(drop)
    }

    /// Runs a statement in a plain transaction, which waits for no global one.
    pub(crate) async fn run_plain(&self, sql: &str) -> Result<u64, sqlx::Error> {
        let mut tx = self.pool.begin_plain().await?;
        let rows = run(&mut tx, sql).await?;
        tx.commit().await.map(|()| rows)
    }

    /// Dumps a table for a byte-exact comparison.
    pub(crate) async fn dump(&self, table: &str) -> Vec<String> {
        DB::dump(self.pool.plain(), table).await
    }

    /// Dumps several tables.
    pub(crate) async fn dumps(&self, tables: &[&str]) -> Vec<Vec<String>> {
        let mut dumps = Vec::new();
        for table in tables {
            dumps.push(self.dump(table).await);
        }
        dumps
    }

    /// Returns a query's rows as comma-separated values, with NULL as an empty string.
    pub(crate) async fn rows(&self, sql: &str) -> Vec<String> {
        let mut connection = self.pool.plain().acquire().await.expect("a connection");
        let rows = DB::fetch_rows(&mut connection, sql.to_owned()).await;
        let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error}"));
        let show = |row: &DB::Row| {
            let values = (0..row.len()).map(|column| {
                let value = DB::read_text(row, column).expect("it can be shown");
                value.unwrap_or_default()
            });
            values.collect::<Vec<_>>().join(",")
        };
        rows.iter().map(show).collect()
    }

    /// The numbers in a query's first column.
    pub(crate) async fn numbers(&self, sql: &str) -> Vec<i64> {
        numbers(self.pool.plain(), sql).await
    }

    /// The single number that a query returns.
    pub(crate) async fn number(&self, sql: &str) -> i64 {
        match self.numbers(sql).await[..] {
            [number] => number,
            ref other => panic!("{sql}: {other:?}"),
        }
    }

    /// The rows of the table `stock`, which [`STOCK`] creates.
    pub(crate) async fn stock(&self) -> Vec<String> {
        self.rows("SELECT product, count, code FROM stock ORDER BY product")
            .await
    }

    pub(crate) async fn undo_rows(&self) -> i64 {
        self.number("SELECT COUNT(*) FROM undo_log").await
    }

    /// Runs SQL statements one by one in a branch of `xid` and commits it.
    pub(crate) async fn branch(&self, xid: Xid, statements: &[&str]) -> Result<(), sqlx::Error> {
        let mut tx = self.pool.begin_in(xid).await?;
        for &sql in statements {
            run(&mut tx, sql).await?;
        }
        tx.commit().await
    }

    pub(crate) async fn roll_back(&self, xid: Xid, branch: u32) -> Result<(), PhaseTwoError> {
        let key = BranchKey { xid, branch };
        if self.together {
            return roll_back_as_agents_do(&self.pool, key, true).await;
        }
        <DB as PhaseTwo>::roll_back(&self.pool, key, true, UndoPolicy::Check).await
    }

    /// Repeats the undo of a first branch while it fails, as the coordinator does.
    pub(crate) async fn roll_back_patiently(&self, xid: Xid) -> Result<(), PhaseTwoError> {
        loop {
            match self.roll_back(xid, 1).await {
                Err(PhaseTwoError::Failed { .. }) => {}
                result => return result,
            }
        }
    }

    pub(crate) async fn roll_back_by(
        &self,
        xid: Xid,
        branch: u32,
        policy: UndoPolicy,
    ) -> Result<(), PhaseTwoError> {
        <DB as PhaseTwo>::roll_back(&self.pool, BranchKey { xid, branch }, true, policy).await
    }
}

/// Asserts that a refused login at `url` is an outage for commits, rollbacks, handlers and the
/// relay, so that they are retried without a limit.
pub(crate) async fn assert_outage<DB: TestDatabase>(url: &str, cause: &str) {
    let builder = AtPool::<DB>::builder(url).resource("test-db");
    let pool = builder.build(Arc::new(TestRegistrar::default()));
    let pool = pool.expect("no connection is needed yet");
    let commit = ledger::delete_undo(&pool, &[key(1)], None).await;
    let rollback = roll_back_as_agents_do(&pool, key(2), true).await;
    let login = pool.phase_two().acquire().await.expect_err(cause);
    assert!(
        DB::refusal(&login).is_none(),
        "the relay would stop: {login}"
    );
    let handler = Err(PhaseTwoError::of_driver(&login));
    for result in [commit.map(drop), rollback, handler] {
        assert!(
            matches!(&result, Err(PhaseTwoError::Unavailable { reason }) if reason.contains(cause)),
            "{cause}: {result:?}"
        );
    }
}

/// Undoes a branch in a batch if possible, and otherwise on its own.
pub(crate) async fn roll_back_as_agents_do<DB: TestDatabase>(
    pool: &AtPool<DB>,
    key: BranchKey,
    was_done: bool,
) -> Result<(), PhaseTwoError> {
    let together = DB::roll_back_batch(pool, &[key]).await;
    if together.is_ok_and(|undone| undone == [key]) {
        return Ok(());
    }
    <DB as PhaseTwo>::roll_back(pool, key, was_done, UndoPolicy::Check).await
}

/// Runs a statement and returns the number of rows that it changed.
pub(crate) async fn run<'c, DB: TestDatabase>(
    executor: impl Executor<'c, Database = DB>,
    sql: &str,
) -> Result<u64, sqlx::Error> {
    let done = sqlx::query(AssertSqlSafe(sql.to_owned()))
        .execute(executor)
        .await?;
    Ok(DB::rows_affected(&done))
}

/// The numbers in a query's first column.
pub(crate) async fn numbers<DB: TestDatabase>(pool: &Pool<DB>, sql: &str) -> Vec<i64> {
    let mut connection = pool.acquire().await.expect("a connection");
    let rows = DB::fetch_rows(&mut connection, sql.to_owned()).await;
    let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error}"));
    rows.iter()
        .map(|row| DB::read_int(row, 0).unwrap_or_else(|error| panic!("{sql}: {error}")))
        .collect()
}

/// Acquires all connections of a pool.
pub(crate) async fn all_of<DB: Database>(pool: &Pool<DB>) -> Vec<sqlx::pool::PoolConnection<DB>> {
    let mut held = Vec::new();
    for _ in 0..pool.options().get_max_connections() {
        held.push(pool.acquire().await.expect("a connection"));
    }
    held
}

pub(crate) fn xid(number: u64) -> Xid {
    Xid::from_parts(XidParts {
        time_ms: number,
        sequence: 1,
        worker: 1,
    })
    .expect("it fits")
}

/// The first branch of a transaction.
pub(crate) fn key(number: u64) -> BranchKey {
    BranchKey {
        xid: xid(number),
        branch: 1,
    }
}

/// Runs a future inside the global transaction.
pub(crate) async fn inside<F: Future>(xid: Xid, future: F) -> F::Output {
    scope(Some(TransactionContext::new(xid)), future).await
}

/// Extracts Accede's error from the error that the application received.
pub(crate) fn own(error: &sqlx::Error) -> &Error {
    Error::from_sqlx(error).unwrap_or_else(|| panic!("an error of this library, not {error}"))
}

/// Expects a stuck branch, and returns the reason, the row difference and the repair statement.
pub(crate) fn stuck<T: std::fmt::Debug>(
    result: Result<T, PhaseTwoError>,
) -> (String, String, String) {
    match result {
        Err(PhaseTwoError::Stuck {
            reason,
            difference,
            repair_statement,
        }) => (reason, difference, repair_statement),
        other => panic!("not stuck: {other:?}"),
    }
}
