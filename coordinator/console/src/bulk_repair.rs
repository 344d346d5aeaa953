//! The page that repairs many stuck branches: it counts them, and asks for confirmation.

pub(crate) mod messages;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use accede_explain::{
    bulk::{Answer, Calls, Selection},
    text, words,
};
use accede_proto::v1::{
    DropMessageRequest, GetTransactionRequest, Matches, RepairRequest, RepairVerb, Search,
    TransactionDetail, Viewer,
};
use axum::response::Response;
use http::StatusCode;
use maud::{Html, html};
use serde::Deserialize;
use tonic::Status;

use crate::{
    frame::{Page, STUCK},
    pages::Rights,
    parts::user,
    repair::{operator_name, record_fields, verb_of},
    visit::{self, Visit},
};

const TITLE: &str = "Repair in bulk";
const ADDRESS: &str = "/console/repairs";
const VERBS: [RepairVerb; 4] = [
    RepairVerb::Retry,
    RepairVerb::Apply,
    RepairVerb::Accept,
    RepairVerb::Skip,
];

impl Calls for Visit {
    async fn search(&self, search: Search) -> Answer<Matches> {
        Visit::search(self, search).await
    }

    async fn detail(&self, xid: u64) -> Answer<TransactionDetail> {
        let request = self.call(GetTransactionRequest { xid });
        Ok(self.operator().get_transaction(request).await?.into_inner())
    }

    async fn repair(&self, request: RepairRequest) -> Answer<()> {
        self.operator().repair(self.call(request)).await.map(drop)
    }

    async fn drop_message(&self, request: DropMessageRequest) -> Answer<()> {
        self.operator()
            .drop_message(self.call(request))
            .await
            .map(drop)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RepairForm {
    resource: String,
    verb: String,
    /// The highest XID among the branches that the operator saw. Together with `fingerprint`, it
    /// identifies those branches, whose full list would not fit in a form.
    through: u64,
    fingerprint: u64,
    by: String,
    reason: String,
}

impl RepairForm {
    fn verb(&self) -> Answer<RepairVerb> {
        match verb_of(&self.verb) {
            _ if self.verb.is_empty() => Ok(RepairVerb::Retry),
            RepairVerb::Unspecified => Err(Status::invalid_argument(
                "the repair must be retry, apply, accept or skip",
            )),
            verb => Ok(verb),
        }
    }

    async fn select(&self, visit: &Visit, through: u64) -> Answer<Selection> {
        Selection::find(visit, self.verb()?, &self.resource, through).await
    }
}

fn fingerprint(branches: &[(u64, u32)]) -> u64 {
    let mut hasher = DefaultHasher::new();
    branches.hash(&mut hasher);
    hasher.finish()
}

/// Renders the link from a list of stuck transactions to this page.
pub(crate) fn link(resource: &str) -> Html {
    let query = serde_urlencoded::to_string([("resource", resource)]).unwrap_or_default();
    html! { a href={ (ADDRESS) "?" (query) } { (TITLE) } }
}

/// The kind of bulk repair, with the body of the confirmation form if one was submitted.
enum Step<'a> {
    Branches(Option<&'a str>),
    Messages(Option<&'a str>),
}

pub(crate) async fn preview(visit: Visit) -> Response {
    answer(&visit, Step::Branches(None)).await
}

pub(crate) async fn repair(visit: Visit, body: String) -> Response {
    answer(&visit, Step::Branches(Some(&body))).await
}

async fn answer(visit: &Visit, step: Step<'_>) -> Response {
    let viewer = match visit.viewer().await {
        Ok(viewer) => viewer,
        Err(refusal) => return Page::refused(visit, &refusal).render(visit, None),
    };
    let page = match step {
        _ if !viewer.may_operate => Err(Status::permission_denied(
            "Repairs require the operate role.",
        )),
        Step::Branches(Some(body)) => execute(visit, &viewer, body).await,
        Step::Branches(None) => confirmation_page(visit, &viewer).await,
        Step::Messages(Some(body)) => messages::execute(visit, &viewer, body).await,
        Step::Messages(None) => messages::confirmation_page(visit, &viewer).await,
    };
    let page = page.unwrap_or_else(|refusal| Page::refused(visit, &refusal));
    // Disable live updates, because rendering this page reads every stuck transaction.
    Page {
        is_live: false,
        ..page
    }
    .render(visit, Some(&viewer))
}

async fn confirmation_page(visit: &Visit, viewer: &Viewer) -> Answer<Page> {
    let submitted: RepairForm = visit::form(visit.request.uri.query().unwrap_or_default())?;
    let (selection, verb) = (submitted.select(visit, u64::MAX).await?, submitted.verb()?);
    let body = html! {
        h1 #title { (TITLE) }
        section #filters { form.fields action=(ADDRESS) {
            label { "Repair" select name="verb" { @for one in VERBS {
                option selected[one == verb] { (words::verb_word(one)) }
            } } }
            label.wide { "Only on this resource" input name="resource" value=(submitted.resource); }
            button { "Count" }
        } }
        section #selection {
            @for line in selection.describe() { p.why { (user(&line)) } }
            @if let Some((through, _)) = selection.branches.last() {
                form.fields method="post" action=(ADDRESS) {
                    input type="hidden" name="verb" value=(words::verb_word(verb));
                    input type="hidden" name="resource" value=(submitted.resource);
                    input type="hidden" name="through" value=(through);
                    input type="hidden" name="fingerprint" value=(fingerprint(&selection.branches));
                    (record_fields(Rights::of(viewer)))
                    button {
                        "Confirm: " (words::verb_word(verb)) " "
                        (text::count(selection.branches.len() as u64, "branch"))
                    }
                }
            }
        }
    };
    Ok(Page::without_updates(TITLE, body))
}

async fn execute(visit: &Visit, viewer: &Viewer, body: &str) -> Answer<Page> {
    let submitted: RepairForm = visit::form(body)?;
    let selection = submitted.select(visit, submitted.through).await?;
    is_confirmed(&selection.branches, submitted.fingerprint)?;
    let by = operator_name(viewer, &submitted.by);
    let repaired = selection.repair(visit, &by, submitted.reason.trim()).await;
    Ok(result(
        visit,
        &repaired.describe(submitted.verb()?),
        repaired.stopped.as_ref(),
    ))
}

fn is_confirmed(branches: &[(u64, u32)], confirmed: u64) -> Answer<()> {
    if fingerprint(branches) == confirmed {
        Ok(())
    } else {
        Err(Status::failed_precondition(
            "The stuck branches are no longer those that you confirmed. Go back and count them again.",
        ))
    }
}

fn result(visit: &Visit, done: &str, stopped: Option<&Status>) -> Page {
    visit.console.render_cache.forget();
    let body = html! {
        h1 #title { (TITLE) }
        section #result.alarm[stopped.is_some()] {
            p.why { (done) "." }
            @if let Some(refusal) = stopped {
                p.why { "Then the repair stopped: " (user(refusal.message())) }
            }
            p { a href=(STUCK) { "What is still stuck" } }
        }
    };
    Page {
        status: stopped.map_or(StatusCode::OK, |refusal| {
            Page::refused(visit, refusal).status
        }),
        ..Page::without_updates(TITLE, body)
    }
}
