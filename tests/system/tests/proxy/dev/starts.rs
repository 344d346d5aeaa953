//! Checks what `accede dev` accepts at its start, and what it finds after an earlier run.

use accede_rm_agent::schema;
use accede_test_servers::{free_port, postgres::Postgres, until};

use super::*;

#[tokio::test]
async fn undecided_rows_are_rolled_back_by_a_stop_or_by_the_start_after_a_kill() -> Result<()> {
    let shop = Database::with_stock().await?;
    let dev = Dev::on(&shop, "at").await?;
    dev.take(&mut dev.client(&shop.name).await?).await?;
    dev.stop().await?;
    assert_eq!(shop.value(COUNT).await?, "100");

    let dev = Dev::on(&shop, "at").await?;
    let mut client = dev.client(&shop.name).await?;
    client
        .ok(&["CREATE TABLE note (id int PRIMARY KEY, n int)"])
        .await?;
    dev.take(&mut client).await?;
    dev.write(&mut client, "INSERT INTO note VALUES (1, 1)")
        .await?;
    shop.direct().await?.ok(&["UPDATE note SET n = 2"]).await?;
    assert_eq!(shop.value(COUNT).await?, "99");

    let dev = dev
        .restart(&["--database", &shop.url, "--mode", "xa"])
        .await?;
    assert_eq!(shop.value(COUNT).await?, "100");
    assert_eq!(shop.value("SELECT n FROM note").await?, "2");
    for warning in ["rolled back 1 branch", "cannot be undone"] {
        assert!(dev.log().contains(warning), "{}", dev.log());
    }
    let mut client = dev.client(&shop.name).await?;
    // With two branches, at least one is prepared before the decision.
    let xid = dev.take(&mut client).await?;
    client.set(xid).await?;
    client.ok(&["DELETE FROM note"]).await?;

    let dev = dev
        .restart(&["--database", &shop.url, "--mode", "held"])
        .await?;
    assert!(dev.log().contains("rolled back"), "{}", dev.log());
    dev.check_transactions(&mut dev.client(&shop.name).await?)
        .await?;
    dev.stop().await
}

#[tokio::test]
async fn a_database_of_another_coordinator_is_refused_and_left_as_it_is() -> Result<()> {
    let (real, shop) = (Database::with_stock().await?, Database::with_stock().await?);
    schema::create(&real.url).await?;
    let bind = "UPDATE accede_meta SET cluster_id = gen_random_uuid()";
    real.direct().await?.ok(&[bind]).await?;
    let state = "SELECT concat(m, to_regnamespace('accede_capture')) FROM accede_meta m";
    let before = real.value(state).await?;
    let refusal = Dev::refusal(&["--database", &real.url]).await?;
    assert!(
        refusal.contains("belongs to the coordinator of"),
        "{refusal}"
    );

    let dev = Dev::on(&shop, "at").await?;
    let mut client = dev.client(&real.name).await?;
    assert_eq!(value(&mut client, COUNT).await?, "100");
    let join = format!("SET accede.xid = '{}'", dev.begin().await?);
    assert_eq!(client.run(&join).await?, "error 55000, closed");
    assert!(client.error.contains("belongs to the coordinator of"));
    assert_eq!(real.value(state).await?, before);

    let refusal = Dev::refusal(&["--database", &shop.url]).await?;
    assert!(refusal.contains("another accede dev"), "{refusal}");
    dev.stop().await
}

#[tokio::test]
async fn a_database_of_another_coordinator_is_refused_whatever_schema_has_its_tables() -> Result<()>
{
    let real = Database::with_stock().await?;
    schema::create(&real.url).await?;
    let bind = "UPDATE accede_meta SET cluster_id = gen_random_uuid()";
    let hide = "ALTER SCHEMA public RENAME TO app; CREATE SCHEMA public";
    real.direct().await?.ok(&[bind, hide]).await?;
    let refusal = Dev::refusal(&["--database", &real.url]).await?;
    assert!(refusal.contains("UPDATE app.accede_meta"), "{refusal}");
    assert_eq!(real.value(HAS_OWN_TABLES).await?, "f");
    Ok(())
}

#[tokio::test]
async fn a_database_that_a_proxy_serves_for_a_plain_dev_is_refused_while_it_has_work() -> Result<()>
{
    let (shop, plain) = (Database::with_stock().await?, Dev::start(&[]).await?);
    schema::create(&shop.url).await?;
    schema::capture(&shop.url, &[]).await?;
    let coordinator = plain.ready["coordinator"].as_str().context("no URL")?;
    let port = free_port();
    let mut proxy = Command::new(binary());
    without_settings(proxy.as_std_mut());
    proxy.args(["proxy", &shop.url, "--coordinator", coordinator]);
    proxy.args(["--listen", &format!("127.0.0.1:{port}")]);
    let _proxy = proxy.stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let mut client = until(async || Client::connect(port, &shop.name, MARKED).await).await?;
    let xid = plain.take(&mut client).await?;

    let refusal = Dev::refusal(&["--database", &shop.url]).await?;
    assert!(refusal.contains("is still running"), "{refusal}");
    plain.commit(xid).await?;
    assert_eq!(shop.value(COUNT).await?, "99");

    client
        .ok(&["INSERT INTO accede_outbox (topic, body) VALUES ('a', '')"])
        .await?;
    let sends = "SELECT 1 FROM accede_relay WHERE until > now()";
    until(async || shop.value(sends).await).await?;
    let refusal = Dev::refusal(&["--database", &shop.url]).await?;
    assert!(refusal.contains("the proxy or agent"), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn bad_arguments_are_explained_without_the_password() -> Result<()> {
    // This server accepts any password.
    let server = Postgres::start_unmanaged("");
    let shop = Database::at(server.url("postgres"))?;
    let url = shop.url.replace("postgres@", "postgres:hunter2@");
    let down = format!("postgres://a:hunter2@127.0.0.1:{}/b", free_port());
    let (no_role, taken) = (
        url.replace("//postgres", "//nobody"),
        format!("127.0.0.1:{}", shop.port),
    );
    let (no_name, unencoded) = (down.replace("/b", ""), down.replace('@', "#@"));
    let cluster = "0123456789abcdef0123456789abcdef";
    for (flags, code, expected) in [
        (&[&*down][..], 1, "start PostgreSQL"),
        (&[&no_role], 1, "role \"nobody\" does not exist"),
        (&[&no_name], 2, "names no database"),
        (&[&unencoded], 2, "URL is invalid"),
        (&[&down.replace("postgres", "oracle")], 2, "postgres://"),
        (&[&url, "--proxy-listen", &taken], 1, "with --proxy-listen"),
        (&[&url, "--secret", "hunter2"], 2, "whsec_ followed by"),
        (&[&url, "--subscribe", "a"], 2, "TOPIC=URL"),
        (
            &[&url, "--subscribe", "a=ftp://127.0.0.1/"],
            1,
            "cannot subscribe",
        ),
        (
            &[&url, "--cluster-id", cluster],
            2,
            "does not work with cluster_id",
        ),
    ] {
        let refusal = Dev::refusal(&[&["--database"], flags].concat()).await?;
        assert!(refusal.starts_with(&format!("Some({code})")), "{refusal}");
        assert!(
            refusal.contains(expected) && !refusal.contains("hunter2"),
            "{refusal}"
        );
    }
    let dev = Dev::start(&["--database", &url, "--log-filter", "debug"]).await?;
    let through = url.replace(&format!(":{}/", shop.port), &format!(":{}/", dev.port(0)?));
    assert_eq!(
        dev.ready["databases"],
        json!([{"name": shop.name, "url": through}])
    );
    let (log, secret) = (
        dev.log(),
        dev.ready["secret"].as_str().context("no secret")?,
    );
    assert!(
        log.contains(&through.replace("hunter2", "PASSWORD")),
        "{log}"
    );
    assert!(log.contains(&format!("WEBHOOK_SECRET={secret}")) && !log.contains("hunter2"));
    dev.stop().await
}

#[tokio::test]
async fn a_stock_server_works_with_an_ordinary_role_and_across_its_restart() -> Result<()> {
    let server = tokio::task::spawn_blocking(Postgres::start).await?;
    let postgres = Database::at(server.url("postgres"))?;
    let mut admin = postgres.direct().await?;
    admin
        .ok(&[
            "CREATE ROLE app LOGIN PASSWORD 'secret'",
            "CREATE DATABASE theirs",
        ])
        .await?;
    // The default since PostgreSQL 15.
    let revoke = "REVOKE CREATE ON SCHEMA public FROM PUBLIC";
    let theirs = Database::at(server.url("theirs"))?;
    theirs.direct().await?.ok(&[revoke]).await?;
    let url = |name| server.url(name).replace("postgres@", "app@");
    for (name, expected) in [("shop", "CREATEDB"), ("theirs", "OWNER TO app")] {
        let refusal = Dev::refusal(&["--database", &url(name)]).await?;
        assert!(refusal.contains(expected), "{refusal}");
    }
    admin.ok(&["ALTER ROLE app CREATEDB"]).await?;
    let refusal = Dev::refusal(&["--database", &url("shop"), "--mode", "xa"]).await?;
    assert!(refusal.contains("max_prepared_transactions"), "{refusal}");

    let dev = Dev::start(&["--database", &url("shop"), "--mode", "held"]).await?;
    let mut client = Client::connect_as("app", dev.port(0)?, "shop", MARKED).await?;
    client.ok(&[STOCK]).await?;
    dev.check_transactions(&mut client).await?;
    dev.stop().await?;

    // One transaction spans two servers.
    let other = Database::with_stock().await?;
    let dev = Dev::start(&["--database", &url("shop"), "--database", &other.url]).await?;
    let mut client = Client::connect_as("app", dev.port(0)?, "shop", MARKED).await?;
    let xid = dev.take(&mut client).await?;
    let mut second = Client::connect(dev.port(1)?, &other.name, MARKED).await?;
    second.set(xid).await?;
    second.ok(&["DELETE FROM stock"]).await?;
    server.down();
    server.up();
    dev.decide_to_roll_back(xid).await?;
    dev.settle().await?;
    assert_eq!(Database::at(server.url("shop"))?.value(COUNT).await?, "99");
    assert_eq!(other.value(COUNT).await?, "100");
    dev.stop().await
}

#[tokio::test]
async fn caught_failure_of_a_write_prevents_the_commit_by_default() -> Result<()> {
    let shop = Database::with_stock().await?;
    let dev = Dev::on(&shop, "at").await?;
    let mut client = dev.client(&shop.name).await?;
    let xid = dev.take(&mut client).await?;
    client.set(xid).await?;
    client.run("UPDATE stock SET missing = 1").await?;
    dev.commit(xid).await?;
    assert_eq!(shop.value(COUNT).await?, "100");
    Ok(())
}

#[tokio::test]
async fn named_database_commits_last_beside_one_that_prepares() -> Result<()> {
    let (jobs, shop) = (Database::with_stock().await?, Database::with_stock().await?);
    let databases = ["--database", &jobs.url, "--database", &shop.url];
    let mode = ["--mode", "held", "--commit-last", &jobs.name];
    let dev = Dev::start(&[databases, mode].concat()).await?;
    let mut notifier = dev.client(&jobs.name).await?;
    let xid = dev.take(&mut notifier).await?;
    notifier.set(xid).await?;
    notifier.ok(&["NOTIFY jobs"]).await?;
    let mut other = dev.client(&shop.name).await?;
    other.set(xid).await?;
    other.ok(&["UPDATE stock SET count = 7"]).await?;
    dev.commit(xid).await?;
    assert_eq!(
        [jobs.value(COUNT).await?, shop.value(COUNT).await?],
        ["99", "7"]
    );
    dev.stop().await
}
