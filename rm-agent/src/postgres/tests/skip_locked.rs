//! Tests that SKIP LOCKED passes over undecided rows, in the forms that job libraries send.

use sqlx::Row as _;

use super::{Fixture, captured, xid};
use crate::AtTransaction;

const JOBS: &str = "
CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL DEFAULT 'new', lock text);
INSERT INTO job (id) VALUES (2), (3), (4), (5);
CREATE TABLE queue (name text PRIMARY KEY);
INSERT INTO queue VALUES ('mail');
CREATE TABLE task (name text, instance uuid, due int, PRIMARY KEY (name, instance)) PARTITION BY LIST (name);
CREATE TABLE task_rest PARTITION OF task DEFAULT;
INSERT INTO task VALUES ('it''s', gen_random_uuid(), 3);
CREATE SCHEMA other;
CREATE TABLE other.job (id int PRIMARY KEY);
INSERT INTO other.job VALUES (1)";

const NEXT: &str =
    "SELECT id FROM job WHERE state = 'new' ORDER BY id LIMIT $1 FOR UPDATE SKIP LOCKED";

/// Leaves job 1 inserted, job 2 changed and a task inserted, by a transaction that is undecided.
async fn with_undecided_jobs(f: Fixture) -> Fixture {
    let writes = [
        "INSERT INTO job (id) VALUES (1)",
        "UPDATE job SET lock = 'a' WHERE id = 2",
        "INSERT INTO task VALUES ('it''s', gen_random_uuid(), 1)",
    ];
    f.branch(xid(1), &writes).await.expect("commits");
    f
}

async fn take(tx: &mut AtTransaction, sql: &str, limit: i64) -> Vec<i32> {
    let query = sqlx::query(sqlx::AssertSqlSafe(sql)).bind(limit);
    let rows = query.fetch_all(tx).await.expect(sql);
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn worker_gets_the_next_decided_job() {
    let f = with_undecided_jobs(captured(JOBS, &[]).await).await;
    for sql in [
        NEXT,
        "SELECT j.id FROM job j WHERE lock IS NOT NULL OR state = 'new' -- why
         ORDER BY 1 FETCH FIRST $1 ROWS ONLY FOR NO KEY UPDATE SKIP LOCKED",
        r#"SELECT "job"."id" FROM public."job", queue ORDER BY 1 LIMIT $1 FOR UPDATE OF "job" SKIP LOCKED"#,
        "SELECT due FROM task ORDER BY due LIMIT $1 FOR UPDATE SKIP LOCKED",
        &format!("UPDATE job SET state = 'run' WHERE id = ({NEXT}) RETURNING id"),
        &format!("UPDATE job j SET state = 'run' FROM ({NEXT}) n WHERE j.id = n.id RETURNING j.id"),
        &format!(
            "WITH next AS ({NEXT}) UPDATE job SET state = 'run' FROM next WHERE job.id = next.id \
             RETURNING job.id"
        ),
        &format!(
            "WITH gone AS (DELETE FROM job WHERE id IN ({NEXT}) RETURNING id) SELECT * FROM gone"
        ),
        &format!("DELETE FROM job WHERE id = ANY (ARRAY({NEXT})) RETURNING id"),
        "UPDATE task a SET due = due WHERE (a.name, a.instance) IN (SELECT b.name, b.instance \
         FROM task b ORDER BY due FOR UPDATE SKIP LOCKED LIMIT $1) RETURNING due",
    ] {
        for worker in [f.pool.begin_in(xid(2)).await, f.pool.begin_checked().await] {
            let mut tx = worker.expect("begins");
            assert_eq!(take(&mut tx, sql, 1).await, [3], "{sql}");
            tx.rollback().await.expect("rolls back");
        }
    }
}

#[tokio::test]
async fn skipped_job_can_be_undone_while_the_worker_runs() {
    let f = with_undecided_jobs(Fixture::new(JOBS).await).await;
    let mut tx = f.pool.begin_checked().await.expect("begins");
    assert_eq!(take(&mut tx, NEXT, 2).await, [3, 4]);
    f.roll_back(xid(1), 1).await.expect("no row is locked");
    f.registrar.end(xid(1));
    assert_eq!(take(&mut tx, NEXT, 2).await, [2, 3]);
}

#[tokio::test]
async fn own_jobs_committed_jobs_and_those_of_another_schema_are_not_skipped() {
    let f = with_undecided_jobs(Fixture::new(JOBS).await).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    for sql in ["SAVEPOINT a", "INSERT INTO job (id) VALUES (0)"] {
        sqlx::query(sql).execute(&mut tx).await.expect(sql);
    }
    assert_eq!(take(&mut tx, NEXT, 2).await, [0, 1]);
    tx.rollback().await.expect("rolls back");

    let mut tx = f.pool.begin_checked().await.expect("begins");
    let moves = sqlx::query("SET LOCAL search_path = other, public");
    moves.execute(&mut tx).await.expect("it is set");
    let any = "SELECT id FROM job LIMIT $1 FOR UPDATE SKIP LOCKED";
    assert_eq!(take(&mut tx, any, 1).await, [1]);
    tx.rollback().await.expect("rolls back");

    // The undo record outlives the commit for a moment.
    f.registrar.end(xid(1));
    let mut tx = f.pool.begin_checked().await.expect("begins");
    assert_eq!(take(&mut tx, NEXT, 2).await, [1, 2]);
}
