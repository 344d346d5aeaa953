//! Tests XA branches that are kept open: committed in one phase, prepared when necessary, and
//! blocked by a fence row when their session is lost.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{BEFORE, SOON, Server, TAKE, XaFixture, ends};
use crate::{
    clock,
    engine::{
        AtPool,
        phase_two::finish::{BranchKey, Ended, PhaseTwoError, UndoPolicy},
        tests::{
            key, network,
            registrar::{Event, ScriptedResponse},
            run, stuck, xid,
        },
        xa::open::{End, KeepsOpen as _, end_all},
    },
    limits,
};

/// Runs a statement in a branch, and returns the id of its session.
async fn branch<DB: Server>(pool: &AtPool<DB>, number: u64, sql: &str) -> Result<i64, sqlx::Error> {
    let mut tx = pool.xa().begin_in(xid(number)).await?;
    let session = sqlx::query(DB::SESSION).fetch_one(&mut tx).await?;
    run(&mut tx, sql).await?;
    tx.commit().await?;
    DB::read_int(&session, 0)
}

impl<DB: Server> XaFixture<DB> {
    /// Creates a fixture whose pool keeps branches open.
    pub(crate) async fn keeping() -> Self {
        let fixture = Self::new().await;
        *fixture.f.registrar.keeps_open.lock() = true;
        fixture.f.pool.kept_open().allow(usize::MAX);
        fixture
    }

    /// The pool of another agent, which keeps no branches open.
    fn another(&self) -> AtPool<DB> {
        let url = &self.f.url;
        self.f.another(url, |builder| builder.max_connections(4))
    }

    /// The pool of another agent, which keeps branches open.
    fn another_keeping(&self, url: &str, connections: u32) -> AtPool<DB> {
        let pool = self
            .f
            .another(url, |builder| builder.max_connections(connections));
        pool.kept_open().allow(usize::MAX);
        pool
    }

    /// Runs a branch that stays open, and returns the id of its session.
    pub(crate) async fn open(&self, number: u64) -> i64 {
        let open = self.f.pool.kept_open().len();
        let session = branch(&self.f.pool, number, TAKE).await;
        assert_eq!(self.f.pool.kept_open().len(), open + 1);
        session.expect("kept open")
    }

    async fn end(&self, pool: &AtPool<DB>, number: u64, end: End) -> Result<Ended, PhaseTwoError> {
        let payload = self.payload(number);
        match end {
            End::Prepare => ends(pool).prepare_open(key(number), &payload).await,
            End::CommitOnePhase => ends(pool).commit_open(key(number), &payload).await,
        }
    }

    async fn one_phase(&self, pool: &AtPool<DB>, number: u64) -> Result<Ended, PhaseTwoError> {
        self.end(pool, number, End::CommitOnePhase).await
    }

    async fn vote(&self, pool: &AtPool<DB>, number: u64) -> Result<Ended, PhaseTwoError> {
        self.end(pool, number, End::Prepare).await
    }

    /// Retries an order while another session blocks it, as the coordinator does.
    pub(crate) async fn end_with_retries(
        &self,
        pool: &AtPool<DB>,
        number: u64,
        end: End,
    ) -> Result<Ended, PhaseTwoError> {
        let repeat = async {
            loop {
                match self.end(pool, number, end).await {
                    Err(PhaseTwoError::Failed { .. }) => {}
                    result => return result,
                }
            }
        };
        let ended = timeout(SOON, repeat).await;
        ended.expect("the blocking session ends")
    }

    /// The remaining stock of product 1.
    async fn left(&self) -> i64 {
        let left = "SELECT count FROM stock WHERE product = 1";
        self.f.number(left).await
    }
}

/// Expects a refused order, and returns the reason.
pub(crate) fn refused(ended: Result<Ended, PhaseTwoError>) -> String {
    match ended {
        Ok(Ended::Refused(why)) => why,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

pub(in crate::engine::tests) async fn xa_one_phase_commit_is_idempotent<DB: Server>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.open(1).await;
    assert_eq!(g.left().await, 10);
    assert_eq!(g.prepared().await, 0);
    for pool in [&g.f.pool, &g.f.pool, &g.another()] {
        assert_eq!(g.one_phase(pool, 1).await, Ok(Ended::Finished));
        assert_eq!(g.left().await, 9);
        assert_eq!(g.fences().await, [1]);
    }
    assert_eq!(g.prepared().await, 0);
    assert_eq!(
        g.f.registrar.take_events(),
        [Event::Registered(xid(1), 1, 0), Event::Over(xid(1), 1)]
    );
    // The branch's connection is usable again.
    branch(&g.f.pool, 2, "SELECT 1").await.expect("reads");
}

pub(in crate::engine::tests) async fn xa_one_phase_commit_needs_no_extra_round_trips<DB: Server>() {
    let g = &XaFixture::<DB>::keeping().await;
    let (url, network) = network::start(&g.f.url).await;
    let pool = g.another_keeping(&url, 4);
    let (mut least, mut least_after) = (usize::MAX, usize::MAX);
    for number in 1..8 {
        network.take_trips();
        branch(&pool, number, TAKE).await.expect("kept open");
        least = least.min(network.take_trips());
        assert_eq!(g.one_phase(&pool, number).await, Ok(Ended::Finished));
        least_after = least_after.min(network.take_trips());
    }
    assert_eq!(least, 3, "BEGIN, session id query, UPDATE");
    assert_eq!(least_after, 1, "the fence's row and COMMIT");
}

pub(in crate::engine::tests) async fn prepare_order_prepares_an_open_xa_branch_idempotently<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.open(1).await;
    for pool in [&g.f.pool, &g.f.pool, &g.another()] {
        assert_eq!(g.vote(pool, 1).await, Ok(Ended::Prepared));
        assert_eq!(g.prepared().await, 1);
    }
    assert_eq!(g.left().await, 10);
    g.commit(1).await.expect("committed");
    assert_eq!(g.left().await, 9);
    let (reason, ..) = stuck(g.vote(&g.f.pool, 1).await);
    assert!(reason.contains("was run manually"), "{reason}");
    // A one-phase commit also works on a branch that is already prepared.
    g.open(2).await;
    assert_eq!(g.vote(&g.f.pool, 2).await, Ok(Ended::Prepared));
    assert_eq!(g.one_phase(&g.f.pool, 2).await, Ok(Ended::Finished));
    assert_eq!(g.left().await, 8);
}

pub(in crate::engine::tests) async fn rollback_order_rolls_back_an_open_xa_branch<DB: Server>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.open(1).await;
    g.roll_back(1).await.expect("rolled back");
    assert!(g.fences().await.is_empty(), "no fence is needed");
    assert_eq!(g.left().await, 10);
    // A repeated rollback finds no branch, and inserts a fence row that blocks a late prepare.
    g.roll_back(1).await.expect("barred");
    assert_eq!(g.fences().await, [3]);
    assert!(refused(g.one_phase(&g.f.pool, 1).await).contains("is gone"));
    g.f.execute(TAKE).await;
}

pub(in crate::engine::tests) async fn open_xa_branch_with_a_lost_session_votes_no<DB: Server>() {
    let g = &XaFixture::<DB>::keeping().await;
    for (number, end) in [(1, End::CommitOnePhase), (2, End::Prepare)] {
        let session = g.open(number).await;
        DB::terminate(g.f.pool.plain(), session).await;
        refused(g.end_with_retries(&g.f.pool, number, end).await);
    }
    for number in [1, 2] {
        let why = refused(g.one_phase(&g.f.pool, number).await);
        assert!(why.contains("the database has rolled it back"), "{why}");
        refused(g.vote(&g.f.pool, number).await);
    }
    assert_eq!(g.fences().await, [3, 3]);
    assert_eq!(g.left().await, 10);
    // A rollback also succeeds for a branch whose session is gone.
    let session = g.open(3).await;
    DB::terminate(g.f.pool.plain(), session).await;
    g.roll_back(3).await.expect("barred");
    assert_eq!(g.fences().await, [3, 3, 3]);
}

pub(in crate::engine::tests) async fn agent_that_does_not_hold_an_open_xa_branch_bars_it<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    let elsewhere = g.another();
    g.open(1).await;
    refused(g.one_phase(&elsewhere, 1).await);
    assert_eq!(g.fences().await, [3]);
    // The agent that holds the branch open tries to commit it too late.
    let why = refused(g.one_phase(&g.f.pool, 1).await);
    assert!(why.contains("rolled back"), "{why}");
    g.open(2).await;
    refused(g.vote(&elsewhere, 2).await);
    end_all(&g.f.pool).await;
    assert!(g.f.registrar.events().contains(&Event::Doomed(xid(2), 1)));
    assert_eq!(g.prepared().await, 0);
    assert_eq!(g.left().await, 10);
}

pub(in crate::engine::tests) async fn agents_racing_to_commit_an_open_xa_branch_agree<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    let elsewhere = g.another();
    let mut taken = 0;
    for number in 1..30 {
        g.open(number).await;
        // Vary which of the two agents handles its order first.
        let here = async {
            if number % 3 == 0 {
                tokio::task::yield_now().await;
            }
            g.end_with_retries(&g.f.pool, number, End::CommitOnePhase)
                .await
        };
        let there = g.end_with_retries(&elsewhere, number, End::CommitOnePhase);
        let ends = match number % 2 {
            0 => tokio::join!(here, there),
            _ => {
                let (there, here) = tokio::join!(there, here);
                (here, there)
            }
        };
        match ends {
            (Ok(Ended::Finished), Ok(Ended::Finished)) => taken += 1,
            (Ok(Ended::Refused(_)), Ok(Ended::Refused(_))) => {}
            other => panic!("they differ: {other:?}"),
        }
        assert_eq!(g.left().await, 10 - taken);
    }
}

/// Inserting the fence row that blocks a branch which never ran must not hold up the commits of
/// branches with adjacent keys.
pub(in crate::engine::tests) async fn open_xa_branches_commit_while_adjacent_branches_are_barred<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    let elsewhere = g.another();
    for number in 10..22 {
        let insert = "INSERT INTO heap VALUES ('x')";
        let open = branch(&g.f.pool, number, insert).await;
        open.expect("kept open");
    }
    let commit = (10..22).map(|number| async move {
        let ended = g.one_phase(&g.f.pool, number).await;
        assert_eq!(ended, Ok(Ended::Finished), "{number}");
    });
    // Roll back each transaction's second branch, which never ran.
    let elsewhere = &elsewhere;
    let fence_off = (10..22).map(|number| async move {
        let key = BranchKey {
            branch: 2,
            ..key(number)
        };
        let barred = ends(elsewhere).roll_back_prepared(key, &[0; 8], UndoPolicy::Check);
        barred.await.expect("barred");
    });
    tokio::join!(join_all(commit), join_all(fence_off));
    assert_eq!(g.fences().await, [1, 3].repeat(12));
}

pub(in crate::engine::tests) async fn open_xa_branch_is_prepared_if_no_order_arrives_in_time<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.open(1).await;
    let prepared = async {
        while g.prepared().await == 0 {
            sleep(limits::XA_OPEN_LOOK).await;
        }
    };
    timeout(10 * limits::XA_KEPT_OPEN, prepared)
        .await
        .expect("it does not stay open");
    let ended = g
        .end_with_retries(&g.another(), 1, End::CommitOnePhase)
        .await;
    assert_eq!(ended, Ok(Ended::Finished));
    assert_eq!(g.left().await, 9);
    assert!(g.f.registrar.events().contains(&Event::Done(xid(1), 1)));
}

pub(in crate::engine::tests) async fn open_xa_branch_yields_its_connection_to_a_waiting_task<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    let pool = g.another_keeping(&g.f.url, 2);
    branch(&pool, 1, TAKE).await.expect("kept open");
    assert_eq!(pool.kept_open().len(), 1);
    let _busy = pool.plain().acquire().await.expect("there is one");
    let started = clock::now();
    branch(&pool, 2, "SELECT 1")
        .await
        .expect("gets a connection");
    assert!(
        clock::now() - started < limits::XA_KEPT_OPEN,
        "the connection is released before the keep-open timeout"
    );
    assert_eq!(pool.kept_open().len(), 0);
}

pub(in crate::engine::tests) async fn shutdown_prepares_open_xa_branches<DB: Server>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.open(1).await;
    end_all(&g.f.pool).await;
    assert_eq!(g.prepared().await, 1);
    assert!(g.f.registrar.events().contains(&Event::Done(xid(1), 1)));
    branch(&g.f.pool, 2, "UPDATE stock SET count = 0 WHERE product = 2")
        .await
        .expect("prepared at once");
    assert_eq!(g.prepared().await, 2);
    for number in [1, 2] {
        g.roll_back(number).await.expect("rolled back");
    }
}

pub(in crate::engine::tests) async fn xa_deadline_applies_to_prepare_but_not_to_one_phase_commit<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    for _ in 0..2 {
        g.f.registrar
            .answer(ScriptedResponse::GiveUp(Duration::ZERO));
    }
    g.open(1).await;
    refused(g.vote(&g.f.pool, 1).await);
    g.open(2).await;
    assert_eq!(g.one_phase(&g.f.pool, 2).await, Ok(Ended::Finished));
}

pub(in crate::engine::tests) async fn xa_outcome_is_read_from_the_database_after_a_lost_response<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    let (url, network) = network::start(&g.f.url).await;
    for (number, end, ended) in [
        (1, End::CommitOnePhase, Ended::Finished),
        (2, End::Prepare, Ended::Prepared),
    ] {
        let pool = g.another_keeping(&url, 4);
        branch(&pool, number, TAKE).await.expect("kept open");
        network.drop_responses(true);
        // The database executes the command, but its response is lost.
        let lost = g.end(&pool, number, end).await;
        assert!(
            matches!(lost, Err(PhaseTwoError::Unavailable { .. })),
            "{lost:?}"
        );
        network.drop_responses(false);
        assert_eq!(g.end_with_retries(&pool, number, end).await, Ok(ended));
    }
    assert_eq!(g.left().await, 9);
    assert_eq!(g.prepared().await, 1);
    let ended = g
        .end_with_retries(&g.another(), 2, End::CommitOnePhase)
        .await;
    assert_eq!(ended, Ok(Ended::Finished));
    assert_eq!(g.left().await, 8);
}

pub(in crate::engine::tests) async fn xa_order_is_stuck_on_an_unknown_fence_status<DB: Server>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.open(1).await;
    refused(g.one_phase(&g.another(), 1).await);
    end_all(&g.f.pool).await;
    g.f.execute("UPDATE accede_fence SET status = 9").await;
    for end in [End::CommitOnePhase, End::Prepare] {
        let (reason, ..) = stuck(g.end(&g.f.pool, 1, end).await);
        assert!(reason.contains("status 9"), "{reason}");
    }
}

pub(in crate::engine::tests) async fn open_xa_branch_terminated_while_ending_votes_no<
    DB: Server,
>() {
    let g = &XaFixture::<DB>::keeping().await;
    g.f.execute(&DB::dies_on_insert("accede_fence", "NEW.status = 1"))
        .await;
    for (number, end) in [(1, End::CommitOnePhase), (2, End::Prepare)] {
        g.open(number).await;
        refused(g.end_with_retries(&g.f.pool, number, end).await);
    }
    assert_eq!(g.stock().await, BEFORE);
}
