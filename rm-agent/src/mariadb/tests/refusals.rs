//! Tests refusals and their messages.

use super::{AtPool, Fixture, server, shapes::SCHEMA, xid};

#[tokio::test]
async fn allowed_triggers_and_functions_are_accepted() {
    let f = Fixture::with(SCHEMA, |builder| {
        builder
            .allow_trigger("watched", "watch")
            .allow_function("writes")
    })
    .await;
    f.branch(xid(1), &["UPDATE watched SET v = writes()"])
        .await
        .expect("allowed");
}

#[tokio::test]
async fn hints_and_limits_that_the_agents_own_queries_would_lack_are_refused() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY, v TEXT)").await;
    for (sql, reason) in [
        (
            "DELETE /*+ set_var(time_zone = '+01:00') */ FROM t",
            "time_zone",
        ),
        (
            "SELECT * FROM (SELECT id FROM t LIMIT 1 FOR UPDATE) d",
            "LIMIT",
        ),
    ] {
        let error = f.branch(xid(1), &[sql]).await.expect_err(sql);
        assert!(error.to_string().contains(reason), "{error}");
    }
    let harmless = "UPDATE /*+ SET_VAR(sort_buffer_size = 1M) */ t SET v = '/*+ SET_VAR(sql_mode='";
    f.branch(xid(1), &[harmless]).await.expect("it runs");
}

/// Each trigger writes a row to `note` when it fires.
#[tokio::test]
async fn write_is_refused_only_if_it_or_its_undo_fires_trigger() {
    let f = Fixture::new(
        "CREATE TABLE note (what VARCHAR(20), id INT);
         CREATE TABLE made (id INT PRIMARY KEY, place INT UNIQUE, v INT);
         CREATE TABLE changed (id INT PRIMARY KEY, v INT);
         INSERT INTO made VALUES (1, 1, 1), (2, 2, 2);
         INSERT INTO changed VALUES (1, 1);
         CREATE TRIGGER made_new BEFORE INSERT ON made FOR EACH ROW
           INSERT INTO note VALUES ('made', NEW.id);
         CREATE TRIGGER changed_v AFTER UPDATE ON changed FOR EACH ROW
           INSERT INTO note VALUES ('changed', NEW.id);",
    )
    .await;
    let dump = async || {
        let made = f.dump("made").await;
        (made, f.dump("changed").await, f.dump("note").await)
    };
    let before = dump().await;
    for (number, fine) in [
        &["UPDATE made SET v = 5, place = 7 WHERE id = 1"][..],
        &["INSERT INTO changed VALUES (2, 2)"],
        &["DELETE FROM changed WHERE id = 1"],
    ]
    .into_iter()
    .enumerate()
    {
        let id = xid(10 + number as u64);
        f.branch(id, fine).await.expect("fires nothing");
        f.roll_back(id, 1).await.expect("undone");
        assert_eq!(dump().await, before, "{fine:?}");
    }
    for (number, refused) in [
        &["INSERT INTO made VALUES (3, 3, 3)"][..],
        &["DELETE FROM made WHERE id = 1"],
        &["UPDATE changed SET v = 2"],
        &["INSERT INTO changed VALUES (1, 2) ON DUPLICATE KEY UPDATE v = 2"],
        // The net change of these two statements is an update, so the undo is an UPDATE.
        &[
            "DELETE FROM changed WHERE id = 1",
            "INSERT INTO changed VALUES (1, 9)",
        ],
        // The rows swap unique values, so the undo deletes one and inserts it again.
        &[
            "UPDATE made SET place = 9 WHERE id = 1",
            "UPDATE made SET place = 1 WHERE id = 2",
            "UPDATE made SET place = 2 WHERE id = 1",
        ],
    ]
    .into_iter()
    .enumerate()
    {
        let error = f.branch(xid(20 + number as u64), refused).await;
        let error = error.expect_err("a trigger would fire").to_string();
        assert!(
            error.contains("may write to other rows"),
            "{refused:?}: {error}"
        );
        assert_eq!(dump().await, before, "{refused:?}");
    }
}

#[tokio::test]
async fn sessions_with_unsupported_settings_are_refused() {
    let f = Fixture::new(SCHEMA).await;
    for (setting, part) in [
        ("sql_mode = 'NO_BACKSLASH_ESCAPES'", "NO_BACKSLASH_ESCAPES"),
        (
            "TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
            "READ UNCOMMITTED",
        ),
        ("foreign_key_checks = 0", "foreign_key_checks"),
        ("unique_checks = 0", "unique_checks"),
    ] {
        let options = sqlx::mysql::MySqlPoolOptions::new()
            .max_connections(1)
            .after_connect(move |connection, _| {
                Box::pin(async move {
                    use sqlx::Executor as _;
                    let set = format!("SET SESSION {setting}");
                    connection
                        .execute(sqlx::raw_sql(sqlx::AssertSqlSafe(set)))
                        .await
                        .map(drop)
                })
            });
        let pool = AtPool::builder(&f.url)
            .resource("test-db")
            .pool_options(options)
            .build(f.registrar.clone())
            .expect("a pool");
        let mut tx = pool.begin_in(xid(1)).await.expect("begin");
        let error = sqlx::query("UPDATE stock SET v = 2")
            .execute(&mut tx)
            .await
            .expect_err(part);
        assert!(error.to_string().contains(part), "{setting}: {error}");
        tx.rollback().await.expect("rollback");
    }
}

#[tokio::test]
async fn startup_check_reports_missing_tables_and_database_name() {
    let url = server::database().await;
    let pool = |url: &str| {
        AtPool::builder(url)
            .resource("x")
            .build(std::sync::Arc::new(
                super::registrar::TestRegistrar::default(),
            ))
    };
    let error = pool(&url)
        .expect("lazy")
        .check()
        .await
        .expect_err("no tables");
    assert!(
        error.to_string().contains("undo_log does not exist"),
        "{error}"
    );
    crate::schema::create(&url).await.expect("created");
    crate::schema::create(&url)
        .await
        .expect("a repeat changes nothing");
    crate::schema::check(&url).await.expect("fits");
    let (server, _) = url.rsplit_once('/').expect("a database");
    let error = pool(server).expect_err("no database");
    assert!(
        error.to_string().contains("has no database name"),
        "{error}"
    );
}

/// An agent that cannot see triggers would miss their writes. This user has a password, which MySQL
/// accepts only over TLS.
#[tokio::test]
async fn a_user_without_the_trigger_privilege_is_refused() {
    let f = Fixture::new("").await;
    let (_, name) = f.url.rsplit_once('/').expect("a database");
    f.execute(&format!(
        "CREATE USER blind_{name}@'%' IDENTIFIED BY 'a b'; GRANT SELECT, INSERT, UPDATE, DELETE ON {name}.* TO blind_{name}@'%'"
    ))
    .await;
    let url = f.url.replace("root@", &format!("blind_{name}:a%20b@"));
    let error = crate::schema::check(&url)
        .await
        .expect_err("no TRIGGER privilege");
    assert!(error.to_string().contains("cannot see triggers"), "{error}");
    f.execute(&format!("GRANT TRIGGER ON {name}.* TO blind_{name}@'%'"))
        .await;
    crate::schema::check(&url)
        .await
        .expect("TRIGGER is granted");
}

/// The privilege may come from a role that is active on connecting, or from PUBLIC.
#[tokio::test]
async fn trigger_privilege_from_role_or_public_is_accepted() {
    let f = Fixture::new("").await;
    let (_, name) = f.url.rsplit_once('/').expect("a database");
    let rights = "SELECT, INSERT, UPDATE, DELETE";
    f.execute(&format!(
        "CREATE USER by_role_{name}@'%', by_all_{name}@'%'; CREATE ROLE sees_{name}, works_{name};
         GRANT TRIGGER ON {name}.* TO sees_{name}; GRANT sees_{name} TO works_{name};
         GRANT {rights} ON {name}.* TO works_{name}; GRANT works_{name} TO by_role_{name}@'%';
         GRANT {rights} ON {name}.* TO by_all_{name}@'%'"
    ))
    .await;
    let check = async |user: &str| {
        let url = f.url.replace("root@", &format!("{user}_{name}@"));
        crate::schema::check(&url).await
    };
    check("by_role").await.expect_err("the role is not active");
    let of = if server::is_mysql() { "TO" } else { "FOR" };
    let active = format!("SET DEFAULT ROLE works_{name} {of} by_role_{name}@'%'");
    f.execute(&active).await;
    check("by_role").await.expect("a nested role has TRIGGER");
    let error = check("by_all").await.expect_err("no TRIGGER privilege");
    assert!(error.to_string().contains("triggers"), "{error}");
    // Servers before 10.11 have no PUBLIC role.
    let grant = format!("GRANT TRIGGER ON {name}.* TO PUBLIC");
    let grant = sqlx::raw_sql(sqlx::AssertSqlSafe(grant));
    if grant.execute(f.pool.plain()).await.is_ok() {
        check("by_all").await.expect("PUBLIC has TRIGGER");
    }
}

/// Older versions created the fence table without its `payload` column.
#[tokio::test]
async fn schema_of_older_version_is_detected_and_upgraded() {
    if server::is_mysql() {
        return; // On MySQL, the table has always had that column.
    }
    let f = Fixture::new("ALTER TABLE accede_fence DROP payload").await;
    let error = crate::schema::check(&f.url).await.expect_err("older");
    let error = error.to_string();
    assert!(
        error.contains("accede_fence has no column payload"),
        "{error}"
    );
    assert!(error.contains("accede schema create"), "{error}");
    f.pool.check_fences().await.expect_err("older");
    for _ in 0..2 {
        crate::schema::create(&f.url).await.expect("upgraded");
        crate::schema::check(&f.url).await.expect("fits");
    }
}

#[tokio::test]
async fn uppercase_undo_log_is_an_application_table() {
    let f = Fixture::new("CREATE TABLE UNDO_LOG (id int PRIMARY KEY)").await;
    let listed = crate::schema::tables(&f.url).await.expect("listed");
    assert_eq!(listed.len(), 1, "{listed:?}");
    let insert = ["INSERT INTO UNDO_LOG VALUES (1)"];
    f.branch(xid(1), &insert).await.expect("accepted");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.number("SELECT count(*) FROM UNDO_LOG").await, 0);
}
