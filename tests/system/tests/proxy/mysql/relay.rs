//! Packets of all sizes and kinds, damaged ones, and the proxy's limits and shutdown.

use accede_proxy_wire::mysql::{command, packet::FULL_FRAME};
use accede_test_servers::{mariadb, until};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use tokio::io::AsyncWriteExt as _;

use super::{
    Fixture, TAKE,
    client::{Client, LOCAL_FILES},
    fill,
};
use crate::fixture::{Processes, SOON};

#[tokio::test]
async fn packets_of_several_frames_and_local_files_pass() -> Result<()> {
    let server = mariadb::start_with("--max-allowed-packet=128M --local-infile=1");
    let (url, processes) = (
        mariadb::database_on(&server.base_url).await,
        Processes::start().await?,
    );
    fill(&url).await?;
    let proxy = processes.proxy_to(&url, &[]).await?;
    let mut client = Client::connect(proxy.port, &proxy.database, LOCAL_FILES).await?;
    client.set("local").await?;
    // The first fills its frame exactly, and so does the row of the second.
    for length in [FULL_FRAME - 12, FULL_FRAME - 4, FULL_FRAME + 9] {
        let text = "x".repeat(length);
        assert!(client.value(&format!("SELECT '{text}' a")).await? == text);
    }
    client
        .start("LOAD DATA LOCAL INFILE 'rows' INTO TABLE stock")
        .await?;
    assert_eq!(client.read().await?, b"\xfbrows"[..]);
    for part in ["7\t1\n8", "\t2\n", ""] {
        client.write(part.as_bytes()).await?;
    }
    assert_eq!(client.finish().await?.counts, [[2, 0]]);

    let xid = processes.begin().await?;
    client.set(xid).await?;
    client
        .fails(&format!("SELECT '{}'", "x".repeat(65 << 20)), 1153)
        .await?;
    let blob = [
        &b"UPDATE item SET data = _binary'"[..],
        &vec![0xff; 2 << 20],
        b"' WHERE id = 1",
    ];
    assert_eq!(client.query(blob.concat()).await?.counts, [[1, 0]]);
    let length = "SELECT LENGTH(data) FROM item WHERE id = 1";
    assert_eq!(client.value(length).await?, "2097152");
    processes.roll_back(xid).await?;
    assert_eq!(client.value(length).await?, "NULL");
    Ok(())
}

#[tokio::test]
async fn damaged_packets_get_errors_and_cost_other_clients_nothing() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let xid = f.begin().await?;
    let mut other = f.client_in(xid).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    other.ok(&["BEGIN", TAKE]).await?;
    let id = client
        .prepare("DELETE FROM part WHERE id = ?")
        .await?
        .to_le_bytes();
    let execute = |rest: &[u8]| [&[command::STMT_EXECUTE][..], &id, rest].concat();
    for (damaged, number) in [
        (vec![0x12, 0, 0], 1047),
        (vec![command::STMT_EXECUTE, 1], 1835),
        (execute(&[0, 1]), 1835),
        (execute(&[0, 1, 0, 0, 0, 0, 0, 1]), 1835),
        (
            execute(&[0, 1, 0, 0, 0, 0, 1, 0xfd, 0, 0xfe, 9, 9, 9, 9, 9, 9, 9, 9]),
            1835,
        ),
        (execute(&[0, 1, 0, 0, 0, 0, 1, 0x77, 0, 0]), 1235),
        (b"\x03DELETE FROM `\xff`".to_vec(), 1235),
        (b"\x03DELETE FROM part WHERE id = '".to_vec(), 1235),
        (b"\x03SET accede.xid = 'nonsense'".to_vec(), 1231),
    ] {
        let error = client.command(&damaged).await?.error;
        assert_eq!(error.map(|error| error.number), Some(number), "{damaged:?}");
    }
    client.ok(&["BEGIN", "DELETE FROM part"]).await?;
    client
        .stream
        .write_all(&[1, 0, 0, 7, command::PING])
        .await?;
    assert!(client.finish().await.is_err());
    other
        .ok(&["DELETE FROM part WHERE id = 1", "COMMIT"])
        .await?;
    assert_eq!(other.value("SELECT COUNT(*) FROM part").await?, "1");
    f.roll_back(xid).await
}

#[tokio::test]
async fn long_data_is_limited_for_the_whole_session() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    let mut last = 0;
    for _ in 0..6 {
        last = client.prepare("UPDATE item SET data = ?").await?;
        let head = [
            &[command::STMT_SEND_LONG_DATA][..],
            &last.to_le_bytes(),
            &[0, 0],
        ];
        client
            .send(&[head.concat(), vec![0; 15 << 20]].concat())
            .await?;
    }
    let answer = client
        .execute(last, &[(0xfc, Some(Vec::new()))], true)
        .await?;
    assert!(
        answer
            .error
            .is_some_and(|error| error.message.contains("long data"))
    );
    client.set(f.begin().await?).await?;
    client.run(TAKE).await?;
    Ok(())
}

#[tokio::test]
async fn sessions_end_together_and_clients_above_the_limit_are_refused() -> Result<()> {
    let f = Fixture::new(&["--max-connections", "1"]).await?;
    let mut client = f.client_in("").await?;
    let refused = f.client_with(0).await.err().map(|error| error.to_string());
    assert!(
        refused.is_some_and(|error| error.contains("1040") && error.contains("--max-connections"))
    );
    f.direct()
        .await?
        .run(&format!("KILL {}", client.connection_id))
        .await?;
    until(async || f.client_with(0).await.map(drop)).await?;
    assert!(client.run("SELECT 1").await.is_err());

    let xid = f.begin().await?;
    let mut client = until(async || f.client_in(xid).await).await?;
    client.ok(&["BEGIN", TAKE]).await?;
    let session = format!(
        "SELECT COUNT(*) FROM information_schema.processlist WHERE id = {}",
        client.connection_id
    );
    drop(client);
    f.until_value(&session, "0").await?;
    assert_eq!(f.count().await?, "100");
    Ok(())
}

#[tokio::test]
async fn stopping_proxy_closes_idle_clients_and_lets_a_branch_commit() -> Result<()> {
    let mut f = Fixture::new(&[]).await?;
    let (mut idle, mut busy) = (f.client_in("").await?, f.client_in(f.begin().await?).await?);
    busy.ok(&["BEGIN", TAKE]).await?;
    f.proxy.signal(Signal::TERM)?;
    assert!(idle.read().await.is_err());
    busy.ok(&[TAKE, "COMMIT"]).await?;
    ensure!(
        f.proxy.process.ended(SOON).await?,
        "{}",
        f.proxy.process.output()
    );
    assert_eq!(f.count().await?, "98");
    // On a busy machine, sqlx warns of slow statements and slow connections.
    let is_about_load = |line: &str| line.contains("sqlx::") && line.contains("threshold");
    let log = f.proxy.process.output();
    let mut warnings = log.lines().filter(|line| line.contains("WARN"));
    assert!(warnings.all(is_about_load), "{log}");
    Ok(())
}

#[tokio::test]
async fn flags_of_postgresql_are_refused() -> Result<()> {
    let (url, processes) = (mariadb::database().await, Processes::start().await?);
    let refusal = processes
        .spawn(&url, &["--mode", "held"])?
        .refusal()
        .await?;
    assert!(refusal.contains("only for PostgreSQL"), "{refusal}");
    let refusal = processes.spawn(&url, &[])?.refusal().await?;
    assert!(refusal.contains("accede schema create"), "{refusal}");
    Ok(())
}
