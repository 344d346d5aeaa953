//! The form for repairing a branch, and its handler.

use accede_explain::{
    why::{REPAIR_SQL_WARNING, repair_command, repairs},
    words,
};
use accede_proto::{
    Xid,
    v1::{
        BranchDetail, DropMessageRequest, Mode, RepairRequest, RepairVerb, TransactionSummary,
        Viewer,
    },
};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Html, html};
use serde::Deserialize;
use tonic::Status;

use crate::{
    frame::Page,
    pages::Rights,
    parts::{difference, user},
    visit::{self, Visit},
};

/// The form value for dropping a message and notifying its sender.
const COMPENSATE: &str = "compensate";

/// Renders the repair section for a branch, or nothing if no repair applies.
pub(crate) fn section(summary: &TransactionSummary, branch: &BranchDetail, rights: Rights) -> Html {
    let (offers, number) = (repairs(summary, branch), branch.branch);
    let problem = branch.problem.clone().unwrap_or_default();
    html! {
        @if !offers.is_empty() {
            // The element id includes the branch's attempt number, so that a live update resets the
            // form after a new phase-two attempt, which may have found different rows.
            section id={ "repair-" (number) "-" (branch.attempt) } {
                h2 { "Branch " (number) " on " (user(&branch.resource)) ": what you can do" }
                (difference::rows(&problem.difference))
                @if rights.may_operate { (form(summary.xid, branch, &offers, rights)) }
                @else { p.soft { "Repairs require the operate role." } }
                @if !problem.repair_statement.is_empty() {
                    details {
                        summary { "SQL that would undo the branch" }
                        pre { (user(&problem.repair_statement)) }
                        p { (REPAIR_SQL_WARNING) }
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

fn form(xid: u64, branch: &BranchDetail, offers: &[(RepairVerb, String)], rights: Rights) -> Html {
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
            fieldset {
                legend.unseen { "What to do with branch " (branch.branch) }
                @for (verb, effect) in offers { (choice(words::verb_word(*verb), title(*verb), effect)) }
                @if branch.mode() == Mode::Message && branch.status == "stuck" {
                    (choice(COMPENSATE, "Compensate.", "Drops the message, and notifies its sender that it is undeliverable."))
                }
            }
            .fields {
                (record_fields(rights))
                button { "Repair branch " (branch.branch) }
            }
        }
    }
}

/// Renders the form fields for the operator's name and the reason.
pub(crate) fn record_fields(rights: Rights) -> Html {
    html! {
        @if !rights.has_name { label { "Your name (recorded)" input name="by" required maxlength="40"; } }
        label.wide { "Reason (recorded)" input name="reason" required maxlength="300" autocomplete="off"; }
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
    verb: String,
    #[serde(default)]
    by: String,
    reason: String,
}

pub(crate) async fn repair(visit: Visit, body: String) -> Response {
    respond(&visit, execute(&visit, &body).await)
}

/// Redirects to the page that shows a form's result, or shows why the form was refused.
pub(crate) fn respond(visit: &Visit, result: Result<String, Status>) -> Response {
    match result {
        Ok(next) => {
            visit.console.render_cache.forget();
            Redirect::to(&next).into_response()
        }
        Err(refusal) => Page::refused(visit, &refusal).render(visit, None),
    }
}

/// Performs the submitted repair, and returns the address of the page that shows the result.
async fn execute(visit: &Visit, body: &str) -> Result<String, Status> {
    let RepairForm {
        xid,
        branch,
        verb,
        by,
        reason,
    } = visit::form(body)?;
    let xid = xid
        .parse::<Xid>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?
        .as_u64();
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
    Ok(format!("/console/tx/{}", words::xid(xid)))
}
