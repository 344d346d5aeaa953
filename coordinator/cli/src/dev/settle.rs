//! Waits until transactions have ended and messages are delivered.

use std::{pin::pin, time::Duration};

use accede_proto::v1::{
    Decision, GetStatusRequest, GetTransactionRequest, ListResourcesRequest,
    ListSubscriptionsRequest, ListTransactionsRequest, RollBackRequest, Status, TransactionDetail,
    TransactionSummary,
};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::databases::Databases;
use crate::{
    client::{Coordinator, Target},
    failure::Failure,
    why::why,
};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long branches get to finish before their agent stops.
const LAST_BRANCHES: Duration = Duration::from_secs(3);

/// How many open transactions are looked at, and how many obstacles an error describes.
const MAX_LISTED: u32 = 1000;
const MAX_DESCRIBED: usize = 3;

/// Something that is not done yet.
struct Obstacle {
    text: String,
    /// Waiting does not help.
    is_stuck: bool,
}

/// Waits until no transaction is open or unfinished, and every message that has a subscription is
/// delivered.
///
/// # Errors
/// What is still waiting after `limit`, or at once what is stuck.
pub(super) async fn settle(
    coordinator: &Target,
    databases: &Databases,
    limit: Duration,
) -> Result<(), Failure> {
    let mut client = Coordinator::connect(coordinator).await?;
    for database in databases.all() {
        database.refresh(true).await.map_err(Failure::failed)?;
    }
    let mut deadline = pin!(sleep(limit));
    loop {
        let mut obstacles = obstacles(&mut client, databases).await?;
        obstacles.sort_by_key(|obstacle| !obstacle.is_stuck);
        let headline = match obstacles.first() {
            None => return Ok(()),
            Some(first) if first.is_stuck => "cannot settle, because something is stuck".to_owned(),
            Some(_) if deadline.is_elapsed() => format!("not settled after {limit:?}"),
            Some(_) => {
                let _ = timeout(POLL_INTERVAL, &mut deadline).await;
                continue;
            }
        };
        let described = obstacles.iter().take(MAX_DESCRIBED);
        let mut lines: Vec<_> = described.map(|obstacle| obstacle.text.clone()).collect();
        if obstacles.len() > MAX_DESCRIBED {
            lines.push(format!("And {} more.", obstacles.len() - MAX_DESCRIBED));
        }
        return Err(Failure::failed(format!(
            "{headline}:\n{}",
            lines.join("\n")
        )));
    }
}

async fn obstacles(
    client: &mut Coordinator,
    databases: &Databases,
) -> Result<Vec<Obstacle>, Failure> {
    let before = progress(client).await?;
    let mut obstacles = Vec::new();
    for summary in unfinished(client).await? {
        let request = GetTransactionRequest { xid: summary.xid };
        let detail = match client.operator.get_transaction(request).await {
            // A message is forgotten as soon as it is delivered.
            Err(status) if status.code() == Code::NotFound => continue,
            detail => detail.map_err(|status| client.failure(&status))?,
        };
        if !is_orphan(detail.get_ref(), databases).await {
            obstacles.push(Obstacle {
                text: why(detail.get_ref()).sentences.join(" "),
                is_stuck: summary.status() == Status::Stuck,
            });
        }
    }
    obstacles.extend(unsent(client, databases).await?);
    // A message may have moved from an outbox to the coordinator between the two looks.
    if obstacles.is_empty() && progress(client).await? != before {
        obstacles.push(Obstacle {
            text: "New transactions or messages keep arriving.".to_owned(),
            is_stuck: false,
        });
    }
    Ok(obstacles)
}

async fn progress(client: &mut Coordinator) -> Result<u64, Failure> {
    let status = client.operator.get_status(GetStatusRequest {}).await;
    let status = status.map_err(|status| client.failure(&status))?;
    Ok(status.get_ref().applied_index)
}

/// Lists the transactions that have not ended. Messages at the coordinator are among them.
pub(super) async fn unfinished(
    client: &mut Coordinator,
) -> Result<Vec<TransactionSummary>, Failure> {
    use Status::*;
    let statuses = [
        Active,
        Delegated,
        PreCommitted,
        Committing,
        RollingBack,
        Stuck,
    ];
    let request = ListTransactionsRequest {
        statuses: statuses.map(Into::into).to_vec(),
        limit: MAX_LISTED,
        ..ListTransactionsRequest::default()
    };
    let listed = client.operator.list_transactions(request).await;
    let listed = listed.map_err(|status| client.failure(&status))?;
    Ok(listed.into_inner().transactions)
}

/// Whether a transaction waits only for databases that were dropped, so that it never ends.
async fn is_orphan(detail: &TransactionDetail, databases: &Databases) -> bool {
    let has_ended =
        |status: &str| ["finished", "withdrawn", "accepted", "skipped"].contains(&status);
    let open = detail.branches.iter().filter(|one| !has_ended(&one.status));
    let open: Vec<_> = open.collect();
    let mut is_orphan = open.iter().any(|branch| branch.waiting_for_agent);
    if is_orphan {
        for branch in open {
            is_orphan &= databases.revive(&branch.resource).await;
        }
    }
    is_orphan
}

async fn unsent(client: &mut Coordinator, databases: &Databases) -> Result<Vec<Obstacle>, Failure> {
    let request = ListSubscriptionsRequest {};
    let listed = client.operator.list_subscriptions(request).await;
    let listed = listed.map_err(|status| client.failure(&status))?;
    let subscriptions = listed.into_inner().subscriptions;
    let mut obstacles = Vec::new();
    for database in databases.all() {
        let name = &database.name;
        let rows = database.outbox().await.unwrap_or_else(|why| {
            obstacles.push(Obstacle {
                text: format!("The outbox of the database {name:?} cannot be read: {why}."),
                is_stuck: false,
            });
            Vec::new()
        });
        for row in rows {
            let [topic, problem] = &row[..] else { continue };
            let state = match problem.is_empty() {
                false => format!("can never be sent: {problem}"),
                true if subscriptions.iter().any(|one| one.topic == *topic) => {
                    "has not been sent yet".to_owned()
                }
                true => continue,
            };
            obstacles.push(Obstacle {
                text: format!("A message on {topic:?} in the outbox of {name:?} {state}."),
                is_stuck: !problem.is_empty(),
            });
        }
    }
    Ok(obstacles)
}

/// Whether one of some resources has open branches, if the coordinator responds.
pub(super) async fn has_branches(
    coordinator: &Target,
    is_meant: impl Fn(&str) -> bool,
) -> Option<bool> {
    let mut client = Coordinator::connect(coordinator).await.ok()?;
    let listed = client.operator.list_resources(ListResourcesRequest {});
    let mut all = listed.await.ok()?.into_inner().resources.into_iter();
    Some(all.any(|one| is_meant(&one.name) && one.open_branches > 0))
}

/// Waits a moment until a resource has no open branches.
pub(super) async fn finish_branches(coordinator: &Target, resource: &str) {
    let wait = async {
        while has_branches(coordinator, |name| name == resource).await == Some(true) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(LAST_BRANCHES, wait).await;
}

/// Rolls a transaction back and tells the user, unless it has committed in the meantime.
pub(super) async fn roll_back(client: &mut Coordinator, active: &TransactionSummary, reason: &str) {
    let request = RollBackRequest {
        xid: active.xid,
        reason: reason.to_owned(),
    };
    let outcome = client.transactions.roll_back(request).await;
    if outcome.is_ok_and(|outcome| outcome.get_ref().decision() == Decision::RollBack) {
        let (xid, name) = (active.xid, &active.name);
        tracing::warn!(
            name,
            "rolling back the undecided transaction {xid:016x}, because {reason}"
        );
    }
}

/// Rolls back the open transactions, and waits a moment until all have finished.
pub(super) async fn wind_down(coordinator: &Target) {
    let wait = async {
        let mut client = Coordinator::connect(coordinator).await.ok()?;
        loop {
            let mut open = unfinished(&mut client).await.ok()?;
            // The receivers of messages have usually stopped by now.
            open.retain(|one| one.message.is_none() && one.status() != Status::Stuck);
            if open.is_empty() {
                return Some(());
            }
            for active in open.iter().filter(|one| one.status() == Status::Active) {
                roll_back(&mut client, active, "accede dev is stopping").await;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(LAST_BRANCHES, wait).await;
}
