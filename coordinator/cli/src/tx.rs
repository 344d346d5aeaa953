//! Implements the `accede tx` commands.

use std::collections::HashSet;

use accede_proto::{
    Xid,
    v1::{
        self, GetTransactionRequest, ListTransactionsRequest, ListTransactionsResponse,
        RepairRequest, Search, TransactionDetail, insight_client::InsightClient,
    },
};
use clap::ValueEnum as _;
use serde::Serialize;
use tonic::Status;

use crate::{
    args::{List, Repair, Scope, StatusArg, Tx},
    bulk_repair,
    client::Coordinator,
    failure::Failure,
    output::Output,
    text, tx_control,
    view::{self, DetailView, ListView},
    why::why,
};

/// A transaction as an operator identifies it.
#[derive(Clone, Debug)]
pub(crate) enum TransactionRef {
    Xid(Xid),
    /// A DTM gid, including its `dtm:` prefix.
    Gid(String),
}

impl std::str::FromStr for TransactionRef {
    type Err = accede_proto::ParseXidError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.starts_with("dtm:") {
            Ok(Self::Gid(text.to_owned()))
        } else {
            text.parse().map(Self::Xid)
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

/// Runs `accede tx …`.
///
/// # Errors
/// When the coordinator cannot be reached, or refuses.
pub(crate) async fn run(tx: Tx, mut client: Coordinator, output: Output) -> Result<(), Failure> {
    match tx {
        Tx::List(args) => list(&args, client, output).await,
        Tx::Show { xid } => {
            let (detail, begun_by) = detail(xid, &mut client).await?;
            let mut view = DetailView::from(detail);
            view.client = begun_by;
            output.write(&view, &view.to_text(output))
        }
        Tx::Why { xid } => {
            let (detail, begun_by) = detail(xid, &mut client).await?;
            let answer = why(&detail).begun_by(&begun_by);
            output.write(&answer, &answer.to_text())
        }
        Tx::Repair(args) => repair(args, client, output).await,
        Tx::Begin(args) => tx_control::begin(args, client, output).await,
        Tx::Commit { xid } => tx_control::commit(xid, client, output).await,
        Tx::Rollback {
            xid,
            by,
            reason,
            wait,
        } => {
            let reason = accede_explain::words::manual_rollback(&by, &reason);
            tx_control::roll_back(xid, reason, wait, client, output).await
        }
    }
}

async fn list(args: &List, mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let older_than = args.older_than.unwrap_or_default();
    let wanted = match args.status.as_slice() {
        [] => StatusArg::value_variants(),
        given => given,
    };
    let (ended, open): (Vec<_>, Vec<_>) = (wanted.iter().map(|status| status.0))
        .partition(|status| matches!(status, v1::Status::Committed | v1::Status::RolledBack));
    let (mut all, mut listed) = (ListTransactionsResponse::default(), HashSet::new());
    for statuses in [open, ended] {
        if statuses.is_empty() || all.more {
            continue;
        }
        let request = ListTransactionsRequest {
            statuses: statuses.into_iter().map(Into::into).collect(),
            older_than_ms: u64::try_from(older_than.as_millis()).unwrap_or(u64::MAX),
            limit: args.limit,
            after: 0,
        };
        let answer = client.operator.list_transactions(request).await;
        let mut part = answer
            .map_err(|status| client.failure(&status))?
            .into_inner();
        // A transaction that ends between the two calls is in both responses.
        part.transactions.retain(|one| listed.insert(one.xid));
        all.transactions.extend(part.transactions);
        all.more = part.more || all.transactions.len() > args.limit as usize;
    }
    all.transactions.truncate(args.limit as usize);
    let view = ListView::from(all);
    output.write(&view, &view.to_text(output))
}

async fn with_gid(name: String, client: &Coordinator) -> Result<Xid, Status> {
    let unknown = format!("{name} is not known; it may have ended and been forgotten");
    let search = Search {
        name,
        limit: 1,
        ..Search::default()
    };
    let mut found = InsightClient::new(client.connection.clone())
        .list_matches(search)
        .await?
        .into_inner();
    let summary = found.transactions.pop().and_then(|one| one.summary);
    let xid = summary.and_then(|summary| Xid::from_u64(summary.xid));
    xid.ok_or_else(|| Status::not_found(unknown))
}

impl TransactionRef {
    async fn xid(self, client: &Coordinator) -> Result<Xid, Failure> {
        match self {
            Self::Xid(xid) => Ok(xid),
            Self::Gid(name) => with_gid(name, client)
                .await
                .map_err(|status| client.failure(&status)),
        }
    }
}

/// Returns a transaction, and the client that began it if that is known.
async fn detail(
    named: TransactionRef,
    client: &mut Coordinator,
) -> Result<(TransactionDetail, String), Failure> {
    let xid = named.xid(client).await?.as_u64();
    let request = GetTransactionRequest { xid };
    let answer = client.operator.get_transaction(request).await;
    let mut detail = answer
        .map_err(|status| client.failure(&status))?
        .into_inner();
    if let Some(waits) = &mut detail.database_waits {
        accede_explain::waits::name_rows(waits, accede_rm_agent::describe_row_lock);
    }
    // The timeline has the details too, but without a read barrier.
    let timeline = InsightClient::new(client.connection.clone())
        .get_timeline(request)
        .await;
    let begun_by = timeline.map(|timeline| timeline.into_inner().client);
    Ok((detail, begun_by.unwrap_or_default()))
}

async fn repair(args: Repair, mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let (scope, verb) = args.scope_and_verb()?;
    let Scope::One(named) = scope else {
        return bulk_repair::run(&args, verb, &client, output).await;
    };
    let (by, reason) = args.record(verb)?;
    let xid = named.xid(&client).await?;
    let request = RepairRequest {
        xid: xid.as_u64(),
        branch: args.branch.unwrap_or(0),
        verb: verb.into(),
        by,
        reason,
    };
    let answer = client.operator.repair(request).await;
    let branches = answer
        .map_err(|status| client.failure(&status))?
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
