//! Tests phase one: statements, registration and commit.

use sqlx::Row as _;

use super::{Fixture, inside, network, registrar::Event, xid};
use crate::{AtPool, Error};

const STOCK: &str = "
CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL, name text UNIQUE);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);";

#[tokio::test]
async fn an_update_is_registered_and_undone() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    let xid = xid(1);
    inside(xid, async {
        let mut tx = f.pool.begin().await.expect("begin");
        assert_eq!(tx.xid(), Some(xid));
        let left: i64 = sqlx::query_scalar(
            "UPDATE stock SET count = count - $1 WHERE product = $2 AND count >= $1 RETURNING count",
        )
        .bind(3_i64)
        .bind(1_i64)
        .fetch_one(&mut tx)
        .await
        .expect("update");
        assert_eq!(left, 7);
        let done = sqlx::query("UPDATE stock SET count = 0 WHERE product > 1")
            .execute(&mut tx)
            .await
            .expect("update");
        assert_eq!(done.rows_affected(), 2);
        tx.commit().await.expect("commit");
    })
    .await;
    assert_eq!(
        f.registrar.events(),
        [Event::Registered(xid, 1, 3), Event::Done(xid, 1)]
    );
    assert_ne!(f.dump("stock").await, before);
    f.roll_back(xid, 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
    f.roll_back(xid, 1).await.expect("a repeat does nothing");
}

#[tokio::test]
async fn inserts_and_deletes_are_undone() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    let xid = xid(2);
    let mut tx = f.pool.begin_in(xid).await.expect("begin");
    let rows = sqlx::query(
        "INSERT INTO stock AS s (product, count, name) VALUES ($1, 1, 'x'), (5, 5, NULL) \
         RETURNING *, s.count + 1 AS more -- the end",
    )
    .bind(4_i64)
    .fetch_all(&mut tx)
    .await
    .expect("insert");
    assert_eq!(
        rows.iter()
            .map(|r| r.get::<i64, _>("product"))
            .collect::<Vec<_>>(),
        [4, 5]
    );
    assert_eq!(rows[0].get::<i64, _>("more"), 2);
    let gone = sqlx::query("DELETE FROM stock WHERE product IN (SELECT 2 UNION SELECT 4)")
        .execute(&mut tx)
        .await
        .expect("delete");
    assert_eq!(gone.rows_affected(), 2);
    tx.commit().await.expect("commit");
    // Five row locks: the primary keys 2, 4 and 5, and the unique names b and x.
    assert_eq!(f.registrar.events()[0], Event::Registered(xid, 1, 5));
    f.roll_back(xid, 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
}

/// Row images hold multirange values as text instead of in binary format.
#[tokio::test]
async fn insert_with_multirange_key_is_undone() {
    let f = Fixture::new("CREATE TABLE slot (times int4multirange PRIMARY KEY)").await;
    let insert = "INSERT INTO slot VALUES ('{[1,3)}')";
    f.branch(xid(1), &[insert]).await.expect("commit");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("slot").await, [""; 0]);
}

/// Waits until all connections are back in the pool.
async fn settled(pool: &AtPool) {
    while pool.plain().num_idle() < pool.plain().size() as usize {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_foreign_key_costs_a_branch_no_round_trip() {
    let f = Fixture::new(
        "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (7);
         CREATE TABLE child (id int PRIMARY KEY, p int REFERENCES parent)",
    )
    .await;
    let (url, network) = network::start(&f.url).await;
    let pool = AtPool::builder(&url)
        .resource("test-db")
        .max_connections(1)
        .build(f.registrar.clone())
        .expect("a pool");
    let mut count = 0;
    // The first round prepares the statements and reads the catalog.
    for round in 1..=2 {
        settled(&pool).await;
        network.take_trips();
        let mut tx = pool.begin_in(xid(round)).await.expect("begin");
        let insert = sqlx::query("INSERT INTO child VALUES ($1, 7)").bind(round as i32);
        insert.execute(&mut tx).await.expect("insert");
        tx.commit().await.expect("commit");
        settled(&pool).await;
        count = network.take_trips();
    }
    // sqlx pings a connection when it is returned to the pool.
    let release = 1;
    assert_eq!(count, 3 + release);
}

#[tokio::test]
async fn branch_costs_three_round_trips_and_one_registration() {
    let f = Fixture::new(STOCK).await;
    let (url, network) = network::start(&f.url).await;
    let pool = AtPool::builder(&url)
        .resource("test-db")
        .max_connections(1)
        .build(f.registrar.clone())
        .expect("a pool");
    let update = "UPDATE stock SET count = count - 1 WHERE product = $1";
    let run = |number| {
        let pool = &pool;
        async move {
            let mut tx = pool.begin_in(xid(number)).await.expect("begin");
            sqlx::query(update)
                .bind(1_i64)
                .execute(&mut tx)
                .await
                .expect("update");
            tx.commit().await.expect("commit");
        }
    };
    // The first run prepares the statement and reads the catalog.
    run(10).await;
    f.registrar.release();
    f.registrar.take_events();
    settled(&pool).await;
    network.take_trips();
    run(11).await;
    // sqlx pings a connection when it is returned, which happens here once it has been idle for a
    // while.
    let release = 1;
    settled(&pool).await;
    assert_eq!(network.take_trips(), 3 + release);
    assert_eq!(f.registrar.take_events().len(), 2, "registered and done");

    // A plain transaction takes the same round trips as with sqlx.
    let plain = |number: i64| {
        let pool = &pool;
        async move {
            let mut tx = pool.begin_plain().await.expect("begin");
            sqlx::query(update)
                .bind(number)
                .execute(&mut tx)
                .await
                .expect("update");
            tx.commit().await.expect("commit");
        }
    };
    plain(1).await;
    settled(&pool).await;
    network.take_trips();
    plain(1).await;
    settled(&pool).await;
    assert_eq!(network.take_trips(), 3 + release);
    assert!(f.registrar.take_events().is_empty());

    // A statement executed on the pool is its own branch, with the same number of round trips.
    f.registrar.release();
    inside(xid(12), async {
        sqlx::query(update)
            .bind(1_i64)
            .execute(&pool)
            .await
            .expect("runs on the pool");
    })
    .await;
    settled(&pool).await;
    assert_eq!(network.take_trips(), 3 + release);
    assert_eq!(f.registrar.take_events().len(), 2);
}

/// The sequence advances exactly as it would outside a global transaction.
#[tokio::test]
async fn conflicting_insert_consumes_one_sequence_value() {
    let f = Fixture::new("CREATE TABLE visitor (id SERIAL PRIMARY KEY, email TEXT UNIQUE)").await;
    let visit = "INSERT INTO visitor (email) VALUES ('a') ON CONFLICT DO NOTHING";
    f.branch(xid(20), &[visit, visit]).await.expect("commit");
    f.registrar.release();
    f.branch(xid(21), &[visit]).await.expect("commit");
    let next: i64 = sqlx::query_scalar("SELECT nextval('visitor_id_seq')")
        .fetch_one(f.pool.plain())
        .await
        .expect("a number");
    assert_eq!(next, 4);
}

#[tokio::test]
async fn select_for_update_checks_global_row_locks() {
    let f = Fixture::new(STOCK).await;
    f.branch(xid(40), &["UPDATE stock SET count = 5 WHERE product = 1"])
        .await
        .expect("commit");
    let read = |number, sql: &'static str| {
        let f = &f;
        async move {
            let mut tx = f.pool.begin_in(xid(number)).await?;
            match sqlx::query(sql).fetch_one(&mut tx).await {
                Ok(row) => tx.commit().await.map(|()| row.get::<i64, _>(0)),
                Err(error) => {
                    tx.rollback().await?;
                    Err(error)
                }
            }
        }
    };
    let plain = read(41, "SELECT count FROM stock WHERE product = 1")
        .await
        .expect("dirty read");
    assert_eq!(plain, 5);
    for sql in [
        "SELECT count FROM stock WHERE product = 1 FOR UPDATE",
        "SELECT s.count, s.* FROM stock s JOIN stock t USING (product) WHERE product = 1 FOR NO KEY UPDATE OF s",
        "SELECT count FROM stock WHERE product = 1 FOR SHARE NOWAIT",
    ] {
        let error = read(42, sql).await.expect_err("held");
        assert!(
            matches!(Error::from_sqlx(&error), Some(Error::Refused(_))),
            "{error}"
        );
    }
    f.registrar.take_events();
    let free = read(43, "SELECT count FROM stock WHERE product = 2 FOR UPDATE").await;
    assert_eq!(free.expect("free"), 20);
    assert_eq!(f.registrar.events(), [Event::Checked(xid(43), 1)]);
}

#[tokio::test]
async fn branch_commit_forces_synchronous_commit_on() {
    let f = Fixture::new(STOCK).await;
    let options: sqlx::postgres::PgConnectOptions = f.url.parse().expect("a URL");
    f.execute(
        "CREATE TABLE seen (setting text);
         CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS
         'BEGIN INSERT INTO seen VALUES (current_setting(''synchronous_commit'')); RETURN NEW; END';
         CREATE TRIGGER see AFTER INSERT ON undo_log FOR EACH ROW EXECUTE FUNCTION see()",
    )
    .await;
    let pool = AtPool::builder(&f.url)
        .resource("test-db")
        .connect_options(options.options([("synchronous_commit", "off")]))
        .build(f.registrar.clone())
        .expect("a pool");
    let mut tx = pool.begin_in(xid(1)).await.expect("begin");
    sqlx::query("DELETE FROM stock")
        .execute(&mut tx)
        .await
        .expect("delete");
    tx.commit().await.expect("commit");
    assert_eq!(f.dump("seen").await, ["(on)"]);
}

/// Releases before migration 0008 wrote no keys, and migrations rewrite no record.
#[tokio::test]
async fn a_record_from_before_migration_0008_is_undone() {
    let f = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)")
        .await;
    f.branch(xid(1), &["UPDATE t SET n = 2"])
        .await
        .expect("commits");
    f.execute("UPDATE undo_log SET row_keys = NULL, written_by = NULL")
        .await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.number("SELECT n::int8 FROM t").await, 1);
}
