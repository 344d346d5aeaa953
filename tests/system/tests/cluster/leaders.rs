//! Tests what callers see when the leader changes or there is no leader.

use std::{process::Command, time::Duration};

use accede_proto::v1::{
    BeginRequest, CommitRequest, Decision, transactions_client::TransactionsClient,
};
use accede_test_servers::relay::Relay;
use accede_tests::{
    bulk::{Bulk, Until},
    daemon::{Daemon, binary_for, free_port},
    eventually, setting,
};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use tonic::{Code, transport::Channel};

use crate::{
    lists::Lists,
    logs::{Log, runs},
    store::UNAVAILABLE,
    world::{SOON, World},
};

async fn begin(at: &mut TransactionsClient<Channel>, timeout_ms: u32) -> Result<CommitRequest> {
    let request = BeginRequest {
        name: "by hand".to_owned(),
        timeout_ms,
        ..BeginRequest::default()
    };
    Ok(CommitRequest {
        xid: at.begin(request).await?.into_inner().xid,
    })
}

async fn clients_follow_the_leader_and_followers_forward_calls(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    if log == Log::Raft {
        world.start(0)?;
        world
            .until_says("cluster status", "needs all of its members")
            .await?;
        world.until_page(0, "healthz", 200, "").await?;
        world.until_page(0, "readyz", 503, "").await?;
    }
    let leader = world.start_all().await?;
    let follower = (leader + 1) % 3;
    world.until_page(follower, "readyz", 200, "").await?;
    world.until_page(follower, "leaderz", 503, "").await?;
    world.until_page(leader, "leaderz", 200, "").await?;
    let lists = Lists::start(&world, leader).await?;
    let mut unary = TransactionsClient::connect(world.url(follower)).await?;
    let before = begin(&mut unary, 60_000).await?;
    world.kill(leader);
    lists.until_progress().await?;
    world.until_page(follower, "readyz", 200, "").await?;
    let after = begin(&mut unary, 60_000).await?;
    let worker = |of: CommitRequest| accede_core::Xid::new(of.xid).unwrap().worker();
    ensure!(
        worker(before) == worker(after),
        "the next leader has not taken the lease over"
    );
    for transaction in [before, after] {
        ensure!(unary.commit(transaction).await?.get_ref().decision() == Decision::Commit);
    }
    lists.check(&world).await.map(drop)
}
runs!(clients_follow_the_leader_and_followers_forward_calls: on_raft, on_postgres);

async fn when_the_leader_is_cut_off_only_local_reads_are_answered(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    let leader = world.start_all().await?;
    let mut unary = TransactionsClient::connect(world.url(leader)).await?;
    let transaction = begin(&mut unary, 60_000).await?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let (of_list, of_status) = if log == Log::Raft {
        for other in others {
            world.signal(other, Signal::STOP)?;
        }
        ("1 of 3 members respond", "no quorum")
    } else {
        world.store().relays.iter().for_each(Relay::partition);
        (UNAVAILABLE, UNAVAILABLE)
    };
    // The commit is in the leader's log and may still take effect, so its outcome is unknown.
    let refused = unary.commit(transaction).await.unwrap_err();
    ensure!(refused.code() == Code::Unknown, "{refused}");
    let at = format!("--coordinator {}", world.url(leader));
    let local = format!("tx show {:016x} --read local", transaction.xid);
    for (command, words) in [
        ("tx list", of_list),
        ("cluster status", of_status),
        (&local, "by hand"),
        (&local, "was current"),
    ] {
        world.until_says(&format!("{command} {at}"), words).await?;
    }
    world.until_page(leader, "readyz", 503, "").await?;
    match log {
        Log::Raft => world.signal(others[0], Signal::CONT)?,
        _ => world.store().reconnect(),
    }
    let again = eventually("a decision", SOON, async || {
        unary.clone().commit(transaction).await.ok()
    });
    ensure!(again.await?.get_ref().decision() == Decision::Commit);
    Ok(())
}
runs!(when_the_leader_is_cut_off_only_local_reads_are_answered: on_raft, on_postgres);

#[tokio::test(flavor = "multi_thread")]
async fn transaction_does_not_time_out_while_the_daemon_is_suspended() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let daemon = Daemon::start(&folder.path().join("data"), free_port()).await?;
    let mut unary = TransactionsClient::connect(daemon.url()).await?;
    let transaction = begin(&mut unary, 4_000).await?;
    daemon.signal(Signal::STOP)?;
    // Stay suspended for longer than the transaction's timeout and the startup grace period.
    tokio::time::sleep(Duration::from_millis(accede_core::limits::GRACE_MS + 500)).await;
    daemon.signal(Signal::CONT)?;
    ensure!(unary.commit(transaction).await?.get_ref().decision() == Decision::Commit);
    Ok(())
}

/// `ACCEDE_TEST_OPEN=1000000` tests the largest possible snapshot.
async fn a_large_snapshot_is_taken_and_sent_without_an_election(log: Log) -> Result<()> {
    let count = setting("ACCEDE_TEST_OPEN", 12_000);
    let start = |world: &mut World, member| world.start_as(member, Command::new(binary_for(count)));
    let mut world = World::on(log).await?;
    // A backup takes a snapshot only with Raft.
    world.snapshot_entries = if log == Log::Raft { 1_000_000 } else { 100 };
    (0..3).try_for_each(|member| start(&mut world, member))?;
    let leader = world.until_healthy().await?;
    let mut bulk = Bulk::connect(&world.url(leader)).await?;
    // Take two backups. Each takes a snapshot, and the second lets the leader purge the log before
    // the first, so an empty follower must be sent a snapshot.
    for count in [count, 1] {
        bulk.run(count, Until::Open).await?;
        world.accede("backup large").await?;
    }
    let follower = (leader + 1) % 3;
    world.wipe(follower)?;
    start(&mut world, follower)?;
    ensure!(world.until_healthy().await? == leader);
    ensure!(!world.log(leader).contains("no longer the leader"));
    let status = format!(
        "status --json --read local --coordinator {}",
        world.url(follower)
    );
    world
        .until_says(&status, &format!(r#""row_locks":{}"#, count + 1))
        .await
}
runs!(a_large_snapshot_is_taken_and_sent_without_an_election: on_raft; slow: on_postgres);
