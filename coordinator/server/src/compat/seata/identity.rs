//! Finds out which application and which client library a connection belongs to.
//!
//! Java clients register first on each connection. `seata-go` sends each frame over a random one of
//! its connections, so its RegisterTM may come late or never. It also claims to be an old Java client
//! when it announces a resource.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use accede_core::limits::MAX_NAME_BYTES;
use accede_seata::{Client, Hello, Request, names::ANY_APPLICATION};
use tokio::time::timeout_at;

use super::{Peer, resources::application_name};
use crate::{limits::SEATA_HELLO, wire::convert};

/// The client's identity, from the first registration on a connection.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) application: String,
    pub(super) group: String,
    /// The application's name as branches store it.
    pub(super) owner: Arc<str>,
    /// The client's name as operators see it.
    name: String,
    claimed: Client,
    /// Whether the client may really be `seata-go`, which claims to be an old Java client when it
    /// announces a resource.
    is_doubtful: bool,
}

impl Identity {
    fn of(hello: &Hello, from: IpAddr) -> Self {
        Self {
            application: hello.application.clone(),
            group: hello.group.clone(),
            owner: application_name(&hello.application),
            name: convert::truncate(format!("{}@{from}", hello.application), MAX_NAME_BYTES),
            claimed: hello.client,
            is_doubtful: hello.resources.is_some() && hello.client.may_be_go(),
        }
    }

    /// The identity before a registration. Only `seata-go` uses a connection without registering
    /// first.
    pub(super) fn unknown(from: IpAddr) -> Self {
        Self {
            application: ANY_APPLICATION.to_owned(),
            group: String::new(),
            owner: ANY_APPLICATION.into(),
            name: format!("seata-go@{from}"),
            claimed: Client::Go,
            is_doubtful: false,
        }
    }

    pub(super) fn may_be_go(&self) -> bool {
        self.claimed == Client::Go || self.is_doubtful
    }
}

impl Peer {
    pub(super) fn identity(&self) -> &Identity {
        self.registered.get().unwrap_or(&self.unknown)
    }

    /// Waits briefly for a new connection's `RegisterTM` or `RegisterRM`, which identifies the
    /// client. Returns `None` if none arrives, which means that `seata-go` sent it over another
    /// connection.
    pub(super) async fn await_identity(&self) -> Option<&Identity> {
        let until = self.accept_info.at + SEATA_HELLO;
        timeout_at(until, self.registered.wait()).await.ok()
    }

    pub(super) fn name(&self) -> &str {
        &self.identity().name
    }

    pub(super) fn client(&self) -> Client {
        let identity = self.identity();
        let is_go = self.is_go.load(Relaxed)
            || identity.is_doubtful && self.context.seata_go.has_application(&identity.owner);
        if is_go { Client::Go } else { identity.claimed }
    }

    /// Sets the connection's identity, unless it already has one.
    pub(super) fn identify(&self, identity: Identity) {
        // Hold this lock, so that `take_orders` cannot register the connection for orders under the
        // old identity while the new one is being set.
        let _resources = self.resources.lock();
        if self.registered.set(identity).is_ok() {
            let (agent, Identity { name, owner, .. }) = (self.session.agent, self.identity());
            self.context.orders.rename(agent, name, owner);
        }
    }

    pub(super) fn note_hello(&self, id: u32, hello: &Hello) {
        if self.registered.get().is_none() {
            self.identify(Identity::of(hello, self.from));
            tracing::info!(client = self.name(), library = ?hello.client, "a Seata client connected");
        }
        let (go, owner) = (&self.context.seata_go, &self.identity().owner);
        if hello.client == Client::Go {
            self.is_go.store(true, Relaxed);
            self.last_register_tm.store(id, Relaxed);
            go.add_application(owner);
        } else if hello.resources.is_none() {
            go.remove_application(owner);
        }
    }

    pub(super) fn note_request(&self, request: &Request) {
        use Request::{GlobalBegin, GlobalCommit, GlobalRollback, GlobalStatus};
        // Java clients never begin, decide or query a global transaction on a resource manager's
        // connection, so such a request reveals `seata-go`.
        let manages = matches!(
            request,
            GlobalBegin { .. } | GlobalCommit(_) | GlobalRollback(_) | GlobalStatus(_)
        );
        let registered = self.registered.get();
        if registered.is_none_or(|identity| manages && identity.is_doubtful) {
            self.is_go.store(true, Relaxed);
        }
    }
}
