//! Tests `accede schema check --proxy --mode held`.

use accede_test_servers::postgres::Postgres;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{fails, run, schema, succeeds};
use crate::fixture::{Fixture, port_and_database};

const CODE: &str = "
CREATE TABLE job (id int PRIMARY KEY, notify boolean, at timestamptz DEFAULT now());
CREATE FUNCTION wake() RETURNS void LANGUAGE sql AS $$ SELECT pg_notify('jobs', '') $$;
CREATE FUNCTION queued() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM wake(); RETURN NULL; END';
CREATE TRIGGER queued AFTER INSERT ON job FOR EACH ROW EXECUTE FUNCTION queued();
CREATE TRIGGER disabled AFTER UPDATE ON job FOR EACH ROW EXECUTE FUNCTION queued();
ALTER TABLE job DISABLE TRIGGER disabled;
CREATE RULE gone AS ON DELETE TO job DO ALSO NOTIFY jobs;
CREATE FUNCTION report() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE TEMP TABLE t (); END';
CREATE FUNCTION remote() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM dblink_exec('a', 'b'); END $$;
CREATE FUNCTION set_claim(k text) RETURNS text LANGUAGE sql RETURN set_config('app.' || k, 'a', false);
CREATE FUNCTION set_tenant() RETURNS text LANGUAGE sql RETURN set_config('app.tenant', 'a', false);
CREATE FOREIGN DATA WRAPPER somewhere;
CREATE SERVER far FOREIGN DATA WRAPPER somewhere;
CREATE FOREIGN TABLE abroad (id int) SERVER far";

fn check<'a>(url: &'a str, flags: &'a str) -> Vec<&'a str> {
    let words = ["check", url, "--proxy", "--mode", "held"].into_iter();
    words.chain(flags.split_whitespace()).collect()
}

/// Returns the problems and warnings as `severity code: objects`, after checking that the verdict
/// and the exit code agree with them.
fn findings(url: &str, flags: &str) -> Result<Vec<String>> {
    let (code, printed) = schema(&check(url, &format!("--json {flags}")))?;
    let answer: Value = serde_json::from_str(printed.lines().next().context("no output")?)?;
    let all = answer["findings"].as_array().context("no findings")?;
    let is_ready = all.iter().all(|finding| finding["severity"] != "problem");
    ensure!(
        answer["ready"] == is_ready && code == Some(i32::from(!is_ready)),
        "{printed}"
    );
    let line = |f: &Value| format!("{} {}: {}", f["severity"], f["code"], f["objects"]);
    let serious = all.iter().filter(|finding| finding["severity"] != "note");
    Ok(serious.map(|f| line(f).replace('"', "")).collect())
}

#[tokio::test]
async fn code_that_held_sessions_cannot_run_is_reported_until_its_flag_is_given() -> Result<()> {
    // Only a superuser can create a foreign-data wrapper.
    let server = Postgres::start_unmanaged("-c max_prepared_transactions=100");
    let fixture = Fixture::on(server.url("postgres")).await?;
    let url = &*fixture.url;
    ensure!(findings(url, "--max-held-sessions 5")?.is_empty());
    succeeds(&["capture", url, "--remove"])?;
    run(&fixture, CODE).await?;

    let remaining = [
        "warning dblink: [function public.remote]",
        "warning foreign_table: [public.abroad]",
    ];
    let found = findings(url, "--max-held-sessions 5")?;
    let expected = [
        "problem notify: [rule public.job:gone,trigger public.job:queued]",
        "problem computed_setting: [function public.set_claim]",
        "warning notify: [function public.wake]",
        "warning temporary_table: [function public.report]",
    ];
    ensure!(found == [&expected[..], &remaining].concat(), "{found:#?}");
    let advice = ["--commit-last", "--copy-setting", "default public.job:at"];
    fails(&check(url, ""), &advice)?;

    let found = findings(url, "--commit-last --copy-setting app.a")?;
    ensure!(found == remaining, "{found:#?}");
    let allowed = "--copy-setting app.a --allow-trigger job:queued --allow-trigger public.job:gone";
    succeeds(&check(url, allowed)).map(drop)
}

#[tokio::test]
async fn missing_rights_and_too_few_connections_fail_the_check() -> Result<()> {
    let fixture = Fixture::new().await?;
    let role = format!("held_{}", port_and_database(&fixture.url)?.1);
    let url = &*fixture.url.replace("postgres@", &format!("{role}@"));
    let create = format!(
        "CREATE ROLE {role} LOGIN PASSWORD 'secret' CONNECTION LIMIT 20; GRANT ALL ON undo_log, accede_meta TO {role}"
    );
    run(&fixture, &create).await?;
    let (code, printed) = schema(&check(url, ""))?;
    ensure!(code == Some(1) && printed.contains("GRANT"), "{printed}");

    run(&fixture, &format!("GRANT ALL ON accede_fence TO {role}")).await?;
    let found = findings(url, "--commit-last")?;
    ensure!(found == ["problem max_connections: []"], "{found:#?}");
    ensure!(findings(url, "--max-held-sessions 5")?.is_empty());
    let found = findings(url, "--max-held-sessions 100000")?;
    ensure!(
        found[1] == "warning max_prepared_transactions: []",
        "{found:#?}"
    );

    for words in [
        check(url, "--behind-pooler"),
        vec!["check", url, "--proxy", "--commit-last"],
    ] {
        ensure!(schema(&words)?.0 == Some(2), "{words:?}");
    }
    Ok(())
}
