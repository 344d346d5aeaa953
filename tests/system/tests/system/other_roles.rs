//! Checks that `accede schema` revokes the privileges on Accede's tables that would leak rows, lists the other
//! roles with access, and prints statements that revoke that too.

use std::process::{Command, Output};

use accede_test_servers::{mariadb, postgres::Postgres};
use accede_tests::daemon::{binary, without_settings};
use anyhow::{Result, ensure};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, raw_sql};

fn run_schema(words: &[&str]) -> Result<Output> {
    let mut command = Command::new(binary());
    without_settings(&mut command);
    Ok(command.arg("schema").args(words).output()?)
}

pub(crate) fn schema(words: &[&str]) -> Result<String> {
    let output = run_schema(words)?;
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

async fn run_as(url: &str, role: &str, sql: &str) -> Result<()> {
    let mut connection =
        PgConnection::connect(&url.replace("postgres@", &format!("{role}@"))).await?;
    raw_sql(AssertSqlSafe(sql.to_owned()))
        .execute(&mut connection)
        .await?;
    Ok(())
}

/// Which of reading undo records, writing them, and publishing a role may do, as `r`, `w` and `p`.
async fn abilities(url: &str, role: &str) -> Result<String> {
    let mut letters = String::new();
    for (letter, sql) in [
        ('r', "SELECT rollback_info FROM undo_log"),
        ('w', "INSERT INTO undo_log VALUES (1, 1, '', 0, now())"),
        (
            'p',
            "INSERT INTO accede_outbox (topic, body) VALUES ('t', '')",
        ),
    ] {
        match run_as(
            url,
            "postgres",
            &format!("BEGIN; SET LOCAL ROLE {role}; {sql}; ROLLBACK"),
        )
        .await
        {
            Ok(()) => letters.push(letter),
            Err(error) => ensure!(error.to_string().contains("permission denied"), "{error}"),
        }
    }
    Ok(letters)
}

#[tokio::test]
async fn no_role_gets_more_from_accedes_tables_than_from_the_services() -> Result<()> {
    let server = Postgres::start();
    let url = &server.url("postgres");
    let before = "CREATE ROLE anon; CREATE ROLE gateway LOGIN NOINHERIT IN ROLE anon;
        CREATE ROLE administrator LOGIN BYPASSRLS IN ROLE anon;
        CREATE ROLE services; CREATE ROLE app LOGIN IN ROLE services; CREATE ROLE tenant LOGIN;
        CREATE ROLE readers; CREATE ROLE analyst LOGIN IN ROLE readers;
        CREATE ROLE backup LOGIN BYPASSRLS IN ROLE readers; CREATE ROLE stranger LOGIN; CREATE ROLE relay LOGIN;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon, services, tenant;
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO readers;
        CREATE TABLE note (id int PRIMARY KEY, owner text);
        ALTER TABLE note ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON note USING (owner = current_user);
        CREATE POLICY all_rows ON note TO services USING (true);
        ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO stranger";
    // The tables exist already, as after an upgrade.
    let tables = schema(&["print", url])?;
    let relay = "GRANT SELECT ON ALL TABLES IN SCHEMA public TO relay;
        GRANT SELECT, UPDATE, DELETE ON accede_outbox TO relay";
    run_as(url, "postgres", &format!("{before}; {tables}; {relay}")).await?;
    assert_eq!(abilities(url, "anon").await?, "rwp");
    for words in [
        &["check", url][..],
        &["check", url, "--proxy", "--mode", "xa"],
    ] {
        let output = run_schema(words)?;
        let text = String::from_utf8(output.stdout)?;
        ensure!(
            output.status.code() == Some(1)
                && text.contains("hides: anon, readers, relay, stranger, tenant."),
            "{text}"
        );
    }

    let created: Value = serde_json::from_str(&schema(&["create", url, "--json"])?)?;
    for (role, expected) in [
        ("anon", ""),
        ("administrator", "rwp"),
        ("app", "rwp"),
        ("tenant", "wp"),
        ("analyst", ""),
        ("backup", "r"),
        ("stranger", ""),
        ("relay", ""),
    ] {
        assert_eq!(abilities(url, role).await?, expected, "{role}");
    }
    run_as(url, "relay", "DELETE FROM accede_outbox RETURNING body").await?;
    schema(&["check", url])?;
    schema(&["check", &url.replace("postgres@", "app@")])?;

    // The printed statement makes a restricted role an agent's.
    let grant = created["revoked_privileges"][4]["grant_for_agent"].as_str();
    run_as(url, "postgres", grant.expect("the tenant's")).await?;
    ensure!(!schema(&["create", url])?.contains("Revoked"));
    schema(&["check", &url.replace("postgres@", "tenant@")])?;

    // A later policy is noticed, and so is a role that needs no grant.
    let later = "DROP POLICY all_rows ON note; CREATE ROLE curious LOGIN IN ROLE pg_read_all_data";
    run_as(url, "postgres", later).await?;
    let text = String::from_utf8(run_schema(&["check", url])?.stdout)?;
    ensure!(
        text.contains("hides: curious, services.")
            && text.contains("REVOKE pg_read_all_data FROM curious;"),
        "{text}"
    );
    Ok(())
}

#[tokio::test]
async fn no_other_role_can_change_the_capture_or_renumber_messages() -> Result<()> {
    let server = Postgres::start();
    let url = &server.url("postgres");
    let before = "CREATE ROLE anon; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON FUNCTIONS TO anon;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO anon; CREATE TABLE note (id int PRIMARY KEY)";
    run_as(url, "postgres", before).await?;
    let is_denied = async |sql: &str| {
        let sql = format!("BEGIN; SET LOCAL ROLE anon; {sql}; ROLLBACK");
        let result = run_as(url, "postgres", &sql).await;
        result.is_err_and(|error| error.to_string().contains("permission denied"))
    };
    schema(&["create", url])?;
    schema(&["capture", url])?;
    let keep = "INSERT INTO accede_capture.kept VALUES ('note')";
    let plant = "CREATE TABLE accede_capture.planted ()";
    let renumber = "CREATE TEMPORARY TABLE own (id bigint);
        CREATE TRIGGER own AFTER INSERT ON own FOR EACH ROW EXECUTE FUNCTION accede_outbox_order()";
    for sql in [keep, plant, renumber, "DELETE FROM accede_capture.triggers"] {
        assert!(is_denied(sql).await, "{sql}");
    }

    // An earlier capture has left the privileges.
    let earlier =
        "GRANT ALL ON accede_capture.kept TO anon; GRANT ALL ON SCHEMA accede_capture TO anon";
    run_as(url, "postgres", earlier).await?;
    assert_eq!(run_schema(&["check", url])?.status.code(), Some(1));
    schema(&["create", url])?;
    assert!(is_denied(keep).await && is_denied(plant).await);
    schema(&["check", url])?;
    Ok(())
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
