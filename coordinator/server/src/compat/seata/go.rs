//! Remembers what `seata-go` sends on one connection, because it also applies to the client's other
//! connections.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use accede_core::{ProcessId, Timestamp};
use accede_seata::{Client, names::PREFIX};
use parking_lot::Mutex;

use super::Peer;
use crate::{
    clock,
    limits::{SEATA_HELLO, SEATA_RESOURCES},
};

/// What is known about `seata-go` clients. It is not in the replicated log, so a new leader learns
/// it again.
#[derive(Default)]
pub(crate) struct GoClients {
    /// The applications that are known to use the `seata-go` client library.
    applications: Mutex<HashSet<Arc<str>>>,
    /// For each resource id as clients send it, credentials included: the application that uses it,
    /// or `None` if several do.
    users: Mutex<HashMap<String, Option<Arc<str>>>>,
    /// All open Seata connections.
    connections: Mutex<HashMap<ProcessId, Weak<Peer>>>,
    /// When each database last finished an XA branch, by resource name.
    last_finished: Mutex<HashMap<String, Timestamp>>,
    pub(super) delays: super::timeout::BeginDelays,
}

impl GoClients {
    pub(super) fn has_application(&self, name: &str) -> bool {
        self.applications.lock().contains(name)
    }

    pub(super) fn add_application(&self, name: &Arc<str>) {
        let mut known = self.applications.lock();
        if known.len() < SEATA_RESOURCES {
            known.insert(Arc::clone(name));
        }
    }

    pub(super) fn remove_application(&self, name: &str) {
        self.applications.lock().remove(name);
    }

    pub(super) fn add_user(&self, given: &str, application: &Arc<str>) {
        let mut users = self.users.lock();
        if let Some(user) = users.get_mut(given) {
            user.take_if(|user| user != application);
        } else if users.len() < SEATA_RESOURCES {
            users.insert(given.to_owned(), Some(Arc::clone(application)));
        }
    }

    pub(super) fn only_user(&self, given: &str) -> Option<Arc<str>> {
        self.users.lock().get(given)?.clone()
    }

    /// Records that a database finished an XA branch. The map stays bounded, because only known
    /// resources get orders.
    pub(super) fn note_finished(&self, resource: &str, at: Timestamp) {
        self.last_finished.lock().insert(resource.to_owned(), at);
    }

    pub(super) fn last_finished(&self, resource: &str) -> Option<Timestamp> {
        self.last_finished.lock().get(resource).copied()
    }

    pub(super) fn add_connection(&self, peer: &Arc<Peer>) {
        let mut connections = self.connections.lock();
        connections.insert(peer.session.agent, Arc::downgrade(peer));
    }

    pub(super) fn remove_connection(&self, agent: ProcessId) {
        self.connections.lock().remove(&agent);
    }
}

impl Peer {
    /// Returns whether to close this connection, so that `seata-go` reconnects and sends a new
    /// `RegisterTM`, which names its application. Its earlier ones may all have gone over
    /// connections that are now closed. Orders would then wait for an application that is in fact
    /// connected.
    ///
    /// A request that is in transit when the connection closes is lost. So a busy connection is
    /// closed only if it uses a resource whose orders are waiting.
    pub(super) fn should_register(&self, is_idle: bool) -> bool {
        if self.registered.get().is_some() || clock::now() - self.accept_info.at < SEATA_HELLO {
            return false;
        }
        let waiting = self.context.orders.resources_with_unsent(PREFIX);
        let used = self.resources.lock();
        waiting
            .iter()
            .any(|name| used.contains_key(name) || is_idle && used.is_empty())
    }

    /// Copies the application identity between this connection and the connection `sender`, if only
    /// one of them has it. Call this when an order that was sent only to `sender` is answered here,
    /// which proves that both belong to the same process.
    pub(super) fn share_identity_with(&self, sender: ProcessId) {
        let sender = self
            .context
            .seata_go
            .connections
            .lock()
            .get(&sender)
            .cloned();
        let Some(sender) = sender.as_ref().and_then(Weak::upgrade) else {
            return;
        };
        for (from, to) in [(self, &*sender), (&*sender, self)] {
            if let (Some(identity), None) = (from.registered.get(), to.registered.get()) {
                to.is_go.store(true, Relaxed);
                to.identify(identity.clone());
            }
        }
    }

    /// Passes the resources of a closed `seata-go` connection on to the other connections of the
    /// same application. The client does not announce them again, and cannot reconnect while the
    /// member that it was connected to is down.
    pub(super) fn hand_over_resources(&self) {
        if self.client() != Client::Go {
            return;
        }
        let go = &self.context.seata_go;
        // Copy the list of connections first, because dropping the last reference to a connection
        // locks that list.
        let others: Vec<_> = go.connections.lock().values().cloned().collect();
        let others: Vec<_> = others.iter().filter_map(Weak::upgrade).collect();
        let own = self.registered.get().map(|identity| &identity.owner);
        let resources = self.resources.lock().clone();
        for (name, given) in resources {
            let Some(owner) = own.cloned().or_else(|| go.only_user(&given)) else {
                continue;
            };
            let successors = others.iter().filter(|other| {
                other.session.agent != self.session.agent
                    && other.identity().owner == owner
                    && other.client() == Client::Go
                    && !other.resources.lock().contains_key(&name)
            });
            successors.for_each(|successor| successor.take_orders(&name, &given));
        }
    }
}
