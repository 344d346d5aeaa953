//! Checks that routine operations from the manual cannot take the cluster down.

use std::fs;

use accede_test_servers::until;
use anyhow::{Result, ensure};

use crate::{
    lists::Lists,
    logs::{Log, runs},
    world::World,
};

async fn wiping_each_member_once_the_previous_is_ready_loses_no_commits(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    let leader = world.start_all().await?;
    let lists = Lists::start(&world, leader).await?;
    for member in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        world.wipe(member)?;
        world.start(member)?;
        world.until_ready(member).await?;
    }
    world.until_healthy().await?;
    lists.until_progress().await?;
    lists.check(&world).await.map(drop)
}
runs!(wiping_each_member_once_the_previous_is_ready_loses_no_commits: on_raft; slow: on_postgres);

#[tokio::test(flavor = "multi_thread")]
async fn status_suggests_recover_only_as_a_last_resort() -> Result<()> {
    let mut world = World::new()?;
    let leader = world.start_all().await?;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let status = |member| format!("cluster status --json --coordinator {}", world.url(member));
    let [of_leader, of_emptied] = [leader, followers[0]].map(status);
    for member in followers {
        world.kill(member);
    }
    // The leader may step down before its probes of both followers have failed.
    for fact in ["\"leader\":null", "\"voters_present\":1"] {
        world.until_says(&of_leader, fact).await?;
    }
    let printed = world.accede(&of_leader).await.unwrap_err().to_string();
    let result: serde_json::Value = printed.lines().last().unwrap().parse()?;
    ensure!(
        result["voters_present"] == 1 && result["needs_recovery"] == false,
        "{printed}"
    );

    for member in followers {
        world.wipe(member)?;
        world.start(member)?;
    }
    for command in [of_leader, of_emptied] {
        let command = command.replace("--json", "");
        world
            .until_says(&command, "only `accede cluster recover` helps")
            .await?;
        let printed = world.accede(&command).await.unwrap_err().to_string();
        ensure!(
            !printed.contains("will replace") && !printed.contains(" leader  "),
            "{printed}"
        );
    }
    for member in 0..3 {
        // A restarted member may not be listening yet.
        let readiness = until(async || world.get(member, "readyz").await).await?;
        ensure!(readiness.starts_with("503"), "{readiness}");
    }
    Ok(())
}

async fn members_reach_each_other_without_the_advertised_address(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    world.enable_tls().await?;
    // Nothing listens on the advertised address.
    world.more_settings = "advertise = 'IP:17799'\n".to_owned();
    let leader = world.start_all().await?;
    let at = format!("--coordinator {}", world.url((leader + 1) % 3));
    world.accede(&format!("tx begin {at}")).await?;
    ensure!(
        world
            .accede(&format!("status {at}"))
            .await?
            .contains("1 active")
    );
    Ok(())
}
runs!(members_reach_each_other_without_the_advertised_address: on_raft, on_postgres);

async fn sessions_work_through_a_balancer_that_always_picks_a_follower(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    world.enable_tls().await?;
    world.more_settings = format!("advertise = '{}'\n", world.ip(2));
    world.start_all().await?;
    world
        .accede(&format!("cluster transfer {}", world.name(0)))
        .await?;
    let lists = Lists::start(&world, 2).await?;
    world.kill(0);
    world.start_all().await?;
    lists.until_progress().await?;
    lists.check(&world).await.map(drop)
}
runs!(sessions_work_through_a_balancer_that_always_picks_a_follower: on_raft, on_postgres);

async fn certificate_expiry_and_reload_failures_are_reported(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    world.enable_tls().await?;
    world.start_all().await?;
    ensure!(!world.accede("status").await?.contains("Warning"));
    let (ip, name) = (world.ip(1), world.name(1));
    let expiry = "accede_certificate_expiry_timestamp_seconds";
    let before = world.metric(1, expiry).await?;

    world
        .accede(&format!("tls create tls --members {ip} --days 3"))
        .await?;
    world
        .until_says(
            "status",
            &format!("Warning: {name}: tls_certificate or its authority is valid only until"),
        )
        .await?;
    let days_less = (before - world.metric(1, expiry).await?) / 86_400.0;
    ensure!(days_less.round() == 822.0, "{days_less}");
    world.accede("check-config --config 1.toml").await?;

    world
        .accede(&format!("tls create other --members {ip}"))
        .await?;
    let mut expired = rcgen::CertificateParams::new([ip.to_string()])?;
    expired.not_after = rcgen::date_time_ymd(2020, 2, 2);
    let key = rcgen::KeyPair::generate()?;
    let foreign = ["pem", "key"]
        .map(|ending| fs::read_to_string(world.path(format!("other/{ip}.{ending}"))).unwrap());
    for ([certificate, key], reason) in [
        (foreign, "no authority in tls_ca has signed"),
        (
            [expired.self_signed(&key)?.pem(), key.serialize_pem()],
            "expired at 2020-02-02",
        ),
    ] {
        fs::write(world.path(format!("tls/{ip}.pem")), certificate)?;
        fs::write(world.path(format!("tls/{ip}.key")), key)?;
        world.until_says("cluster status", reason).await?;
        world.until_logged(1, reason).await?;
        let refused = world
            .accede("check-config --config 1.toml")
            .await
            .unwrap_err();
        ensure!(refused.to_string().contains(reason), "{refused}");
        ensure!(world.metric(1, "accede_reload_failed").await? == 1.0);
    }

    fs::write(world.path("clients"), "admin operate\nadmin view\n")?;
    world
        .until_says(
            "status",
            &format!("{}: cannot reload a changed file", world.name(0)),
        )
        .await?;

    let guess = format!("TOKEN=guess status --coordinator {}", world.url(2));
    for _ in 0..5 {
        world.accede(&guess).await.unwrap_err();
    }
    ensure!(world.metric(2, "accede_refused_logins_total").await? >= 5.0);
    ensure!((1..5).contains(&world.log(2).matches("refused a login").count()));
    Ok(())
}
runs!(certificate_expiry_and_reload_failures_are_reported: on_raft; slow: on_postgres);
