use super::*;

fn xid(n: u64) -> Xid {
    Xid::new(n).expect("an id")
}

fn every_rejection() -> Vec<(Rejection, Code, &'static str)> {
    let (holder, resource) = (xid(0xabc), "other".into());
    let cycle = vec![xid(1), xid(2)];
    let database = [7; 16];
    let large = Rejection::TooLarge {
        what: "a name",
        found: 9,
        limit: 8,
    };
    let mismatch = Rejection::ResourceMismatch { resource, database };
    vec![
        (large, Code::TooLarge, "9, at most 8"),
        (Rejection::Malformed("unsorted"), Code::Invalid, "unsorted"),
        (Rejection::LeaseEnded, Code::LeaseEnded, "acquire a new one"),
        (Rejection::NoWorkerLeft, Code::LimitReached, "retry after"),
        (Rejection::OutsideLease, Code::Invalid, "outside"),
        (
            Rejection::TooManyOpen { limit: 5 },
            Code::LimitReached,
            "5 transactions",
        ),
        (Rejection::NotBegun, Code::NotBegun, "never begun"),
        (Rejection::Forgotten, Code::Forgotten, "forgotten"),
        (
            Rejection::DifferentContent,
            Code::DifferentContent,
            "different content",
        ),
        (Rejection::Withdrawn, Code::Withdrawn, "withdrawn"),
        (
            Rejection::AlreadyDecided(Decision::Commit),
            Code::AlreadyDecided,
            "commits",
        ),
        (
            Rejection::AlreadyDecided(Decision::RollBack),
            Code::AlreadyDecided,
            "rolls back",
        ),
        (
            Rejection::CommitAsked,
            Code::AlreadyDecided,
            "commit was already requested",
        ),
        (
            Rejection::ResourceUnknown,
            Code::ResourceUnknown,
            "\"stock\"",
        ),
        (
            Rejection::ResourceIsAction,
            Code::ResourceMismatch,
            "\"stock\" is the name of an action",
        ),
        (
            Rejection::ResourceIsDatabase,
            Code::ResourceMismatch,
            "\"stock\" is the name of a database",
        ),
        (mismatch, Code::ResourceMismatch, "07070707-0707"),
        (
            Rejection::ResourceNeeded { by: holder },
            Code::ResourceMismatch,
            "tx why 0000000000000abc",
        ),
        (
            Rejection::PayloadsFull { limit: 4 },
            Code::LimitReached,
            "4 bytes",
        ),
        (
            Rejection::TooManyBranches { limit: 6 },
            Code::LimitReached,
            "6 branches",
        ),
        (
            Rejection::TooManyWaiting { limit: 7 },
            Code::LimitReached,
            "7 requests",
        ),
        (
            Rejection::HolderRollingBack { holder },
            Code::HolderRollingBack,
            "0000abc",
        ),
        (
            Rejection::HolderBlocked { holder },
            Code::HolderBlocked,
            "0000abc, which is blocked in a database",
        ),
        (
            Rejection::Deadlock { cycle },
            Code::Deadlock,
            "0002 waits for 0000000000000001",
        ),
        (
            Rejection::LockWaitTimedOut { holder },
            Code::LockWaitTimedOut,
            "0000abc",
        ),
        (Rejection::OtherSaga, Code::OtherSaga, "already has a saga"),
        (
            Rejection::ActionUnknown {
                action: "ship".into(),
            },
            Code::ResourceUnknown,
            "\"ship\"",
        ),
        (
            Rejection::BranchUnknown,
            Code::BranchState,
            "no such branch",
        ),
        (
            Rejection::BranchState("it is done"),
            Code::BranchState,
            "it is done",
        ),
        (Rejection::NotStuck, Code::BranchState, "nothing stuck"),
    ]
}

#[test]
fn every_rejection_has_its_code_and_says_why() {
    for (rejection, code, words) in every_rejection() {
        let refusal = of_rejection(&rejection, Some(xid(0x77)), Some("stock"));
        assert_eq!(refusal.code(), code, "{rejection:?}");
        assert!(
            refusal.message.contains(words),
            "{words}: {}",
            refusal.message
        );
        let status = status(&refusal);
        assert_ne!(status.code(), tonic::Code::Ok);
        assert_ne!(status.code(), tonic::Code::Unknown, "{rejection:?}");
        let named = status.metadata().get(REFUSAL_KEY).expect("named");
        assert_eq!(named, code.as_str_name());
        let whole = status.metadata().get_bin(REFUSAL_KEY_BIN).expect("whole");
        let whole = whole.to_bytes().expect("valid");
        assert_eq!(Refusal::decode(whole).expect("valid"), refusal);
    }
}

#[test]
fn refusal_has_fields_for_decision_holder_and_retry_delay() {
    let decided = of_rejection(&Rejection::AlreadyDecided(Decision::RollBack), None, None);
    assert_eq!(decided.decision(), v1::Decision::RollBack);
    let holder = Rejection::HolderRollingBack { holder: xid(5) };
    let held = of_rejection(&holder, None, None);
    assert_eq!((held.holder, held.retry_after_ms), (5, RETRY_AFTER_MS));
    let cycle = vec![xid(1), xid(2), xid(3)];
    assert_eq!(
        of_rejection(&Rejection::Deadlock { cycle }, None, None).holder,
        2
    );
    let full = of_rejection(&Rejection::TooManyOpen { limit: 1 }, None, None);
    assert_eq!(full.retry_after_ms, RETRY_AFTER_LIMIT_MS);
}

#[test]
fn every_failure_to_log_a_command_has_a_refusal_code_and_advice() {
    let cases = [
        (SubmitError::Overloaded, Code::Overloaded, "retry later"),
        (
            SubmitError::Unknown("cut".into()),
            Code::UnknownOutcome,
            "(cut); retry",
        ),
        (SubmitError::NotLeader, Code::NotLeader, "it is starting"),
        (
            SubmitError::ShuttingDown,
            Code::ShuttingDown,
            "shutting down",
        ),
    ];
    for (error, code, words) in cases {
        let refusal = of_answer(Err(error), None, None);
        assert_eq!(refusal.code(), code);
        assert!(refusal.message.contains(words), "{}", refusal.message);
        assert!(status(&refusal).code() != tonic::Code::Ok);
    }
    let odd = of_answer(Ok(Reply::LocksFree), Some(xid(1)), None);
    assert_eq!(odd.code(), Code::UnknownOutcome);
}
