//! Holds a lease and generates XIDs under it, as the client library does.

use accede_core::{WorkerId, Xid};

use super::Client;
use crate::{environment::Env, oracle::Observation};

/// The highest XID sequence number within one millisecond.
const MAX_SEQUENCE: u64 = (1 << 9) - 1;

/// A lease on a worker id, under which the client generates XIDs. It may have expired.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) worker: WorkerId,
    floor_ms: u64,
    ceiling_ms: u64,
    ends_at: u64,
    /// The XID timestamp that corresponds to the simulated time `base_at`.
    base_ms: u64,
    base_at: u64,
}

impl Client {
    /// Records a new or renewed lease, which was requested at the time `sent`.
    pub(super) fn granted(&mut self, env: &mut Env, lease: &accede_core::Lease, sent: u64) {
        let same = self
            .lease
            .as_ref()
            .filter(|held| held.worker == lease.worker);
        let (base_ms, base_at) = match same {
            Some(held) => (held.base_ms, held.base_at),
            None => {
                self.last = None;
                self.give_up_begins(env);
                (lease.floor_ms, sent)
            }
        };
        if let Some(through) = lease.begun_through {
            self.begins.retain(|begin| begin.xid > through);
        }
        self.lease = Some(Lease {
            worker: lease.worker,
            floor_ms: lease.floor_ms,
            ceiling_ms: lease.ceiling_ms,
            ends_at: sent + u64::from(lease.ttl_ms),
            base_ms,
            base_at,
        });
    }

    /// Drops a lease that the coordinator reports as ended.
    pub(super) fn lease_over(&mut self, env: &mut Env) {
        env.note(self.me().address, None, || {
            "learns that its lease has ended".to_owned()
        });
        self.lease = None;
        self.last = None;
        self.give_up_begins(env);
    }

    /// Abandons the transactions whose begin is unacknowledged when their worker lease ends, since
    /// the coordinator will no longer accept those begins.
    fn give_up_begins(&mut self, env: &mut Env) {
        for begin in std::mem::take(&mut self.begins) {
            self.begin_refused(env, begin.xid);
        }
    }

    /// Generates the next XID, which is higher than the last and within the leased range of
    /// timestamps. Returns `None` without a valid lease.
    pub(super) fn make_xid(&mut self, env: &mut Env) -> Option<Xid> {
        let lease = self
            .lease
            .as_ref()
            .filter(|lease| env.now < lease.ends_at)?;
        let clock = (lease.base_ms + env.now - lease.base_at).min(lease.ceiling_ms - 1);
        let least = clock.max(lease.floor_ms).max(1);
        let (time_ms, sequence) = match self.last {
            Some((time, sequence)) if time >= least && sequence < MAX_SEQUENCE => {
                (time, sequence + 1)
            }
            Some((time, _)) if time >= least => (time + 1, 0),
            _ => (least, 0),
        };
        if time_ms >= lease.ceiling_ms {
            return None;
        }
        self.last = Some((time_ms, sequence));
        let bits = (time_ms << 22) | (sequence << 13) | u64::from(lease.worker.0);
        let xid = Xid::new(bits)?;
        env.observe(&Observation::XidMade(xid));
        Some(xid)
    }
}
