//! Implements `accede tx begin`, `commit` and `rollback`, for manual use and scripts.

use std::time::Duration;

use accede_proto::{
    Xid,
    v1::{
        self, BeginRequest, CommitRequest, Decision, GetOutcomeRequest, Outcome, RollBackRequest,
    },
};
use serde::Serialize;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use crate::{args::Begin, client::Coordinator, failure::Failure, output::Output, view};

/// How often `--wait` checks whether the rollback has finished.
const POLL: Duration = Duration::from_millis(20);

/// What `accede tx begin --json` prints.
#[derive(Serialize)]
struct Begun {
    xid: String,
}

/// What `accede tx commit --json` and `accede tx rollback --json` print.
#[derive(Serialize)]
struct Decided {
    xid: String,
    status: &'static str,
}

/// Begins a transaction.
///
/// # Errors
/// When the coordinator cannot be reached, or refuses.
pub(crate) async fn begin(
    args: Begin,
    mut client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let request = BeginRequest {
        name: args.name,
        timeout_ms: u32::try_from(args.timeout.as_millis()).unwrap_or(u32::MAX),
        parent: 0,
        // A script passes on nothing but the XID.
        require_proof: false,
    };
    let answer = client.transactions.begin(request).await;
    let bits = answer
        .map_err(|status| client.failure(&status))?
        .into_inner()
        .xid;
    let xid = Xid::from_u64(bits)
        .ok_or_else(|| Failure::failed("the coordinator returned no transaction id"))?
        .to_string();
    output.write(&Begun { xid: xid.clone() }, &xid)
}

/// Commits a transaction.
///
/// # Errors
/// When the coordinator cannot be reached, or the transaction does not commit.
pub(crate) async fn commit(
    xid: Xid,
    mut client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let request = CommitRequest { xid: xid.as_u64() };
    let answer = client.transactions.commit(request).await;
    report_decision(xid, answer, Decision::Commit, &client, output)
}

/// Rolls a transaction back.
///
/// # Errors
/// When the coordinator cannot be reached, or the transaction has committed. With `wait`, also when
/// the undo is stuck or takes longer.
pub(crate) async fn roll_back(
    xid: Xid,
    reason: String,
    wait: Option<Duration>,
    mut client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let request = RollBackRequest {
        xid: xid.as_u64(),
        reason,
    };
    let mut answer = client.transactions.roll_back(request).await;
    let is_decided =
        |response: &Response<Outcome>| response.get_ref().decision() == Decision::RollBack;
    if let Some(limit) = wait.filter(|_| answer.as_ref().is_ok_and(is_decided)) {
        answer = Ok(wait_for_rollback(xid, limit, &mut client).await?);
    }
    report_decision(xid, answer, Decision::RollBack, &client, output)
}

/// Polls until the rollback has finished. Errors are retried, so the wait survives a restart of the
/// coordinator or a leader change.
async fn wait_for_rollback(
    xid: Xid,
    limit: Duration,
    client: &mut Coordinator,
) -> Result<Response<Outcome>, Failure> {
    let ended = async {
        loop {
            let request = GetOutcomeRequest { xid: xid.as_u64() };
            match client.transactions.get_outcome(request).await {
                Ok(response) if response.get_ref().status() != v1::Status::RollingBack => {
                    return response;
                }
                Ok(_) | Err(_) => sleep(POLL).await,
            }
        }
    };
    let problem = match timeout(limit, ended).await {
        Ok(outcome) if outcome.get_ref().status() == v1::Status::RolledBack => return Ok(outcome),
        Ok(_) => "is stuck".to_owned(),
        Err(_) => format!("has not finished after {limit:?}"),
    };
    Err(Failure::failed(format!(
        "transaction {xid} will roll back, but its undo {problem}; `accede tx why {xid}` shows why"
    )))
}

/// Reports success if the transaction has the wanted decision, whether or not phase two has
/// finished.
fn report_decision(
    xid: Xid,
    answer: Result<Response<Outcome>, Status>,
    wanted: Decision,
    client: &Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let outcome = answer
        .map_err(|status| client.failure(&status))?
        .into_inner();
    let status = view::status_word(outcome.status());
    if outcome.decision() != wanted {
        return Err(Failure::failed(format!(
            "transaction {xid} was already decided the other way: it is {status}; `accede tx \
             show {xid}` shows why"
        )));
    }
    let text = match wanted {
        Decision::Commit => format!("Decided to commit transaction {xid}."),
        _ => format!("Decided to roll back transaction {xid}."),
    };
    let xid = xid.to_string();
    output.write(&Decided { xid, status }, &text)
}
