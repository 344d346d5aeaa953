//! Tests work without an XID where PostgreSQL differs from the other databases.

use std::time::Duration;

use super::{Fixture, captured, network, xid};
use crate::{
    Error,
    engine::tests::{ordinary::compared, run},
    global_lock, is_retryable, local,
};

const STOCK: &str = "
CREATE TABLE stock (product integer PRIMARY KEY, count integer NOT NULL);
INSERT INTO stock VALUES (1, 10), (2, 20);
CREATE FUNCTION take(p integer) RETURNS void LANGUAGE sql AS 'UPDATE stock SET count = count - 1 WHERE product = p';";

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";
const TAKE_OTHER: &str = "UPDATE stock SET count = count - 1 WHERE product = 2";

#[tokio::test]
async fn generated_ordinary_work_gets_the_answers_of_sqlx_with_the_capture() {
    let pair = compared::pair::<sqlx::Postgres>().await;
    let installed = crate::schema::capture(&pair[0].url, &["log".to_owned()]).await;
    installed.expect("the capture is installed");
    compared::compare(&pair, 3, 200).await;
}

#[tokio::test]
async fn statements_without_rows_do_not_widen_the_wait_to_tables() {
    let f = Fixture::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.registrar.take_events();
    let mut tx = local(f.pool.begin()).await.expect("begins");
    for sql in [
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SELECT pg_notify('cache', 'x'), pg_advisory_lock(1), set_config('app.role', 'a', false)",
        TAKE_OTHER,
    ] {
        run(&mut tx, sql).await.expect(sql);
    }
    tx.commit().await.expect("its row is decided");
    assert_eq!(f.registrar.take_events(), []);
}

#[tokio::test]
async fn isolation_level_and_role_do_not_hide_undecided_rows() {
    let f = Fixture::new(STOCK).await;
    for first in [
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "SET LOCAL search_path = pg_temp",
    ] {
        let mut tx = local(f.pool.begin()).await.expect("begins");
        run(&mut tx, first).await.expect(first);
        run(&mut tx, "SELECT 1").await.expect("takes the snapshot");
        let undecided = ["DELETE FROM stock WHERE product = 1"];
        f.branch(xid(1), &undecided).await.expect("commits");
        let insert = run(&mut tx, "INSERT INTO public.stock VALUES (1, 0)").await;
        insert.expect("the key is free for now");
        let error = tx.commit().await.expect_err(first);
        assert!(
            matches!(Error::from_sqlx(&error), Some(Error::Refused(_))),
            "{error}"
        );
        f.registrar.end(xid(1));
        f.execute("DELETE FROM undo_log; INSERT INTO stock VALUES (1, 10)")
            .await;
    }
}

#[tokio::test]
async fn capture_narrows_the_wait_of_a_function_to_its_rows() {
    let f = captured(STOCK, &[]).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    local(run(&f.pool, "SELECT take(2)"))
        .await
        .expect("another row");
    let error = local(run(&f.pool, "SELECT take(1)"))
        .await
        .expect_err("held");
    assert!(
        matches!(Error::from_sqlx(&error), Some(Error::Refused(_))),
        "{error}"
    );
}

#[tokio::test]
async fn write_with_unknown_rows_gives_way_to_an_undo() {
    let f = Fixture::with(STOCK, |pool| pool.lock_wait(Duration::from_secs(3_600))).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    let mut tx = local(f.pool.begin()).await.expect("begins");
    run(&mut tx, "SELECT take(1)").await.expect("runs");
    let (committed, undone) = tokio::join!(tx.commit(), f.roll_back_patiently(xid(1)));
    assert!(is_retryable(&committed.expect_err("it is in the way")));
    undone.expect("the row is restored");
    assert_eq!(
        f.numbers("SELECT count FROM stock ORDER BY 1").await,
        [10, 20]
    );
}

#[tokio::test]
async fn branch_follows_a_search_path_that_ordinary_work_has_left() {
    let tenant = "CREATE SCHEMA tenant; CREATE TABLE tenant.stock (product integer PRIMARY KEY, count integer);
                  INSERT INTO tenant.stock VALUES (3, 30);";
    let f = Fixture::new(&format!("{STOCK} {tenant}")).await;
    let pool = f.another(&f.url, |pool| pool.max_connections(1));
    let take = "UPDATE stock SET count = count - 1 WHERE product = 3";
    assert_eq!(local(run(&pool, take)).await.expect("runs"), 0);
    let set = local(run(&pool, "SET search_path = tenant, public")).await;
    set.expect("sets");
    let mut tx = pool.begin_in(xid(1)).await.expect("begins");
    assert_eq!(run(&mut tx, take).await.expect("runs"), 1);
    tx.commit().await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("rolls back");
    assert_eq!(f.numbers("SELECT count FROM tenant.stock").await, [30]);
}

/// A `global_lock` scope sends the same, except that it asks the coordinator instead of the database.
#[tokio::test]
async fn ordinary_write_takes_four_round_trips() {
    let f = Fixture::new(STOCK).await;
    let (url, network) = network::start(&f.url).await;
    let pool = f.another(&url, |pool| pool);
    let mut connection = local(pool.acquire()).await.expect("connects");
    let mut fewest = [usize::MAX; 2];
    // Preparing the statement and renewing its plan cost further round trips.
    for _ in 0..10 {
        network.take_trips();
        local(run(&mut *connection, TAKE)).await.expect("runs");
        fewest[0] = fewest[0].min(network.take_trips());
        global_lock(run(&mut *connection, TAKE))
            .await
            .expect("runs");
        fewest[1] = fewest[1].min(network.take_trips());
    }
    assert_eq!(fewest, [4, 3]);
}

/// The lookup of a missed row runs on another connection, which would wait for the table forever.
#[tokio::test]
async fn write_that_misses_a_row_of_its_own_locked_table_waits_for_the_table() {
    const WORK: [&str; 2] = ["LOCK TABLE stock", "DELETE FROM stock WHERE product = 1"];
    let f = Fixture::with(STOCK, |pool| pool.lock_wait(Duration::from_millis(200))).await;
    f.branch(xid(1), &WORK[1..]).await.expect("commits");
    let error = f.branch(xid(2), &WORK).await.expect_err("undecided");
    assert!(is_retryable(&error), "{error}");
    f.registrar.end(xid(1));
    f.branch(xid(2), &WORK).await.expect("it is decided");
    let mut tx = local(f.pool.begin()).await.expect("begins");
    for sql in WORK {
        run(&mut tx, sql).await.expect(sql);
    }
    tx.commit().await.expect("commits");
}

#[tokio::test]
async fn write_needs_no_privilege_beyond_its_own() {
    const LIMITED: &str = "
    DO $$ BEGIN CREATE ROLE accede_clerk; EXCEPTION WHEN duplicate_object OR unique_violation THEN END $$;
    CREATE TABLE audit (id integer PRIMARY KEY);
    CREATE TABLE feedback (id integer PRIMARY KEY);
    CREATE TABLE member (id integer PRIMARY KEY, name text, password text);
    INSERT INTO member VALUES (1, 'Ann', 'secret');
    GRANT INSERT ON audit TO accede_clerk;
    GRANT ALL ON feedback TO accede_clerk;
    ALTER TABLE feedback ENABLE ROW LEVEL SECURITY;
    CREATE POLICY only_writes ON feedback FOR INSERT WITH CHECK (true);
    GRANT SELECT (id, name), UPDATE (name) ON member TO accede_clerk;";
    let f = Fixture::new(LIMITED).await;
    let mut tx = local(f.pool.begin()).await.expect("begins");
    for sql in [
        "SET LOCAL ROLE accede_clerk",
        "INSERT INTO audit VALUES (1)",
        "INSERT INTO feedback VALUES (2)",
        "SELECT name FROM member WHERE id = 1 FOR UPDATE",
        "UPDATE member SET name = 'Anna' WHERE id = 1",
    ] {
        run(&mut tx, sql).await.expect(sql);
    }
    tx.commit().await.expect("commits");
    let written = f.numbers("TABLE audit UNION ALL TABLE feedback ORDER BY 1");
    assert_eq!(written.await, [1, 2]);
}

#[tokio::test]
async fn statements_of_a_script_share_an_implicit_transaction() {
    let f = Fixture::new(STOCK).await;
    let set = |count| format!("UPDATE stock SET count = {count} WHERE product = 1");
    for (script, expected) in [
        (format!("{}; SELECT 1 / 0; COMMIT", set(1)), 10),
        (format!("{}; COMMIT; {}; SELECT 1 / 0", set(2), set(3)), 2),
        (format!("{}; BEGIN; {}; ROLLBACK", set(4), set(5)), 2),
        (format!("BEGIN; {}; ROLLBACK; {}", set(6), set(7)), 7),
    ] {
        let ran = local(sqlx::raw_sql(sqlx::AssertSqlSafe(script.clone())).execute(&f.pool)).await;
        assert_eq!(ran.is_err(), script.contains("1 / 0"), "{script}: {ran:?}");
        let count = sqlx::query_scalar::<_, i64>("SELECT count::int8 FROM stock WHERE product = 1");
        assert_eq!(
            count.fetch_one(f.pool.plain()).await.expect("reads"),
            expected,
            "{script}"
        );
    }
}

#[tokio::test]
async fn write_after_a_canceled_script_commits_on_its_own() {
    let f = Fixture::new(STOCK).await;
    let mut holder = f.pool.plain().begin().await.expect("begins");
    let hold = sqlx::raw_sql(TAKE_OTHER).execute(&mut *holder);
    hold.await.expect("locks");
    local(async {
        let mut connection = f.pool.acquire().await.expect("connects");
        let script = sqlx::AssertSqlSafe(format!("{TAKE}; {TAKE_OTHER}; COMMIT"));
        let blocked = sqlx::raw_sql(script).execute(&mut *connection);
        let canceled = tokio::time::timeout(Duration::from_millis(200), blocked).await;
        assert!(canceled.is_err(), "{canceled:?}");
        holder.rollback().await.expect("unlocks");
        let write = sqlx::raw_sql(TAKE).execute(&mut *connection);
        write.await.expect("writes");
    })
    .await;
    let counts = f.numbers("SELECT count::int8 FROM stock ORDER BY product");
    assert_eq!(counts.await, [9, 20]);
}
