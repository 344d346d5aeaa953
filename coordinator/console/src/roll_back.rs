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
    repair::{Record, operator_name, page_of, way_back},
    submissions::{Outcome, submit},
    visit::{self, Visit},
};

pub(crate) const ADDRESS: &str = "/console/rollback";

pub(crate) fn section(xid: u64, rights: Rights, record: &Record) -> Html {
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
                    .fields { (record.fields(rights)) button { "Roll back" } }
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
    submit(
        &visit,
        (&body, &way_back(&body)),
        execute(visit.clone(), body.clone()),
    )
    .await
}

async fn execute(visit: Visit, body: String) -> Result<Outcome, Status> {
    let RollBackForm { xid, by, reason } = visit::form(&body)?;
    let xid = xid
        .parse::<Xid>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let by = operator_name(&visit.viewer().await?, &by);
    if by.is_empty() || reason.trim().is_empty() {
        return Err(Status::invalid_argument(
            "a rollback is recorded with your name and a reason; give both",
        ));
    }
    let request = visit.call(RollBackRequest {
        xid: xid.as_u64(),
        reason: words::manual_rollback(&by, reason.trim()),
    });
    let mut client = TransactionsClient::new(visit.console.service.clone());
    match client.roll_back(request).await?.get_ref().decision() {
        Decision::RollBack => Ok(Outcome::Redirect(page_of(&body))),
        Decision::Commit | Decision::Unspecified => Err(Status::failed_precondition(format!(
            "transaction {xid} can no longer be rolled back, because its commit came first"
        ))),
    }
}
