//! Checks that `accede schema` lists other roles with access to Accede's tables, and that its
//! statements revoke that access.

use std::process::Command;

use accede_test_servers::{mariadb, postgres::Postgres};
use accede_tests::daemon::{binary, without_settings};
use anyhow::{Result, ensure};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, raw_sql};

pub(crate) fn schema(words: &[&str]) -> Result<String> {
    let mut command = Command::new(binary());
    without_settings(&mut command);
    let output = command.arg("schema").args(words).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the other roles, each marked with `r` and `w` for its access, and the statements that
/// revoke it.
fn others(url: &str, is_wanted: impl Fn(&str) -> bool) -> Result<(Vec<String>, String)> {
    let answer: Value = serde_json::from_str(&schema(&["check", url, "--json"])?)?;
    ensure!(answer["other_roles_unknown"].is_null(), "{answer}");
    let (mut roles, mut statements) = (Vec::new(), String::new());
    for one in answer["other_roles"].as_array().into_iter().flatten() {
        let name = one["role"].as_str().unwrap_or_default();
        if is_wanted(name) {
            let can = |field, letter| if one[field] == true { letter } else { "" };
            roles.push(format!(
                "{name} {}{}",
                can("reads", "r"),
                can("writes", "w")
            ));
            let own = one["statements"].as_array().into_iter().flatten();
            statements.extend(own.filter_map(Value::as_str));
        }
    }
    roles.sort();
    Ok((roles, statements))
}

#[tokio::test]
async fn postgres_roles_with_access_are_listed_and_can_be_revoked() -> Result<()> {
    let server = Postgres::start();
    let url = server.url("postgres");
    let mut admin = PgConnection::connect(&url).await?;
    let roles = r#"CREATE ROLE anon LOGIN; CREATE ROLE staff; CREATE ROLE ann IN ROLE staff;
        CREATE ROLE "Odd ""one" IN ROLE pg_read_all_data; CREATE ROLE app LOGIN; CREATE ROLE stranger;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO anon"#;
    raw_sql(roles).execute(&mut admin).await?;
    let created = schema(&["create", &url])?;
    ensure!(
        created.contains("anon can read and write") && created.contains("FROM anon CASCADE;"),
        "{created}"
    );
    let grants = "GRANT SELECT (rollback_info) ON undo_log TO staff; GRANT INSERT ON accede_outbox TO PUBLIC";
    raw_sql(grants).execute(&mut admin).await?;
    ensure!(schema(&["check", &url])?.contains("staff can read, and so can its members: ann"));

    let (roles, statements) = others(&url, |_| true)?;
    assert_eq!(roles, ["Odd \"one r", "PUBLIC w", "anon rw", "staff r"]);
    let mut anon = PgConnection::connect(&url.replace("postgres@", "anon@")).await?;
    raw_sql("SELECT FROM undo_log").execute(&mut anon).await?;
    raw_sql(AssertSqlSafe(statements))
        .execute(&mut admin)
        .await?;
    ensure!(
        raw_sql("SELECT FROM undo_log")
            .execute(&mut anon)
            .await
            .is_err()
    );
    ensure!(!schema(&["check", &url])?.contains("Warning"));

    // A service that has access only through PUBLIC keeps it.
    let public = "GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC";
    raw_sql(public).execute(&mut admin).await?;
    let of_app = url.replace("postgres@", "app@");
    raw_sql(AssertSqlSafe(others(&of_app, |_| true)?.1))
        .execute(&mut admin)
        .await?;
    assert_eq!(others(&of_app, |_| true)?.0, [""; 0]);
    let publish = "INSERT INTO accede_outbox (topic, body) VALUES ('t', '')";
    raw_sql(publish)
        .execute(&mut PgConnection::connect(&of_app).await?)
        .await?;
    Ok(())
}

#[tokio::test]
async fn mariadb_users_with_access_are_listed_and_can_be_revoked() -> Result<()> {
    let url = mariadb::database().await;
    let (_, name) = url.rsplit_once('/').expect("a database");
    schema(&["create", &url])?;
    let mut admin = MySqlConnection::connect(&url).await?;
    let mark = format!("{}_", std::process::id());
    for (user, grant) in [
        ("all", "SELECT ON *.*".to_owned()),
        ("database", format!("ALL ON {name}.*")),
        ("table", "INSERT ON accede_outbox".to_owned()),
        ("column", "SELECT (rollback_info) ON undo_log".to_owned()),
        ("elsewhere", "ALL ON elsewhere.*".to_owned()),
    ] {
        let user = format!("'{mark}{user}'@'127.0.0.1'");
        let create = format!("CREATE USER {user}; GRANT {grant} TO {user}");
        raw_sql(AssertSqlSafe(create)).execute(&mut admin).await?;
    }
    // The server is shared with other tests.
    let is_ours = |role: &str| role.starts_with(&mark);
    let (roles, statements) = others(&url, is_ours)?;
    let roles = roles
        .join(", ")
        .replace(&mark, "")
        .replace("@127.0.0.1", "");
    assert_eq!(roles, "all r, column r, database rw, table w");
    let unseen = schema(&["check", &url.replace("root@", &format!("{mark}database@"))])?;
    ensure!(unseen.contains("Could not determine"), "{unseen}");
    raw_sql(AssertSqlSafe(statements))
        .execute(&mut admin)
        .await?;
    assert_eq!(others(&url, is_ours)?.0, [""; 0]);
    Ok(())
}
