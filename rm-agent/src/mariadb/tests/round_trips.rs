//! Counts database round trips with a proxy.

use sqlx::MySql;

use super::{
    super::{
        catalog::{find_table, read_table, references::References},
        phase_two::roll_back,
        server::Server,
    },
    AtPool, BranchKey, Fixture, UndoPolicy, network, server, xid,
};
use crate::{
    at::statement::TableName,
    engine::{phase_two::finish::PhaseTwo as _, tests::run},
    limits::PHASE_TWO_LOCK_TIMEOUT,
};

/// How often a count is taken until it is the expected one. On a busy machine, the pings and queries
/// of the agent's other connections fall into it.
const ATTEMPTS: usize = 10;

/// The round trips of a transaction with this one statement: as a plain transaction, and as a
/// branch.
async fn trips(f: &Fixture, setup: &str, sql: &'static str) -> (usize, usize) {
    let (url, network) = network::start(&f.url).await;
    let pool = AtPool::builder(&url)
        .resource("test-db")
        // Disable the ping of idle connections, which would add a round trip.
        .pool_options(
            sqlx::mysql::MySqlPoolOptions::new()
                .max_connections(1)
                .test_before_acquire(false),
        )
        .build(f.registrar.clone())
        .expect("a pool");
    let mut counts = [usize::MAX; 2];
    // The first round prepares the statements. In any round, a slow statement can make the agent ask
    // whether it is blocked.
    for round in 0..4 {
        for (kind, count) in counts.iter_mut().enumerate() {
            f.execute(setup).await;
            f.registrar.release();
            // Wait for the driver's ping of the returned connection, so that it is not counted.
            while pool.plain().size() > 0 && pool.plain().num_idle() == 0 {
                tokio::task::yield_now().await;
            }
            network.take_trips();
            let mut tx = match kind {
                0 => pool.begin_plain().await.expect("begin"),
                _ => pool.begin_in(xid(round + 1)).await.expect("begin"),
            };
            sqlx::query(sql).bind(7).execute(&mut tx).await.expect(sql);
            tx.commit().await.expect("commit");
            *count = network.take_trips().min(*count);
        }
    }
    pool.plain().close().await;
    (counts[0], counts[1])
}

#[tokio::test]
async fn branch_adds_the_expected_round_trips_for_each_kind_of_statement() {
    let f = Fixture::new(
        "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, v INT);
         CREATE TABLE parent (id INT PRIMARY KEY); INSERT INTO parent VALUES (7);
         CREATE TABLE child (id INT PRIMARY KEY AUTO_INCREMENT, p INT REFERENCES parent (id));",
    )
    .await;
    let setup = "TRUNCATE t; INSERT INTO t VALUES (7, 1), (8, 2)";
    // The round trips beyond the three of a plain transaction, on MariaDB and on MySQL. `None`
    // means that the statement is refused on MySQL.
    let expected = [
        ("INSERT IGNORE INTO t (id) VALUES (9), (? + 10)", 1, Some(2)),
        // One more round trip finds the row lock of the duplicate key. On MySQL the statement runs
        // twice, because only some of its rows exist. Another one asks whether the key is NULL.
        ("INSERT IGNORE INTO t (id) VALUES (9), (?)", 3, Some(7)),
        // A statement that reads other rows counts the undos before, and looks for later ones after.
        ("INSERT INTO t (v) SELECT v FROM t WHERE id = ?", 3, None),
        (
            "INSERT INTO t (id) VALUES (?) ON DUPLICATE KEY UPDATE v = v + 1",
            2,
            Some(2),
        ),
        (
            "INSERT INTO t (id) VALUES (?) ON DUPLICATE KEY UPDATE v = v + 1 RETURNING v",
            0,
            None,
        ),
        (
            "INSERT INTO t (id) VALUES (? + 10) ON DUPLICATE KEY UPDATE v = v + 1",
            1,
            Some(2),
        ),
        // REPLACE needs one more round trip if it has rows to delete.
        ("REPLACE INTO t (id) VALUES (? + 10)", 2, Some(2)),
        ("REPLACE INTO t (id) VALUES (?)", 3, Some(3)),
        ("UPDATE t SET id = id + 10 WHERE id = ?", 2, Some(2)),
        ("UPDATE t SET v = v + 1 WHERE id = ?", 2, Some(2)),
        ("DELETE FROM t WHERE id = ?", 1, Some(1)),
        ("INSERT INTO t (v) VALUES (?)", 1, Some(1)),
        // A foreign key adds no round trip.
        ("INSERT INTO child (p) VALUES (?)", 1, Some(1)),
        ("INSERT INTO t (v) VALUES (?) RETURNING id", 0, None),
        ("SELECT v FROM t WHERE id = ? FOR UPDATE", 0, Some(0)),
        // The first read of a global transaction counts the undos.
        ("SELECT v FROM t WHERE id = ?", 1, Some(1)),
    ];
    let expected = expected.map(|(sql, on_mariadb, on_mysql)| {
        if server::is_mysql() {
            (sql, on_mysql)
        } else {
            (sql, Some(on_mariadb))
        }
    });
    for (sql, more) in expected {
        let Some(more) = more else { continue };
        // A write also reads its table's definition, and if it removes a key, the foreign keys.
        let removes = ["REPLACE", "DELETE", "SET id"]
            .iter()
            .any(|part| sql.contains(part));
        let checks = usize::from(!sql.starts_with("SELECT")) + usize::from(removes);
        assert_count(sql, (3, 3 + checks + more), async || {
            trips(&f, setup, sql).await
        })
        .await;
    }
}

#[tokio::test]
async fn commit_reads_the_definitions_of_all_its_tables_in_one_round_trip() {
    let f = Fixture::new(
        "CREATE TABLE a (id INT PRIMARY KEY AUTO_INCREMENT); CREATE TABLE b LIKE a; CREATE TABLE c LIKE a",
    )
    .await;
    let (url, network) = network::start(&f.url).await;
    let pool = f.another(&url, |builder| builder);
    // One for the definitions, and one for the undo record with the commit.
    assert_count("COMMIT", 2, async || {
        let mut tx = pool.begin_in(xid(1)).await.expect("begin");
        for table in ["a", "b", "c"] {
            let insert = format!("INSERT INTO {table} VALUES (NULL)");
            run(&mut tx, &insert).await.expect("inserts");
        }
        network.take_trips();
        tx.commit().await.expect("commit");
        network.take_trips()
    })
    .await;
}

async fn assert_count<T: Copy + PartialEq + std::fmt::Debug>(
    sql: &str,
    expected: T,
    count: impl AsyncFn() -> T,
) {
    let mut counted = Vec::new();
    while counted.last() != Some(&expected) {
        assert!(
            counted.len() < ATTEMPTS,
            "{sql}: {counted:?}, not {expected:?}"
        );
        counted.push(count().await);
    }
}

/// The round trips needed to undo a branch with this one statement.
async fn trips_of_rollback(f: &Fixture, setup: &str, sql: &'static str) -> usize {
    let (url, network) = network::start(&f.url).await;
    let pool = AtPool::builder(&url)
        .resource("test-db")
        .build(f.registrar.clone())
        .expect("a pool");
    // Waits for the driver's ping of each returned connection.
    let settled = async || {
        while pool.phase_two().num_idle() < pool.phase_two().size() as usize {
            tokio::task::yield_now().await;
        }
    };
    let release = 1;
    let mut count = 0;
    // The first two rounds load the table's incoming foreign keys and prepare the statements.
    for round in 0..3 {
        f.execute(setup).await;
        f.registrar.release();
        f.branch(xid(round + 1), &[sql]).await.expect("commit");
        settled().await;
        network.take_trips();
        let xid = xid(round + 1);
        let branch = f.registrar.done_branches(xid).pop().expect("committed");
        let key = BranchKey { xid, branch };
        roll_back(&pool, key, true, UndoPolicy::Check)
            .await
            .expect("undone");
        settled().await;
        count = network.take_trips() - release;
    }
    pool.phase_two().close().await;
    count
}

#[tokio::test]
async fn a_rollback_needs_six_or_seven_round_trips() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, v INT);").await;
    let setup = "TRUNCATE t; TRUNCATE undo_log; INSERT INTO t VALUES (7, 1), (8, 2)";
    for (sql, trips) in [
        // Read the undo record, read the columns, lock the rows, restore them, verify them, commit.
        ("UPDATE t SET v = v + 1 WHERE id = 7", 6),
        ("UPDATE t SET v = v + 1", 6),
        ("DELETE FROM t WHERE id = 7", 6),
        // An undo that deletes a row also checks for new foreign keys.
        ("INSERT INTO t (v) VALUES (3)", 7),
    ] {
        assert_count(sql, trips, async || trips_of_rollback(&f, setup, sql).await).await;
    }
}

#[tokio::test]
async fn batch_rollback_shares_round_trips_and_restores_lock_timeout() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY);").await;
    let (url, network) = network::start(&f.url).await;
    let pool = f.another(&url, |builder| builder);
    let settled = async || {
        while pool.phase_two().num_idle() < pool.phase_two().size() as usize {
            tokio::task::yield_now().await;
        }
    };
    let mut trips = usize::MAX;
    // The first two rounds prepare the statements.
    for first in [1, 101, 201, 301, 401] {
        let mut keys = Vec::new();
        for n in first..first + 40 {
            let insert = format!("INSERT INTO t VALUES ({n})");
            f.branch(xid(n), &[&insert]).await.expect("commit");
            keys.push(BranchKey {
                xid: xid(n),
                branch: 1,
            });
        }
        network.take_trips();
        assert_eq!(MySql::roll_back_batch(&pool, &keys).await, Ok(keys));
        settled().await;
        trips = network.take_trips().min(trips);
    }
    // The driver pings a connection when it is returned, and also if it has been idle for a while.
    // Once a second, a query between such pings asks whether there is a replica to wait for.
    assert!((7 + 1..=7 + 2 + 3).contains(&trips), "{trips}");
    let lock_wait = sqlx::query_scalar("SELECT CAST(@@innodb_lock_wait_timeout AS UNSIGNED)");
    let seconds: u64 = lock_wait
        .fetch_one(pool.phase_two())
        .await
        .expect("readable");
    assert_eq!(seconds, PHASE_TWO_LOCK_TIMEOUT.as_secs());
}

/// Each pool renews table metadata regularly, so reading it must be cheap.
#[tokio::test]
async fn reading_table_metadata_does_not_open_system_tables() {
    let f = Fixture::new(
        "CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE);
         CREATE TABLE child (id INT PRIMARY KEY, p INT, c INT,
           FOREIGN KEY (p) REFERENCES parent (id) ON DELETE SET NULL,
           FOREIGN KEY (c) REFERENCES parent (code) ON UPDATE CASCADE);",
    )
    .await;
    let mut connection = f
        .pool
        .plain()
        .acquire()
        .await
        .expect("a connection is free");
    let name = TableName {
        schema: None,
        name: "parent".to_owned(),
    };
    let mut used = Vec::new();
    for _ in 0..2 {
        let (_, made): (String, String) =
            sqlx::query_as("SHOW SESSION STATUS LIKE 'Created_tmp_tables'")
                .fetch_one(&mut *connection)
                .await
                .expect("it is counted");
        used.push(made.parse::<i64>().expect("a number"));
        let found = find_table(&mut connection, &name).await.expect("readable");
        let found = found.expect("it is there");
        let references = References::read(&mut connection, &found.schema).await;
        let references = references.expect("readable");
        let found = read_table(&mut connection, found, &references, Server::MariaDb).await;
        assert_eq!(found.expect("readable").table.incoming.len(), 2);
    }
    // Opening a system view creates temporary tables, so their number shows whether any were
    // opened.
    let made = used[1] - used[0];
    assert!(made < 30, "{made} temporary tables");
}
