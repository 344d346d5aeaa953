//! Maps commands, reasons and statuses to label values.

use accede_core::{Command, Counts, RollBackReason, StepOver};
use accede_proto::v1::refusal::Code;

/// The metric label for each kind of command, in the order of [`verb`].
pub(super) const VERBS: [&str; 47] = [
    "take_office",
    "lease_worker",
    "end_lease",
    "begin",
    "bind_resource",
    "register_branch",
    "check_locks",
    "branch_done",
    "withdraw_branch",
    "doom_branch",
    "commit",
    "roll_back",
    "finish_branch",
    "expire",
    "repair",
    "blocked",
    "name_action",
    "start_saga",
    "forget_resource",
    "subscribe",
    "publish",
    "remove_subscription",
    "subscribe_url",
    "prepare_message",
    "drop_message",
    "trace",
    "amend_branch",
    "begin_keyed",
    "add_branch",
    "begin_under_lock",
    "take_lock",
    "renew_lock",
    "claim_key",
    "commit_with_result",
    "lease_for_ids",
    "take_numbers",
    "raise_level",
    "amend_keyed",
    "configure_subscription",
    "expect_relay",
    "limit_branches",
    "stop_keyed",
    "place_database",
    "name_client",
    "note_rewind",
    "set_proof_key",
    "waive_proof",
];

pub(super) fn verb(command: &Command) -> usize {
    match command {
        Command::TakeOffice(_) => 0,
        Command::LeaseWorker(_) => 1,
        Command::EndLease(_) => 2,
        Command::Begin(_) => 3,
        Command::BindResource(_) => 4,
        Command::RegisterBranch(_) | Command::RegisterOwned(_) | Command::HoldBranch(_) => 5,
        Command::CheckLocks(_) => 6,
        Command::BranchDone(_) | Command::EndAction(_) => 7,
        Command::WithdrawBranch(_) => 8,
        Command::DoomBranch(_) => 9,
        Command::Commit(_) => 10,
        Command::RollBack(_) => 11,
        Command::FinishBranch(_) => 12,
        Command::Expire => 13,
        Command::Repair(_) => 14,
        Command::Blocked(_) => 15,
        Command::NameAction(_) => 16,
        Command::StartSaga(_) => 17,
        Command::ForgetResource(_) => 18,
        Command::Subscribe(_) => 19,
        Command::Publish(_) => 20,
        Command::RemoveSubscription(_) => 21,
        Command::SubscribeUrl(_) => 22,
        Command::PrepareMessage(_) => 23,
        Command::DropMessage(_) => 24,
        Command::Trace(_) => 25,
        Command::AmendBranch(_) => 26,
        Command::BeginKeyed(_) => 27,
        Command::AddBranch(_) | Command::AddAction(_) => 28,
        Command::BeginUnderLock(_) => 29,
        Command::TakeLock(_) => 30,
        Command::RenewLock(_) => 31,
        Command::ClaimKey(_) => 32,
        Command::CommitWithResult(_) => 33,
        Command::LeaseForIds(_) => 34,
        Command::TakeNumbers(_) => 35,
        Command::RaiseLevel(_) => 36,
        Command::AmendKeyed(_) => 37,
        Command::ConfigureSubscription(_) => 38,
        Command::ExpectRelay(_) => 39,
        Command::LimitBranches(_) => 40,
        Command::StopKeyed(_) => 41,
        Command::PlaceDatabase(..) => 42,
        Command::NameClient(..) => 43,
        Command::NoteRewind(_) => 44,
        Command::SetProofKey(_) => 45,
        Command::WaiveProof(_) => 46,
    }
}

/// The reasons of rollbacks, in the order of [`reason`].
pub(super) const REASONS: [&str; 8] = [
    "requested",
    "timed_out",
    "branch_unfinished",
    "lease_ended",
    "local_commit_unknown",
    "step_failed",
    "branch_failed",
    "lock_lost",
];

pub(super) fn reason(reason: &RollBackReason) -> usize {
    match reason {
        RollBackReason::Requested(_) => 0,
        RollBackReason::TimedOut => 1,
        RollBackReason::BranchUnfinished(_) => 2,
        RollBackReason::LeaseEnded => 3,
        RollBackReason::LocalCommitUnknown(..) => 4,
        RollBackReason::StepFailed(..) => 5,
        RollBackReason::BranchFailed(..) => 6,
        RollBackReason::LockLost => 7,
    }
}

pub(crate) fn reason_word(of: &RollBackReason) -> &'static str {
    REASONS[reason(of)]
}

/// The outcomes of saga step attempts, in the order of [`StepOver::ALL`].
pub(super) const STEPS: [&str; StepOver::ALL.len()] =
    ["done", "failed", "unavailable", "timed_out", "refused"];

/// The reasons why a transaction can be missing from the archive.
pub(super) const LEFT_OUT: [&str; 3] = ["behind", "forgotten", "failed"];

/// The highest refusal code. Codes are numbered from 0.
pub(super) const LAST_CODE: Code = Code::OtherSaga;

/// Statuses, in the order in which [`Reading`] fills them.
pub(crate) const STATUSES: [&str; 8] = [
    "active",
    "delegated",
    "pre_committed",
    "committing",
    "committed",
    "rolling_back",
    "rolled_back",
    "stuck",
];

/// Counts by status, in the order of [`STATUSES`].
pub(crate) fn by_status(counts: &Counts) -> [u64; 8] {
    [
        counts.active,
        counts.delegated,
        counts.pre_committed,
        counts.committing,
        counts.committed,
        counts.rolling_back,
        counts.rolled_back,
        counts.stuck,
    ]
}
