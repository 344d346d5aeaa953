//! Finds out which client library a connection belongs to.
//!
//! Only its RegisterTM identifies `seata-go`. It sends that over any of its connections, possibly after
//! other frames, and claims to be an old Java client when it announces a resource.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use accede_seata::{Client, Hello, Request};
use parking_lot::Mutex;

use super::Peer;
use crate::limits::SEATA_RESOURCES;

/// The applications that have registered with `seata-go`, on any connection.
#[derive(Default)]
pub(crate) struct GoApplications(Mutex<HashSet<String>>);

pub(super) struct Library {
    /// According to the first registration.
    claimed: Client,
    /// Whether that registration is one that `seata-go` could have sent as well.
    is_doubtful: bool,
    is_go: AtomicBool,
}

impl Library {
    pub(super) fn of(hello: &Hello) -> Self {
        Self {
            claimed: hello.client,
            is_doubtful: hello.resources.is_some() && hello.client.may_be_go(),
            is_go: AtomicBool::new(false),
        }
    }
}

impl Peer {
    pub(super) fn client(&self) -> Client {
        let (library, known) = (&self.library, &self.hub.seata_go.0);
        let is_go = library.is_go.load(Relaxed)
            || library.is_doubtful && known.lock().contains(&*self.owner);
        if is_go { Client::Go } else { library.claimed }
    }

    pub(super) fn note_hello(&self, hello: &Hello) {
        let mut known = self.hub.seata_go.0.lock();
        if hello.client == Client::Go {
            self.library.is_go.store(true, Relaxed);
            if known.len() < SEATA_RESOURCES {
                known.insert(self.owner.to_string());
            }
        } else if hello.resources.is_none() {
            known.remove(&*self.owner);
        }
    }

    /// Java clients never use a resource manager's connection for these.
    pub(super) fn note_request(&self, request: &Request) {
        use Request::{GlobalBegin, GlobalCommit, GlobalRollback, GlobalStatus};
        let manages = matches!(
            request,
            GlobalBegin { .. } | GlobalCommit(_) | GlobalRollback(_) | GlobalStatus(_)
        );
        if manages && self.library.is_doubtful {
            self.library.is_go.store(true, Relaxed);
        }
    }
}
