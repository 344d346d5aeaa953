//! Tests XA behavior specific to PostgreSQL.

use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Postgres};

use super::{AtPool, PhaseTwoError, UndoPolicy, registrar::Event, xid};
use crate::engine::{
    tests::{
        run,
        xa::{self, BEFORE, TAKE, TAKEN, open::refused, prepare},
    },
    xa::open::End,
};

type XaFixture = xa::XaFixture<Postgres>;

#[tokio::test]
async fn branch_accepts_any_statement_that_postgresql_can_prepare() {
    let g = XaFixture::new().await;
    let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
    for sql in [
        "INSERT INTO heap VALUES ('a')",
        "CREATE TABLE made (id int)",
        "WITH gone AS (DELETE FROM stock WHERE product = 2 RETURNING count)
         INSERT INTO made SELECT count FROM gone",
        "DO $$ BEGIN UPDATE stock SET count = 0; END $$",
        "TRUNCATE heap",
    ] {
        run(&mut tx, sql).await.expect(sql);
    }
    for control in ["PREPARE TRANSACTION 'mine'", "SELECT 1; END"] {
        let refused = sqlx::raw_sql(control).execute(&mut tx).await;
        refused.expect_err(control);
    }
    tx.commit().await.expect("prepared");
    g.commit(1).await.expect("committed");
    assert_eq!(g.stock().await, ["1,0"]);
    assert_eq!(g.f.dump("made").await, ["(20)"]);

    g.f.registrar.take_events();
    for (number, sql, part) in [
        (2, "CREATE TEMP TABLE t AS SELECT 1", "temporary"),
        (3, "SELECT pg_notify('a', 'b')", "NOTIFY"),
    ] {
        let error = g.prepare(number, sql).await.expect_err("refused");
        assert!(error.to_string().contains(part), "{error}");
        let withdrawn = [
            Event::Registered(xid(number), 1, 0),
            Event::Withdrawn(xid(number), 1),
        ];
        assert_eq!(g.f.registrar.take_events(), withdrawn);
    }
    assert_eq!(g.prepared().await, 0);
}

#[tokio::test]
async fn another_role_cannot_finish_prepared_branch() {
    let g = XaFixture::new().await;
    let (_, database) = g.f.url.rsplit_once('/').expect("a name");
    let role = |number: u32| format!("{database}_role{number}");
    for number in [1, 2] {
        let role = role(number);
        g.f.execute(&format!(
            "CREATE ROLE {role} LOGIN;
             GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {role}"
        ))
        .await;
    }
    let pool = |number| -> AtPool {
        let url = g.f.url.replace("postgres@", &format!("{}@", role(number)));
        g.f.another(&url, |builder| builder)
    };
    let (one, two) = (pool(1), pool(2));
    prepare(&one.xa(), 1, TAKE).await.expect("prepared");
    for result in [
        g.commit_by(&two, 1).await,
        g.roll_back_by(&two, 1, UndoPolicy::Check).await,
    ] {
        let Err(PhaseTwoError::Failed { reason }) = result else {
            panic!("expected a failure, got {result:?}");
        };
        assert!(
            reason.contains(&role(1)) && reason.contains(&role(2)),
            "{reason}"
        );
    }
    assert_eq!(g.prepared().await, 1);
    g.commit_by(&one, 1).await.expect("its own role");
}

#[tokio::test]
async fn prepared_branch_commits_after_its_role_was_locked_out() {
    let g = XaFixture::new().await;
    let (_, database) = g.f.url.rsplit_once('/').expect("a name");
    let role = format!("{database}_role");
    g.f.execute(&format!(
        "CREATE ROLE {role} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}"
    ))
    .await;
    let url = g.f.url.replace("postgres@", &format!("{role}@"));
    let pool = g.f.another(&url, |builder| builder);
    prepare(&pool.xa(), 1, TAKE).await.expect("prepared");
    // The commit finds this connection in the cache, and must replace it.
    let cached = pool.acquire_for_phase_two().await.expect("connects");
    g.f.execute(&format!(
        "REVOKE CONNECT ON DATABASE {database} FROM PUBLIC;
         SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = '{role}'"
    ))
    .await;
    drop(cached);

    let result = g.commit_by(&pool, 1).await;
    assert!(
        matches!(result, Err(PhaseTwoError::Unavailable { .. })),
        "{result:?}"
    );
    g.f.execute(&format!("GRANT CONNECT ON DATABASE {database} TO {role}"))
        .await;
    g.commit_by(&pool, 1).await.expect("committed");
    assert_eq!(g.stock().await, TAKEN);
}

#[tokio::test]
async fn branches_recover_after_fence_statement_is_deallocated() {
    let g = XaFixture::with(|builder| builder.max_connections(1)).await;
    let mut number = 0;
    let mut next = async |sql: &'static str| {
        number += 1;
        let mut tx = g.xa.begin_in(xid(number)).await.expect("begins");
        sqlx::raw_sql(sql).execute(&mut tx).await.expect(sql);
        sqlx::raw_sql(TAKE).execute(&mut tx).await.expect(TAKE);
        let prepared = tx.commit().await;
        if prepared.is_ok() {
            g.commit(number).await.expect("committed");
        }
        prepared
    };
    // The fence statement is prepared once and reused. An explicit DEALLOCATE is detected anywhere
    // in the SQL text.
    for sql in [
        "SELECT 1",
        "SELECT 1",
        "DEALLOCATE ALL",
        "SELECT 1; DEALLOCATE ALL",
        "SELECT 1",
        "SELECT 1",
    ] {
        next(sql).await.expect(sql);
    }
    // A DEALLOCATE inside a DO block goes undetected, and causes one retryable error. From then on,
    // each branch asks its session whether the fence statement is prepared.
    let hidden = "DO $$ BEGIN EXECUTE 'DEALLOCATE ALL'; END $$";
    let error = next(hidden)
        .await
        .expect_err("the fence statement was deallocated");
    assert!(crate::is_retryable(&error), "{error}");
    for sql in [hidden, "SELECT 1", hidden] {
        next(sql).await.expect(sql);
    }
    assert_eq!(g.stock().await, ["1,1", "2,20"]);
}

#[tokio::test]
async fn rollback_racing_with_prepare_waits_for_it() {
    let g = XaFixture::new().await;
    let fence = |number| {
        format!(
            "BEGIN; {TAKE}; INSERT INTO accede_fence VALUES ({}, 1, 1, 'x', now())",
            xid(number).as_u64()
        )
    };
    let mut agent = PgConnection::connect(&g.f.url).await.expect("connects");
    sqlx::raw_sql(AssertSqlSafe(fence(1)))
        .execute(&mut agent)
        .await
        .expect("the fence is written");
    let name = g.name(1).await;
    let waits = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity
             WHERE datname = current_database() AND wait_event_type = 'Lock'";
        while g.f.number(waiting).await == 0 {
            tokio::task::yield_now().await;
        }
        let prepare = format!("PREPARE TRANSACTION '{name}'");
        let prepared = sqlx::raw_sql(AssertSqlSafe(prepare)).execute(&mut agent);
        prepared.await.expect("prepared");
    };
    let both = async { tokio::join!(g.roll_back(1), waits) };
    let both = tokio::time::timeout(std::time::Duration::from_secs(60), both);
    let (rolled_back, ()) = both.await.expect("the rollback waits, then goes on");
    rolled_back.expect("rolled back");
    assert_eq!(g.prepared().await, 0);
    assert_eq!(g.stock().await, BEFORE);

    // If the PREPARE never comes, the rollback fails so that the order is repeated.
    sqlx::raw_sql(AssertSqlSafe(fence(2)))
        .execute(&mut agent)
        .await
        .expect("the fence is written");
    let result = g.roll_back(2).await;
    assert!(
        matches!(&result, Err(PhaseTwoError::Failed { reason }) if reason.contains("currently preparing")),
        "{result:?}"
    );
    agent.close().await.expect("closes");
    g.roll_back(2).await.expect("barred");
    assert_eq!(g.fences().await, [3]);
}

/// The fence table is found although it is not on the branch's search path.
#[tokio::test]
async fn branch_with_own_search_path_is_prepared() {
    let g = XaFixture::new().await;
    g.f.execute("CREATE SCHEMA own; CREATE TABLE own.t (id int PRIMARY KEY)")
        .await;
    let mut tx = g.xa.begin_beside_at_in(xid(1)).await.expect("begins");
    for sql in ["SET LOCAL search_path = own", "INSERT INTO t VALUES (1)"] {
        run(&mut tx, sql).await.expect(sql);
    }
    tx.commit().await.expect("prepared");
    g.commit(1).await.expect("committed");
    assert_eq!(g.f.dump("own.t").await, ["(1)"]);
}

#[tokio::test]
async fn kept_open_branch_refuses_to_prepare_or_commit_if_deferred_constraint_is_violated() {
    let g = XaFixture::keeping().await;
    g.f.execute(
        "CREATE TABLE parent (id bigint PRIMARY KEY);
         CREATE TABLE child (id bigint REFERENCES parent DEFERRABLE INITIALLY DEFERRED)",
    )
    .await;
    for (number, end) in [(1, End::CommitOnePhase), (2, End::Prepare)] {
        g.prepare(number, "INSERT INTO child VALUES (7)")
            .await
            .expect("the constraint is deferred");
        let why = refused(g.end_with_retries(&g.f.pool, number, end).await);
        assert!(why.contains("child"), "{why}");
    }
    assert!(
        g.fences().await.is_empty(),
        "a certain failure needs no fence"
    );
    g.open(3).await;
    assert_ne!(
        g.stock().await,
        TAKEN,
        "an open branch's changes are invisible"
    );
}
