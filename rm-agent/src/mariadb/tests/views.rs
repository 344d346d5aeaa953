//! Tests statements that read views.

use super::{AtPool, Fixture, server, suite::run, xid};

const SCHEMA: &str = "
CREATE TABLE item (id INT PRIMARY KEY, name VARCHAR(20), sold DATETIME, data JSON, `f(x)` INT,
  about TEXT, FULLTEXT (about));
INSERT INTO item VALUES (1, 'a', '2020-01-02', '[1]', 1, ''), (2, 'b', NULL, NULL, 2, '');
CREATE TABLE log (id INT AUTO_INCREMENT PRIMARY KEY, item INT);
CREATE FUNCTION noted(n INT) RETURNS INT BEGIN INSERT INTO log (item) VALUES (n); RETURN n; END;
CREATE FUNCTION doubled(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n;
CREATE VIEW plain AS SELECT id, name FROM item;
CREATE VIEW writing AS SELECT noted(id) AS id FROM item;
CREATE VIEW above AS SELECT id FROM writing";

/// Reads a new view with this definition in a branch.
async fn read(f: &Fixture, number: usize, definition: &str) -> Result<(), sqlx::Error> {
    f.execute(&format!("CREATE VIEW v{number} AS {definition}"))
        .await;
    let select = format!("SELECT * FROM v{number}");
    f.branch(xid(1), &[&select]).await
}

#[tokio::test]
async fn branch_can_read_views_that_call_no_writing_function() {
    let f = Fixture::new(SCHEMA).await;
    for (number, definition) in [
        "SELECT COUNT(*), MAX(UPPER(name)) FROM plain",
        "SELECT doubled(id) AS twice FROM plain WHERE NOT (name LIKE 'a%' OR id IN (1, 2))",
        "SELECT CAST(name AS CHAR(3)) a, CAST(id AS DECIMAL(4, 2)) b, CAST(sold AS DATETIME(3)) c, \
         CAST(name AS BINARY) d FROM item",
        "SELECT EXTRACT(YEAR FROM i.sold) y, TRIM(LEADING 'a' FROM i.name) n, \
         i.sold + INTERVAL (i.id + 1) DAY later FROM item i",
        "SELECT `f(x)`, 'noted(1) \\' from a.b' AS `noted(2)` FROM item",
        "SELECT id FROM item WHERE MATCH (about) AGAINST ('x') OR name NOT REGEXP 'a'",
        "SELECT STRAIGHT_JOIN a.id FROM item a LEFT JOIN (plain b, log) ON b.id = a.id \
         WHERE EXISTS (SELECT 1 FROM log) OR a.id > ALL (SELECT id FROM plain)",
        "WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up WHERE n < 3) \
         SELECT n, ROW_NUMBER() OVER (ORDER BY n) r FROM up",
        "SELECT name, SUM(id) total, GROUP_CONCAT(DISTINCT id ORDER BY id) ids FROM item \
         GROUP BY name WITH ROLLUP",
        "SELECT n FROM item, JSON_TABLE(data, '$[*]' COLUMNS (n DECIMAL(3) PATH '$')) j",
        "SELECT COUNT(*) n FROM information_schema.schemata UNION SELECT d.k FROM (SELECT 1 k) d",
    ]
    .into_iter()
    .enumerate()
    {
        let done = read(&f, number, definition).await;
        done.unwrap_or_else(|error| panic!("{definition}: {error}"));
    }
}

#[tokio::test]
async fn view_that_calls_a_writing_function_is_refused_at_any_depth() {
    let f = Fixture::new(SCHEMA).await;
    let (_, database) = f.url.rsplit_once('/').expect("a database");
    f.execute("CREATE FUNCTION `lower`(n INT) RETURNS INT RETURN noted(n)")
        .await;
    let shadowing = format!("SELECT {database}.lower(1) n");
    let below = "noted in the view writing";
    for (number, (definition, reason)) in [
        (
            "SELECT id FROM item WHERE noted(id) > 0",
            "noted in the view v0",
        ),
        ("SELECT id FROM above", below),
        ("SELECT (SELECT MAX(id) FROM above) n", below),
        ("SELECT TRIM((SELECT MAX(id) FROM above)) n", below),
        ("SELECT a.id FROM item a, plain b, above c", below),
        ("SELECT a.id FROM item a STRAIGHT_JOIN above b", below),
        (
            "SELECT a.id FROM above a LEFT JOIN item b USING (id) JOIN plain c",
            below,
        ),
        ("WITH w AS (SELECT id FROM writing) SELECT id FROM w", below),
        (
            "SELECT 1 n UNION SELECT id FROM (SELECT id FROM above) d",
            below,
        ),
        ("SELECT GET_LOCK('x', 0) n", "get_lock in the view"),
        ("SELECT LAST_INSERT_ID(7) n", "last_insert_id in the view"),
        (&shadowing, "noted in the function"),
    ]
    .into_iter()
    .enumerate()
    {
        let error = read(&f, number, definition).await.expect_err(definition);
        assert!(error.to_string().contains(reason), "{definition}: {error}");
    }
    // MySQL drops FOR UPDATE from a view's definition.
    if !server::is_mysql() {
        let error = read(&f, 99, "SELECT id FROM item FOR UPDATE").await;
        let error = error.expect_err("its rows are not checked").to_string();
        assert!(error.contains("locking clause"), "{error}");
    }
    assert_eq!(f.number("SELECT COUNT(*) FROM log").await, 0);
}

#[tokio::test]
async fn allow_function_does_not_cover_same_name_in_another_database() {
    let f = Fixture::with(SCHEMA, |builder| builder.allow_function("noted")).await;
    let other = Fixture::new(&format!("{SCHEMA}; CREATE VIEW v AS SELECT noted(1) n")).await;
    let (_, database) = other.url.rsplit_once('/').expect("a database");
    let plain = format!("SELECT * FROM {database}.plain");
    f.branch(xid(1), &[&plain]).await.expect("it only reads");
    let calling = format!("SELECT * FROM {database}.v");
    let error = f.branch(xid(1), &[&calling]).await.expect_err("unknown");
    let function = format!("{database}.noted");
    assert!(error.to_string().contains(&function), "{error}");
}

#[tokio::test]
async fn writes_may_read_views_that_call_no_writing_function() {
    let f = Fixture::new(SCHEMA).await;
    f.execute("INSERT INTO log (item) VALUES (1), (2), (3)")
        .await;
    let before = f.dump("log").await;
    let writes = [
        "UPDATE log JOIN plain p ON p.id = log.item SET log.item = 9 WHERE p.name = 'a'",
        "DELETE FROM log WHERE item IN (SELECT id FROM plain)",
        "INSERT INTO log (item) VALUES ((SELECT COUNT(*) + 5 FROM plain))",
    ];
    f.branch(xid(1), &writes).await.expect("they run");
    assert_eq!(
        f.numbers("SELECT item FROM log ORDER BY id").await,
        [9, 3, 7]
    );
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("log").await, before);
    let sql = "UPDATE item SET name = (SELECT MAX(id) FROM above)";
    let error = f.branch(xid(2), &[sql]).await.expect_err(sql);
    assert!(error.to_string().contains("noted"), "{error}");
}

/// Runs each GRANT that a refusal asks for, until the agent can see that the innermost view calls a
/// function that writes.
#[tokio::test]
async fn view_with_unreadable_definition_is_refused_and_error_names_the_missing_privilege() {
    let f = Fixture::new(SCHEMA).await;
    let (_, database) = f.url.rsplit_once('/').expect("a database");
    let user = format!("reader_{database}");
    f.execute(&format!(
        "CREATE USER {user}@'%'; GRANT SELECT ON {database}.above TO {user}@'%'"
    ))
    .await;
    let url = f.url.replace("root@", &format!("{user}@"));
    let refusal = async || {
        let pool: AtPool = f.another(&url, |builder| builder);
        let mut tx = pool.begin_in(xid(1)).await.expect("begin");
        let error = run(&mut tx, "SELECT * FROM above").await;
        error.expect_err("it writes").to_string()
    };
    for view in ["above", "writing"] {
        let grant = format!("GRANT SELECT, SHOW VIEW ON `{database}`.`{view}` TO ");
        let error = refusal().await;
        assert!(error.contains(&grant), "{error}");
        f.execute(&format!("{grant}{user}@'%'")).await;
    }
    let error = refusal().await;
    assert!(error.contains("noted in the view writing"), "{error}");
}
