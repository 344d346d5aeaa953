//! Kills the proxy, or cuts its connection to the database, at each point around a local commit.

use std::io;

use accede_proto::v1::Status;
use accede_test_servers::{
    mariadb,
    relay::{Connection, Direction, Relay, Stream, contains},
};
use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
    time::timeout,
};

use super::{Fixture, TAKE, fill};
use crate::fixture::{Processes, SOON};

/// What only the message that commits a lent branch contains.
const COMMIT: &str = "@accede_wait = NULL; COMMIT";

/// How far the message that writes the undo record and commits has come. The branch is registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Point {
    /// It never arrives.
    Lost,
    /// The database commits, and its response never arrives.
    Unanswered,
    /// It arrives after the global decision.
    Late,
}

/// Hands the connection over to the test when it is about to commit a branch.
async fn intercept(
    mut connection: Connection,
    stopped: mpsc::UnboundedSender<Connection>,
) -> io::Result<()> {
    let is_commit =
        |direction, bytes: &[u8]| direction == Direction::Request && contains(bytes, COMMIT);
    connection.forward_until(is_commit).await?;
    let _ = stopped.send(connection);
    Ok(())
}

/// Sends the message, and waits until the database has run it and closed the session.
async fn deliver(mut database: Box<dyn Stream>, message: &[u8]) -> Result<()> {
    database.write_all(message).await?;
    database.write_all(b"\x01\0\0\0\x01").await?;
    timeout(SOON, database.read_to_end(&mut Vec::new())).await??;
    Ok(())
}

async fn crash_at_each_point(kills_proxy: bool, statements: &[&str]) -> Result<()> {
    let url = mariadb::database().await;
    fill(&url).await?;
    let (sender, mut stopped) = mpsc::unbounded_channel();
    let hook = move |connection| intercept(connection, sender.clone());
    let (relayed, _relay) = Relay::to_database(&url, hook).await?;
    let relayed = format!("{relayed}?ssl-mode=disabled");
    let processes = Processes::start().await?;
    let proxy = processes.proxy_to(&relayed, &[]).await?;
    let mut f = Fixture {
        processes,
        url,
        proxy,
    };
    let (last, earlier) = statements.split_last().context("no statement")?;
    for point in [Point::Lost, Point::Unanswered, Point::Late] {
        for commits in [false, true] {
            let case = format!("{point:?}, commits: {commits}");
            let (before, xid) = (f.count().await?.parse::<u32>()?, f.begin().await?);
            let mut client = f.client_in(xid).await?;
            client.ok(earlier).await?;
            client.start(last).await?;
            let connection = timeout(SOON, stopped.recv()).await?.context("no relay")?;
            let Connection {
                client: proxy,
                server: database,
                request: message,
                ..
            } = connection;
            let mut database = (point != Point::Lost).then_some(database);
            if let Some(database) = database.take_if(|_| point == Point::Unanswered) {
                deliver(database, &message).await?;
            }
            if kills_proxy {
                let next = f.proxy_to(&relayed, &[]).await?;
                std::mem::replace(&mut f.proxy, next).process.kill()?;
            }
            drop(proxy);
            let answer = client.finish().await;
            assert!(!answer.is_ok_and(|answer| answer.error.is_none()), "{case}");

            f.decide(xid, commits).await?;
            let status = f.ended(xid).await?;
            if let Some(database) = database {
                deliver(database, &message).await?;
            }
            assert!(status == Status::RolledBack || commits && status == Status::Committed);
            let taken = before - f.count().await?.parse::<u32>()?;
            match (point, status) {
                (Point::Unanswered, Status::Committed) => assert_eq!(taken, 1, "{case}"),
                // The client was told that the outcome is unknown.
                (Point::Late, Status::Committed) => assert!(taken <= 1, "{case}"),
                _ => assert_eq!(taken, 0, "{case}"),
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_proxy_leaves_no_change_that_its_transaction_has_not_committed() -> Result<()> {
    crash_at_each_point(true, &["BEGIN", TAKE, "COMMIT"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_connection_leaves_no_such_change_and_is_never_reported_as_success() -> Result<()> {
    crash_at_each_point(false, &[TAKE]).await
}

#[tokio::test]
async fn proxy_that_is_killed_before_the_commit_leaves_nothing() -> Result<()> {
    let mut f = Fixture::new(&[]).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    client.ok(&["BEGIN", TAKE]).await?;
    let next = f.proxy_to(&f.url, &[]).await?;
    std::mem::replace(&mut f.proxy, next).process.kill()?;
    assert!(client.query("COMMIT").await.is_err());
    f.roll_back(xid).await?;
    f.commit(f.undecided().await?).await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}
