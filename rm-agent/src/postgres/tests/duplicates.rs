//! Tests writes that collide with an undecided row, and cannot ask for its row lock in time.

use accede_test_servers::until;
use futures_util::future::try_join_all;

use super::{Fixture, xid};
use crate::{
    Error,
    engine::tests::{own, run},
    error::sql_state,
    local,
};

const REQUESTS: &str = "CREATE TABLE request (id serial PRIMARY KEY, key int NOT NULL UNIQUE)";
const INSERT: &str = "INSERT INTO request (key) VALUES (1)";

/// Runs `sql` in a branch, and undoes the row with which it collides before the agent can look that
/// row up.
async fn collide_with_undone_row(f: &Fixture, sql: &str) -> Result<(), sqlx::Error> {
    f.branch(xid(1), &[INSERT]).await.expect("the first row");
    let pool = f.another(&f.url, |builder| builder);
    let lookups = pool.phase_two();
    let all = (0..lookups.options().get_max_connections()).map(|_| lookups.acquire());
    let all = try_join_all(all).await.expect("all connections");
    let write = async {
        let mut tx = pool.begin_in(xid(2)).await?;
        run(&mut tx, sql).await?;
        tx.commit().await
    };
    let undo = async {
        let has_collided = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
                            AND state LIKE 'idle in transaction%' AND query LIKE '%INSERT INTO%request%' \
                            AND (SELECT last_value FROM request_id_seq) > 1";
        let collided = until(async || match f.number(has_collided).await {
            0 => Err(std::io::Error::other("the write has not ended").into()),
            _ => Ok(()),
        });
        collided.await.expect("the write collides");
        f.roll_back(xid(1), 1).await.expect("the undo");
        f.registrar.end(xid(1));
        drop(all);
    };
    tokio::join!(write, undo).0
}

#[tokio::test]
async fn collision_with_a_row_that_is_undone_before_the_lock_check_is_a_conflict() {
    let skips_one = "INSERT INTO request (key) VALUES (1), (2) ON CONFLICT DO NOTHING";
    for sql in [INSERT, skips_one] {
        let f = Fixture::new(REQUESTS).await;
        let error = collide_with_undone_row(&f, sql).await.expect_err(sql);
        assert!(matches!(own(&error), Error::StaleRead { .. }), "{error}");
    }
}

#[tokio::test]
async fn insert_that_has_skipped_only_an_undone_row_runs_again() {
    let f = Fixture::new(REQUESTS).await;
    let sql = format!("{INSERT} ON CONFLICT DO NOTHING");
    collide_with_undone_row(&f, &sql).await.expect("it commits");
    assert_eq!(f.numbers("SELECT key::int8 FROM request").await, [1]);
}

#[tokio::test]
async fn key_that_was_once_undone_is_a_duplicate_like_any_other() {
    let f = Fixture::new(REQUESTS).await;
    f.branch(xid(1), &[INSERT]).await.expect("the first row");
    f.roll_back(xid(1), 1).await.expect("the undo");
    f.registrar.end(xid(1));
    let of_own_row = f.branch(xid(2), &[INSERT, INSERT]).await;
    let within_statement = f.branch(xid(3), &[&format!("{INSERT}, (1)")]).await;
    f.execute(INSERT).await;
    let of_other_row = f.branch(xid(4), &[INSERT]).await;
    for failed in [of_own_row, within_statement, of_other_row] {
        let error = failed.expect_err("a duplicate");
        assert_eq!(sql_state(&error).as_deref(), Some("23505"), "{error}");
    }
}

#[tokio::test]
async fn ordinary_duplicate_keeps_its_result_after_a_migration_tool_has_dropped_the_undo_log() {
    let f = Fixture::new(REQUESTS).await;
    local(run(&f.pool, INSERT)).await.expect("the first row");
    f.execute("DROP TABLE undo_log CASCADE").await;
    let skips = format!("{INSERT} ON CONFLICT DO NOTHING");
    assert_eq!(local(run(&f.pool, &skips)).await.expect("it runs"), 0);
    let error = local(run(&f.pool, INSERT)).await.expect_err("a duplicate");
    assert_eq!(sql_state(&error).as_deref(), Some("23505"), "{error}");
}

#[tokio::test]
async fn canceled_lookup_does_not_pass_for_a_key_that_nobody_holds() {
    let f = Fixture::new(
        "CREATE FUNCTION cancel_lookup() RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
           IF current_query() LIKE '%accede_named%' THEN RAISE query_canceled; END IF;
           RETURN true;
         END $$;
         CREATE DOMAIN number AS int CHECK (cancel_lookup());
         CREATE TABLE request (key number PRIMARY KEY)",
    )
    .await;
    f.branch(xid(1), &[INSERT]).await.expect("the first row");
    let error = f.branch(xid(2), &[INSERT]).await.expect_err("it fails");
    assert!(error.to_string().contains("query_canceled"), "{error}");
}

#[tokio::test]
async fn duplicate_in_a_function_or_a_with_query_waits_for_its_undecided_row() {
    let function = format!("CREATE FUNCTION note() RETURNS void LANGUAGE sql AS '{INSERT}'");
    let f = super::captured(&format!("{REQUESTS}; {function}"), &[]).await;
    let with = format!("WITH new AS ({INSERT} RETURNING 1) SELECT * FROM new");
    let merge = "MERGE INTO request USING (SELECT 1) new ON false WHEN NOT MATCHED THEN INSERT (key) VALUES (1)";
    let mut cases = vec!["SELECT note()", &with, merge];
    cases.retain(|sql| accede_test_servers::postgres::has_statement(sql));
    f.branch(xid(1), &[INSERT]).await.expect("the first row");
    for sql in &cases {
        let error = f.branch(xid(2), &[sql]).await.expect_err(sql);
        assert!(
            error.to_string().contains("LockWaitTimedOut"),
            "{sql}: {error}"
        );
    }
    f.registrar.end(xid(1));
    for sql in &cases {
        let error = f.branch(xid(3), &[sql]).await.expect_err(sql);
        assert_eq!(
            sql_state(&error).as_deref(),
            Some("23505"),
            "{sql}: {error}"
        );
    }
}

#[tokio::test]
async fn insert_does_not_skip_a_row_whose_lookup_meets_the_lock_timeout() {
    let f = Fixture::new(REQUESTS).await;
    f.branch(xid(1), &[INSERT]).await.expect("the first row");
    let url = format!("{}?options=-c%20lock_timeout%3D100", f.url);
    let pool = f.another(&url, |builder| builder);
    let mut tx = pool.begin_in(xid(2)).await.expect("begins");
    let other_row = "INSERT INTO request (key) VALUES (2)";
    run(&mut tx, other_row).await.expect("locks the table");
    let insert = async {
        let waiting =
            "SELECT count(*) FROM pg_locks WHERE relation = 'request'::regclass AND NOT granted";
        let queued = until(async || match f.number(waiting).await {
            0 => Err(std::io::Error::other("the migration does not wait").into()),
            _ => Ok(()),
        });
        queued.await.expect("the migration waits");
        let result = run(&mut tx, &format!("{INSERT} ON CONFLICT DO NOTHING")).await;
        tx.rollback().await.expect("rolls back");
        result
    };
    let (result, ()) = tokio::join!(insert, f.execute("BEGIN; LOCK request; COMMIT"));
    let error = result.expect_err("the row may be undecided");
    assert!(error.to_string().contains("lock timeout"), "{error}");
}
