//! Checks `accede dev` on MariaDB, or with `ACCEDE_TEST_SERVER=mysql` on MySQL.

use accede_test_servers::{free_port, mariadb};
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, Row as _};

use super::*;

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";
const TABLES: &str =
    "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE()";

struct Session(MySqlConnection);

impl Session {
    async fn open(url: &str) -> Result<Self> {
        Ok(Self(MySqlConnection::connect(url).await?))
    }

    /// Returns the first value of the statements, or an empty text.
    async fn run(&mut self, sql: &str) -> Result<String> {
        let rows = sqlx::raw_sql(AssertSqlSafe(sql))
            .fetch_all(&mut self.0)
            .await;
        let rows = rows.with_context(|| sql.to_owned())?;
        let first = rows.first().map(|row| row.try_get_unchecked(0));
        Ok(first.transpose()?.unwrap_or_default())
    }

    /// Runs statements in a new global transaction, which stays open.
    async fn write(&mut self, dev: &Dev, sql: &str) -> Result<Xid> {
        let xid = dev.begin().await?;
        self.run(&format!("SET accede.xid = '{xid}'")).await?;
        self.run(sql).await.with_context(|| dev.log())?;
        self.run("SET accede.xid = 'local'").await?;
        Ok(xid)
    }

    /// Checks that one write to the stock is rolled back and another is committed.
    async fn check_transactions(&mut self, dev: &Dev) -> Result<()> {
        let before: i64 = self.run(COUNT).await?.parse()?;
        dev.decide_to_roll_back(self.write(dev, TAKE).await?)
            .await?;
        dev.settle().await?;
        dev.commit(self.write(dev, TAKE).await?).await?;
        assert_eq!(self.run(COUNT).await?, (before - 1).to_string());
        Ok(())
    }
}

async fn empty() -> Result<Database> {
    Database::at(mariadb::database().await)
}

async fn with_stock() -> Result<(Database, Session)> {
    let database = empty().await?;
    let mut direct = Session::open(&database.url).await?;
    direct.run(STOCK).await?;
    Ok((database, direct))
}

/// Connects to the URL that `accede dev` has printed for its first database, for ordinary writes.
async fn session(dev: &Dev) -> Result<Session> {
    let url = dev.ready["databases"][0]["url"].as_str();
    let mut session = Session::open(url.context("no URL")?).await?;
    session.run("SET accede.xid = 'local'").await?;
    Ok(session)
}

#[tokio::test]
async fn a_missing_database_is_created_and_stays_empty_until_its_first_xid() -> Result<()> {
    let shop = empty().await?.sibling("new_")?;
    let dev = Dev::on(&shop, "at").await?;
    let mut client = session(&dev).await?;
    assert_eq!(client.run(TABLES).await?, "0");
    client.run(STOCK).await?;
    assert_eq!(client.run(TABLES).await?, "1");
    client.check_transactions(&dev).await?;

    client.run("ALTER TABLE stock ADD note text").await?;
    let xid = client.write(&dev, "UPDATE stock SET note = 'a'").await?;
    dev.decide_to_roll_back(xid).await?;
    dev.settle().await?;
    assert_eq!(client.run("SELECT COUNT(note) FROM stock").await?, "0");
    assert!(dev.log().contains("instead of to MySQL"), "{}", dev.log());
    dev.stop().await
}

#[tokio::test]
async fn a_restart_on_the_same_port_rolls_back_what_was_undecided() -> Result<()> {
    let (shop, mut direct) = with_stock().await?;
    let listen = format!("127.0.0.1:{}", free_port());
    let flags = ["--listen", &listen, "--database", &shop.url];
    let dev = Dev::start(&flags).await?;
    let undecided = session(&dev).await?.write(&dev, TAKE).await?;

    let dev = dev.restart(&flags).await?;
    dev.check_rolled_back(undecided).await?;
    assert_eq!(direct.run(COUNT).await?, "100");
    let mut client = session(&dev).await?;
    client.run(TAKE).await?;
    client.check_transactions(&dev).await?;
    dev.stop().await
}

#[tokio::test]
async fn a_test_runner_creates_and_drops_its_database_again_and_again() -> Result<()> {
    let shop = empty().await?;
    let system = shop.url.replace(&shop.name, "mysql");
    let dev = Dev::start(&["--database", &shop.url, "--database", &system]).await?;
    let test = shop.sibling("test_")?.name;
    let mut admin = Session::open(&format!("mysql://root@127.0.0.1:{}", dev.port(0)?)).await?;
    let mut client = session(&dev).await?;
    for _ in 0..2 {
        admin.run(&format!("CREATE DATABASE `{test}`")).await?;
        client.run(&format!("USE `{test}`")).await?;
        client.run(STOCK).await?;
        client.check_transactions(&dev).await?;
        let snapshot = dev.call("snapshot", json!({})).await?;
        let names = snapshot["tables"].as_object().context("no tables")?.keys();
        assert_eq!(Vec::from_iter(names), [&format!("{test}.stock")]);
        admin.run(&format!("DROP DATABASE `{test}`")).await?;
    }
    dev.settle().await?;
    assert_eq!(Session::open(&shop.url).await?.run(TABLES).await?, "0");
    assert!(
        !dev.log().contains("WARN") && !dev.log().contains("ERROR"),
        "{}",
        dev.log()
    );
    dev.stop().await
}

#[tokio::test]
async fn transactions_work_after_all_tables_were_emptied_or_dropped() -> Result<()> {
    let (shop, mut direct) = with_stock().await?;
    let dev = Dev::on(&shop, "at").await?;
    let mut client = session(&dev).await?;
    client.check_transactions(&dev).await?;
    let all = "SELECT GROUP_CONCAT(table_name) FROM information_schema.tables \
               WHERE table_schema = DATABASE()";
    let tables = direct.run(all).await?;
    for table in tables.split(',') {
        client.run(&format!("TRUNCATE {table}")).await?;
    }
    client.run("INSERT INTO stock VALUES (1, 100)").await?;
    client.check_transactions(&dev).await?;

    for table in tables.split(',') {
        client.run(&format!("DROP TABLE {table}")).await?;
    }
    dev.settle().await?;
    assert_eq!(direct.run(TABLES).await?, "0");
    client.run(STOCK).await?;
    client.check_transactions(&dev).await?;

    // The proxy does not see this one.
    direct.run(&format!("DROP TABLE {tables}; {STOCK}")).await?;
    client.check_transactions(&dev).await?;
    dev.stop().await
}

#[tokio::test]
async fn a_message_creates_the_outbox_and_settle_waits_for_it() -> Result<()> {
    let (shop, (url, mut calls)) = (empty().await?, control::receiver().await?);
    let dev = Dev::start(&["--database", &shop.url, "--subscribe", &format!("a={url}")]).await?;
    let mut client = session(&dev).await?;
    client.run(&control::publish("a")).await?;
    dev.settle().await?;
    calls.try_recv()?;
    dev.decide_to_roll_back(client.write(&dev, &control::publish("a")).await?)
        .await?;
    dev.commit(client.write(&dev, &control::publish("a")).await?)
        .await?;
    calls.try_recv()?;
    assert!(calls.is_empty());
    dev.stop().await
}

#[tokio::test]
async fn a_snapshot_differs_only_after_a_write_that_stays() -> Result<()> {
    let (shop, mut direct) = with_stock().await?;
    let odd = "CREATE TABLE `o``dd` (id int PRIMARY KEY, f float, b blob, j json, t text, p point,
                                     g int AS (id + 1));
               INSERT INTO `o``dd` (id, f, b, j, p) VALUES (1, 1, x'ff', '[1]', POINT(1, 2));
               CREATE TABLE no_rows (id int); CREATE VIEW seen AS SELECT * FROM stock";
    direct.run(odd).await?;
    let dev = Dev::on(&shop, "at").await?;
    let snapshot =
        async || Ok::<_, anyhow::Error>(dev.call("snapshot", json!({})).await?["tables"].take());
    let mut before = snapshot().await?;
    let names = before.as_object().context("no tables")?.keys().cloned();
    let expected = ["o`dd", "stock"].map(|table| format!("{}.{table}", shop.name));
    assert_eq!(Vec::from_iter(names), expected);

    let mut client = session(&dev).await?;
    dev.decide_to_roll_back(client.write(&dev, "DELETE FROM `o``dd`").await?)
        .await?;
    dev.settle().await?;
    assert_eq!(snapshot().await?, before);
    for change in [
        "f = 1.0000001",
        "b = x'fe'",
        "j = '[2]'",
        "t = ''",
        "p = POINT(2, 1)",
    ] {
        client.run(&format!("UPDATE `o``dd` SET {change}")).await?;
        let after = snapshot().await?;
        let differ = expected.each_ref().map(|name| after[name] != before[name]);
        assert_eq!(differ, [true, false], "{change}");
        before = after;
    }
    dev.stop().await
}

#[tokio::test]
async fn the_next_run_finishes_the_branches_of_a_killed_one_as_they_were_decided() -> Result<()> {
    let ((shop, mut direct), (bank, _)) = (with_stock().await?, with_stock().await?);
    let flags = ["--database", &shop.url];
    let mut dev = Dev::start(&flags).await?;
    let mut client = session(&dev).await?;
    let block =
        "CREATE TRIGGER block BEFORE DELETE ON undo_log FOR EACH ROW SIGNAL SQLSTATE '45000'";
    direct.run(block).await?;
    dev.decide_to_commit(client.write(&dev, TAKE).await?)
        .await?;
    client.write(&dev, TAKE).await?;
    let use_bank = format!("USE `{}`", bank.name);
    client.run(&use_bank).await?;
    client.write(&dev, TAKE).await?;
    dev.child.kill().await?;
    direct.run("DROP TRIGGER block").await?;

    let refusal = Dev::refusal(&flags).await?;
    assert!(
        refusal.contains("2 transactions") && !refusal.contains("PREPARED"),
        "{refusal}"
    );
    let dev = Dev::start_in(dev.home, &flags).await?;
    let mut client = session(&dev).await?;
    assert_eq!(client.run(COUNT).await?, "99", "{}", dev.log());
    client.run(&use_bank).await?;
    assert_eq!(client.run(COUNT).await?, "100", "{}", dev.log());
    dev.stop().await
}

#[tokio::test]
async fn a_user_with_a_password_needs_privileges_only_on_its_database() -> Result<()> {
    let (shop, mut direct) = with_stock().await?;
    let name = &shop.name;
    let user = format!("'{name}'@'127.0.0.1'");
    let create =
        format!("CREATE USER {user} IDENTIFIED BY 'hunter2'; GRANT ALL ON `{name}`.* TO {user}");
    direct.run(&create).await?;
    let url = shop.url.replace("root@", &format!("{name}:hunter2@"));
    let dev = Dev::start(&["--database", &url]).await?;
    session(&dev).await?.check_transactions(&dev).await?;
    assert!(!dev.log().contains("hunter2"), "{}", dev.log());
    dev.stop().await
}

#[tokio::test]
async fn the_flags_of_the_proxy_apply_to_each_database() -> Result<()> {
    let (shop, mut direct) = with_stock().await?;
    direct
        .run("CREATE TRIGGER kept BEFORE UPDATE ON stock FOR EACH ROW SET NEW.count = NEW.count")
        .await?;
    let flags = "--allow-trigger stock:kept --escrow-column stock:count:0..";
    let flags = Vec::from_iter(flags.split(' ').chain(["--database", &shop.url]));
    let dev = Dev::start(&flags).await?;
    let mut client = session(&dev).await?;
    client.run("SET accede.xid = ''").await?;
    assert!(client.run(TAKE).await.is_err());
    // Without escrow, the second write would wait for the first one's decision.
    let first = client.write(&dev, TAKE).await?;
    let second = client.write(&dev, TAKE).await?;
    dev.decide_to_roll_back(first).await?;
    dev.commit(second).await?;
    assert_eq!(client.run(COUNT).await?, "99");
    dev.stop().await
}

#[tokio::test]
async fn what_cannot_be_served_is_refused_with_the_reason() -> Result<()> {
    let ((served, _), (owned, mut direct)) = (with_stock().await?, with_stock().await?);
    let dev = Dev::on(&served, "at").await?;
    Dev::on(&owned, "at").await?.stop().await?;
    direct
        .run("UPDATE accede_meta SET cluster_id = UUID()")
        .await?;
    let down = format!("mysql://a:hunter2@127.0.0.1:{}/b", free_port());
    let no_user = served.url.replace("root@", "nobody:hunter2@");
    for (flags, code, expected) in [
        (&[&*served.url][..], 1, "another accede dev serves it"),
        (&[&owned.url], 1, "belongs to the coordinator of cluster"),
        (&[&down], 1, "start MySQL"),
        (&[&no_user], 1, "Access denied"),
        (&[&down.replace("/b", "")], 2, "as in mysql://"),
        (&[&down, "--mode", "held"], 2, "only --mode at"),
        (&[&down, "--mode", "xa"], 2, "only --mode at"),
        (
            &[&down.replace("mysql", "postgres"), "--merge-column=t:c"],
            2,
            "need a mysql:// URL",
        ),
    ] {
        let refusal = Dev::refusal(&[&["--database"], flags].concat()).await?;
        assert!(refusal.starts_with(&format!("Some({code})")), "{refusal}");
        assert!(
            refusal.contains(expected) && !refusal.contains("hunter2"),
            "{refusal}"
        );
    }
    dev.stop().await
}
