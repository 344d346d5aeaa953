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
