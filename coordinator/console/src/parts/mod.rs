//! Components shared by the pages.

pub(crate) mod chart;
pub(crate) mod difference;
pub(crate) mod lanes;
pub(crate) mod saga;
pub(crate) mod situation;

use accede_explain::{escape, text, words};
use accede_proto::v1::Status;
use maud::{Html, html};

/// Renders untrusted text, so that it cannot reorder the surrounding line or hide part of itself.
pub(crate) fn user(text: &str) -> Html {
    html! { bdi { (visible(text)) } }
}

/// Renders one of the CLI's sentences, which has commands between backticks.
pub(crate) fn sentence(text: &str) -> Html {
    let is_balanced = text.matches('`').count().is_multiple_of(2);
    html! {
        @if is_balanced { bdi { @for (place, part) in visible(text).split('`').enumerate() {
            @if place % 2 == 1 { code { (part) } } @else { (part) }
        } } } @else { (user(text)) }
    }
}

pub(crate) fn visible(text: &str) -> String {
    let steers = |one: char| escape::steers(one) && !one.is_ascii_whitespace();
    text.replace(steers, "\u{fffd}")
}

/// Renders a number with thousands separators, such as `1,048,576`.
pub(crate) fn number(value: impl Into<u64>) -> Html {
    match value.into() {
        small @ ..1_000 => html! { (small) },
        large => html! { (number(large / 1_000)) (format_args!(",{:03}", large % 1_000)) },
    }
}

pub(crate) fn duration(ms: u64) -> Html {
    html! { (text::duration(ms).replace(' ', "\u{a0}")) }
}

pub(crate) fn xid(bits: u64) -> Html {
    let name = words::waiter(bits);
    html! { @if bits == 0 { (name) } @else { a.xid href={ "/console/tx/" (name) } { (name) } } }
}

/// Renders a status as a word and a symbol, so that it never relies on colour alone.
pub(crate) fn status(status: Status) -> Html {
    let word = words::status_word(status);
    html! { span.st.(word) { (word.replace("-back", " back")) } }
}

/// Renders a count of agents, highlighting zero.
pub(crate) fn agents(count: usize) -> Html {
    html! { @if count == 0 { span.st.stuck { "none" } } @else { (count) } }
}

/// Renders a resource name as a link to the transactions that have a branch on it.
pub(crate) fn resource(name: &str) -> Html {
    let query = serde_urlencoded::to_string([("resource", name)]).unwrap_or_default();
    html! { a href={ "/console/tx?" (query) } { (user(name)) } }
}

/// Renders a table. A heading that starts with `#` marks a numeric column. On a phone, each row
/// becomes a card whose cells show their headings.
pub(crate) fn table<const N: usize>(
    heads: [&str; N],
    rows: impl IntoIterator<Item = [Html; N]>,
    if_empty: &str,
) -> Html {
    let heads = heads.map(|head| {
        (
            head.trim_start_matches('#'),
            head.starts_with('#').then_some("num"),
        )
    });
    let mut rows = rows.into_iter().peekable();
    html! {
        @if rows.peek().is_none() { p.soft { (if_empty) } } @else {
            table.list {
                thead { tr { @for (head, class) in heads { th scope="col" class=[class] { (head) } } } }
                tbody { @for row in rows {
                    tr { @for (cell, (head, class)) in row.iter().zip(heads) { td class=[class] data-head=(head) { (cell) } } }
                } }
            }
        }
    }
}
