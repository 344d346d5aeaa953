//! Converts between protocol messages and state machine types. Input is validated here, so the
//! state machine never sees an invalid id or an oversized name or list.

pub(crate) mod actions;
pub(crate) mod messages;
mod operator;
mod replies;
pub(crate) mod saga;
pub(crate) mod services;

use operator::check_audit_fields;
pub(crate) use operator::{forget, repair};

use std::sync::Arc;

use accede_core::{
    self as core, Attempt, BranchId, Epoch, Mode, Payload, Problem, ProcessId, Resource, Xid,
    limits as core_limits,
};
use accede_proto::v1::{self, Refusal, branch_finished, refusal::Code};

use crate::{
    limits,
    wire::{refusal, row_locks},
};

pub(crate) use replies::{
    decided, decision, ended, lease, lost_begin, mode, order, outcome, reason, registered,
    standing, status,
};

pub(crate) type Checked<T> = Result<T, Box<Refusal>>;

/// Validates an XID.
pub(crate) fn xid(bits: u64) -> Checked<Xid> {
    Xid::new(bits).ok_or_else(|| {
        Box::new(refusal::invalid(format!(
            "{bits:016x} is not a transaction id: it must be above zero and below 2^63"
        )))
    })
}

/// Converts an XID for the protocol, in which 0 means a local transaction outside any global one.
pub(crate) fn on_wire(xid: Xid) -> u64 {
    if xid.is_outside() { 0 } else { xid.get() }
}

/// Parses the XID of a row lock request, in which 0 means a local transaction outside any global
/// one.
fn asker(bits: u64, request: core::RequestId) -> Checked<Xid> {
    match bits {
        0 => Ok(Xid::outside(request)),
        bits => xid(bits),
    }
}

/// Validates the random id of a process.
pub(crate) fn process(number: u64) -> Checked<ProcessId> {
    if number == 0 {
        return Err(Box::new(refusal::invalid(
            "the process number is missing: send a random number above zero that stays the \
             same for the life of the process",
        )));
    }
    Ok(ProcessId(number))
}

/// Refuses a size or count that exceeds its limit.
pub(crate) fn at_most(what: &str, found: usize, limit: usize) -> Checked<()> {
    if found <= limit {
        Ok(())
    } else {
        Err(refusal::too_large(what, found, limit).into())
    }
}

/// Whether the bytes can be sent to a callback as JSON. Empty bytes stand for null.
fn is_json(bytes: &[u8]) -> bool {
    bytes.is_empty() || serde_json::from_slice::<&serde_json::value::RawValue>(bytes).is_ok()
}

/// Checks the length of a display name.
pub(crate) fn name(what: &str, text: String) -> Checked<String> {
    if text.len() > core_limits::MAX_NAME_BYTES {
        return Err(Box::new(refusal::too_large(
            &format!("the {what} (in bytes)"),
            text.len(),
            core_limits::MAX_NAME_BYTES,
        )));
    }
    Ok(text)
}

/// Truncates a text to at most `most` bytes, at a character boundary.
pub(crate) fn truncate(mut text: String, most: usize) -> String {
    if text.len() > most {
        text.truncate(text.floor_char_boundary(most));
    }
    text
}

pub(crate) fn resource(text: &str) -> Checked<Resource> {
    if text.is_empty() {
        return Err(Box::new(refusal::invalid("the resource name is missing")));
    }
    at_most(
        "the resource name (in bytes)",
        text.len(),
        core_limits::MAX_NAME_BYTES,
    )?;
    Ok(Arc::from(text))
}

fn branch(number: u32) -> Checked<BranchId> {
    if number == 0 {
        return Err(Box::new(refusal::invalid(
            "the branch number is missing: branches are numbered from 1",
        )));
    }
    Ok(BranchId(number))
}

fn request_id(id: Option<v1::RequestId>) -> Checked<core::RequestId> {
    let missing = || {
        Box::new(refusal::invalid(
            "the request id is missing: send the process number and a counter, and reuse them \
             for retries",
        ))
    };
    let id = id.ok_or_else(missing)?;
    Ok(core::RequestId {
        process: process(id.client)?,
        sequence: id.sequence,
    })
}

/// Checks that the client's cluster id matches ours. An empty id means that the client has none
/// yet.
pub(crate) fn cluster(theirs: &[u8], ours: &[u8]) -> Checked<()> {
    if theirs.is_empty() || theirs == ours {
        return Ok(());
    }
    let text = |id: &[u8]| {
        <[u8; 16]>::try_from(id).map_or_else(
            |_| format!("of {} bytes instead of 16", id.len()),
            |id| uuid::Uuid::from_bytes(id).simple().to_string(),
        )
    };
    Err(Box::new(refusal::new(
        Code::OtherCluster,
        format!(
            "this coordinator belongs to cluster {}, but the client to cluster {}; correct \
             the coordinator's address or, if it was started with a new data directory, move \
             the services' databases to it with `accede schema adopt URL`",
            text(ours),
            text(theirs)
        ),
    )))
}

pub(crate) fn begin(begin: v1::Begin, process: ProcessId) -> Checked<core::Begin> {
    let xid = xid(begin.xid)?;
    begin_parts(xid, begin.name, begin.timeout_ms, begin.parent, process)
}

pub(crate) fn begin_parts(
    xid: Xid,
    text: String,
    timeout_ms: u32,
    parent: u64,
    process: ProcessId,
) -> Checked<core::Begin> {
    if timeout_ms == 0 {
        return Err(Box::new(refusal::invalid(format!(
            "transaction {xid} has no timeout; set one of at least 1 ms"
        ))));
    }
    if timeout_ms > core_limits::MAX_TIMEOUT_MS {
        return Err(Box::new(refusal::too_large(
            "the timeout (in ms)",
            timeout_ms as usize,
            core_limits::MAX_TIMEOUT_MS as usize,
        )));
    }
    Ok(core::Begin {
        process,
        xid,
        name: name("transaction's name", text)?.into(),
        timeout_ms,
        parent: if parent == 0 {
            None
        } else {
            Some(self::xid(parent)?)
        },
    })
}

pub(crate) fn register(
    wire: &v1::RegisterBranch,
    agent: ProcessId,
    resource: Resource,
) -> Checked<core::RegisterBranch> {
    // Check the payload's size before copying it.
    at_most(
        "the branch's payload (in bytes)",
        wire.payload.len(),
        core_limits::MAX_PAYLOAD_BYTES,
    )?;
    Ok(core::RegisterBranch {
        xid: xid(wire.xid)?,
        request: request_id(wire.request)?,
        agent,
        resource,
        mode: registered_mode(wire)?,
        locks: row_locks::wanted(wire)?,
        payload: Payload::from(&wire.payload[..]),
        wait_limit_ms: wire.wait_limit_ms.min(core_limits::MAX_LOCK_WAIT_MS),
        holds_local_locks: wire.holds_local_locks,
        can_keep_open: wire.can_keep_open,
    })
}

pub(crate) fn hold(
    wire: v1::HoldBranch,
    agent: ProcessId,
    resource: Resource,
) -> Checked<core::HoldBranch> {
    let holder = wire.holder.unwrap_or_default().data;
    at_most(
        "the holder (in bytes)",
        holder.len(),
        core_limits::MAX_HOLDER_BYTES,
    )?;
    Ok(core::HoldBranch {
        xid: xid(wire.xid)?,
        request: request_id(wire.request)?,
        agent,
        resource,
        commits_last: wire.commits_last,
        holder: Payload::from(&holder[..]),
    })
}

fn registered_mode(wire: &v1::RegisterBranch) -> Checked<Mode> {
    match wire.mode() {
        v1::Mode::At => Ok(Mode::At),
        v1::Mode::Xa => Ok(Mode::Xa),
        v1::Mode::Tcc => Ok(Mode::Tcc),
        v1::Mode::Saga => Ok(Mode::Saga),
        v1::Mode::ThreePhase => Ok(Mode::ThreePhase),
        v1::Mode::Unspecified | v1::Mode::Message | v1::Mode::Lock => {
            let known = Mode::ALL.into_iter().filter(|mode| mode.is_registered());
            let known = known.map(|known| format!("{} ({})", known.as_str(), mode(known) as i32));
            let known: Vec<String> = known.collect();
            Err(Box::new(refusal::invalid(format!(
                "no branch can join in mode {}; this coordinator supports {}",
                wire.mode,
                known.join(", ")
            ))))
        }
    }
}

pub(crate) fn check_locks(
    wire: &v1::CheckRowLocks,
    resource: Resource,
) -> Checked<core::CheckLocks> {
    let request = request_id(wire.request)?;
    Ok(core::CheckLocks {
        xid: asker(wire.xid, request)?,
        request,
        resource,
        locks: row_locks::keys(&wire.row_locks)?,
        shared: wire.shared,
        wait_limit_ms: wire.wait_limit_ms.min(core_limits::MAX_LOCK_WAIT_MS),
        holds_local_locks: wire.holds_local_locks,
    })
}

pub(crate) fn done(wire: v1::BranchDone) -> Checked<core::BranchDone> {
    Ok(core::BranchDone {
        xid: xid(wire.xid)?,
        branch: branch(wire.branch)?,
    })
}

pub(crate) fn withdrawn(wire: &v1::BranchWithdrawn) -> Checked<core::WithdrawBranch> {
    let request = request_id(wire.request)?;
    Ok(core::WithdrawBranch {
        xid: asker(wire.xid, request)?,
        request,
    })
}

pub(crate) fn doomed(wire: v1::BranchDoomed) -> Checked<core::DoomBranch> {
    Ok(core::DoomBranch {
        xid: xid(wire.xid)?,
        branch: branch(wire.branch)?,
        detail: truncate(wire.detail, limits::DETAIL_BYTES),
    })
}

pub(crate) fn blocked(wire: v1::BranchBlocked) -> Checked<core::Blocked> {
    Ok(core::Blocked {
        xid: xid(wire.xid)?,
    })
}

/// Converts a report of what an undo waits for, and truncates its text.
pub(crate) fn undo_wait(wire: v1::UndoWait) -> Checked<((Xid, BranchId), String)> {
    let key = (xid(wire.xid)?, branch(wire.branch)?);
    Ok((key, truncate(wire.waits_for, limits::DETAIL_BYTES)))
}

/// Checks the size of a report of lock waits, and truncates its texts.
pub(crate) fn lock_waits(mut wire: v1::LockWaitsSeen) -> Checked<v1::LockWaitsSeen> {
    let sessions = &mut wire.sessions;
    let blockers = sessions.iter().map(|one| one.blocked_by.len()).sum();
    at_most(
        "the list of sessions",
        sessions.len(),
        limits::REPORTED_SESSIONS,
    )?;
    at_most("the list of blockers", blockers, limits::REPORTED_BLOCKERS)?;
    for one in sessions {
        for text in [
            &mut one.role,
            &mut one.application,
            &mut one.address,
            &mut one.state,
            &mut one.lock,
        ] {
            text.truncate(text.floor_char_boundary(2 * core_limits::MAX_NAME_BYTES));
        }
    }
    Ok(wire)
}

pub(crate) fn roll_back(wire: v1::RollBackRequest) -> Checked<core::RollBack> {
    Ok(core::RollBack {
        xid: xid(wire.xid)?,
        detail: truncate(wire.reason, limits::DETAIL_BYTES),
    })
}

/// Converts an agent's report about an order. The returned flag is true if the agent is still
/// working on the order.
pub(crate) fn finished(wire: v1::BranchFinished) -> Checked<(core::FinishBranch, bool)> {
    use branch_finished::Result as Wire;
    let (outcome, in_progress) = match wire.result {
        Some(Wire::Finished(_)) => (core::Outcome::Finished, false),
        Some(Wire::InProgress(_)) => (core::Outcome::Finished, true),
        Some(Wire::Failed(failure)) => (core::Outcome::Failed(problem(failure)), false),
        Some(Wire::Unavailable(failure)) => (core::Outcome::Unavailable(problem(failure)), false),
        Some(Wire::Stuck(failure)) => (core::Outcome::Stuck(problem(failure)), false),
        Some(Wire::PreCommitted(_)) => (core::Outcome::PreCommitted, false),
        Some(Wire::Prepared(_)) => (core::Outcome::Prepared, false),
        Some(Wire::Ran(ran)) => (saga::ran(&ran), false),
        Some(Wire::Refused(failure)) => (core::Outcome::Refused(problem(failure)), false),
        None => {
            return Err(Box::new(refusal::invalid(
                "the result of the order is missing or of a kind that this coordinator does not know",
            )));
        }
    };
    let finish = core::FinishBranch {
        xid: xid(wire.xid)?,
        branch: branch(wire.branch)?,
        attempt: Attempt(wire.attempt),
        epoch: Epoch(wire.epoch),
        outcome,
    };
    Ok((finish, in_progress))
}

fn problem(wire: v1::PhaseTwoFailure) -> Problem {
    let most = core_limits::MAX_PROBLEM_BYTES;
    Problem {
        reason: truncate(wire.reason, most),
        difference: truncate(wire.difference, most),
        // Omit an oversized SQL repair statement, because a truncated one is worse than none.
        repair_statement: if wire.repair_statement.len() > most {
            String::new()
        } else {
            wire.repair_statement
        },
    }
}

/// Parses the database id of a resource. Returns `None` if the resource is a named action instead
/// of a database.
pub(crate) fn database_id(bytes: &[u8], resource: &str) -> Checked<Option<core::DatabaseId>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    bytes.try_into().map(Some).map_err(|_| {
        Box::new(refusal::invalid(format!(
            "the database id of resource {resource:?} has {} bytes instead of 16, or none for an action",
            bytes.len()
        )))
    })
}

// The conversions below are for responses.

pub(crate) fn repair_verb(verb: core::RepairVerb) -> v1::RepairVerb {
    match verb {
        core::RepairVerb::Retry => v1::RepairVerb::Retry,
        core::RepairVerb::Apply => v1::RepairVerb::Apply,
        core::RepairVerb::Accept => v1::RepairVerb::Accept,
        core::RepairVerb::Skip => v1::RepairVerb::Skip,
    }
}
