//! SKIP LOCKED passes over undecided rows, so that one such job does not stop a queue.

use anyhow::Result;

use super::{Fixture, client::integer};

const NEXT: &str =
    "SELECT product FROM stock WHERE count > 0 ORDER BY product LIMIT 1 FOR UPDATE SKIP LOCKED";

#[tokio::test]
async fn workers_claim_the_next_decided_row_with_and_without_an_xid() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let owner = f.undecided().await?;
    let claim = format!("UPDATE stock s JOIN ({NEXT}) n USING (product) SET s.count = 0");
    for (scope, product) in [("local".to_owned(), 2), (f.begin().await?.to_string(), 3)] {
        let mut worker = f.client_in(scope).await?;
        let prepared = worker.prepare(&NEXT.replace("LIMIT 1", "LIMIT ?")).await?;
        for with_types in [true, false] {
            let answer = worker.execute(prepared, &[integer(1)], with_types).await?;
            assert_eq!(answer.rows, [[0, 0, product, 0, 0, 0]]);
        }
        worker.ok(&["BEGIN", "SAVEPOINT a"]).await?;
        assert_eq!(worker.value(NEXT).await?, product.to_string());
        assert_eq!(worker.run(&claim).await?.counts, [[1, 0]]);
        worker.ok(&["ROLLBACK TO a", "COMMIT"]).await?;
        assert_eq!(worker.run(&claim).await?.counts, [[1, 0]]);
    }
    let mut worker = f.client_in("local").await?;
    assert!(worker.run(NEXT).await?.rows.is_empty());
    f.commit(owner).await?;
    assert_eq!(worker.value(NEXT).await?, "1");
    Ok(())
}

#[tokio::test]
async fn ordinary_query_that_the_agent_cannot_plan_skips_too() -> Result<()> {
    let f = Fixture::new(&["--lock-wait", "1s"]).await?;
    let (owner, mut worker) = (f.undecided().await?, f.client_in("local").await?);
    let into = NEXT.replace(" FROM", " INTO @next FROM");
    worker.ok(&[&into]).await?;
    assert_eq!(worker.value("SELECT @next").await?, "2");
    assert_eq!(worker.value(&format!("({NEXT})")).await?, "2");
    worker.ok(&["SET @next = 0", "BEGIN"]).await?;
    let prepared = worker.prepare(&into.replace("> 0", "> ?")).await?;
    worker.execute(prepared, &[integer(0)], true).await?;
    assert_eq!(worker.value("SELECT @next").await?, "2");
    worker
        .ok(&["COMMIT", "CREATE VIEW shelf AS SELECT * FROM stock"])
        .await?;

    // The filter knows nothing of a view's table.
    worker
        .fails(&into.replace("FROM stock", "FROM shelf"), 1180)
        .await?;
    // Nor does it cover a second locking read, or a function's writes.
    let union = format!("({NEXT}) UNION (SELECT id FROM stock WHERE id = 1 FOR UPDATE)");
    worker.fails(&union, 1180).await?;
    worker
        .ok(&[
            "CREATE TABLE job (id int PRIMARY KEY)",
            "INSERT INTO job VALUES (1)",
            "CREATE FUNCTION update_stock() RETURNS int DETERMINISTIC
             BEGIN DELETE FROM stock WHERE id = 1; RETURN 1; END",
        ])
        .await?;
    let call = "SELECT update_stock() INTO @next FROM job FOR UPDATE SKIP LOCKED";
    worker.fails(call, 1180).await?;
    f.commit(owner).await?;
    worker.ok(&[&into]).await?;
    assert_eq!(worker.value("SELECT @next").await?, "1");
    Ok(())
}
