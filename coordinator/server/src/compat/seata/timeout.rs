//! Decides whether a client may already consider its transaction timed out.
//!
//! Some clients then send a rollback instead of the commit, and report success to the application
//! unless that rollback fails. They start counting before the coordinator sees the begin. An error
//! takes `seata-go` 100 s, so its lead is estimated for each transaction.

use std::{collections::HashMap, sync::atomic::Ordering::Relaxed, time::Duration};

use accede_core::{State, Xid};
use accede_seata::Client;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Peer;
use crate::{
    clock::{self, millis},
    context::ServerContext,
    limits::{AWAIT_LEADER, SEATA_CLOCK_LEAD, SEATA_GO_CLOCK_LEAD, SEATA_HELLO},
};

/// How long `seata-go` holds a request while it has no connection.
const CONNECTION_WAIT: Duration = Duration::from_secs(60);
/// Clients that were waiting for a leader reach it within this time.
const RECONNECT: Duration = Duration::from_secs(2);
/// [`SEATA_GO_CLOCK_LEAD`] covers delays up to this.
const USUAL_DELAY: Duration = Duration::from_millis(100);

/// The circumstances in which a connection was accepted.
#[derive(Clone, Copy)]
pub(super) struct AcceptInfo {
    pub(super) at: Instant,
    /// If the leader is new: how long the first requests may have waited for it.
    held: Option<Duration>,
}

impl AcceptInfo {
    pub(super) fn now(context: &ServerContext, listening_since: Instant) -> Self {
        let at = clock::now();
        let epoch = context.leadership_changes().borrow().clone();
        let is_new = epoch.is_none_or(|epoch| at - epoch.began < RECONNECT);
        let held = match context.member {
            Some(_) => AWAIT_LEADER,
            None => at - listening_since,
        };
        Self {
            at,
            held: is_new.then_some(held),
        }
    }
}

/// The transactions of `seata-go` whose begin may have been unusually slow, and by how much.
#[derive(Default)]
pub(super) struct BeginDelays(Mutex<HashMap<Xid, Duration>>);

impl BeginDelays {
    fn insert(&self, state: &State, xid: Xid, delay: Duration) {
        let mut delays = self.0.lock();
        if delays.len() == delays.capacity() {
            delays.retain(|xid, _| state.transaction(*xid).is_some());
            // Reserve extra capacity to keep these sweeps rare.
            let kept = delays.len();
            delays.reserve(kept);
        }
        delays.insert(xid, delay);
    }
}

impl Peer {
    /// Estimates how long a `seata-go` begin was delayed. `id` is the frame id of the request,
    /// which was read at `received`.
    pub(super) fn note_begin(&self, xid: Xid, id: u32, received: Instant) {
        if self.client() != Client::Go {
            return;
        }
        let AcceptInfo { at, held } = self.accept_info;
        // A request gets its id before it waits for a connection, and a RegisterTM gets its id when the
        // connection opens. The very first request of a process waits long only during an outage.
        let was_queued = id < self.last_register_tm.load(Relaxed) && (id > 1 || held.is_some());
        let mut delay = clock::now() - received;
        if was_queued {
            delay += CONNECTION_WAIT;
        }
        if received - at < SEATA_HELLO {
            delay += held.unwrap_or_default();
        }
        if delay > USUAL_DELAY {
            let delays = &self.context.seata_go.delays;
            delays.insert(&self.context.state.read(), xid, delay);
        }
    }

    pub(super) fn may_hide_timeout(&self, state: &State, xid: Xid) -> bool {
        let lead = match self.client() {
            client if !client.hides_time_outs() => return false,
            Client::Java(..) => SEATA_CLOCK_LEAD,
            Client::Go => {
                let delay = self.context.seata_go.delays.0.lock().get(&xid).copied();
                SEATA_GO_CLOCK_LEAD + delay.unwrap_or_default()
            }
        };
        // The age includes outages, during which the client's clock runs and the deadline does not.
        let now = self.context.clock.moment();
        state.transaction(xid).is_none_or(|known| {
            now.age(known) + millis(lead) >= known.deadline().since(known.began_at())
        })
    }
}
