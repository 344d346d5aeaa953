//! Does through the proxy what test runners and migration tools do.

use super::*;

async fn create_copy_and_drop_databases(mode: &str) -> Result<()> {
    let base = Database::empty().await?;
    let (test, copy) = (base.sibling("t")?, base.sibling("c")?);
    let maintenance = base.url.replace(&base.name, "postgres");
    let dev = Dev::start(&["--database", &maintenance, "--mode", mode]).await?;
    let mut admin = dev.client("postgres").await?;
    admin.ok(&["SET accede.xid = 'local'"]).await?;
    for _ in 0..2 {
        admin
            .ok(&[&format!("CREATE DATABASE {}", test.name)])
            .await?;
        let mut client = dev.client(&test.name).await?;
        client.ok(&[STOCK]).await?;
        dev.check_transactions(&mut client).await?;
        drop(client);

        let clone = format!("CREATE DATABASE {} TEMPLATE \"{}\"", copy.name, test.name);
        let answer = admin.pipeline(&[&clone]).answer().await?;
        assert_eq!(answer, "CREATE DATABASE, idle", "{}", admin.error);
        // Both have the same row, and must not share its lock.
        let xid = dev.take(&mut dev.client(&copy.name).await?).await?;
        let other = dev.take(&mut dev.client(&test.name).await?).await?;
        dev.decide_to_roll_back(xid).await?;
        dev.commit(other).await?;
        assert_eq!(copy.value(COUNT).await?, "99");
        assert_eq!(test.value(COUNT).await?, "98");

        for database in [&test, &copy] {
            admin
                .ok(&[&format!("DROP DATABASE {}", database.name)])
                .await?;
        }
    }
    assert_eq!(value(&mut admin, HAS_OWN_TABLES).await?, "f");
    assert!(!dev.log().contains("WARN"), "{}", dev.log());
    dev.stop().await
}

#[tokio::test]
async fn databases_can_be_created_copied_dropped_and_created_again_in_at_mode() -> Result<()> {
    create_copy_and_drop_databases("at").await
}

#[tokio::test]
async fn databases_can_be_created_copied_dropped_and_created_again_in_held_mode() -> Result<()> {
    create_copy_and_drop_databases("held").await
}

#[tokio::test]
async fn database_is_let_go_with_or_without_an_agent_and_the_proxy() -> Result<()> {
    let base = Database::empty().await?;
    let dev = Dev::on(&base, "held").await?;
    let (test, copy, renamed) = (base.sibling("t")?, base.sibling("c")?, base.sibling("r")?);
    let (test, copy, renamed) = (&test.name, &copy.name, &renamed.name);
    for mut admin in [dev.client(&base.name).await?, base.direct().await?] {
        for has_agent in [false, true] {
            admin.ok(&[&format!("CREATE DATABASE {test}")]).await?;
            dev.client(test).await?.ok(&[STOCK]).await?;
            for (used, sql) in [
                (test, format!("CREATE DATABASE {copy} TEMPLATE {test}")),
                (copy, format!("ALTER DATABASE {copy} RENAME TO {renamed}")),
                (renamed, format!("DROP DATABASE {renamed}")),
                (test, format!("DROP DATABASE {test}")),
            ] {
                let mut client = dev.client(used).await?;
                client.ok(&[COUNT]).await?;
                if has_agent {
                    dev.commit(dev.take(&mut client).await?).await?;
                }
                drop(client);
                admin.ok(&[&sql]).await?;
            }
        }
    }
    dev.stop().await
}

#[tokio::test]
async fn held_mode_reports_a_trigger_that_notifies_unless_the_database_commits_last() -> Result<()>
{
    let shop = Database::with_stock().await?;
    let trigger = "
        CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY sold; RETURN NULL; END';
        CREATE TRIGGER announce AFTER UPDATE ON stock EXECUTE FUNCTION tell()";
    shop.direct().await?.ok(&[trigger]).await?;
    for more in [&[][..], &["--commit-last"]] {
        let dev =
            Dev::start(&[&["--database", &shop.url, "--mode", "held"], more].concat()).await?;
        let log = dev.log();
        for part in ["announce", "--commit-last"] {
            assert_eq!(log.contains(part), more.is_empty(), "{log}");
        }
        dev.stop().await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_empty_database_stays_empty_until_a_message_or_a_transaction_needs_it() -> Result<()> {
    let shop = Database::empty().await?.sibling("new")?;
    let dev = Dev::on(&shop, "at").await?;
    let mut client = dev.client(&shop.name).await?;
    client.ok(&["SET accede.xid = 'local'", STOCK]).await?;
    dev.settle().await?;
    assert_eq!(shop.value(HAS_OWN_TABLES).await?, "f");
    // The client's own locks must not keep the tables from being created.
    let publish = "INSERT INTO accede_outbox (topic, body) VALUES ('a', '')";
    let statements = ["BEGIN", "UPDATE stock SET count = 50", publish, "COMMIT"];
    client.ok(&statements).await?;
    dev.check_transactions(&mut client).await?;
    dev.stop().await
}

#[tokio::test]
async fn transactions_work_after_tables_or_the_schema_are_emptied_or_replaced() -> Result<()> {
    let shop = Database::with_stock().await?;
    let dev = Dev::on(&shop, "at").await?;
    assert_eq!(shop.value(HAS_OWN_TABLES).await?, "t");
    let (mut client, mut direct) = (dev.client(&shop.name).await?, shop.direct().await?);
    dev.check_transactions(&mut client).await?;

    direct.ok(&["DROP TABLE stock", STOCK]).await?;
    dev.check_transactions(&mut client).await?;

    let all = "SELECT string_agg(tablename, ',') FROM pg_tables WHERE schemaname = 'public'";
    let truncate = format!("TRUNCATE {}", value(&mut client, all).await?);
    client
        .ok(&[&truncate, "INSERT INTO stock VALUES (1, 5)"])
        .await?;
    dev.check_transactions(&mut client).await?;

    let reset = ["DROP SCHEMA \"public\" CASCADE", "CREATE SCHEMA public"];
    client.ok(&reset).await?;
    dev.settle().await?;
    assert_eq!(shop.value(HAS_OWN_TABLES).await?, "f");
    client.ok(&[STOCK]).await?;
    dev.check_transactions(&mut client).await?;

    let mut admin = Client::connect(shop.port, "postgres", "").await?;
    let name = &shop.name;
    let forced = format!("DROP DATABASE {name} WITH (FORCE)");
    admin
        .ok(&[&forced, &format!("CREATE DATABASE {name}")])
        .await?;
    let mut client = dev.client(name).await?;
    client.ok(&[STOCK]).await?;
    dev.check_transactions(&mut client).await?;
    dev.stop().await
}

#[tokio::test]
async fn new_database_can_be_migrated_and_then_catches_a_lost_xid() -> Result<()> {
    let shop = Database::empty().await?;
    let dev = Dev::on(&shop, "at").await?;
    dev.client(&shop.name).await?.ok(&[STOCK]).await?;
    let mut client = Client::connect(dev.port(0)?, &shop.name, "").await?;
    assert_eq!(client.run("DELETE FROM stock").await?, "error 0A000, idle");
    dev.check_transactions(&mut client).await?;
    dev.stop().await
}

#[tokio::test]
async fn a_transaction_outlasts_a_copy_but_not_a_drop_of_its_database() -> Result<()> {
    let shop = Database::with_stock().await?;
    let (copy, dev) = (shop.sibling("c")?, Dev::on(&shop, "at").await?);
    let mut admin = dev.client("postgres").await?;
    let xid = dev.take(&mut dev.client(&shop.name).await?).await?;
    let clone = format!("CREATE DATABASE {} TEMPLATE {}", copy.name, shop.name);
    admin.ok(&[&clone]).await?;
    dev.decide_to_roll_back(xid).await?;
    dev.settle().await?;
    assert_eq!(shop.value(COUNT).await?, "100");

    let xid = dev.take(&mut dev.client(&copy.name).await?).await?;
    assert_eq!(copy.value(COUNT).await?, "99");
    admin.ok(&[&format!("DROP DATABASE {}", copy.name)]).await?;
    dev.decide_to_roll_back(xid).await?;
    dev.settle().await
}

#[tokio::test]
async fn a_cancel_request_reaches_a_commit_that_waits_for_the_coordinator() -> Result<()> {
    let shop = Database::with_stock().await?;
    let dev = Dev::on(&shop, "at").await?;
    let mut client = dev.client(&shop.name).await?;
    dev.take(&mut client).await?;
    client.set(dev.begin().await?).await?;
    for (sql, state) in [
        (
            "UPDATE stock SET count = 0",
            "state = 'idle in transaction' AND query ~ 'collect'",
        ),
        ("SELECT pg_sleep(100)", "wait_event = 'PgSleep'"),
    ] {
        client.query(sql).send().await?;
        let waits = format!(
            "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND {state}"
        );
        accede_test_servers::until(async || shop.value(&waits).await).await?;
        client.cancel().await?;
        assert_eq!(client.answer().await?, "error 57014, idle");
    }
    dev.stop().await
}
