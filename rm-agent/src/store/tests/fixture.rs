//! A test database of any supported kind.

use std::sync::Arc;

use accede_link::context::{TransactionContext, scope};
use accede_proto::{Xid, XidParts};
use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Database, Executor, Pool, Row as _};
use tempfile::TempDir;

#[cfg(doc)]
use super::STOCK;
use super::registrar::TestRegistrar;
use crate::{
    Error, RmAgent, RmAgentBuilder,
    agent::Servable,
    store::{
        AtPool, AtPoolBuilder,
        phase_two::finish::{BranchKey, PhaseTwo, PhaseTwoError, UndoPolicy},
    },
};

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum On {
    Postgres,
    MariaDb,
    Sqlite,
}

/// A kind of database that the promises are tested on.
pub(in crate::store) trait TestDatabase: Servable {
    const ON: On;

    /// The URL of a database that is not there.
    const UNREACHABLE_URL: &'static str;
    /// Ends the session that runs it, as an operator would. Empty where there are no sessions.
    const END_SESSION: &'static str = "";
    /// The types of long texts and of bytes.
    const LONG: [&'static str; 2] = ["LONGTEXT", "LONGBLOB"];
    /// A condition that holds, after a while.
    const SLOW: &'static str;
    /// How a statement names its first value.
    const PARAMETER: &'static str = "?";

    /// Makes an empty database: its URL, and the folder that it lies in, if it is a file.
    fn create() -> BoxFuture<'static, (String, Option<TempDir>)>;

    /// A setup as this server takes it.
    fn adapt(setup: &str) -> String {
        setup.to_owned()
    }

    /// Whether AT takes a statement of the promises there at all.
    fn accepts(_: &str) -> bool {
        true
    }

    /// All rows of a table with all that they hold, to the byte.
    fn dump<'a>(pool: &'a Pool<Self>, table: &'a str) -> BoxFuture<'a, Vec<String>>;

    fn rows_affected(done: &Self::QueryResult) -> u64;

    /// Has an agent serve the database at `url`.
    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder;

    /// The pool that an agent has for it.
    ///
    /// # Errors
    /// When it serves no such database of this kind.
    fn pool_of(agent: &RmAgent, resource: &str) -> Result<AtPool<Self>, Error>;
}

/// A database of its own with this library's tables, and a pool on it.
pub(in crate::store) struct Fixture<DB: TestDatabase> {
    pub(in crate::store) url: String,
    pub(in crate::store) pool: AtPool<DB>,
    pub(in crate::store) registrar: Arc<TestRegistrar>,
    /// Branches are undone together with others if that can be, as agents do it.
    together: bool,
    _folder: Option<TempDir>,
}

impl<DB: TestDatabase> Fixture<DB> {
    pub(in crate::store) async fn new(setup: &str) -> Self {
        Self::with(setup, |builder| builder).await
    }

    pub(in crate::store) async fn with(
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

    /// In the empty database at `url`.
    pub(in crate::store) async fn at(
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

    /// In a database that has this library's tables.
    pub(in crate::store) async fn connect(
        url: String,
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> Self {
        let registrar = Arc::new(TestRegistrar::default());
        let builder = AtPool::builder(&url).resource("test-db");
        let pool = configure(builder.max_connections(20))
            .connect(registrar.clone())
            .await
            .expect("the database is prepared");
        Self {
            url,
            pool,
            registrar,
            together: false,
            _folder: None,
        }
    }

    /// Undoes branches as agents do, which first try it together with others.
    pub(in crate::store) fn undone_together(self) -> Self {
        Self {
            together: true,
            ..self
        }
    }

    /// Another pool on the same database, behind `url`.
    pub(in crate::store) fn another(
        &self,
        url: &str,
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> AtPool<DB> {
        configure(AtPool::builder(url).resource("test-db"))
            .build(self.registrar.clone())
            .expect("a pool")
    }

    /// Runs a text beside the library.
    pub(in crate::store) async fn execute(&self, sql: &str) {
        if sql.trim().is_empty() {
            return;
        }
        let done = self.try_execute(sql).await;
        done.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    pub(in crate::store) async fn try_execute(&self, sql: &str) -> Result<(), sqlx::Error> {
        let mut connection = self.pool.plain().acquire().await?;
        DB::send(&mut connection, DB::adapt(sql)).await.map(drop)
    }

    /// The whole table, to the byte.
    pub(in crate::store) async fn dump(&self, table: &str) -> Vec<String> {
        DB::dump(self.pool.plain(), table).await
    }

    /// The same of several tables.
    pub(in crate::store) async fn dumps(&self, tables: &[&str]) -> Vec<Vec<String>> {
        let mut dumps = Vec::new();
        for table in tables {
            dumps.push(self.dump(table).await);
        }
        dumps
    }

    /// What a query shows: for each row its values with commas between them, NULL as nothing.
    pub(in crate::store) async fn rows(&self, sql: &str) -> Vec<String> {
        let mut connection = self.pool.plain().acquire().await.expect("a connection");
        let rows = DB::ask(&mut connection, sql.to_owned()).await;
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
    pub(in crate::store) async fn numbers(&self, sql: &str) -> Vec<i64> {
        numbers(self.pool.plain(), sql).await
    }

    /// The only number that a query shows.
    pub(in crate::store) async fn number(&self, sql: &str) -> i64 {
        match self.numbers(sql).await[..] {
            [number] => number,
            ref other => panic!("{sql}: {other:?}"),
        }
    }

    /// The rows of [`STOCK`].
    pub(in crate::store) async fn stock(&self) -> Vec<String> {
        self.rows("SELECT product, count, code FROM stock ORDER BY product")
            .await
    }

    pub(in crate::store) async fn undo_rows(&self) -> i64 {
        self.number("SELECT COUNT(*) FROM undo_log").await
    }

    /// Runs SQL statements one by one in a branch of `xid` and commits it.
    pub(in crate::store) async fn branch(
        &self,
        xid: Xid,
        statements: &[&str],
    ) -> Result<(), sqlx::Error> {
        let mut tx = self.pool.begin_in(xid).await?;
        for &sql in statements {
            run(&mut tx, sql).await?;
        }
        tx.commit().await
    }

    pub(in crate::store) async fn roll_back(
        &self,
        xid: Xid,
        branch: u32,
    ) -> Result<(), PhaseTwoError> {
        let key = BranchKey { xid, branch };
        if self.together {
            return roll_back_as_agents_do(&self.pool, key, true).await;
        }
        <DB as PhaseTwo>::roll_back(&self.pool, key, true, UndoPolicy::Check).await
    }

    pub(in crate::store) async fn roll_back_by(
        &self,
        xid: Xid,
        branch: u32,
        policy: UndoPolicy,
    ) -> Result<(), PhaseTwoError> {
        <DB as PhaseTwo>::roll_back(&self.pool, BranchKey { xid, branch }, true, policy).await
    }
}

/// Undoes a branch together with others if that can be, else alone.
pub(in crate::store) async fn roll_back_as_agents_do<DB: TestDatabase>(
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

/// Runs a statement: how many rows it changed.
pub(in crate::store) async fn run<'c, DB: TestDatabase>(
    executor: impl Executor<'c, Database = DB>,
    sql: &str,
) -> Result<u64, sqlx::Error> {
    let done = sqlx::query(AssertSqlSafe(sql.to_owned()))
        .execute(executor)
        .await?;
    Ok(DB::rows_affected(&done))
}

/// The numbers in a query's first column.
pub(in crate::store) async fn numbers<DB: TestDatabase>(pool: &Pool<DB>, sql: &str) -> Vec<i64> {
    let mut connection = pool.acquire().await.expect("a connection");
    let rows = DB::ask(&mut connection, sql.to_owned()).await;
    let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error}"));
    rows.iter()
        .map(|row| DB::read_int(row, 0).unwrap_or_else(|error| panic!("{sql}: {error}")))
        .collect()
}

/// All connections of a pool.
pub(in crate::store) async fn all_of<DB: Database>(
    pool: &Pool<DB>,
) -> Vec<sqlx::pool::PoolConnection<DB>> {
    let mut held = Vec::new();
    for _ in 0..pool.options().get_max_connections() {
        held.push(pool.acquire().await.expect("a connection"));
    }
    held
}

pub(in crate::store) fn xid(number: u64) -> Xid {
    Xid::from_parts(XidParts {
        time_ms: number,
        sequence: 1,
        worker: 1,
    })
    .expect("it fits")
}

/// The first branch of a transaction.
pub(in crate::store) fn key(number: u64) -> BranchKey {
    BranchKey {
        xid: xid(number),
        branch: 1,
    }
}

/// Runs a future inside the global transaction.
pub(in crate::store) async fn inside<F: Future>(xid: Xid, future: F) -> F::Output {
    scope(Some(TransactionContext::new(xid)), future).await
}

/// The error of this library that the application was given.
pub(in crate::store) fn own(error: &sqlx::Error) -> &Error {
    Error::from_sqlx(error).unwrap_or_else(|| panic!("an error of this library, not {error}"))
}

/// Why a branch is stuck, how its rows differ, and what would repair them.
pub(in crate::store) fn stuck<T: std::fmt::Debug>(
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
