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
    limits::{LIVE_PAGES, LIVE_SHARE, MIN_SHARE_TIME, VIEWER_TIMEOUT},
    pages::{self, Rights},
    visit::Visit,
};

/// The header that marks the browser script's polling requests. Only those may be served from the
/// cache; a page that a user opens is always rendered fresh.
const UPDATE: &str = "accede-update";

pub(crate) async fn show(visit: Visit) -> Response {
    // Authenticate the viewer before serving a cached page that was rendered for another viewer.
    let viewer = match visit.viewer().await {
        Ok(viewer) => viewer,
        Err(refusal) => return Page::refused(&visit, &refusal).render(&visit, None),
    };
    if visit.request.headers.contains_key(UPDATE) {
        return update(&visit, &viewer).await;
    }
    pages::make(&visit, Rights::of(&viewer))
        .await
        .render(&visit, Some(&viewer))
}

async fn update(visit: &Visit, viewer: &Viewer) -> Response {
    let rights = Rights::of(viewer);
    let Some((slot, pages)) = visit
        .console
        .render_cache
        .slot((visit.address().to_owned(), rights))
    else {
        return Page::refused(visit, &Status::unavailable("too many pages are open"))
            .render(visit, None);
    };
    let mut slot = slot.lock().await;
    let rendering = match slot.take() {
        Some(rendering) if clock::now() - rendering.at < rendering.shared_for(pages) => rendering,
        former => {
            let (page, cost) = timed(pages::make(visit, rights)).await;
            let before = former.map_or(Duration::ZERO, |rendering| rendering.costs[1]);
            Rendering {
                page,
                at: clock::now(),
                costs: [before, cost],
            }
        }
    };
    let age = (clock::now() - rendering.at).as_secs();
    (
        [(AGE, age)],
        slot.insert(rendering).page.render(visit, Some(viewer)),
    )
        .into_response()
}

struct Rendering {
    page: Page,
    at: Instant,
    /// How long the last two renderings of this page took. The shorter time determines how long the
    /// page is cached, because the longer one may include time when the thread was preempted.
    costs: [Duration; 2],
}

impl Rendering {
    fn shared_for(&self, pages: usize) -> Duration {
        MIN_SHARE_TIME.max(self.costs[0].min(self.costs[1]) * LIVE_SHARE * pages as u32)
    }
}

type Slot = Arc<tokio::sync::Mutex<Option<Rendering>>>;

/// The cache of rendered pages that viewers share, with the time that each was last requested.
#[derive(Default)]
pub(crate) struct RenderCache(Mutex<HashMap<(String, Rights), (Instant, Slot)>>);

impl RenderCache {
    /// Returns a page's cache slot and the total number of live pages, or `None` if the cache is
    /// full.
    fn slot(&self, key: (String, Rights)) -> Option<(Slot, usize)> {
        let (now, mut all) = (clock::now(), self.0.lock());
        all.retain(|_, (asked, _)| now - *asked < VIEWER_TIMEOUT);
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
