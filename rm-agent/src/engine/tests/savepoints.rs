//! Tests savepoints and multi-statement queries.

use std::time::Duration;

use super::{Fixture, STOCK, TestDatabase, inside, own, registrar::Event, run, xa::Server, xid};
use crate::Error;

pub(super) async fn savepoint_rollback_discards_later_changes_and_their_locks<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    let more = "UPDATE stock SET count = count + 1 WHERE product = 1";
    run(&mut tx, more).await.expect("updates");
    {
        let mut part = tx.begin().await.expect("a savepoint");
        for sql in [more, "DELETE FROM stock WHERE product > 1"] {
            run(&mut part, sql).await.expect(sql);
        }
        let inner = part.begin().await.expect("a savepoint inside");
        inner.commit().await.expect("kept");
        part.rollback().await.expect("rolled back");
    }
    {
        // Release a savepoint inside which another savepoint was dropped, and so rolled back.
        let mut part = tx.begin().await.expect("a savepoint");
        run(&mut part, "INSERT INTO stock VALUES (9, 9, 'i')")
            .await
            .expect("inserts");
        let mut inner = part.begin().await.expect("a savepoint inside");
        run(&mut inner, "DELETE FROM stock").await.expect("deletes");
        drop(inner);
        part.commit().await.expect("kept");
    }
    tx.commit().await.expect("commits");
    // Three row locks: row 1, the new row 9, and its unique code.
    assert_eq!(f.registrar.events()[0], Event::Registered(xid(1), 1, 3));
    assert_eq!(f.stock().await, ["1,11,a", "2,20,b", "3,30,", "9,9,i"]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
}

pub(super) async fn savepoint_rollback_recovers_from_a_failed_statement<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    for is_branch in [false, true] {
        let mut tx = if is_branch {
            f.pool.begin_in(xid(1)).await
        } else {
            f.pool.begin_plain().await
        }
        .expect("begins");
        let mut part = tx.begin().await.expect("a savepoint");
        run(&mut part, "UPDATE stock SET count = 0")
            .await
            .expect("updates");
        let twice = run(&mut part, "INSERT INTO stock VALUES (1, 1, NULL)").await;
        let error = twice.expect_err("duplicate key");
        assert!(error.as_database_error().is_some());
        part.rollback().await.expect("rolled back");
        run(&mut tx, "UPDATE stock SET count = 2 WHERE product = 3")
            .await
            .expect("it goes on");
        if !is_branch {
            tx.rollback().await.expect("rolls back");
            continue;
        }
        tx.commit().await.expect("commits");
        let registered = Event::Registered(xid(1), 1, 1);
        assert!(f.registrar.events().contains(&registered));
        assert_eq!(f.stock().await, ["1,10,a", "2,20,b", "3,2,"]);
    }
}

pub(super) async fn savepoint_rollback_recovers_from_a_canceled_statement<DB: TestDatabase>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.allow_function("sleep")).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, "UPDATE stock SET count = 11 WHERE product = 1")
        .await
        .expect("updates");
    let mut part = tx.begin().await.expect("a savepoint");
    let slow = format!(
        "UPDATE stock SET count = 12 WHERE product = 1 AND {}",
        DB::SLOW
    );
    tokio::time::timeout(Duration::from_millis(5), run(&mut part, &slow))
        .await
        .expect_err("cancelled");
    let error = run(&mut part, "SELECT 1").await;
    let error = error.expect_err("cancelled before");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    part.rollback().await.expect("rolled back");
    tx.commit().await.expect("commits");
    assert_eq!(f.stock().await[0], "1,11,a");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.stock().await[0], "1,10,a");
}

pub(super) async fn several_statements_in_one_text_run_or_are_refused_together<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    let text = "UPDATE stock SET code = 'x;y' WHERE product = 1; DELETE FROM stock WHERE product = 2;;
                SAVEPOINT a; DELETE FROM stock; ROLLBACK TO a; INSERT INTO stock VALUES (4, 4, ';') -- end;";
    let lone = async { sqlx::raw_sql(text).execute(&f.pool).await.map(drop) };
    inside(xid(1), lone).await.expect("one branch");
    assert_eq!(f.stock().await, ["1,10,x;y", "3,30,", "4,4,;"]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);

    f.registrar.release();
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begins");
    let refused = sqlx::raw_sql("DELETE FROM stock; DROP TABLE stock").execute(&mut tx);
    let error = refused.await.map(drop).expect_err("refused").to_string();
    assert!(error.contains("DROP"), "{error}");
    let several = run(&mut tx, "DELETE FROM stock; DELETE FROM stock").await;
    let error = several.expect_err("refused").to_string();
    assert!(error.contains("raw_sql"), "{error}");
    tx.commit().await.expect("nothing ran");
    assert_eq!(f.dump("stock").await, before);
}
