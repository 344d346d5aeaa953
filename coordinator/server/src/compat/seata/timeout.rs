//! Decides whether a client may already consider its transaction timed out.
//!
//! Some clients then send a rollback instead of the commit, and report success to the application
//! unless that rollback fails. They start counting before the coordinator sees the begin. An error
//! response costs `seata-go` 100 s, so for that client, the head start of its timer is estimated
//! for each transaction.

use std::{collections::HashMap, ops::Range, sync::atomic::Ordering::Relaxed, time::Duration};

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
/// Clients that were waiting for a leader reach a newly elected one within this time.
const RECONNECT: Duration = Duration::from_secs(2);
/// The longest delay between a client sending a begin and the daemon handling it that
/// [`SEATA_GO_CLOCK_LEAD`] already allows for.
const USUAL_DELAY: Duration = Duration::from_millis(100);
/// After a connection or the daemon has stalled, the frames that piled up are assumed to be read
/// within this time.
const CATCH_UP: Duration = Duration::from_millis(250);

/// The latest long pause between two frames on a connection. A frame that is read after the pause
/// may have been sent at its start, and then have waited in a socket, a follower or a paused
/// daemon.
#[derive(Default)]
pub(super) struct Gap {
    /// Whether the connection has carried heartbeats, which `seata-go` sends every second. Without
    /// them, a pause between frames only means that the client was idle.
    has_heartbeats: bool,
    latest: Option<Range<Instant>>,
}

impl Gap {
    /// The earliest time at which a frame that is read at `now` may have been sent.
    fn earliest(&self, now: Instant) -> Instant {
        let recent = self.latest.as_ref().filter(|gap| now - gap.end < CATCH_UP);
        recent.map_or(now, |gap| gap.start)
    }
}

/// When a connection was accepted, and how long its client may have been waiting for a leader by
/// then.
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
        let held = match context.peers {
            Some(_) => AWAIT_LEADER,
            None => at - listening_since,
        };
        Self {
            at,
            held: is_new.then_some(held),
        }
    }
}

/// For each transaction of `seata-go` whose begin request may have been unusually delayed, the
/// estimated delay.
#[derive(Default)]
pub(super) struct BeginDelays(Mutex<HashMap<Xid, Duration>>);

impl BeginDelays {
    fn insert(&self, state: &State, xid: Xid, delay: Duration) {
        let mut delays = self.0.lock();
        if delays.len() == delays.capacity() {
            delays.retain(|xid, _| state.transaction(*xid).is_some());
            // Reserve extra capacity, so that the removal of stale entries above runs rarely.
            let kept = delays.len();
            delays.reserve(kept);
        }
        delays.insert(xid, delay);
    }
}

impl Peer {
    /// Records the interval between two frames on the connection. `is_heartbeat` says whether the
    /// later frame is a heartbeat.
    pub(super) fn note_gap(&self, between: Range<Instant>, is_heartbeat: bool) {
        let is_long = between.end - between.start > USUAL_DELAY;
        if is_long || is_heartbeat {
            let mut gap = self.gap.lock();
            gap.has_heartbeats |= is_heartbeat;
            // Record this pause between frames, unless frames that were delayed by an earlier pause
            // may still be arriving.
            if is_long && gap.has_heartbeats && gap.earliest(between.end) >= between.start {
                gap.latest = Some(between);
            }
        }
    }

    /// Returns the interval in which a request that is being read now may have been sent.
    pub(super) fn transit(&self) -> Range<Instant> {
        let now = clock::now();
        self.gap.lock().earliest(now)..now
    }

    /// Estimates how long a `seata-go` begin was delayed. `id` is the frame id of the request.
    pub(super) fn note_begin(&self, xid: Xid, id: u32, transit: &Range<Instant>) {
        if self.client() != Client::Go {
            return;
        }
        let AcceptInfo { at, held } = self.accept_info;
        // Detect a begin that waited in `seata-go` for a connection. A request gets its frame id
        // before that wait, and a RegisterTM when the connection opens, so such a begin has the
        // lower id. The very first request of a process waits long only during an outage.
        let was_queued = id < self.last_register_tm.load(Relaxed) && (id > 1 || held.is_some());
        let mut delay = clock::now() - transit.start;
        if was_queued {
            delay += CONNECTION_WAIT;
        }
        if transit.end - at < SEATA_HELLO {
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
        // Use the transaction's wall-clock age. It includes coordinator outages, during which the
        // client's timer keeps running but the coordinator's deadline does not.
        let now = self.context.clock.moment();
        state.transaction(xid).is_none_or(|known| {
            now.age(known) + millis(lead) >= known.deadline().since(known.began_at())
        })
    }
}
