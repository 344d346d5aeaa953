//! Handles the orders for held branches, whose local transactions belong to the proxy.

use std::sync::Arc;

use accede_link::session::{BranchFrames, Call, Session};
use accede_proto::{
    Xid,
    v1::{
        AskStanding, branch_event::Body as EventBody, branch_request::Body as RequestBody,
        standing::State,
    },
};
use tokio::{sync::watch, time::sleep};

use super::{
    limits::{HELD_CHECK_BATCH, HELD_CHECK_EVERY},
    orders::Work,
    resource::Resource,
};
use crate::{
    engine::phase_two::finish::{Ended, Job},
    registrar::held::{End, Order},
};

/// Returns the order to pass on, if the work may be for a branch that this agent holds.
pub(super) fn order_for(resource: &Resource, work: &Work) -> Option<Order> {
    let order = match work.job {
        Job::Prepare => Order::Prepare,
        Job::CommitOnePhase => Order::CommitOnePhase,
        Job::RollBack { .. } => Order::RollBack { is_deadlock: false },
        Job::Commit | Job::PreCommit | Job::Run => return None,
    };
    let key = (work.branch.xid, work.branch.branch);
    resource.held.may_hold(key).then_some(order)
}

/// Returns the response to an order for a branch that has ended like this, or `None` if the rest is
/// up to the database.
pub(super) fn response(order: Order, end: End) -> Option<Ended> {
    match (order, end) {
        (Order::Prepare, End::Prepared) => Some(Ended::Prepared),
        // Only this agent held the branch, so it cannot be prepared later and needs no fence.
        (_, End::ReadOnly)
        | (Order::CommitOnePhase, End::Committed)
        | (Order::RollBack { .. }, End::RolledBack(_)) => Some(Ended::Finished),
        (_, End::RolledBack(why)) => Some(Ended::Refused(why)),
        (_, End::Prepared | End::Committed | End::Unknown) => None,
    }
}

/// Rolls back the open held branches of transactions that have rolled back without them.
///
/// While this agent is disconnected, another one may get a branch's order and fence it off. No
/// order follows, and the branch would keep its locks until its deadline.
pub(super) async fn end_abandoned(
    resource: Arc<Resource>,
    session: watch::Receiver<Option<Session<BranchFrames>>>,
) {
    loop {
        sleep(HELD_CHECK_EVERY).await;
        let Some(session) = session.borrow().clone() else {
            continue;
        };
        let waiting = resource.held.waiting_for(HELD_CHECK_EVERY);
        for keys in waiting.chunks(HELD_CHECK_BATCH) {
            let body = RequestBody::AskStanding(AskStanding {
                resource: resource.name.as_ref().to_owned(),
                xids: keys.iter().map(|(xid, _)| Xid::as_u64(*xid)).collect(),
            });
            let answer = session.call(body, Call::once(HELD_CHECK_EVERY)).await;
            let Ok(EventBody::Standing(standing)) = answer else {
                break;
            };
            for (key, state) in keys.iter().zip(&standing.states) {
                let state = State::try_from(*state);
                if matches!(
                    state,
                    Ok(State::RollingBack | State::Forgotten | State::NeverBegun)
                ) {
                    resource
                        .held
                        .pass_on(*key, Order::RollBack { is_deadlock: false });
                }
            }
        }
    }
}
