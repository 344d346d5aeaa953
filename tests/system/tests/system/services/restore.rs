//! Checks that no XID, id or fencing token is reissued after a restore or a recovery.

use std::{collections::BTreeMap, fs};

use accede_proto::{
    Xid,
    v1::{
        BeginRequest, NewHalfMessage, half_messages_client::HalfMessagesClient,
        transactions_client::TransactionsClient,
    },
};
use accede_tests::{
    daemon::{Daemon, binary, free_port},
    eventually,
};
use accede_tm_client::{Options, TransactionClient};
use anyhow::{Context as _, Result, ensure};
use tokio::net::TcpListener;

use super::{Fixture, SOON};

/// The highest id of each worker and the highest fencing token, across all restarts of the
/// coordinator.
#[derive(Default)]
struct Issued {
    ids: BTreeMap<u16, u64>,
    token: u64,
}

impl Issued {
    /// Checks that a worker's ids increase. That is stricter than uniqueness, because overlapping
    /// ranges collide only by chance.
    fn id(&mut self, what: &str, id: u64) -> Result<()> {
        let worker = Xid::from_u64(id).context("an id")?.parts().worker;
        let before = self.ids.insert(worker, id).unwrap_or(0);
        ensure!(id > before, "{what} {id:016x} follows {before:016x}");
        Ok(())
    }

    async fn by_lock_run(&mut self, fixture: &Fixture) -> Result<()> {
        let words = "lock run job -- printenv ACCEDE_LOCK ACCEDE_LOCK_TOKEN";
        let printed = fixture.accede(words).await?;
        let (xid, token) = printed.trim().split_once('\n').context("two lines")?;
        let (before, token): (u64, u64) = (self.token, token.parse()?);
        ensure!(token > before, "token {token} follows {before}");
        self.token = token;
        self.id("a lock's XID", u64::from_str_radix(xid, 16)?)
    }

    async fn by_client(&mut self, client: &TransactionClient) -> Result<()> {
        // A client that outlived the coordinator may first have to find out that its lease is lost.
        let commits = async || {
            let transaction = client.begin(Options::new("order")).await.ok()?;
            let xid = transaction.xid();
            transaction.commit().await.ok().map(|_| xid)
        };
        let xid = eventually("a transaction commits", SOON, commits).await?;
        self.id("a client's XID", xid.as_u64())?;
        let ids = client.ids().await?;
        eventually("ids have a lease", SOON, async || ids.next().ok()).await?;
        (0..50_000).try_for_each(|_| self.id("an id", ids.next()?))
    }

    /// Checks that the XIDs which the daemon itself generates increase, using the unary `Begin`
    /// call. Seata and DTM transactions get their XIDs in the same way.
    async fn by_daemon(&mut self, daemon: &Daemon) -> Result<()> {
        let begin = BeginRequest {
            name: "unary".to_owned(),
            timeout_ms: 3_600_000,
            parent: 0,
            require_proof: false,
        };
        let mut transactions = TransactionsClient::connect(daemon.url()).await?;
        self.id(
            "a unary XID",
            transactions.begin(begin).await?.get_ref().xid,
        )?;
        let half = NewHalfMessage {
            answerer: "shop".to_owned(),
            ask_after_ms: 3_600_000,
            topic: "order.placed".to_owned(),
            ..NewHalfMessage::default()
        };
        let mut messages = HalfMessagesClient::connect(daemon.url()).await?;
        self.id(
            "a message's XID",
            messages.prepare(half).await?.get_ref().xid,
        )
    }

    async fn by_everyone(&mut self, fixture: &Fixture) -> Result<()> {
        for _ in 0..4 {
            self.by_lock_run(fixture).await?;
        }
        self.by_daemon(&fixture.daemon).await?;
        self.by_client(&fixture.client).await?;
        let newcomer = TransactionClient::connect(fixture.daemon.url()).await?;
        self.by_client(&newcomer).await?;
        newcomer.shutdown().await;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_id_or_fencing_token_is_issued_twice_after_restores_and_a_recovery() -> Result<()> {
    // Preparing a half message requires a subscriber for its check-backs. This one is never called,
    // because no check-back falls due during the test.
    let subscriber = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", subscriber.local_addr()?);
    let (folder, port) = (tempfile::tempdir()?, free_port());
    let data_dir = folder.path().join("data");
    let arguments = ["--segment-bytes", "8MiB", "--saga-callbacks", &url];
    let spawn = || Daemon::spawn_as(binary(), &data_dir, port, &arguments);
    let daemon = spawn()?.serving(SOON).await?;
    let mut fixture = Fixture {
        client: TransactionClient::connect(daemon.url()).await?,
        daemon,
        folder,
    };
    for subscription in ["order.placed ship", "accede.half.shop shop"] {
        let add = format!("subscription add {subscription} --url {url}");
        fixture.accede(&add).await?;
    }
    let mut issued = Issued::default();
    issued.by_everyone(&fixture).await?;
    fixture.accede("backup accede.snap").await?;
    issued.by_everyone(&fixture).await?;

    let restore = "restore accede.snap --data-dir data";
    let recover = "cluster recover --data-dir data --by ann --reason fire";
    for words in [restore, restore, recover] {
        let mut command = fixture.command(words);
        fixture.daemon.kill()?;
        if words == restore {
            fs::remove_dir_all(&data_dir)?;
        }
        let output = command.output().await?;
        ensure!(output.status.success(), "{output:?}");
        fixture.daemon = spawn()?.serving(SOON).await?;
        issued.by_everyone(&fixture).await.context(words)?;
    }
    Ok(())
}
