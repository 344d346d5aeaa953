//! Checks the encoding against golden data from earlier versions.

use alloc::{format, string::String, sync::Arc, vec, vec::Vec};

use crate::{
    codec::{Batch, decode_batch, encode_batch},
    command::*,
    id::*,
    lock_mode::*,
    mode::Mode,
    payload::Payload,
    retention::Retention,
    saga::{OnTrouble, StepPlan},
};

/// The version 1 encoding of each command. Existing logs contain these bytes, so add cases but
/// never change them.
fn golden() -> Vec<(Command, &'static str)> {
    let xid = Xid::new(0x0123_4567_89ab_cdef).unwrap();
    let parent = Xid::new(0x0123_4567_89ab_cdee).unwrap();
    let process = ProcessId(0x1122_3344_5566_7788);
    let worker = WorkerId(300);
    let request = RequestId {
        process,
        sequence: 300,
    };
    let branch = BranchId(2);
    let problem = || Problem {
        reason: "r".into(),
        difference: "d".into(),
        repair_statement: "s".into(),
    };
    let finish = |outcome| {
        let (attempt, epoch) = (Attempt(3), Epoch(1000));
        Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt,
            epoch,
            outcome,
        })
    };
    let register = |agent, locks| {
        Command::RegisterBranch(RegisterBranch {
            xid,
            request,
            agent,
            resource: "stock".into(),
            mode: Mode::At,
            locks,
            payload: Payload::default(),
            wait_limit_ms: 3_000,
            holds_local_locks: true,
            can_keep_open: false,
        })
    };
    let in_mode = |mode, payload: &[u8]| {
        Command::RegisterBranch(RegisterBranch {
            xid,
            request,
            agent: process,
            resource: "freeze".into(),
            mode,
            locks: vec![],
            payload: Payload::from(payload),
            wait_limit_ms: 0,
            holds_local_locks: false,
            can_keep_open: false,
        })
    };
    let kept_open = || {
        let Command::RegisterBranch(register) = in_mode(Mode::Xa, b"") else {
            unreachable!("it is a register");
        };
        Command::RegisterBranch(RegisterBranch {
            can_keep_open: true,
            ..register
        })
    };
    let exclusive = || vec![key(b"k1").into(), key(b"k22").into()];
    let deltas = vec![ColumnDelta {
        column: "count".into(),
        delta: -3,
        value: 7,
        lower: 0,
        upper: 10,
    }];
    let mixed = vec![
        key(b"k1").into(),
        RowLock {
            key: key(b"k2"),
            mode: LockMode::Shared,
        },
        RowLock {
            key: key(b"k3"),
            mode: LockMode::Escrow(Arc::new(deltas)),
        },
    ];
    let check = |shared| CheckLocks {
        xid,
        request,
        resource: "stock".into(),
        locks: vec![key(b"k1")],
        shared,
        wait_limit_ms: 3_000,
        holds_local_locks: false,
    };
    let repair = |branch, verb| {
        Command::Repair(Repair {
            xid,
            branch,
            verb,
            by: "ann".into(),
            reason: "seen".into(),
        })
    };
    let step = |name: &str, place: &str, callback, after: &[u16], on_trouble| StepPlan {
        name: name.into(),
        resource: place.into(),
        callback,
        input: Payload::from(&b"{}"[..]),
        after: after.to_vec(),
        attempt_timeout_ms: 300,
        on_trouble,
    };
    let saga = || {
        let backward = OnTrouble::Backward { attempts: 3 };
        Command::StartSaga(StartSaga {
            xid,
            request,
            steps: vec![
                step("a", "ship", false, &[], backward),
                step("b", "http://h/", true, &[0], OnTrouble::Forward),
            ],
            commit_when_done: true,
        })
    };
    let message = |key: Option<&str>, may_go_unheard| Message {
        topic: "paid".into(),
        key: key.map(Into::into),
        payload: Payload::from(&b"{}"[..]),
        may_go_unheard,
    };
    let lease = |worker| {
        Command::LeaseWorker(LeaseWorker {
            process,
            name: "w".into(),
            worker,
        })
    };
    let begin = |parent| {
        let name = "place-order".into();
        Command::Begin(Begin {
            process,
            xid,
            name,
            timeout_ms: 30_000,
            parent,
        })
    };
    let bind = BindResource {
        resource: "stock".into(),
        database: *b"0123456789abcdef",
    };
    vec![
        (lease(None), "028877665544332211017700"),
        (lease(Some(worker)), "028877665544332211017701ac02"),
        (
            Command::EndLease(EndLease { process, worker }),
            "038877665544332211ac02",
        ),
        (
            begin(None),
            "048877665544332211efcdab89674523010b706c6163652d6f72646572b0ea0100",
        ),
        (
            begin(Some(parent)),
            "048877665544332211efcdab89674523010b706c6163652d6f72646572b0ea0101eecdab8967452301",
        ),
        (
            Command::BindResource(bind),
            "050573746f636b30313233343536373839616263646566",
        ),
        (
            register(process, exclusive()),
            "06efcdab89674523018877665544332211ac02030573746f636b0102026b31036b3232b817",
        ),
        (
            register(ProcessId(5), exclusive()),
            "06efcdab89674523018877665544332211ac020205000000000000000573746f636b0102026b31036b3232b817",
        ),
        (
            register(process, mixed),
            "06efcdab89674523018877665544332211ac02070573746f636b0103026b31026b32026b330102030105636f756e74fdffffffffffffff070000000000000000000000000000000a00000000000000b817",
        ),
        (
            Command::CheckLocks(check(true)),
            "07efcdab89674523018877665544332211ac02020573746f636b01026b31b817",
        ),
        (
            Command::CheckLocks(check(false)),
            "07efcdab89674523018877665544332211ac02000573746f636b01026b31b817",
        ),
        (
            Command::BranchDone(BranchDone { xid, branch }),
            "08efcdab896745230102",
        ),
        (
            Command::WithdrawBranch(WithdrawBranch { xid, request }),
            "09efcdab89674523018877665544332211ac02",
        ),
        (
            Command::DoomBranch(DoomBranch {
                xid,
                branch,
                detail: "lost".into(),
            }),
            "0aefcdab896745230102046c6f7374",
        ),
        (Command::Commit(Commit { xid }), "0befcdab8967452301"),
        (
            Command::RollBack(RollBack {
                xid,
                detail: "no".into(),
            }),
            "0cefcdab8967452301026e6f",
        ),
        (finish(Outcome::Finished), "0defcdab89674523010203e80701"),
        (
            finish(Outcome::Failed(problem())),
            "0defcdab89674523010203e80702017201640173",
        ),
        (
            finish(Outcome::Unavailable(problem())),
            "0defcdab89674523010203e80703017201640173",
        ),
        (
            finish(Outcome::Stuck(problem())),
            "0defcdab89674523010203e80704017201640173",
        ),
        (
            finish(Outcome::PreCommitted),
            "0defcdab89674523010203e80708",
        ),
        (Command::Expire, "0e"),
        (
            repair(None, RepairVerb::Retry),
            "0fefcdab8967452301000103616e6e047365656e",
        ),
        (
            repair(Some(branch), RepairVerb::Apply),
            "0fefcdab896745230101020203616e6e047365656e",
        ),
        (
            repair(Some(branch), RepairVerb::Accept),
            "0fefcdab896745230101020303616e6e047365656e",
        ),
        (
            repair(Some(branch), RepairVerb::Skip),
            "0fefcdab896745230101020403616e6e047365656e",
        ),
        (Command::Blocked(Blocked { xid }), "10efcdab8967452301"),
        (
            Command::TakeOffice(TakeOffice {
                retention: Retention {
                    ms: 86_400_000,
                    transactions: 300,
                },
            }),
            "1180b89929ac02",
        ),
        (
            Command::NameAction(NameAction {
                action: "freeze".into(),
            }),
            "1206667265657a65",
        ),
        (
            Command::ForgetResource(ForgetResource {
                resource: "stock".into(),
                by: "ann".into(),
                reason: "seen".into(),
            }),
            "140573746f636b03616e6e047365656e",
        ),
        (
            in_mode(Mode::Xa, b""),
            "06efcdab89674523018877665544332211ac020106667265657a65020000",
        ),
        (
            in_mode(Mode::Tcc, b"{}"),
            "06efcdab89674523018877665544332211ac020906667265657a65030000027b7d",
        ),
        (
            in_mode(Mode::Saga, b""),
            "06efcdab89674523018877665544332211ac020106667265657a65040000",
        ),
        (
            in_mode(Mode::ThreePhase, b""),
            "06efcdab89674523018877665544332211ac020106667265657a65050000",
        ),
        (
            finish(Outcome::Ran(Payload::from(&b"{}"[..]))),
            "0defcdab89674523010203e80705027b7d",
        ),
        (
            finish(Outcome::Refused(problem())),
            "0defcdab89674523010203e80706017201640173",
        ),
        (
            finish(Outcome::Later(problem(), 300)),
            "0defcdab89674523010203e80707017201640173ac02",
        ),
        (finish(Outcome::Prepared), "0defcdab89674523010203e80709"),
        (
            kept_open(),
            "06efcdab89674523018877665544332211ac021106667265657a65020000",
        ),
        (
            Command::Subscribe(Subscribe {
                topic: "paid".into(),
                name: "ship".into(),
            }),
            "1504706169640473686970",
        ),
        (
            Command::Publish(Publish {
                messages: vec![message(Some("17"), false), message(None, true)],
            }),
            "1602010470616964023137027b7d020470616964027b7d",
        ),
        (
            Command::RemoveSubscription(RemoveSubscription {
                name: "ship".into(),
                by: "ann".into(),
                reason: "seen".into(),
            }),
            "17047368697003616e6e047365656e",
        ),
        (
            Command::SubscribeUrl(SubscribeUrl {
                subscribe: Subscribe {
                    topic: "paid".into(),
                    name: "ship".into(),
                },
                url: "http://h/".into(),
            }),
            "180470616964047368697009687474703a2f2f682f",
        ),
        (
            Command::PrepareMessage(PrepareMessage {
                topic: "paid".into(),
                payload: message(None, false).payload,
                ask_after_ms: 300,
            }),
            "190470616964027b7dac02",
        ),
        (
            Command::DropMessage(DropMessage {
                xid,
                branch,
                by: "ann".into(),
                reason: "seen".into(),
                notice: Some(message(None, false).into()),
            }),
            "1aefcdab89674523010203616e6e047365656e01000470616964027b7d",
        ),
        (
            Command::Trace(crate::Trace {
                xid,
                parent: crate::TraceParent {
                    trace: [7; 16],
                    span: 9,
                },
            }),
            "1befcdab8967452301070707070707070707070707070707070900000000000000",
        ),
        (
            Command::AmendBranch(crate::AmendBranch {
                xid,
                branch,
                payload: b"{}"[..].into(),
            }),
            "1cefcdab896745230102027b7d",
        ),
        (
            Command::BeginKeyed(crate::tests::keyed::sample_begin(xid, ProcessId(1), "k").into()),
            "1d0100000000000000efcdab8967452301016e80e0d489e45b016b0700000000000000016f010201610301610162030162010103017101750000e807",
        ),
        (
            Command::AddBranch(crate::AddBranch {
                xid,
                request,
                branch: crate::tests::keyed::called("a"),
            }),
            "1eefcdab89674523018877665544332211ac020161030161",
        ),
        (
            saga(),
            "13efcdab89674523018877665544332211ac0201020001610473686970027b7d00ac020303016209687474703a2f2f682f027b7d0100ac02",
        ),
    ]
}

fn golden_of_services() -> Vec<(Command, &'static str)> {
    use crate::{
        Begin, BeginUnderLock, ClaimKey, CommitWithResult, RenewLock, Sharing, TakeLock,
        TakeNumbers,
    };
    let xid = crate::Xid::new(0x0123_4567_89ab_cdef).expect("an id");
    let begin = Begin {
        process: ProcessId(1),
        xid,
        name: "n".into(),
        timeout_ms: 5,
        parent: None,
    };
    let take = |sharing| {
        Command::TakeLock(TakeLock {
            xid,
            sharing,
            wait_ms: 5,
            term_ms: 6,
        })
    };
    vec![
        (
            Command::BeginUnderLock(BeginUnderLock { begin, lock: xid }),
            "1f0100000000000000efcdab8967452301016e0500efcdab8967452301",
        ),
        (take(Sharing::Exclusive), "20efcdab8967452301010506"),
        (take(Sharing::Shared), "20efcdab8967452301020506"),
        (take(Sharing::Permits(4)), "20efcdab896745230103040506"),
        (Command::RenewLock(RenewLock { xid }), "21efcdab8967452301"),
        (
            Command::ClaimKey(ClaimKey {
                xid,
                key: "k".into(),
                content: 7,
            }),
            "22efcdab8967452301016b0700000000000000",
        ),
        (
            Command::CommitWithResult(CommitWithResult {
                xid,
                result: b"r"[..].into(),
            }),
            "23efcdab89674523010172",
        ),
        (Command::LeaseForIds(ProcessId(1)), "240100000000000000"),
        (
            Command::TakeNumbers(TakeNumbers {
                sequence: "s".into(),
                count: 5,
                above: 6,
            }),
            "2501730506",
        ),
    ]
}

fn golden_of_level_6() -> Vec<(Command, &'static str)> {
    let (xid, process) = (Xid::new(0x0123_4567_89ab_cdef).unwrap(), ProcessId(1));
    let register = RegisterBranch {
        xid,
        request: RequestId {
            process,
            sequence: 2,
        },
        agent: process,
        resource: "r".into(),
        mode: Mode::At,
        locks: vec![],
        payload: Payload::default(),
        wait_limit_ms: 5,
        holds_local_locks: false,
        can_keep_open: false,
    };
    let (application, options) = ("a".into(), b"o"[..].into());
    vec![
        (Command::RaiseLevel(6), "2606"),
        (
            Command::RegisterOwned(
                RegisterOwned {
                    register,
                    application,
                }
                .into(),
            ),
            "27efcdab89674523010100000000000000020101720100050161",
        ),
        (
            Command::AmendKeyed(crate::AmendKeyed {
                xid,
                options,
                in_turn: true,
            }),
            "28efcdab8967452301016f01",
        ),
    ]
}

fn golden_of_level_7() -> Vec<(Command, &'static str)> {
    let configure = crate::ConfigureSubscription {
        name: "s".into(),
        settings: crate::DeliverySettings {
            concurrency: 4,
            timeout_ms: 1_000,
            attempts: 3,
        },
    };
    let stop = crate::StopKeyed {
        xid: Xid::new(1).expect("not zero"),
        by: "a".into(),
        reason: "b".into(),
    };
    vec![
        (Command::ConfigureSubscription(configure), "29017304e80703"),
        (Command::ExpectRelay("a".into()), "2a0161"),
        (
            Command::PlaceDatabase(
                [7; 16],
                crate::Place {
                    addresses: vec!["a".into()],
                    instance: "b".into(),
                    origin: "c".into(),
                    server: "d".into(),
                    copies: vec!["e".into()],
                }
                .into(),
            ),
            "3007070707070707070707070707070707010161016201630164010165",
        ),
        (
            Command::NameClient(crate::Xid::new(1).unwrap(), "a".into()),
            "3101000000000000000161",
        ),
        (Command::NoteRewind(crate::Epoch(3)), "3203"),
        (
            Command::SetProofKey([7; 32]),
            "330707070707070707070707070707070707070707070707070707070707070707",
        ),
        (
            Command::WaiveProof(crate::Xid::new(1).unwrap()),
            "340100000000000000",
        ),
        (Command::LimitBranches(1_000), "2be807"),
        (Command::StopKeyed(stop), "2c010000000000000001610162"),
    ]
}

fn golden_of_level_10() -> Vec<(Command, &'static str)> {
    let hold = crate::HoldBranch {
        xid: Xid::new(1).expect("not zero"),
        request: crate::RequestId {
            process: crate::ProcessId(2),
            sequence: 3,
        },
        agent: crate::ProcessId(4),
        resource: "a".into(),
        commits_last: true,
        holder: b"b"[..].into(),
    };
    let bytes = "2d010000000000000002000000000000000304000000000000000161010162";
    vec![(Command::HoldBranch(hold), bytes)]
}

fn golden_of_level_11() -> Vec<(Command, &'static str)> {
    let xid = Xid::new(1).expect("not zero");
    let add = crate::AddAction {
        xid,
        request: crate::RequestId {
            process: crate::ProcessId(2),
            sequence: 3,
        },
        url: "a".into(),
        definition: crate::ActionDefinition {
            name: "b".into(),
            input: b"c"[..].into(),
            confirms: true,
            timeout_ms: 1_000,
        },
    };
    let end = |end| {
        let branch = crate::BranchId(2);
        Command::EndAction(crate::EndAction { xid, branch, end })
    };
    let succeeded = crate::ActionEnd::Succeeded(b"d"[..].into());
    let added = "2e010000000000000002000000000000000301610162016301e807";
    vec![
        (Command::AddAction(add), added),
        (end(succeeded), "2f010000000000000002010164"),
        (end(crate::ActionEnd::Failed), "2f01000000000000000200"),
    ]
}

fn key(bytes: &[u8]) -> LockKey {
    LockKey::from(bytes)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn commands_match_their_golden_bytes() {
    // The batch header: version 1, at 1000, wall 1_767_225_600_000, one command.
    let head = "01e80780d0eab6b73301";
    for (command, expected) in [
        golden(),
        golden_of_services(),
        golden_of_level_6(),
        golden_of_level_7(),
        golden_of_level_10(),
        golden_of_level_11(),
    ]
    .concat()
    {
        let (at, wall) = (Timestamp(1000), WallTime::XID_EPOCH);
        let bytes = encode_batch(at, wall, core::slice::from_ref(&command));
        assert_eq!(hex(&bytes), format!("{head}{expected}"), "{command:?}");
        assert_eq!(
            decode_batch(&bytes),
            Ok(Batch {
                at,
                wall,
                commands: vec![command]
            })
        );
    }
}
