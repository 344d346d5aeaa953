//! The settings page, which shows the settings that the daemon was started with.

use accede_proto::v1::Empty;
use maud::html;

use super::PageResult;
use crate::{
    frame::Page,
    parts::{table, user},
    visit::Visit,
};

pub(super) async fn page(visit: &Visit) -> PageResult {
    let mut all = visit
        .insight()
        .get_settings(visit.call(Empty {}))
        .await?
        .into_inner()
        .settings;
    all.sort_by_key(|setting| setting.source.is_empty());
    let rows = all.iter().map(|setting| {
        [
            html! { code { (setting.key) } },
            html! { b { (user(&setting.value)) } },
            user(if setting.source.is_empty() {
                "default"
            } else {
                &setting.source
            }),
            html! { span.soft { (setting.about) } },
        ]
    });
    let if_empty = "This coordinator is embedded in another program, which configures it.";
    let body = html! {
        h1 { "Settings" }
        section #settings { (table(["Setting", "Value", "Source", "Description"], rows, if_empty)) }
    };
    Ok(Page::without_updates("Settings", body))
}
