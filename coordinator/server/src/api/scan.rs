//! Scans transactions in chunks, so that other tasks can access the state in between.

use std::ops::ControlFlow;

use accede_core::{State, Status, Transaction, Walk};

use crate::{context::ServerContext, limits::SCAN_CHUNK, wire::convert};

/// Selects which transactions a scan visits.
#[derive(Clone, Copy)]
pub(super) enum ScanFilter<'a> {
    Statuses(&'a [Status]),
    WaitingForRows,
}

impl ScanFilter<'_> {
    pub(super) const STUCK: Self = Self::Statuses(&[Status::STUCK]);
    pub(super) const OPEN: Self = Self::Statuses(&[
        Status::Active,
        Status::Delegated,
        Status::PreCommitted,
        Status::Committing,
        Status::RollingBack,
        Status::STUCK,
    ]);
}

/// The statuses that a request names, or all statuses if it names none.
pub(super) fn statuses(wire: &[i32]) -> Vec<Status> {
    let is_named =
        |status: &Status| wire.is_empty() || wire.contains(&convert::status(*status).into());
    Status::ALL.into_iter().filter(is_named).collect()
}

/// Calls `visit` for each selected transaction, until `visit` returns `Break`.
pub(super) async fn scan(
    context: &ServerContext,
    scan_filter: ScanFilter<'_>,
    mut walk: Walk,
    mut visit: impl FnMut(&State, &Transaction) -> ControlFlow<()>,
) {
    loop {
        {
            let state = context.state.read();
            let mut rest: Box<dyn Iterator<Item = &Transaction>> = match scan_filter {
                ScanFilter::Statuses(statuses) => Box::new(state.transactions_in(statuses, walk)),
                ScanFilter::WaitingForRows => Box::new(state.transactions_waiting(walk)),
            };
            for _ in 0..SCAN_CHUNK {
                match rest.next() {
                    Some(next) if visit(&state, next).is_continue() => {
                        walk = walk.behind(next.xid())
                    }
                    _ => return,
                }
            }
        }
        tokio::task::yield_now().await;
    }
}
