//! The requests that an agent's session sends to the coordinator.

use accede_proto::v1::{
    BranchFinished, BranchRequest, Empty, Order, branch_finished, branch_request::Body,
};

pub(crate) fn branch_message(tag: u64, body: Body) -> BranchRequest {
    BranchRequest {
        tag,
        body: Some(body),
    }
}

/// Builds the report that a phase-two order has been executed.
pub(crate) fn finished(order: Order) -> Body {
    Body::Finished(BranchFinished {
        xid: order.xid,
        branch: order.branch,
        attempt: order.attempt,
        epoch: order.epoch,
        result: Some(branch_finished::Result::Finished(Empty {})),
        resource: order.resource,
        ..BranchFinished::default()
    })
}
