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

use super::{Step, answer, fingerprint, is_confirmed, result};
use crate::{
    frame::Page,
    pages::Rights,
    parts::user,
    repair::{operator_name, record_fields},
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
    answer(&visit, Step::Messages(None)).await
}

pub(crate) async fn repair(visit: Visit, body: String) -> Response {
    answer(&visit, Step::Messages(Some(&body))).await
}

pub(super) async fn confirmation_page(visit: &Visit, viewer: &Viewer) -> Answer<Page> {
    let submitted: RepairForm = visit::form(visit.request.uri.query().unwrap_or_default())?;
    let selection = submitted.select(visit, u64::MAX).await?;
    let branches = selection.branches();
    let body = html! {
        h1 #title { (TITLE) }
        section #filters { form.fields action=(ADDRESS) {
            label { "Action" select name="verb" { @for verb in [Verb::Retry, Verb::Drop] {
                option selected[verb == submitted.verb] { (verb.word()) }
            } } }
            @for (label, name, value) in submitted.filters() { label { (label) input name=(name) value=(value); } }
            button { "Count" }
        } }
        section #selection {
            @for line in selection.describe() { p.why { (user(&line)) } }
            @if let Some((through, _)) = branches.iter().max() {
                form.fields method="post" action=(ADDRESS) {
                    input type="hidden" name="verb" value=(submitted.verb.word());
                    @for (_, name, value) in submitted.filters() { input type="hidden" name=(name) value=(value); }
                    input type="hidden" name="through" value=(through);
                    input type="hidden" name="fingerprint" value=(fingerprint(&branches));
                    (record_fields(Rights::of(viewer)))
                    button { "Confirm: " (submitted.verb.word()) " " (text::count(branches.len() as u64, "message")) }
                }
            }
        }
    };
    Ok(Page::without_updates(TITLE, body))
}

pub(super) async fn execute(visit: &Visit, viewer: &Viewer, body: &str) -> Answer<Page> {
    let submitted: RepairForm = visit::form(body)?;
    let selection = submitted.select(visit, submitted.through).await?;
    is_confirmed(&selection.branches(), submitted.fingerprint)?;
    let by = operator_name(viewer, &submitted.by);
    let repaired = selection.repair(visit, &by, submitted.reason.trim()).await;
    Ok(result(
        visit,
        &submitted.verb.done(repaired.branches.len()),
        repaired.stopped.as_ref(),
    ))
}
