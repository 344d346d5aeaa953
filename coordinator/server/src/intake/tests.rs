//! What the queue takes, and when it lets go of it.

use super::*;
use crate::convert;
use accede_core::{Commit, RollBack, Xid};
use accede_proto::v1::{CheckRowLocks, RequestId};
use tokio::sync::oneshot;

fn xid() -> Xid {
    Xid::new(1 << 22).expect("an id")
}

fn begin() -> Command {
    Command::Begin(accede_core::Begin {
        process: accede_core::ProcessId(1),
        xid: xid(),
        name: "".into(),
        timeout_ms: 1,
        parent: None,
    })
}

fn commit() -> Command {
    Command::Commit(Commit { xid: xid() })
}

fn fill(intake: &Intake, count: usize) {
    intake.submit((0..count).map(|_| Job::Command(commit(), ReplyTo::Nobody)));
}

async fn answer(intake: &Intake, command: Command) -> Option<Trouble> {
    let (once, answer) = oneshot::channel();
    intake.submit([Job::Command(command, ReplyTo::Once(once))]);
    tokio::select! {
        biased;
        answer = answer => answer.expect("answered").err(),
        () = std::future::ready(()) => None,
    }
}

#[tokio::test]
async fn new_work_is_shed_first_and_decisions_never() {
    let intake = Intake::new();
    fill(&intake, QUEUE_FOR_NEW_WORK - 1);
    assert_eq!(answer(&intake, begin()).await, None);
    assert_eq!(answer(&intake, begin()).await, Some(Trouble::Overloaded));
    assert_eq!(answer(&intake, commit()).await, None);
    assert_eq!(intake.len(), QUEUE_FOR_NEW_WORK + 1);
    let check = || {
        convert::check_locks(
            &CheckRowLocks {
                xid: xid().get(),
                request: Some(RequestId {
                    client: 1,
                    sequence: 1,
                }),
                ..CheckRowLocks::default()
            },
            "db".into(),
        )
        .map(Command::CheckLocks)
        .expect("sound")
    };
    assert_eq!(
        answer(&intake, check()).await,
        None,
        "its transaction has begun"
    );
    fill(&intake, QUEUE_FOR_BRANCHES - intake.len());
    assert_eq!(answer(&intake, check()).await, Some(Trouble::Overloaded));
    assert_eq!(answer(&intake, commit()).await, None);
}

#[tokio::test]
async fn a_full_queue_holds_readers_back_until_something_is_taken() {
    let intake = Intake::new();
    fill(&intake, QUEUE_FOR_ALL);
    let mut room = std::pin::pin!(intake.room());
    tokio::select! {
        biased;
        () = &mut room => panic!("there is none"),
        () = std::future::ready(()) => {}
    }
    assert_eq!(intake.take().commands.len(), BATCH_COMMANDS);
    room.await;
}

fn announce(intake: &Intake) {
    intake.submit([Job::Announced(begin(), ReplyTo::Nobody)]);
}

async fn waited(intake: &Intake) -> std::time::Duration {
    let start = clock::now();
    intake.filled().await;
    clock::now() - start
}

#[tokio::test(start_paused = true)]
async fn what_was_announced_goes_with_what_is_waited_for() {
    let intake = Intake::new();
    announce(&intake);
    let (once, _answer) = oneshot::channel();
    intake.submit([Job::Command(commit(), ReplyTo::Once(once))]);
    assert!(waited(&intake).await.is_zero());
    let commands = intake.take().commands;
    assert_eq!(commands, [begin(), commit()]);
}

#[tokio::test(start_paused = true)]
async fn what_was_announced_goes_alone_after_a_while() {
    let intake = Intake::new();
    announce(&intake);
    let start = clock::now();
    tokio::time::advance(ANNOUNCED_WAIT / 2).await;
    announce(&intake);
    intake.filled().await;
    assert!(clock::now() - start >= ANNOUNCED_WAIT);
    assert!(clock::now() - start < ANNOUNCED_WAIT * 2);
    assert_eq!(intake.take().commands.len(), 2);
    announce(&intake);
    assert!(!waited(&intake).await.is_zero(), "it is a new one's turn");
}

fn finish(intake: &Intake) {
    let finish = Command::FinishBranch(accede_core::FinishBranch {
        xid: xid(),
        branch: accede_core::BranchId(1),
        attempt: accede_core::Attempt(1),
        epoch: accede_core::Epoch(1),
        outcome: accede_core::Outcome::Finished,
    });
    intake.submit([Job::Announced(finish, ReplyTo::Nobody)]);
}

#[tokio::test(start_paused = true)]
async fn finishes_wait_for_company_where_it_came_of_late() {
    let intake = Intake::new();
    finish(&intake);
    assert!(waited(&intake).await.is_zero(), "nobody came yet");
    intake.take();
    intake.written();
    fill(&intake, 1);
    intake.take();
    finish(&intake);
    assert!(waited(&intake).await.is_zero(), "that one came after it");
    intake.take();
    // This one must wait until the finish is written, and could have gone with it.
    fill(&intake, 1);
    intake.take();
    intake.written();
    finish(&intake);
    assert!(!waited(&intake).await.is_zero(), "it pays to wait");
    intake.take();
    intake.written();
    finish(&intake);
    assert!(
        waited(&intake).await.is_zero(),
        "the last one waited in vain"
    );
}

#[tokio::test(start_paused = true)]
async fn what_was_announced_goes_at_once_when_somebody_waits_for_it() {
    let intake = Intake::new();
    intake.hurry();
    announce(&intake);
    intake.hurry();
    assert!(waited(&intake).await.is_zero());
    intake.take();
    for _ in 0..BATCH_COMMANDS {
        announce(&intake);
    }
    assert!(waited(&intake).await.is_zero(), "an entry's worth");
    announce(&intake);
    intake.take();
    assert!(waited(&intake).await.is_zero(), "left by a full entry");
}

#[test]
fn an_entry_has_a_size() {
    let intake = Intake::new();
    let big = Command::RollBack(RollBack {
        xid: xid(),
        detail: "x".repeat(BATCH_BYTES / 4),
    });
    intake.submit((0..9).map(|_| Job::Command(big.clone(), ReplyTo::Nobody)));
    assert_eq!(intake.take().commands.len(), 4);
}

#[tokio::test]
async fn a_shutdown_finishes_before_it_refuses_all() {
    let intake = Intake::new();
    intake.narrow(Gate::Finishing);
    assert_eq!(answer(&intake, begin()).await, Some(Trouble::ShuttingDown));
    assert_eq!(answer(&intake, commit()).await, None);
    let (once, left) = oneshot::channel();
    intake.submit([Job::Command(commit(), ReplyTo::Once(once))]);
    intake.narrow(Gate::Shut);
    assert_eq!(left.await, Ok(Err(Trouble::ShuttingDown)));
    assert_eq!(answer(&intake, commit()).await, Some(Trouble::ShuttingDown));
    intake.narrow(Gate::Open);
    assert_eq!(intake.gate(), Gate::Shut);
}
