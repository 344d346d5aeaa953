//! Throw-away database servers for tests.
//!
//! `database()` of each module makes an empty database on a server that all tests of one program
//! share. A test that stops its server starts one of its own.

pub mod broker;
pub mod mariadb;
pub mod postgres;

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, TcpListener},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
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

/// A loopback port that was free a moment ago; a server keeps it across restarts. The system may offer
/// one again that nobody has bound yet, so those that were given out are passed over.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_port() -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .and_then(|listener| listener.local_addr())
            .expect("a free port on loopback")
            .port();
        if given.insert(port) {
            return port;
        }
    }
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
