//! Tests writes that give their keys: many at once, or in another form than they are stored.

use sqlx::AssertSqlSafe;

use super::{
    super::keys::{MAX_ALTERNATIVES, MAX_LIST_VALUES},
    Fixture, inside, xid,
};

#[tokio::test]
async fn writes_to_more_rows_than_a_condition_has_alternatives_are_undone() {
    let f = Fixture::new("").await;
    let rows = MAX_ALTERNATIVES + 4;
    let mut number = 0;
    for (kind, value) in [
        ("BIGINT UNSIGNED", "18446744073709551614"),
        ("VARCHAR(9) CHARACTER SET latin1", "é"),
        ("BINARY(4)", "ab"),
        ("DECIMAL(30, 2)", "1234567890123456789012.345"),
        ("DATETIME", "2025-03-04 10:11:12.789"),
        (
            "TIMESTAMP(1) DEFAULT '2020-01-01'",
            "2025-03-04 10:11:12.789",
        ),
        ("DATE", "2025-03-04 23:59:59.789"),
        ("ENUM('b', 'a')", "a"),
    ] {
        let table = format!("t{number}");
        let columns =
            format!("n INT, id BIGINT, k {kind}, code BIGINT UNIQUE, PRIMARY KEY (id, k)");
        f.execute(&format!("CREATE TABLE {table} ({columns})"))
            .await;
        let values = vec!["(?, ?, ?, ?)"; rows].join(", ");
        let mut states = Vec::new();
        for sql in [
            format!("INSERT INTO {table} VALUES {values}"),
            format!("REPLACE INTO {table} VALUES {values}"),
            format!("INSERT INTO {table} VALUES {values} ON DUPLICATE KEY UPDATE n = 0"),
            format!("UPDATE {table} SET n = n + 1"),
            format!("DELETE FROM {table} WHERE n IN (SELECT 1)"),
        ] {
            number += 1;
            let mut query = sqlx::query(AssertSqlSafe(sql.clone()));
            // As doubles, neighboring ids would be equal.
            for id in (1_i64 << 60..).take(sql.matches('?').count() / 4) {
                query = query.bind(number).bind(id.to_string()).bind(value).bind(id);
            }
            states.push((number, f.dump(&table).await));
            let done = inside(xid(number), query.execute(&f.pool)).await;
            let done = done.unwrap_or_else(|error| panic!("{kind}, {sql:.30}: {error}"));
            assert!(done.rows_affected() >= rows as u64, "{kind}, {sql:.30}");
            f.registrar.release();
        }
        for (number, before) in states.into_iter().rev() {
            f.roll_back(xid(number), 1).await.expect(kind);
            assert_eq!(f.dump(&table).await, before, "{kind}");
        }
    }
}

#[tokio::test]
async fn null_or_zero_bound_to_an_auto_increment_key_has_it_generated() {
    let f = Fixture::new(
        "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, n INT); CREATE TABLE twin LIKE t",
    )
    .await;
    let mut number = 0;
    for ids in [
        [None, None],
        [Some(0), Some(0)],
        [Some(50), None],
        [Some(7), Some(8)],
    ] {
        for ending in ["", " ON DUPLICATE KEY UPDATE n = 0"] {
            number += 1;
            f.execute("TRUNCATE t; TRUNCATE twin").await;
            let insert = |table: &str| {
                let sql = format!("INSERT INTO {table} (n, id) VALUES (?, ?), (?, ?){ending}");
                sqlx::query(AssertSqlSafe(sql))
                    .bind(1)
                    .bind(ids[0])
                    .bind(2)
                    .bind(ids[1])
            };
            let here = inside(xid(number), insert("t").execute(&f.pool)).await;
            let there = insert("twin").execute(f.pool.plain()).await;
            let [here, there] = [here, there].map(|done| done.expect("inserts").last_insert_id());
            assert_eq!(here, there, "{ids:?}{ending}");
            assert_eq!(f.dump("t").await, f.dump("twin").await);
            f.roll_back(xid(number), 1).await.expect("undone");
            f.registrar.release();
            assert_eq!(f.number("SELECT COUNT(*) FROM t").await, 0);
        }
    }
}

#[tokio::test]
async fn sequence_table_reports_its_value_through_last_insert_id() {
    let f = Fixture::new(
        "CREATE TABLE seq (id INT PRIMARY KEY, v INT); INSERT INTO seq VALUES (1, 41)",
    )
    .await;
    let next = sqlx::query("UPDATE seq SET v = LAST_INSERT_ID(v + 1) LIMIT ?").bind(1);
    let done = inside(xid(1), next.execute(&f.pool)).await;
    assert_eq!(done.expect("updates").last_insert_id(), 42);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.number("SELECT v FROM seq").await, 41);
}

#[tokio::test]
async fn prepared_insert_of_more_keys_than_fit_a_list_finds_its_rows_each_time() {
    let setup = "CREATE TABLE t (id BIGINT PRIMARY KEY, n INT)";
    let f = Fixture::with(setup, |builder| builder.max_connections(1)).await;
    let sql = format!(
        "INSERT INTO t VALUES {}",
        ["(?, ?)"; MAX_LIST_VALUES + 1].join(", ")
    );
    for number in 1..=3 {
        let mut insert = sqlx::query(AssertSqlSafe(sql.clone()));
        for id in (number * 10_000..).take(MAX_LIST_VALUES + 1) {
            insert = insert.bind(id).bind(number);
        }
        inside(xid(number), insert.execute(&f.pool))
            .await
            .expect("inserts");
    }
    f.roll_back(xid(2), 1).await.expect("undone");
    assert_eq!(
        f.numbers("SELECT DISTINCT n FROM t ORDER BY n").await,
        [1, 3]
    );
}
