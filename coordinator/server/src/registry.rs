//! The service registry: the endpoints that open sessions have announced.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The endpoints of a service, each with the number of sessions that have announced it. A process
/// that reconnects briefly has two sessions.
pub(crate) type Announced = BTreeMap<String, usize>;

/// The services that at least one session announces or watches.
#[derive(Default)]
pub(crate) struct Registry(Mutex<BTreeMap<String, watch::Sender<Announced>>>);

impl Registry {
    pub(crate) fn add(&self, service: &str, endpoint: &str) {
        let mut services = self.0.lock();
        let announced = services.entry(service.to_owned()).or_default();
        announced.send_modify(|all| *all.entry(endpoint.to_owned()).or_default() += 1);
    }

    pub(crate) fn remove(&self, service: &str, endpoint: &str) {
        if let Some(announced) = self.0.lock().get(service) {
            announced.send_modify(|all| match all.get_mut(endpoint) {
                Some(sessions @ 2..) => *sessions -= 1,
                _ => drop(all.remove(endpoint)),
            });
        }
        self.remove_if_unused(service);
    }

    /// Watches a service's endpoints. Call [`Self::remove_if_unused`] after dropping the receiver.
    pub(crate) fn watch(&self, service: &str) -> watch::Receiver<Announced> {
        self.0
            .lock()
            .entry(service.to_owned())
            .or_default()
            .subscribe()
    }

    pub(crate) fn remove_if_unused(&self, service: &str) {
        let mut services = self.0.lock();
        if services
            .get(service)
            .is_some_and(|all| all.is_closed() && all.borrow().is_empty())
        {
            services.remove(service);
        }
    }

    /// The services that have at least one endpoint.
    pub(crate) fn list(&self) -> Vec<(String, Announced)> {
        let services = self.0.lock();
        let all = services
            .iter()
            .map(|(name, all)| (name.clone(), all.borrow().clone()));
        all.filter(|(_, all)| !all.is_empty()).collect()
    }
}
