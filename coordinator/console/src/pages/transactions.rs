//! The transaction list, whose filters are in the URL.

use accede_explain::{text, words};
use accede_proto::{
    Xid,
    v1::{Matches, Search, Status, WaitsFor},
};
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::{PageResult, Rights, overview, transaction};
use crate::{
    bulk_repair,
    frame::Page,
    limits::PAGE_ROWS,
    parts::{self, number, situation},
    visit::{Visit, form},
};

pub(super) const OPEN: [Status; 6] = [
    Status::Active,
    Status::Delegated,
    Status::PreCommitted,
    Status::Committing,
    Status::RollingBack,
    Status::Stuck,
];

/// The choices of a list filter: each value in the URL with its parsed form. The first choice is
/// the default.
type Choices<T> = [(&'static str, T)];

const ORDERS: &Choices<bool> = &[("newest", true), ("oldest", false)];
const WAITS: &Choices<WaitsFor> = &[
    ("anything", WaitsFor::Unspecified),
    ("person", WaitsFor::Person),
    ("agent", WaitsFor::Agent),
    ("next-attempt", WaitsFor::NextAttempt),
    ("row-lock", WaitsFor::RowLock),
    ("database-lock", WaitsFor::DatabaseLock),
    ("earlier-message", WaitsFor::EarlierMessage),
    ("answer", WaitsFor::Answer),
    ("local-commit", WaitsFor::LocalCommit),
    ("application", WaitsFor::Application),
];

fn statuses() -> Box<Choices<Vec<i32>>> {
    let each = OPEN
        .into_iter()
        .chain([Status::Committed, Status::RolledBack]);
    let each = each.map(|status| (words::status_word(status), vec![status.into()]));
    [("any", Vec::new()), ("open", OPEN.map(i32::from).to_vec())]
        .into_iter()
        .chain(each)
        .collect()
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "kebab-case")]
struct Filters {
    status: String,
    waits_for: String,
    name: String,
    resource: String,
    older_than: String,
    order: String,
    after: String,
    /// For each earlier page, its `after` and its number of rows, as in `.50~0c1f40a2e0000100.50~`.
    trail: String,
}

impl Filters {
    fn link(&self, after: &str, trail: &str) -> String {
        let page = Self {
            after: after.to_owned(),
            trail: trail.to_owned(),
            ..self.clone()
        };
        format!(
            "/console/tx?{}",
            serde_urlencoded::to_string(page).unwrap_or_default()
        )
    }

    /// The `after` and the number of rows of each earlier page.
    fn earlier_pages(&self) -> impl Iterator<Item = (&str, u32)> {
        self.trail.split_terminator('~').filter_map(|page| {
            let (after, rows) = page.split_once('.')?;
            Some((after, rows.parse().ok()?))
        })
    }

    fn previous_page(&self) -> Option<String> {
        let (after, rows) = self.earlier_pages().last()?;
        let trail = self.trail.strip_suffix(&format!("{after}.{rows}~"))?;
        Some(self.link(after, trail))
    }

    fn search(&self) -> Result<Search, String> {
        Ok(Search {
            statuses: chosen("status", &self.status, &statuses())?,
            waits_for: chosen("waits-for", &self.waits_for, WAITS)?.into(),
            newest_first: chosen("order", &self.order, ORDERS)?,
            name: self.name.trim().to_owned(),
            resource: self.resource.trim().to_owned(),
            older_than_ms: minimum_age(&self.older_than)?,
            after: match &*self.after {
                "" => 0,
                given => given
                    .parse::<Xid>()
                    .map_err(|error| error.to_string())?
                    .as_u64(),
            },
            limit: PAGE_ROWS,
        })
    }
}

/// Reads the filter "Older than", in milliseconds.
pub(crate) fn minimum_age(given: &str) -> Result<u64, String> {
    match &*given.replace(' ', "") {
        "" => Ok(0),
        given => Ok(text::parse_duration(given)?.as_millis() as u64),
    }
}

fn chosen<T: Clone>(filter: &str, given: &str, choices: &Choices<T>) -> Result<T, String> {
    // Accept underscores too, because dashboards build links from the status labels of metrics.
    let found = choices
        .iter()
        .find(|(word, _)| given.is_empty() || *word == given.replace('_', "-"));
    found.map(|(_, meaning)| meaning.clone()).ok_or_else(|| {
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        format!(
            "the filter {filter} cannot be {given:?}; choose one of: {}",
            words.join(", ")
        )
    })
}

/// Returns the visible label for a filter's URL value.
fn choice_label(word: &str) -> String {
    match word {
        "person" => "manual repair".to_owned(),
        "answer" => "response".to_owned(),
        _ => word.replace('-', " "),
    }
}

fn select<T>(name: &str, given: &str, choices: &Choices<T>) -> Html {
    html! {
        select name=(name) {
            @for (word, _) in choices {
                option value=(word) selected[*word == given.replace('_', "-")] { (choice_label(word)) }
            }
        }
    }
}

/// The number of all matches, if the coordinator knows that without searching on.
async fn total(visit: &Visit, search: &Search) -> Result<Option<u64>, tonic::Status> {
    let is_by_status = search.name.is_empty()
        && search.resource.is_empty()
        && search.older_than_ms == 0
        && search.waits_for() == WaitsFor::Unspecified;
    if !is_by_status {
        return Ok(None);
    }
    let all = visit.status().await?;
    Ok(Some(if search.statuses.is_empty() {
        all.transactions.values().sum()
    } else {
        search.statuses().map(|it| overview::count(&all, it)).sum()
    }))
}

pub(super) async fn page(visit: &Visit, rights: Rights) -> PageResult {
    let filters: Filters = form(visit.request.uri.query().unwrap_or_default())?;
    // Accept an XID in the form in which it is copied from a log line.
    let pasted = filters
        .name
        .trim()
        .trim_start_matches("xid=")
        .trim_matches('"');
    if pasted.parse::<Xid>().is_ok() {
        return transaction::page(visit, pasted, rights).await;
    }
    // The form stays on the page, so that a mistake in it can be corrected.
    let search = filters.search();
    let (found, mistake) = match &search {
        Ok(search) => (visit.search(search.clone()).await?, None),
        Err(mistake) => (Matches::default(), Some(mistake)),
    };
    let ended_early = found.next != 0 && found.transactions.len() < PAGE_ROWS as usize;
    let rows = found.transactions.len();
    let trail = format!("{}{}.{rows}~", filters.trail, filters.after);
    let skipped: u64 = filters
        .earlier_pages()
        .map(|(_, rows)| u64::from(rows))
        .sum();
    let last = skipped + rows as u64;
    let total = match (found.next, &search) {
        (0, _) => Some(last),
        (_, Ok(search)) => total(visit, search).await?,
        (_, Err(_)) => None,
    };
    let if_empty = if ended_early {
        "No transaction matches so far."
    } else {
        "No transaction matches. An XID must be complete, and ended transactions leave the list \
         after the coordinator's retention."
    };
    let lists_stuck = (filters.status == "stuck" || filters.waits_for == "person")
        && !found.transactions.is_empty();
    let body = html! {
        h1 #title { "Transactions" }
        section #filters { form.fields action="/console/tx" {
            label { "Status" (select("status", &filters.status, &statuses())) }
            label { "Waits for" (select("waits-for", &filters.waits_for, WAITS)) }
            label { "Name or message key" input name="name" value=(filters.name); }
            label { "Resource" input name="resource" value=(filters.resource); }
            label { "Older than" input name="older-than" value=(filters.older_than) placeholder="30s"; }
            label { "Sort by" (select("order", &filters.order, ORDERS)) }
            button { "Filter" }
        } }
        section #list {
            @if lists_stuck && rights.may_operate { p { (bulk_repair::link([("name", &filters.name), ("resource", &filters.resource), ("older-than", &filters.older_than)])) } }
            @if let Some(mistake) = &mistake { p.why role="alert" { (parts::sentence(mistake)) } }
            @else { (situation::table(&found.transactions, if_empty)) }
            @if rows > 0 { p.soft {
                (number(skipped + 1)) "–" (number(last)) @if let Some(total) = total { " of " (number(total.max(last))) }
                ". Ended transactions leave the list after the coordinator's retention."
            } }
            @if let Some(previous) = filters.previous_page() { p { a rel="prev" href=(previous) { "Previous page" } } }
            @if found.next != 0 { p {
                @if ended_early { "There are too many transactions for a single search. " }
                a rel="next" href=(filters.link(&words::xid(found.next), &trail)) {
                    (if ended_early { "Continue searching" } else { "Next page" })
                }
            } }
        }
    };
    Ok(Page {
        is_live: !ended_early && mistake.is_none(),
        ..Page::live("Transactions", body)
    })
}
