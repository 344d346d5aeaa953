//! Counts the round trips of an undo, through a relay in front of the database.

use super::{AtPool, BranchKey, Fixture, UndoPolicy, network, phase_two::roll_back, xid};

/// A pool whose phase-two round trips are counted.
pub(super) struct Counted {
    pub(super) pool: AtPool,
    network: network::Network,
}

impl Counted {
    pub(super) async fn new(f: &Fixture) -> Self {
        let (url, network) = network::start(&f.url).await;
        let pool = AtPool::builder(&url)
            .resource("test-db")
            .build(f.registrar.clone())
            .expect("a pool");
        Self { pool, network }
    }

    /// Starts to count. It uses the connection first, because the pool pings one that has been idle
    /// during a slow setup.
    pub(super) async fn start(&self) {
        drop(self.pool.phase_two().acquire().await.expect("connects"));
        self.take().await;
    }

    /// The round trips since the start, excluding sqlx's ping of a returned connection.
    pub(super) async fn take(&self) -> usize {
        let pool = self.pool.phase_two();
        while pool.num_idle() < pool.size() as usize {
            tokio::task::yield_now().await;
        }
        let release = 1;
        self.network.take_trips().saturating_sub(release)
    }

    pub(super) async fn close(self) {
        self.pool.phase_two().close().await;
    }
}

/// Counts the round trips of undoing a branch that ran only `sql`.
async fn trips_of_rollback(f: &Fixture, setup: &str, sql: &'static str) -> usize {
    let counted = Counted::new(f).await;
    let mut count = 0;
    // The first round prepares the statements.
    for round in 0..2 {
        f.execute(setup).await;
        f.registrar.release();
        f.branch(xid(round + 1), &[sql]).await.expect("commit");
        counted.start().await;
        let xid = xid(round + 1);
        let branch = f.registrar.done_branches(xid).pop().expect("committed");
        roll_back(
            &counted.pool,
            BranchKey { xid, branch },
            true,
            UndoPolicy::Check,
        )
        .await
        .expect("undone");
        count = counted.take().await;
    }
    counted.close().await;
    count
}

#[tokio::test]
async fn a_rollback_needs_seven_round_trips() {
    let f = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, v int)").await;
    let setup = "TRUNCATE t, undo_log; INSERT INTO t VALUES (7, 1), (8, 2)";
    for (sql, trips) in [
        // BEGIN, insert a marker if there is no record, read the record, describe the table, lock
        // the row, restore it, COMMIT.
        ("UPDATE t SET v = v + 1 WHERE id = 7", 7),
        // Similar rows share one statement.
        ("UPDATE t SET v = v + 1", 7),
        (
            "INSERT INTO t SELECT i, i FROM generate_series(11, 1010) i",
            8,
        ),
        ("DELETE FROM t WHERE id = 7", 7),
        // Undoing an INSERT also reads the cascading foreign keys.
        ("INSERT INTO t VALUES (9, 3)", 8),
    ] {
        assert_eq!(trips_of_rollback(&f, setup, sql).await, trips, "{sql}");
    }
}
