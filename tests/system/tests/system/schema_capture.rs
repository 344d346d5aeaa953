//! Follows the advice of `accede schema check` until every table accepts every statement.

use accede_test_servers::postgres::Postgres;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, raw_sql};

use crate::other_roles::schema;

const BLOG: &str = "
CREATE TABLE post (id int PRIMARY KEY, likes int);
CREATE TABLE \"like\u{1b}[2J\" (id int PRIMARY KEY, post int REFERENCES post ON DELETE CASCADE);
CREATE TABLE visits (line text);
CREATE FUNCTION recount() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN UPDATE post SET likes = likes + 1; RETURN NULL; END';
CREATE TRIGGER recount AFTER INSERT OR DELETE ON \"like\u{1b}[2J\" EXECUTE FUNCTION recount();
CREATE ROLE app LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app;
GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO app";

#[tokio::test]
async fn following_the_advice_of_schema_check_makes_all_tables_writable() -> Result<()> {
    let server = Postgres::start();
    let owner = server.url("postgres");
    let app = owner.replace("postgres@", "app@");
    schema(&["create", &owner])?;
    let mut admin = PgConnection::connect(&owner).await?;
    raw_sql(BLOG).execute(&mut admin).await?;

    let shown = schema(&["check", &app])?;
    ensure!(
        shown.contains("DELETE: 0 of 3") && !shown.contains('\u{1b}'),
        "{shown}"
    );
    let grant = shown.split('`').find(|part| part.starts_with("GRANT SET"));
    let grant = grant.with_context(|| shown.clone())?.to_owned();
    raw_sql(AssertSqlSafe(grant)).execute(&mut admin).await?;

    let answer: Value = serde_json::from_str(&schema(&["check", &app, "--json"])?)?;
    let post = &answer["tables"][1];
    let advice = post["delete"]["advice"].as_str().unwrap_or_default();
    ensure!(
        post["insert"].is_null() && advice.contains("accede schema capture"),
        "{answer}"
    );

    let installed = schema(&["capture", &owner, "--keep", "visits", "--json"])?;
    let installed: Value = serde_json::from_str(&installed)?;
    ensure!(
        installed["tables"]["kept"] == json!(["visits"]),
        "{installed}"
    );
    let shown = schema(&["check", &app])?;
    ensure!(shown.contains("DELETE: 3 of 3"), "{shown}");

    schema(&["capture", &owner, "--remove"])?;
    ensure!(schema(&["check", &app])?.contains("DELETE: 0 of 3"));
    let migration = schema(&["capture", "postgres://", "--keep", "visits", "--print"])?;
    raw_sql(AssertSqlSafe(migration))
        .execute(&mut admin)
        .await?;
    ensure!(schema(&["check", &app])?.contains("DELETE: 3 of 3"));

    let other = schema(&["capture", "mysql://a@127.0.0.1/b"]).unwrap_err();
    ensure!(other.to_string().contains("only for PostgreSQL"), "{other}");
    Ok(())
}
