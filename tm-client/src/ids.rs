//! Generates ids for the application's own records, in the same way as XIDs.

use std::sync::{Arc, Weak};

use accede_proto::v1::{self, transaction_event, transaction_request::Body};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    Error, TransactionClient,
    client::Inner,
    clock, limits,
    xid_generator::{LeaseTerms, XidGenerator},
};

/// Generates ids that are unique within the cluster, without a round trip. Clones share their
/// state.
#[derive(Clone, Debug)]
pub struct Ids {
    generator: Arc<Mutex<XidGenerator>>,
    /// Keeps the client alive, and with it the lease under which ids are generated.
    _client: TransactionClient,
}

impl Ids {
    /// Returns the next id. Ids are greater than 0, less than 2^63, and ordered by creation time.
    ///
    /// # Errors
    /// [`Error::NoId`] if the coordinator has been unavailable for the whole lease period, or if
    /// too many ids were generated recently.
    #[inline]
    pub fn next(&self) -> Result<u64, Error> {
        let now = clock::now();
        let made = self.generator.lock().generate(now);
        made.map(|id| id.as_u64()).map_err(Error::NoId)
    }
}

impl TransactionClient {
    /// Returns the id generator. The first call acquires a separate lease, so that a burst of ids
    /// does not delay transactions.
    ///
    /// # Errors
    /// [`Error::Unanswered`], [`Error::Refused`].
    pub async fn ids(&self) -> Result<Ids, Error> {
        let start = async || {
            let (generator, process) = (Arc::new(Mutex::default()), rand::random::<u64>().max(1));
            let renew_at = renew(&self.inner, &generator, process).await?;
            tokio::spawn(keep_lease(
                Arc::downgrade(&self.inner),
                Arc::clone(&generator),
                process,
                renew_at,
            ));
            Ok::<_, Error>(generator)
        };
        let generator = Arc::clone(self.inner.ids.get_or_try_init(start).await?);
        Ok(Ids {
            generator,
            _client: self.clone(),
        })
    }
}

async fn keep_lease(
    inner: Weak<Inner>,
    generator: Arc<Mutex<XidGenerator>>,
    process: u64,
    mut renew_at: Instant,
) {
    loop {
        sleep_until(renew_at).await;
        let Some(inner) = inner.upgrade().filter(|inner| !inner.worker.is_shut_down()) else {
            return;
        };
        match renew(&inner, &generator, process).await {
            Ok(next) => renew_at = next,
            Err(error) => tracing::warn!(%error, "retrying"),
        }
        drop(inner);
        sleep(limits::RENEW_PAUSE).await;
    }
}

/// Renews the lease, or replaces it if it has ended. Returns the time of the next renewal.
async fn renew(
    inner: &Inner,
    generator: &Mutex<XidGenerator>,
    process: u64,
) -> Result<Instant, Error> {
    let (ask, sent) = (
        Body::LeaseForIds(v1::LeaseForIds { client: process }),
        clock::now(),
    );
    let read = |answer| match answer {
        transaction_event::Body::Lease(lease) => LeaseTerms::from_wire(&lease).ok(),
        _ => None,
    };
    let terms = inner.request(ask, inner.timeouts.begin, read).await;
    let terms = terms.map_err(|failed| failed.into_error("get a lease for ids".to_owned()))?;
    generator.lock().grant(terms, sent);
    Ok(sent + terms.ttl / limits::RENEW_AFTER_PART)
}
