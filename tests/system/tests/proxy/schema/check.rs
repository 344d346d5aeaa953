//! Tests `accede schema check --proxy`, and the foreign keys of tables that `--keep` excludes from
//! rollbacks.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{fails, prepared, run, schema, succeeds};
use crate::fixture::{Fixture, TAKE, port_and_database};

const AWKWARD: &str = "
CREATE TABLE plain (id int PRIMARY KEY, n int, f real, d numeric UNIQUE, i int GENERATED ALWAYS AS IDENTITY);
ALTER TABLE plain ADD q tsquery, ADD CHECK (n > 0) NOT VALID;
CREATE TABLE no_key (id int, n int);
CREATE TABLE with_xml (id int PRIMARY KEY, n int, body xml);
CREATE UNLOGGED TABLE not_logged (id int PRIMARY KEY, n int);
CREATE TABLE disabled (id int PRIMARY KEY, n int);
CREATE TABLE parted (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
CREATE TABLE part PARTITION OF parted DEFAULT;
CREATE TABLE notifies (id int PRIMARY KEY, n int);
CREATE TABLE stamped (id int PRIMARY KEY, n int);
CREATE TABLE secured (id int PRIMARY KEY, n int);
ALTER TABLE secured ENABLE ROW LEVEL SECURITY;
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS
  $$ BEGIN PERFORM pg_notify('a', 'b'); RETURN NULL; END $$;
CREATE TRIGGER tell AFTER INSERT ON notifies FOR EACH ROW EXECUTE FUNCTION tell();
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp()";

const AFTER_THE_CAPTURE: &str = "
CREATE TABLE late (id int PRIMARY KEY, n int);
ALTER TABLE disabled DISABLE TRIGGER USER;
ALTER TABLE part DISABLE TRIGGER USER";

const TABLES: [&str; 10] = [
    "plain",
    "no_key",
    "with_xml",
    "not_logged",
    "disabled",
    "parted",
    "notifies",
    "stamped",
    "secured",
    "late",
];

/// Checks that the proxy refuses exactly the statements that `schema check` predicts, and returns
/// their number.
async fn check_agrees_with_proxy(fixture: &Fixture, url: &str, flags: &[&str]) -> Result<usize> {
    let (code, printed) = schema(&[&["check", url, "--proxy", "--json"], flags].concat())?;
    let answer: Value = serde_json::from_str(printed.lines().next().context("no output")?)?;
    ensure!(code == Some(1) && answer["ready"] == false, "{printed}");
    let proxy = fixture.proxy_to(url, flags).await?;
    let mut refused = 0;
    for table in TABLES {
        let mut listed = answer["tables"].as_array().into_iter().flatten();
        let listed = listed.find(|listed| listed["table"] == format!("public.{table}"));
        let listed = listed.with_context(|| format!("{table}: {printed}"))?;
        let reset = format!("TRUNCATE {table}; INSERT INTO {table} VALUES (1), (2)");
        run(fixture, &reset).await?;
        let mut client = proxy.client().await?;
        for (statement, sql) in [
            ("insert", format!("INSERT INTO {table} VALUES (3)")),
            ("update", format!("UPDATE {table} SET n = 1 WHERE id = 1")),
            ("delete", format!("DELETE FROM {table} WHERE id = 2")),
        ] {
            let xid = fixture.begin().await?;
            client.set(xid).await?;
            let is_refused = client.run(&sql).await?.contains("error");
            ensure!(is_refused != listed[statement].is_null(), "{sql}: {listed}");
            refused += usize::from(is_refused);
            fixture.roll_back(xid).await?;
        }
    }
    Ok(refused)
}

#[tokio::test]
async fn the_check_refuses_exactly_what_the_proxy_refuses() -> Result<()> {
    let fixture = prepared().await?;
    let owner = &*fixture.url;
    run(&fixture, AWKWARD).await?;
    succeeds(&["capture", owner])?;
    run(&fixture, AFTER_THE_CAPTURE).await?;
    let role = format!("agent_{}", port_and_database(owner)?.1);
    let grant = format!(
        "CREATE ROLE {role} LOGIN PASSWORD 'secret'; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}"
    );
    run(&fixture, &grant).await?;
    let agent = owner.replace("postgres@", &format!("{role}@"));

    let refused = check_agrees_with_proxy(&fixture, &agent, &[]).await?;
    ensure!(refused == 7 * 3 + 2 + 1, "{refused}");
    let advice = ["--allow-trigger", "--undo-url", "accede schema capture"];
    fails(&["check", &agent, "--proxy"], &advice)?;
    let flags = ["--undo-url", owner, "--allow-trigger", "notifies:tell"];
    let refused = check_agrees_with_proxy(&fixture, &agent, &flags).await?;
    ensure!(refused == 6 * 3, "{refused}");
    succeeds(&["check", &agent])?;
    succeeds(&["check", &agent, "--proxy", "--mode", "xa"])?;

    let keep = [
        "--keep",
        "no_key",
        "--keep",
        "with_xml",
        "--keep",
        "not_logged",
    ];
    succeeds(&[&["capture", owner], &keep[..]].concat())?;
    succeeds(&[&["check", &agent, "--proxy"], &flags[..]].concat())?;
    succeeds(&["capture", owner, "--remove"])?;
    fails(&["check", owner, "--proxy"], &["capture is not installed"])
}

#[tokio::test]
async fn the_capture_of_an_earlier_version_is_reported_and_upgraded() -> Result<()> {
    let fixture = prepared().await?;
    let url = &*fixture.url;
    succeeds(&["capture", url, "--remove"])?;
    run(&fixture, "CREATE TABLE accede_test (id int PRIMARY KEY)").await?;
    run(&fixture, include_str!("earlier_capture.sql")).await?;
    fails(&["check", url, "--proxy"], &["earlier version"])?;

    succeeds(&["create", url])?;
    let upgraded: Value = serde_json::from_str(&succeeds(&["capture", url, "--json"])?)?;
    let tables = &upgraded["tables"];
    let is_upgraded = tables["kept"] == json!(["visits"]) && tables["added"] == tables["captured"];
    ensure!(is_upgraded, "{tables}");
    ensure!(succeeds(&["capture", url])?.contains("(0 new)"));
    succeeds(&["check", url, "--proxy"])?;
    let (proxy, xid) = (fixture.proxy(&[]).await?, fixture.begin().await?);
    let writes = [TAKE, "INSERT INTO visits VALUES ('a')"];
    proxy.client_in(xid).await?.ok(&writes).await?;
    fixture.roll_back(xid).await?;
    ensure!(fixture.count().await? == 100);

    run(&fixture, "DELETE FROM accede_capture.kept").await?;
    ensure!(succeeds(&["capture", url])?.contains("(1 new)"));
    Ok(())
}

#[tokio::test]
async fn upgrade_of_capture_3_keeps_open_records_undoable() -> Result<()> {
    let fixture = prepared().await?;
    let url = &*fixture.url;
    let (proxy, xid) = (fixture.proxy(&[]).await?, fixture.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    succeeds(&["capture", url, "--remove"])?;
    run(&fixture, include_str!("capture_3.sql")).await?;
    fails(&["check", url, "--proxy"], &["earlier version"])?;

    let upgraded: Value = serde_json::from_str(&succeeds(&["capture", url, "--json"])?)?;
    let tables = &upgraded["tables"];
    ensure!(tables["added"] == tables["captured"], "{tables}");
    ensure!(succeeds(&["capture", url])?.contains("(0 new)"));
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    fixture.roll_back(xid).await?;
    ensure!(fixture.count().await? == 100);
    Ok(())
}

#[tokio::test]
async fn every_foreign_key_between_captured_and_excluded_tables_is_reported() -> Result<()> {
    let fixture = prepared().await?;
    let url = &*fixture.url;
    let tables = "
        CREATE TABLE session (id int PRIMARY KEY);
        CREATE TABLE cart (id int PRIMARY KEY, a int CONSTRAINT plain_up REFERENCES session,
          b int CONSTRAINT cascading_up REFERENCES session ON DELETE CASCADE);
        CREATE TABLE log (cart int CONSTRAINT plain_down REFERENCES cart,
          session int CONSTRAINT both_kept REFERENCES session)";
    run(&fixture, tables).await?;
    for words in [
        &["capture", url, "--keep", "session", "--keep", "log"][..],
        &["check", url],
        &["check", url, "--proxy"],
        &["check", url, "--proxy", "--json"],
    ] {
        let shown = succeeds(words)?;
        let keys = ["plain_up", "cascading_up", "plain_down", "is refused"];
        let names_all = keys.iter().all(|key| shown.contains(key));
        ensure!(names_all && !shown.contains("both_kept"), "{shown}");
    }

    let later = "
        ALTER TABLE visits ADD product int CONSTRAINT cascading_down REFERENCES stock ON DELETE SET NULL;
        CREATE FUNCTION log_cart() RETURNS trigger LANGUAGE plpgsql AS
          'BEGIN INSERT INTO public.log VALUES (NEW.id); RETURN NULL; END';
        CREATE TRIGGER log_cart AFTER INSERT ON cart FOR EACH ROW EXECUTE FUNCTION log_cart()";
    run(&fixture, later).await?;
    let refusals = ["public.stock: a write", "public.cart: a write"];
    fails(&["check", url, "--proxy"], &refusals)?;
    ensure!(succeeds(&["check", url])?.contains("cascading_down"));
    Ok(())
}

#[tokio::test]
async fn the_coordinators_log_is_neither_captured_nor_checked() -> Result<()> {
    const LOG: &str = include_str!("../../../../../coordinator/store/schema/postgres.sql");
    let fixture = prepared().await?;
    run(&fixture, LOG).await?;
    let url = &*fixture.url;
    for words in [
        &["capture", url][..],
        &["check", url],
        &["check", url, "--proxy"],
    ] {
        let printed = succeeds(words)?;
        ensure!(!printed.contains("accede_log"), "{printed}");
    }
    let triggers = "SELECT FROM pg_trigger WHERE tgrelid::regclass::text LIKE 'accede_log%'";
    let triggers = sqlx::raw_sql(triggers).fetch_all(&fixture.direct).await?;
    ensure!(triggers.is_empty());
    Ok(())
}
