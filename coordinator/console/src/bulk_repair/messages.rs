//! The page that retries or drops the stuck messages matching a filter.

use accede_explain::{
    bulk::{
        Answer,
        messages::{Selection, Verb, request},
    },
    text,
};
use accede_proto::v1::Viewer;
use axum::response::Response;
use maud::{Html, html};
use serde::Deserialize;

use super::{Confirmation, fingerprint, form, is_confirmed, result, show};
use crate::{
    frame::Page,
    parts,
    repair::operator_name,
    submissions::{Outcome, submit},
    visit::{self, Visit},
};

const TITLE: &str = "Retry or drop messages";
pub(crate) const ADDRESS: &str = "/console/message-repairs";

#[derive(Default, Deserialize)]
#[serde(default)]
struct RepairForm {
    verb: Verb,
    subscription: String,
    topic: String,
    key: String,
    /// The highest XID among the messages that the operator saw. Together with `fingerprint`, it
    /// identifies those messages.
    through: u64,
    fingerprint: u64,
    by: String,
    reason: String,
}

impl RepairForm {
    fn filters(&self) -> [(&str, &str, &str); 3] {
        [
            ("Subscription", "subscription", &self.subscription),
            ("Topic", "topic", &self.topic),
            ("Key", "key", &self.key),
        ]
    }

    async fn select(&self, visit: &Visit, through: u64) -> Answer<Selection> {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let wanted = request(
            given(&self.topic),
            given(&self.key),
            given(&self.subscription),
        );
        let mut operator = visit.operator().max_decoding_message_size(usize::MAX);
        let mut listed = operator
            .list_messages(visit.call(wanted))
            .await?
            .into_inner();
        listed.messages.retain(|message| message.xid <= through);
        Ok(Selection::new(self.verb, listed))
    }
}

/// Renders the link from a subscription's count of stuck messages to this page.
pub(crate) fn link(subscription: &str, label: &Html) -> Html {
    let query = serde_urlencoded::to_string([("subscription", subscription)]).unwrap_or_default();
    html! { a href={ (ADDRESS) "?" (query) } title=(TITLE) { (label) } }
}

pub(crate) async fn preview(visit: Visit) -> Response {
    show(&visit, confirmation_page).await
}

pub(crate) async fn repair(visit: Visit, body: String) -> Response {
    let back = format!("{ADDRESS}?{body}");
    submit(&visit, (&body, &back), execute(visit.clone(), body.clone())).await
}

async fn confirmation_page(visit: &Visit, viewer: &Viewer) -> Answer<Page> {
    let submitted: RepairForm = visit::form(visit.request.uri.query().unwrap_or_default())?;
    let selection = submitted.select(visit, u64::MAX).await?;
    let (verb, branches) = (submitted.verb.word(), selection.branches());
    let filters = html! {
        label { "Action" select name="verb" { @for verb in [Verb::Retry, Verb::Drop] {
            option selected[verb == submitted.verb] { (verb.word()) }
        } } }
        @for (label, name, value) in submitted.filters() { label { (label) input name=(name) value=(value); } }
    };
    let selected =
        html! { @for line in selection.describe() { p.why { (parts::sentence(&line)) } } };
    let confirmation = branches.iter().max().map(|&(through, _)| Confirmation {
        through,
        fingerprint: fingerprint((verb, selection.identity())),
        label: format!("{verb} {}", text::count(branches.len() as u64, "message")),
    });
    let body =
        html! { h1 #title { (TITLE) } (form(visit, &filters, &selected, (confirmation, viewer))) };
    Ok(Page::without_updates(TITLE, body))
}

async fn execute(visit: Visit, body: String) -> Answer<Outcome> {
    let submitted: RepairForm = visit::form(&body)?;
    let selection = submitted.select(&visit, submitted.through).await?;
    let selected = fingerprint((submitted.verb.word(), selection.identity()));
    is_confirmed(selected, submitted.fingerprint)?;
    let by = operator_name(&visit.viewer().await?, &submitted.by);
    let repaired = selection.repair(&visit, &by, submitted.reason.trim()).await;
    result(
        &visit,
        &submitted.verb.done(repaired.branches.len()),
        repaired,
    )
}
