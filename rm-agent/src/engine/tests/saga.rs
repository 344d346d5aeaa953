//! Tests the guarantees of saga steps.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use accede_link::context::{TransactionContext, local, scope};
use accede_proto::{
    Xid,
    v1::{StepOrder, StepOutput},
};
use serde::Deserialize;

use super::{
    Fixture, TestDatabase, all_of, numbers,
    registrar::{Event, TestRegistrar},
    run,
    tcc::SETUP,
    xid,
};
use crate::{
    engine::{
        AtPool, FencedTransaction,
        phase_two::finish::{BranchKey, Ended, PhaseTwoError, UndoPolicy},
        tables::fence::Fences,
    },
    limits,
    modes::{
        pools::Pools,
        saga::{HandlerError, SagaAction, SagaStep, StepInput},
        served::StepRunner,
    },
};

const CHECK: (bool, UndoPolicy) = (false, UndoPolicy::Check);
const DONE: (bool, UndoPolicy) = (true, UndoPolicy::Check);

#[derive(Deserialize)]
struct Take {
    account: i64,
    #[serde(default)]
    fault: Option<String>,
}

/// A step that takes 5 from an account, and returns the previous step's result plus its own run
/// count.
struct Taking<DB> {
    runs: Arc<AtomicUsize>,
    database: std::marker::PhantomData<fn() -> DB>,
}

impl<DB: TestDatabase> SagaStep for Taking<DB> {
    type Transaction = FencedTransaction<DB>;
    type Input = Take;
    type Output = serde_json::Value;

    fn resource(&self) -> &str {
        "account.take"
    }

    async fn run(
        &self,
        tx: &mut FencedTransaction<DB>,
        step: StepInput<Take>,
    ) -> Result<serde_json::Value, HandlerError> {
        let runs = self.runs.fetch_add(1, Ordering::Relaxed) + 1;
        assert_xid_is_set_but_not_joinable(step.xid());
        let account = step.input.account;
        let take = format!("UPDATE account SET free = free - 5 WHERE id = {account}");
        run(&mut *tx, &take).await?;
        match step.input.fault.as_deref() {
            Some("definite") => return Err(HandlerError::definite("not enough money")),
            Some("retry") if runs == 1 => return Err(HandlerError::retry("come back")),
            Some("panic") if runs == 1 => panic!("oh no"),
            Some("large") => return Ok("x".repeat(limits::MAX_STEP_RESULT_BYTES).into()),
            _ => {}
        }
        let before: i64 = step.result("before")?;
        Ok((before + runs as i64).into())
    }

    async fn compensate(
        &self,
        tx: &mut FencedTransaction<DB>,
        step: StepInput<Take>,
    ) -> Result<(), HandlerError> {
        assert_xid_is_set_but_not_joinable(step.xid());
        if step.input.fault.as_deref() == Some("no way back") {
            return Err(HandlerError::definite("the money is spent"));
        }
        // Refund only if the compensation receives the step's stored result, so that the test fails
        // if the result is not passed back.
        let own: Option<i64> = step.own_result()?;
        let back = if own.is_some() { 5 } else { 0 };
        let account = step.input.account;
        let sql = format!("UPDATE account SET free = free + {back} WHERE id = {account}");
        run(tx, &sql).await?;
        Ok(())
    }
}

fn assert_xid_is_set_but_not_joinable(xid: Xid) {
    use accede_link::context::{current_xid, joinable};
    assert_eq!((current_xid(), joinable()), (Some(xid), None));
}

/// A step bound to a pool, with helpers that send it orders.
struct Served<'a, DB: TestDatabase> {
    pool: &'a AtPool<DB>,
    step: Arc<dyn StepRunner>,
    runs: Arc<AtomicUsize>,
}

fn key(branch: u32) -> BranchKey {
    BranchKey {
        xid: xid(1_000),
        branch,
    }
}

fn order() -> StepOrder {
    StepOrder {
        name: "take".into(),
        attempt_timeout_ms: 5_000,
        results: vec![StepOutput {
            step: "before".into(),
            result: b"40".to_vec().into(),
        }],
        result: None,
    }
}

impl<'a, DB: TestDatabase> Served<'a, DB> {
    fn new(pool: &'a AtPool<DB>) -> Self {
        let runs = Arc::new(AtomicUsize::new(0));
        let action = SagaAction::new(Taking::<DB> {
            runs: Arc::clone(&runs),
            database: std::marker::PhantomData,
        });
        assert_eq!(action.resource(), "account.take");
        let mut pools = Pools::default();
        pools.insert("db", pool.clone());
        let bound = action.unbound().bind(&pools, "db");
        let step = bound.expect("the agent has the database");
        Self { pool, step, runs }
    }

    async fn run(&self, branch: u32, input: &str) -> Result<Ended, PhaseTwoError> {
        let order = order();
        self.step.run(key(branch), input.as_bytes(), &order).await
    }

    async fn compensate(
        &self,
        branch: u32,
        undo: (bool, UndoPolicy),
        input: &str,
    ) -> Result<(), PhaseTwoError> {
        let order = order();
        let step = self
            .step
            .compensate(key(branch), undo, input.as_bytes(), &order);
        step.await
    }

    async fn free(&self, account: i64) -> i64 {
        let sql = format!("SELECT free FROM account WHERE id = {account}");
        numbers(self.pool.plain(), &sql).await[0]
    }
}

fn ran(result: &'static str) -> Result<Ended, PhaseTwoError> {
    Ok(Ended::Ran(result.as_bytes().into()))
}

pub(super) async fn saga_steps_take_effect_once_and_are_compensated<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    check_idempotence(pool).await;
    check_late_step_is_barred(pool).await;
    check_failures(pool).await;
    check_concurrent_orders(pool).await;
    check_blocked_step_is_reported(pool, registrar).await;
    check_separate_pools(pool).await;
}

/// A repeated step takes effect once and returns the same result, and so does its compensation.
async fn check_idempotence<DB: TestDatabase>(pool: &AtPool<DB>) {
    let f = Served::new(pool);
    let input = r#"{"account":1}"#;
    for _ in 0..2 {
        assert_eq!(f.run(1, input).await, ran("41"));
    }
    assert_eq!((f.free(1).await, f.runs.load(Ordering::Relaxed)), (95, 1));
    for _ in 0..2 {
        f.compensate(1, DONE, input).await.expect("compensated");
        assert_eq!(f.free(1).await, 100);
    }
    let Ok(Ended::Refused(why)) = f.run(1, input).await else {
        panic!("a compensated step must be refused");
    };
    assert!(why.contains("already compensated"), "{why}");
    assert_eq!(f.free(1).await, 100);
    // An operator accepts the step's effects, so the compensation handler does not run.
    assert_eq!(f.run(2, input).await, ran("42"));
    let accept = (true, UndoPolicy::AcceptCurrent);
    f.compensate(2, accept, input).await.expect("noted");
    assert_eq!(f.free(1).await, 95);
}

/// A compensation whose step never ran does nothing, and blocks the step if it arrives later.
async fn check_late_step_is_barred<DB: TestDatabase>(pool: &AtPool<DB>) {
    let f = Served::new(pool);
    let input = r#"{"account":2}"#;
    for _ in 0..2 {
        f.compensate(11, CHECK, input).await.expect("nothing to do");
    }
    assert!(matches!(f.run(11, input).await, Ok(Ended::Refused(_))));
    assert_eq!((f.free(2).await, f.runs.load(Ordering::Relaxed)), (100, 0));
    let lost = f.compensate(12, DONE, input).await.expect_err("no trace");
    assert!(lost.to_string().contains("went back in time"), "{lost}");
    assert!(matches!(lost, PhaseTwoError::Stuck { .. }));
}

/// A failed step leaves no changes behind.
async fn check_failures<DB: TestDatabase>(pool: &AtPool<DB>) {
    for (branch, fault, expected) in [
        (21, "definite", "not enough money"),
        (22, "large", "16386 bytes, but the limit is 16384"),
    ] {
        let f = Served::new(pool);
        let input = format!(r#"{{"account":3,"fault":"{fault}"}}"#);
        let Ok(Ended::Refused(why)) = f.run(branch, &input).await else {
            panic!("{fault}: the step must be refused");
        };
        assert!(why.contains(expected), "{why}");
        assert_eq!(f.free(3).await, 100, "{fault}");
        f.compensate(branch, CHECK, &input)
            .await
            .expect("nothing to do");
        assert_eq!(f.free(3).await, 100, "{fault}");
    }
    for (branch, fault, expected) in [(23, "retry", "come back"), (24, "panic", "oh no")] {
        let f = Served::new(pool);
        let input = format!(r#"{{"account":3,"fault":"{fault}"}}"#);
        let failed = f.run(branch, &input).await.expect_err("the first attempt");
        assert!(failed.to_string().contains(expected), "{failed}");
        assert!(matches!(failed, PhaseTwoError::Failed { .. }));
        assert_eq!(f.run(branch, &input).await, ran("42"), "{fault}");
        f.compensate(branch, DONE, &input)
            .await
            .expect("compensated");
        assert_eq!(f.free(3).await, 100, "{fault}");
    }
    let f = Served::new(pool);
    let Ok(Ended::Refused(why)) = f.run(25, r#"{"account":"three"}"#).await else {
        panic!("malformed input must be refused");
    };
    assert!(why.contains("cannot be read"), "{why}");
    let input = r#"{"account":3,"fault":"no way back"}"#;
    assert_eq!(f.run(26, input).await, ran("41"));
    let stuck = f.compensate(26, DONE, input).await.expect_err("stuck");
    assert!(matches!(&stuck, PhaseTwoError::Stuck { reason, .. } if reason.contains("spent")));
    assert_eq!(f.free(3).await, 95);
}

/// Runs the same step twice concurrently, and then concurrently with its compensation.
async fn check_concurrent_orders<DB: TestDatabase>(pool: &AtPool<DB>) {
    let f = Served::new(pool);
    let input = r#"{"account":4}"#;
    let (one, two) = tokio::join!(f.run(31, input), f.run(31, input));
    for ended in [&one, &two] {
        // One of the two concurrent runs may time out on the lock, in which case the coordinator
        // would retry it.
        assert!(
            matches!(ended, Ok(Ended::Ran(_)) | Err(PhaseTwoError::Failed { .. })),
            "{ended:?}"
        );
    }
    assert_eq!(f.free(4).await, 95);
    let mut branch = 40;
    for _ in 0..8 {
        branch += 1;
        let (ran, _) = tokio::join!(f.run(branch, input), f.compensate(branch, CHECK, input));
        // Whether the step or its compensation ran first, the balance ends up unchanged.
        f.compensate(branch, CHECK, input)
            .await
            .expect("compensated");
        assert_eq!(f.free(4).await, 95, "{ran:?}");
    }
}

/// A step that waits for a row is reported as blocked, because the row's holder may be waiting for
/// this transaction.
async fn check_blocked_step_is_reported<DB: TestDatabase>(
    pool: &AtPool<DB>,
    registrar: &TestRegistrar,
) {
    let f = Served::new(pool);
    let _ = registrar.take_all_events();
    // Discard a notification left over from earlier.
    let _ = tokio::time::timeout(Duration::ZERO, registrar.waiting.notified()).await;
    let mut holder = Fences::begin(pool, limits::LOCK_WAIT)
        .await
        .expect("begins");
    let hold = "UPDATE account SET frozen = frozen WHERE id = 2";
    run(&mut holder, hold).await.expect("locks");
    let release = async {
        let reported = tokio::time::timeout(Duration::from_secs(120), registrar.waiting.notified());
        reported.await.expect("the wait is reported");
        AtPool::<DB>::roll_back(&mut holder).await;
    };
    let (ended, ()) = tokio::join!(f.run(61, r#"{"account":2}"#), release);
    assert_eq!(ended, ran("41"));
    let blocked = Event::Blocked(key(61).xid);
    assert!(registrar.take_all_events().contains(&blocked));
}

/// A step runs even if branches, which may be waiting for its transaction, hold all application
/// connections. A compensation runs even if steps hold all step connections.
async fn check_separate_pools<DB: TestDatabase>(pool: &AtPool<DB>) {
    let f = Served::new(pool);
    let input = r#"{"account":1}"#;
    let application = all_of(pool.plain()).await;
    assert_eq!(f.run(71, input).await, ran("41"));
    let steps = all_of(pool.steps()).await;
    f.compensate(71, DONE, input).await.expect("compensated");
    drop((application, steps));
    assert_eq!(f.run(72, input).await, ran("42"));
}

pub(super) async fn saga_step_write_outside_its_own_transaction_is_refused<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(SETUP).await;
    let step = Some(TransactionContext::of_step(xid(77)));
    let write = "UPDATE account SET free = free - 5 WHERE id = 1";
    let written = scope(step, run(&f.pool, write)).await;
    let text = written
        .expect_err("a retry would repeat the write")
        .to_string();
    assert!(
        text.contains("in the step's own local transaction"),
        "{text}"
    );
    // A step may still read through the pool, and may write outside the global transaction with
    // `local`.
    let free = "SELECT free FROM account WHERE id = 1";
    scope(step, run(&f.pool, free)).await.expect("read");
    assert_eq!(f.number(free).await, 100);
    let outside = local(run(&f.pool, write));
    scope(step, outside)
        .await
        .expect("an ordinary write succeeds");
    assert_eq!(f.number(free).await, 95);
}
