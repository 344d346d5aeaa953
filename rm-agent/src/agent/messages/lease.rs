//! Acquires, renews and releases the lease, stored in the database, that lets only one agent send
//! an outbox's messages or read a subscription.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::timeout;

use crate::{
    agent::limits::RELAY_TERM,
    clock,
    engine::{
        phase_two::finish::PhaseTwoError,
        tables::messages::{MessageTables, lease::LeaseCandidate},
    },
};

pub(super) struct Lease {
    tables: Arc<dyn MessageTables>,
    candidate: LeaseCandidate,
    /// Until this instant on the agent's clock, the lease counts as held without a database query.
    until: Option<Instant>,
}

impl Lease {
    pub(super) fn new(tables: Arc<dyn MessageTables>, candidate: LeaseCandidate) -> Self {
        Self {
            tables,
            candidate,
            until: None,
        }
    }

    /// Acquires the lease if it is free, and renews it well before it expires. Returns whether this
    /// agent holds it.
    pub(super) async fn try_hold(&mut self) -> Result<bool, PhaseTwoError> {
        let now = clock::now();
        if self.until.is_none_or(|until| until <= now) {
            let try_hold = self
                .tables
                .try_acquire_lease(&self.candidate, RELAY_TERM)
                .await?;
            self.until = try_hold.then(|| now + RELAY_TERM / 3);
        }
        Ok(self.until.is_some())
    }

    /// Releases the lease, so that the next holder need not wait for it to expire.
    pub(super) async fn hand_over(&mut self) {
        // The lease expires anyway, so do not wait long for an unresponsive database.
        let release = timeout(
            RELAY_TERM / 3,
            self.tables
                .try_acquire_lease(&self.candidate, Duration::ZERO),
        );
        if self.until.take().is_some()
            && let Ok(Err(reason)) = release.await
        {
            tracing::debug!(applicant = ?self.candidate, %reason, "could not release a lease");
        }
    }
}
