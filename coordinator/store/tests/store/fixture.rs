//! A database for one test, and rows to put in it.

use std::fmt::Debug;

use accede_log::rows::{Append, Digest, Kind, Link, Row, SnapshotId, Store, StoreError, Tables};
use accede_store::Database;
use accede_test_servers::postgres::Bouncer;
use accede_test_servers::{mariadb, postgres, until};
use anyhow::ensure;
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, Row as _, raw_sql};

/// Makes a test of each function for each of the [`Db`] constructors in brackets.
macro_rules! on {
    ([$($server:ident),+] $tests:tt) => { $(crate::fixture::on!($server $tests);)+ };
    ($server:ident { $($test:ident,)+ }) => {
        mod $server {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() {
                super::$test(&crate::fixture::Db::$server().await).await;
            })+
        }
    };
}
pub(crate) use on;

pub(crate) struct Db {
    /// The URL for the store.
    pub(crate) url: String,
    /// An administrator's URL, which leads straight to the server.
    pub(crate) direct: String,
    _bouncer: Option<Bouncer>,
}

impl Db {
    pub(crate) fn at(url: String) -> Self {
        crate::logged::capture();
        Self {
            direct: url.clone(),
            url,
            _bouncer: None,
        }
    }

    pub(crate) async fn postgres() -> Self {
        Self::at(postgres::database().await)
    }

    pub(crate) async fn mariadb() -> Self {
        Self::at(mariadb::database().await)
    }

    /// The pooler resets the session after each transaction, so nothing can rely on it.
    pub(crate) async fn pgbouncer() -> Self {
        let direct = postgres::database().await;
        let bouncer = Bouncer::start(&direct, "transaction", "server_reset_query_always = 1").await;
        Self {
            url: bouncer.url.clone(),
            direct,
            _bouncer: Some(bouncer),
        }
    }

    pub(crate) fn is_postgres(&self) -> bool {
        self.url.starts_with("postgres")
    }

    pub(crate) fn name(&self) -> &str {
        self.direct.rsplit('/').next().unwrap()
    }

    /// Creates a user without rights on tables. Returns the same database as that user, and the
    /// user's name for GRANT.
    pub(crate) async fn with_user(&self) -> (Self, String) {
        let name = self.name().chars().take(32).collect::<String>();
        let (admin, user, create) = if self.is_postgres() {
            (
                "postgres@",
                name.clone(),
                format!("CREATE ROLE {name} LOGIN"),
            )
        } else {
            let user = format!("'{name}'@'127.0.0.1'");
            // Any right lets a user connect to a database.
            let create = format!("CREATE USER {user}; GRANT SHOW VIEW ON * TO {user}");
            ("root@", user, create)
        };
        self.run(&create).await;
        let url = self.url.replacen(admin, &format!("{name}@"), 1);
        (
            Self {
                url,
                ..Self::at(self.direct.clone())
            },
            user,
        )
    }

    pub(crate) fn database(&self) -> Database {
        self.url.parse().unwrap()
    }

    pub(crate) async fn connect(&self) -> Box<dyn Tables> {
        self.database().connect().await.unwrap()
    }

    /// Creates a log with the rows from 0 to `last`.
    pub(crate) async fn log(&self, last: u64) -> Box<dyn Tables> {
        let mut tables = self.connect().await;
        tables.create(b"header", &row(0)).await.unwrap();
        for idx in 1..=last {
            assert_eq!(append(&mut *tables, idx).await, Ok(true));
        }
        tables
    }

    pub(crate) async fn admin(&self) -> Admin {
        if self.is_postgres() {
            Admin::Postgres(PgConnection::connect(&self.direct).await.unwrap())
        } else {
            Admin::MySql(MySqlConnection::connect(&self.direct).await.unwrap())
        }
    }

    /// Runs SQL in a new session of an administrator.
    pub(crate) async fn run(&self, sql: &str) -> Vec<String> {
        self.admin().await.run(sql).await
    }

    pub(crate) async fn number(&self, query: &str) -> u64 {
        self.run(query).await[0].parse().unwrap()
    }

    pub(crate) async fn until_number(&self, query: &str, expected: u64) {
        let mut admin = self.admin().await;
        let reached = until(async || {
            let found = admin.run(query).await;
            ensure!(found == [expected.to_string()], "{query} returns {found:?}");
            Ok(())
        });
        reached.await.unwrap();
    }

    /// Runs a write until `query` counts this many sessions that wait for a replica. Then abandons
    /// it, as a client with a timeout does.
    pub(crate) async fn abandon<T: Debug>(
        &self,
        write: impl Future<Output = T>,
        query: &str,
        waiting: u64,
    ) {
        tokio::select! {
            result = write => panic!("a write returned without the replica: {result:?}"),
            () = self.until_number(query, waiting) => {}
        }
    }
}

pub(crate) enum Admin {
    Postgres(PgConnection),
    MySql(MySqlConnection),
}

impl Admin {
    /// Returns the first column of each row.
    pub(crate) async fn run(&mut self, sql: &str) -> Vec<String> {
        let message = raw_sql(AssertSqlSafe(sql));
        match self {
            Self::Postgres(to) => {
                let rows = message.fetch_all(to).await.expect(sql);
                rows.iter().map(|row| row.get_unchecked(0)).collect()
            }
            Self::MySql(to) => {
                let rows = message.fetch_all(to).await.expect(sql);
                rows.iter().map(|row| row.get_unchecked(0)).collect()
            }
        }
    }
}

/// A row whose body has bytes that SQL would have to escape.
pub(crate) fn row(idx: u64) -> Row {
    Row {
        idx,
        span: 1,
        kind: Kind::ENTRIES,
        chain: Digest(0xabc0 + u128::from(idx)),
        body: vec![idx as u8, 0, b'\'', b'\\', 0xff, b' '].into(),
    }
}

pub(crate) fn link(idx: u64) -> Link {
    row(idx).link()
}

pub(crate) async fn append(tables: &mut dyn Tables, idx: u64) -> Result<bool, StoreError> {
    tables
        .append(link(idx - 1), &row(idx), Append::OnSameServer)
        .await
}

/// Writes parts of a snapshot at the row `idx`.
pub(crate) async fn snapshot(tables: &mut dyn Tables, idx: u64, parts: &[u32]) -> SnapshotId {
    let digest = Digest(u128::MAX - u128::from(idx));
    for &part in parts {
        let body = [part as u8, 0xff];
        tables
            .put_part(link(idx), digest, part, &body)
            .await
            .unwrap();
    }
    SnapshotId { idx, digest }
}

pub(crate) async fn indexes(tables: &mut dyn Tables) -> Vec<u64> {
    let rows = tables.read(0, 1000).await.unwrap();
    rows.iter().map(|row| row.idx).collect()
}

#[track_caller]
pub(crate) fn assert_refusal<T>(result: Result<T, StoreError>, words: &str) -> String {
    let error = result.map(drop).unwrap_err();
    assert!(error.is_refusal && error.what.contains(words), "{error:?}");
    error.what
}

#[track_caller]
pub(crate) fn assert_outage<T>(result: Result<T, StoreError>, words: &str) {
    let error = result.map(drop).unwrap_err();
    assert!(!error.is_refusal && error.what.contains(words), "{error:?}");
}
