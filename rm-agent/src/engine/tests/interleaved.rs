//! The randomized test that a write means what it means on a direct connection, while a second
//! session commits rows and DDL between its steps, or holds a row that the write has to wait for.
//!
//! Everything runs in a live database through Accede, and in a shadow database directly. Row counts,
//! errors and tables must be equal. The variables of [`proof`](super::proof) apply here too.

mod script;

use std::time::Duration;

use accede_proto::Xid;
use sqlx::{AssertSqlSafe, Executor};

use self::script::{Script, Step};
use super::{Fixture, On, TestDatabase, inside, proof::setting, random::Random, run, xid};
use crate::{
    Error,
    engine::{AtPool, AtTransaction},
};

/// The number of transactions for each seed.
const TRANSACTIONS: u64 = 12;

/// A way to run local transactions through Accede.
pub(crate) trait Subject<DB: TestDatabase>: Sized {
    /// Whether its transactions are branches, which a rollback undoes.
    const IS_UNDONE: bool = true;

    async fn new(live: &Fixture<DB>) -> Self;
    /// Changes the settings of the session, between transactions.
    async fn configure(&mut self, sql: &str);
    async fn begin(&mut self);
    async fn run(&mut self, sql: &str, is_prepared: bool) -> Result<u64, sqlx::Error>;
    /// Ends the local transaction.
    async fn end(&mut self, commits: bool) -> Result<(), sqlx::Error>;
    /// Ends the global transaction.
    async fn decide(&mut self, live: &Fixture<DB>, commits: bool);
}

pub(crate) async fn execute<'c, DB: TestDatabase>(
    executor: impl Executor<'c, Database = DB>,
    sql: &str,
    is_prepared: bool,
) -> Result<u64, sqlx::Error> {
    if is_prepared {
        return run(executor, sql).await;
    }
    let done = executor.execute(sqlx::raw_sql(AssertSqlSafe(sql.to_owned())));
    Ok(DB::rows_affected(&done.await?))
}

struct Library<DB: TestDatabase> {
    pool: AtPool<DB>,
    transaction: Option<AtTransaction<DB>>,
    begun: u64,
}

impl<DB: TestDatabase> Library<DB> {
    fn xid(&self) -> Xid {
        xid(self.begun)
    }
}

impl<DB: TestDatabase> Subject<DB> for Library<DB> {
    async fn new(live: &Fixture<DB>) -> Self {
        Self {
            // With one connection, its settings apply to every transaction.
            pool: live.another(&live.url, |builder| builder.max_connections(1)),
            transaction: None,
            begun: 0,
        }
    }

    async fn configure(&mut self, sql: &str) {
        execute(&self.pool, sql, false).await.expect(sql);
    }

    async fn begin(&mut self) {
        self.begun += 1;
        self.transaction = Some(inside(self.xid(), self.pool.begin()).await.expect("begins"));
    }

    async fn run(&mut self, sql: &str, is_prepared: bool) -> Result<u64, sqlx::Error> {
        execute(
            self.transaction.as_mut().expect("it has begun"),
            sql,
            is_prepared,
        )
        .await
    }

    async fn end(&mut self, commits: bool) -> Result<(), sqlx::Error> {
        let transaction = self.transaction.take().expect("it has begun");
        if commits {
            transaction.commit().await
        } else {
            transaction.rollback().await
        }
    }

    async fn decide(&mut self, live: &Fixture<DB>, commits: bool) {
        for branch in live
            .registrar
            .done_branches(self.xid())
            .into_iter()
            .filter(|_| !commits)
        {
            live.roll_back(self.xid(), branch).await.expect("undone");
        }
        live.registrar.release();
    }
}

/// One of the two databases, with its second session.
struct Side<DB: TestDatabase> {
    fixture: Fixture<DB>,
    second: DB::Connection,
}

async fn connect<DB: TestDatabase>(fixture: &Fixture<DB>) -> DB::Connection {
    fixture
        .pool
        .plain()
        .acquire()
        .await
        .expect("connects")
        .detach()
}

impl<DB: TestDatabase> Side<DB> {
    async fn new() -> Self {
        let fixture = Fixture::new(&script::schema(DB::ON)).await;
        let mut second = connect(&fixture).await;
        let never_wait = match DB::ON {
            On::Postgres => "SET lock_timeout = '50ms'",
            On::MariaDb => "SET innodb_lock_wait_timeout = 0",
            On::Sqlite => "PRAGMA busy_timeout = 0",
        };
        DB::send(&mut second, never_wait.to_owned())
            .await
            .expect("set");
        Self { fixture, second }
    }

    async fn send(&mut self, sql: &str) -> Result<(), sqlx::Error> {
        DB::send(&mut self.second, sql.to_owned()).await.map(drop)
    }

    /// Runs a write while the second session has the change `open`, which it commits as soon as the
    /// write has ended or waits for it.
    async fn beside<T>(&mut self, open: Option<&str>, write: impl Future<Output = T>) -> T {
        let Some(open) = open else { return write.await };
        self.send(&format!("BEGIN; {open}")).await.expect(open);
        let mut write = Box::pin(write);
        let early = loop {
            let ended = tokio::time::timeout(Duration::from_millis(20), &mut write).await;
            if ended.is_ok() || self.has_waiter().await {
                break ended;
            }
        };
        self.send("COMMIT").await.expect("commits");
        match early {
            Ok(result) => result,
            Err(_) => write.await,
        }
    }

    async fn has_waiter(&self) -> bool {
        if DB::ON == On::Postgres {
            let waiting = "SELECT COUNT(*) FROM pg_stat_activity \
                           WHERE datname = current_database() AND wait_event_type = 'Lock'";
            return self.fixture.number(waiting).await > 0;
        }
        if accede_test_servers::mariadb::is_mysql() {
            let waiting = "SELECT COUNT(*) FROM performance_schema.data_locks \
                           WHERE OBJECT_SCHEMA = DATABASE() AND LOCK_STATUS = 'WAITING'";
            return self.fixture.number(waiting).await > 0;
        }
        // `INNODB_TRX` is a cache, which other tests can keep from ever being renewed.
        let status = self
            .fixture
            .rows("SHOW ENGINE INNODB STATUS")
            .await
            .concat();
        let database = format!("`{}`", self.fixture.url.rsplit('/').next().expect("a name"));
        let mut waits = status.split("TRX HAS BEEN WAITING").skip(1);
        waits.any(|wait| wait.lines().take(2).any(|line| line.contains(&database)))
    }
}

struct Comparison<DB: TestDatabase, S> {
    subject: S,
    live: Side<DB>,
    direct: Library<DB>,
    shadow: Side<DB>,
    /// There was DDL since the last retryable error, so another one is allowed.
    may_be_outdated: bool,
    /// The number of writes that have had the same result on both sides.
    compared: u64,
}

/// The SQLSTATE of an error of the server, or of the one that the proxy makes of a refusal.
fn state(error: &sqlx::Error) -> String {
    match (Error::from_sqlx(error), error.as_database_error()) {
        (Some(Error::Statement { .. } | Error::Table { .. }), _) => "0A000".to_owned(),
        (None, Some(error)) => error.code().unwrap_or_default().into_owned(),
        _ => error.to_string(),
    }
}

impl<DB: TestDatabase, S: Subject<DB>> Comparison<DB, S> {
    async fn on_both(&mut self, sql: &str) {
        self.live.fixture.execute(sql).await;
        self.shadow.fixture.execute(sql).await;
    }

    /// Whether DDL explains an error that a direct connection does not get.
    fn is_excused(&mut self, error: &sqlx::Error, script: &Script) -> bool {
        S::IS_UNDONE
            && (script.has_trigger() && state(error) == "0A000"
                || crate::is_retryable(error) && std::mem::take(&mut self.may_be_outdated))
    }

    /// Returns whether the transaction can go on.
    async fn step(&mut self, step: &Step, script: &Script) -> bool {
        println!("{step:?}");
        match step {
            Step::Second(sql) => {
                // Accede may lock more than the statement itself, but never less.
                if self.live.send(sql).await.is_ok() {
                    self.shadow
                        .send(sql)
                        .await
                        .expect("the same rows are locked");
                }
                true
            }
            Step::Read(sql) => {
                self.subject.run(sql, false).await.expect(sql);
                self.direct.run(sql, false).await.expect(sql);
                true
            }
            Step::Write {
                sql,
                is_prepared,
                open,
            } => {
                let open = open.as_deref();
                let here = self
                    .live
                    .beside(open, self.subject.run(sql, *is_prepared))
                    .await;
                let there = self
                    .shadow
                    .beside(open, self.direct.run(sql, *is_prepared))
                    .await;
                let is_same = here.as_ref().map_err(state) == there.as_ref().map_err(state);
                let is_right = is_same
                    || here
                        .as_ref()
                        .is_err_and(|error| self.is_excused(error, script));
                assert!(
                    is_right,
                    "{sql}\nended as {here:?}\nshould end as {there:?}"
                );
                self.compared += u64::from(is_same);
                here.is_ok()
            }
        }
    }

    /// Lets the agent see the table as it is, before it changes again.
    async fn cache_definition(&mut self) {
        self.subject.begin().await;
        // It fails if the agent has an earlier definition.
        let _ = self
            .subject
            .run("UPDATE orders SET total = 1 WHERE id = 1", false)
            .await;
        self.subject.end(false).await.expect("rolls back");
        self.subject.decide(&self.live.fixture, false).await;
    }

    async fn transaction(&mut self, script: &mut Script, random: &mut Random) {
        self.on_both(&script.reset()).await;
        if random.once_in(4) {
            self.cache_definition().await;
            let ddl = script.migrate(random);
            println!("{ddl}");
            self.on_both(ddl).await;
            self.may_be_outdated = true;
        }
        // A pool may have replaced its connection after an error.
        self.subject.configure(&script.settings).await;
        self.direct.configure(&script.settings).await;
        self.subject.begin().await;
        self.direct.transaction = Some(self.direct.pool.begin_plain().await.expect("begins"));
        let mut has_succeeded = true;
        for step in script.steps(random) {
            has_succeeded = has_succeeded && self.step(&step, script).await;
        }
        if let Err(error) = self.subject.end(has_succeeded).await {
            assert!(self.is_excused(&error, script), "commit: {error}");
            has_succeeded = false;
        }
        let commits = (random.once_in(2) || !S::IS_UNDONE) && has_succeeded;
        self.subject.decide(&self.live.fixture, commits).await;
        self.direct.end(commits).await.expect("ends");
        for table in script::TABLES {
            let here = self.live.fixture.dump(table).await;
            let there = self.shadow.fixture.dump(table).await;
            assert_eq!(here, there, "{table}, after committed = {commits}");
        }
    }
}

pub(crate) async fn compare<DB: TestDatabase, S: Subject<DB>>() {
    let (live, shadow) = (Side::<DB>::new().await, Side::new().await);
    let mut comparison = Comparison {
        subject: S::new(&live.fixture).await,
        direct: Library::new(&shadow.fixture).await,
        live,
        shadow,
        may_be_outdated: false,
        compared: 0,
    };
    let (first, wanted) = (
        setting("ACCEDE_TEST_SEED", 1),
        setting("ACCEDE_TEST_STATEMENTS", 400),
    );
    for seed in first..=first + wanted {
        let mut random = Random::new(seed);
        let mut script = Script::new(DB::ON, &mut random);
        println!("ACCEDE_TEST_SEED={seed}: {}", script.settings);
        for _ in 0..TRANSACTIONS {
            Box::pin(comparison.transaction(&mut script, &mut random)).await;
        }
        comparison
            .on_both(script.revert().unwrap_or_default())
            .await;
        comparison.may_be_outdated = true;
        if comparison.compared >= wanted {
            return;
        }
    }
    panic!("only {} writes were compared", comparison.compared);
}

pub(super) async fn random_writes_beside_a_second_session_match_a_direct_connection<
    DB: TestDatabase,
>() {
    compare::<DB, Library<DB>>().await;
}
