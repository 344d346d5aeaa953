//! Instances or their connections fail, while the database stays up.

use accede_test_servers::relay::{Cut, Relay};
use accede_tests::seata::{long, text};
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::{OUTAGE, Trial};
use crate::{
    compat::{SEATA, ask, connect},
    lists::Lists,
    logs::{Log, runs},
    store::Store,
    world::{PORT, World},
};

async fn leader_that_is_killed_paused_or_stopped_is_replaced_without_loss(log: Log) -> Result<()> {
    let mut trial = Trial::start(Store::shared(log).await?, "").await?;
    let (leader, _) = trial.roles().await?;
    trial.world.kill(leader);
    trial.until_served().await?;
    trial.world.start_all().await?;
    trial.until_served().await?;

    let (leader, standby) = trial.roles().await?;
    trial.world.signal(leader, Signal::STOP)?;
    trial.world.until_page(standby, "leaderz", 200, "").await?;
    // Meanwhile, calls that know of the new leader's answers pile up at the old one.
    for _ in 0..4 {
        trial.witness.until_served_by(standby).await?;
    }
    trial.world.signal(leader, Signal::CONT)?;
    trial.until_served().await?;

    let leader = trial.world.until_healthy().await?;
    trial.world.signal(leader, Signal::TERM)?;
    ensure!(trial.world.ended(leader).await?);
    ensure!(trial.world.log(leader).contains("transferred leadership"));
    trial.until_served().await?;
    trial.check().await
}
runs!(leader_that_is_killed_paused_or_stopped_is_replaced_without_loss:
    on_postgres, on_pgbouncer; slow: on_mariadb, on_mysql);

async fn leader_that_is_cut_off_is_replaced_and_answers_nothing(log: Log) -> Result<()> {
    let mut trial = Trial::start(Store::shared(log).await?, "").await?;
    let (leader, standby) = trial.roles().await?;
    trial.world.store().relays[usize::from(leader)].partition();
    trial.witness.until_served_by(standby).await?;
    trial.until_waits(leader, OUTAGE).await?;
    trial.world.store().reconnect();
    trial.check().await
}
runs!(leader_that_is_cut_off_is_replaced_and_answers_nothing:
    on_postgres; slow: on_pgbouncer, on_mariadb, on_mysql);

/// With one instance, nobody takes over, so the same leader must find out what became of its row.
async fn row_whose_connection_breaks_is_applied_once(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    world.configured = vec![0];
    let mut trial = Trial::of(world).await?.with_branches().await?;
    for cut in [Cut::Closed, Cut::Unanswered, Cut::Closed, Cut::Silent] {
        trial.world.store().relays[0].cut(cut);
        trial.until_served().await?;
    }
    // The next leader knows only what is in the database.
    trial.world.kill(0);
    trial.check().await
}
runs!(row_whose_connection_breaks_is_applied_once:
    on_postgres; slow: on_pgbouncer, on_mariadb, on_mysql);

async fn newcomer_takes_over_where_instances_cannot_reach_each_other(log: Log) -> Result<()> {
    const BALANCER: u8 = 2;
    let mut world = World::on(log).await?;
    let [old, new, front] = [0, 1, BALANCER].map(|host| (world.ip(host), PORT).into());
    let balancer = Relay::at(front, old).await?;
    world.configured = vec![0];
    world.more_settings = format!("peer_listen = 'off'\nadvertise = '{front}'\n");
    let mut trial = Trial::of(world).await?;
    trial.lists = Some(Lists::start(&trial.world, BALANCER).await?);

    trial.world.configured = vec![1];
    trial.world.start(1)?;
    trial.world.until_ready(1).await?;
    // The open connections still lead to the old instance, which must close them.
    balancer.point_to(new);
    let lists = trial.lists.take().context("the load runs")?;
    lists.until_progress().await?;
    trial.world.until_page(0, "readyz", 503, "").await?;
    trial.world.signal(0, Signal::TERM)?;
    ensure!(trial.world.ended(0).await?);
    let broken = trial.witness.finish(&trial.world).await?;
    ensure!(broken.is_empty(), "{broken:#?}");
    lists.check(&trial.world).await.map(drop)
}
runs!(newcomer_takes_over_where_instances_cannot_reach_each_other:
    ; slow: on_postgres, on_mariadb);

/// Seata's frames are the largest requests. One that exceeds a row must be refused before it joins
/// an entry, where it would fail the other requests too.
async fn largest_request_is_kept_across_a_takeover(log: Log) -> Result<()> {
    const MIB: usize = 1024 * 1024;
    const KEY_BYTES: usize = 1_000;
    let key = |row: usize| format!("{row:0>width$},", width = KEY_BYTES - 1);
    let mut world = World::on(log).await?;
    world.configured = vec![0, 1];
    // Without optimizations, hashing and encoding the row takes seconds.
    world.more_settings = format!("seata_listen = 'IP:{SEATA}'\nelection_timeout = '8s'\n");
    let leader = world.start_all().await?;
    let locks = async |world: &World, keys: &str| {
        let mut seata = connect(world, 1 - leader).await?;
        let begin = [&600_000_u32.to_be_bytes()[..], &text("order")];
        let xid = text(&ask(&mut seata, 1, &begin).await?.xid());
        let keys = long(&format!("stock:{}", keys.trim_end_matches(',')));
        let branch = [&xid[..], &[0], &text("jdbc:shop"), &keys, &long("")];
        anyhow::Ok(ask(&mut seata, 11, &branch).await?.fields[0] == 1)
    };
    let keys = |rows| (0..rows).map(key).collect::<String>();
    ensure!(!locks(&world, &keys(8 * MIB / KEY_BYTES - 1)).await?);
    // The limit counts the table's name and four more bytes for each key.
    let rows = 6 * MIB / (KEY_BYTES + "stock".len() + 4);
    ensure!(locks(&world, &keys(rows)).await?);
    let has_row = format!(
        "SELECT idx FROM accede_log WHERE length(body) > {}",
        5 * MIB
    );
    ensure!(world.store().query(&has_row).await?.is_some());
    world.kill(leader);
    world.until_page(1 - leader, "leaderz", 200, "").await?;
    ensure!(!locks(&world, &key(rows - 1)).await?);
    ensure!(locks(&world, &key(rows)).await?);
    Ok(())
}
runs!(largest_request_is_kept_across_a_takeover:
    on_postgres; slow: on_pgbouncer, on_mariadb, on_mysql);
