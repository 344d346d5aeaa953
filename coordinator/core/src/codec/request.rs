//! Encodes and decodes branch registrations and lock checks.

use super::{
    DecodeError, Reader, Writer,
    command::{flags, get_flags},
    get_mode, get_process, get_request, get_requester_xid, get_xid,
    lock::{get_lock_mode, put_lock_mode},
    put_mode, put_request, put_xid, tag,
};
use crate::{
    command::{CheckLocks, Command, RegisterBranch},
    lock_mode::{LockMode, RowLock},
    payload::Payload,
};

/// Flag: the agent is the requesting process, so its id is not encoded twice.
const AGENT_IS_REQUESTER: u8 = 1;
/// Flag: the caller holds local locks.
const HOLDS_LOCAL_LOCKS: u8 = 2;
/// Flag: the lock modes follow the keys. Without this flag, all locks are exclusive.
const HAS_MODES: u8 = 4;
/// Flag: a payload is encoded at the end.
const HAS_PAYLOAD: u8 = 8;
/// Flag: the caller can keep its local transaction open.
const CAN_KEEP_OPEN: u8 = 16;

/// Flag of a lock check: the caller's local transaction holds database locks.
const CHECK_HOLDS_LOCAL_LOCKS: u8 = 1;
/// Flag of a lock check: the caller only reads, so shared locks do not block the check.
const CHECK_SHARED: u8 = 2;

pub(super) fn put_register_branch(w: &mut Writer, register: &RegisterBranch) {
    let RegisterBranch {
        xid,
        request,
        agent,
        resource,
        mode,
        locks,
        payload,
        wait_limit_ms,
        holds_local_locks,
        can_keep_open,
    } = register;
    let agent_is_requester = *agent == request.process;
    put_xid(w, *xid);
    put_request(w, *request);
    let has_modes = locks.iter().any(|lock| lock.mode != LockMode::Exclusive);
    w.u8(flags([
        (agent_is_requester, AGENT_IS_REQUESTER),
        (*holds_local_locks, HOLDS_LOCAL_LOCKS),
        (has_modes, HAS_MODES),
        (!payload.is_empty(), HAS_PAYLOAD),
        (*can_keep_open, CAN_KEEP_OPEN),
    ]));
    if !agent_is_requester {
        w.fixed(agent.0);
    }
    w.str(resource);
    put_mode(w, *mode);
    w.list(locks, |w, lock| w.bytes(&lock.key));
    if has_modes {
        locks.iter().for_each(|lock| put_lock_mode(w, &lock.mode));
    }
    w.varint((*wait_limit_ms).into());
    if !payload.is_empty() {
        w.bytes(payload);
    }
}

pub(super) fn get_register_branch(r: &mut Reader<'_>) -> Result<RegisterBranch, DecodeError> {
    let xid = get_xid(r)?;
    let request = get_request(r)?;
    let known = AGENT_IS_REQUESTER | HOLDS_LOCAL_LOCKS | HAS_MODES | HAS_PAYLOAD | CAN_KEEP_OPEN;
    let flags = get_flags(r, "set of register flags", known)?;
    let agent = if flags & AGENT_IS_REQUESTER != 0 {
        request.process
    } else {
        get_process(r)?
    };
    let resource = r.shared_str()?;
    let mode = get_mode(r)?;
    let mut locks = r.list(|r| r.shared_bytes().map(RowLock::from))?;
    if flags & HAS_MODES != 0 {
        for lock in &mut locks {
            lock.mode = get_lock_mode(r)?;
        }
    }
    let wait_limit_ms = r.small("wait limit in milliseconds")?;
    let payload = match flags & HAS_PAYLOAD {
        0 => Payload::default(),
        _ => Payload::from(r.bytes()?),
    };
    Ok(RegisterBranch {
        xid,
        request,
        agent,
        resource,
        mode,
        locks,
        payload,
        wait_limit_ms,
        holds_local_locks: flags & HOLDS_LOCAL_LOCKS != 0,
        can_keep_open: flags & CAN_KEEP_OPEN != 0,
    })
}

pub(super) fn put_check_locks(w: &mut Writer, check: &CheckLocks) {
    let CheckLocks {
        xid,
        request,
        resource,
        locks,
        shared,
        wait_limit_ms,
        holds_local_locks,
    } = check;
    w.u8(tag::CHECK_LOCKS);
    put_xid(w, *xid);
    put_request(w, *request);
    w.u8(flags([
        (*holds_local_locks, CHECK_HOLDS_LOCAL_LOCKS),
        (*shared, CHECK_SHARED),
    ]));
    w.str(resource);
    w.list(locks, |w, key| w.bytes(key));
    w.varint((*wait_limit_ms).into());
}

pub(super) fn get_check_locks(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    let xid = get_requester_xid(r)?;
    let request = get_request(r)?;
    let known = CHECK_HOLDS_LOCAL_LOCKS | CHECK_SHARED;
    let flags = get_flags(r, "set of check flags", known)?;
    Ok(Command::CheckLocks(CheckLocks {
        xid,
        request,
        resource: r.shared_str()?,
        locks: r.list(Reader::shared_bytes)?,
        shared: flags & CHECK_SHARED != 0,
        wait_limit_ms: r.small("wait limit in milliseconds")?,
        holds_local_locks: flags & CHECK_HOLDS_LOCAL_LOCKS != 0,
    }))
}
