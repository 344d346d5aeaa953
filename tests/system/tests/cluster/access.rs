//! Tests certificates, tokens and roles.

use std::fs;

use accede_link::session::Dialer;
use accede_proto::v1::{
    GetStatusRequest, RegisterBranch, branches_client::BranchesClient,
    operator_client::OperatorClient,
};
use accede_rm_agent::{RmAgent, schema};
use accede_test_servers::relay::Relay;
use accede_tests::eventually;
use accede_tm_client::{Credentials, TransactionClient};
use anyhow::{Result, ensure};
use tokio::process::Command;
use tonic::{Code, Request};

use crate::{
    lists::Lists,
    logs::{Log, runs},
    store::UNAVAILABLE,
    world::{SOON, World},
};

/// Starts a cluster with TLS. Returns it and one of its followers.
async fn tls_cluster(log: Log) -> Result<(World, u8)> {
    let mut world = World::on(log).await?;
    world.enable_tls().await?;
    let leader = world.start_all().await?;
    Ok((world, (leader + 1) % 3))
}

async fn client_permissions_follow_their_roles(log: Log) -> Result<()> {
    let (world, follower) = tls_cluster(log).await?;
    let url = world.url(follower);
    Lists::start(&world, follower).await?.check(&world).await?;
    world.accede("tls create tls --clients stranger").await?;
    world.accede("tls create other --clients admin").await?;
    for (who, words) in [
        ("", "leader, epoch"),
        ("CERTIFICATE= KEY=", "needs a token, or a certificate"),
        (
            "CERTIFICATE=tls/stranger.pem KEY=tls/stranger.key",
            "needs a token, or a certificate",
        ),
        (
            "CERTIFICATE=tls/shop.pem KEY=tls/shop.key",
            "needs the role view",
        ),
        (
            "CERTIFICATE=other/admin.pem KEY=other/admin.key",
            "its CA signed",
        ),
        ("CA=other/ca.pem", "cannot trust"),
        ("TOKEN=guess", "unknown token"),
    ] {
        world
            .until_says(&format!("{who} status --coordinator {url}"), words)
            .await?;
    }

    let dialer = Dialer::new(&url, &world.credentials("shop")).unwrap();
    let channel = dialer.connect(|endpoint| endpoint).await?;
    let mut as_admin = Request::new(GetStatusRequest {});
    as_admin
        .metadata_mut()
        .insert("accede-forwarded-for", "admin".parse()?);
    let refused = OperatorClient::new(channel.clone())
        .get_status(as_admin)
        .await
        .unwrap_err();
    ensure!(refused.code() == Code::PermissionDenied, "{refused}");
    let foreign = RegisterBranch {
        resource: "foreign".to_owned(),
        ..RegisterBranch::default()
    };
    let refused = BranchesClient::new(channel)
        .register(foreign)
        .await
        .unwrap_err();
    ensure!(refused.code() == Code::PermissionDenied, "{refused}");

    let database = format!("sqlite://{}?mode=rwc", world.path("foreign").display());
    schema::create(&database).await?;
    let agent = RmAgent::builder("shop")
        .coordinator(url)
        .credentials(world.credentials("shop"));
    let refused = agent
        .sqlite("foreign", &database)
        .start()
        .await
        .unwrap_err();
    ensure!(
        refused
            .to_string()
            .contains("is not allowed to serve \"foreign\""),
        "{refused}"
    );
    Ok(())
}
runs!(client_permissions_follow_their_roles: on_raft, on_postgres);

async fn changed_access_and_tls_files_apply_without_a_restart(log: Log) -> Result<()> {
    let (world, follower) = tls_cluster(log).await?;
    let (file, url) = (world.path("clients"), world.url(follower));
    let before = fs::read_to_string(&file)?;
    let line = world
        .accede("token create front decide view --to front.token")
        .await?;
    fs::write(&file, format!("{before}{line}"))?;
    let as_front = format!("CERTIFICATE= KEY= TOKEN_FILE=front.token --coordinator {url}");
    world
        .until_says(&format!("{as_front} status"), "leader, epoch")
        .await?;
    world
        .until_says(&format!("{as_front} backup mine"), "needs the role operate")
        .await?;
    let credentials = Credentials::default()
        .ca(world.path("tls/ca.pem"))
        .token_file(world.path("front.token"));
    let client = TransactionClient::builder(&url)
        .credentials(credentials)
        .build()?;
    client.ready().await?;

    let token = fs::read_to_string(world.path("front.token"))?;
    fs::write(&file, format!("front decide {token}"))?;
    world.until_logged(follower, "line 1: word 3").await?;
    world.accede("status").await?;
    fs::write(&file, before)?;
    let is_out = || format!("{:?}", *client.status().borrow()).contains("unknown token");
    eventually("the revoked client's session ends", SOON, async || {
        is_out().then_some(())
    })
    .await?;
    ensure!((0..3).all(|member| !world.log(member).contains(&token)));

    world
        .accede(&format!("tls create next --members {}", world.ip(follower)))
        .await?;
    for ending in ["key", "pem"] {
        let name = format!("{}.{ending}", world.ip(follower));
        fs::rename(
            world.path("next").join(&name),
            world.path("tls").join(&name),
        )?;
    }
    world
        .until_logged(follower, "no authority in tls_ca has signed")
        .await?;
    let both = fs::read_to_string(world.path("tls/ca.pem"))?
        + &fs::read_to_string(world.path("next/ca.pem"))?;
    fs::write(world.path("tls/ca.pem"), both)?;
    world
        .until_says(
            &format!("CA=next/ca.pem cluster status --coordinator {url}"),
            "follower",
        )
        .await
}
runs!(changed_access_and_tls_files_apply_without_a_restart: on_raft; slow: on_postgres);

async fn member_needs_a_certificate_for_its_name_from_the_cluster_ca(log: Log) -> Result<()> {
    let (mut world, follower) = tls_cluster(log).await?;
    world.kill(follower);
    let ip = world.ip(follower);
    world
        .accede(&format!("tls create other --members {ip}"))
        .await?;
    for (from, words) in [
        ("tls/shop", "it is not valid for"),
        (&format!("other/{ip}"), "serving"),
    ] {
        for ending in ["key", "pem"] {
            fs::copy(
                world.path(format!("{from}.{ending}")),
                world.path(format!("tls/{ip}.{ending}")),
            )?;
        }
        world.start(follower)?;
        world.until_logged(follower, words).await?;
    }
    if log != Log::Raft {
        // The instance follows the log, for which it needs only the database, but cannot forward.
        world
            .until_says("cluster status", "no authority in tls_ca has signed")
            .await?;
        let at = format!("CA=other/ca.pem --coordinator {}", world.url(follower));
        world.accede(&format!("{at} status --read local")).await?;
        world.accede(&format!("{at} tx begin")).await.unwrap_err();
        return Ok(());
    }
    world
        .until_says("cluster status", "TLS handshake failed")
        .await?;
    let its_view = format!(
        "CA=other/ca.pem cluster status --coordinator {}",
        world.url(follower)
    );
    // The member may have been killed before it learned that it is a voter, so the number of voters
    // that it reports varies.
    world.until_says(&its_view, "There is no quorum").await
}
runs!(member_needs_a_certificate_for_its_name_from_the_cluster_ca: on_raft, on_postgres);

async fn follower_serves_the_console_to_a_client_certificate(log: Log) -> Result<()> {
    let (mut world, follower) = tls_cluster(log).await?;
    let (folder, url) = (world.path("tls"), world.url(follower));
    let shows = async |who: &str, path: &str, words: &str| {
        let flags = format!(
            "--silent --noproxy * --cacert ca.pem --cert {who}.pem --key {who}.key {url}/console{path}"
        );
        eventually(words, SOON, async || {
            let page = Command::new("curl")
                .args(flags.split(' '))
                .current_dir(&folder)
                .output()
                .await;
            String::from_utf8(page.ok()?.stdout)
                .ok()?
                .contains(words)
                .then_some(())
        })
        .await
    };
    shows("shop", "", "needs the role view").await?;
    shows("admin", "", "Nothing needs attention").await?;
    let (of_overview, of_cluster) = if log == Log::Raft {
        shows("admin", "/cluster", "can tolerate losing 1 of them").await?;
        world.kill((follower + 1) % 3);
        world.kill((follower + 2) % 3);
        ("has no leader", "There is no quorum")
    } else {
        shows("admin", "/cluster", &world.name((follower + 1) % 3)).await?;
        world.store().relays.iter().for_each(Relay::partition);
        (UNAVAILABLE, UNAVAILABLE)
    };
    shows("admin", "", of_overview).await?;
    shows("admin", "/cluster", of_cluster).await
}
runs!(follower_serves_the_console_to_a_client_certificate: on_raft, on_postgres);
