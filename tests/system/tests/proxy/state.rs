//! Tests what the proxy tells the packages about a connection.

use accede_proxy_wire::postgres::message::frontend;
use anyhow::{Context as _, Result, ensure};

use crate::{
    client::Client,
    fixture::{Fixture, Proxy, TAKE},
};

const QUESTION: &str = "SHOW accede.state";
const FUNCTION: &str = "CREATE FUNCTION restock() RETURNS void LANGUAGE sql \
                        AS 'UPDATE stock SET count = 7 WHERE product = 3'";

/// Each statement, and the state after it.
const STEPS: &[(&str, &str)] = &[
    ("SELECT 1", "idle"),
    ("BEGIN", "read"),
    ("UPDATE stock SET count = 0 WHERE false", "read"),
    ("ROLLBACK", "idle"),
    ("BEGIN", "read"),
    ("SELECT FROM stock FOR UPDATE", "locked"),
    ("SAVEPOINT a", "locked"),
    ("SELECT restock()", "written"),
    ("SELECT 1 / 0", "failed"),
    ("ROLLBACK TO a", "locked"),
    (TAKE, "written"),
    ("SET accede.xid = 'closed'", "written"),
    ("ROLLBACK", "idle"),
];

async fn follow_states(client: &mut Client) -> Result<()> {
    let cautious = "SELECT current_setting('accede.state', true)";
    client.parse("state", cautious).sync().answer().await?;
    for (sql, state) in STEPS {
        client.run(sql).await?;
        let simple = client.run(QUESTION).await?;
        ensure!(
            simple.starts_with(&format!("row {state}, SELECT 1")),
            "{sql}: {simple}"
        );
        let messages = client.messages.clone();
        client
            .bind("", "state", &[])
            .message(frontend::DESCRIBE, "P\0");
        let extended = client.fetch("", 0).sync().answer().await?;
        let is_same = extended == simple && client.messages == format!("2{messages}");
        let is_aborted = *state == "failed" && extended.contains("25P02");
        ensure!(
            is_same || is_aborted,
            "{sql}: {extended}, {}",
            client.messages
        );
    }
    Ok(())
}

/// In held mode, `first` holds the session, and `proxy` may be its peer.
async fn check(f: &Fixture, first: &Proxy, proxy: &Proxy) -> Result<()> {
    let xid = f.begin().await?;
    first.client_in(xid).await?.ok(&["SELECT 1"]).await?;
    let mut client = proxy.client_in(xid).await?;
    let at_login = client.announcements.clone();
    ensure!(at_login.contains(&"accede.proxy=on".into()), "{at_login:?}");
    follow_states(&mut client).await?;
    // The steps have discarded a write.
    f.roll_back(xid).await?;
    client.ok(&["SET accede.xid = 'local'"]).await?;
    follow_states(&mut client).await.context("without an XID")?;

    let xid = f.begin().await?;
    first.client_in(xid).await?.ok(&["SELECT 1"]).await?;
    client.set(xid).await?;
    let level = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE";
    client.ok(&["BEGIN", QUESTION, level, "COMMIT"]).await?;
    client
        .ok(&["DELETE FROM stock WHERE false", "BEGIN", TAKE])
        .await?;
    assert_eq!(std::mem::take(&mut client.announcements), at_login);
    client
        .ok(&["COMMIT", "UPDATE stock SET count = 5 WHERE product = 2"])
        .await?;
    let written = format!("accede.written={xid} ");
    let [first, second] = &client.announcements[..] else {
        anyhow::bail!("{:?}", client.announcements);
    };
    ensure!(first.starts_with(&written) && second.starts_with(&written) && first != second);
    f.commit(xid).await.map(drop)
}

#[tokio::test]
async fn proxy_announces_itself_and_commits_and_answers_the_state_in_every_mode() -> Result<()> {
    for mode in ["at", "held", "xa"] {
        let f = Fixture::new().await?;
        f.client().await?.ok(&[FUNCTION]).await?;
        let proxy = f.proxy(&["--mode", mode]).await?;
        check(&f, &proxy, &proxy).await.context(mode)?;
        if mode == "held" {
            let peer = f.proxy(&["--mode", mode]).await?;
            check(&f, &proxy, &peer).await.context("through a peer")?;
        }
    }
    Ok(())
}
