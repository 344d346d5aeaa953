//! Carries out a form once, although a double click or a reload submits it again.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Instant,
};

use axum::response::{IntoResponse as _, Redirect, Response};
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use tonic::Status;

use crate::{clock, frame::Page, limits::SUBMISSIONS_KEPT, visit::Visit};

/// What the operator sees after a form has taken effect.
#[derive(Clone)]
pub(crate) enum Outcome {
    Redirect(String),
    Page(Page),
}

/// Locked while the form is carried out. It stays empty after a refusal, which has changed nothing.
type Slot = Arc<tokio::sync::Mutex<Option<Outcome>>>;

/// The latest forms, by a hash of their contents and their sender.
#[derive(Default)]
pub(crate) struct Submissions {
    slots: Mutex<HashMap<u64, (Instant, Slot)>>,
    hasher: RandomState,
}

impl Submissions {
    fn slot(&self, visit: &Visit, body: &str) -> Slot {
        let sender = (&visit.token, visit.request.headers.get(AUTHORIZATION));
        let key = self.hasher.hash_one((visit.address(), sender, body));
        let (mut slots, now) = (self.slots.lock(), clock::now());
        let (max_age, max_count) = SUBMISSIONS_KEPT;
        slots.retain(|_, (at, slot)| now - *at < max_age && is_needed(slot));
        if slots.len() >= max_count {
            slots.clear();
        }
        Arc::clone(&slots.entry(key).or_insert((now, Slot::default())).1)
    }
}

fn is_needed(slot: &Slot) -> bool {
    Arc::strong_count(slot) > 1 || !slot.try_lock().is_ok_and(|outcome| outcome.is_none())
}

/// Responds to a form. A refusal links to `back`.
pub(crate) async fn submit(
    visit: &Visit,
    (body, back): (&str, &str),
    execute: impl Future<Output = Result<Outcome, Status>> + Send + 'static,
) -> Response {
    let outcome = async {
        // A client certificate is no part of the key, so the sender must have the right itself.
        if !visit.viewer().await?.may_operate {
            return Err(Status::permission_denied("This needs the role operate."));
        }
        let slot = visit.console.submissions.slot(visit, body);
        // The browser abandons the first request of a double click, which must not cancel it halfway.
        let once = tokio::spawn(async move {
            let mut known = slot.lock().await;
            match &*known {
                Some(outcome) => Ok(outcome.clone()),
                None => Ok(known.insert(execute.await?).clone()),
            }
        });
        once.await
            .map_err(|error| Status::internal(error.to_string()))?
    };
    let outcome = outcome.await;
    if outcome.is_ok() {
        visit.console.render_cache.forget();
    }
    let page = match outcome {
        Ok(Outcome::Redirect(next)) => return Redirect::to(&next).into_response(),
        Ok(Outcome::Page(page)) => page,
        Err(refusal) => Page::refused(visit, &refusal).with_way_back(back),
    };
    page.render(visit, visit.viewer().await.ok().as_ref())
}
