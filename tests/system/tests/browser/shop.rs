//! A fixture with a daemon, a shop on PostgreSQL, and the failures that operators investigate.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use accede_proto::{
    Xid,
    v1::{Mode, RegisterBranch, RequestId, branches_client::BranchesClient},
};
use accede_rm_agent::{
    AtPool, FencedTransaction, RmAgent,
    message::{Message, MessageHandlers, Publish as _, Received, Subscriber},
    schema,
};
use accede_test_servers::postgres;
use accede_tests::daemon::{Daemon, binary, free_port};
use accede_tm_client::{GlobalTransaction, Options, Saga, Step, TransactionClient};
use anyhow::{Context as _, Result, ensure};
use axum::{
    Router,
    http::{HeaderMap, StatusCode, Uri},
};
use sqlx::raw_sql;
use tempfile::TempDir;
use tracing::Instrument as _;

use crate::{SOON, serve, until};

pub(crate) const PAY: &str = "UPDATE account SET balance = balance - 40 WHERE id = 4711";
const LONG: Duration = Duration::from_secs(600);

pub(crate) struct Shop {
    pub(crate) url: String,
    pub(crate) accounts: AtPool,
    stock: AtPool,
    client: TransactionClient,
    /// The URL of the service that runs saga steps. `step_headers` records the headers of the calls
    /// to that service.
    pub(crate) steps: String,
    pub(crate) step_headers: Arc<Mutex<Vec<HeaderMap>>>,
    pub(crate) agent: RmAgent,
    pub(crate) daemon: Option<Daemon>,
    port: u16,
    pub(crate) folder: TempDir,
}

impl Shop {
    pub(crate) async fn open(flags: &[&str]) -> Result<Self> {
        let step_headers = Arc::<Mutex<Vec<HeaderMap>>>::default();
        let headers = Arc::clone(&step_headers);
        let steps = serve(
            Router::new().fallback(async move |step: Uri, sent: HeaderMap| {
                headers.lock().unwrap().push(sent);
                if step == "/hotel" {
                    StatusCode::INTERNAL_SERVER_ERROR
                } else {
                    StatusCode::OK
                }
            }),
        )
        .await?;
        let (folder, port) = (tempfile::tempdir()?, free_port());
        let daemon = daemon(
            &folder,
            port,
            &[flags, &["--saga-callbacks", &steps]].concat(),
        )?
        .serving(SOON)
        .await?;
        let mut agent = RmAgent::builder("shop").coordinator(daemon.url());
        for name in ["account-db", "stock-db"] {
            let url = postgres::database().await;
            schema::create(&url).await?;
            agent = agent.postgres(name, &url);
        }
        let handlers = MessageHandlers::<(), FencedTransaction, u64> {
            topic: "order.placed",
            name: "stock.ship",
            handle: |(), _, _: Received<u64>| {
                Box::pin(async { Ok(()) }.instrument(tracing::info_span!("ship")))
            },
        };
        let agent = agent
            .subscriber("stock-db", &Subscriber::of_service(&Arc::new(()), handlers))
            .start()
            .await?;
        let (accounts, stock) = (
            agent.postgres_pool("account-db")?,
            agent.postgres_pool("stock-db")?,
        );
        for (pool, table) in [
            (
                &accounts,
                "CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account VALUES (4711, 120)",
            ),
            (
                &stock,
                "CREATE TABLE stock (product int PRIMARY KEY, count int); INSERT INTO stock VALUES (7, 9)",
            ),
        ] {
            raw_sql(table).execute(pool.plain()).await?;
        }
        let client = TransactionClient::builder(daemon.url())
            .name("front")
            .build()?;
        Ok(Self {
            url: daemon.url(),
            accounts,
            stock,
            client,
            steps,
            step_headers,
            agent,
            daemon: Some(daemon),
            port,
            folder,
        })
    }

    /// Kills the daemon and restarts it with these flags, without waiting for it to serve.
    pub(crate) fn restart(&mut self, flags: &[&str]) -> Result<()> {
        self.daemon = None;
        self.daemon = Some(daemon(&self.folder, self.port, flags)?);
        Ok(())
    }

    /// Waits until the page at `path` contains these words, and returns the page.
    pub(crate) async fn shows(&self, path: &str, words: &str) -> Result<String> {
        until(async || {
            let page = reqwest::get(format!("{}{path}", self.url))
                .await?
                .text()
                .await?;
            ensure!(page.contains(words), "{words:?} is not in {page}");
            Ok(page)
        })
        .await
    }

    /// Waits until a transaction matches these filters, and returns the first match.
    pub(crate) async fn find(&self, filters: &str) -> Result<Xid> {
        let page = self
            .shows(&format!("/console/tx?{filters}"), "/console/tx/")
            .await?;
        listed(&page).first().copied().context("an XID")
    }

    pub(crate) async fn begin(&self, name: &str) -> Result<GlobalTransaction> {
        Ok(self
            .client
            .begin(Options::new(name.to_owned()).timeout(LONG))
            .await?)
    }

    /// Creates a stuck transaction. Its branch 2 waits for a row lock, changes the balance from 160
    /// to 120, and cannot be undone because a plain write has since set the balance to 95.
    pub(crate) async fn stuck(&self, name: &str) -> Result<Xid> {
        let first = self.begin("top-up").await?;
        first
            .scope(raw_sql("UPDATE account SET balance = 160").execute(&self.accounts))
            .await?;
        let tx = self.begin(name).await?;
        let xid = tx.xid();
        tx.scope(raw_sql("UPDATE stock SET count = 8").execute(&self.stock))
            .await?;
        tokio::try_join!(
            async { Ok(tx.scope(raw_sql(PAY).execute(&self.accounts)).await?) },
            async {
                self.shows("/console/locks", "public.account (4711)")
                    .await?;
                anyhow::Ok(first.commit().await?)
            }
        )?;
        raw_sql("UPDATE account SET balance = 95")
            .execute(self.accounts.plain())
            .await?;
        tx.rollback("no carrier takes 31 kg").await?;
        self.shows("/console/tx?status=stuck", &xid.to_string())
            .await?;
        Ok(xid)
    }

    pub(crate) async fn repair(&self, xid: Xid, branch: u32, verb: &str) -> Result<()> {
        let form = format!("xid={xid}&branch={branch}&verb={verb}&by=bob&reason=seen");
        let sent = reqwest::Client::new()
            .post(format!("{}/console/repair", self.url))
            .body(form)
            .send();
        Ok(sent.await?.error_for_status().map(drop)?)
    }

    /// Publishes a message. Its delivery gets stuck if the body is not a number.
    pub(crate) async fn publish(&self, topic: &str, body: &str) -> Result<()> {
        let mut tx = accede_rm_agent::local(self.accounts.begin()).await?;
        tx.publish(Message::new(topic, body).key("order-17"))
            .await?;
        Ok(tx.commit().await?)
    }

    /// Starts a saga whose step `hotel` keeps failing.
    pub(crate) async fn saga(&self, last_step: &str) -> Result<Xid> {
        let step = |name: &str, path: &str| {
            Step::callback(name, format!("{}/{path}", self.steps)).retry_forward()
        };
        let saga = Saga::builder("book-trip")
            .timeout(LONG)
            .step(step("reserve money", "money"))
            .step(step("flight", "flight").after("reserve money"))
            .step(step("hotel", "hotel").after("reserve money"))
            .step(step("seat", "seat").after("flight"))
            .step(step(last_step, "last").after("seat").after("hotel"))
            .build()?;
        let client = self.client.clone();
        tokio::spawn(async move { saga.run(&client).await }.in_current_span());
        self.find("name=book-trip&waits-for=next-attempt").await
    }

    /// Begins four transactions that queue for row locks: the second and the fourth wait for the
    /// first, and the third for the second. They register as an agent would, but with a longer wait
    /// limit.
    pub(crate) async fn queue(&self, row: &str) -> Result<Vec<GlobalTransaction>> {
        let (branches, other) = (
            BranchesClient::connect(self.url.clone()).await?,
            "public.price ('A-100')",
        );
        let mut all = Vec::new();
        for (name, holds, wants) in [
            ("import-prices", Some(row), None),
            ("restock", Some(other), Some(row)),
            ("place-order", None, Some(other)),
            ("cancel-order", None, Some(row)),
        ] {
            let tx = self.begin(name).await?;
            let register = |row: &str, sequence| {
                let request = RegisterBranch {
                    xid: tx.xid().as_u64(),
                    request: Some(RequestId {
                        client: 1,
                        sequence,
                    }),
                    resource: "stock-db".to_owned(),
                    mode: Mode::At.into(),
                    row_locks: vec![row.to_owned().into()],
                    wait_limit_ms: LONG.as_millis() as u32,
                    agent: 1,
                    ..RegisterBranch::default()
                };
                let mut branches = branches.clone();
                tokio::spawn(async move { branches.register(request).await })
            };
            if let Some(row) = holds {
                register(row, 1).await??;
            }
            if let Some(row) = wants {
                register(row, 2);
                self.find(&format!("waits-for=row-lock&name={name}"))
                    .await?;
            }
            all.push(tx);
        }
        Ok(all)
    }
}

fn daemon(folder: &TempDir, port: u16, flags: &[&str]) -> Result<Daemon> {
    let flags = [&["--segment-bytes", "8MiB", "--name", "shop"], flags].concat();
    Daemon::spawn_as(binary(), &folder.path().join("data"), port, &flags)
}

/// The transactions that a page links to.
pub(crate) fn listed(page: &str) -> Vec<Xid> {
    page.split("\"/console/tx/")
        .filter_map(|rest| rest.get(..16)?.parse().ok())
        .collect()
}
