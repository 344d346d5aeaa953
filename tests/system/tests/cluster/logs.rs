//! The logs on which a scenario can run.

/// Where a cluster keeps its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    Raft,
    Postgres,
    /// PostgreSQL behind PgBouncer, which pools by transaction.
    PgBouncer,
    MariaDb,
    MySql,
}

/// Makes a test of `async fn scenario(Log) -> Result<()>` for each log in the list. Those after
/// `slow:` are ignored, except by `./dev test --slow`.
macro_rules! runs {
    ($scenario:ident: $($log:ident),* $(; slow: $($slow:ident),+)?) => {
        mod $scenario {
            $(crate::logs::runs!(@test $scenario $log);)*
            $($(crate::logs::runs!(@test $scenario $slow #[ignore = "runs with --slow"]);)+)?
        }
    };
    (@test $scenario:ident $log:ident $(#[$attribute:meta])?) => {
        #[tokio::test(flavor = "multi_thread")]
        $(#[$attribute])?
        async fn $log() -> anyhow::Result<()> {
            super::$scenario(crate::logs::runs!(@log $log)).await
        }
    };
    (@log on_raft) => { crate::logs::Log::Raft };
    (@log on_postgres) => { crate::logs::Log::Postgres };
    (@log on_pgbouncer) => { crate::logs::Log::PgBouncer };
    (@log on_mariadb) => { crate::logs::Log::MariaDb };
    (@log on_mysql) => { crate::logs::Log::MySql };
}
pub(crate) use runs;
