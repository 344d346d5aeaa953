//! Sends the frames that `seata-go` sends, in each sequence that its goroutines can produce.

use std::{io::ErrorKind, time::Duration};

use accede_server::limits::SEATA_GO_END_WAIT;
use accede_tests::seata::{ASK, Frame, frame, long, text, who, who_of};
use anyhow::{Result, ensure};
use tokio::{
    io::AsyncReadExt as _,
    time::{interval, timeout},
};

use super::wire::{
    AT, COMMIT, COMMITTED, Client, DSN, ONE_WAY, ROLL_BACK, ROLLED_BACK, STATE_MACHINE, TCC, XA,
};
use crate::fixture::Fixture;

const PING: [u8; 16] = [0xda, 0xda, 1, 0, 0, 0, 16, 0, 16, 3, 1, 0, 0, 0, 0, 1];

fn register_tm() -> Vec<u8> {
    frame(ONE_WAY, 1, 101, &[&who("1.1.0")])
}

/// Checks that a commit or rollback request gets no response. `seata-go` reports a failure only if
/// there is no response, and panics on a response of another type.
async fn gets_no_response(go: &mut Client, fixture: &Fixture, code: u8, xid: &str) -> Result<()> {
    go.send(&frame(ASK, 3, code, &[&text(xid), &text("")]))
        .await?;
    fixture.until(xid, "has rolled back").await?;
    go.ask(15, &[&text(xid), &text("")]).await.map(drop)
}

#[tokio::test]
async fn go_client_is_recognized_whichever_frame_comes_first() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut go = Client::connect(&fixture, DSN).await?;
    let begin = frame(ASK, 2, 1, &[&60_000_i32.to_be_bytes(), &text("order")]);
    go.send(&[&PING[..], &begin, &register_tm()].concat())
        .await?;
    go.read(102).await?;
    go.read(2).await?;

    // A `seata-go` client must be recognized even if it has sent its RegisterTM over another
    // connection.
    let mut go = Client::connect(&fixture, DSN).await?;
    go.ask(103, &[&who("1.5.2"), &long(DSN)]).await?;
    let xid = go.begin().await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    gets_no_response(&mut go, &fixture, 7, &xid).await
}

#[tokio::test]
async fn rollback_after_the_timeout_is_not_mistaken_for_a_commit() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let xid = go
        .ask(1, &[&1_i32.to_be_bytes(), &text("order")])
        .await?
        .xid();
    gets_no_response(&mut go, &fixture, 9, &xid).await?;
    fixture.until_logged("close to its timeout", 1).await?;
    Ok(())
}

#[tokio::test]
async fn rollback_is_treated_as_a_possible_timeout_only_if_its_begin_was_delayed() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut go = Client::connect(&fixture, DSN).await?;
    go.send(&frame(ONE_WAY, 8, 101, &[&who("1.1.0")])).await?;
    go.read(102).await?;
    let begin = |id| frame(ASK, id, 1, &[&50_000_i32.to_be_bytes(), &text("order")]);
    go.send(&begin(7)).await?;
    let queued = go.read(2).await?.xid();
    gets_no_response(&mut go, &fixture, 9, &queued).await?;
    fixture.until_logged("close to its timeout", 1).await?;

    go.send(&begin(9)).await?;
    let prompt = go.read(2).await?.xid();
    ensure!(go.ask(9, &[&text(&prompt), &text("")]).await?.fields == [1, 0, 11]);
    Ok(())
}

/// Connects as this application, and announces a resource unless it is empty.
async fn registered(
    fixture: &Fixture,
    application: &str,
    resource: &'static str,
) -> Result<Client> {
    let (mut go, who) = (
        Client::connect(fixture, resource).await?,
        who_of(application, "1.5.2"),
    );
    go.send(&frame(ONE_WAY, 1, 101, &[&who])).await?;
    go.read(102).await?;
    go.ask(103, &[&who, &long(resource)]).await?;
    Ok(go)
}

#[tokio::test]
async fn rollback_is_treated_as_a_possible_timeout_if_heartbeats_paused_before_its_begin()
-> Result<()> {
    let fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    go.send(&PING).await?;
    // No heartbeat arrives until this transaction has timed out.
    let begin = |ms: i32| [ms.to_be_bytes().to_vec(), text("order")].concat();
    let clock = go.ask(1, &[&begin(4_000)]).await?.xid();
    fixture.until(&clock, "has rolled back").await?;
    go.send(&PING).await?;
    let xid = go.ask(1, &[&begin(5_000)]).await?.xid();
    gets_no_response(&mut go, &fixture, 9, &xid).await?;
    fixture.until_logged("close to its timeout", 1).await
}

#[tokio::test]
async fn unregistered_connection_is_closed_while_orders_lack_an_agent() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let xid = go.begin().await?;
    go.register(&xid, AT, "stock:1").await?;
    fixture.crash().await?;
    // Reconnect without registering, as if the client's RegisterTM request had been lost.
    let mut go = Client::connect(&fixture, DSN).await?;
    go.send(&PING).await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    fixture.until_logged("reconnect and register", 1).await?;
    ensure!(go.stream.read_to_end(&mut Vec::new()).await.is_err());

    let mut go = Client::connect(&fixture, DSN).await?;
    go.send(&register_tm()).await?;
    let (first, second) = (
        Frame::read(&mut go.stream).await?,
        Frame::read(&mut go.stream).await?,
    );
    let order = if first.code == ROLL_BACK {
        first
    } else {
        second
    };
    go.send(&order.answer(ROLLED_BACK)).await?;
    fixture.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn branch_of_an_unregistered_connection_is_finished_by_the_owner_of_its_resource()
-> Result<()> {
    let fixture = Fixture::new().await?;
    let mut other = registered(&fixture, "other", "bob:secret@tcp(db:3306)/shop").await?;
    for (kind, resource, rows) in [(AT, DSN, "stock:1"), (TCC, "hold", "")] {
        let mut owner = registered(&fixture, "stock", resource).await?;
        let mut unregistered = Client::connect(&fixture, resource).await?;
        unregistered.send(&PING).await?;
        let xid = unregistered.begin().await?;
        ensure!(unregistered.register(&xid, kind, rows).await?[0] == 1);
        fixture.accede(&format!("tx rollback {xid}")).await;
        unregistered.order(ROLL_BACK, ROLLED_BACK).await?;
        drop(unregistered);
        owner.answer(ROLL_BACK, ROLLED_BACK).await?;
        fixture.until(&xid, "has rolled back").await?;
    }
    // The application `other` must have got no phase-two order. Such an order would arrive before
    // the response to this begin.
    other.begin().await.map(drop)
}

#[tokio::test]
async fn unregistered_connection_that_answers_an_order_is_assigned_to_its_application() -> Result<()>
{
    let fixture = Fixture::new().await?;
    let mut stock = registered(&fixture, "stock", "hold").await?;
    let _namesake = registered(&fixture, "other", "hold").await?;
    let mut unregistered = Client::connect(&fixture, "hold").await?;
    let xid = stock.begin().await?;
    let refused = unregistered.register(&xid, TCC, "").await?;
    ensure!(String::from_utf8_lossy(&refused).contains("ambiguous"));

    stock.register(&xid, TCC, "").await?;
    fixture.accede(&format!("tx commit {xid}")).await;
    unregistered
        .send(&stock.order(COMMIT, COMMITTED).await?)
        .await?;
    fixture.until(&xid, "has committed").await?;
    let xid = stock.begin().await?;
    ensure!(unregistered.register(&xid, TCC, "").await?[0] == 1);
    let shown = fixture.accede(&format!("tx show {xid}")).await;
    ensure!(shown.contains("seata:stock/hold"), "{shown}");
    Ok(())
}

#[tokio::test]
async fn an_idle_connection_takes_over_the_orders_of_a_closed_one() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut closed = registered(&fixture, "stock", DSN).await?;
    let mut idle = registered(&fixture, "stock", "").await?;
    let xid = closed.begin().await?;
    closed.register(&xid, AT, "stock:1").await?;
    drop(closed);
    fixture.accede(&format!("tx rollback {xid}")).await;
    idle.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn orders_use_the_new_dsn_after_a_password_change() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut old = registered(&fixture, "stock", DSN).await?;
    let xid = old.begin().await?;
    old.register(&xid, AT, "stock:1").await?;
    drop(old);
    let mut new = registered(&fixture, "stock", "ann:rotated@tcp(db:3306)/shop").await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    new.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn unresponsive_xa_branch_delays_neither_other_branches_nor_the_response() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut prepared = registered(&fixture, "stock", DSN).await?;
    let mut silent = registered(&fixture, "account", "ann@tcp(db:3306)/bank").await?;
    let mut manager = registered(&fixture, "front", "").await?;
    let xid = manager.begin().await?;
    prepared.register(&xid, XA, "").await?;
    silent.register(&xid, XA, "").await?;
    let roll_back = [&text(&xid)[..], &text("")];
    let response = timeout(SEATA_GO_END_WAIT, manager.ask(9, &roll_back));
    let (response, answered) = tokio::join!(response, prepared.answer(ROLL_BACK, ROLLED_BACK));
    answered?;
    // Status 4 is "Rollbacking".
    ensure!(response??.fields == [1, 0, 4]);
    silent.read(ROLL_BACK).await.map(drop)
}

/// Takes two minutes of real time, so only `--slow` runs it.
#[tokio::test]
async fn in_minutes_unanswered_xa_rollback_ends_only_if_its_database_is_up() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut up = registered(&fixture, "stock", DSN).await?;
    let mut down = registered(&fixture, "account", "ann@tcp(db:3306)/bank").await?;
    let mut xids = Vec::new();
    for go in [&mut up, &mut down] {
        let xid = go
            .ask(1, &[&5_000_i32.to_be_bytes(), &text("order")])
            .await?
            .xid();
        go.register(&xid, XA, "").await?;
        xids.push(xid);
    }
    let mut traffic = registered(&fixture, "stock", DSN).await?;
    let mut ticks = interval(Duration::from_secs(5));
    let ended = timeout(Duration::from_secs(240), async {
        while !fixture
            .accede(&format!("tx why {}", xids[0]))
            .await
            .contains("has rolled back")
        {
            ticks.tick().await;
            up.send(&PING).await?;
            down.send(&PING).await?;
            let xid = traffic.begin().await?;
            traffic.register(&xid, XA, "").await?;
            fixture.accede(&format!("tx commit {xid}")).await;
            traffic.answer(COMMIT, COMMITTED).await?;
        }
        anyhow::Ok(())
    });
    ended.await??;
    fixture
        .until(&xids[1], "normal after a failed statement")
        .await
}

#[tokio::test]
async fn go_client_gets_orders_after_a_restart_without_registering_its_resource() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let xid = go.begin().await?;
    go.register(&xid, AT, "stock:1").await?;
    fixture.crash().await?;
    let mut go = Client::connect(&fixture, DSN).await?;
    go.send(&register_tm()).await?;
    go.read(102).await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    let shown = fixture.accede(&format!("tx show {xid} --json")).await;
    ensure!(!shown.contains("secret"), "{shown}");
    go.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn go_connection_is_reset_after_a_stop_and_after_a_crash() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    for is_stopped in [false, true] {
        let mut go = Client::go(&fixture, DSN).await?;
        if is_stopped {
            fixture.stop().await?
        } else {
            fixture.crash().await?
        }
        let mut last = Vec::new();
        let ended = go.stream.read_to_end(&mut last).await;
        // On a graceful stop, the daemon sends a byte that starts no valid frame, so the client
        // sees an error even if the TCP reset is lost.
        assert_eq!(last, if is_stopped { vec![0] } else { vec![] });
        assert_eq!(
            ended.map_err(|error| error.kind()),
            Err(ErrorKind::ConnectionReset)
        );
    }
    Ok(())
}

#[tokio::test]
async fn state_machine_branch_ids_increase_as_text_across_a_restart() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let begin = [&600_000_i32.to_be_bytes()[..], &text("$Saga_trip")];
    let (xid, mut ids) = (go.ask(1, &begin).await?.xid(), Vec::new());
    for state in 0..20 {
        if state == 10 {
            fixture.crash().await?;
            go = Client::go(&fixture, DSN).await?;
        }
        let registered = go.register(&xid, STATE_MACHINE, "").await?;
        let id = registered.last_chunk().map(|id| i64::from_be_bytes(*id));
        ids.extend(id.map(|id| id.to_string()));
    }
    assert!(ids.len() == 20 && ids.is_sorted_by(|a, b| a < b), "{ids:?}");
    Ok(())
}
