//! Queries the state of transactions through the coordinator's operator API.

use std::time::Duration;

use accede_proto::{
    Xid,
    v1::{
        BranchDetail, ClusterMember, CoordinatorStatus, Decision, Empty, GetStatusRequest,
        GetTransactionRequest, ListTransactionsRequest, Search, Status as TransactionStatus,
        TransactionDetail, cluster_client::ClusterClient, insight_client::InsightClient,
        operator_client::OperatorClient,
    },
};
use anyhow::{Context as _, Result, bail, ensure};
use tonic::transport::{Channel, Endpoint};

use crate::wait::{PermanentError, until};

/// How long a transaction may take to reach an expected status. This exceeds its timeout plus the
/// coordinator's grace period after a restart. Seata's clients may take over a minute to reconnect.
const STATUS_LIMIT: Duration = Duration::from_secs(120);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Whether the branch is a saga step that only reports the order's progress to the demo.
pub(crate) fn is_observer_step(branch: &BranchDetail) -> bool {
    branch.resource.starts_with("grpc://")
}

/// A client for the coordinator's operator API.
#[derive(Clone)]
pub(crate) struct Operator {
    client: OperatorClient<Channel>,
    cluster: ClusterClient<Channel>,
    insight: InsightClient<Channel>,
}

impl Operator {
    pub(crate) fn new(url: String) -> Result<Self> {
        let endpoint = Endpoint::from_shared(url)?.timeout(ANSWER_LIMIT);
        Ok(Self {
            client: OperatorClient::new(endpoint.connect_lazy()),
            insight: InsightClient::new(endpoint.connect_lazy()),
            cluster: ClusterClient::new(endpoint.connect_lazy()),
        })
    }

    pub(crate) async fn status(&self) -> Result<CoordinatorStatus> {
        let answer = self.client.clone().get_status(GetStatusRequest {}).await;
        Ok(answer
            .context("cannot get the coordinator's status")?
            .into_inner())
    }

    pub(crate) async fn members(&self) -> Result<Vec<ClusterMember>> {
        let answer = self.cluster.clone().list_members(Empty {}).await;
        Ok(answer
            .context("cannot list the cluster members")?
            .into_inner()
            .members)
    }

    /// Returns the numeric XID for an XID in text form, or for the gid that the DTM front service
    /// reports instead.
    async fn number(&self, xid: &str) -> Result<u64> {
        if let Ok(xid) = xid.parse::<Xid>() {
            return Ok(xid.as_u64());
        }
        let search = Search {
            name: format!("dtm:{xid}"),
            limit: 1,
            ..Search::default()
        };
        let mut found = self
            .insight
            .clone()
            .list_matches(search)
            .await?
            .into_inner();
        let summary = found.transactions.pop().and_then(|one| one.summary);
        Ok(summary.with_context(|| format!("unknown gid {xid}"))?.xid)
    }

    pub(crate) async fn transaction(&self, xid: &str) -> Result<TransactionDetail> {
        let request = GetTransactionRequest {
            xid: self.number(xid).await?,
        };
        let answer = self.client.clone().get_transaction(request).await;
        let detail = answer
            .with_context(|| format!("cannot get transaction {xid}"))?
            .into_inner();
        ensure!(detail.summary.is_some(), "the response has no summary");
        Ok(detail)
    }

    /// Fails if a transaction has not ended, a row lock is held or a request is waiting.
    pub(crate) async fn nothing_open(&self) -> Result<()> {
        let statuses = [
            TransactionStatus::Active,
            TransactionStatus::PreCommitted,
            TransactionStatus::Committing,
            TransactionStatus::RollingBack,
            TransactionStatus::Stuck,
        ];
        let request = ListTransactionsRequest {
            statuses: statuses.map(i32::from).to_vec(),
            ..ListTransactionsRequest::default()
        };
        let answer = self.client.clone().list_transactions(request).await?;
        if let Some(open) = answer.into_inner().transactions.first() {
            bail!(
                "transaction {:016x} is still {}",
                open.xid,
                open.status().as_str_name()
            );
        }
        let status = self.status().await?;
        ensure!(
            status.row_locks == 0,
            "{} row locks are held",
            status.row_locks
        );
        ensure!(
            status.waiting_requests == 0,
            "{} requests are waiting for row locks",
            status.waiting_requests
        );
        Ok(())
    }

    /// Waits until this many branches of the transaction have completed phase one, not counting
    /// saga steps that only report progress.
    pub(crate) async fn until_done(&self, xid: &str, branches: u32) -> Result<()> {
        until(
            format_args!("{branches} branches of {xid} are done"),
            STATUS_LIMIT,
            async || {
                let detail = self.transaction(xid).await?;
                let done = detail
                    .branches
                    .iter()
                    .filter(|branch| branch.status == "done" && !is_observer_step(branch));
                let done = done.count();
                ensure!(done == branches as usize, "{done} are done");
                Ok(())
            },
        )
        .await
    }

    /// Waits until the coordinator has ordered a service to run this saga step.
    pub(crate) async fn until_runs(&self, xid: &str, step: &str) -> Result<()> {
        until(
            format_args!("step {step} of {xid} is running"),
            STATUS_LIMIT,
            async || {
                let detail = self.transaction(xid).await?;
                let branch = detail.branches.iter().find(|branch| branch.step == step);
                let is_ordered = branch.is_some_and(|branch| branch.attempt > 0);
                ensure!(is_ordered, "it has not started");
                Ok(())
            },
        )
        .await
    }

    /// Waits until the transaction has this status. Fails immediately if it gets the opposite
    /// decision.
    pub(crate) async fn until_status(
        &self,
        xid: &str,
        wanted: TransactionStatus,
    ) -> Result<TransactionDetail> {
        let excluded = match wanted {
            TransactionStatus::Committing | TransactionStatus::Committed => Decision::RollBack,
            _ => Decision::Commit,
        };
        until(
            format_args!("transaction {xid} is {}", wanted.as_str_name()),
            STATUS_LIMIT,
            async || {
                let detail = self.transaction(xid).await?;
                let summary = detail.summary.clone().unwrap_or_default();
                if summary.decision() == excluded {
                    let why = summary.reason.unwrap_or_default();
                    return Err(PermanentError(format!(
                        "transaction {xid} has the opposite decision: {} {}",
                        why.code().as_str_name(),
                        why.detail
                    ))
                    .into());
                }
                ensure!(
                    summary.status() == wanted,
                    "it is {}",
                    summary.status().as_str_name()
                );
                Ok(detail)
            },
        )
        .await
    }
}
