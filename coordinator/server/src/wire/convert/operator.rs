//! Converts and validates operator requests.

use accede_core::{self as core, BranchId};
use accede_proto::v1;

use super::{Checked, resource, xid};
use crate::{limits, wire::refusal};

pub(crate) fn repair(wire: v1::RepairRequest) -> Checked<core::Repair> {
    let verb = match wire.verb() {
        v1::RepairVerb::Retry => core::RepairVerb::Retry,
        v1::RepairVerb::Apply => core::RepairVerb::Apply,
        v1::RepairVerb::Accept => core::RepairVerb::Accept,
        v1::RepairVerb::Skip => core::RepairVerb::Skip,
        v1::RepairVerb::Unspecified => {
            return Err(Box::new(refusal::invalid(
                "the repair has no verb; use retry, apply, accept or skip",
            )));
        }
    };
    check_audit_fields(&wire.by, &wire.reason)?;
    Ok(core::Repair {
        xid: xid(wire.xid)?,
        branch: (wire.branch != 0).then_some(BranchId(wire.branch)),
        verb,
        by: wire.by,
        reason: wire.reason,
    })
}

pub(crate) fn forget(wire: v1::ForgetResourceRequest) -> Checked<core::ForgetResource> {
    check_audit_fields(&wire.by, &wire.reason)?;
    Ok(core::ForgetResource {
        resource: resource(&wire.name)?,
        by: wire.by,
        reason: wire.reason,
    })
}

/// Validates the requester and the reason, which are recorded with an operator's action.
pub(super) fn check_audit_fields(by: &str, reason: &str) -> Checked<()> {
    if by.is_empty() || reason.is_empty() {
        return Err(Box::new(refusal::invalid(
            "this action is recorded: specify who requests it and why",
        )));
    }
    let long = by.len().max(reason.len());
    if long > limits::DETAIL_BYTES {
        let what = "the requester or the reason (in bytes)";
        return Err(Box::new(refusal::too_large(
            what,
            long,
            limits::DETAIL_BYTES,
        )));
    }
    Ok(())
}
