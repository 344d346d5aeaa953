//! Gives one job a database of its own and a way to reach it, and measures its rounds.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, mariadb, schema};
use accede_test_servers::until;
use accede_tm_client::{GlobalTransaction, Options, Outcome, PhaseTwo, TransactionClient, local};
use anyhow::{Context as _, bail, ensure};
use futures_util::future::try_join_all;
use tokio::process::Command;

use super::{
    Bench, Cost, Way,
    client::Client,
    work::{Burden, Scope, Statement, Step, Work},
};
use crate::{
    child::{Running, cpu_time},
    proxy::{self, Server},
};

/// Longer than any job, so that no transaction times out.
const TIMEOUT: Duration = Duration::from_secs(3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many clients open the transactions of a burden.
const OPENERS: u32 = 8;

pub(super) struct Stage<'a> {
    setting: Setting<'a>,
    owner: Client,
    clients: Vec<Client>,
    idle: Vec<Client>,
    open: Vec<GlobalTransaction>,
}

/// What all clients of a stage share.
struct Setting<'a> {
    bench: &'a Bench<'a>,
    work: &'a Work,
    way: Way,
    /// The name of the database, and of the resource.
    name: String,
    direct_url: String,
    /// The URL for clients.
    url: String,
    proxy: Option<Running>,
    agent: Option<RmAgent>,
    transactions: TransactionClient,
}

impl<'a> Stage<'a> {
    pub(super) async fn set_up(
        bench: &'a Bench<'a>,
        work: &'a Work,
        way: Way,
    ) -> anyhow::Result<Self> {
        let mut setting = Setting::new(bench, work, way).await?;
        let mut owner = Client::connect(&setting.direct_url).await?;
        for sql in &work.tables {
            owner.text(sql).await?;
        }
        Box::pin(setting.start_way()).await?;
        let mut stage = Self {
            clients: setting.clients(work.clients).await?,
            setting,
            owner,
            idle: Vec::new(),
            open: Vec::new(),
        };
        match work.burden {
            Burden::IdleConnections(count) => {
                for _ in 0..count {
                    stage.idle.push(Client::connect(&stage.setting.url).await?);
                }
            }
            Burden::OpenTransactions(count) if way != Way::Direct => {
                stage.open = Box::pin(stage.setting.open_transactions(count)).await?;
            }
            Burden::OpenTransactions(_) | Burden::None => {}
        }
        Ok(stage)
    }

    pub(super) async fn measure(&mut self, round: u32) -> anyhow::Result<Cost> {
        let (setting, work) = (&self.setting, self.setting.work);
        let runs = (0..work.runs).map(|run| (work.steps)(round * work.runs + run));
        let runs = Vec::from_iter(runs);
        for sql in &work.reset {
            self.owner.text(sql).await?;
        }
        if let [Step::Schema(command)] = runs[0][..] {
            setting.precede_command(&mut self.owner, command).await?;
        }
        let share = async |(first, client): (usize, &mut Client)| {
            let mut xids = Vec::new();
            for steps in runs.iter().skip(first).step_by(work.clients as usize) {
                xids.extend(Box::pin(setting.run(client, steps)).await?);
            }
            anyhow::Ok(xids)
        };
        let own = ["self".to_owned()];
        let before = [setting.cpu_time()?, cpu_time(&own)?];
        for xids in try_join_all(self.clients.iter_mut().enumerate().map(share)).await? {
            if let Some(&last) = xids.last() {
                setting.await_phase_two(last).await?;
            }
        }
        let client = cpu_time(&own)?.saturating_sub(before[1]);
        let servers = setting.cpu_time()?.saturating_sub(before[0]);
        let per_run = |time: Duration| time.as_secs_f64() * 1e3 / f64::from(work.runs);
        Ok(Cost {
            servers: per_run(servers),
            client: per_run(client),
        })
    }

    pub(super) async fn take_down(self) -> anyhow::Result<()> {
        let setting = self.setting;
        for committed in try_join_all(self.open.into_iter().map(GlobalTransaction::commit)).await? {
            setting.await_phase_two(committed.xid).await?;
        }
        for client in (self.clients.into_iter().chain(self.idle)).chain([self.owner]) {
            client.close().await?;
        }
        setting.transactions.shutdown().await;
        if let Some(agent) = setting.agent {
            agent.shutdown().await;
        }
        if let Some(proxy) = setting.proxy {
            proxy.stop().await?;
        }
        let force = match setting.bench.server {
            Server::Postgres => "WITH (FORCE)",
            Server::MariaDb | Server::MySql => "",
        };
        administer(
            setting.bench,
            &format!("DROP DATABASE {} {force}", setting.name),
        )
        .await
    }
}

async fn administer(bench: &Bench<'_>, sql: &str) -> anyhow::Result<()> {
    let mut client = Client::connect(&bench.database.url()).await?;
    client.text(sql).await?;
    Ok(client.close().await?)
}

impl<'a> Setting<'a> {
    async fn new(bench: &'a Bench<'a>, work: &'a Work, way: Way) -> anyhow::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("job_{}", NEXT.fetch_add(1, Relaxed));
        administer(bench, &format!("CREATE DATABASE {name}")).await?;
        let url = bench.database.url_of(&bench.database.address, &name);
        Ok(Self {
            bench,
            work,
            way,
            name,
            direct_url: url.clone(),
            url,
            proxy: None,
            agent: None,
            transactions: TransactionClient::connect(&bench.coordinator.address).await?,
        })
    }

    async fn start_way(&mut self) -> anyhow::Result<()> {
        let (bench, url) = (self.bench, &self.direct_url);
        if self.way == Way::Direct {
            return Ok(());
        }
        schema::create(url).await?;
        if bench.server == Server::Postgres && self.way != Way::Held {
            schema::capture(url, &[]).await?;
        }
        if self.way == Way::Library {
            let agent = RmAgent::builder("bench").coordinator(&bench.coordinator.address);
            let agent = match bench.server {
                Server::Postgres => agent.postgres_pool(&self.name, AtPool::builder(url)),
                _ => agent.mariadb_pool(&self.name, mariadb::AtPool::builder(url)),
            };
            self.agent = Some(agent.start().await?);
            return Ok(());
        }
        let mode = if self.way == Way::Held { "held" } else { "at" };
        let flags = ["--mode", mode];
        let (proxy, address) = proxy::spawn(bench.accede, url, &bench.coordinator, &flags)?;
        self.url = bench.database.url_of(&address, &self.name);
        let listens = until(async || Ok(Client::connect(&self.url).await?.close().await?));
        listens.await.with_context(|| proxy.tail())?;
        self.proxy = Some(proxy);
        Ok(())
    }

    async fn clients(&self, count: u32) -> anyhow::Result<Vec<Client>> {
        let mut clients = Vec::new();
        for _ in 0..count {
            let mut client = match (&self.agent, self.bench.server) {
                (None, _) => Client::connect(&self.url).await?,
                (Some(agent), Server::Postgres) => {
                    Client::PostgresLibrary(agent.postgres_pool(&self.name)?)
                }
                (Some(agent), _) => Client::MySqlLibrary(agent.mariadb_pool(&self.name)?),
            };
            if self.proxy.is_some() {
                client.set_xid(None).await?;
            }
            clients.push(client);
        }
        Ok(clients)
    }

    async fn open_transactions(&self, count: u32) -> anyhow::Result<Vec<GlobalTransaction>> {
        let open = async |(first, mut client): (usize, Client)| {
            let mut open = Vec::new();
            for n in (1..=count).skip(first).step_by(OPENERS as usize) {
                let sql = "UPDATE task SET state = 1 WHERE id = 2000 + $1";
                let steps = [Step::Alone(Statement::with(self.bench.server, sql, n))];
                open.push(Box::pin(self.begin_and_run(&mut client, &steps)).await?);
            }
            client.close().await?;
            anyhow::Ok(open)
        };
        let clients = self.clients(OPENERS).await?.into_iter().enumerate();
        let open = try_join_all(clients.map(open)).await?;
        Ok(open.into_iter().flatten().collect())
    }

    /// Removes what a schema command, or its baseline, is about to create.
    async fn precede_command(&self, owner: &mut Client, command: &str) -> anyhow::Result<()> {
        if self.way == Way::Direct {
            for n in (0..self.work.tables.len()).rev() {
                owner.text(&format!("DROP TABLE t{n}")).await?;
            }
        } else if command == "capture" {
            schema::remove_capture(&self.direct_url).await?;
        }
        Ok(())
    }

    /// Returns the XID, if the steps have run in a global transaction.
    async fn run(&self, client: &mut Client, steps: &[Step]) -> anyhow::Result<Option<Xid>> {
        if self.way == Way::Direct || self.work.scope == Scope::Local {
            return local(self.run_steps(client, steps)).await.map(|()| None);
        }
        let global = self.begin_and_run(client, steps).await?;
        Ok(Some(match self.work.scope {
            Scope::Rollback => global.rollback("the job asks for it").await?.xid,
            _ => global.commit().await?.xid,
        }))
    }

    async fn begin_and_run(
        &self,
        client: &mut Client,
        steps: &[Step],
    ) -> anyhow::Result<GlobalTransaction> {
        let options = Options::new("bench").timeout(TIMEOUT);
        let global = self.transactions.begin(options).await?;
        if self.proxy.is_some() {
            client.set_xid(Some(global.xid())).await?;
        }
        global.scope(self.run_steps(client, steps)).await?;
        Ok(global)
    }

    async fn run_steps(&self, client: &mut Client, steps: &[Step]) -> anyhow::Result<()> {
        for step in steps {
            match step {
                Step::Alone(statement) => client.alone(statement).await?,
                Step::Together(statements) => client.together(statements).await?,
                Step::Copy(sql, input) => client.copy(sql, input.as_bytes()).await?,
                Step::Connect => {
                    let mut other = Client::connect(&self.url).await?;
                    other.text("SELECT 1").await?;
                    other.close().await?;
                }
                Step::Schema(_) if self.way == Way::Direct => {
                    for sql in &self.work.tables {
                        client.text(sql).await?;
                    }
                }
                Step::Schema(command) => {
                    let mut accede = Command::new(self.bench.accede);
                    let output = accede.args(["schema", command, &self.direct_url]).output();
                    let output = output.await?;
                    let error = String::from_utf8_lossy(&output.stderr);
                    ensure!(output.status.success(), "schema {command}: {error}");
                }
            }
        }
        Ok(())
    }

    async fn await_phase_two(&self, xid: Xid) -> anyhow::Result<()> {
        loop {
            let phase_two = match self.transactions.outcome(xid).await? {
                Outcome::Committed(committed) => committed.phase_two,
                Outcome::RolledBack(rolled_back) => rolled_back.phase_two,
                other => bail!("{xid} is {other:?}"),
            };
            match phase_two {
                PhaseTwo::Finished => return Ok(()),
                PhaseTwo::Running => tokio::time::sleep(POLL_INTERVAL).await,
                other => bail!("phase two of {xid} is {other:?}"),
            }
        }
    }

    fn cpu_time(&self) -> anyhow::Result<Duration> {
        let mut total = self.bench.database.cpu_time()?;
        if self.way != Way::Direct {
            total += self.bench.coordinator.running.cpu_time()?;
        }
        if let Some(proxy) = &self.proxy {
            total += proxy.cpu_time()?;
        }
        Ok(total)
    }
}
