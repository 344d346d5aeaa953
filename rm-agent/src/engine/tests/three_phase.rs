//! Tests the guarantees of 3PC.

use std::{sync::Arc, time::Duration};

use accede_rules::three_phase::{Knows, May, Phase, may};
use serde::{Deserialize, Serialize};

use super::{
    Fixture, TestDatabase, key, numbers,
    registrar::{Event, TestRegistrar},
    run,
    tcc::SETUP,
    xid,
};
use crate::{
    Error,
    engine::{
        AtPool, FencedTransaction,
        phase_two::finish::{Ended, Job, PhaseTwoError, UndoPolicy},
        tables::fence::Promise,
    },
    modes::{
        pools::Pools,
        served::Finish,
        three_phase::{HandlerError, Participant, ThreePhase},
    },
};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pay {
    amount: i64,
}

#[derive(Debug, thiserror::Error)]
enum PayError {
    #[error("not enough money")]
    NotEnough,
    #[error(transparent)]
    Accede(#[from] Error),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

/// Pays from account 1, and counts its pre-commits in account 2.
struct PayFrom<DB>(std::marker::PhantomData<fn() -> DB>);

impl<DB: TestDatabase> ThreePhase for PayFrom<DB> {
    type Transaction = FencedTransaction<DB>;
    type Arguments = Pay;
    type Output = i64;
    type Error = PayError;

    fn resource(&self) -> &str {
        "account.pay"
    }

    async fn can_commit(&self, tx: &mut FencedTransaction<DB>, pay: Pay) -> Result<i64, PayError> {
        let amount = pay.amount;
        let sql = format!(
            "UPDATE account SET free = free - {amount}, frozen = frozen + {amount} \
             WHERE id = 1 AND free >= {amount}"
        );
        match run(tx, &sql).await? {
            0 => Err(PayError::NotEnough),
            _ => Ok(amount),
        }
    }

    async fn pre_commit(&self, tx: &mut FencedTransaction<DB>, _: Pay) -> Result<(), HandlerError> {
        let sql = "UPDATE account SET frozen = frozen + 1 WHERE id = 2";
        run(tx, sql).await?;
        Ok(())
    }

    async fn do_commit(
        &self,
        tx: &mut FencedTransaction<DB>,
        pay: Pay,
    ) -> Result<(), HandlerError> {
        let amount = pay.amount;
        let sql = format!("UPDATE account SET frozen = frozen - {amount} WHERE id = 1");
        run(tx, &sql).await?;
        Ok(())
    }

    async fn abort(&self, tx: &mut FencedTransaction<DB>, pay: Pay) -> Result<(), HandlerError> {
        let amount = pay.amount;
        let sql = format!(
            "UPDATE account SET free = free + {amount}, frozen = frozen - {amount} WHERE id = 1"
        );
        run(tx, &sql).await?;
        Ok(())
    }
}

struct Served<DB: TestDatabase> {
    pool: AtPool<DB>,
    pay: Participant<Pay, PayError, i64>,
    finish: Arc<dyn Finish>,
}

const PAYLOAD: &[u8] = br#"{"version":1,"arguments":{"amount":5}}"#;
const BACK: Job = Job::RollBack {
    was_done: true,
    policy: UndoPolicy::Check,
};

impl<DB: TestDatabase> Served<DB> {
    fn new(pool: &AtPool<DB>, registrar: &Arc<TestRegistrar>) -> Self {
        let pay = Participant::new(PayFrom::<DB>(std::marker::PhantomData));
        let mut pools = Pools::default();
        pools.insert("db", pool.clone());
        let registrar = Arc::clone(registrar);
        let finish = pay.unbound().bind(&pools, Some("db"), registrar);
        Self {
            pool: pool.clone(),
            pay,
            finish: finish.expect("it has the database"),
        }
    }

    async fn promise(&self, number: u64) {
        let said = self.pay.call_in(xid(number), Pay { amount: 5 }).await;
        assert_eq!(said.expect("votes yes"), 5);
    }

    async fn order(&self, number: u64, job: Job) -> Result<Ended, PhaseTwoError> {
        self.finish.finish(key(number), job, PAYLOAD).await
    }

    async fn alone(&self, number: u64, knows: Knows) -> Result<May, PhaseTwoError> {
        self.finish
            .resolve_without_order(key(number), knows, PAYLOAD)
            .await
    }

    /// The free and frozen amounts of account 1, and the number of pre-commits.
    async fn money(&self) -> (i64, i64, i64) {
        let column =
            |column: &str, id: u32| format!("SELECT {column} FROM account WHERE id = {id}");
        let sql = [column("free", 1), column("frozen", 1), column("frozen", 2)];
        match numbers(self.pool.plain(), &sql.join(" UNION ALL ")).await[..] {
            [free, frozen, pre_commits] => (free, frozen, pre_commits),
            ref other => panic!("{other:?}"),
        }
    }

    async fn status(&self, number: u64) -> Vec<i64> {
        let xid = xid(number).as_u64();
        let sql = format!("SELECT status FROM accede_fence WHERE xid = {xid}");
        numbers(self.pool.plain(), &sql).await
    }

    /// Waits until `count` branches are listed as having voted yes. Their fence rows must be older
    /// than the current millisecond for that.
    async fn promises(&self, count: usize) -> Vec<Promise> {
        for _ in 0..500 {
            let found = self.finish.promises(Duration::ZERO, 100).await;
            let found = found.expect("it can be read");
            if found.len() >= count {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("there are not {count} promises");
    }

    /// Advances a new branch to this phase.
    async fn advance_to(&self, number: u64, phase: Phase) {
        if phase == Phase::Working {
            return;
        }
        self.promise(number).await;
        let job = match phase {
            Phase::Working | Phase::Prepared => return,
            Phase::PreCommitted => Job::PreCommit,
            Phase::Committed => Job::Commit,
            Phase::Aborted => BACK,
        };
        self.order(number, job).await.expect("reaches the phase");
    }
}

fn is_stuck<T>(result: &Result<T, PhaseTwoError>, words: &str) -> bool {
    matches!(result, Err(PhaseTwoError::Stuck { reason, .. }) if reason.contains(words))
}

/// Runs can-commit, pre-commit and do-commit, including repeated and reordered orders.
pub(super) async fn three_phase_commit_tolerates_repeated_and_reordered_orders<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    f.promise(1).await;
    assert_eq!((f.money().await, f.status(1).await), ((95, 5, 0), vec![0]));
    let events = [Event::Registered(xid(1), 1, 0), Event::Done(xid(1), 1)];
    assert_eq!(registrar.take_events(), events);
    let ended = f.order(1, Job::PreCommit).await;
    assert_eq!(ended, Ok(Ended::PreCommitted));
    assert_eq!((f.money().await, f.status(1).await), ((95, 5, 1), vec![4]));
    for _ in 0..2 {
        assert_eq!(f.order(1, Job::Commit).await, Ok(Ended::Finished));
        assert_eq!((f.money().await, f.status(1).await), ((95, 0, 1), vec![1]));
    }
    // A pre-commit order that arrives after the commit has no effect.
    assert_eq!(f.order(1, Job::PreCommit).await, Ok(Ended::Finished));
    let contrary = f.order(1, BACK).await;
    assert!(
        is_stuck(&contrary, "already records it as confirmed"),
        "{contrary:?}"
    );

    // Commit one branch without a pre-commit, and send another its pre-commit twice.
    f.promise(2).await;
    assert_eq!(f.order(2, Job::Commit).await, Ok(Ended::Finished));
    f.promise(3).await;
    assert_eq!(f.order(3, Job::PreCommit).await, Ok(Ended::PreCommitted));
    assert_eq!(f.order(3, Job::PreCommit).await, Ok(Ended::Finished));
    assert_eq!((f.money().await, f.status(3).await), ((85, 0, 2), vec![1]));
}

/// Covers a vote of no, a rollback after a vote of yes, and a can-commit that arrives after its
/// rollback.
pub(super) async fn three_phase_abort_undoes_a_promise_and_bars_a_late_one<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    let no = f.pay.call_in(xid(1), Pay { amount: 500 }).await;
    assert!(matches!(no, Err(PayError::NotEnough)), "{no:?}");
    assert_eq!(
        registrar.take_events().last(),
        Some(&Event::Withdrawn(xid(1), 1))
    );
    f.promise(2).await;
    for _ in 0..2 {
        assert_eq!(f.order(2, BACK).await, Ok(Ended::Finished));
        assert_eq!((f.money().await, f.status(2).await), ((100, 0, 0), vec![2]));
    }
    let job = Job::RollBack {
        was_done: false,
        policy: UndoPolicy::Check,
    };
    assert_eq!(f.order(3, job).await, Ok(Ended::Finished));
    let late = f.pay.call_in(xid(3), Pay { amount: 5 }).await;
    assert!(
        matches!(
            late,
            Err(PayError::Accede(Error::RolledBackMeanwhile { .. }))
        ),
        "{late:?}"
    );
    assert_eq!(f.money().await, (100, 0, 0));
    for job in [Job::PreCommit, Job::Commit, BACK] {
        let order = f.order(4, job).await;
        assert!(is_stuck(&order, "no trace of its try"), "{order:?}");
    }
    assert_eq!(f.status(4).await, [0; 0], "stuck orders leave no fence");
}

/// Checks what a 3PC participant does on its own when no order arrives, for every combination of
/// its phase and what it knows about the transaction.
pub(super) async fn three_phase_participant_without_orders_follows_the_decision_table<
    DB: TestDatabase,
>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    let mut number = 0;
    for phase in Phase::ALL {
        for knows in Knows::ALL {
            number += 1;
            f.advance_to(number, phase).await;
            let (before, status) = (f.money().await, f.status(number).await);
            let done = f.alone(number, knows).await;
            let (after, now) = (f.money().await, f.status(number).await);
            let (free, frozen, pre_commits) = before;
            let cell = format!("{phase:?} and {knows:?}: {done:?}");
            // A branch that has not voted yet has no fence row, and never acts without an order in
            // practice. If it does, it behaves like an aborted branch.
            let phase = match phase {
                Phase::Working => Phase::Aborted,
                other => other,
            };
            let allowed = may(phase, knows);
            let expected = match allowed {
                May::PreCommit => ((free, frozen, pre_commits + 1), vec![4]),
                May::Commit => ((free, frozen - 5, pre_commits), vec![1]),
                May::Abort => ((free + 5, frozen - 5, pre_commits), vec![2]),
                May::Choose | May::Ask | May::Rest | May::Never => (before, status),
            };
            assert_eq!((after, now), expected, "{cell}");
            match allowed {
                May::Never => assert!(is_stuck(&done, "transaction"), "{cell}"),
                allowed => assert_eq!(done, Ok(allowed), "{cell}"),
            }
        }
    }
}

/// Only prepared and pre-committed branches are listed, with their payloads.
pub(super) async fn only_unfinished_three_phase_promises_are_listed<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    let phases = [
        Phase::Prepared,
        Phase::PreCommitted,
        Phase::Committed,
        Phase::Aborted,
    ];
    for (number, phase) in (1..).zip(phases) {
        f.advance_to(number, phase).await;
    }
    let mut found = f.promises(2).await;
    found.sort_by_key(|promise| promise.key);
    let shown: Vec<_> = found
        .iter()
        .map(|promise| (promise.key, promise.is_pre_committed, &promise.payload[..]))
        .collect();
    assert_eq!(shown, [(key(1), false, PAYLOAD), (key(2), true, PAYLOAD)]);
    let one = f.finish.promises(Duration::ZERO, 1).await;
    assert_eq!(one.expect("it can be read").len(), 1);
    let young = f.finish.promises(Duration::from_secs(60), 100).await;
    assert_eq!(young, Ok(Vec::new()));
}
