//! Checks rollbacks that a schema migration, a legacy row or a background job interferes with.
//! Either the write is refused up front, or the rollback restores the rows exactly, or it gets
//! stuck.

use std::time::Duration;

use accede_proto::Xid;
use accede_test_servers::until;
use anyhow::{Context as _, Result, ensure};
use sqlx::AssertSqlSafe;

use crate::fixture::{Fixture, Proxy};

const ACCOUNT: &str = "
CREATE TABLE account (id int PRIMARY KEY, balance bigint, updated_at timestamptz);
INSERT INTO account VALUES (1, 100), (2, 5);
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN NEW.updated_at = now(); RETURN NEW; END';
CREATE TRIGGER stamp BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION stamp()";

const TAKE: &str = "UPDATE account SET balance = balance - 1 WHERE id = 1";
const INSERT: &str = "INSERT INTO account VALUES (3, 1)";

/// Creates a database with the tables in `setup`, and starts a proxy for it.
async fn start(setup: &str) -> Result<(Fixture, Proxy)> {
    let f = Fixture::new().await?;
    execute(&f, setup).await?;
    accede_rm_agent::schema::capture(&f.url, &[]).await?;
    let proxy = f.proxy(&[]).await?;
    Ok((f, proxy))
}

async fn execute(f: &Fixture, sql: &str) -> Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&f.direct).await?;
    Ok(())
}

/// Begins a global transaction with one branch, which it repeats after a retryable error.
async fn branch(f: &Fixture, proxy: &Proxy, sql: &str) -> Result<Xid> {
    let xid = f.begin().await?;
    let mut client = proxy.client_in(xid).await?;
    if client.run(sql).await?.contains("error 40001") {
        client.ok(&[sql]).await?;
        return Ok(xid);
    }
    ensure!(client.error.is_empty(), "{sql}: {}", client.error);
    Ok(xid)
}

async fn ends_stuck(f: &Fixture, xid: Xid) -> Result<()> {
    let error = f
        .roll_back(xid)
        .await
        .err()
        .context("the rollback should get stuck")?;
    ensure!(error.to_string().ends_with("is Stuck"), "{error}");
    Ok(())
}

#[tokio::test]
async fn undo_conflict_gets_stuck_in_a_branch_over_tables_with_different_column_types() -> Result<()>
{
    let (f, proxy) = start(
        "CREATE TABLE counter (id int PRIMARY KEY, n bigint); INSERT INTO counter VALUES (1, 5);
         CREATE TABLE product (id int PRIMARY KEY, price int); INSERT INTO product VALUES (1, 9)",
    )
    .await?;
    let both = "UPDATE counter SET n = n + 1; UPDATE product SET price = 12";
    let xid = branch(&f, &proxy, both).await?;
    execute(&f, "UPDATE counter SET n = n + 1").await?;
    ends_stuck(&f, xid).await
}

#[tokio::test]
async fn column_type_change_needs_no_proxy_restart() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    for migration in [
        "",
        "ALTER TABLE account ALTER id TYPE bigint, ALTER balance TYPE float8",
    ] {
        execute(&f, migration).await?;
        for sql in [INSERT, TAKE, "DELETE FROM account WHERE id = 2"].repeat(9) {
            f.roll_back(branch(&f, &proxy, sql).await?).await?;
            assert_eq!(f.number("SELECT sum(balance) FROM account").await?, 105);
        }
    }
    Ok(())
}

#[tokio::test]
async fn new_column_maintained_by_a_trigger_makes_the_undo_stuck() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    let xid = branch(&f, &proxy, TAKE).await?;
    let expand = "ALTER TABLE account ADD wide numeric;
        CREATE FUNCTION widen() RETURNS trigger LANGUAGE plpgsql AS
          'BEGIN NEW.wide = NEW.balance; RETURN NEW; END';
        CREATE TRIGGER widen BEFORE INSERT OR UPDATE ON account FOR EACH ROW EXECUTE FUNCTION widen();
        UPDATE account SET id = id";
    execute(&f, expand).await?;
    ends_stuck(&f, xid).await?;
    assert_eq!(
        f.number("SELECT count(*) FROM account WHERE wide <> balance")
            .await?,
        0
    );
    Ok(())
}

#[tokio::test]
async fn a_table_that_was_replaced_makes_the_undo_stuck() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    let xid = branch(&f, &proxy, INSERT).await?;
    let replace = "ALTER TABLE account RENAME TO account_old;
                   CREATE TABLE account (LIKE account_old INCLUDING ALL)";
    execute(&f, replace).await?;
    ends_stuck(&f, xid).await
}

#[tokio::test]
async fn write_to_a_row_that_an_undo_could_not_restore_is_refused() -> Result<()> {
    let (f, proxy) = start(&format!(
        "{ACCOUNT}; ALTER TABLE account ADD CONSTRAINT enough CHECK (balance > 10) NOT VALID;
         CREATE TABLE search (id int PRIMARY KEY, area circle);
         INSERT INTO search VALUES (1, circle(point(0, 0), -1))"
    ))
    .await?;
    let xid = f.begin().await?;
    let mut client = proxy.client_in(xid).await?;
    for (sql, words) in [
        (
            "UPDATE account SET balance = 50",
            "NOT VALID constraint enough",
        ),
        ("DELETE FROM search", "column area"),
    ] {
        client.set(f.begin().await?).await?;
        assert_eq!(client.run(sql).await?, "error 0A000, idle", "{sql}");
        assert!(client.error.contains(words), "{}", client.error);
    }
    client.set(xid).await?;
    client.ok(&[TAKE]).await?;
    f.roll_back(xid).await?;
    assert_eq!(f.number("SELECT sum(balance) FROM account").await?, 105);
    assert_eq!(f.number("SELECT count(*) FROM search").await?, 1);
    Ok(())
}

#[tokio::test]
async fn undo_of_an_already_deleted_insert_logs_a_warning_with_the_xid() -> Result<()> {
    let (f, proxy) = start("CREATE TABLE job (id int PRIMARY KEY)").await?;
    let xid = branch(&f, &proxy, "INSERT INTO job VALUES (1)").await?;
    execute(&f, "DELETE FROM job").await?;
    f.roll_back(xid).await?;
    until(async || {
        let (log, xid) = (proxy.process.output(), xid.to_string());
        let is_warning = |line: &str| {
            ["WARN", "already gone", &xid]
                .iter()
                .all(|part| line.contains(part))
        };
        ensure!(log.lines().any(is_warning), "{log}");
        Ok(())
    })
    .await
}

const DELETE: &str = "DELETE FROM account WHERE id = 2";

/// Long enough for a statement that does not wait.
const MOMENT: Duration = Duration::from_millis(300);

#[tokio::test]
async fn migration_waits_for_the_rollback_of_its_table() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    let mut tool = proxy.marked_client().await?;
    for (sql, table, rows) in [
        ("CREATE TABLE copy AS SELECT * FROM account", "copy", 2),
        (
            "ALTER TABLE account ALTER balance TYPE numeric",
            "account",
            2,
        ),
        ("ALTER TABLE account ADD note text DEFAULT ''", "account", 2),
        ("TRUNCATE account", "account", 0),
    ] {
        let xid = branch(&f, &proxy, DELETE).await?;
        tool.ok(&[
            "ALTER TABLE stock ADD a int REFERENCES account",
            "ALTER TABLE stock DROP a",
        ])
        .await?;
        tool.ok(&[
            "CREATE INDEX CONCURRENTLY ON account (balance)",
            "GRANT SELECT ON account TO PUBLIC",
        ])
        .await?;
        tool.query(sql).send().await?;
        assert!(tool.is_silent_for(MOMENT).await, "{sql}");
        f.roll_back(xid).await?;
        assert!(
            !tool.answer().await?.contains("error"),
            "{sql}: {}",
            tool.error
        );
        assert_eq!(
            f.number(&format!("SELECT count(*) FROM {table}")).await?,
            rows,
            "{sql}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn commit_of_a_migration_waits_for_later_writers_and_gives_way_to_their_undo() -> Result<()> {
    let (f, proxy) = start(&format!(
        "{ACCOUNT}; CREATE VIEW rich AS SELECT * FROM account;
         CREATE TABLE owner AS SELECT id FROM account; ALTER TABLE owner ADD PRIMARY KEY (id);
         CREATE TABLE card (id int PRIMARY KEY, account int REFERENCES account)"
    ))
    .await?;
    let mut tool = proxy.marked_client().await?;
    for sql in [
        "ALTER TABLE account RENAME TO former",
        "DO $$ BEGIN DROP TABLE account CASCADE; END $$",
        "ALTER TABLE account ADD FOREIGN KEY (id) REFERENCES owner",
        "ALTER TABLE card ADD a int; DO $$ BEGIN ALTER TABLE account ADD CHECK (balance > 5); END $$",
    ] {
        // Only the first migration of a transaction waits in advance.
        tool.ok(&[
            "BEGIN",
            "ALTER TABLE stock ADD a int",
            "INSERT INTO visits VALUES ('')",
        ])
        .await?;
        let xid = branch(&f, &proxy, DELETE).await?;
        tool.ok(&[sql]).await?;
        tool.query("COMMIT").send().await?;
        assert!(tool.is_silent_for(MOMENT).await, "{sql}");
        f.roll_back(xid).await?;
        assert_eq!(tool.answer().await?, "error 40001, idle", "{sql}");
        assert_eq!(f.number("SELECT count(*) FROM account").await?, 2);
    }
    Ok(())
}

#[tokio::test]
async fn direct_truncate_passes_after_a_commit_and_fails_beside_a_rollback() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    let mut direct = f.client().await?;
    let xid = branch(&f, &proxy, DELETE).await?;
    let repeatable = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; TRUNCATE account";
    assert_eq!(direct.run(repeatable).await?, "SET, error 40001, idle");
    direct.query("TRUNCATE account").send().await?;
    f.session("wait_event = 'PgSleep'").await?;
    f.roll_back(xid).await?;
    assert_eq!(direct.answer().await?, "error 40001, idle");
    assert!(direct.error.contains("public.account"), "{}", direct.error);

    let xid = branch(&f, &proxy, DELETE).await?;
    direct.ok(&["TRUNCATE stock"]).await?;
    direct.query("TRUNCATE account").send().await?;
    f.session("wait_event = 'PgSleep'").await?;
    f.commit(xid).await?;
    assert_eq!(direct.answer().await?, "TRUNCATE TABLE, idle");
    direct.ok(&[repeatable]).await?;

    branch(&f, &proxy, INSERT).await?;
    proxy
        .marked_client()
        .await?
        .ok(&["TRUNCATE account, undo_log"])
        .await
}

#[tokio::test]
async fn truncate_runs_no_code_of_a_role_that_has_made_an_undo_log_of_its_own() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    let role = format!("stranger_{}", proxy.database);
    execute(
        &f,
        &format!(
        "CREATE ROLE {role}; GRANT {role} TO CURRENT_USER; CREATE SCHEMA other AUTHORIZATION {role};
         SET LOCAL ROLE {role}; CREATE TABLE other.undo_log ();
         CREATE FUNCTION other.accede_is_undecided(pg_snapshot, bigint[]) RETURNS boolean
         LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN RAISE ''it has run''; END'"
    ),
    )
    .await?;
    execute(&f, "TRUNCATE account").await
}

#[tokio::test]
async fn migration_that_has_locked_its_table_gives_way_while_it_waits() -> Result<()> {
    let (f, proxy) = start(ACCOUNT).await?;
    let (xid, mut tool) = (
        branch(&f, &proxy, DELETE).await?,
        proxy.marked_client().await?,
    );
    tool.ok(&["BEGIN", "CREATE INDEX ON account (balance)"])
        .await?;
    tool.query("ALTER TABLE account ADD note text")
        .send()
        .await?;
    assert!(tool.is_silent_for(MOMENT).await);
    f.roll_back(xid).await?;
    assert!(tool.answer().await?.contains("error 40001"));
    assert!(tool.error.contains("is rolling back"), "{}", tool.error);
    Ok(())
}
