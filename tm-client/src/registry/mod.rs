//! Service discovery through the coordinator.

mod channel;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use accede_proto::v1::{self, transaction_request::Body};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::channel::ServiceChannel;
use crate::{Error, TransactionClient, options::check_name};

/// The endpoints that this process announces and the services that it watches. Both are resent on
/// each new connection.
#[derive(Debug)]
pub(crate) struct Registry {
    announced: Vec<v1::Announce>,
    watched: Mutex<HashMap<String, watch::Sender<Vec<String>>>>,
}

impl Registry {
    pub(crate) fn new(announced: Vec<v1::Announce>) -> Self {
        Self {
            announced,
            watched: Mutex::default(),
        }
    }

    pub(crate) fn frames(&self) -> Vec<Body> {
        let watched = self.watched.lock();
        let watches = watched
            .keys()
            .cloned()
            .map(|service| Body::WatchService(v1::WatchService { service }));
        self.announced
            .iter()
            .cloned()
            .map(Body::Announce)
            .chain(watches)
            .collect()
    }

    pub(crate) fn update_endpoints(&self, news: v1::Endpoints) {
        if let Some(list) = self.watched.lock().get(&news.service) {
            list.send_if_modified(|list| {
                let next = merged(list, news);
                std::mem::replace(list, next) != *list
            });
        }
    }
}

/// Applies an update to the known endpoints. They are kept if the update is incomplete or empty,
/// because the coordinator may only have lost track of the service.
fn merged(known: &[String], news: v1::Endpoints) -> Vec<String> {
    let mut next = news.endpoints;
    if !news.complete || next.is_empty() {
        next.extend_from_slice(known);
    }
    next.sort();
    next.dedup();
    next
}

impl TransactionClient {
    /// Watches the endpoints of a service for the lifetime of this client.
    ///
    /// # Errors
    /// [`Error::InvalidOption`].
    pub fn service(&self, name: &str) -> Result<Service, Error> {
        check_name("the service's name", name)?;
        let session = &self.inner.session;
        let mut watched = self.inner.worker.registry.watched.lock();
        let list = watched.entry(name.to_owned()).or_insert_with(|| {
            let watch = Body::WatchService(v1::WatchService {
                service: name.to_owned(),
            });
            if session
                .try_send_slot()
                .and_then(|slot| slot.send(watch))
                .is_err()
            {
                session.reopen();
            }
            watch::Sender::default()
        });
        Ok(Service {
            name: name.into(),
            list: list.subscribe(),
            turn: Arc::default(),
            client: self.clone(),
        })
    }
}

/// The endpoints of a service. Once the list has an entry, it never becomes empty. It stays
/// unchanged while the coordinator is unavailable.
#[derive(Clone, Debug)]
pub struct Service {
    name: Arc<str>,
    list: watch::Receiver<Vec<String>>,
    turn: Arc<AtomicUsize>,
    client: TransactionClient,
}

impl Service {
    /// Returns a receiver that tracks the list of endpoints.
    #[must_use]
    pub fn endpoints(&self) -> watch::Receiver<Vec<String>> {
        self.list.clone()
    }

    /// Returns the next endpoint in round-robin order, for use with your own client.
    ///
    /// # Errors
    /// [`Error::NoEndpoint`] if no endpoint is announced within the timeout that `begin` uses.
    pub async fn pick(&self) -> Result<String, Error> {
        let mut list = self.endpoints();
        let known = tokio::time::timeout(
            self.client.inner.timeouts.begin,
            list.wait_for(|list| !list.is_empty()),
        );
        match known.await {
            Ok(Ok(list)) => Ok(list[self.turn.fetch_add(1, Relaxed) % list.len()].clone()),
            _ => Err(Error::NoEndpoint {
                service: self.name.to_string(),
                reason: "no process has announced it".to_owned(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_non_empty_list_removes_endpoints() {
        let list = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        for (received, complete, expected) in [
            ("bc", true, "bc"),
            ("bc", false, "abc"),
            ("", true, "ab"),
            ("", false, "ab"),
        ] {
            let news = v1::Endpoints {
                service: String::new(),
                endpoints: list(received),
                complete,
            };
            assert_eq!(merged(&list("ab"), news), list(expected));
        }
    }
}
