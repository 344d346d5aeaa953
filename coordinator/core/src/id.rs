//! Identifier and time types.

use alloc::sync::Arc;
use core::{fmt, num::NonZeroU64};

/// A global transaction's id: `0 | 41 bits ms since 2026-01-01 | 9 bits sequence | 13 bits worker`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Xid(NonZeroU64);

impl Xid {
    /// The number of bits below an XID's timestamp: those of the sequence and the worker id.
    const TIME_SHIFT: u32 = 22;
    /// The smallest XID.
    pub(crate) const MIN: Self = Self(NonZeroU64::MIN);

    /// Converts from the 64-bit form. Returns `None` for zero or if the top bit is set.
    #[must_use]
    pub const fn new(bits: u64) -> Option<Self> {
        if bits >> 63 != 0 {
            return None;
        }
        match NonZeroU64::new(bits) {
            Some(bits) => Some(Self(bits)),
            None => None,
        }
    }

    /// Returns the pseudo-XID that a local transaction outside any global one uses for a lock
    /// check. It is derived from the request, and its top bit is set so that it never equals a real
    /// XID.
    #[must_use]
    pub const fn outside(request: RequestId) -> Self {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        const TOP_BIT: NonZeroU64 = NonZeroU64::MIN.saturating_add((1 << 63) - 1);
        let request = request.sequence.wrapping_mul(ODD) ^ request.process.0;
        Self(TOP_BIT.saturating_add(request & !TOP_BIT.get()))
    }

    /// Returns whether this is a pseudo-XID from [`Xid::outside`].
    #[must_use]
    pub const fn is_outside(self) -> bool {
        self.get() >> 63 != 0
    }

    /// Like [`Xid::new`], but also accepts a pseudo-XID from [`Xid::outside`].
    pub(crate) const fn from_requester_bits(bits: u64) -> Option<Self> {
        match NonZeroU64::new(bits) {
            Some(bits) => Some(Self(bits)),
            None => None,
        }
    }

    /// Returns a worker's first XID with the timestamp `time_ms`, or `None` if the timestamp is too
    /// large.
    pub(crate) const fn first_at(time_ms: u64, worker: WorkerId) -> Option<Self> {
        if time_ms >> (63 - Self::TIME_SHIFT) != 0 {
            return None;
        }
        Self::new(time_ms << Self::TIME_SHIFT | worker.0 as u64)
    }

    /// Returns the same worker's next XID. When a millisecond's sequence numbers are used up, this
    /// carries into the next millisecond.
    pub(crate) const fn following(self) -> Option<Self> {
        Self::new(self.get() + (1 << WorkerId::BITS))
    }

    /// Returns the XID as a 64-bit number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }

    /// The worker that generated this XID.
    #[must_use]
    pub const fn worker(self) -> WorkerId {
        WorkerId(self.get() as u16 & WorkerId::MAX.0)
    }

    /// Returns the XID's timestamp (its "time part"), in milliseconds since 2026-01-01. It lies
    /// within the range leased to the worker.
    #[must_use]
    pub const fn time_ms(self) -> u64 {
        self.get() >> Self::TIME_SHIFT
    }
}

impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_outside() {
            return f.write_str("a local transaction");
        }
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Xid({:016x})", self.0)
    }
}

/// The 13-bit id under which a process leases the right to generate XIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerId(pub u16);

impl WorkerId {
    const BITS: u32 = 13;
    /// The largest worker id.
    pub const MAX: Self = Self((1 << Self::BITS) - 1);
}

/// A branch's number inside its transaction: 1, 2, 3 …
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BranchId(pub u32);

/// A random number that identifies a client or agent process across reconnects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub u64);

/// Identifies a request. Retries reuse the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The requesting process.
    pub process: ProcessId,
    /// The process's request counter.
    pub sequence: u64,
}

/// The name of the database or action that a branch changes.
pub type Resource = Arc<str>;

/// The opaque key of a row lock within a resource.
pub type LockKey = Arc<[u8]>;

/// The UUID that identifies a database, stored in one of its tables.
pub type DatabaseId = [u8; 16];

/// The log index of the current leader's first entry. Unlike a term, it never repeats after a
/// restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

/// The number of an attempt to finish a branch, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt(pub u32);

/// The coordinator's monotonic time in milliseconds, assigned by the leader. It is the state
/// machine's only clock, and does not advance while no coordinator is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// This time plus a number of milliseconds.
    #[must_use]
    pub const fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds since `earlier`, saturating at 0.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Wall time in milliseconds since 1970-01-01 UTC, for display and for placing the XID ranges of
/// leases, never for deadlines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(pub u64);

impl WallTime {
    /// 2026-01-01 00:00 UTC, the epoch of XID timestamps.
    pub const XID_EPOCH: Self = Self(1_767_225_600_000);

    /// The latest plausible wall time, in November 2060. A clock beyond it is assumed to be wrong.
    pub const LATEST_BELIEVED: Self = Self(Self::XID_EPOCH.0 + crate::worker::MAX_PLAUSIBLE_MS);

    /// Returns the milliseconds since the XID epoch, saturating at 0.
    #[must_use]
    pub const fn since_xid_epoch(self) -> u64 {
        self.0.saturating_sub(Self::XID_EPOCH.0)
    }
}
