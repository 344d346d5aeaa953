//! Checks that SKIP LOCKED passes over undecided rows, so that one such job does not stop a queue.

use accede_proto::Xid;
use accede_rm_agent::schema;
use accede_test_servers::postgres;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{Fixture, Proxy},
};

const JOBS: &str = "
CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL DEFAULT 'new', tag text) PARTITION BY RANGE (id);
CREATE TABLE job_common PARTITION OF job DEFAULT;
INSERT INTO job SELECT generate_series(2, 40);
CREATE TABLE claim (job int PRIMARY KEY);
CREATE VIEW shown AS SELECT * FROM job";

const NEXT: &str =
    "SELECT id FROM job WHERE state = 'new' ORDER BY id LIMIT $1 FOR UPDATE SKIP LOCKED";

/// Starts a proxy, through which a transaction inserts job 1 and stays undecided.
async fn with_undecided_job() -> Result<(Fixture, Proxy, Xid)> {
    let f = Fixture::bare(postgres::database().await).await?;
    sqlx::raw_sql(JOBS).execute(&f.direct).await?;
    schema::create(&f.url).await?;
    schema::capture(&f.url, &[]).await?;
    let (proxy, owner) = (f.proxy(&[]).await?, f.begin().await?);
    let mut client = proxy.client_in(owner).await?;
    client.ok(&["INSERT INTO job VALUES (1)"]).await?;
    Ok((f, proxy, owner))
}

async fn local(proxy: &Proxy) -> Result<Client> {
    let mut client = proxy.client().await?;
    client.ok(&["SET accede.xid = 'local'"]).await?;
    Ok(client)
}

/// Runs the prepared statement `next` with a limit of 1.
async fn take(worker: &mut Client) -> Result<String> {
    worker.bind("", "next", &["1"]).fetch("", 0).sync();
    worker.answer().await
}

#[tokio::test]
async fn workers_claim_the_decided_jobs_in_order() -> Result<()> {
    let (f, proxy, _) = with_undecided_job().await?;
    let mut jobs = 2..;
    for mut worker in [
        local(&proxy).await?,
        proxy.client_in(f.begin().await?).await?,
    ] {
        for sql in [
            format!("UPDATE job SET state = 'run' WHERE id = ({NEXT}) RETURNING id"),
            format!(
                "UPDATE job j SET state = 'run' FROM ({NEXT}) n WHERE j.id = n.id RETURNING j.id"
            ),
            format!(
                "WITH job AS ({NEXT}), run AS (UPDATE public.job j SET state = 'run' FROM job \
                 WHERE j.id = job.id RETURNING j.id) SELECT * FROM run"
            ),
            format!("DELETE FROM job WHERE id IN ({NEXT}) RETURNING id")
                .replace("job", "job_common"),
        ] {
            let text = worker.run(&sql.replace("$1", "1")).await?;
            worker.ok(&["DEALLOCATE ALL"]).await?;
            worker.parse("next", &sql);
            let answers = [text, take(&mut worker).await?, take(&mut worker).await?];
            for (answer, job) in answers.iter().zip(&mut jobs) {
                let is_claimed =
                    answer.starts_with(&format!("row {job},")) && !answer.contains("error");
                assert!(is_claimed, "{sql}: {answer}: {}", worker.error);
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn prepared_query_follows_the_decisions_and_leaves_a_skipped_job_unlocked() -> Result<()> {
    let (f, proxy, owner) = with_undecided_job().await?;
    let mut worker = proxy.client().await?;
    worker.parse("next", NEXT).sync().answer().await?;
    worker.ok(&["SET accede.xid = 'local'", "BEGIN"]).await?;
    assert_eq!(take(&mut worker).await?, "row 2, SELECT 1, open");
    let copy = format!(
        "INSERT INTO claim {} RETURNING job",
        NEXT.replace("$1", "1")
    );
    assert_eq!(worker.run(&copy).await?, "row 2, INSERT 0 1, open");
    f.roll_back(owner).await?;

    let owner = f.begin().await?;
    let mut client = proxy.client_in(owner).await?;
    client.parse("next", NEXT).sync().answer().await?;
    client.ok(&["INSERT INTO job VALUES (0)"]).await?;
    assert_eq!(take(&mut client).await?, "row 0, SELECT 1, idle");
    assert_eq!(take(&mut worker).await?, "row 2, SELECT 1, open");
    f.commit(owner).await?;
    assert_eq!(take(&mut worker).await?, "row 0, SELECT 1, open");
    Ok(())
}

#[tokio::test]
async fn ordinary_worker_goes_on_while_the_coordinator_is_down() -> Result<()> {
    let (mut f, proxy, _) = with_undecided_job().await?;
    drop(f.coordinator.take());
    let mut worker = local(&proxy).await?;
    worker.parse(
        "next",
        &format!("DELETE FROM job WHERE id = ({NEXT}) RETURNING id"),
    );
    assert_eq!(take(&mut worker).await?, "row 2, DELETE 1, idle");
    Ok(())
}

#[tokio::test]
async fn job_that_appears_after_the_proxy_has_looked_is_skipped_too() -> Result<()> {
    let (f, proxy, _) = with_undecided_job().await?;
    let mut gate = f.client().await?;
    gate.ok(&["SELECT pg_advisory_lock(1)"]).await?;
    let mut early = proxy.client_in(f.begin().await?).await?;
    let insert = [
        "BEGIN",
        "SAVEPOINT a",
        "INSERT INTO job VALUES (0)",
        "RELEASE a",
    ];
    early.ok(&insert).await?;
    // A later transaction ends, so that the savepoint's id is in the past of the next snapshot.
    gate.ok(&["SELECT pg_current_xact_id()"]).await?;

    let mut worker = local(&proxy).await?;
    let next = NEXT.replace("$1", "1");
    let text = format!("SELECT FROM pg_advisory_xact_lock(1); {next}");
    worker.query(&text).send().await?;
    f.session("wait_event = 'advisory'").await?;
    early.ok(&["COMMIT"]).await?;
    let mut late = proxy.client_in(f.begin().await?).await?;
    late.ok(&["INSERT INTO job VALUES (-1)"]).await?;
    gate.ok(&["SELECT pg_advisory_unlock(1)"]).await?;
    assert_eq!(worker.answer().await?, "SELECT 1, row 2, SELECT 1, idle");
    Ok(())
}

#[tokio::test]
async fn rewritten_query_keeps_the_behavior_of_portals_views_and_errors() -> Result<()> {
    let (f, proxy, _) = with_undecided_job().await?;
    let mut worker = local(&proxy).await?;
    worker.ok(&["BEGIN"]).await?;
    worker.parse("next", &NEXT.replace("SELECT id", "SELECT *"));
    for portal in ["a", "b"] {
        worker.bind(portal, "next", &["3"]).fetch(portal, 1);
    }
    let answer = worker.fetch("a", 1).sync().answer().await?;
    assert_eq!(answer, "row 2, row 2, row 3, open");
    let view = "SELECT id FROM shown WHERE id = 9 FOR UPDATE SKIP LOCKED";
    assert_eq!(worker.run(view).await?, "row 9, SELECT 1, open");
    worker.ok(&["COMMIT"]).await?;

    let alter = "ALTER TABLE job ADD note text";
    f.client().await?.ok(&[alter]).await?;
    assert_eq!(take(&mut worker).await?, "error 0A000, idle");
    Ok(())
}

#[tokio::test]
async fn undecided_job_is_skipped_beside_a_namesake_and_in_a_child_table() -> Result<()> {
    let (f, proxy, owner) = with_undecided_job().await?;
    let tables = "CREATE SCHEMA cron; CREATE TABLE cron.job (jobid bigint PRIMARY KEY);
        INSERT INTO cron.job VALUES (1); INSERT INTO claim VALUES (5);
        CREATE TABLE urgent (PRIMARY KEY (job)) INHERITS (claim)";
    f.client().await?.ok(&[tables]).await?;
    schema::capture(&f.url, &[]).await?;
    let mut client = proxy.client_in(owner).await?;
    client.ok(&["INSERT INTO urgent VALUES (1), (5)"]).await?;
    let mut worker = local(&proxy).await?;
    let first = async |worker: &mut Client, table: &str| {
        let sql = format!("SELECT * FROM {table} ORDER BY 1 LIMIT 1 FOR UPDATE SKIP LOCKED");
        worker.run(&sql).await
    };
    assert_eq!(first(&mut worker, "job").await?, "row 2, SELECT 1, idle");
    assert_eq!(first(&mut worker, "claim").await?, "row 5, SELECT 1, idle");
    worker.ok(&["SET search_path = cron, public"]).await?;
    assert_eq!(first(&mut worker, "job").await?, "row 1, SELECT 1, idle");
    Ok(())
}

#[tokio::test]
async fn job_that_a_branch_updates_while_the_query_runs_is_skipped() -> Result<()> {
    let (f, proxy, _) = with_undecided_job().await?;
    let mut gate = f.client().await?;
    gate.ok(&["SELECT pg_advisory_lock(1)"]).await?;
    let mut worker = local(&proxy).await?;
    let waits = "WHERE (SELECT true FROM pg_advisory_xact_lock(1)) AND";
    let next = NEXT.replace("$1", "1").replace("WHERE", waits);
    worker.query(&next).send().await?;
    f.session("wait_event = 'advisory'").await?;
    let mut late = proxy.client_in(f.begin().await?).await?;
    late.ok(&["UPDATE job SET tag = 'late' WHERE id = 2"])
        .await?;
    gate.ok(&["SELECT pg_advisory_unlock(1)"]).await?;
    assert_eq!(worker.answer().await?, "row 3, SELECT 1, idle");
    Ok(())
}
