//! Starts a temporary MariaDB or MySQL server.

use accede_rm_agent::schema;
use accede_test_servers::{launch::Kind as Server, until};
use anyhow::{Context as _, anyhow};
use sqlx::{Connection as _, MySqlConnection};

use super::{Database, Kind, launch, stock_values};

/// The server's options. Commits stay fully durable. There is no binary log, because there is no
/// replica.
const SETTINGS: [&str; 2] = [
    "--innodb-flush-log-at-trx-commit=1",
    "--innodb-buffer-pool-size=512M",
];

// MariaDB and MySQL are both started so that they skip flushing at shutdown, because their files
// are removed anyway.
pub(super) async fn start(connections: u32) -> anyhow::Result<Database> {
    let options = [
        "--skip-name-resolve",
        "--innodb-log-file-size=512M",
        "--innodb-fast-shutdown=3",
        &format!("--max-connections={connections}"),
    ];
    serve(Server::MariaDb, Kind::MariaDb, &options).await
}

pub(super) async fn start_mysql(connections: u32) -> anyhow::Result<Database> {
    let options = [
        "--innodb-redo-log-capacity=512M",
        "--innodb-fast-shutdown=2",
        &format!("--max-connections={connections}"),
    ];
    serve(Server::MySql, Kind::MySql, &options).await
}

async fn serve(server: Server, kind: Kind, options: &[&str]) -> anyhow::Result<Database> {
    let (backend, address) = launch(server, kind, &[options, &SETTINGS].concat())?;
    let database = Database {
        backend,
        kind,
        address,
        url_parts: ("mysql://root@", "/bench"),
    };
    fill(&database).await?;
    Ok(database)
}

async fn fill(database: &Database) -> anyhow::Result<()> {
    let server = format!("mysql://root@{}/mysql", database.address);
    let mut connection = until(async || Ok(MySqlConnection::connect(&server).await?))
        .await
        .map_err(|error| anyhow!("the database did not start: {error}; {}", database.tail()))?;
    let fill = format!(
        "CREATE DATABASE bench CHARACTER SET utf8mb4;
         CREATE TABLE bench.stock (
             product BIGINT PRIMARY KEY, name VARCHAR(100) NOT NULL, count BIGINT NOT NULL,
             reserved BIGINT NOT NULL, note VARCHAR(100)) ENGINE = InnoDB;
         CREATE TABLE bench.deliveries (
             id BIGINT PRIMARY KEY, product BIGINT NOT NULL, count BIGINT NOT NULL) ENGINE = InnoDB;
         INSERT INTO bench.stock
             VALUES {}",
        stock_values()
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(fill))
        .execute(&mut connection)
        .await
        .context("cannot populate the database")?;
    schema::create(&database.url()).await?;
    Ok(())
}
