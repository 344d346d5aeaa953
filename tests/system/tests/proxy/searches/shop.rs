//! A database with two agents, the library and a proxy, through which the same statements run.

use std::{convert::Infallible, sync::Arc};

use accede_link::{
    context::{TransactionContext, scope},
    propagate::IncomingXidLayer,
};
use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, XaPool, mariadb::AtPool as MariaDbPool, schema, sqlite};
use accede_test_servers::{mariadb, node::query, postgres};
use anyhow::{Context as _, Result};
use axum::{
    body::Body,
    http::{Request, Response},
};
use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Either, Executor as _, MySqlPool, PgPool, Row as _, SqlitePool};
use tempfile::TempDir;
use tower::{Layer as _, Service as _};

use crate::fixture::{Processes, Proxy, port_and_database};

/// A statement, and the values of its parameters, which it marks with question marks.
pub(super) type Step = (String, Vec<i64>);

pub(super) fn step(sql: &str, values: &[i64]) -> Step {
    (sql.to_owned(), values.to_vec())
}

/// How an application reaches the database.
#[derive(Clone, Debug)]
pub(super) enum Route {
    Postgres(AtPool),
    MariaDb(MariaDbPool),
    Sqlite(sqlite::AtPool),
    PostgresXa(XaPool),
    MariaDbXa(accede_rm_agent::mariadb::XaPool),
    /// A proxy, or without an XID also the server itself.
    PostgresWire(PgPool),
    MariaDbWire(MySqlPool),
    SqliteFile(SqlitePool),
}

/// How the steps of a request are sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Style {
    pub(super) is_one_transaction: bool,
    /// The values are part of the text, which goes over the simple protocol.
    pub(super) is_text: bool,
}

impl Style {
    pub(super) const ALL: [Self; 4] = [Self::of(0), Self::of(1), Self::of(2), Self::of(3)];

    const fn of(bits: u8) -> Self {
        Self {
            is_one_transaction: bits & 1 == 1,
            is_text: bits & 2 == 2,
        }
    }
}

/// Chooses each step from the results of the earlier ones. The result of a query is the first column of
/// its rows, and that of a write is its number of rows.
pub(super) trait Program: Fn(&[Vec<i64>]) -> Option<Step> + Send + Sync {}
impl<F: Fn(&[Vec<i64>]) -> Option<Step> + Send + Sync> Program for F {}

/// Runs a program on an executor.
macro_rules! run {
    ($executor:expr, $program:expr, $style:expr, $is_postgres:expr) => {{
        let mut results: Vec<Vec<i64>> = Vec::new();
        while let Some((mut sql, values)) = $program(&results) {
            for (number, value) in (1..).zip(&values) {
                if $style.is_text {
                    sql = sql.replacen('?', &value.to_string(), 1);
                } else if $is_postgres {
                    sql = sql.replacen('?', &format!("${number}"), 1);
                }
            }
            let is_query = sql.starts_with("SELECT");
            let mut steps = if $style.is_text {
                $executor.fetch_many(sqlx::raw_sql(AssertSqlSafe(sql)))
            } else {
                let query = sqlx::query(AssertSqlSafe(sql));
                $executor.fetch_many(values.iter().fold(query, |query, value| query.bind(*value)))
            };
            let mut result = Vec::new();
            while let Some(step) = steps.try_next().await? {
                match step {
                    Either::Left(done) if !is_query => {
                        result.push(done.rows_affected().cast_signed())
                    }
                    Either::Left(_) => {}
                    Either::Right(row) => result.push(row.try_get_unchecked(0)?),
                }
            }
            results.push(result);
        }
        results
    }};
}

macro_rules! in_transaction {
    ($pool:expr, $program:expr, $style:expr, $is_postgres:expr) => {{
        let mut transaction = $pool.begin().await?;
        let results = run!((&mut *transaction), $program, $style, $is_postgres);
        transaction.commit().await.map(|()| results)
    }};
}

macro_rules! in_library {
    ($pool:expr, $program:expr, $style:expr, $is_postgres:expr) => {{
        if !$style.is_one_transaction {
            return Ok(run!($pool, $program, $style, $is_postgres));
        }
        in_transaction!($pool, $program, $style, $is_postgres)
    }};
}

macro_rules! on_wire {
    ($pool:expr, $settings:expr, $program:expr, $style:expr, $is_postgres:expr) => {{
        let mut connection = $pool.acquire().await?;
        let begin = $style.is_one_transaction.then(|| "BEGIN".to_owned());
        let set = $settings
            .iter()
            .map(|setting| format!("SET accede.{setting}"));
        for sql in ["ROLLBACK".to_owned()].into_iter().chain(set).chain(begin) {
            sqlx::raw_sql(AssertSqlSafe(sql))
                .execute(&mut *connection)
                .await?;
        }
        let results =
            async { sqlx::Result::Ok(run!((&mut *connection), $program, $style, $is_postgres)) }
                .await;
        let end = if results.is_ok() {
            "COMMIT"
        } else {
            "ROLLBACK"
        };
        if $style.is_one_transaction {
            sqlx::raw_sql(end).execute(&mut *connection).await?;
        }
        results
    }};
}

impl Route {
    fn wire(url: &str) -> Result<Self> {
        Ok(if url.starts_with("postgres") {
            Self::PostgresWire(PgPool::connect_lazy(url)?)
        } else if url.starts_with("sqlite") {
            Self::SqliteFile(SqlitePool::connect_lazy(url)?)
        } else {
            Self::MariaDbWire(MySqlPool::connect_lazy(url)?)
        })
    }

    /// Runs a program under an XID, or in `local`.
    pub(super) async fn run(
        &self,
        xid: Option<Xid>,
        style: Style,
        program: impl Program,
    ) -> sqlx::Result<Vec<Vec<i64>>> {
        let mark = xid.map_or("local".to_owned(), |xid| xid.to_string());
        let settings = [format!("xid = '{mark}'")];
        let work = Box::pin(self.run_marked(&settings, style, program));
        match xid {
            Some(xid) => scope(Some(TransactionContext::new(xid)), work).await,
            None => accede_link::context::local(work).await,
        }
    }

    /// Runs a program as the handler of a GET request without an XID.
    pub(super) async fn run_page(
        &self,
        style: Style,
        program: impl Program,
    ) -> sqlx::Result<Vec<Vec<i64>>> {
        let settings = ["xid = 'local'", "reads = 'nowait'"].map(str::to_owned);
        let handler = tower::service_fn(async |_| {
            let results = Box::pin(self.run_marked(&settings, style, &program)).await;
            let mut response = Response::new(Body::empty());
            response.extensions_mut().insert(Arc::new(results));
            Ok::<_, Infallible>(response)
        });
        let mut service = IncomingXidLayer.layer(handler);
        let Ok(response) = service.call(Request::new(Body::empty())).await;
        let results = response
            .into_parts()
            .0
            .extensions
            .remove()
            .and_then(Arc::<sqlx::Result<_>>::into_inner);
        results.expect("the handler has run")
    }

    async fn run_marked(
        &self,
        settings: &[String],
        style: Style,
        program: impl Program,
    ) -> sqlx::Result<Vec<Vec<i64>>> {
        match self {
            Self::Postgres(pool) => in_library!(pool, program, style, true),
            Self::MariaDb(pool) => in_library!(pool, program, style, false),
            Self::Sqlite(pool) => in_library!(pool, program, style, false),
            Self::SqliteFile(pool) => in_library!(pool, program, style, false),
            Self::PostgresXa(pool) => in_transaction!(pool, program, style, true),
            Self::MariaDbXa(pool) => in_transaction!(pool, program, style, false),
            Self::PostgresWire(pool) => on_wire!(pool, settings, program, style, true),
            Self::MariaDbWire(pool) => on_wire!(pool, settings, program, style, false),
        }
    }
}

/// The program that runs these steps.
pub(super) fn steps(steps: &[Step]) -> impl Program + use<> {
    let steps = steps.to_vec();
    move |results: &[Vec<i64>]| steps.get(results.len()).cloned()
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Server {
    Postgres,
    MariaDb,
    /// PostgreSQL behind two proxies with held sessions.
    Held,
    /// PostgreSQL with XA.
    Xa,
    /// MariaDB with XA, which only the library has.
    MariaDbXa,
    /// A file that two agents of the library share.
    Sqlite,
}

impl Server {
    /// Whether a request's later statements cannot see what has happened since its first.
    pub(super) fn keeps_snapshot(self, style: Style) -> bool {
        match self {
            Self::MariaDb | Self::Sqlite => style.is_one_transaction,
            // Its requests are always one local transaction.
            Self::MariaDbXa => true,
            Self::Postgres | Self::Held | Self::Xa => false,
        }
    }
}

/// A database without Accede.
pub(super) struct Database {
    pub(super) url: String,
    direct: Route,
    _folder: TempDir,
}

impl Database {
    pub(super) async fn new(server: Server, tables: &str) -> Result<Self> {
        let folder = TempDir::new()?;
        let url = match server {
            Server::Postgres | Server::Held | Server::Xa => postgres::database().await,
            Server::MariaDb | Server::MariaDbXa => mariadb::database().await,
            Server::Sqlite => format!("sqlite://{}/shop.db?mode=rwc", folder.path().display()),
        };
        Self::at(url, folder, tables).await
    }

    pub(super) async fn at(url: String, folder: TempDir, tables: &str) -> Result<Self> {
        let direct = Route::wire(&url)?;
        match &direct {
            Route::SqliteFile(pool) => {
                pool.execute(AssertSqlSafe(tables)).await?;
            }
            _ => drop(query(&url, tables).await?),
        }
        Ok(Self {
            url,
            direct,
            _folder: folder,
        })
    }

    pub(super) async fn run(&self, program: impl Program) -> Result<Vec<Vec<i64>>> {
        Ok(self.direct.run_marked(&[], Style::ALL[0], program).await?)
    }
}

pub(super) struct Shop {
    pub(super) server: Server,
    pub(super) processes: Processes,
    pub(super) database: Database,
    /// Through the library or else another proxy, and through the proxy.
    pub(super) routes: [Route; 2],
    _agents: (Vec<RmAgent>, Vec<Proxy>),
}

impl std::ops::Deref for Shop {
    type Target = Processes;

    fn deref(&self) -> &Processes {
        &self.processes
    }
}

impl Shop {
    pub(super) async fn new(server: Server, tables: &str) -> Result<Self> {
        Self::on(server, Database::new(server, tables).await?).await
    }

    pub(super) async fn on(server: Server, database: Database) -> Result<Self> {
        let processes = Processes::start().await?;
        schema::create(&database.url).await?;
        if let Server::Postgres = server {
            schema::capture(&database.url, &[]).await?;
        }
        let (mut agents, mut proxies) = (Vec::new(), Vec::new());
        let mut library = async || {
            let (agent, route) = start_library(server, &processes, &database.url).await?;
            agents.push(agent);
            anyhow::Ok(route)
        };
        let mut proxy = async |flags: &[&str]| {
            let (url, name) = (&database.url, port_and_database(&database.url)?.1);
            let (host, _) = url.rsplit_once(':').context("no port")?;
            let proxy = proxies.push_mut(processes.proxy_to(url, flags).await?);
            Route::wire(&format!("{host}:{}/{name}", proxy.port))
        };
        let routes = match server {
            Server::Postgres | Server::MariaDb => [library().await?, proxy(&[]).await?],
            Server::Held => [
                proxy(&["--mode", "held"]).await?,
                proxy(&["--mode", "held"]).await?,
            ],
            Server::Xa => [library().await?, proxy(&["--mode", "xa"]).await?],
            Server::MariaDbXa | Server::Sqlite => [library().await?, library().await?],
        };
        Ok(Self {
            server,
            processes,
            database,
            routes,
            _agents: (agents, proxies),
        })
    }
}

async fn start_library(
    server: Server,
    processes: &Processes,
    url: &str,
) -> Result<(RmAgent, Route)> {
    let agent = RmAgent::builder("library").coordinator(processes.coordinator_url.clone());
    let name = &match server {
        Server::Sqlite => "shop".to_owned(),
        _ => port_and_database(url)?.1,
    };
    let agent = match server {
        Server::Postgres | Server::Held | Server::Xa => {
            agent.postgres_pool(name, AtPool::builder(url))
        }
        Server::MariaDb | Server::MariaDbXa => agent.mariadb_pool(name, MariaDbPool::builder(url)),
        Server::Sqlite => agent.sqlite(name, url),
    };
    let agent = agent.start().await?;
    let route = match server {
        Server::Postgres | Server::Held => Route::Postgres(agent.postgres_pool(name)?),
        Server::Xa => Route::PostgresXa(agent.postgres_pool(name)?.xa()),
        Server::MariaDb => Route::MariaDb(agent.mariadb_pool(name)?),
        Server::MariaDbXa => Route::MariaDbXa(agent.mariadb_pool(name)?.xa()),
        Server::Sqlite => Route::Sqlite(agent.sqlite_pool(name)?),
    };
    Ok((agent, route))
}
