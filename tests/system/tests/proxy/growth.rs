//! A request's cost does not grow with the server's other work. `./dev bench proxy --growth`
//! measures that.

use accede_proto::v1::Status;
use accede_rm_agent::schema;
use accede_test_servers::{postgres::Postgres, until};
use anyhow::{Result, ensure};

use crate::fixture::{Fixture, TAKE};

const STOCK: &str = "CREATE TABLE stock (product int PRIMARY KEY, count int);
    INSERT INTO stock VALUES (1, 100)";

/// Counts how often a transaction that has written scans all locks of the server. That leaves out
/// the search for deadlocks, which a slow statement sets off in the background.
const COUNT_SCANS: &str = "SET allow_system_table_mods = on;
    CREATE SEQUENCE scans;
    ALTER FUNCTION pg_lock_status RENAME TO real_lock_status;
    CREATE FUNCTION pg_catalog.pg_lock_status() RETURNS SETOF pg_locks LANGUAGE sql AS $$
      SELECT nextval('public.scans') WHERE pg_current_xact_id_if_assigned() IS NOT NULL;
      SELECT * FROM real_lock_status() $$;
    CREATE OR REPLACE VIEW pg_catalog.pg_locks AS SELECT * FROM pg_lock_status()";

#[tokio::test]
async fn branches_and_ordinary_writes_do_not_read_pg_locks() -> Result<()> {
    let server = Postgres::start_unmanaged("-c max_prepared_transactions=10");
    let f = Fixture::bare(server.url("postgres")).await?;
    schema::create(&f.url).await?;
    f.client().await?.ok(&[STOCK, COUNT_SCANS]).await?;
    let scan = format!("{TAKE}; SELECT count(*) FROM pg_locks");
    f.client().await?.ok(&[&scan]).await?;
    ensure!(f.number("nextval('scans')").await? == 2, "a scan is missed");
    for mode in ["held", "at"] {
        if mode == "at" {
            schema::capture(&f.url, &[]).await?;
        }
        let proxy = f.proxy(&["--mode", mode]).await?;
        let mut client = proxy.client().await?;
        for is_branch in [false, true] {
            // A proxy scans the locks as long as it does not know the table's definition.
            until(async || {
                let before = f.number("nextval('scans')").await?;
                let xid = f.begin().await?;
                if is_branch {
                    client.set(xid).await?
                } else {
                    client.ok(&["SET accede.xid = 'local'"]).await?
                }
                client.ok(&[TAKE, "BEGIN", TAKE, "COMMIT"]).await?;
                ensure!(f.commit(xid).await? == Status::Committed);
                let scans = f.number("nextval('scans')").await? - before - 1;
                ensure!(scans == 0, "{mode}, branch: {is_branch}: {scans} scans");
                Ok(())
            })
            .await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn branch_with_too_many_rows_is_refused_while_its_statement_runs() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut client = proxy.client_in(f.begin().await?).await?;
    let at_limit = "INSERT INTO stock SELECT generate_series(101, 10100), 0";
    client.ok(&[at_limit, "BEGIN"]).await?;
    let endless = "INSERT INTO stock SELECT generate_series(20000, 2000000000), 0";
    assert!(client.run(endless).await?.contains("54000"));
    assert!(client.error.contains("10000 rows"), "{}", client.error);
    Ok(())
}
