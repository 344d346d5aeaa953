//! A new worker lease covers XID timestamps up to at most `LEASE_RANGE_MS` ahead of the clock, so
//! that a coordinator restored from a backup can skip past them. This assumes an unused worker id,
//! of which no run runs out.

use std::collections::BTreeMap;

use accede_core::{Reply, WorkerId, limits::LEASE_RANGE_MS};

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct RangesFollowTheClock {
    /// The first XID timestamp of each worker id's lease. A renewal keeps this value, so a change
    /// means that another process holds the id.
    floors: BTreeMap<WorkerId, u64>,
}

impl Invariant for RangesFollowTheClock {
    fn name(&self) -> &'static str {
        "ranges_follow_the_clock"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        let Reply::Leased(lease) = step.reply else {
            return Ok(());
        };
        let is_new = self.floors.insert(lease.worker, lease.floor_ms) != Some(lease.floor_ms);
        let clock_ms = step.wall.since_xid_epoch();
        if is_new && lease.ceiling_ms > clock_ms + LEASE_RANGE_MS {
            return Err(format!(
                "worker {}: its new range reaches {}, but the clock shows {clock_ms}",
                lease.worker.0, lease.ceiling_ms
            ));
        }
        Ok(())
    }
}
