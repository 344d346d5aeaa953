//! The form for repairing a branch, and its handler.

use accede_explain::{
    bulk::Calls as _,
    why::{repair_command, repairs, scripts},
    words,
};
use accede_proto::{
    Xid,
    v1::{
        BranchDetail, DropMessageRequest, Mode, RepairRequest, RepairVerb, TransactionSummary,
        Viewer,
    },
};
use axum::response::Response;
use maud::{Html, html};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::{
    pages::Rights,
    parts::{difference, user},
    submissions::{Outcome, submit},
    visit::{self, Visit},
};

/// The form value for dropping a message and notifying its sender.
const COMPENSATE: &str = "compensate";

/// The operator's name and reason. The link back from a refused form has them, so that they need not be typed again.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Record {
    by: String,
    reason: String,
}

impl Record {
    pub(crate) fn of(visit: &Visit) -> Self {
        visit::form(visit.request.uri.query().unwrap_or_default()).unwrap_or_default()
    }

    pub(crate) fn fields(&self, rights: Rights) -> Html {
        html! {
            @if !rights.has_name {
                label { "Your name (recorded)" input name="by" value=(self.by) required maxlength="40"; }
            }
            label.wide {
                "Reason (recorded)" input name="reason" value=(self.reason) required maxlength="300" autocomplete="off";
            }
        }
    }
}

/// Renders the repair section for a branch, or nothing if no repair applies.
pub(crate) fn section(
    summary: &TransactionSummary,
    branch: &BranchDetail,
    rights: Rights,
    record: &Record,
) -> Html {
    let (offers, number) = (repairs(summary, branch), branch.branch);
    let problem = branch.problem.clone().unwrap_or_default();
    html! {
        @if !offers.is_empty() {
            // The element id includes the branch's attempt number, so that a live update resets the
            // form after a new phase-two attempt, which may have found different rows.
            section id={ "repair-" (number) "-" (branch.attempt) } {
                h2 { "Branch " (number) " on " (user(&branch.resource)) ": what you can do" }
                (difference::rows(&problem.difference))
                @if rights.may_operate { (form(summary.xid, branch, &offers, &record.fields(rights))) }
                @else { p.soft { "Repairs require the operate role." } }
                @for script in scripts(&problem.repair_statement) {
                    details {
                        summary { (script.title) }
                        pre { (user(&script.sql)) }
                        p { (script.advice) }
                    }
                }
                details {
                    summary { "Equivalent commands" }
                    pre { @for (verb, _) in &offers { (repair_command(summary, branch, *verb)) "\n" } }
                }
            }
        }
    }
}

fn form(xid: u64, branch: &BranchDetail, offers: &[(RepairVerb, String)], record: &Html) -> Html {
    let choice = |value: &str, title: &str, effect: &str| {
        html! {
            label.choice { input type="radio" name="verb" value=(value) required; span { b { (title) } " " (user(effect)) } }
        }
    };
    let title = |verb| match verb {
        RepairVerb::Retry | RepairVerb::Unspecified => "Retry.",
        RepairVerb::Apply => "Apply.",
        RepairVerb::Accept => "Accept.",
        RepairVerb::Skip => "Skip.",
    };
    html! {
        form method="post" action="/console/repair" {
            input type="hidden" name="xid" value=(words::xid(xid));
            input type="hidden" name="branch" value=(branch.branch);
            @if branch.status == "stuck" { input type="hidden" name="attempt" value=(branch.attempt); }
            fieldset {
                legend.unseen { "What to do with branch " (branch.branch) }
                @for (verb, effect) in offers { (choice(words::verb_word(*verb), title(*verb), effect)) }
                @if branch.mode() == Mode::Message && branch.status == "stuck" {
                    (choice(COMPENSATE, "Compensate.", "Drops the message, and notifies its sender that it is undeliverable."))
                }
            }
            .fields {
                (record)
                button { "Repair branch " (branch.branch) }
            }
        }
    }
}

/// Returns the operator name to record. A logged-in user cannot enter a different name.
pub(crate) fn operator_name(viewer: &Viewer, typed: &str) -> String {
    match viewer.name.as_str() {
        "" => typed.trim().to_owned(),
        login => login.to_owned(),
    }
}

/// Parses a repair verb, returning `Unspecified` for an unknown word.
pub(crate) fn verb_of(word: &str) -> RepairVerb {
    RepairVerb::from_str_name(&format!("REPAIR_VERB_{}", word.to_uppercase())).unwrap_or_default()
}

#[derive(Deserialize)]
struct RepairForm {
    xid: String,
    branch: u32,
    /// The attempt that had left the branch stuck when the operator saw it.
    attempt: Option<u32>,
    verb: String,
    #[serde(default)]
    by: String,
    reason: String,
}

/// The page of the transaction that a form names.
pub(crate) fn page_of(body: &str) -> String {
    #[derive(Deserialize)]
    struct Named {
        xid: String,
    }
    let xid = visit::form::<Named>(body)
        .ok()
        .and_then(|it| it.xid.parse::<Xid>().ok());
    xid.map_or("/console/tx".to_owned(), |xid| format!("/console/tx/{xid}"))
}

/// The same page, with the form as the operator has filled it in.
pub(crate) fn way_back(body: &str) -> String {
    let record: Record = visit::form(body).unwrap_or_default();
    let query = serde_urlencoded::to_string(record).unwrap_or_default();
    format!("{}?{query}", page_of(body))
}

pub(crate) async fn repair(visit: Visit, body: String) -> Response {
    submit(
        &visit,
        (&body, &way_back(&body)),
        execute(visit.clone(), body.clone()),
    )
    .await
}

/// Fails if the branch has been tried again since, and so may have found other rows.
async fn check_attempt(visit: &Visit, (xid, branch): (u64, u32), shown: u32) -> Result<(), Status> {
    let detail = visit.detail(xid).await?;
    if (detail.branches.iter()).any(|it| it.branch == branch && it.attempt != shown) {
        let message = "The branch has been tried again since this form was shown.";
        return Err(Status::failed_precondition(message));
    }
    Ok(())
}

async fn execute(visit: Visit, body: String) -> Result<Outcome, Status> {
    let RepairForm {
        xid,
        branch,
        attempt,
        verb,
        by,
        reason,
    } = visit::form(&body)?;
    let xid = xid
        .parse::<Xid>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?
        .as_u64();
    if let Some(shown) = attempt {
        check_attempt(&visit, (xid, branch), shown).await?;
    }
    let (by, reason) = (
        operator_name(&visit.viewer().await?, &by),
        reason.trim().to_owned(),
    );
    if verb == COMPENSATE {
        let request = DropMessageRequest {
            xid,
            branch,
            by,
            reason,
            compensate: true,
        };
        visit.operator().drop_message(visit.call(request)).await?;
    } else {
        let request = RepairRequest {
            xid,
            branch,
            verb: verb_of(&verb).into(),
            by,
            reason,
        };
        visit.operator().repair(visit.call(request)).await?;
    }
    Ok(Outcome::Redirect(page_of(&body)))
}
