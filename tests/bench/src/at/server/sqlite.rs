//! Creates a temporary SQLite file.

use accede_rm_agent::schema;
use anyhow::Context as _;
use sqlx::{Connection as _, SqliteConnection};
use tempfile::TempDir;

use super::{Backend, Database, Kind, stock_values};

pub(super) async fn start() -> anyhow::Result<Database> {
    let folder = TempDir::with_prefix("accede-bench-")?;
    let database = Database {
        kind: Kind::Sqlite,
        address: folder.path().display().to_string(),
        url_parts: ("sqlite://", "/bench.db"),
        backend: Backend::Folder(folder),
    };
    schema::create(&database.url()).await?;
    let fill = format!(
        "CREATE TABLE stock (
             product INTEGER PRIMARY KEY, name TEXT NOT NULL, count INTEGER NOT NULL,
             reserved INTEGER NOT NULL, note TEXT);
         CREATE TABLE deliveries (
             id INTEGER PRIMARY KEY, product INTEGER NOT NULL, count INTEGER NOT NULL);
         INSERT INTO stock VALUES {}",
        stock_values()
    );
    let mut connection = SqliteConnection::connect(&database.url()).await?;
    sqlx::raw_sql(sqlx::AssertSqlSafe(fill))
        .execute(&mut connection)
        .await
        .context("cannot populate the database")?;
    connection.close().await?;
    Ok(database)
}
