//! Tests which reads and stored functions a branch accepts.

use sqlx::{AssertSqlSafe, Executor as _};

use super::{AtPool, Fixture, codes::error_number, server, suite::run, xid};
use crate::at::mysql::functions::trusted_names;

const SCHEMA: &str = "
CREATE TABLE item (id INT PRIMARY KEY, sort INT, name VARCHAR(20));
INSERT INTO item VALUES (1, 5, 'a'), (2, 6, 'b');
CREATE TABLE log (id INT AUTO_INCREMENT PRIMARY KEY);
CREATE FUNCTION noted(n INT) RETURNS INT DETERMINISTIC NO SQL
  BEGIN INSERT INTO log () VALUES (); RETURN n; END;
CREATE FUNCTION `count`(n INT) RETURNS INT RETURN noted(n);
CREATE FUNCTION doubled(n INT) RETURNS INT RETURN 2 * n;
CREATE PROCEDURE nothing() BEGIN END;
CREATE VIEW writing AS SELECT noted(id) AS id FROM item;
CREATE VIEW `1st` AS SELECT id FROM writing;
CREATE VIEW computing AS SELECT doubled(id) AS id FROM item";

#[tokio::test]
async fn reads_of_drivers_and_orms_run() {
    let f = Fixture::new(SCHEMA).await;
    let mut reads = vec![
        "/* driver */SELECT @@session.auto_increment_increment AS a, @@character_set_client",
        "SELECT VERSION(), DATABASE(), CONVERT_TZ('2001-01-01 01:00:00', 'UTC', 'UTC') IS NOT NULL",
        "SELECT LAST_INSERT_ID(), FOUND_ROWS(), TIMEDIFF(NOW(), UTC_TIMESTAMP())",
        "SELECT SQL_CALC_FOUND_ROWS (id) FROM item LIMIT 0, 1",
        "SELECT SQL_NO_CACHE m.sort sort, CHAR(65 USING utf8mb4) FROM item m",
        "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()",
        "SELECT CAST('a' AS CHAR CHARACTER SET utf8mb4) COLLATE utf8mb4_bin FROM DUAL",
        "SELECT CONVERT(NOW(), DATETIME(3)), MAX (id), INSERT('ab', 1, 1, REPLACE('c', 'c', 'd')) FROM item",
        "SELECT id FROM item WHERE id = ANY (SELECT id FROM computing) AND ROW(id, sort) > (0, 0)",
        "SELECT SUM(id) OVER w FROM item WHERE name SOUNDS LIKE ('a') WINDOW w AS (ORDER BY id)",
        "SHOW FULL COLUMNS FROM item",
        "SHOW CREATE TABLE writing",
        "SHOW VARIABLES WHERE Variable_name IN ('sql_mode')",
        "DESCRIBE item",
        "EXPLAIN INSERT INTO item (id) VALUES (3)",
        "EXPLAIN SELECT * FROM item FOR UPDATE",
    ];
    if server::is_mysql() {
        reads.extend([
            "TABLE item",
            "VALUES ROW(1, 2)",
            "EXPLAIN ANALYZE FORMAT=TREE TABLE item",
        ]);
    }
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    for sql in reads {
        let done = tx.execute(sqlx::raw_sql(sql)).await;
        done.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}

/// Each statement also runs directly, which shows that it does write.
#[tokio::test]
async fn reads_that_hide_a_write_are_refused() {
    let f = Fixture::new(SCHEMA).await;
    let (_, database) = f.url.rsplit_once('/').expect("a database");
    let numbered = format!("SELECT * FROM {database}.1st");
    for sql in [
        "SELECT noted /* */ (1)",
        "SELECT `count`(1)",
        "SELECT 1e1FROM writing WHERE id > 0",
        "SELECT w.id FROM item USE INDEX FOR ORDER BY (PRIMARY), writing w",
        "SELECT w.id FROM item `order` JOIN item b ON order.id = b.id, writing w",
        "SELECT w.id FROM { OJ writing w LEFT JOIN item ON TRUE }",
        "SELECT SUBSTRING('abc' FROM noted(1))",
        "WITH writing AS (SELECT id FROM 1st) SELECT id FROM writing",
        &numbered,
    ] {
        let error = f.branch(xid(1), &[sql]).await.expect_err(sql).to_string();
        assert!(error.contains("function noted"), "{sql}: {error}");
        assert_eq!(f.number("SELECT COUNT(*) FROM log").await, 0, "{sql}");
        f.execute(sql).await;
        assert_ne!(f.number("SELECT COUNT(*) FROM log").await, 0, "{sql}");
        f.execute("DELETE FROM log").await;
    }
}

/// The server reports a missing stored function if it takes a name for one.
#[tokio::test]
async fn no_trusted_name_can_refer_to_a_stored_function() {
    const NO_SUCH_FUNCTION: [u16; 2] = [1305, 1630];
    let f = Fixture::new("").await;
    let mut stored = Vec::new();
    for name in trusted_names(server::is_mysql()) {
        let call = sqlx::raw_sql(AssertSqlSafe(format!("SELECT {name}(0)")));
        let number = f.pool.plain().execute(call).await.err();
        let number = number.as_ref().and_then(error_number);
        if number.is_some_and(|number| NO_SUCH_FUNCTION.contains(&number)) {
            stored.push(name);
        }
    }
    assert_eq!(stored, [""; 0]);
}

#[tokio::test]
async fn names_are_looked_up_once_for_statements_of_different_text() {
    let f = Fixture::new(SCHEMA).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let mut questions = Vec::new();
    for number in 0..3 {
        let sql = format!(
            "WITH w AS (SELECT doubled({number}) c{number}) SELECT c{number} a{number} FROM w t{number}, item"
        );
        tx.execute(sqlx::raw_sql(AssertSqlSafe(sql)))
            .await
            .expect("it reads");
        let status = sqlx::query_as("SHOW SESSION STATUS LIKE 'Com_show_warnings'");
        let (_, count): (String, String) = status.fetch_one(&mut tx).await.expect("shown");
        questions.push(count);
    }
    // Every query of the catalog ends with SHOW WARNINGS.
    assert_ne!(questions[0], "0");
    assert_eq!(questions[0], questions[2]);
}

#[tokio::test]
async fn functions_that_only_compute_and_read_need_not_be_allowed() {
    let f = Fixture::new(SCHEMA).await;
    let before = f.dump("item").await;
    for (number, body) in (1..).zip([
        "RETURN doubled(n) + LENGTH('it''s; DELETE \\' FROM log')",
        "BEGIN DECLARE a, b DECIMAL(4, 1) DEFAULT 1; DECLARE s VARCHAR(9) CHARACTER SET utf8mb4;
           WHILE (a < 9) DO SET a = a + 1, b := GREATEST(a, b), @last = b; END WHILE;
           IF (n < 0) THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'negative';
           ELSEIF (n = 0) THEN SET n = 1; END IF; RETURN b + n; END",
        "BEGIN DECLARE a, b INT; DECLARE c CURSOR FOR SELECT id FROM computing;
           DECLARE CONTINUE HANDLER FOR NOT FOUND SET a = 0; OPEN c; FETCH NEXT FROM c INTO a;
           SELECT COUNT(*), 9 FROM log INTO a, b; RETURN b; END",
        "RETURN (WITH w AS (SELECT 8 k), v (k) AS (SELECT 1) SELECT w.k + v.k FROM w, v)",
    ]) {
        f.execute(&format!(
            "CREATE FUNCTION f{number}(n INT, e ENUM('a')) RETURNS DECIMAL(9, 2) {body}"
        ))
        .await;
        let update = format!("UPDATE item SET sort = doubled(sort) WHERE f{number}(id, 'a') > 0");
        let done = f.branch(xid(number), &[&update]).await;
        done.unwrap_or_else(|error| panic!("{body}: {error}"));
        assert_eq!(
            f.numbers("SELECT sort FROM item ORDER BY id").await,
            [10, 12]
        );
        f.roll_back(xid(number), 1).await.expect("undone");
        f.registrar.release();
        assert_eq!(f.dump("item").await, before);
    }
}

#[tokio::test]
async fn function_with_an_effect_is_refused_whatever_its_labels() {
    let f = Fixture::new(SCHEMA).await;
    for (number, (mode, body, reason)) in [
        ("", "UPDATE item SET sort = 1", "contains UPDATE"),
        ("", "REPLACE log VALUES (1)", "contains REPLACE"),
        (
            "",
            "DO 'it''s'; DELETE FROM log; DO 'it''s'",
            "contains DELETE",
        ),
        ("", "CALL nothing", "contains CALL"),
        (
            "",
            "CREATE TEMPORARY TABLE item (id INT)",
            "contains CREATE",
        ),
        ("", "SET n = 1, foreign_key_checks = 0", "system variable"),
        (
            "",
            "BEGIN DECLARE CONTINUE HANDLER FOR NOT FOUND SET n = 1, unique_checks = 0; END",
            "system variable",
        ),
        ("", "SET @@time_zone = '+01:00'", "system variable"),
        ("", "SET @accede_met = ''", "the name accede_met"),
        (
            "",
            "SELECT id INTO n FROM item LIMIT 1 FOR UPDATE",
            "locking clause",
        ),
        ("", "DO GET_LOCK('x', 0)", "get_lock in the function"),
        ("", "DO doubled(noted(1))", "noted in the function"),
        (
            "",
            "SELECT MAX(id) INTO n FROM 1st",
            "noted in the view writing",
        ),
        (
            "",
            "DO (SELECT 1 FROM missing)",
            "reads missing, which is hidden",
        ),
        ("ANSI_QUOTES", "DO \"noted\"(1)", "noted in the function"),
        (
            "NO_BACKSLASH_ESCAPES",
            "DO '\\'; DELETE FROM log; DO '\\'",
            "sql_mode",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        f.execute(&format!(
            "SET @mode = @@sql_mode, sql_mode = '{mode}';
             CREATE FUNCTION f{number}(n INT) RETURNS INT DETERMINISTIC NO SQL
             BEGIN {body}; RETURN 1; END; SET sql_mode = @mode"
        ))
        .await;
        let call = format!("SELECT f{number}(1)");
        let error = f.branch(xid(1), &[&call]).await.expect_err(body);
        assert!(error.to_string().contains(reason), "{body}: {error}");
    }
}

#[tokio::test]
async fn function_in_another_database_calls_the_functions_there() {
    let f = Fixture::new("CREATE FUNCTION noted(n INT) RETURNS INT RETURN n").await;
    let other = Fixture::new(SCHEMA).await;
    let (_, database) = other.url.rsplit_once('/').expect("a database");
    let computes = format!("SELECT noted(1), {database}.doubled(1)");
    f.branch(xid(1), &[&computes]).await.expect("they compute");
    let writes = format!("SELECT {database}.count(1)");
    let error = f.branch(xid(1), &[&writes]).await.expect_err("it writes");
    let function = format!("function {database}.noted");
    assert!(error.to_string().contains(&function), "{error}");
}

#[tokio::test]
async fn function_with_hidden_body_is_refused_and_error_names_the_missing_privilege() {
    let f = Fixture::new(SCHEMA).await;
    let (_, database) = f.url.rsplit_once('/').expect("a database");
    let user = format!("caller_{database}");
    f.execute(&format!(
        "CREATE USER {user}@'%'; GRANT SELECT, EXECUTE ON {database}.* TO {user}@'%'"
    ))
    .await;
    let url = f.url.replace("root@", &format!("{user}@"));
    let call = async || {
        let pool: AtPool = f.another(&url, |builder| builder);
        let mut tx = pool.begin_in(xid(1)).await.expect("begin");
        run(&mut tx, "SELECT doubled(1)").await
    };
    let error = call().await.expect_err("hidden").to_string();
    let (_, grant) = error.split_once("run GRANT").expect(&error);
    let (grant, _) = grant.split_once("<user>").expect(&error);
    f.execute(&format!("GRANT {grant} {user}@'%'")).await;
    call().await.expect("it only computes");
}
