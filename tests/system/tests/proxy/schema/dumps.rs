//! Tests Accede's tables and the capture after an application's schema dump and load.

use std::process::Command;

use accede_test_servers::postgres;
use anyhow::{Result, ensure};
use sqlx::PgPool;

use super::{fails, prepared, run, succeeds};
use crate::fixture::{Fixture, TAKE};

/// SQL that damages Accede's table definitions in the ways that a load from Rails 6.1's schema.rb,
/// or from another ORM's dump, does.
const AS_AN_ORM_LOADS: &str = "
DO $$ DECLARE found record; BEGIN
  FOR found IN SELECT * FROM information_schema.columns WHERE table_schema = 'public'
               AND (table_name = 'undo_log' OR starts_with(table_name, 'accede_')) LOOP
    EXECUTE format('TRUNCATE %1$I; ALTER TABLE %1$I ALTER %2$I DROP IDENTITY IF EXISTS;
      ALTER TABLE %1$I ALTER %2$I DROP DEFAULT', found.table_name, found.column_name);
    IF found.data_type = 'timestamp with time zone' THEN
      EXECUTE format('ALTER TABLE %I ALTER %I TYPE timestamp(6)', found.table_name, found.column_name);
    END IF;
  END LOOP;
END $$;
DROP FUNCTION accede_outbox_order, accede_outbox_hold CASCADE;
ALTER TABLE accede_outbox RESET (autovacuum_vacuum_scale_factor, autovacuum_vacuum_threshold,
    autovacuum_analyze_scale_factor, autovacuum_analyze_threshold),
  DROP CONSTRAINT accede_outbox_created_is_finite;
ALTER TABLE accede_meta DROP CONSTRAINT accede_meta_only_row_check, DROP CONSTRAINT accede_meta_pkey;
ALTER TABLE accede_parked DROP CONSTRAINT accede_parked_message_id_subscription_key,
  ALTER topic TYPE varchar(255), ALTER problem DROP NOT NULL;
DROP INDEX accede_fence_open;
CREATE SEQUENCE accede_unsettled_id_seq OWNED BY accede_unsettled.id;
ALTER TABLE accede_unsettled ALTER id SET DEFAULT nextval('accede_unsettled_id_seq');
INSERT INTO accede_unsettled (messages, sent) VALUES ('', now())";

fn output(program: &str, words: &[&str]) -> Result<String> {
    let output = Command::new(program).args(words).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Moves the fixture to a new database that is loaded from a dump. Any error fails the load.
async fn reload(fixture: &mut Fixture, flags: &[&str]) -> Result<()> {
    let dump = output("pg_dump", &[&["-d", &*fixture.url], flags].concat())?;
    let file = fixture.home.path().join("dump.sql");
    std::fs::write(&file, dump.replace("CREATE SCHEMA public;", ""))?;
    fixture.url = postgres::database().await;
    let (url, file) = (&*fixture.url, &*file.to_string_lossy());
    output(
        "psql",
        &["-X", "-v", "ON_ERROR_STOP=1", "-d", url, "-f", file],
    )?;
    fixture.direct = PgPool::connect(url).await?;
    Ok(())
}

/// Checks that a rollback undoes a write to a captured table, but not a write to a table that
/// `--keep` excludes.
async fn works(fixture: &Fixture) -> Result<()> {
    succeeds(&["check", &fixture.url, "--proxy"])?;
    let before = fixture.count().await?;
    let (proxy, xid) = (fixture.proxy(&[]).await?, fixture.begin().await?);
    let writes = [TAKE, "INSERT INTO visits VALUES ('a')"];
    proxy.client_in(xid).await?.ok(&writes).await?;
    fixture.roll_back(xid).await?;
    ensure!(fixture.count().await? == before);
    ensure!(fixture.number("SELECT count(*) FROM visits").await? == 1);
    Ok(())
}

#[tokio::test]
async fn schema_create_repairs_a_database_loaded_from_a_schema_only_dump() -> Result<()> {
    let mut fixture = prepared().await?;
    reload(&mut fixture, &["--schema-only"]).await?;
    run(&fixture, "INSERT INTO stock VALUES (1, 5)").await?;
    fails(&["check", &fixture.url], &["accede schema create"])?;
    succeeds(&["create", &fixture.url])?;
    works(&fixture).await
}

#[tokio::test]
async fn dumps_without_the_captures_schema_or_grants_load_and_are_repaired() -> Result<()> {
    for flags in [&["-n", "public"][..], &["--no-privileges"]] {
        let mut fixture = prepared().await?;
        reload(&mut fixture, flags).await?;
        run(&fixture, TAKE).await?;
        let url = &*fixture.url;
        fails(&["check", url, "--proxy"], &["missing", "schema capture"])?;
        ensure!(succeeds(&["check", url])?.contains("schema capture"));
        succeeds(&["capture", url])?;
        works(&fixture).await?;
    }
    Ok(())
}

#[tokio::test]
async fn schema_create_restores_definitions_that_an_orm_dump_loses() -> Result<()> {
    let fixture = prepared().await?;
    let url = &*fixture.url;
    let definitions = || -> Result<Vec<String>> {
        let dump = output("pg_dump", &["-d", url, "--schema-only"])?;
        // Newer versions of `pg_dump` write a random key into a psql command.
        let lines = dump.lines().filter(|line| !line.starts_with('\\'));
        Ok(lines.map(str::to_owned).collect())
    };
    let before = definitions()?;
    // Accede's check constraints must have the form `CHECK ((…))` on one line. Rails 6.1 dumps any
    // other form as an empty constraint, which it cannot load.
    let unreadable = r"SELECT count(*) FROM pg_constraint WHERE contype = 'c'
        AND conname LIKE 'accede%' AND pg_get_constraintdef(oid) !~ '^CHECK \(\([^\n]+\)\)'";
    ensure!(fixture.number(unreadable).await? == 0);

    run(&fixture, AS_AN_ORM_LOADS).await?;
    fails(&["check", url], &["accede schema create"])?;
    succeeds(&["create", url])?;
    let after = definitions()?;
    let difference = before.iter().zip(&after).find(|(was, is)| was != is);
    ensure!(before == after, "{difference:?}");
    let sends = "INSERT INTO accede_unsettled (messages) VALUES ('');
                 INSERT INTO accede_outbox (topic, ordering_key, body) VALUES ('a', 'b', 'c')";
    run(&fixture, sends).await?;
    works(&fixture).await
}

#[tokio::test]
async fn schema_check_names_each_damaged_definition() -> Result<()> {
    let fixture = prepared().await?;
    let url = &*fixture.url;
    for (loss, named) in [
        (
            "ALTER TABLE accede_lease ALTER until TYPE timestamp",
            "accede_lease.until",
        ),
        (
            "ALTER TABLE accede_outbox ALTER id DROP IDENTITY",
            "accede_outbox.id",
        ),
        (
            "ALTER TABLE accede_inbox ALTER received SET DEFAULT '2020-01-01'",
            "accede_inbox.received",
        ),
        (
            "ALTER TABLE accede_outbox DISABLE TRIGGER accede_outbox_order",
            "accede_outbox_order",
        ),
        (
            "ALTER TABLE accede_outbox DROP CONSTRAINT accede_outbox_created_is_finite",
            "is_finite",
        ),
        ("ALTER TABLE accede_reader DROP name", "accede_reader.name"),
        ("DELETE FROM accede_relay", "accede_relay"),
    ] {
        run(&fixture, loss).await?;
        fails(&["check", url], &[named, "accede schema create"])?;
        succeeds(&["create", url])?;
        succeeds(&["check", url])?;
    }
    Ok(())
}

#[tokio::test]
async fn marked_restore_through_the_proxy_replaces_the_capture_too() -> Result<()> {
    let fixture = prepared().await?;
    // `pg_restore --clean` cannot drop the key of a partition, with or without the proxy.
    run(&fixture, "DROP TABLE event").await?;
    let file = fixture.home.path().join("dump");
    let file = &*file.to_string_lossy();
    output("pg_dump", &["-d", &fixture.url, "-Fc", "-f", file])?;
    let (proxy, before) = (fixture.proxy(&[]).await?, fixture.count().await?);
    let (login, _) = fixture.url.split_once('@').expect("a user");
    let url = format!(
        "{login}@127.0.0.1:{}/{}?options=-c%20accede.xid%3Dlocal",
        proxy.port, proxy.database
    );
    for last in ["--exit-on-error", "--single-transaction"] {
        run(&fixture, TAKE).await?;
        output(
            "pg_restore",
            &["-d", &url, "--clean", "--if-exists", last, file],
        )?;
        ensure!(fixture.count().await? == before);
    }
    works(&fixture).await
}
