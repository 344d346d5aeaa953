//! Tests that SKIP LOCKED passes over undecided rows, in the forms that job libraries send.

use sqlx::Row as _;

use super::{Fixture, xid};

const JOBS: &str = "
CREATE TABLE job (id int PRIMARY KEY, state varchar(9) NOT NULL DEFAULT 'new', note text, KEY by_state (state));
INSERT INTO job (id) VALUES (2), (3), (4), (5);
CREATE TABLE task (name varchar(9), instance binary(2), due int, PRIMARY KEY (name, instance));
INSERT INTO task VALUES ('it''s', x'00fe', 3)";

const NEXT: &str =
    "SELECT id FROM job WHERE state = 'new' ORDER BY id LIMIT ? FOR UPDATE SKIP LOCKED";

/// Leaves job 1 inserted, job 2 changed and a task inserted, by a transaction that is undecided.
async fn with_undecided_jobs() -> Fixture {
    let f = Fixture::new(JOBS).await;
    let writes = [
        "INSERT INTO job (id) VALUES (1)",
        "UPDATE job SET note = 'a' WHERE id = 2",
        "INSERT INTO task VALUES ('it''s', x'00ff', 1)",
    ];
    f.branch(xid(1), &writes).await.expect("commits");
    f
}

async fn take(tx: &mut crate::engine::AtTransaction<sqlx::MySql>, sql: &str) -> Vec<i32> {
    let query = sqlx::query(sqlx::AssertSqlSafe(sql)).bind(1);
    let rows = query.fetch_all(tx).await.expect(sql);
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn worker_gets_the_next_decided_job() {
    let f = with_undecided_jobs().await;
    for sql in [
        NEXT,
        "SELECT `j`.`id` FROM `job` AS `j` FORCE INDEX (by_state) WHERE note = 'a' OR state = 'new' # why
         ORDER BY 1 LIMIT ? FOR UPDATE SKIP LOCKED",
        "SELECT due FROM task ORDER BY due LIMIT ? FOR UPDATE SKIP LOCKED",
    ] {
        for worker in [f.pool.begin_in(xid(2)).await, f.pool.begin_checked().await] {
            let mut tx = worker.expect("begins");
            assert_eq!(take(&mut tx, sql).await, [3], "{sql}");
            tx.rollback().await.expect("rolls back");
        }
    }
}

#[tokio::test]
async fn write_claims_the_next_decided_job() {
    let f = with_undecided_jobs().await;
    for sql in [
        format!("UPDATE job SET state = 'run' WHERE id = (SELECT id FROM ({NEXT}) n)"),
        format!("UPDATE job j JOIN ({NEXT}) n ON n.id = j.id SET j.state = 'run'"),
        format!("DELETE FROM job WHERE id IN (SELECT id FROM ({NEXT}) n)"),
    ] {
        let mut tx = f.pool.begin_in(xid(2)).await.expect("begins");
        take(&mut tx, &sql).await;
        tx.commit().await.expect(&sql);
    }
    let left = f.numbers("SELECT id FROM job WHERE state = 'new' ORDER BY id");
    assert_eq!(left.await, [1, 2]);
}

#[tokio::test]
async fn own_jobs_and_committed_jobs_are_not_skipped() {
    let f = with_undecided_jobs().await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    assert_eq!(take(&mut tx, NEXT).await, [1]);
    tx.rollback().await.expect("rolls back");
    // The undo record outlives the commit for a moment.
    f.registrar.end(xid(1));
    let mut tx = f.pool.begin_checked().await.expect("begins");
    assert_eq!(take(&mut tx, NEXT).await, [1]);
}

#[tokio::test]
async fn undecided_job_that_the_listing_has_missed_is_dropped_from_the_result() {
    let f = with_undecided_jobs().await;
    f.execute("DELETE FROM undo_log").await;
    let mut tx = f.pool.begin_checked().await.expect("begins");
    let more = NEXT.replace("LIMIT ?", "LIMIT ?, 2");
    assert_eq!(take(&mut tx, &more).await, [3]);
}

#[tokio::test]
async fn ordinary_query_into_a_variable_skips_undecided_rows() {
    let f = with_undecided_jobs().await;
    let mut tx = crate::local(f.pool.begin()).await.expect("begins");
    take(&mut tx, &NEXT.replacen(" FROM", " INTO @next FROM", 1)).await;
    assert_eq!(
        take(&mut tx, "SELECT id FROM job WHERE id = @next * ?").await,
        [3]
    );
}

#[tokio::test]
async fn query_into_a_variable_waits_for_rows_whose_key_column_was_renamed() {
    let f = with_undecided_jobs().await;
    f.execute("ALTER TABLE job CHANGE id number int").await;
    f.pool.planner().forget();
    let next = "SELECT number INTO @next FROM job ORDER BY number LIMIT 1 FOR UPDATE SKIP LOCKED";
    let mut tx = crate::local(f.pool.begin()).await.expect("begins");
    let taken = sqlx::query(next).execute(&mut tx).await;
    let error = taken.expect_err("job 1 is undecided");
    assert!(
        error.to_string().contains("primary key has changed"),
        "{error}"
    );
    drop(tx);

    f.registrar.end(xid(1));
    let mut tx = crate::local(f.pool.begin()).await.expect("begins");
    sqlx::query(next)
        .execute(&mut tx)
        .await
        .expect("all rows are decided");
}
