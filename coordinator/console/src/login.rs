//! Logs visitors in with the tokens from the clients file.
//!
//! The browser gets a random session id instead of the token, because it sends cookies to every
//! port of a host. The token is checked again on each request, so a client that is removed from the
//! file loses access immediately.

use std::{collections::HashMap, time::Instant};

use axum::response::{IntoResponse as _, Redirect, Response};
use http::{
    HeaderMap, StatusCode,
    header::{COOKIE, SET_COOKIE},
};
use maud::html;
use parking_lot::Mutex;
use serde::Deserialize;
use uuid::Uuid;

use crate::{
    clock,
    frame::Page,
    limits::{SESSION, SESSIONS_PER_CLIENT},
    parts::user,
    visit::{Visit, form},
};

const COOKIE_NAME: &str = "accede-session";

struct Session {
    client: String,
    token: String,
    until: Instant,
}

#[derive(Default)]
pub(crate) struct Sessions(Mutex<HashMap<Uuid, Session>>);

impl Sessions {
    pub(crate) fn token(&self, headers: &HeaderMap) -> Option<String> {
        let all = self.0.lock();
        let session = ids(headers).find_map(|id| all.get(&id))?;
        (session.until > clock::now()).then(|| session.token.clone())
    }

    fn open(&self, client: String, token: String) -> Uuid {
        let (id, now, mut all) = (Uuid::new_v4(), clock::now(), self.0.lock());
        all.retain(|_, session| session.until > now);
        let own = all.iter().filter(|(_, session)| session.client == client);
        if own.clone().count() >= SESSIONS_PER_CLIENT
            && let Some((&oldest, _)) = own.min_by_key(|(_, session)| session.until)
        {
            all.remove(&oldest);
        }
        all.insert(
            id,
            Session {
                client,
                token,
                until: now + SESSION,
            },
        );
        id
    }
}

/// Returns the session ids in a request's cookies. Cookies set by other programs on the host may
/// contain arbitrary bytes.
fn ids(headers: &HeaderMap) -> impl Iterator<Item = Uuid> {
    let cookies = headers
        .get_all(COOKIE)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|cookie| {
        let (name, id) = str::from_utf8(cookie).ok()?.split_once('=')?;
        id.parse().ok().filter(|_| name.ends_with(COOKIE_NAME))
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Login {
    token: String,
    next: String,
}

/// Builds the login page. `next` is the address to open after logging in.
pub(crate) fn page(next: &str, refusal: Option<&str>) -> Page {
    let body = html! {
        h1 { "Log in" }
        @if let Some(refusal) = refusal { section.alarm role="alert" { (user(refusal)) } }
        section {
            p { "Your token needs the role " b { "view" } ", or " b { "operate" } " for repairs. "
                code { "accede token create" } " creates one." }
            form.fields method="post" action="/console/login" {
                input type="hidden" name="next" value=(next);
                label.wide { "Token" input type="password" name="token" autocomplete="current-password" required autofocus; }
                button { "Log in" }
            }
        }
    };
    Page {
        status: StatusCode::UNAUTHORIZED,
        ..Page::without_updates("Log in", body)
    }
}

pub(crate) async fn log_in(mut visit: Visit, body: String) -> Response {
    let Login { token, next } = form(&body).unwrap_or_default();
    let token = token.trim().to_owned();
    visit.token = Some(token.clone());
    let is_own = next.starts_with("/console/") && next.bytes().all(|byte| byte.is_ascii_graphic());
    let next = if is_own { &next } else { "/console" };
    match visit.viewer().await {
        Ok(viewer) => with_cookie(
            &visit,
            visit.console.sessions.open(viewer.name, token),
            SESSION.as_secs(),
            next,
        ),
        Err(refusal) => page(next, Some(refusal.message())).render(&visit, None),
    }
}

pub(crate) async fn log_out(visit: Visit) -> Response {
    for id in ids(&visit.request.headers) {
        visit.console.sessions.0.lock().remove(&id);
    }
    with_cookie(&visit, Uuid::nil(), 0, "/console")
}

/// Redirects to `next` and sets the session cookie. `SameSite=Lax` lets a link in an alert open its
/// page, and is safe because no GET request changes anything.
fn with_cookie(visit: &Visit, id: Uuid, seconds: u64, next: &str) -> Response {
    let mut cookie =
        format!("{COOKIE_NAME}={id}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax");
    if visit.console.options.has_tls {
        cookie = format!("__Host-{cookie}; Secure");
    }
    ([(SET_COOKIE, cookie)], Redirect::to(next)).into_response()
}
