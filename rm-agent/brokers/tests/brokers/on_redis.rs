use super::*;

pub(super) async fn run_command(url: &str, words: &str) -> Result<()> {
    let mut command = redis::Cmd::new();
    command.arg(words.split(' ').collect::<Vec<_>>());
    let client = redis::Client::open(url)?;
    until(async || {
        Ok(command
            .exec_async(&mut client.get_multiplexed_async_connection().await?)
            .await?)
    })
    .await
}

async fn start() -> Result<(Server, Shop, String)> {
    let server = Server::new("redis").await?;
    let url = format!("redis://{}", server.address());
    run_command(&url, "SET text 1").await?;
    Ok((server, Shop::new(&url).await?, url))
}

#[tokio::test]
async fn delivers_once_in_order_despite_failures() -> Result<()> {
    let (mut server, shop, _) = start().await?;
    assert_eq!(
        shop.send_results(&[("text", 1), ("any name", 0)]).await?,
        ["later", "ok"]
    );
    shop.check_delivery_guarantees(&mut server).await
}

#[tokio::test]
async fn server_with_lossy_or_unusable_settings_is_refused() -> Result<()> {
    let (_server, shop, url) = start().await?;
    for (change, part) in [
        ("SET order.placed 1", "not a stream"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "evicts"),
        ("CONFIG SET appendonly no", "appendonly yes"),
        ("CONFIG SET requirepass secret", "this URL"),
    ] {
        run_command(&url, change).await?;
        shop.is_refused(part).await?;
    }
    Ok(())
}

#[tokio::test]
async fn missing_permission_error_lists_the_required_grants() -> Result<()> {
    let (server, _, url) = start().await?;
    run_command(&url, "ACL SETUSER app on >p+w@d ~order.* +@all -@dangerous").await?;
    let shop = Shop::new(&format!("redis://app:p+w@d@{}", server.address())).await?;
    shop.is_refused("grant +info").await?;
    run_command(
        &url,
        "ACL SETUSER app -@all +info +xadd +xread +xgroup +xinfo",
    )
    .await?;
    let _agent = shop.agent().await?;
    shop.place(1..=3).await?;
    shop.until("SELECT min(version) = 3 FROM heard").await?;
    // A fourth message is read only after the first three are acknowledged, so this also checks the
    // permission to acknowledge.
    shop.place(4..=4).await?;
    shop.until("SELECT min(version) = 4 FROM heard").await
}

#[tokio::test]
async fn messages_are_sent_again_when_a_replica_without_them_takes_over() -> Result<()> {
    let ((_server, shop, url), (replica, _, of_replica)) = (start().await?, start().await?);
    let has_entries = async |count: u32| {
        let mut connection = redis::Client::open(&*url)?
            .get_multiplexed_async_connection()
            .await?;
        let found: u32 = redis::cmd("XLEN")
            .arg(TOPIC)
            .query_async(&mut connection)
            .await?;
        ensure!(found == count, "{found} entries");
        Ok(())
    };
    let _agent = shop.agent().await?;
    shop.place(1..=1).await?;
    shop.until("SELECT count(*) = 1 FROM accede_unsettled")
        .await?;
    until(async || has_entries(4).await).await?;
    // Simulate a failover: the server copies its data from a second server that lacks the messages,
    // then becomes primary again.
    run_command(&of_replica, "CONFIG SET repl-diskless-sync-delay 0").await?;
    run_command(
        &url,
        &format!("REPLICAOF {}", replica.address().replace(':', " ")),
    )
    .await?;
    until(async || has_entries(0).await).await?;
    run_command(&url, "REPLICAOF NO ONE").await?;
    until(async || has_entries(4).await).await?;
    shop.until("SELECT min(version) = 1 FROM heard").await
}

#[tokio::test]
async fn entries_of_other_producers_are_handled_or_parked() -> Result<()> {
    let (_server, shop, url) = start().await?;
    for fields in [
        "some thing",
        "data <xml> ce_time never",
        "ce_source /accede ce_accedeheaders { data 1",
        "ce_partitionkey ann data 1",
    ] {
        run_command(&url, &format!("XADD order.placed * {fields}")).await?;
    }
    let _agent = shop.agent().await?;
    shop.until("SELECT count(*) = 3 FROM accede_parked WHERE due IS NULL")
        .await?;
    shop.until("SELECT sum(version) = 1 FROM heard").await
}

#[tokio::test]
async fn stream_that_became_another_type_stops_no_other() -> Result<()> {
    let (_server, shop, url) = start().await?;
    shop.check_refused_resend(async |is_allowed| {
        if is_allowed {
            run_command(&url, "DEL old.a").await
        } else {
            run_command(&url, "SET old.a 1").await
        }
    })
    .await
}
