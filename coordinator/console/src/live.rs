//! Updates pages live at a bounded cost.
//!
//! The script polls its page. Unlike a stream, polling works through buffering proxies and does not
//! tie up one of a browser's six connections. All viewers of a page share one rendering, and the
//! longer renderings take, the longer they are shared.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::v1::Viewer;
use axum::response::{IntoResponse as _, Response};
use http::header::AGE;
use parking_lot::Mutex;
use tonic::Status;

use crate::{
    clock,
    frame::Page,
    limits::{FRESH, LIVE_PAGES, LIVE_SHARE, LOOKED_AT},
    pages::{self, Rights},
    visit::Visit,
};

/// The header that marks the script's polling requests. A page that a user opens is always rendered
/// fresh.
const UPDATE: &str = "accede-update";

pub(crate) async fn show(visit: Visit) -> Response {
    // Authenticate the viewer before serving any shared rendering.
    let viewer = match visit.viewer().await {
        Ok(viewer) => viewer,
        Err(refusal) => return Page::refused(&visit, &refusal).framed(&visit, None),
    };
    if visit.request.headers.contains_key(UPDATE) {
        return update(&visit, &viewer).await;
    }
    pages::make(&visit, Rights::of(&viewer))
        .await
        .framed(&visit, Some(&viewer))
}

async fn update(visit: &Visit, viewer: &Viewer) -> Response {
    let rights = Rights::of(viewer);
    let Some((slot, pages)) = visit
        .console
        .shown
        .slot((visit.address().to_owned(), rights))
    else {
        return Page::refused(visit, &Status::unavailable("too many pages are open"))
            .framed(visit, None);
    };
    let mut slot = slot.lock().await;
    let made = match slot.take() {
        Some(made) if clock::now() - made.at < made.shared_for(pages) => made,
        former => {
            let (page, cost) = timed(pages::make(visit, rights)).await;
            let before = former.map_or(Duration::ZERO, |made| made.costs[1]);
            Made {
                page,
                at: clock::now(),
                costs: [before, cost],
            }
        }
    };
    let age = (clock::now() - made.at).as_secs();
    (
        [(AGE, age)],
        slot.insert(made).page.framed(visit, Some(viewer)),
    )
        .into_response()
}

struct Made {
    page: Page,
    at: Instant,
    /// The costs of the last two renderings. The lower one is used, because the other may have been
    /// preempted.
    costs: [Duration; 2],
}

impl Made {
    fn shared_for(&self, pages: usize) -> Duration {
        FRESH.max(self.costs[0].min(self.costs[1]) * LIVE_SHARE * pages as u32)
    }
}

type Slot = Arc<tokio::sync::Mutex<Option<Made>>>;

/// The shared renderings of the pages being viewed, with the time that each was last requested.
#[derive(Default)]
pub(crate) struct Shown(Mutex<HashMap<(String, Rights), (Instant, Slot)>>);

impl Shown {
    /// Returns a page's cache slot and the total number of live pages, or `None` if the cache is
    /// full.
    fn slot(&self, key: (String, Rights)) -> Option<(Slot, usize)> {
        let (now, mut all) = (clock::now(), self.0.lock());
        all.retain(|_, (asked, _)| now - *asked < LOOKED_AT);
        let known = all.remove(&key).map(|(_, slot)| slot);
        let slot = known.or_else(|| (all.len() < LIVE_PAGES).then(Slot::default))?;
        all.insert(key, (now, Arc::clone(&slot)));
        Some((slot, all.len()))
    }

    /// Clears the cache after a repair, so that no live update shows the earlier state.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }
}

/// Runs a future and measures the time spent polling it, excluding waits. Inside the daemon, this
/// includes the time to produce the coordinator's responses.
async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let (mut work, mut cost) = (pin!(work), Duration::ZERO);
    poll_fn(|context| {
        let start = clock::now();
        let polled = work.as_mut().poll(context);
        cost += clock::now() - start;
        polled.map(|output| (output, cost))
    })
    .await
}
