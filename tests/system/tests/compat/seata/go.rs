//! Sends the frames that `seata-go` sends, in the orders that its goroutines allow.

use std::io::ErrorKind;

use accede_tests::seata::{ASK, frame, long, text, who};
use anyhow::{Result, ensure};
use tokio::io::AsyncReadExt as _;

use super::wire::{AT, Client, DSN, ONE_WAY, ROLL_BACK, ROLLED_BACK, STATE_MACHINE};
use crate::fixture::Fixture;

const PING: [u8; 16] = [0xda, 0xda, 1, 0, 0, 0, 16, 0, 16, 3, 1, 0, 0, 0, 0, 1];

fn register_tm() -> Vec<u8> {
    frame(ONE_WAY, 1, 101, &[&who("1.1.0")])
}

/// Go reports a failure only if it gets no response, and panics on one of another type.
async fn gets_no_response(go: &mut Client, ground: &Fixture, code: u8, xid: &str) -> Result<()> {
    go.send(&frame(ASK, 3, code, &[&text(xid), &text("")]))
        .await?;
    ground.until(xid, "has rolled back").await?;
    go.ask(15, &[&text(xid), &text("")]).await.map(drop)
}

#[tokio::test]
async fn it_is_recognized_whichever_frame_comes_first() -> Result<()> {
    let ground = Fixture::new().await?;
    let mut go = Client::connect(&ground, DSN).await?;
    let begin = frame(ASK, 2, 1, &[&60_000_i32.to_be_bytes(), &text("order")]);
    go.send(&[&PING[..], &begin, &register_tm()].concat())
        .await?;
    go.read(102).await?;
    go.read(2).await?;

    // Its RegisterTM has gone over another connection.
    let mut go = Client::connect(&ground, DSN).await?;
    go.ask(103, &[&who("1.5.2"), &long(DSN)]).await?;
    let xid = go.begin().await?;
    ground.accede(&format!("tx rollback {xid}")).await;
    gets_no_response(&mut go, &ground, 7, &xid).await
}

#[tokio::test]
async fn a_rollback_after_the_timeout_does_not_read_as_a_commit() -> Result<()> {
    let ground = Fixture::new().await?;
    let mut go = Client::go(&ground, DSN).await?;
    let xid = go
        .ask(1, &[&1_i32.to_be_bytes(), &text("order")])
        .await?
        .xid();
    gets_no_response(&mut go, &ground, 9, &xid).await?;
    ground.until_logged("close to its timeout", 1).await?;
    let xid = go
        .ask(1, &[&20_000_i32.to_be_bytes(), &text("order")])
        .await?
        .xid();
    ensure!(go.ask(9, &[&text(&xid), &text("")]).await?.fields == [1, 0, 11]);
    Ok(())
}

#[tokio::test]
async fn it_gets_its_orders_after_a_restart_without_announcing_anything() -> Result<()> {
    let mut ground = Fixture::new().await?;
    let mut go = Client::go(&ground, DSN).await?;
    let xid = go.begin().await?;
    go.register(&xid, AT, "stock:1").await?;
    ground.crash().await?;
    let mut go = Client::connect(&ground, DSN).await?;
    go.send(&register_tm()).await?;
    go.read(102).await?;
    ground.accede(&format!("tx rollback {xid}")).await;
    let shown = ground.accede(&format!("tx show {xid} --json")).await;
    ensure!(!shown.contains("secret"), "{shown}");
    go.answer(ROLL_BACK, ROLLED_BACK).await?;
    ground.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn its_connection_ends_with_a_reset_after_a_stop_and_after_a_crash() -> Result<()> {
    let mut ground = Fixture::new().await?;
    for is_stopped in [false, true] {
        let mut go = Client::go(&ground, DSN).await?;
        match is_stopped {
            true => ground.stop().await?,
            false => ground.crash().await?,
        }
        let ended = go.stream.read_to_end(&mut Vec::new()).await;
        assert_eq!(
            ended.map_err(|error| error.kind()),
            Err(ErrorKind::ConnectionReset)
        );
    }
    Ok(())
}

#[tokio::test]
async fn the_ids_of_a_machines_states_rise_as_text_across_a_restart() -> Result<()> {
    let mut ground = Fixture::new().await?;
    let mut go = Client::go(&ground, DSN).await?;
    let begin = [&600_000_i32.to_be_bytes()[..], &text("$Saga_trip")];
    let (xid, mut ids) = (go.ask(1, &begin).await?.xid(), Vec::new());
    for state in 0..20 {
        if state == 10 {
            ground.crash().await?;
            go = Client::go(&ground, DSN).await?;
        }
        let registered = go.register(&xid, STATE_MACHINE, "").await?;
        let id = registered.last_chunk().map(|id| i64::from_be_bytes(*id));
        ids.extend(id.map(|id| id.to_string()));
    }
    assert!(ids.len() == 20 && ids.is_sorted_by(|a, b| a < b), "{ids:?}");
    Ok(())
}
