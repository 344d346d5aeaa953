//! The form for rolling back an undecided transaction, and its handler.

use accede_explain::words;
use accede_proto::{
    Xid,
    v1::{Decision, RollBackRequest, transactions_client::TransactionsClient},
};
use axum::response::Response;
use maud::{Html, html};
use serde::Deserialize;
use tonic::Status;

use crate::{
    pages::Rights,
    repair::{operator_name, record_fields, respond},
    visit::{self, Visit},
};

pub(crate) const ADDRESS: &str = "/console/rollback";

pub(crate) fn section(xid: u64, rights: Rights) -> Html {
    let xid = words::xid(xid);
    html! {
        section #rollback {
            h2 { "What you can do" }
            p {
                "A rollback undoes its work and releases its locks, and its application can no longer commit it. "
                "The command is " code { "accede tx rollback " (xid) } "."
            }
            @if rights.may_operate {
                form method="post" action=(ADDRESS) {
                    input type="hidden" name="xid" value=(xid);
                    .fields { (record_fields(rights)) button { "Roll back" } }
                }
            }
        }
    }
}

#[derive(Deserialize)]
struct RollBackForm {
    xid: String,
    #[serde(default)]
    by: String,
    reason: String,
}

pub(crate) async fn roll_back(visit: Visit, body: String) -> Response {
    respond(&visit, execute(&visit, &body).await)
}

async fn execute(visit: &Visit, body: &str) -> Result<String, Status> {
    let RollBackForm { xid, by, reason } = visit::form(body)?;
    let xid = xid
        .parse::<Xid>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let by = operator_name(&visit.viewer().await?, &by);
    let request = visit.call(RollBackRequest {
        xid: xid.as_u64(),
        reason: format!("{by}, in the console: {}", reason.trim()),
    });
    let mut client = TransactionsClient::new(visit.console.service.clone());
    match client.roll_back(request).await?.get_ref().decision() {
        Decision::RollBack => Ok(format!("/console/tx/{xid}")),
        Decision::Commit | Decision::Unspecified => Err(Status::failed_precondition(format!(
            "transaction {xid} can no longer be rolled back, because its commit came first"
        ))),
    }
}
