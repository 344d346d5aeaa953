//! Runs the same statement in each of the compared ways: as plain SQL, as an AT branch, and so on.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_proto::{Xid, XidParts};
use accede_rm_agent::{Registrar, RmAgent};
use accede_tm_client::{
    Committed, GlobalTransaction, Options, Outcome, PhaseTwo, TransactionClient,
};
use anyhow::{Context as _, bail};
use tokio::{task::JoinHandle, task::JoinSet, time::timeout};

use super::{
    server::Database,
    store::{self, Job, Store, Work},
};
use crate::{clock, coordinator::Coordinator};

/// How long sessions may take to open, and branches to be finished.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks for remaining undo rows.
const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// The pause before a transaction of the `lone` workload. It is longer than any component's
/// batching delay.
const LONE_PAUSE: Duration = Duration::from_millis(25);
/// The number of statements that each task runs before a measurement.
const WARM_UP: u32 = 20;

/// How a statement is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variant {
    /// In a plain local transaction.
    Plain,
    /// As the only AT branch of a global transaction on the coordinator.
    At,
    /// As a hand-written AT branch with one round trip per step, on the same coordinator.
    Naive,
    /// As an AT branch whose registration is answered in this process.
    WithoutCoordinator,
    /// As [`At`](Self::At), but the transaction is rolled back.
    RolledBack,
}

/// The clients and pools for running every variant, with one connection per task.
pub(super) struct Runner {
    store: Arc<dyn Store>,
    local: Arc<dyn Store>,
    local_xids: AtomicU64,
    agent: RmAgent,
    registrar: Arc<dyn Registrar>,
    transactions: TransactionClient,
    deleter: JoinHandle<()>,
}

impl Runner {
    /// Connects to the database and the coordinator.
    ///
    /// # Errors
    /// Fails if either does not respond.
    pub(super) async fn open(
        database: &Database,
        coordinator: &Coordinator,
        connections: u32,
    ) -> anyhow::Result<Self> {
        let url = database.url();
        let (local, deleter) = store::local(database.kind, &url, connections, &url)?;
        let (agent, store) =
            store::with_agent(database.kind, &url, connections, coordinator).await?;
        let transactions = TransactionClient::builder(&coordinator.address)
            .name("bench")
            .build()?;
        let runner = Self {
            store,
            local,
            local_xids: AtomicU64::new(0),
            registrar: agent.registrar(),
            agent,
            transactions,
            deleter,
        };
        let ready = async {
            runner.transactions.ready().await?;
            // The agent connects to the coordinator in the background. Running one branch waits for
            // that connection.
            runner.run_once(Variant::At, Work::Random).await
        };
        timeout(TIMEOUT, ready)
            .await
            .context("the agent did not connect to the coordinator")??;
        Ok(runner)
    }

    /// Returns the statements per second of a variant, including the time for phase two.
    ///
    /// # Errors
    /// Returns the error of the first statement that failed.
    pub(super) async fn measure(
        self: &Arc<Self>,
        variant: Variant,
        work: Work,
        tasks: u32,
        time: Duration,
    ) -> anyhow::Result<f64> {
        // Remove the dead rows of the previous round, which would slow this one down.
        self.store.clean_up().await?;
        self.warm_up(variant, work, tasks).await?;
        let start = clock::now();
        let until = start + time;
        let mut running = JoinSet::new();
        for _ in 0..tasks {
            let runner = Arc::clone(self);
            running.spawn(async move {
                let mut count = 0_u64;
                while clock::now() < until {
                    runner.run_once(variant, work).await?;
                    count += 1;
                }
                anyhow::Ok(count)
            });
        }
        let mut count = 0;
        while let Some(ended) = running.join_next().await {
            count += ended??;
        }
        self.all_finished().await?;
        Ok(count as f64 / (clock::now() - start).as_secs_f64())
    }

    /// Commits a transaction after a pause. Returns the time from the commit response until its
    /// branch is finished.
    ///
    /// # Errors
    /// Fails if the transaction fails or does not finish in time.
    pub(super) async fn lone_phase_two(&self) -> anyhow::Result<Duration> {
        tokio::time::sleep(LONE_PAUSE).await;
        let mut committed = self.committed(Work::Random.job()).await?;
        let committed_at = clock::now();
        while committed.phase_two != PhaseTwo::Finished {
            committed = match self.transactions.outcome(committed.xid).await? {
                Outcome::Committed(now) if clock::now() - committed_at < TIMEOUT => now,
                other => bail!("phase two of {} did not finish: {other:?}", committed.xid),
            };
        }
        Ok(clock::now() - committed_at)
    }

    /// Opens the connections and prepares the statements.
    async fn warm_up(
        self: &Arc<Self>,
        variant: Variant,
        work: Work,
        tasks: u32,
    ) -> anyhow::Result<()> {
        let mut running = JoinSet::new();
        for _ in 0..tasks {
            let runner = Arc::clone(self);
            running.spawn(async move {
                for _ in 0..WARM_UP {
                    runner.run_once(variant, work).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(ended) = running.join_next().await {
            ended??;
        }
        self.all_finished().await
    }

    /// Waits until phase two has finished every branch.
    async fn all_finished(&self) -> anyhow::Result<()> {
        let until = clock::now() + TIMEOUT;
        while self.store.is_undo_left().await? {
            if clock::now() >= until {
                bail!("phase two did not delete all undo rows within {TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn run_once(&self, variant: Variant, work: Work) -> anyhow::Result<()> {
        let job = match variant {
            // Avoid recently updated rows, because the branch would have to wait until their
            // previous update is undone.
            Variant::RolledBack => Job::change_next_row(),
            _ => work.job(),
        };
        match variant {
            Variant::Plain => self.store.plain(job).await?,
            Variant::At => {
                self.committed(job).await?;
            }
            Variant::RolledBack => {
                let global = self.begin().await?;
                global.scope(self.store.branch(job)).await?;
                global.rollback("to be measured").await?;
            }
            Variant::Naive => {
                let Job::Change(product) = job else {
                    bail!("the hand-written variant changes only one row");
                };
                let global = self.begin().await?;
                let registrar = self.registrar.as_ref();
                let by_hand = self.store.by_hand(registrar, global.xid(), product);
                by_hand.await?;
                global.commit().await?;
            }
            Variant::WithoutCoordinator => {
                let number = self.local_xids.fetch_add(1, Relaxed);
                self.local.branch_in(xid(number)?, job).await?;
            }
        }
        Ok(())
    }

    async fn committed(&self, job: Job) -> anyhow::Result<Committed> {
        let global = self.begin().await?;
        global.scope(self.store.branch(job)).await?;
        Ok(global.commit().await?)
    }

    async fn begin(&self) -> anyhow::Result<GlobalTransaction> {
        Ok(self.transactions.begin(Options::new("bench")).await?)
    }

    /// Ends the sessions and closes the connections.
    pub(super) async fn close(self: Arc<Self>) {
        self.transactions.shutdown().await;
        self.agent.shutdown().await;
        self.store.close().await;
        self.local.close().await;
        self.deleter.abort();
    }
}

/// Builds an XID for branches that run without a coordinator.
pub(super) fn xid(number: u64) -> anyhow::Result<Xid> {
    let parts = XidParts {
        time_ms: 1 + number / 512,
        sequence: (number % 512) as u16,
        worker: 0,
    };
    Xid::from_parts(parts).context("ran out of ids")
}
