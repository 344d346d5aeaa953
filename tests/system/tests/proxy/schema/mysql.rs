//! Tests `accede schema check --proxy` on MySQL and MariaDB.

use accede_test_servers::mariadb;
use sqlx::MySqlPool;

use super::*;

#[tokio::test]
async fn check_advises_the_flags_that_make_it_pass() -> Result<()> {
    let url = mariadb::database().await;
    let check = ["check", &url, "--proxy"];
    fails(&check, &["accede schema create"])?;
    succeeds(&["create", &url])?;
    let direct = MySqlPool::connect(&url).await?;
    let tables = "CREATE TABLE keyless (n int); CREATE TABLE stamped (id int PRIMARY KEY, n int);
                  CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW SET NEW.n = 1";
    sqlx::raw_sql(tables).execute(&direct).await?;
    fails(
        &check,
        &["`--allow-trigger stamped:stamp`:", "add a primary key:"],
    )?;

    sqlx::raw_sql("DROP TABLE keyless").execute(&direct).await?;
    let printed = succeeds(&[&check[..], &["--allow-trigger", "stamped:stamp"]].concat())?;
    assert!(printed.contains("1 of 1"), "{printed}");
    let (code, printed) = schema(&[&check[..], &["--mode", "held"]].concat())?;
    assert!(
        code == Some(2) && printed.contains("only for PostgreSQL"),
        "{printed}"
    );
    let (code, printed) = schema(&["check", &url, "--merge-column", "stamped:n"])?;
    assert!(code == Some(2) && printed.contains("--proxy"), "{printed}");
    Ok(())
}

#[tokio::test]
async fn check_names_a_privilege_that_an_undo_would_lack() -> Result<()> {
    let url = mariadb::database().await;
    succeeds(&["create", &url])?;
    let (_, name) = crate::fixture::port_and_database(&url)?;
    let (direct, user) = (
        MySqlPool::connect(&url).await?,
        format!("u{:.30}", &name[1..]),
    );
    let run = async |sql: String| {
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql))
            .execute(&direct)
            .await
    };
    run(format!(
        "CREATE TABLE t (id int PRIMARY KEY, n int); CREATE USER {user}@'127.0.0.1'"
    ))
    .await?;
    let limited = url.replace("root@", &format!("{user}@"));
    let check = ["check", &limited, "--proxy"];
    run(format!(
        "GRANT SELECT, INSERT, UPDATE, TRIGGER ON {name}.* TO {user}@'127.0.0.1'"
    ))
    .await?;
    fails(&check, &["lacks DELETE", "GRANT DELETE"])?;
    run(format!("GRANT DELETE ON {name}.* TO {user}@'127.0.0.1'")).await?;
    succeeds(&check).map(drop)
}
