//! Tests statements with unusual or long text.

use sqlx::{Postgres, QueryBuilder};

use super::{Fixture, xid};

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
