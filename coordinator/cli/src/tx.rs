//! Implements `accede status` and the `accede tx` commands.

use accede_proto::{
    Xid,
    v1::{
        GetStatusRequest, GetTransactionRequest, ListTransactionsRequest, RepairRequest, Search,
        TransactionDetail, insight_client::InsightClient,
    },
};
use serde::Serialize;
use tonic::Status;

use crate::{
    args::{List, Repair, Scope, Tx},
    bulk_repair, by_hand,
    client::Coordinator,
    failure::Failure,
    output::Output,
    text,
    view::{self, DetailView, ListView, StatusView},
    why::why,
};

/// A transaction as an operator identifies it.
#[derive(Clone, Debug)]
pub(crate) enum Named {
    Xid(Xid),
    /// A DTM gid, including its `dtm:` prefix.
    Gid(String),
}

impl std::str::FromStr for Named {
    type Err = accede_proto::ParseXidError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.starts_with("dtm:") {
            true => Ok(Self::Gid(text.to_owned())),
            false => text.parse().map(Self::Xid),
        }
    }
}

/// What `accede tx repair --json` prints.
#[derive(Serialize)]
struct Repaired {
    xid: String,
    verb: &'static str,
    branches: Vec<u32>,
}

/// Runs `accede status`.
///
/// # Errors
/// When the coordinator cannot be reached.
pub(crate) async fn status(mut from: Coordinator, output: Output) -> Result<(), Failure> {
    let answer = from.operator.get_status(GetStatusRequest {}).await;
    let status = answer.map_err(|status| from.failure(&status))?.into_inner();
    let view = StatusView::from(status);
    output.write(&view, &view.to_text(output))
}

/// Runs `accede tx …`.
///
/// # Errors
/// When the coordinator cannot be reached, or refuses.
pub(crate) async fn run(tx: Tx, mut from: Coordinator, output: Output) -> Result<(), Failure> {
    match tx {
        Tx::List(what) => list(&what, from, output).await,
        Tx::Show { xid } => {
            let view = DetailView::from(detail(xid, &mut from).await?);
            output.write(&view, &view.to_text(output))
        }
        Tx::Why { xid } => {
            let answer = why(&detail(xid, &mut from).await?);
            output.write(&answer, &answer.to_text())
        }
        Tx::Repair(what) => repair(what, from, output).await,
        Tx::Begin(what) => by_hand::begin(what, from, output).await,
        Tx::Commit { xid } => by_hand::commit(xid, from, output).await,
        Tx::Rollback { xid, reason, wait } => {
            by_hand::roll_back(xid, reason, wait, from, output).await
        }
    }
}

async fn list(what: &List, mut from: Coordinator, output: Output) -> Result<(), Failure> {
    let older_than = what.older_than.unwrap_or_default();
    let request = ListTransactionsRequest {
        statuses: what.status.iter().map(|status| status.0.into()).collect(),
        older_than_ms: u64::try_from(older_than.as_millis()).unwrap_or(u64::MAX),
        limit: what.limit,
        after: 0,
    };
    let answer = from.operator.list_transactions(request).await;
    let view = ListView::from(answer.map_err(|status| from.failure(&status))?.into_inner());
    output.write(&view, &view.to_text(output))
}

async fn with_gid(name: String, from: &Coordinator) -> Result<Xid, Status> {
    let unknown = format!("{name} is not known; it may have ended and been forgotten");
    let search = Search {
        name,
        limit: 1,
        ..Search::default()
    };
    let mut found = InsightClient::new(from.connection.clone())
        .list_matches(search)
        .await?
        .into_inner();
    let summary = found.transactions.pop().and_then(|one| one.summary);
    let xid = summary.and_then(|summary| Xid::from_u64(summary.xid));
    xid.ok_or_else(|| Status::not_found(unknown))
}

impl Named {
    async fn xid(self, from: &Coordinator) -> Result<Xid, Failure> {
        match self {
            Self::Xid(xid) => Ok(xid),
            Self::Gid(name) => with_gid(name, from)
                .await
                .map_err(|status| from.failure(&status)),
        }
    }
}

async fn detail(named: Named, from: &mut Coordinator) -> Result<TransactionDetail, Failure> {
    let xid = named.xid(from).await?.as_u64();
    let request = GetTransactionRequest { xid };
    let answer = from.operator.get_transaction(request).await;
    Ok(answer.map_err(|status| from.failure(&status))?.into_inner())
}

async fn repair(what: Repair, mut from: Coordinator, output: Output) -> Result<(), Failure> {
    let (scope, verb) = what.scope_and_verb()?;
    let Scope::One(named) = scope else {
        return bulk_repair::run(&what, verb, &from, output).await;
    };
    let (by, reason) = what.record(verb)?;
    let xid = named.xid(&from).await?;
    let request = RepairRequest {
        xid: xid.as_u64(),
        branch: what.branch.unwrap_or(0),
        verb: verb.into(),
        by,
        reason,
    };
    let answer = from.operator.repair(request).await;
    let branches = answer
        .map_err(|status| from.failure(&status))?
        .into_inner()
        .branches;
    let names: Vec<String> = branches.iter().map(|n| format!("branch {n}")).collect();
    let word = view::verb_word(verb);
    let text = format!(
        "{word}: {} of transaction {xid}. Run `accede tx why {xid}` to follow its progress.",
        text::list(&names)
    );
    let repaired = Repaired {
        xid: xid.to_string(),
        verb: word,
        branches,
    };
    output.write(&repaired, &text)
}
