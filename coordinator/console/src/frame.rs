//! The layout shared by all pages: header, menu and footer.

use accede_proto::v1::Viewer;
use axum::response::{self, IntoResponse as _, Response};
use http::StatusCode;
use maud::{DOCTYPE, Html, html};
use tonic::{Code, Status};

use crate::{
    bulk_repair, login,
    parts::{number, user},
    visit::Visit,
};

pub(crate) const STUCK: &str = "/console/tx?status=stuck";

const MENU: [(&str, &str); 8] = [
    ("/console", "Overview"),
    ("/console/tx", "Transactions"),
    (STUCK, "Stuck"),
    ("/console/locks", "Row locks"),
    ("/console/messages", "Messages"),
    ("/console/participants", "Participants"),
    ("/console/cluster", "Cluster"),
    ("/console/settings", "Settings"),
];

#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) title: String,
    /// The page's content. On a page with live updates, each top-level element needs an id, by
    /// which the browser script replaces the element.
    pub(crate) body: Html,
    pub(crate) status: StatusCode,
    pub(crate) is_live: bool,
}

impl Page {
    pub(crate) fn live(title: &str, body: Html) -> Self {
        Self {
            title: title.to_owned(),
            body,
            status: StatusCode::OK,
            is_live: true,
        }
    }

    pub(crate) fn without_updates(title: &str, body: Html) -> Self {
        Self {
            is_live: false,
            ..Self::live(title, body)
        }
    }

    /// Builds the error page for a failed call.
    pub(crate) fn refused(visit: &Visit, refusal: &Status) -> Self {
        let (status, title) = match refusal.code() {
            Code::Unauthenticated if visit.console.options.has_login => {
                return login::page(visit.address(), None);
            }
            Code::Unauthenticated | Code::PermissionDenied => {
                (StatusCode::FORBIDDEN, "Not allowed")
            }
            Code::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            Code::InvalidArgument => (StatusCode::BAD_REQUEST, "Invalid request"),
            Code::FailedPrecondition => (StatusCode::CONFLICT, "Nothing was changed"),
            _ => (
                StatusCode::SERVICE_UNAVAILABLE,
                "No response from the coordinator",
            ),
        };
        let body = html! { h1 #title { (title) } section #refusal.alarm { p.why { (user(refusal.message())) } } };
        Self {
            status,
            is_live: status.is_server_error() && visit.request.method.is_safe(),
            ..Self::live(title, body)
        }
    }

    /// Adds a link to the page that shows how things stand now.
    pub(crate) fn with_way_back(self, address: &str) -> Self {
        let body = html! { (self.body) p #back { a href=(address) { "Go back, and see the current state" } } };
        Self { body, ..self }
    }

    pub(crate) fn render(&self, visit: &Visit, viewer: Option<&Viewer>) -> Response {
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (self.title) " – Accede" }
                    link rel="stylesheet" href="/console/console.css";
                    link rel="icon" href="data:,";
                    script type="module" src="/console/console.js" {}
                }
                body {
                    a.unseen href="#main" { "Skip to content" }
                    (header(visit.address(), viewer))
                    p #stale role="status" {}
                    main #main tabindex="-1" data-live[self.is_live] { (self.body) }
                    footer {
                        span #live {}
                        button #pause.plain type="button" hidden { "Pause" }
                        @if let Some(viewer) = viewer {
                            span { "version " (viewer.version) }
                            @if !viewer.name.is_empty() { span { "logged in as " (viewer.name) } }
                        }
                        @if visit.token.is_some() && self.status != StatusCode::UNAUTHORIZED {
                            form method="post" action="/console/logout" { button.plain { "Log out" } }
                        }
                    }
                }
            }
        };
        (self.status, response::Html(document.into_string())).into_response()
    }
}

fn header(address: &str, viewer: Option<&Viewer>) -> Html {
    let address = match address {
        _ if address.starts_with(bulk_repair::ADDRESS) => STUCK,
        _ if address.starts_with(bulk_repair::messages::ADDRESS) => "/console/messages",
        _ => address,
    };
    let current = MENU
        .iter()
        .rposition(|(start, _)| address.starts_with(start));
    let stuck = viewer.map_or(0, |viewer| viewer.stuck_transactions);
    html! {
        header {
            a.home href="/console" {
                "Accede " @if let Some(viewer) = viewer.filter(|viewer| viewer.coordinator != "accede") {
                    span { (user(&viewer.coordinator)) }
                }
            }
            nav aria-label="Main" {
                @for (place, (address, name)) in MENU.into_iter().enumerate() {
                    a href=(address) aria-current=[(current == Some(place)).then_some("page")] {
                        @if address == STUCK {
                            span aria-live="polite" aria-atomic="true" {
                                (name) " " b #stuck { @if stuck > 0 { (number(stuck)) } }
                            }
                        } @else { (name) }
                    }
                }
            }
            form role="search" action="/console/tx" {
                input #search type="search" name="name" placeholder="XID or name" autocomplete="off"
                    aria-label="Find a transaction by XID or name" aria-keyshortcuts="/";
            }
        }
    }
}
