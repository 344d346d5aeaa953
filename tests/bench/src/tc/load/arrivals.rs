//! Starts transactions at a fixed rate, regardless of how many are in flight.

use std::time::{Duration, Instant};

use accede_proto::v1::{BeginRefused, refusal::Code};

use super::{Load, Shared};
use crate::clock;

/// The size of the table of transactions in flight. Its slots are used round-robin, so a slot is
/// reused only long after its transaction has completed.
const SLOTS: usize = 1 << 20;
const STEP: Duration = Duration::from_millis(1);

pub(super) struct Arrivals {
    started: usize,
    /// When to send begins again after the coordinator has refused one as overloaded.
    retry_at: Instant,
}

impl Load {
    /// Opens a client session and an agent session for a fixed-rate load, without starting
    /// transactions.
    pub(in crate::tc) async fn open_loop(address: &str) -> anyhow::Result<Self> {
        let load = Self::open(address, SLOTS).await?;
        *load.shared.arrivals.lock() = Some(Arrivals {
            started: 0,
            retry_at: clock::now(),
        });
        Ok(load)
    }

    /// Starts transactions at the given rate for `time`, and returns how many completed per second.
    pub(in crate::tc) async fn offer(
        &self,
        per_second: f64,
        time: Duration,
    ) -> anyhow::Result<f64> {
        let (before, mut arrived) = (self.counts(), 0);
        loop {
            self.run_for(STEP).await?;
            let now = self.counts();
            let seconds = (now.at - before.at).as_secs_f64();
            if now.at - before.at >= time {
                return Ok((now.completed - before.completed) as f64 / seconds);
            }
            let due = (per_second * seconds) as usize;
            if let Some(arrivals) = self.shared.arrivals.lock().as_mut()
                && now.at >= arrivals.retry_at
            {
                for _ in arrived..due {
                    arrivals.started += 1;
                    self.shared.begin(arrivals.started % SLOTS);
                }
            }
            arrived = due;
        }
    }
}

impl Shared {
    pub(super) fn has_arrivals(&self) -> bool {
        self.arrivals.lock().is_some()
    }

    pub(super) fn begin_refused(&self, refused: &BeginRefused) {
        match (self.arrivals.lock().as_mut(), &refused.refusal) {
            (Some(arrivals), Some(refusal)) if refusal.code() == Code::Overloaded => {
                arrivals.retry_at =
                    clock::now() + Duration::from_millis(refusal.retry_after_ms.into());
            }
            _ => self.fail(format!("a begin was refused: {refused:?}")),
        }
    }

    /// Forgets the transaction of a refused branch. It never completes and is not counted.
    pub(super) fn branch_refused(&self, slot: usize) {
        if let Some(xid) = self.step(slot, |transaction| transaction.xid) {
            self.by_xid.lock().remove(&xid);
        }
    }
}
