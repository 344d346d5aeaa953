//! Implements `accede tx repair --status stuck`.

use std::io::{self, Write as _};

use accede_explain::bulk::{self, Answer, Calls, Selection};
use accede_proto::v1::{
    DropMessageRequest, GetTransactionRequest, Matches, RepairRequest, RepairVerb, Search,
    TransactionDetail, insight_client::InsightClient,
};
use serde_json::json;

use crate::{
    args::Repair,
    client::{Coordinator, MAX_RESPONSE_BYTES},
    failure::Failure,
    output::{Output, write_line},
    view,
};

impl Calls for Coordinator {
    async fn search(&self, search: Search) -> Answer<Matches> {
        let mut insight = InsightClient::new(self.connection.clone())
            .max_decoding_message_size(MAX_RESPONSE_BYTES);
        Ok(insight.list_matches(search).await?.into_inner())
    }

    async fn detail(&self, xid: u64) -> Answer<TransactionDetail> {
        let (mut operator, request) = (self.operator.clone(), GetTransactionRequest { xid });
        Ok(operator.get_transaction(request).await?.into_inner())
    }

    async fn repair(&self, request: RepairRequest) -> Answer<()> {
        self.operator.clone().repair(request).await.map(drop)
    }

    async fn drop_message(&self, request: DropMessageRequest) -> Answer<()> {
        self.operator.clone().drop_message(request).await.map(drop)
    }
}

/// Counts the stuck branches, asks for confirmation, and repairs them.
///
/// # Errors
/// When the operator does not confirm, or the coordinator cannot be reached or refuses.
pub(crate) async fn run(
    args: &Repair,
    verb: RepairVerb,
    client: &Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let (by, reason) = args.record(verb)?;
    let filter = Search {
        resource: args.resource.clone().unwrap_or_default(),
        ..Search::default()
    };
    let selection = Selection::find(client, verb, filter, u64::MAX).await;
    let selection = selection.map_err(|status| client.failure(&status))?;
    let description = selection.describe().join("\n");
    if !selection.branches.is_empty() {
        confirm(&description, args.yes)?;
    }
    let repaired = selection.repair(client, &by, &reason).await;
    let done = repaired.describe(verb);
    if let Some(status) = &repaired.stopped {
        return Err(Failure::failed(format!(
            "{}. Before that failure, {done}; run the command again for the rest",
            client.failure(status)
        )));
    }
    let text = if selection.branches.is_empty() {
        description
    } else {
        format!("{done}. Run `accede tx list --status stuck` to see what remains.")
    };
    let branches = repaired.branches.iter();
    let branches = branches.map(|(xid, branch)| json!({"xid": view::xid(*xid), "branch": branch}));
    let result = json!({
        "verb": view::verb_word(verb),
        "transactions": bulk::transactions(&repaired.branches),
        "repaired": branches.collect::<Vec<_>>(),
        "stuck_again": repaired.stuck_again,
        "pending": repaired.pending,
        "no_longer_stuck": repaired.no_longer_stuck,
        "not_applicable": selection.unsuited,
    });
    output.write(&result, &text)
}

/// Shows the planned action and asks for confirmation, unless `yes` is set.
///
/// # Errors
/// If the operator does not confirm.
pub(crate) fn confirm(description: &str, yes: bool) -> Result<(), Failure> {
    write_line(&mut io::stderr(), description)?;
    if yes {
        return Ok(());
    }
    write!(io::stderr(), "Continue? [y/N] ").map_err(Failure::failed)?;
    let mut answer = String::new();
    // A read error leaves the answer empty, which counts as no.
    let _ = io::stdin().read_line(&mut answer);
    if !answer.ends_with('\n') {
        write_line(&mut io::stderr(), "")?;
    }
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed(
            "nothing was repaired, because it was not confirmed; answer y, or pass --yes",
        )),
    }
}
