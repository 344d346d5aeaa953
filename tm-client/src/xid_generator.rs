//! Generates XIDs locally under a lease. It does no I/O and takes the time as an argument.

use std::time::Duration;

use accede_proto::{Xid, XidParts, v1};
use tokio::time::Instant;

/// The validated terms of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseTerms {
    pub(crate) worker: u16,
    /// The lease permits XIDs whose millisecond field is in `[floor_ms, ceiling_ms)`.
    pub(crate) floor_ms: u64,
    pub(crate) ceiling_ms: u64,
    pub(crate) ttl: Duration,
}

impl LeaseTerms {
    /// Parses the wire form. Returns an error message if the terms are invalid.
    pub(crate) fn from_wire(lease: &v1::Lease) -> Result<Self, String> {
        let worker = u16::try_from(lease.worker)
            .ok()
            .filter(|worker| *worker <= XidParts::MAX_WORKER)
            .ok_or_else(|| format!("the lease names worker {}, above 8191", lease.worker))?;
        let terms = Self {
            worker,
            floor_ms: lease.floor_ms,
            ceiling_ms: lease.ceiling_ms,
            ttl: Duration::from_millis(u64::from(lease.ttl_ms)),
        };
        if terms.floor_ms >= terms.ceiling_ms || terms.ceiling_ms > XidParts::MAX_TIME_MS + 1 {
            return Err(format!(
                "the lease's range [{}, {}) is empty or beyond 41 bits",
                terms.floor_ms, terms.ceiling_ms
            ));
        }
        if terms.ttl.is_zero() {
            return Err("the lease has a TTL of zero".into());
        }
        Ok(terms)
    }
}

/// Why no XID can be generated now. A new or renewed lease resolves every case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoXid {
    /// The coordinator has not granted a lease yet.
    #[error("the coordinator has not granted a lease yet")]
    NoLease,
    /// The lease expired before it was renewed.
    #[error("the lease expired before it was renewed")]
    LeaseEnded,
    /// Every id in the lease's range has been used.
    #[error("the lease's id range is exhausted")]
    RangeUsedUp,
}

/// Generates strictly increasing ids inside the leased range.
///
/// The clock only spreads the ids over the range. A clock that stops, jumps or drifts cannot cause
/// a duplicate, because every id is above the previous id and below the ceiling, and no other
/// holder of the worker number gets this range.
#[derive(Debug, Default)]
pub(crate) struct XidGenerator {
    lease: Option<Lease>,
    /// The millisecond field and the sequence number of this worker's newest XID.
    last: Option<(u64, u16)>,
}

#[derive(Debug)]
struct Lease {
    terms: LeaseTerms,
    ends: Instant,
    /// The value of an XID's millisecond field that corresponds to the instant `base_at`.
    base_ms: u64,
    base_at: Instant,
}

impl XidGenerator {
    /// Applies a new or renewed lease, which was requested at `sent`.
    pub(crate) fn grant(&mut self, terms: LeaseTerms, sent: Instant) {
        let (base_ms, base_at) = match &self.lease {
            Some(lease) if lease.terms.worker == terms.worker => (lease.base_ms, lease.base_at),
            _ => {
                self.last = None;
                (terms.floor_ms, sent)
            }
        };
        self.lease = Some(Lease {
            terms,
            // If the expiry overflows the clock, treat the lease as expired.
            ends: sent.checked_add(terms.ttl).unwrap_or(sent),
            base_ms,
            base_at,
        });
    }

    /// Drops the lease after the coordinator has reported that it ended.
    pub(crate) fn end(&mut self) {
        self.lease = None;
        self.last = None;
    }

    /// Returns the worker number, even after the lease has expired locally, because it may still be
    /// valid on the coordinator.
    pub(crate) fn worker(&self) -> Option<u16> {
        self.lease.as_ref().map(|lease| lease.terms.worker)
    }

    /// When the lease ends, and when it is time to renew it.
    pub(crate) fn times(&self, renew_after_part: u32) -> Option<(Instant, Instant)> {
        let lease = self.lease.as_ref()?;
        let rest = lease.terms.ttl - lease.terms.ttl / renew_after_part;
        Some((lease.ends, lease.ends - rest))
    }

    /// Returns the time at which `1 / parts` of the lease's TTL remains, if this id was generated
    /// under the current lease.
    pub(crate) fn last_part_of(&self, id: Xid, parts: u32) -> Option<Instant> {
        let (Lease { terms, ends, .. }, made) = (self.lease.as_ref()?, id.parts());
        let is_same = terms.worker == made.worker && terms.floor_ms <= made.time_ms;
        is_same.then(|| *ends - terms.ttl / parts)
    }

    /// Generates the next id.
    pub(crate) fn generate(&mut self, now: Instant) -> Result<Xid, NoXid> {
        let lease = self.lease.as_ref().ok_or(NoXid::NoLease)?;
        if now >= lease.ends {
            return Err(NoXid::LeaseEnded);
        }
        let elapsed = now.saturating_duration_since(lease.base_at).as_millis();
        let elapsed = u64::try_from(elapsed).unwrap_or(u64::MAX);
        // Cap the XID's millisecond field, so that a clock that outruns the lease renewals does not
        // exhaust the leased range.
        let clock = lease
            .base_ms
            .saturating_add(elapsed)
            .min(lease.terms.ceiling_ms - 1);
        // Skip millisecond zero, which for worker 0 would produce the invalid XID zero.
        let least = clock.max(lease.terms.floor_ms).max(1);
        let (time_ms, sequence) = match self.last {
            Some((time, sequence)) if time >= least && sequence < XidParts::MAX_SEQUENCE => {
                (time, sequence + 1)
            }
            // This millisecond's sequence numbers are used up, so continue in the next millisecond.
            Some((time, _)) if time >= least => (time + 1, 0),
            _ => (least, 0),
        };
        if time_ms >= lease.terms.ceiling_ms {
            return Err(NoXid::RangeUsedUp);
        }
        let parts = XidParts {
            time_ms,
            sequence,
            worker: lease.terms.worker,
        };
        let xid = Xid::from_parts(parts).ok_or(NoXid::RangeUsedUp)?;
        self.last = Some((time_ms, sequence));
        Ok(xid)
    }
}

#[cfg(test)]
mod tests;
