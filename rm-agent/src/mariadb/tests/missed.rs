//! Tests that a statement which looks for a deleted row waits for that row's locks, however it
//! spells the key values.

use super::{Fixture, is_held, server, xid};

const KINDS: &str = "
CREATE TABLE kind (
  id INT(6) UNSIGNED ZEROFILL PRIMARY KEY, small TINYINT UNIQUE, large BIGINT UNSIGNED UNIQUE,
  price DECIMAL(10,2) UNIQUE, moment DATETIME(3) UNIQUE, seen TIMESTAMP(6) NULL UNIQUE,
  day DATE UNIQUE, name VARCHAR(20) UNIQUE, exact VARCHAR(20) COLLATE utf8mb4_bin UNIQUE,
  old CHAR(5) CHARACTER SET latin1 UNIQUE, raw BINARY(4) UNIQUE, state ENUM('new', 'paid') UNIQUE,
  mark ENUM('3', 'it''s|)', '1') CHARACTER SET latin1 UNIQUE, flags SET('a', 'b', 'c') UNIQUE,
  year YEAR UNIQUE, address /*M! INET6 */ /*!80000 CHAR(9) */ UNIQUE, text TEXT, note VARCHAR(20), UNIQUE (text(3)));
INSERT INTO kind VALUES (7, -5, 18446744073709551615, 1.5, '2024-01-05 10:00', '2024-01-05 10:00',
  '2024-01-05', 'Ann', 'Ann', 'Bär', 'ab', 'paid', '1', 'a,c', 1999, '::1', 'abcdef', '');";

/// For each column: the stored value in another spelling, and a different value.
const VALUES: &[(&str, &str, &str)] = &[
    ("id", "7", "8"),
    ("small", "-5", "5"),
    ("large", "18446744073709551615", "18446744073709551614"),
    ("price", "1.500", "1.51"),
    ("moment", "2024-1-5 10:00:00", "2024-1-5 10:00:01"),
    ("seen", "2024-01-05 10:00:00.0", "2024-01-05 10:00:00.1"),
    ("day", "20240105", "20240106"),
    ("name", "aNN ", "an"),
    ("exact", "Ann", "ann"),
    ("old", "bär", "b?r"),
    ("raw", "ab\0\0", "abc"),
    ("state", "paid", "new"),
    ("mark", "1", "3"),
    ("flags", "A,c", "a,b"),
    ("year", "1999", "1998"),
    ("address", "0:0::1", "::2"),
    ("text", "ABC", "ab"),
];

#[tokio::test]
async fn statement_waits_for_deleted_row_however_its_key_value_is_spelled() {
    let f = Fixture::new(KINDS).await;
    f.branch(xid(1), &["DELETE FROM kind"])
        .await
        .expect("it runs");
    let delete = async |condition: String, values: &[&str]| {
        let mut tx = f.pool.begin_in(xid(2)).await?;
        let sql = format!("DELETE FROM kind WHERE {condition}");
        let mut query = sqlx::query(sqlx::AssertSqlSafe(sql));
        for value in values {
            query = query.bind((*value).to_owned());
        }
        query.execute(&mut tx).await?;
        tx.commit().await
    };
    for &(column, same, other) in VALUES {
        if column == "address" && server::is_mysql() {
            continue; // MySQL has no INET6 type.
        }
        for (value, held) in [(same, true), (other, false)] {
            let literal = format!("{column} = '{value}'");
            let found = delete(literal.clone(), &[]).await;
            assert_eq!(is_held(found, &literal), held, "{literal}");
            // The same value as a parameter, between other parameters.
            let condition = format!("note <> ? AND {column} = ? AND note <> ?");
            let found = delete(condition, &["x", value, "y"]).await;
            assert_eq!(is_held(found, column), held, "{column}: {value}");
        }
    }
}

#[tokio::test]
async fn statement_waits_for_deleted_row_wherever_its_key_parameters_are() {
    let f = Fixture::new(
        "CREATE TABLE part (shop INT, id INT, code VARCHAR(9) UNIQUE, n INT, PRIMARY KEY (shop, id));
         INSERT INTO part VALUES (1, 5, 'a', 0)",
    )
    .await;
    f.branch(xid(1), &["DELETE FROM part"])
        .await
        .expect("it runs");
    for (sql, values, held) in [
        (
            "UPDATE part SET n = ? WHERE shop = ? AND id IN (?, ?)",
            &[0, 1, 4, 5][..],
            true,
        ),
        (
            "UPDATE part SET n = ? WHERE shop = ? AND id IN (?, ?)",
            &[0, 2, 4, 5],
            false,
        ),
        (
            "UPDATE part SET n = ? WHERE id IN (?, ?) AND n > ? AND shop = ?",
            &[0, 4, 5, 0, 1],
            true,
        ),
        (
            "UPDATE part SET n = ? WHERE id IN (?, ?) AND n > ? AND shop = ?",
            &[1, 4, 6, 5, 1],
            false,
        ),
        (
            "DELETE FROM part WHERE (shop, id) IN ((?, ?), (?, ?))",
            &[5, 1, 1, 5],
            true,
        ),
        (
            "DELETE FROM part WHERE (shop, id) IN ((?, ?), (?, ?))",
            &[5, 1, 1, 6],
            false,
        ),
        (
            "DELETE FROM part WHERE id = ? + 1 AND shop = ?",
            &[4, 1],
            false,
        ),
        (
            "SELECT n FROM part WHERE id = ? AND shop = ? LIMIT ? FOR UPDATE",
            &[5, 1, 1],
            true,
        ),
    ] {
        let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
        let mut query = sqlx::query(sql);
        for value in values {
            query = query.bind(value);
        }
        let found = query.execute(&mut tx).await.map(drop);
        assert_eq!(is_held(found, sql), held, "{sql} {values:?}");
    }
}

#[tokio::test]
async fn large_insert_ignore_waits_for_locked_duplicate() {
    let f = Fixture::new(
        "CREATE TABLE event (id INT PRIMARY KEY, name VARCHAR(20) UNIQUE, n INT);
         INSERT INTO event VALUES (2000, 'first', 0)",
    )
    .await;
    let sql = "INSERT INTO event VALUES (1999, 'x1999', 0)";
    f.branch(xid(1), &[sql]).await.expect("it runs");
    let rows = vec!["(?, ?, 0)"; 2000].join(", ");
    let sql = format!("INSERT IGNORE INTO event VALUES {rows}");
    let mut query = sqlx::query(sqlx::AssertSqlSafe(sql));
    for number in 1..=2000 {
        query = query.bind(number).bind(format!("x{number}"));
    }
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
    let found = query.execute(&mut tx).await.map(drop);
    assert!(is_held(found, "one duplicate row may still be undone"));
}

#[tokio::test]
async fn lock_check_for_a_row_that_was_not_found_does_not_scan_table() {
    let f = Fixture::new(
        "CREATE TABLE long_one (id INT PRIMARY KEY, name VARCHAR(20) UNIQUE, n INT);
         INSERT INTO long_one SELECT seq, CONCAT('x', seq), 0 FROM seq_1_to_5000",
    )
    .await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    // The first pass also reads the catalog, whose size depends on the other tests.
    let mut totals: Vec<u64> = Vec::new();
    for _ in 0..2 {
        for sql in [
            "UPDATE long_one SET n = 1 WHERE id = 5001",
            "UPDATE long_one SET n = 1 WHERE name = 'x77' AND n = 3",
            "INSERT IGNORE INTO long_one VALUES (7, 'x8', 0)",
        ] {
            let done = sqlx::query(sql).execute(&mut tx).await.expect(sql);
            assert_eq!(done.rows_affected(), 0);
        }
        let counts: Vec<(String, String)> =
            sqlx::query_as("SHOW SESSION STATUS LIKE 'Handler_read%'")
                .fetch_all(&mut tx)
                .await
                .expect("readable");
        let count = |(_, count): &(String, String)| count.parse::<u64>().expect("a number");
        totals.push(counts.iter().map(count).sum());
    }
    let read = totals[1] - totals[0];
    assert!(read < 5000, "{read} rows were read");
}
