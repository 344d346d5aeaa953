//! Tests branches that are prepared and then ended by phase-two orders.

use std::time::Duration;

use sqlx::Row as _;

use super::{BEFORE, Server, TAKE, TAKEN, XaFixture, ends, prepare};
use crate::{
    Error, RefusalCode,
    engine::{
        phase_two::{
            finish::{BranchKey, Ledger, UndoPolicy},
            ledger,
        },
        tests::{
            Fixture, On, inside, key, network, own,
            registrar::{Event, ScriptedResponse},
            run, stuck, xid,
        },
    },
    global_lock,
};

pub(in crate::engine::tests) async fn commit_of_a_prepared_xa_branch_is_idempotent<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    g.prepare(1, TAKE).await.expect("prepared");
    assert_eq!(
        g.f.registrar.take_events(),
        [Event::Registered(xid(1), 1, 0), Event::Done(xid(1), 1)]
    );
    assert_eq!(g.prepared().await, 1);
    assert_eq!(g.stock().await, BEFORE, "unseen");
    assert!(g.fences().await.is_empty(), "its fence is unseen, too");
    for _ in 0..3 {
        g.commit(1).await.expect("committed");
        assert_eq!(g.stock().await, TAKEN);
        assert_eq!(g.fences().await, [1]);
        assert_eq!(g.prepared().await, 0);
    }
    // A committed branch cannot be rolled back, even by force.
    let (reason, ..) = stuck(g.roll_back(1).await);
    assert!(reason.contains("was committed here"), "{reason}");
    stuck(g.roll_back_by(&g.f.pool, 1, UndoPolicy::Forced).await);
    g.roll_back_by(&g.f.pool, 1, UndoPolicy::AcceptCurrent)
        .await
        .expect("an operator accepted it");
    assert_eq!(g.stock().await, TAKEN);
}

pub(in crate::engine::tests) async fn rollback_of_a_prepared_xa_branch_is_idempotent<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    g.prepare(1, TAKE).await.expect("prepared");
    for _ in 0..3 {
        g.roll_back(1).await.expect("rolled back");
        assert_eq!(g.stock().await, BEFORE);
        assert_eq!(g.prepared().await, 0);
    }
    let (reason, ..) = stuck(g.commit(1).await);
    assert!(
        reason.contains("it was already rolled back here"),
        "{reason}"
    );
    // A branch with neither a prepared transaction nor a fence row, as after a manual rollback.
    let (reason, ..) = stuck(g.commit(7).await);
    assert!(
        reason.contains("neither the prepared transaction"),
        "{reason}"
    );
    assert!(reason.contains(&g.name(7).await), "{reason}");
}

pub(in crate::engine::tests) async fn xa_transaction_without_writes_or_locks_is_not_a_branch<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    g.f.execute(DB::NOTE).await;
    for sql in [
        "SELECT count FROM stock",
        // Writes that match no row.
        "UPDATE stock SET count = 0 WHERE product = 77",
        "DELETE FROM stock WHERE product = 77",
    ] {
        g.prepare(1, sql).await.expect("nothing");
        assert!(g.f.registrar.take_events().is_empty(), "{sql}");
        assert_eq!(g.prepared().await, 0);
    }
    // A transaction without statements is not a branch either.
    let tx = g.xa.begin_in(xid(1)).await.expect("begins");
    tx.commit().await.expect("nothing");
    assert!(g.f.registrar.take_events().is_empty());
    // These statements make the transaction a branch: they call a function that writes, or take
    // locks that must be held.
    for (number, sql) in [
        (2, "SELECT note()"),
        (3, "SELECT * FROM stock WHERE product = 2 FOR UPDATE"),
        (4, "UPDATE stock SET count = note() WHERE product = 1"),
        (
            5,
            "UPDATE stock SET count = 0 WHERE product = 1 AND note() = 0",
        ),
    ] {
        g.prepare(number, sql).await.expect("prepared");
        assert_eq!(g.f.registrar.take_events().len(), 2, "{sql}");
        assert_eq!(g.prepared().await, 1, "{sql}");
        g.commit(number).await.expect("committed");
    }
    assert_eq!(g.f.dump("heap").await.len(), 3);
}

pub(in crate::engine::tests) async fn xa_runs_statements_unchanged_but_refuses_transaction_control<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
    for sql in [
        "INSERT INTO heap VALUES ('a')",
        "SAVEPOINT here",
        "DELETE FROM stock",
        "ROLLBACK TO here",
        "UPDATE stock SET count = 5 WHERE product = 2",
    ] {
        sqlx::raw_sql(sql).execute(&mut tx).await.expect(sql);
    }
    for (sql, command) in [
        ("COMMIT", "COMMIT"),
        ("rollback", "ROLLBACK"),
        ("SELECT 1; BEGIN", "BEGIN"),
    ] {
        let refused = sqlx::raw_sql(sql).execute(&mut tx).await;
        let error = refused.map(drop).expect_err("refused");
        assert!(
            matches!(own(&error), Error::TransactionControl { command: said } if said == command),
            "{sql}: {error}"
        );
    }
    let row = sqlx::query("SELECT product, count FROM stock WHERE product = 2")
        .fetch_one(&mut tx)
        .await
        .expect("reads its own writes");
    assert_eq!(DB::read_int(&row, 1).expect("a number"), 5);
    assert_eq!(row.len(), 2, "no image columns are added");
    tx.commit().await.expect("prepared");
    g.commit(1).await.expect("committed");
    assert_eq!(g.stock().await, ["1,10", "2,5"]);
}

pub(in crate::engine::tests) async fn xa_takes_three_round_trips_in_phase_one_and_one_in_phase_two<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let (url, network) = network::start(&g.f.url).await;
    let pool = g.f.another(&url, |builder| builder);
    let xa = pool.xa();
    let (mut least, mut least_after) = (usize::MAX, usize::MAX);
    for number in 1..8 {
        network.take_trips();
        prepare(&xa, number, TAKE).await.expect("prepared");
        least = least.min(network.take_trips());
        g.commit_by(&pool, number).await.expect("committed");
        least_after = least_after.min(network.take_trips());
    }
    assert_eq!(least, 3, "its begin, UPDATE, its prepare");
    assert_eq!(least_after, 1);
    let mut reading = usize::MAX;
    for number in 10..14 {
        network.take_trips();
        prepare(&xa, number, "SELECT 1").await.expect("read");
        reading = reading.min(network.take_trips());
    }
    // PostgreSQL needs one more round trip, to ask whether a function has written.
    let asks = usize::from(DB::ON == On::Postgres);
    assert_eq!(reading, 3 + asks);
}

pub(in crate::engine::tests) async fn xa_transaction_outside_a_global_transaction_is_plain<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let mut tx = crate::local(g.xa.begin()).await.expect("begins");
    assert_eq!(tx.xid(), None);
    run(&mut tx, TAKE).await.expect("updates");
    let error = sqlx::raw_sql("COMMIT").execute(&mut tx).await;
    assert!(error.is_err(), "a COMMIT statement is refused");
    tx.commit().await.expect("commits");
    assert_eq!(g.stock().await, TAKEN);
    let tx = g.xa.begin().await.expect("begins");
    tx.rollback().await.expect("rolls back");
    // XA is refused in a `global_lock` scope, because it cannot check row locks.
    let error = global_lock(async { g.xa.begin().await.expect_err("refused") }).await;
    assert!(error.to_string().contains("use the AT pool"), "{error}");
    assert!(g.f.registrar.take_events().is_empty());
    // Inside a global transaction, `begin` joins it.
    let of_task = inside(xid(9), async { g.xa.begin().await.expect("begins").xid() }).await;
    assert_eq!(of_task, Some(xid(9)));
}

pub(in crate::engine::tests) async fn xa_run_retries_after_a_transient_refusal<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    let passing = RefusalCode::HolderRollingBack;
    g.f.registrar.answer(ScriptedResponse::Refuse(passing));
    let mut runs = 0;
    let work = g.xa.run(|tx| {
        runs += 1;
        Box::pin(async move { run(tx, TAKE).await })
    });
    inside(xid(1), work).await.expect("prepared");
    assert_eq!(runs, 2);
    g.commit(1).await.expect("committed");
    assert_eq!(g.stock().await, TAKEN);
}

pub(in crate::engine::tests) async fn xa_requires_a_bound_cluster_and_the_fence_table<
    DB: Server,
>() {
    let f = Fixture::<DB>::new(super::STOCK).await;
    let error = prepare(&f.pool.xa(), 1, TAKE).await.expect_err("no name");
    assert!(
        error.to_string().contains("not bound to a cluster"),
        "{error}"
    );
    let told = f.registrar.take_events();
    assert!(
        matches!(told[..], [] | [Event::Registered(..), Event::Withdrawn(..)]),
        "{told:?}"
    );
    let f = Fixture::<DB>::new("DROP TABLE accede_fence").await;
    let error = f.pool.xa().begin_in(xid(1)).await.expect_err("no fences");
    for part in ["accede_fence", "accede schema create"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}

pub(in crate::engine::tests) async fn fences_of_ended_xa_branches_are_purged<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    g.prepare(1, TAKE).await.expect("prepared");
    g.commit(1).await.expect("committed");
    g.roll_back(2).await.expect("barred");
    assert_eq!(g.fences().await, [1, 3]);
    // Retry the purge, because a fence row stays while an older statement runs on the server, such
    // as another test's.
    while g.fences().await != [3] {
        ledger::purge_markers(&g.f.pool, Ledger::FENCES, &[key(1)])
            .await
            .expect("deleted");
    }
}

/// Prepares and concurrent rollbacks of branches with adjacent keys never block each other.
pub(in crate::engine::tests) async fn xa_fences_with_adjacent_keys_do_not_block_each_other<
    DB: Server,
>() {
    let g = XaFixture::<DB>::with(|builder| builder.max_connections(8)).await;
    let products: Vec<String> = (100..160).map(|id| format!("({id}, 1)")).collect();
    let products = products.join(", ");
    g.f.execute(&format!("INSERT INTO stock VALUES {products}"))
        .await;
    let mut work = tokio::task::JoinSet::new();
    for number in 100..160 {
        let (xa, pool) = (g.xa.clone(), g.f.pool.clone());
        work.spawn(async move {
            let sql = format!("UPDATE stock SET count = 0 WHERE product = {number}");
            prepare(&xa, number, &sql).await.map_err(|e| e.to_string())
        });
        // Roll back the transaction's second branch, which never ran.
        work.spawn(async move {
            let key = BranchKey {
                branch: 2,
                ..key(number)
            };
            let rolled_back = ends(&pool).roll_back_prepared(key, &[0; 8], UndoPolicy::Check);
            rolled_back.await.map_err(|e| e.to_string())
        });
    }
    while let Some(done) = work.join_next().await {
        done.expect("ran").expect("no lock conflict");
    }
    for number in 100..160 {
        g.commit(number).await.expect("committed");
    }
    assert_eq!(g.fences().await.len(), 120);
}

pub(in crate::engine::tests) async fn prepared_xa_branches_do_not_exhaust_the_pool<DB: Server>() {
    let g = XaFixture::<DB>::with(|builder| builder.max_connections(2)).await;
    for number in 1..6 {
        let sql = format!("INSERT INTO stock VALUES ({number} + 10, 1)");
        g.prepare(number, &sql).await.expect("prepared");
    }
    for number in 1..6 {
        g.commit(number).await.expect("committed");
    }
    assert_eq!(g.stock().await.len(), 7);
}

/// The agent neither lists nor ends prepared transactions whose names are not its own.
pub(in crate::engine::tests) async fn foreign_prepared_transactions_are_ignored<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    g.prepare(1, TAKE).await.expect("prepared");
    let ours = g.name(1).await;
    let foreign = DB::foreign_names(&g.f.url, &ours);
    for name in &foreign {
        DB::prepare_foreign(&g.f.url, name, "INSERT INTO heap VALUES ('x')").await;
    }
    let found = ends(&g.f.pool).prepared(Duration::ZERO, 10).await;
    let found = found.expect("reads");
    assert_eq!(found.ours, 1);
    assert!(found.used > foreign.len() as u64);
    assert_eq!(found.old.len(), 1);
    assert_eq!((found.old[0].xid, &found.old[0].name), (xid(1), &ours));
    let young = ends(&g.f.pool).prepared(Duration::from_secs(3600), 10);
    let young = young.await.expect("reads");
    assert_eq!((young.ours, young.old.len()), (1, 0));
    g.roll_back(1).await.expect("rolled back");
    for name in &foreign {
        // The foreign transaction must still exist. Retry, because some servers release it only
        // after its session has ended.
        let roll_back = format!("{} {name}", DB::ROLL_BACK_PREPARED);
        let gone = async {
            while g.f.try_execute(&roll_back).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(super::SOON, gone)
            .await
            .expect("untouched");
    }
}
