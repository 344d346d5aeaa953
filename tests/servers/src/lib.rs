//! Throw-away database servers for tests.
//!
//! `database()` of each module makes an empty database on a server that all tests of one program
//! share. A test that stops its server starts one of its own.

pub mod broker;
pub mod mariadb;
pub mod postgres;

use std::{
    net::TcpListener,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use sqlx::{AssertSqlSafe, Connection, Executor};

/// Whether this process is root's. Database servers refuse to run so.
#[must_use]
pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|me| {
        use std::os::unix::fs::MetadataExt as _;
        me.uid() == 0
    })
}

/// A port that is free at this moment.
///
/// # Panics
/// If there is none.
#[must_use]
pub fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
        .port()
}

/// Makes an empty database, as soon as the server answers, and returns its name.
async fn new_database<C>(admin: &str, options: &str) -> String
where
    C: Connection,
    for<'c> &'c mut C: Executor<'c, Database = C::Database>,
{
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let connect = async {
        loop {
            match C::connect(admin).await {
                Ok(connection) => return connection,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let mut connection = tokio::time::timeout(Duration::from_secs(60), connect)
        .await
        .expect("the server answers within a minute; is it installed?");
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("t{}_{number}", std::process::id());
    let create = AssertSqlSafe(format!("CREATE DATABASE {name} {options}"));
    let created = connection.execute(sqlx::raw_sql(create)).await;
    created.expect("a database");
    name
}
