//! Tests Seata and DTM clients, which know one address and cannot be redirected to the leader.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use accede_tests::{
    eventually,
    seata::{ASK, Frame, frame, long, text, who},
};
use anyhow::{Result, ensure};
use axum::{Router, http::StatusCode};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{
    logs::{Log, runs},
    world::{SOON, World},
};

pub(crate) const SEATA: u16 = 17_791;
const DTM: u16 = 17_789;

pub(crate) async fn ask(seata: &mut TcpStream, code: u8, fields: &[&[u8]]) -> Result<Frame> {
    seata.write_all(&frame(ASK, 1, code, fields)).await?;
    timeout(SOON, Frame::read(seata)).await?
}

/// Connects a Seata client. Retries while there is no leader, as Seata and DTM clients do.
pub(crate) async fn connect(world: &World, member: u8) -> Result<TcpStream> {
    eventually("a Seata client is registered", SOON, async || {
        let mut seata = TcpStream::connect((world.ip(member), SEATA)).await.ok()?;
        ask(&mut seata, 103, &[&who("2.6.0"), &long("jdbc:shop")])
            .await
            .ok()
            .map(|_| seata)
    })
    .await
}

async fn submit(world: &World, member: u8, saga: &Value) -> Result<()> {
    let url = format!("http://{}:{DTM}/api/dtmsvr/submit", world.ip(member));
    eventually("a saga is submitted", SOON, async || {
        let answer = reqwest::Client::new().post(&url).json(saga).send().await;
        answer.ok()?.error_for_status().ok().map(drop)
    })
    .await
}

async fn follower_serves_seata_and_dtm_clients_across_a_failover(log: Log) -> Result<()> {
    let (service, is_open) = (
        TcpListener::bind("127.0.0.1:0").await?,
        Arc::new(AtomicBool::new(false)),
    );
    let (url, open) = (
        format!("http://{}/", service.local_addr()?),
        Arc::clone(&is_open),
    );
    let step = async move || {
        if open.load(SeqCst) {
            StatusCode::OK
        } else {
            StatusCode::TOO_EARLY
        }
    };
    tokio::spawn(axum::serve(service, Router::new().fallback(step)).into_future());
    let mut world = World::on(log).await?;
    world.more_settings = format!(
        "seata_listen = 'IP:{SEATA}'\ndtm_listen = 'IP:{DTM}'\nsaga_callbacks = ['{url}']\n"
    );
    let leader = world.start_all().await?;
    let follower = (leader + 1) % 3;

    let mut saga = json!({"gid": "g", "trans_type": "saga", "steps": [{"action": url}]});
    submit(&world, follower, &saga).await?;
    let mut seata = connect(&world, follower).await?;
    let xid = ask(&mut seata, 1, &[&600_000_u32.to_be_bytes(), &text("order")])
        .await?
        .xid();
    ensure!(
        !xid.contains(':'),
        "clients would look for this member: {xid}"
    );
    let branch = ask(
        &mut seata,
        11,
        &[
            &text(&xid),
            &[0],
            &text("jdbc:shop"),
            &long("stock:1"),
            &long(""),
        ],
    )
    .await?;
    ensure!(branch.fields[0] == 1);

    world.kill(leader);
    ensure!(timeout(SOON, Frame::read(&mut seata)).await?.is_err());
    is_open.store(true, SeqCst);
    saga["wait_result"] = true.into();
    submit(&world, follower, &saga).await?;
    // One of the two remaining members is now the leader, and the other forwards to it.
    let mut seata = connect(&world, (leader + 2) % 3).await?;
    world.accede(&format!("tx rollback {xid}")).await?;
    let order = timeout(SOON, Frame::read(&mut seata)).await??;
    seata.write_all(&order.answer(8)).await?;
    world
        .until_says(&format!("tx why {xid}"), "has rolled back")
        .await
}
runs!(follower_serves_seata_and_dtm_clients_across_a_failover: on_raft, on_postgres);

/// Connects to every member, as `seata-go` does, and registers only on the first connection.
async fn connect_as_go(world: &World, members: &[u8]) -> Result<Vec<TcpStream>> {
    eventually("seata-go is connected", SOON, async || {
        let mut streams = Vec::new();
        for member in members {
            streams.push(TcpStream::connect((world.ip(*member), SEATA)).await.ok()?);
        }
        let register_tm = frame(2, 0, 101, &[&who("1.1.0")]);
        streams[0].write_all(&register_tm).await.ok()?;
        timeout(SOON, Frame::read(&mut streams[0]))
            .await
            .ok()?
            .ok()?;
        Some(streams)
    })
    .await
}

async fn seata_go_uses_all_members_and_gets_its_orders_from_the_next_leader(
    log: Log,
) -> Result<()> {
    const DSN: &str = "ann@tcp(db:3306)/shop";
    let mut world = World::on(log).await?;
    world.more_settings = format!("seata_listen = 'IP:{SEATA}'\n");
    let leader = world.start_all().await?;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let mut streams = connect_as_go(&world, &[followers[0], followers[1], leader]).await?;
    ask(&mut streams[0], 103, &[&who("1.5.2"), &long(DSN)]).await?;
    let begin = [&600_000_u32.to_be_bytes()[..], &text("order")];
    let xid = ask(&mut streams[2], 1, &begin).await?.xid();
    let branch = [
        &text(&xid)[..],
        &[0],
        &text(DSN),
        &long("stock:1"),
        &long(""),
    ];
    ensure!(ask(&mut streams[1], 11, &branch).await?.fields[0] == 1);

    world.kill(leader);
    for relayed in &mut streams[..2] {
        let mut last = Vec::new();
        ensure!(
            timeout(SOON, relayed.read_to_end(&mut last))
                .await?
                .is_err()
        );
        ensure!(last == [0], "seata-go could take this for a clean close");
    }
    let mut streams = connect_as_go(&world, &followers).await?;
    world.accede(&format!("tx rollback {xid}")).await?;
    let order = timeout(SOON, Frame::read(&mut streams[0])).await??;
    streams[1].write_all(&order.answer(8)).await?;
    world
        .until_says(&format!("tx why {xid}"), "has rolled back")
        .await
}
runs!(seata_go_uses_all_members_and_gets_its_orders_from_the_next_leader: on_raft; slow: on_postgres);
