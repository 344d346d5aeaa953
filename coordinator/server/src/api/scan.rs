//! Scans transactions in chunks, so that other tasks can access the state in between.

use std::ops::ControlFlow;

use accede_core::{State, Status, Transaction, Walk};

use crate::{context::ServerContext, limits::SCAN_CHUNK, wire::convert};

pub(super) const STUCK: &[Status] = &[Status::STUCK];
pub(super) const OPEN: &[Status] = &[
    Status::Active,
    Status::Delegated,
    Status::PreCommitted,
    Status::Committing,
    Status::RollingBack,
    Status::STUCK,
];

/// The statuses that a request names, or all statuses if it names none.
pub(super) fn statuses(wire: &[i32]) -> Vec<Status> {
    let is_named =
        |status: &Status| wire.is_empty() || wire.contains(&convert::status(*status).into());
    Status::ALL.into_iter().filter(is_named).collect()
}

/// Calls `visit` for each transaction with one of these statuses, until `visit` returns `Break`.
pub(super) async fn scan(
    context: &ServerContext,
    statuses: &[Status],
    mut walk: Walk,
    mut visit: impl FnMut(&State, &Transaction) -> ControlFlow<()>,
) {
    loop {
        {
            let state = context.state.read();
            let mut rest = state.transactions_in(statuses, walk);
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
