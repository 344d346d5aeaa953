//! Tests the guarantees of TCC.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use accede_link::context::{TransactionContext, scope};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{
    Fixture, TestDatabase, key, network, numbers,
    registrar::{Event, ScriptedResponse, TestRegistrar},
    run, xid,
};
use crate::{
    Error, RefusalCode,
    engine::{
        AtPool, FencedTransaction,
        phase_two::{
            finish::{BranchKey, Ended, Job, Ledger, LeftoverKind, PhaseTwoError, UndoPolicy},
            ledger,
        },
    },
    limits,
    modes::{
        pools::Pools,
        served::Finish,
        tcc::{HandlerError, Tcc, TccAction},
    },
};

/// Accounts with 100 each, of which none is frozen.
pub(crate) const SETUP: &str = "
CREATE TABLE account (id INTEGER PRIMARY KEY, free INTEGER NOT NULL, frozen INTEGER NOT NULL);
INSERT INTO account VALUES (1, 100, 0), (2, 100, 0), (3, 100, 0), (4, 100, 0);";

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Freeze {
    account: i64,
    amount: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
}

fn five_of(account: i64) -> Freeze {
    Freeze {
        account,
        amount: 5,
        note: String::new(),
    }
}

#[derive(Debug, thiserror::Error)]
enum AccountError {
    #[error("not enough money")]
    NotEnough,
    #[error(transparent)]
    Accede(#[from] Error),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

impl AccountError {
    /// Returns the wrapped Accede error, or panics.
    fn accede(&self) -> &Error {
        match self {
            Self::Accede(error) => error,
            other => panic!("{other:?} is not this library's"),
        }
    }
}

/// A fault that is injected into a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Retry,
    Definite,
    Database,
    Panic,
    /// The handler's database session is terminated, and the handler ignores the error.
    SessionLost,
    /// The handler never returns.
    Hangs,
}

#[derive(Default)]
struct Plan {
    faults: Mutex<VecDeque<Fault>>,
    confirms: AtomicUsize,
    cancels: AtomicUsize,
    hangs: Notify,
}

struct FreezeAction<DB: TestDatabase> {
    plan: Arc<Plan>,
    _database: std::marker::PhantomData<fn() -> DB>,
}

impl<DB: TestDatabase> FreezeAction<DB> {
    async fn fault(&self, tx: &mut FencedTransaction<DB>) -> Result<(), HandlerError> {
        let fault = self.plan.faults.lock().pop_front();
        match fault {
            None => Ok(()),
            Some(Fault::Retry) => Err(HandlerError::retry("the bank is closed")),
            Some(Fault::Definite) => Err(HandlerError::definite("the account is closed")),
            Some(Fault::Database) => {
                run(tx, "INSERT INTO account VALUES (1, 0, 0)").await?;
                Ok(())
            }
            Some(Fault::Panic) => panic!("as planned"),
            Some(Fault::SessionLost) => {
                let _ = run(tx, DB::END_SESSION).await;
                Ok(())
            }
            Some(Fault::Hangs) => {
                self.plan.hangs.notify_one();
                std::future::pending().await
            }
        }
    }
}

impl<DB: TestDatabase> TccAction for FreezeAction<DB> {
    type Transaction = FencedTransaction<DB>;
    type Arguments = Freeze;
    type Output = ();
    type Error = AccountError;

    const VERSION: u32 = 2;

    fn resource(&self) -> &str {
        "account.freeze"
    }

    async fn try_it(
        &self,
        tx: &mut FencedTransaction<DB>,
        freeze: Freeze,
    ) -> Result<(), AccountError> {
        let Freeze {
            account, amount, ..
        } = freeze;
        let freeze = format!(
            "UPDATE account SET free = free - {amount}, frozen = frozen + {amount} \
             WHERE id = {account} AND free >= {amount}"
        );
        if run(&mut *tx, &freeze).await? == 0 {
            return Err(AccountError::NotEnough);
        }
        // Inject the fault after the write, so that there is something to roll back.
        match self.fault(&mut *tx).await {
            Err(HandlerError::Database(error)) => Err(error.into()),
            Err(_) => Err(AccountError::NotEnough),
            Ok(()) => Ok(()),
        }
    }

    async fn confirm(
        &self,
        tx: &mut FencedTransaction<DB>,
        freeze: Freeze,
    ) -> Result<(), HandlerError> {
        let Freeze {
            account, amount, ..
        } = freeze;
        let sql = format!("UPDATE account SET frozen = frozen - {amount} WHERE id = {account}");
        run(&mut *tx, &sql).await?;
        self.fault(&mut *tx).await?;
        self.plan.confirms.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    async fn cancel(
        &self,
        tx: &mut FencedTransaction<DB>,
        freeze: Freeze,
    ) -> Result<(), HandlerError> {
        let Freeze {
            account, amount, ..
        } = freeze;
        let sql = format!(
            "UPDATE account SET free = free + {amount}, frozen = frozen - {amount} \
             WHERE id = {account}"
        );
        run(&mut *tx, &sql).await?;
        self.fault(&mut *tx).await?;
        self.plan.cancels.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn upgrade(&self, version: u32, arguments: serde_json::Value) -> Result<Freeze, String> {
        let [account, amount] = serde_json::from_value(arguments)
            .map_err(|error| format!("version {version}: {error}"))?;
        Ok(Freeze {
            account,
            amount,
            note: String::new(),
        })
    }
}

/// A TCC action bound to a pool, with helpers that send it phase-two orders.
struct Served<DB: TestDatabase> {
    pool: AtPool<DB>,
    plan: Arc<Plan>,
    freeze: Tcc<Freeze, AccountError>,
    finish: Arc<dyn Finish>,
}

fn unserved<DB: TestDatabase>() -> (Tcc<Freeze, AccountError>, Arc<Plan>) {
    let plan = Arc::new(Plan::default());
    let action = FreezeAction::<DB> {
        plan: Arc::clone(&plan),
        _database: std::marker::PhantomData,
    };
    (Tcc::new(action), plan)
}

impl<DB: TestDatabase> Served<DB> {
    fn new(pool: &AtPool<DB>, registrar: &Arc<TestRegistrar>) -> Self {
        let (freeze, plan) = unserved::<DB>();
        let mut pools = Pools::default();
        pools.insert("db", pool.clone());
        let finish = freeze
            .unbound()
            .bind(&pools, Some("db"), Arc::clone(registrar) as _)
            .expect("it has the database");
        Self {
            pool: pool.clone(),
            plan,
            freeze,
            finish,
        }
    }

    fn fault(&self, fault: Fault) {
        self.plan.faults.lock().push_back(fault);
    }

    async fn finish(&self, branch: BranchKey, job: Job) -> Result<(), PhaseTwoError> {
        let payload = br#"{"version":2,"arguments":{"account":1,"amount":5}}"#;
        let ended = self.finish.finish(branch, job, payload).await;
        ended.map(|ended| assert_eq!(ended, Ended::Finished))
    }

    async fn confirm(&self, branch: BranchKey) -> Result<(), PhaseTwoError> {
        self.finish(branch, Job::Commit).await
    }

    async fn cancel(&self, branch: BranchKey, was_done: bool) -> Result<(), PhaseTwoError> {
        let policy = UndoPolicy::Check;
        self.finish(branch, Job::RollBack { was_done, policy })
            .await
    }

    /// The free and frozen amounts of account 1.
    async fn money(&self) -> (i64, i64) {
        let both = "SELECT free FROM account WHERE id = 1 UNION ALL \
                    SELECT frozen FROM account WHERE id = 1";
        match numbers(self.pool.plain(), both).await[..] {
            [free, frozen] => (free, frozen),
            ref other => panic!("{other:?}"),
        }
    }

    /// The status of each fence, in the order of their keys.
    async fn fences(&self) -> Vec<i64> {
        let sql = "SELECT status FROM accede_fence ORDER BY xid, branch_id";
        numbers(self.pool.plain(), sql).await
    }
}

fn is_stuck<T>(result: &Result<T, PhaseTwoError>, words: &str) -> bool {
    matches!(result, Err(PhaseTwoError::Stuck { reason, .. }) if reason.contains(words))
}

fn failed<T>(result: &Result<T, PhaseTwoError>, words: &str) -> bool {
    matches!(result, Err(PhaseTwoError::Failed { reason }) if reason.contains(words))
}

const TRIED: i64 = 0;
const CONFIRMED: i64 = 1;
const CANCELLED: i64 = 2;
const BARRED: i64 = 3;

/// A repeated confirm or cancel takes effect once, and the opposite order then makes the branch
/// stuck.
pub(super) async fn tcc_confirm_and_cancel_take_effect_once<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    f.freeze.call_in(xid(1), five_of(1)).await.expect("tried");
    assert_eq!(f.money().await, (95, 5));
    assert_eq!(
        registrar.take_events(),
        [Event::Registered(xid(1), 1, 0), Event::Done(xid(1), 1)]
    );
    let registration = registrar.last().expect("registered");
    assert_eq!(
        &registration.payload[..],
        br#"{"version":2,"arguments":{"account":1,"amount":5}}"#
    );
    for _ in 0..2 {
        f.confirm(key(1)).await.expect("confirmed");
        assert_eq!(
            (f.money().await, f.fences().await),
            ((95, 0), vec![CONFIRMED])
        );
    }
    let contrary = f.cancel(key(1), true).await;
    assert!(
        is_stuck(&contrary, "already records it as confirmed"),
        "{contrary:?}"
    );

    f.freeze.call_in(xid(2), five_of(1)).await.expect("tried");
    for _ in 0..2 {
        f.cancel(key(2), true).await.expect("cancelled");
        let fences = vec![CONFIRMED, CANCELLED];
        assert_eq!((f.money().await, f.fences().await), ((95, 0), fences));
    }
    let contrary = f.confirm(key(2)).await;
    assert!(
        is_stuck(&contrary, "already records it as cancelled"),
        "{contrary:?}"
    );
    let calls = (&f.plan.confirms, &f.plan.cancels);
    let calls = (
        calls.0.load(Ordering::SeqCst),
        calls.1.load(Ordering::SeqCst),
    );
    assert_eq!(calls, (1, 1));
}

/// A cancel without a try does nothing, and blocks a try that arrives later. A confirm without a
/// try makes the branch stuck.
pub(super) async fn tcc_without_a_try_cancel_bars_it_and_confirm_is_stuck<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    for _ in 0..2 {
        f.cancel(key(1), false).await.expect("empty");
        assert_eq!(f.fences().await, [BARRED]);
    }
    let late = f
        .freeze
        .call_in(xid(1), five_of(1))
        .await
        .expect_err("barred");
    assert!(
        matches!(late.accede(), Error::RolledBackMeanwhile { xid: found } if *found == xid(1)),
        "{late:?}"
    );
    assert_eq!(f.money().await, (100, 0));
    let events = registrar.take_events();
    assert_eq!(events.last(), Some(&Event::Withdrawn(xid(1), 1)));

    for order in [f.confirm(key(2)).await, f.cancel(key(3), true).await] {
        assert!(is_stuck(&order, "no trace of its try"), "{order:?}");
    }
    assert_eq!(f.fences().await, [BARRED], "stuck orders leave no fence");
    let accept = Job::RollBack {
        was_done: true,
        policy: UndoPolicy::AcceptCurrent,
    };
    f.finish(key(3), accept)
        .await
        .expect("accepted by an operator");
    assert_eq!(f.fences().await, [BARRED, BARRED]);
    f.freeze.call_in(xid(4), five_of(1)).await.expect("tried");
    f.finish(key(4), accept)
        .await
        .expect("accepted by an operator");
    assert_eq!(f.money().await, (95, 5), "without the handler");
    f.cancel(key(4), true).await.expect("already finished");
    assert_eq!(f.money().await, (95, 5));
}

/// A failed try leaves nothing behind, in the database or at the coordinator.
pub(super) async fn failed_tcc_try_leaves_no_changes<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    f.fault(Fault::Definite);
    let refused = f.freeze.call_in(xid(1), five_of(1)).await;
    assert!(
        matches!(refused, Err(AccountError::NotEnough)),
        "{refused:?}"
    );
    assert_eq!(
        registrar.take_events(),
        [Event::Registered(xid(1), 1, 0), Event::Withdrawn(xid(1), 1)]
    );
    f.cancel(key(1), false).await.expect("empty");

    registrar.answer(ScriptedResponse::Refuse(RefusalCode::AlreadyDecided));
    let refused = f
        .freeze
        .call_in(xid(2), five_of(1))
        .await
        .expect_err("refused");
    assert!(matches!(refused.accede(), Error::Refused(_)), "{refused:?}");

    registrar.answer(ScriptedResponse::GiveUp(Duration::ZERO));
    let late = f
        .freeze
        .call_in(xid(3), five_of(1))
        .await
        .expect_err("late");
    assert!(matches!(late.accede(), Error::GaveUp { .. }), "{late:?}");
    let events = registrar.take_events();
    assert_eq!(events.last(), Some(&Event::Withdrawn(xid(3), 1)));

    let long = Freeze {
        note: "x".repeat(limits::MAX_PAYLOAD_BYTES),
        ..five_of(1)
    };
    let large = f.freeze.call_in(xid(4), long).await.expect_err("too large");
    assert!(
        matches!(large.accede(), Error::TooLarge { .. }),
        "{large:?}"
    );
    let outside = f.freeze.call(five_of(1)).await.expect_err("no transaction");
    let said = outside.to_string();
    assert!(
        said.contains("\"account.freeze\" requires a global transaction"),
        "{said}"
    );
    let (unserved, _) = unserved::<DB>();
    let early = unserved
        .call_in(xid(5), five_of(1))
        .await
        .expect_err("too early");
    assert!(early.to_string().contains("start the agent"), "{early}");
    assert_eq!(registrar.take_events(), []);
    assert_eq!(
        (f.money().await, f.fences().await),
        ((100, 0), vec![BARRED])
    );

    let context = TransactionContext::new(xid(6));
    let joined = scope(Some(context), f.freeze.call(five_of(1))).await;
    joined.expect("the task's transaction");
    assert_eq!(f.fences().await, [BARRED, TRIED]);
}

/// A dropped try rolls back its local transaction and withdraws its branch.
pub(super) async fn dropped_tcc_try_rolls_back_and_withdraws_its_branch<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    registrar.answer(ScriptedResponse::Never);
    tokio::select! {
        _ = f.freeze.call_in(xid(1), five_of(1)) => panic!("the try must not complete"),
        () = registrar.waiting.notified() => {}
    }
    f.fault(Fault::Hangs);
    tokio::select! {
        _ = f.freeze.call_in(xid(2), five_of(1)) => panic!("the try must not complete"),
        () = f.plan.hangs.notified() => {}
    }
    f.fault(Fault::Panic);
    let freeze = f.freeze.clone();
    let panicked = tokio::spawn(async move { freeze.call_in(xid(3), five_of(1)).await });
    assert!(panicked.await.expect_err("it panicked").is_panic());
    assert_eq!(
        registrar.take_events(),
        [
            Event::Dropped(xid(1)),
            Event::Registered(xid(2), 1, 0),
            Event::Withdrawn(xid(2), 1),
            Event::Registered(xid(3), 1, 0),
            Event::Withdrawn(xid(3), 1),
        ]
    );
    // None of the dropped tries still holds a lock on the row.
    f.freeze.call_in(xid(4), five_of(1)).await.expect("tried");
    assert_eq!((f.money().await, f.fences().await), ((95, 5), vec![TRIED]));
}

/// Each kind of handler failure is classified as retryable or stuck, and leaves no partial changes.
pub(super) async fn tcc_handler_failures_are_classified_and_rolled_back<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    for number in [1, 2] {
        f.freeze
            .call_in(xid(number), five_of(1))
            .await
            .expect("tried");
    }
    for job in 0..2 {
        let order = async || match job {
            0 => f.confirm(key(1)).await,
            _ => f.cancel(key(2), true).await,
        };
        let before = f.money().await;
        f.fault(Fault::Retry);
        let result = order().await;
        assert!(failed(&result, "the bank is closed"), "{result:?}");
        f.fault(Fault::Definite);
        let result = order().await;
        assert!(is_stuck(&result, "the account is closed"), "{result:?}");
        f.fault(Fault::Database);
        let result = order().await;
        assert!(failed(&result, ""), "{result:?}");
        f.fault(Fault::Panic);
        let result = order().await;
        assert!(failed(&result, "panicked: as planned"), "{result:?}");
        assert_eq!(f.money().await, before);
        assert_eq!(f.fences().await[job], TRIED);
        order().await.expect("succeeds without a fault");
    }
    assert_eq!(
        (f.money().await, f.fences().await),
        ((95, 0), vec![CONFIRMED, CANCELLED])
    );
}

/// Covers arguments of a newer version, malformed arguments, and arguments of an older version.
pub(super) async fn tcc_upgrades_old_arguments_and_rejects_newer_or_malformed_ones<
    DB: TestDatabase,
>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    f.freeze.call_in(xid(1), five_of(1)).await.expect("tried");
    let order = async |payload: &str| {
        let payload = payload.as_bytes();
        f.finish.finish(key(1), Job::Commit, payload).await
    };
    let newer = order(r#"{"version":3,"arguments":{}}"#).await;
    assert!(
        failed(
            &newer,
            "version 3, but this service supports only up to version 2"
        ),
        "{newer:?}"
    );
    for unreadable in [
        "",
        "{}",
        r#"{"version":2}"#,
        r#"{"version":2,"arguments":{"account":"one"}}"#,
        r#"{"version":1,"arguments":"five"}"#,
    ] {
        let result = order(unreadable).await;
        assert!(
            is_stuck(&result, "cannot deserialize the arguments"),
            "{unreadable}: {result:?}"
        );
    }
    assert_eq!(f.fences().await, [TRIED]);
    order(r#"{"version":1,"arguments":[1,5]}"#)
        .await
        .expect("an older version is upgraded");
    assert_eq!(f.money().await, (95, 0));
}

/// Concurrent tries, confirms and cancels do not deadlock, and each branch has exactly one outcome.
pub(super) async fn concurrent_tcc_calls_take_effect_once_without_deadlock<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    const BRANCHES: u64 = 40;
    let last = registrar;
    for number in 1..=BRANCHES / 2 {
        f.freeze
            .call_in(xid(number), five_of(1))
            .await
            .expect("tried");
    }
    let works = (1..=BRANCHES).map(|number| {
        let f = &f;
        async move {
            // The first half of the branches are already tried; in the second half, the try races
            // with the cancel.
            let done = number <= BRANCHES / 2;
            let again = async |job: Job| {
                for _ in 0..200 {
                    match f.finish(key(number), job).await {
                        Err(PhaseTwoError::Failed { reason }) => {
                            assert!(!reason.to_lowercase().contains("deadlock"), "{reason}");
                        }
                        // The pool is small, so acquiring a connection may time out.
                        Err(PhaseTwoError::Unavailable { .. }) => {}
                        result => return result,
                    }
                }
                panic!("branch {number} does not end");
            };
            let back = Job::RollBack {
                was_done: done,
                policy: UndoPolicy::Check,
            };
            if done && number % 2 == 0 {
                let (one, two) = tokio::join!(again(Job::Commit), again(Job::Commit));
                one.and(two).expect("confirmed");
                return 1;
            }
            if done {
                let (one, two) = tokio::join!(again(back), again(back));
                one.and(two).expect("cancelled");
                return 0;
            }
            let late = f.freeze.call_in(xid(number), five_of(1));
            let (tried, one, two) = tokio::join!(late, again(back), again(back));
            one.and(two).expect("cancelled or barred");
            drop(tried);
            0
        }
    });
    let confirmed: i64 = join_all(works).await.into_iter().sum();
    assert_eq!(f.money().await, (100 - 5 * confirmed, 0));
    let confirms = f.plan.confirms.load(Ordering::SeqCst);
    assert_eq!(i64::try_from(confirms), Ok(confirmed));
    let fences = f.fences().await;
    assert_eq!(fences.len() as u64, BRANCHES);
    assert!(!fences.contains(&TRIED), "{fences:?}");
    drop(last.take_events());
}

/// If the session is lost before the commit, the agent reports that the branch's outcome is
/// unknown, so that the global transaction rolls back.
pub(super) async fn tcc_try_with_a_lost_session_has_an_unknown_outcome<DB: TestDatabase>() {
    let Fixture {
        pool, registrar, ..
    } = &Fixture::<DB>::new(SETUP).await;
    let f = Served::new(pool, registrar);
    f.fault(Fault::SessionLost);
    let lost = f
        .freeze
        .call_in(xid(1), five_of(1))
        .await
        .expect_err("lost");
    assert!(
        matches!(lost.accede(), Error::CommitUnknown { .. }),
        "{lost:?}"
    );
    let events = registrar.take_events();
    assert_eq!(events.last(), Some(&Event::Doomed(xid(1), 1)));
    f.cancel(key(1), false)
        .await
        .expect("empty: it did not commit");
    assert_eq!(f.money().await, (100, 0));

    f.freeze.call_in(xid(2), five_of(1)).await.expect("tried");
    f.fault(Fault::SessionLost);
    let lost = f.confirm(key(2)).await;
    assert!(
        matches!(
            lost,
            Err(PhaseTwoError::Unavailable { .. } | PhaseTwoError::Failed { .. })
        ),
        "{lost:?}"
    );
    assert_eq!(f.fences().await, [BARRED, TRIED]);
    f.confirm(key(2)).await.expect("the next attempt");
    assert_eq!(f.money().await, (95, 0));
}

pub(super) async fn each_tcc_phase_adds_two_round_trips<DB: TestDatabase>() {
    let base = Fixture::<DB>::new(SETUP).await;
    let (url, network) = network::start(&base.url).await;
    let pool = base.another(&url, |builder| builder.max_connections(1));
    let f = Served::new(&pool, &base.registrar);
    let mut least = [usize::MAX; 3];
    // The first round prepares the statements.
    for round in 0..6 {
        let (one, two) = (2 * round + 1, 2 * round + 2);
        f.freeze.call_in(xid(one), five_of(1)).await.expect("tried");
        network.take_trips();
        f.freeze.call_in(xid(two), five_of(1)).await.expect("tried");
        least[0] = least[0].min(network.take_trips());
        f.confirm(key(one)).await.expect("confirmed");
        least[1] = least[1].min(network.take_trips());
        f.cancel(key(two), true).await.expect("cancelled");
        least[2] = least[2].min(network.take_trips());
    }
    assert_eq!(least, [3, 3, 3], "including the handler's one statement");
}

/// Creates three TCC branches: one tried, one confirmed, and one canceled without a try.
pub(crate) async fn one_of_each<DB: TestDatabase>(
    pool: &AtPool<DB>,
    registrar: &Arc<TestRegistrar>,
) {
    let f = Served::new(pool, registrar);
    for number in [1, 2] {
        f.freeze
            .call_in(xid(number), five_of(1))
            .await
            .expect("tried");
    }
    f.confirm(key(2)).await.expect("confirmed");
    f.cancel(key(3), false).await.expect("empty");
}

pub(super) async fn fences_of_ended_branches_are_purged_and_tries_stay<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(SETUP).await;
    one_of_each(&f.pool, &f.registrar).await;
    // Retry, because a row written in the current millisecond does not count as old yet.
    let mut kinds = Vec::new();
    while kinds.len() < 3 {
        let found = ledger::leftovers(f.pool.phase_two(), Ledger::FENCES, Duration::ZERO, None, 10);
        let found = found.await.expect("found");
        kinds = found.iter().map(|leftover| leftover.kind).collect();
    }
    use LeftoverKind::{Marker, Undo};
    assert_eq!(kinds, [Undo, Marker, Marker]);
    let keys: Vec<BranchKey> = (1..=3).map(key).collect();
    // Retry, because the purge keeps a finished branch's fence row while an older local transaction
    // is open.
    for _ in 0..500 {
        let purge = ledger::purge_markers(&f.pool, Ledger::FENCES, &keys);
        purge.await.expect("purged");
        if f.numbers("SELECT status FROM accede_fence").await == [0] {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the markers stay");
}
