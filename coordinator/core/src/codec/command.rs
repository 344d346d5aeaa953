//! Encodes and decodes commands.

use alloc::boxed::Box;

use super::{
    DecodeError, Reader, Writer,
    id::{
        get_branch_id, get_process, get_request, get_requester_xid, get_worker, get_xid,
        put_request, put_xid,
    },
    message::{
        get_delivery_settings, get_drop_message, get_prepare_message, get_publish,
        get_remove_subscription, get_subscribe, get_subscribe_url, put_delivery_settings,
        put_drop_message, put_prepare_message, put_publish, put_remove_subscription, put_subscribe,
        put_subscribe_url,
    },
    request::{get_check_locks, get_register_branch, put_check_locks, put_register_branch},
    saga::{get_start_saga, put_start_saga},
    tag,
};
use crate::{
    callback_action::{AddAction, EndAction},
    command::{
        AmendBranch, Begin, BindResource, Blocked, BranchDone, Command, Commit,
        ConfigureSubscription, DoomBranch, EndLease, FinishBranch, ForgetResource, LeaseWorker,
        NameAction, Outcome, Problem, RegisterOwned, Repair, RepairVerb, RollBack, TakeNumbers,
        TakeOffice, Trace, WithdrawBranch,
    },
    held::HoldBranch,
    id::{Attempt, BranchId, Epoch, Xid},
    keyed::{AddBranch, AmendKeyed, BeginKeyed, StopKeyed},
    mode::Mode,
    named_lock::{BeginUnderLock, RenewLock, TakeLock},
    once::{ClaimKey, CommitWithResult},
    payload::Payload,
    place::Place,
    retention::{Retention, get_retention, put_retention},
    timeline::TraceParent,
};

pub(crate) fn put_command(w: &mut Writer, command: &Command) {
    match command {
        Command::TakeOffice(TakeOffice { retention }) => {
            w.u8(tag::TAKE_OFFICE);
            put_retention(w, *retention);
        }
        Command::RaiseLevel(level) => {
            w.u8(tag::RAISE_LEVEL);
            w.varint((*level).into());
        }
        Command::Expire => w.u8(tag::EXPIRE),
        Command::LeaseWorker(LeaseWorker {
            process,
            name,
            worker,
        }) => {
            w.u8(tag::LEASE_WORKER);
            w.fixed(process.0);
            w.str(name);
            w.option(*worker, |w, worker| w.varint(worker.0.into()));
        }
        Command::EndLease(EndLease { process, worker }) => {
            w.u8(tag::END_LEASE);
            w.fixed(process.0);
            w.varint(worker.0.into());
        }
        Command::Begin(begin) => {
            w.u8(tag::BEGIN);
            put_begin(w, begin);
        }
        Command::BeginUnderLock(under) => {
            w.u8(tag::BEGIN_UNDER_LOCK);
            put_begin(w, &under.begin);
            put_xid(w, under.lock);
        }
        Command::TakeLock(take) => {
            w.u8(tag::TAKE_LOCK);
            TakeLock::put(w, take);
        }
        Command::RenewLock(renew) => {
            w.u8(tag::RENEW_LOCK);
            put_xid(w, renew.xid);
        }
        Command::ClaimKey(claim) => {
            w.u8(tag::CLAIM_KEY);
            put_xid(w, claim.xid);
            w.str(&claim.key);
            w.fixed(claim.content);
        }
        Command::CommitWithResult(commit) => {
            w.u8(tag::COMMIT_WITH_RESULT);
            put_xid(w, commit.xid);
            w.bytes(&commit.result);
        }
        Command::LeaseForIds(process) => {
            w.u8(tag::LEASE_FOR_IDS);
            w.fixed(process.0);
        }
        Command::TakeNumbers(take) => {
            w.u8(tag::TAKE_NUMBERS);
            w.str(&take.sequence);
            w.varint(take.count.into());
            w.varint(take.above);
        }
        Command::BindResource(BindResource { resource, database }) => {
            w.u8(tag::BIND_RESOURCE);
            w.str(resource);
            w.raw(database);
        }
        Command::NameAction(NameAction { action }) => {
            w.u8(tag::NAME_ACTION);
            w.str(action);
        }
        Command::ForgetResource(ForgetResource {
            resource,
            by,
            reason,
        }) => {
            w.u8(tag::FORGET_RESOURCE);
            w.str(resource);
            w.str(by);
            w.str(reason);
        }
        Command::RegisterBranch(register) => {
            w.u8(tag::REGISTER_BRANCH);
            put_register_branch(w, register);
        }
        Command::RegisterOwned(owned) => {
            w.u8(tag::REGISTER_OWNED);
            put_register_branch(w, &owned.register);
            w.str(&owned.application);
        }
        Command::HoldBranch(hold) => {
            w.u8(tag::HOLD_BRANCH);
            HoldBranch::put(w, hold);
        }
        Command::AddAction(add) => {
            w.u8(tag::ADD_ACTION);
            AddAction::put(w, add);
        }
        Command::EndAction(end) => {
            w.u8(tag::END_ACTION);
            EndAction::put(w, end);
        }
        Command::CheckLocks(check) => put_check_locks(w, check),
        Command::BranchDone(BranchDone { xid, branch }) => {
            put_branch(w, tag::BRANCH_DONE, *xid, *branch);
        }
        Command::WithdrawBranch(WithdrawBranch { xid, request }) => {
            w.u8(tag::WITHDRAW_BRANCH);
            put_xid(w, *xid);
            put_request(w, *request);
        }
        Command::DoomBranch(DoomBranch {
            xid,
            branch,
            detail,
        }) => {
            put_branch(w, tag::DOOM_BRANCH, *xid, *branch);
            w.str(detail);
        }
        Command::Blocked(Blocked { xid }) => {
            w.u8(tag::BLOCKED);
            put_xid(w, *xid);
        }
        Command::Commit(Commit { xid }) => {
            w.u8(tag::COMMIT);
            put_xid(w, *xid);
        }
        Command::RollBack(RollBack { xid, detail }) => {
            w.u8(tag::ROLL_BACK);
            put_xid(w, *xid);
            w.str(detail);
        }
        Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt,
            epoch,
            outcome,
        }) => {
            put_branch(w, tag::FINISH_BRANCH, *xid, *branch);
            w.varint(attempt.0.into());
            w.varint(epoch.0);
            put_outcome(w, outcome);
        }
        Command::Repair(Repair {
            xid,
            branch,
            verb,
            by,
            reason,
        }) => {
            w.u8(tag::REPAIR);
            put_xid(w, *xid);
            w.option(*branch, |w, branch| w.varint(branch.0.into()));
            put_repair_verb(w, *verb);
            w.str(by);
            w.str(reason);
        }
        Command::StartSaga(start) => {
            w.u8(tag::START_SAGA);
            put_start_saga(w, start);
        }
        Command::Subscribe(subscribe) => {
            w.u8(tag::SUBSCRIBE);
            put_subscribe(w, subscribe);
        }
        Command::Publish(publish) => {
            w.u8(tag::PUBLISH);
            put_publish(w, publish);
        }
        Command::SubscribeUrl(subscribe) => {
            w.u8(tag::SUBSCRIBE_URL);
            put_subscribe_url(w, subscribe);
        }
        Command::PrepareMessage(prepare) => {
            w.u8(tag::PREPARE_MESSAGE);
            put_prepare_message(w, prepare);
        }
        Command::BeginKeyed(begin) => {
            w.u8(tag::BEGIN_KEYED);
            BeginKeyed::put(w, begin);
        }
        Command::AmendKeyed(amend) => {
            w.u8(tag::AMEND_KEYED);
            AmendKeyed::put(w, amend);
        }
        Command::AddBranch(add) => {
            w.u8(tag::ADD_BRANCH);
            AddBranch::put(w, add);
        }
        Command::AmendBranch(amend) => {
            w.u8(tag::AMEND_BRANCH);
            put_xid(w, amend.xid);
            w.varint(amend.branch.0.into());
            w.bytes(&amend.payload);
        }
        Command::Trace(Trace { xid, parent }) => {
            w.u8(tag::TRACE);
            put_xid(w, *xid);
            TraceParent::put(w, parent);
        }
        Command::ConfigureSubscription(configure) => {
            w.u8(tag::CONFIGURE_SUBSCRIPTION);
            w.str(&configure.name);
            put_delivery_settings(w, configure.settings);
        }
        Command::LimitBranches(max_count) => {
            w.u8(tag::LIMIT_BRANCHES);
            w.varint((*max_count).into());
        }
        Command::StopKeyed(stop) => {
            w.u8(tag::STOP_KEYED);
            put_xid(w, stop.xid);
            w.str(&stop.by);
            w.str(&stop.reason);
        }
        Command::PlaceDatabase(database, place) => {
            w.u8(tag::PLACE_DATABASE);
            w.raw(database);
            place.put(w);
        }
        Command::NameClient(xid, client) => {
            w.u8(tag::NAME_CLIENT);
            put_xid(w, *xid);
            w.str(client);
        }
        Command::NoteRewind(epoch) => {
            w.u8(tag::NOTE_REWIND);
            w.varint(epoch.0);
        }
        Command::SetProofKey(key) => {
            w.u8(tag::SET_PROOF_KEY);
            w.raw(key);
        }
        Command::WaiveProof(xid) => {
            w.u8(tag::WAIVE_PROOF);
            put_xid(w, *xid);
        }
        Command::ExpectRelay(database) => {
            w.u8(tag::EXPECT_RELAY);
            w.str(database);
        }
        Command::DropMessage(drop) => {
            w.u8(tag::DROP_MESSAGE);
            put_drop_message(w, drop);
        }
        Command::RemoveSubscription(remove) => {
            w.u8(tag::REMOVE_SUBSCRIPTION);
            put_remove_subscription(w, remove);
        }
    }
}

pub(crate) fn get_command(r: &mut Reader<'_>) -> Result<Command, DecodeError> {
    Ok(match r.u8()? {
        tag::TAKE_OFFICE_LEGACY => Command::TakeOffice(TakeOffice {
            retention: Retention::LEGACY,
        }),
        tag::TAKE_OFFICE => Command::TakeOffice(TakeOffice {
            retention: get_retention(r)?,
        }),
        tag::RAISE_LEVEL => Command::RaiseLevel(r.small("level")?),
        tag::EXPIRE => Command::Expire,
        tag::LEASE_WORKER => Command::LeaseWorker(LeaseWorker {
            process: get_process(r)?,
            name: r.string()?,
            worker: r.option(get_worker)?,
        }),
        tag::END_LEASE => Command::EndLease(EndLease {
            process: get_process(r)?,
            worker: get_worker(r)?,
        }),
        tag::BEGIN => Command::Begin(get_begin(r)?),
        tag::BEGIN_UNDER_LOCK => Command::BeginUnderLock(BeginUnderLock {
            begin: get_begin(r)?,
            lock: get_xid(r)?,
        }),
        tag::TAKE_LOCK => Command::TakeLock(TakeLock::get(r)?),
        tag::RENEW_LOCK => Command::RenewLock(RenewLock { xid: get_xid(r)? }),
        tag::CLAIM_KEY => Command::ClaimKey(ClaimKey {
            xid: get_xid(r)?,
            key: r.str()?.into(),
            content: r.fixed()?,
        }),
        tag::COMMIT_WITH_RESULT => Command::CommitWithResult(CommitWithResult {
            xid: get_xid(r)?,
            result: r.bytes()?.into(),
        }),
        tag::LEASE_FOR_IDS => Command::LeaseForIds(get_process(r)?),
        tag::TAKE_NUMBERS => Command::TakeNumbers(TakeNumbers {
            sequence: r.str()?.into(),
            count: r.small("count of numbers")?,
            above: r.varint()?,
        }),
        tag::BEGIN_KEYED => Command::BeginKeyed(BeginKeyed::get(r)?.into()),
        tag::AMEND_KEYED => Command::AmendKeyed(AmendKeyed::get(r)?),
        tag::CONFIGURE_SUBSCRIPTION => Command::ConfigureSubscription(ConfigureSubscription {
            name: r.shared_str()?,
            settings: get_delivery_settings(r)?,
        }),
        tag::LIMIT_BRANCHES => Command::LimitBranches(r.small("limit of branches")?),
        tag::STOP_KEYED => Command::StopKeyed(StopKeyed {
            xid: get_xid(r)?,
            by: r.str()?.into(),
            reason: r.str()?.into(),
        }),
        tag::PLACE_DATABASE => Command::PlaceDatabase(r.array()?, Place::get(r)?.into()),
        tag::NAME_CLIENT => Command::NameClient(get_xid(r)?, r.shared_str()?),
        tag::NOTE_REWIND => Command::NoteRewind(Epoch(r.varint()?)),
        tag::SET_PROOF_KEY => Command::SetProofKey(r.array()?),
        tag::WAIVE_PROOF => Command::WaiveProof(get_xid(r)?),
        tag::EXPECT_RELAY => Command::ExpectRelay(r.shared_str()?),
        tag::ADD_BRANCH => Command::AddBranch(AddBranch::get(r)?),
        tag::AMEND_BRANCH => Command::AmendBranch(AmendBranch {
            xid: get_xid(r)?,
            branch: get_branch_id(r)?,
            payload: Payload::from(r.bytes()?),
        }),
        tag::TRACE => Command::Trace(Trace {
            xid: get_xid(r)?,
            parent: TraceParent::get(r)?,
        }),
        tag::BIND_RESOURCE => Command::BindResource(BindResource {
            resource: r.shared_str()?,
            database: r.array()?,
        }),
        tag::NAME_ACTION => Command::NameAction(NameAction {
            action: r.shared_str()?,
        }),
        tag::FORGET_RESOURCE => Command::ForgetResource(ForgetResource {
            resource: r.shared_str()?,
            by: r.string()?,
            reason: r.string()?,
        }),
        tag::REGISTER_BRANCH => Command::RegisterBranch(get_register_branch(r)?),
        tag::REGISTER_OWNED => Command::RegisterOwned(Box::new(RegisterOwned {
            register: get_register_branch(r)?,
            application: r.shared_str()?,
        })),
        tag::ADD_ACTION => Command::AddAction(AddAction::get(r)?),
        tag::END_ACTION => Command::EndAction(EndAction::get(r)?),
        tag::HOLD_BRANCH => Command::HoldBranch(HoldBranch::get(r)?),
        tag::CHECK_LOCKS => get_check_locks(r)?,
        tag::BRANCH_DONE => Command::BranchDone(BranchDone {
            xid: get_xid(r)?,
            branch: get_branch_id(r)?,
        }),
        tag::WITHDRAW_BRANCH => Command::WithdrawBranch(WithdrawBranch {
            xid: get_requester_xid(r)?,
            request: get_request(r)?,
        }),
        tag::DOOM_BRANCH => Command::DoomBranch(DoomBranch {
            xid: get_xid(r)?,
            branch: get_branch_id(r)?,
            detail: r.string()?,
        }),
        tag::BLOCKED => Command::Blocked(Blocked { xid: get_xid(r)? }),
        tag::COMMIT => Command::Commit(Commit { xid: get_xid(r)? }),
        tag::ROLL_BACK => Command::RollBack(RollBack {
            xid: get_xid(r)?,
            detail: r.string()?,
        }),
        tag::FINISH_BRANCH => Command::FinishBranch(FinishBranch {
            xid: get_xid(r)?,
            branch: get_branch_id(r)?,
            attempt: Attempt(r.small("attempt")?),
            epoch: Epoch(r.varint()?),
            outcome: get_outcome(r)?,
        }),
        tag::REPAIR => Command::Repair(Repair {
            xid: get_xid(r)?,
            branch: r.option(get_branch_id)?,
            verb: get_repair_verb(r)?,
            by: r.string()?,
            reason: r.string()?,
        }),
        tag::START_SAGA => get_start_saga(r)?,
        tag::SUBSCRIBE => Command::Subscribe(get_subscribe(r)?),
        tag::PUBLISH => get_publish(r)?,
        tag::REMOVE_SUBSCRIPTION => get_remove_subscription(r)?,
        tag::SUBSCRIBE_URL => get_subscribe_url(r)?,
        tag::PREPARE_MESSAGE => get_prepare_message(r)?,
        tag::DROP_MESSAGE => get_drop_message(r)?,
        tag => {
            return Err(DecodeError::UnknownTag {
                what: "command",
                tag,
            });
        }
    })
}

fn put_begin(w: &mut Writer, begin: &Begin) {
    w.fixed(begin.process.0);
    put_xid(w, begin.xid);
    w.str(&begin.name);
    w.varint(begin.timeout_ms.into());
    w.option(begin.parent, put_xid);
}

fn get_begin(r: &mut Reader<'_>) -> Result<Begin, DecodeError> {
    Ok(Begin {
        process: get_process(r)?,
        xid: get_xid(r)?,
        name: r.shared_str()?,
        timeout_ms: r.small("timeout in milliseconds")?,
        parent: r.option(get_xid)?,
    })
}

pub(crate) fn put_mode(w: &mut Writer, mode: Mode) {
    w.u8(match mode {
        Mode::At => 1,
        Mode::Xa => 2,
        Mode::Tcc => 3,
        Mode::Saga => 4,
        Mode::ThreePhase => 5,
        Mode::Message => 6,
        Mode::Lock => 7,
    });
}

pub(crate) fn get_mode(r: &mut Reader<'_>) -> Result<Mode, DecodeError> {
    Ok(match r.u8()? {
        1 => Mode::At,
        2 => Mode::Xa,
        3 => Mode::Tcc,
        4 => Mode::Saga,
        5 => Mode::ThreePhase,
        6 => Mode::Message,
        7 => Mode::Lock,
        tag => return Err(DecodeError::UnknownTag { what: "mode", tag }),
    })
}

pub(super) fn flags<const N: usize>(flags: [(bool, u8); N]) -> u8 {
    flags
        .iter()
        .filter(|(set, _)| *set)
        .fold(0, |all, (_, flag)| all | flag)
}

pub(super) fn get_flags(
    r: &mut Reader<'_>,
    what: &'static str,
    known: u8,
) -> Result<u8, DecodeError> {
    let flags = r.u8()?;
    if flags & !known != 0 {
        return Err(DecodeError::UnknownTag { what, tag: flags });
    }
    Ok(flags)
}

fn put_outcome(w: &mut Writer, outcome: &Outcome) {
    let (tag, problem) = match outcome {
        Outcome::Finished => return w.u8(1),
        Outcome::Failed(problem) => (2, problem),
        Outcome::Unavailable(problem) => (3, problem),
        Outcome::Stuck(problem) => (4, problem),
        Outcome::PreCommitted => return w.u8(8),
        Outcome::Prepared => return w.u8(9),
        Outcome::Ran(result) => {
            w.u8(5);
            return w.bytes(result);
        }
        Outcome::Refused(problem) => (6, problem),
        Outcome::Later(problem, after_ms) => {
            w.u8(7);
            put_problem(w, problem);
            return w.varint((*after_ms).into());
        }
    };
    w.u8(tag);
    put_problem(w, problem);
}

fn get_outcome(r: &mut Reader<'_>) -> Result<Outcome, DecodeError> {
    Ok(match r.u8()? {
        1 => Outcome::Finished,
        2 => Outcome::Failed(get_problem(r)?),
        3 => Outcome::Unavailable(get_problem(r)?),
        4 => Outcome::Stuck(get_problem(r)?),
        8 => Outcome::PreCommitted,
        9 => Outcome::Prepared,
        5 => Outcome::Ran(Payload::from(r.bytes()?)),
        6 => Outcome::Refused(get_problem(r)?),
        7 => Outcome::Later(get_problem(r)?, r.small("time in milliseconds")?),
        tag => {
            return Err(DecodeError::UnknownTag {
                what: "outcome",
                tag,
            });
        }
    })
}

pub(crate) fn put_problem(w: &mut Writer, problem: &Problem) {
    let Problem {
        reason,
        difference,
        repair_statement,
    } = problem;
    w.str(reason);
    w.str(difference);
    w.str(repair_statement);
}

pub(crate) fn get_problem(r: &mut Reader<'_>) -> Result<Problem, DecodeError> {
    Ok(Problem {
        reason: r.string()?,
        difference: r.string()?,
        repair_statement: r.string()?,
    })
}

pub(crate) fn put_repair_verb(w: &mut Writer, verb: RepairVerb) {
    w.u8(match verb {
        RepairVerb::Retry => 1,
        RepairVerb::Apply => 2,
        RepairVerb::Accept => 3,
        RepairVerb::Skip => 4,
    });
}

pub(crate) fn get_repair_verb(r: &mut Reader<'_>) -> Result<RepairVerb, DecodeError> {
    Ok(match r.u8()? {
        1 => RepairVerb::Retry,
        2 => RepairVerb::Apply,
        3 => RepairVerb::Accept,
        4 => RepairVerb::Skip,
        tag => {
            return Err(DecodeError::UnknownTag {
                what: "repair verb",
                tag,
            });
        }
    })
}

fn put_branch(w: &mut Writer, tag: u8, xid: Xid, branch: BranchId) {
    w.u8(tag);
    put_xid(w, xid);
    w.varint(branch.0.into());
}
