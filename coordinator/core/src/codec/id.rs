//! Encodes and decodes ids.

use super::{DecodeError, Reader, Writer};
use crate::id::{BranchId, ProcessId, RequestId, WorkerId, Xid};

pub(crate) fn put_xid(w: &mut Writer, xid: Xid) {
    w.fixed(xid.get());
}

pub(crate) fn get_xid(r: &mut Reader<'_>) -> Result<Xid, DecodeError> {
    Xid::new(r.fixed()?).ok_or(DecodeError::OutOfRange {
        what: "transaction id",
    })
}

/// Reads a real XID, or the pseudo-XID of a local transaction outside any global one.
pub(crate) fn get_requester_xid(r: &mut Reader<'_>) -> Result<Xid, DecodeError> {
    Xid::from_requester_bits(r.fixed()?).ok_or(DecodeError::OutOfRange {
        what: "transaction id",
    })
}

pub(crate) fn put_request(w: &mut Writer, request: RequestId) {
    w.fixed(request.process.0);
    w.varint(request.sequence);
}

pub(crate) fn get_request(r: &mut Reader<'_>) -> Result<RequestId, DecodeError> {
    Ok(RequestId {
        process: get_process(r)?,
        sequence: r.varint()?,
    })
}

pub(crate) fn get_process(r: &mut Reader<'_>) -> Result<ProcessId, DecodeError> {
    r.fixed().map(ProcessId)
}

pub(crate) fn get_branch_id(r: &mut Reader<'_>) -> Result<BranchId, DecodeError> {
    r.small("branch number").map(BranchId)
}

pub(crate) fn get_worker(r: &mut Reader<'_>) -> Result<WorkerId, DecodeError> {
    match r.small("worker id").map(WorkerId)? {
        worker if worker <= WorkerId::MAX => Ok(worker),
        _ => Err(DecodeError::OutOfRange { what: "worker id" }),
    }
}
