//! The retention of ended transactions.
//!
//! The leader's settings are replicated through the log, so all replicas forget the same
//! transactions at the same entry.

use crate::{
    codec::{DecodeError, Reader, Writer},
    limits::{
        MAX_RETENTION_MS, MAX_RETENTION_TRANSACTIONS, MIN_RETENTION_MS, MIN_RETENTION_TRANSACTIONS,
        RETENTION_MS, RETENTION_TRANSACTIONS,
    },
};

/// Limits on retaining ended transactions. A transaction is forgotten when either is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Maximum time since a transaction ended, in milliseconds.
    pub ms: u64,
    /// Maximum number of ended transactions. The oldest are forgotten first.
    pub transactions: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            ms: RETENTION_MS,
            transactions: RETENTION_TRANSACTIONS,
        }
    }
}

impl Retention {
    /// The retention that was hard-coded before it became a setting. Old log entries and snapshots
    /// imply these values, whatever the defaults are now.
    pub(crate) const LEGACY: Self = Self {
        ms: 600_000,
        transactions: 100_000,
    };

    /// Clamps the settings to their allowed range, so that the state stays bounded whatever the log
    /// contains.
    pub(crate) fn clamped(self) -> Self {
        Self {
            ms: self.ms.clamp(MIN_RETENTION_MS, MAX_RETENTION_MS),
            transactions: self
                .transactions
                .clamp(MIN_RETENTION_TRANSACTIONS, MAX_RETENTION_TRANSACTIONS),
        }
    }
}

pub(crate) fn put_retention(w: &mut Writer, retention: Retention) {
    w.varint(retention.ms);
    w.varint(retention.transactions);
}

pub(crate) fn get_retention(r: &mut Reader<'_>) -> Result<Retention, DecodeError> {
    Ok(Retention {
        ms: r.varint()?,
        transactions: r.varint()?,
    })
}
