//! The page that repairs many stuck branches: it counts them, and asks for confirmation.

pub(crate) mod messages;

use std::hash::{DefaultHasher, Hash, Hasher as _};

use accede_explain::{
    bulk::{Answer, Calls, Repaired, Selection},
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
    limits::PAGE_ROWS,
    pages::{Rights, minimum_age},
    parts::{self, user},
    repair::{Record, operator_name, verb_of},
    submissions::{Outcome, submit},
    visit::{self, Visit},
};

const TITLE: &str = "Repair in bulk";
pub(crate) const ADDRESS: &str = "/console/repairs";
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
    name: String,
    #[serde(rename = "older-than")]
    older_than: String,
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
        let filter = Search {
            resource: self.resource.trim().to_owned(),
            name: self.name.trim().to_owned(),
            older_than_ms: minimum_age(&self.older_than).map_err(Status::invalid_argument)?,
            ..Search::default()
        };
        Selection::find(visit, self.verb()?, filter, through).await
    }
}

fn fingerprint(selection: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    selection.hash(&mut hasher);
    hasher.finish()
}

/// Renders the link from a list of stuck transactions, which has these filters, to this page.
pub(crate) fn link(filters: [(&str, &str); 3]) -> Html {
    let query = serde_urlencoded::to_string(filters).unwrap_or_default();
    html! { a href={ (ADDRESS) "?" (query) } { (TITLE) } }
}

pub(crate) async fn preview(visit: Visit) -> Response {
    show(&visit, confirmation_page).await
}

pub(crate) async fn repair(visit: Visit, body: String) -> Response {
    let back = format!("{ADDRESS}?{body}");
    submit(&visit, (&body, &back), execute(visit.clone(), body.clone())).await
}

/// Responds with a page that asks for confirmation.
async fn show(visit: &Visit, page: impl AsyncFnOnce(&Visit, &Viewer) -> Answer<Page>) -> Response {
    let viewer = match visit.viewer().await {
        Ok(viewer) => viewer,
        Err(refusal) => return Page::refused(visit, &refusal).render(visit, None),
    };
    let page = if viewer.may_operate {
        page(visit, &viewer).await
    } else {
        Err(Status::permission_denied(
            "Repairs require the operate role.",
        ))
    };
    let page = page.unwrap_or_else(|refusal| Page::refused(visit, &refusal));
    // Disable live updates, because rendering this page reads every stuck transaction.
    Page {
        is_live: false,
        ..page
    }
    .render(visit, Some(&viewer))
}

/// What an operator confirms.
struct Confirmation {
    through: u64,
    fingerprint: u64,
    label: String,
}

/// One form has both the filters and the confirmation, so that a filter which has not been counted is noticed.
fn form(
    visit: &Visit,
    filters: &Html,
    selected: &Html,
    (confirmation, viewer): (Option<Confirmation>, &Viewer),
) -> Html {
    html! {
        section #selection { form method="post" action=(visit.request.uri.path()) {
            .fields { (filters) button formmethod="get" formnovalidate { "Count" } }
            (selected)
            @if let Some(Confirmation { through, fingerprint, label }) = confirmation {
                input type="hidden" name="through" value=(through);
                input type="hidden" name="fingerprint" value=(fingerprint);
                .fields { (Record::of(visit).fields(Rights::of(viewer))) button { "Confirm: " (label) } }
            }
        } }
    }
}

async fn confirmation_page(visit: &Visit, viewer: &Viewer) -> Answer<Page> {
    let submitted: RepairForm = visit::form(visit.request.uri.query().unwrap_or_default())?;
    let (selection, verb) = (submitted.select(visit, u64::MAX).await?, submitted.verb()?);
    let filters = html! {
        label { "Repair" select name="verb" { @for one in VERBS {
            option selected[one == verb] { (words::verb_word(one)) }
        } } }
        label { "Name or message key" input name="name" value=(submitted.name); }
        label { "Only on this resource" input name="resource" value=(submitted.resource); }
        label { "Older than" input name="older-than" value=(submitted.older_than) placeholder="30s"; }
    };
    let (listed, more) = selection
        .transactions
        .split_at(selection.transactions.len().min(PAGE_ROWS as usize));
    let selected = html! {
        @for line in selection.describe() { p.why { (parts::sentence(&line)) } }
        ul {
            @for (xid, name) in listed { li { (parts::xid(*xid)) " " (user(name)) } }
            @if !more.is_empty() { li { "and " (text::count(more.len() as u64, "more transaction")) } }
        }
    };
    let confirmation = selection.branches.last().map(|&(through, _)| Confirmation {
        through,
        fingerprint: fingerprint(selection.identity()),
        label: format!(
            "{} {}",
            words::verb_word(verb),
            text::count(selection.branches.len() as u64, "branch")
        ),
    });
    let body =
        html! { h1 #title { (TITLE) } (form(visit, &filters, &selected, (confirmation, viewer))) };
    Ok(Page::without_updates(TITLE, body))
}

async fn execute(visit: Visit, body: String) -> Answer<Outcome> {
    let submitted: RepairForm = visit::form(&body)?;
    let selection = submitted.select(&visit, submitted.through).await?;
    is_confirmed(fingerprint(selection.identity()), submitted.fingerprint)?;
    let by = operator_name(&visit.viewer().await?, &submitted.by);
    let repaired = selection.repair(&visit, &by, submitted.reason.trim()).await;
    result(&visit, &repaired.describe(submitted.verb()?), repaired)
}

fn is_confirmed(fingerprint: u64, confirmed: u64) -> Answer<()> {
    if fingerprint == confirmed {
        Ok(())
    } else {
        Err(Status::failed_precondition(
            "The fields or the stuck branches are no longer those that were counted. Go back and count them again.",
        ))
    }
}

fn result(visit: &Visit, done: &str, repaired: Repaired) -> Answer<Outcome> {
    let stopped = match repaired.stopped {
        Some(refusal) if repaired.branches.is_empty() => return Err(refusal),
        stopped => stopped,
    };
    let body = html! {
        h1 #title { (TITLE) }
        section #result.alarm[stopped.is_some() || repaired.stuck_again > 0] {
            p.why { (parts::sentence(done)) "." }
            @if let Some(refusal) = &stopped {
                p.why { "Then the repair stopped: " (user(refusal.message())) }
            }
            p { a href=(STUCK) { "What is still stuck" } }
        }
    };
    Ok(Outcome::Page(Page {
        status: stopped.map_or(StatusCode::OK, |refusal| {
            Page::refused(visit, &refusal).status
        }),
        ..Page::without_updates(TITLE, body)
    }))
}
