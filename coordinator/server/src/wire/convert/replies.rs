//! Converts the state machine's replies and orders to protocol messages.

use accede_core::{self as core, BranchId, Mode, RollBackReason, Xid};
use accede_proto::v1::{self, Refusal, roll_back_reason};
use bytes::Bytes;

use super::saga;
use crate::{waits::is_retryable, wire::refusal};

pub(crate) fn lease(lease: &core::Lease, cluster: &Bytes) -> v1::Lease {
    v1::Lease {
        worker: u32::from(lease.worker.0),
        floor_ms: lease.floor_ms,
        ceiling_ms: lease.ceiling_ms,
        ttl_ms: lease.ttl_ms,
        cluster_id: cluster.clone(),
        begun_through: lease.begun_through.map_or(0, Xid::get),
        proof_key: Bytes::new(),
    }
}

pub(crate) fn registered(branch: BranchId, give_up_ms: u32, keep_open: bool) -> v1::Registered {
    v1::Registered {
        branch: branch.0,
        give_up_ms,
        keep_open,
    }
}

pub(crate) fn decision(decision: core::Decision) -> v1::Decision {
    match decision {
        core::Decision::Commit => v1::Decision::Commit,
        core::Decision::RollBack => v1::Decision::RollBack,
    }
}

pub(crate) fn status(status: core::Status) -> v1::Status {
    match status {
        core::Status::Active => v1::Status::Active,
        core::Status::PreCommitted => v1::Status::PreCommitted,
        core::Status::Delegated => v1::Status::Delegated,
        core::Status::Committing => v1::Status::Committing,
        core::Status::Committed => v1::Status::Committed,
        core::Status::RollingBack => v1::Status::RollingBack,
        core::Status::RolledBack => v1::Status::RolledBack,
        core::Status::Stuck(_) => v1::Status::Stuck,
    }
}

pub(crate) fn reason(reason: &RollBackReason) -> v1::RollBackReason {
    use roll_back_reason::Code;
    let (code, detail) = match reason {
        RollBackReason::Requested(said) => (Code::Requested, said.clone()),
        RollBackReason::TimedOut => (Code::TimedOut, String::new()),
        RollBackReason::BranchUnfinished(branch) => (
            Code::BranchUnfinished,
            format!(
                "branch {} did not report its local commit in time",
                branch.0
            ),
        ),
        RollBackReason::LeaseEnded => (Code::LeaseEnded, String::new()),
        RollBackReason::LockLost => (Code::LockLost, String::new()),
        RollBackReason::StepFailed(_, said) => (Code::StepFailed, said.clone()),
        RollBackReason::BranchFailed(branch, said) => {
            (Code::BranchFailed, format!("branch {}: {said}", branch.0))
        }
        RollBackReason::LocalCommitUnknown(branch, said) => (
            // The state machine has one command for both.
            if said.starts_with(accede_proto::LOST_WRITES)
                || said.starts_with(accede_proto::retryable::UNDONE_ROWS)
            {
                Code::BranchFailed
            } else {
                Code::LocalCommitUnknown
            },
            format!("branch {}: {said}", branch.0),
        ),
    };
    v1::RollBackReason {
        code: code.into(),
        detail,
    }
}

/// Builds the response to a commit or rollback from the decision.
pub(crate) fn decided(
    xid: Xid,
    decided: core::Decision,
    why: Option<&RollBackReason>,
) -> v1::Outcome {
    let status = match decided {
        core::Decision::Commit => v1::Status::Committing,
        core::Decision::RollBack => v1::Status::RollingBack,
    };
    v1::Outcome {
        xid: xid.get(),
        status: status.into(),
        decision: decision(decided).into(),
        reason: why.map(reason),
        retryable: why.is_some_and(is_retryable),
        hidden: false,
    }
}

/// The outcome of a transaction whose begin was answered early and then lost.
pub(crate) fn lost_begin(state: &core::State, xid: Xid) -> Option<v1::Outcome> {
    state.has_lost_begin(xid).then(|| v1::Outcome {
        status: v1::Status::RolledBack.into(),
        reason: Some(v1::RollBackReason {
            code: roll_back_reason::Code::LeaseEnded.into(),
            detail: "the coordinator failed before it had logged the begin".to_owned(),
        }),
        retryable: true,
        ..decided(xid, core::Decision::RollBack, None)
    })
}

/// The current status and decision of a transaction.
pub(crate) fn outcome(state: &core::State, xid: Xid) -> Result<v1::Outcome, Refusal> {
    let Some(transaction) = state.transaction(xid) else {
        let why = match state.whereabouts(xid) {
            core::Whereabouts::NotBegun => core::Rejection::NotBegun,
            core::Whereabouts::Known | core::Whereabouts::Forgotten => core::Rejection::Forgotten,
        };
        return lost_begin(state, xid).ok_or_else(|| refusal::of_rejection(&why, Some(xid), None));
    };
    Ok(v1::Outcome {
        xid: xid.get(),
        status: status(transaction.status()).into(),
        decision: transaction
            .decision()
            .map_or(v1::Decision::Unspecified, decision)
            .into(),
        reason: transaction.reason().map(reason),
        retryable: transaction.reason().is_some_and(is_retryable),
        hidden: transaction.is_hidden(),
    })
}

/// Which of these transactions have ended.
pub(crate) fn ended(state: &core::State, xids: &[Xid]) -> v1::Ended {
    use v1::ended::State as Wire;
    let state = |xid: &Xid| match state.transaction(*xid) {
        Some(transaction) if transaction.ended_at().is_some() => Wire::Ended,
        Some(_) => Wire::Open,
        None => match state.whereabouts(*xid) {
            core::Whereabouts::NotBegun => Wire::NeverBegun,
            core::Whereabouts::Known | core::Whereabouts::Forgotten => Wire::Ended,
        },
    };
    v1::Ended {
        states: xids.iter().map(|xid| state(xid).into()).collect(),
    }
}

/// The states of these transactions, for 3PC participants.
pub(crate) fn standing(state: &core::State, xids: &[Xid]) -> v1::Standing {
    use core::alone::{Knows, Standing};
    use v1::standing::State as Wire;
    let wire = |xid: &Xid| match state.standing(*xid) {
        // `Knows::Silence` stands for a participant that got no response, so the coordinator never
        // produces it. It is listed only to make the match exhaustive.
        Standing::Known(Knows::Undecided | Knows::Silence) => Wire::Undecided,
        Standing::Known(Knows::PreCommitted) => Wire::PreCommitted,
        Standing::Known(Knows::Committing) => Wire::Committing,
        Standing::Known(Knows::RollingBack) => Wire::RollingBack,
        Standing::NeverBegun => Wire::NeverBegun,
        Standing::Forgotten => Wire::Forgotten,
    };
    v1::Standing {
        states: xids.iter().map(|xid| wire(xid).into()).collect(),
    }
}

pub(crate) fn order(order: &core::Order) -> v1::Order {
    let action = match order.action {
        core::Action::Commit => v1::Action::Commit,
        core::Action::RollBack => v1::Action::RollBack,
        core::Action::RollBackForced => v1::Action::RollBackForced,
        core::Action::Accept => v1::Action::Accept,
        core::Action::PreCommit => v1::Action::PreCommit,
        core::Action::Run => v1::Action::Run,
        core::Action::Prepare => v1::Action::Prepare,
        core::Action::CommitOnePhase => v1::Action::CommitOnePhase,
    };
    v1::Order {
        xid: order.xid.get(),
        branch: order.branch.0,
        resource: (*order.resource).to_owned(),
        mode: mode(order.mode).into(),
        action: action.into(),
        attempt: order.attempt.0,
        epoch: order.epoch.0,
        was_done: order.was_done,
        payload: Bytes::copy_from_slice(&order.payload),
        step: order.step.as_deref().map(saga::step_order),
        is_deadlock: false,
    }
}

pub(crate) fn mode(mode: Mode) -> v1::Mode {
    match mode {
        Mode::At => v1::Mode::At,
        Mode::Xa => v1::Mode::Xa,
        Mode::Tcc => v1::Mode::Tcc,
        Mode::Saga => v1::Mode::Saga,
        Mode::ThreePhase => v1::Mode::ThreePhase,
        Mode::Message => v1::Mode::Message,
        Mode::Lock => v1::Mode::Lock,
    }
}
