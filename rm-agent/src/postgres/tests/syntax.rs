//! Tests statements with unusual or long text.

use accede_test_servers::until;
use sqlx::{Postgres, QueryBuilder};

use super::{Fixture, captured, suite::run, xid};

#[tokio::test]
async fn parts_of_json_and_arrays_are_assigned_and_undone() {
    let f = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY, d jsonb, a int[], v text);
         INSERT INTO t VALUES (1, '{\"a\": {\"b\": 1}}', '{1,2}', 'x')",
    )
    .await;
    let before = f.dump("t").await;
    let statements = [
        "UPDATE t SET d['a']['b'] = '2', a[2] = a[1] + 6, v = U&'\\0061!' WHERE d['a']['b'] = '1'",
        "UPDATE t SET v = v || U&'!0062' UESCAPE '!', d['c'] = '3'",
        "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET a[3] = 9",
    ];
    f.branch(xid(1), &statements).await.expect("runs");
    assert_eq!(
        f.dump("t").await,
        [r#"(1,"{""a"": {""b"": 2}, ""c"": 3}","{1,7,9}",a!b)"#]
    );
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, before);
}

#[tokio::test]
async fn a_statement_may_have_as_many_parameters_as_the_database_takes() {
    let f = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int, c int, d int, e int, f int)",
    )
    .await;
    let mut insert = QueryBuilder::<Postgres>::new("INSERT INTO t ");
    let rows = 65_535 / 7;
    insert.push_values(0..rows, |mut row, id| {
        for value in 0..7 {
            row.push_bind(id + value);
        }
    });
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let done = insert.build().execute(&mut tx).await.expect("runs");
    assert_eq!(done.rows_affected(), rows as u64);
    tx.commit().await.expect("commit");
}

#[tokio::test]
async fn unparsed_statement_fails_if_a_row_that_it_missed_is_restored() {
    let f = captured(
        "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1), (2)",
        &[],
    )
    .await;
    f.branch(xid(1), &["DELETE FROM t WHERE id = 1"])
        .await
        .expect("runs");

    // Only the statement as a whole is beyond the planner, so the row's key is known.
    let nested = "WITH d AS (DELETE FROM t WHERE id = 7 RETURNING 1) SELECT count(*) FROM d";
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
    run(&mut tx, nested)
        .await
        .expect("another row does not wait");
    assert_eq!(
        f.registrar.last_check().expect("a check").row_locks.len(),
        1
    );

    let update = "UPDATE t SET v = (1 BETWEEN SYMMETRIC 2 AND 0)::text WHERE id =";
    run(&mut tx, &format!("{update} 2"))
        .await
        .expect("a row that was found does not wait");
    let undo = async {
        let polls = "SELECT count(*) FROM pg_stat_activity
                     WHERE datname = current_database() AND query LIKE 'SELECT DISTINCT xid%ANY%'";
        let waits = until(async || {
            (f.number(polls).await > 0)
                .then_some(())
                .ok_or_else(|| sqlx::Error::RowNotFound.into())
        });
        waits.await.expect("the statement waits");
        f.roll_back(xid(1), 1).await.expect("undone");
    };
    let misses = format!("{update} 1");
    let (missed, ()) = tokio::join!(run(&mut tx, &misses), undo);
    let error = missed.expect_err("the row has returned");
    assert!(crate::is_retryable(&error), "{error}");
}
