//! Starts the database servers that all tests of a run share, and prints the environment variables
//! that point to them. When standard input closes, it stops them, removes their files and exits.

use std::io::{self, Write as _};

use accede_test_servers::{drop_finished_databases, mariadb, postgres};

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let (postgres, mariadb) = (postgres::start(), mariadb::start());
    writeln!(
        io::stdout(),
        "ACCEDE_TEST_DATABASE_URL={} ACCEDE_TEST_MARIADB_URL={}",
        postgres.base_url,
        mariadb.base_url
    )?;
    let input = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
    tokio::select! {
        closed = input => closed??,
        never = drop_finished_databases(&postgres, &mariadb) => never,
    };
    postgres.stop()?;
    mariadb.stop()
}
