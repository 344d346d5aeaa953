//! Creates the demo's temporary databases.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Result, ensure};
use rustix::process::Signal;
use shop_api::database::DatabaseKind;
use sqlx::{AssertSqlSafe, Connection, Executor, MySqlConnection, PgConnection};

use crate::{
    args::DatabaseUrls,
    process::{Process, Start},
    wait::until,
};

/// How long a database server may take to accept connections.
const START_LIMIT: Duration = Duration::from_secs(60);
/// The services' databases, which the demo creates in the server.
const DATABASES: [&str; 3] = ["shop_order", "shop_stock", "shop_account"];
/// The database that it creates for the coordinators' log.
pub(crate) const STORE: &str = "accede";

/// Returns a command for one of the scripts that find, create and run servers.
pub(crate) fn script(name: &str) -> Command {
    let scripts = "../../../tests/servers/scripts";
    Command::new(PathBuf::from_iter([
        env!("CARGO_MANIFEST_DIR"),
        scripts,
        name,
    ]))
}

/// Runs a script to completion, and fails with its stderr if the script fails.
pub(crate) fn run(script: &mut Command) -> Result<()> {
    let output = script.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", stderr.trim());
    Ok(())
}

/// Creates three empty databases of this kind under `home`, and starts their server if the kind has
/// one. The server uses fsync as in production, and listens on loopback only.
pub(crate) async fn start(
    kind: DatabaseKind,
    home: &Path,
    port: u16,
    keep: bool,
) -> Result<(Option<Process>, DatabaseUrls)> {
    let url = |database| url(kind, home, port, database);
    let [order, stock, account] = DATABASES.map(url);
    let urls = DatabaseUrls {
        order,
        stock,
        account,
    };
    // The servers skip flushing at shutdown, because their files are removed anyway.
    let (options, stop, end) = match kind {
        DatabaseKind::Sqlite => return Ok((None, urls)),
        DatabaseKind::Postgres => (
            "-c max_connections=200 -c max_prepared_transactions=200",
            Signal::QUIT,
            Signal::QUIT,
        ),
        DatabaseKind::MariaDb => (
            "--max-connections=200 --skip-name-resolve --innodb-fast-shutdown=3",
            Signal::TERM,
            Signal::KILL,
        ),
        DatabaseKind::MySql => (
            "--max-connections=200 --innodb-fast-shutdown=2",
            Signal::TERM,
            Signal::KILL,
        ),
    };
    let mut command = prepare(kind, &home.join(kind.name()))?;
    command.arg(port.to_string()).args(options.split(' '));
    let mut server = Process::start(Start {
        name: kind.name(),
        command,
        log: home.join(format!("{}.log", kind.name())),
        stop,
        end,
        keep,
    })?;
    if kind == DatabaseKind::Postgres {
        create::<PgConnection>(&mut server, &url("postgres"), "").await?;
    } else {
        create::<MySqlConnection>(&mut server, &url("mysql"), "CHARACTER SET utf8mb4").await?;
    }
    Ok((Some(server), urls))
}

/// Returns the URL of one of the databases that [`start`] creates.
pub(crate) fn url(kind: DatabaseKind, home: &Path, port: u16, database: &str) -> String {
    match kind {
        DatabaseKind::Postgres => format!("postgres://postgres@127.0.0.1:{port}/{database}"),
        DatabaseKind::MariaDb | DatabaseKind::MySql => {
            format!("mysql://root@127.0.0.1:{port}/{database}")
        }
        DatabaseKind::Sqlite => format!("sqlite://{}/{database}.db", home.display()),
    }
}

/// Installs or initializes the server. Returns the command that runs it, without the port.
fn prepare(kind: DatabaseKind, folder: &Path) -> Result<Command> {
    let mut command;
    if kind == DatabaseKind::MySql {
        let default = || std::env::temp_dir().join("accede-mysql").into();
        let installed = std::env::var_os("ACCEDE_MYSQL").unwrap_or_else(default);
        run(script("mysql-server").arg("install").arg(&installed))?;
        command = script("mysql-server");
        command.arg("run").arg(installed).arg(folder);
    } else {
        run(script("database-server")
            .args([kind.name(), "init"])
            .arg(folder))?;
        command = script("database-server");
        command.args([kind.name(), "run"]).arg(folder);
    }
    Ok(command)
}

/// Waits until the server answers, and creates the demo's databases.
async fn create<C>(server: &mut Process, url: &str, options: &str) -> Result<()>
where
    C: Connection,
    for<'c> &'c mut C: Executor<'c, Database = C::Database>,
{
    let answers = format!("{} accepts connections", server.name());
    let mut connection = until(answers, START_LIMIT, async || {
        server.check_alive()?;
        Ok(C::connect(url).await?)
    })
    .await?;
    for database in DATABASES.into_iter().chain([STORE]) {
        let sql = AssertSqlSafe(format!("CREATE DATABASE {database} {options}"));
        connection.execute(sqlx::raw_sql(sql)).await?;
    }
    Ok(connection.close().await?)
}
