//! Checks what becomes of the branches that a run leaves unfinished.

use accede_rm_agent::proxied::development::undo_abandoned;

use super::*;

/// Keeps the agent from deleting undo records, until [`ALLOW`].
pub(super) const BLOCK: &str = "
CREATE FUNCTION block() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'blocked'; END $$;
CREATE TRIGGER block BEFORE DELETE ON undo_log EXECUTE FUNCTION block()";
pub(super) const ALLOW: &str = "DROP FUNCTION block CASCADE";

impl Dev {
    /// Takes one unit in each database, in a transaction that stays open.
    pub(super) async fn take_in(&self, databases: [&Database; 2]) -> Result<Xid> {
        let xid = self.begin().await?;
        for database in databases {
            let mut client = self.client(&database.name).await?;
            client.set(xid).await?;
            client.ok(&["UPDATE stock SET count = count - 1"]).await?;
        }
        Ok(xid)
    }

    pub(super) async fn decide_to_commit(&self, xid: Xid) -> Result<()> {
        let request = CommitRequest { xid: xid.as_u64() };
        let outcome = self.transactions.clone().commit(request).await?;
        assert_eq!(
            outcome.get_ref().decision(),
            accede_proto::v1::Decision::Commit
        );
        Ok(())
    }
}

#[tokio::test]
async fn an_unfinished_commit_outlasts_a_kill_and_a_stop_that_gives_up() -> Result<()> {
    let (shop, bank) = (Database::with_stock().await?, Database::with_stock().await?);
    let flags = ["--database", &shop.url, "--database", &bank.url];
    let mut dev = Dev::start(&flags).await?;
    let home = Arc::clone(&dev.home);
    for (kills, count) in [(true, "99"), (false, "98")] {
        bank.direct().await?.ok(&[BLOCK]).await?;
        dev.decide_to_commit(dev.take_in([&shop, &bank]).await?)
            .await?;
        dev.take_in([&shop, &bank]).await?;
        let warned = async || {
            ensure!(dev.log().contains("keeps failing"), "{}", dev.log());
            Ok(())
        };
        accede_test_servers::until(warned).await?;
        if kills {
            dev.child.kill().await?
        } else {
            dev.stop().await?
        }
        bank.direct().await?.ok(&[ALLOW]).await?;
        dev = Dev::start_in(Arc::clone(&home), &flags).await?;
        dev.settle().await?;
        for database in [&shop, &bank] {
            assert_eq!(database.value(COUNT).await?, count, "{}", dev.log());
        }
    }
    dev.stop().await?;
    assert_eq!(std::fs::read_dir(home.path())?.count(), 0);
    Ok(())
}

#[tokio::test]
async fn a_prepared_branch_of_a_committed_transaction_is_committed_after_a_kill() -> Result<()> {
    let (shop, bank) = (Database::with_stock().await?, Database::with_stock().await?);
    let flags = [
        "--database",
        &shop.url,
        "--database",
        &bank.url,
        "--mode",
        "xa",
    ];
    let mut dev = Dev::start(&flags).await?;
    let xid = dev.take_in([&shop, &bank]).await?;
    let name = &bank.name;
    let prepared = "SELECT 1 FROM pg_prepared_xacts WHERE database = current_database()";
    accede_test_servers::until(async || bank.value(prepared).await).await?;
    let allow = |is| format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {is}");
    let end = format!(
        "SELECT count(pg_terminate_backend(pid, 60000)) FROM pg_stat_activity WHERE datname = '{name}'"
    );
    let mut admin = shop.direct().await?;
    admin.ok(&[&allow(false), &end]).await?;
    dev.decide_to_commit(xid).await?;
    dev.child.kill().await?;
    admin.ok(&[&allow(true)]).await?;
    bank.value(prepared).await?;

    let dev = Dev::start_in(dev.home, &flags).await?;
    for database in [&shop, &bank] {
        assert_eq!(database.value(COUNT).await?, "99", "{}", dev.log());
    }
    dev.stop().await
}

#[tokio::test]
async fn without_the_log_of_the_killed_run_nothing_is_guessed() -> Result<()> {
    let shop = Database::with_stock().await?;
    let mut dev = Dev::on(&shop, "at").await?;
    let xid = dev.take(&mut dev.client(&shop.name).await?).await?;
    dev.child.kill().await?;
    let (refusal, remedy) = (
        Dev::refusal(&["--database", &shop.url]).await?,
        "DELETE FROM undo_log",
    );
    assert!(
        refusal.contains(&xid.to_string()) && refusal.contains(remedy),
        "{refusal}"
    );
    shop.direct().await?.ok(&[remedy]).await?;
    let dev = Dev::on(&shop, "at").await?;
    assert_eq!(shop.value(COUNT).await?, "99");
    dev.stop().await
}

#[tokio::test]
async fn an_unnamed_database_is_recovered_at_its_first_login_and_no_call_is_awaited() -> Result<()>
{
    let (named, kept) = (Database::empty().await?, Database::with_stock().await?);
    let dead = format!("a=http://127.0.0.1:{}", accede_test_servers::free_port());
    let dev = Dev::start(&["--database", &named.url, "--subscribe", &dead]).await?;
    let mut client = dev.client(&kept.name).await?;
    client
        .ok(&["INSERT INTO accede_outbox (topic, body) VALUES ('a', '')"])
        .await?;
    let sent = "SELECT 1 WHERE NOT EXISTS (SELECT FROM accede_outbox)";
    accede_test_servers::until(async || kept.value(sent).await).await?;
    dev.take(&mut client).await?;

    let dev = dev.restart(&["--database", &named.url]).await?;
    assert_eq!(
        value(&mut dev.client(&kept.name).await?, COUNT).await?,
        "100"
    );
    dev.settle().await?;
    dev.stop().await
}

#[tokio::test]
async fn abandoned_branches_are_undone_in_the_reverse_order_of_their_writes() -> Result<()> {
    let shop = Database::with_stock().await?;
    let mut dev = Dev::on(&shop, "at").await?;
    let (mut client, mut direct) = (dev.client(&shop.name).await?, shop.direct().await?);
    let older = dev.begin().await?;
    let newer = dev.take(&mut client).await?;
    // The row lock allows only one open writer, so the first record is put back afterward.
    direct
        .ok(&["CREATE TEMP TABLE saved AS TABLE undo_log"])
        .await?;
    dev.decide_to_commit(newer).await?;
    let deleted = "SELECT 1 WHERE NOT EXISTS (SELECT FROM undo_log)";
    accede_test_servers::until(async || shop.value(deleted).await).await?;
    client.set(older).await?;
    client.ok(&["UPDATE stock SET count = 7"]).await?;
    dev.child.kill().await?;
    direct.ok(&["INSERT INTO undo_log TABLE saved"]).await?;

    let abandoned = undo_abandoned(&shop.url, &[older, newer]).await?;
    assert_eq!((abandoned.undone, abandoned.kept), (2, vec![]));
    assert_eq!(shop.value(COUNT).await?, "100");
    Ok(())
}
