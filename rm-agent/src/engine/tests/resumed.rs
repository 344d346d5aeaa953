//! Tests that a local transaction continues, or fails promptly, wherever one of its calls is canceled.
//!
//! Each round uses a new statement text, so that the driver has to prepare it.

use sqlx::{AssertSqlSafe, Executor as _, Row as _, SqlSafeStr as _};
use tokio::time::timeout;

use super::{
    Fixture, STOCK, TestDatabase, own, run,
    xa::{BEFORE, SOON, Server, TAKE, TAKEN, XaFixture},
    xid,
};
use crate::{Error, cancel_points::polled};

const FIRST: &str = "UPDATE stock SET count = 11 WHERE product = 1";

/// Runs rounds that cancel a call after an increasing number of polls. A round returns whether the
/// call was canceled, and the result of the work after it.
async fn at_every_poll(mut round: impl AsyncFnMut(usize) -> (bool, Result<(), sqlx::Error>)) {
    let (mut finished, mut broken) = (0, 0);
    for times in 1.. {
        let played = timeout(SOON, round(times)).await;
        let (is_canceled, result) = played.unwrap_or_else(|_| panic!("hangs after {times} polls"));
        if let Err(error) = result {
            // One failure is tolerated: after a canceled prepare, MySQL's driver cannot skip the
            // response if the statement has certain ids.
            assert!(is_canceled, "{error}");
            assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
            broken += 1;
            assert!(broken <= 1, "after {times} polls: {error}");
        }
        finished += usize::from(!is_canceled);
        if finished == 3 {
            return;
        }
        assert!(times < 1_000, "the call never completes");
    }
}

fn new_write(times: usize) -> String {
    format!("UPDATE stock SET count = 0 WHERE product = 2 AND count < 1000 + {times}")
}

/// A query text that the driver has not prepared yet. Callers vary `columns` around the column
/// count that the driver would misread from a leftover packet of a canceled call.
fn new_read(times: usize, columns: usize) -> String {
    let columns = vec!["count"; columns].join(", ");
    format!("SELECT {columns} FROM stock WHERE count < 1000 + {times}")
}

/// Checks that only the row of [`FIRST`] has changed, and only if the transaction committed. Then
/// resets the table.
async fn check_and_reset<DB: TestDatabase>(f: &Fixture<DB>, result: &Result<(), sqlx::Error>) {
    let first = if result.is_ok() { "1,11,a" } else { "1,10,a" };
    assert_eq!(f.stock().await, [first, "2,20,b", "3,30,"]);
    f.execute("UPDATE stock SET count = 10 WHERE product = 1; DELETE FROM undo_log")
        .await;
    f.registrar.release();
}

pub(super) async fn savepoint_rolls_back_a_write_canceled_at_any_poll<DB: TestDatabase>() {
    for (is_branch, tries_more) in [(true, false), (true, true), (false, false)] {
        let f = Fixture::<DB>::new(STOCK).await;
        at_every_poll(async |times| {
            let tx = if is_branch {
                f.pool.begin_in(xid(times as u64)).await
            } else {
                f.pool.begin_plain().await
            };
            let mut tx = tx.expect("begins");
            run(&mut tx, FIRST).await.expect("updates");
            let mut part = tx.begin().await.expect("a savepoint");
            let written = polled(times, run(&mut part, &new_write(times))).await;
            if tries_more {
                let read = run(&mut part, "SELECT 1").await;
                assert_eq!(read.is_ok(), written.is_some(), "{read:?}");
            }
            let rolled_back = part.rollback().await;
            let result = tx.commit().await;
            assert_eq!(rolled_back.is_ok(), result.is_ok(), "{rolled_back:?}");
            check_and_reset(&f, &result).await;
            (written.is_none(), result)
        })
        .await;
    }
}

pub(super) async fn a_transaction_continues_after_a_read_canceled_at_any_poll<DB: TestDatabase>() {
    for (is_branch, columns) in [(true, 1), (true, 5), (false, 2), (false, 3), (false, 9)] {
        let f = Fixture::<DB>::new(STOCK).await;
        at_every_poll(async |times| {
            let tx = if is_branch {
                f.pool.begin_in(xid(times as u64)).await
            } else {
                f.pool.begin_plain().await
            };
            let mut tx = tx.expect("begins");
            run(&mut tx, FIRST).await.expect("updates");
            let sql = new_read(times, columns);
            // A branch that is canceled during planning can only roll back, so cache the plan
            // first. A raw query does that without preparing the statement.
            let planned = sqlx::raw_sql(AssertSqlSafe(sql.clone())).execute(&mut tx);
            planned.await.expect("reads");
            let read = polled(times, run(&mut tx, &sql)).await;
            let rest = async {
                if columns > 2 {
                    let row = sqlx::query("SELECT 'next'").fetch_one(&mut tx).await?;
                    assert_eq!(row.len(), 1);
                    assert_eq!(DB::read_text(&row, 0)?.as_deref(), Some("next"));
                }
                tx.commit().await
            };
            let result = rest.await;
            check_and_reset(&f, &result).await;
            (read.is_none(), result)
        })
        .await;
    }
}

pub(super) async fn a_transaction_continues_after_a_prepare_canceled_at_any_poll<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    at_every_poll(async |times| {
        let mut tx = f.pool.begin_in(xid(times as u64)).await.expect("begins");
        let sql = AssertSqlSafe(new_read(times, 2)).into_sql_str();
        let prepared = polled(times, (&mut tx).prepare(sql)).await;
        let rest = async {
            run(&mut tx, FIRST).await?;
            tx.commit().await
        };
        let result = rest.await;
        check_and_reset(&f, &result).await;
        (prepared.is_none(), result)
    })
    .await;
}

pub(super) async fn an_acquired_connection_continues_after_a_read_canceled_at_any_poll<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    at_every_poll(async |times| {
        let mut connection = crate::local(f.pool.acquire()).await.expect("a connection");
        let read = crate::local(polled(times, run(&mut *connection, &new_read(times, 2)))).await;
        let result = crate::local(run(&mut *connection, FIRST)).await.map(drop);
        drop(connection);
        check_and_reset(&f, &result).await;
        (read.is_none(), result)
    })
    .await;
}

pub(super) async fn xa_savepoint_rolls_back_a_write_canceled_at_any_poll<DB: Server>()
where
    i64: for<'q> sqlx::Encode<'q, DB> + sqlx::Type<DB>,
{
    let g = XaFixture::<DB>::new().await;
    at_every_poll(async |times| {
        let number = times as u64;
        let mut tx = g.xa.begin_in(xid(number)).await.expect("begins");
        for sql in [TAKE, "SAVEPOINT a"] {
            sqlx::raw_sql(sql).execute(&mut tx).await.expect(sql);
        }
        let sql = format!("{} AND product <> {}", new_write(times), DB::PARAMETER);
        let write = sqlx::query(AssertSqlSafe(sql)).bind(7_i64).execute(&mut tx);
        let written = polled(times, write).await;
        let rest = async {
            sqlx::raw_sql("ROLLBACK TO a").execute(&mut tx).await?;
            tx.commit().await
        };
        let result = rest.await;
        if result.is_ok() {
            g.commit(number).await.expect("committed");
        }
        assert_eq!(g.stock().await, if result.is_ok() { TAKEN } else { BEFORE });
        g.f.execute("UPDATE stock SET count = 10 WHERE product = 1")
            .await;
        (written.is_none(), result)
    })
    .await;
}

pub(super) async fn an_unknown_savepoint_does_not_let_xa_commit_a_canceled_write<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, TAKE).await.expect("updates");
    let slow = sqlx::raw_sql(AssertSqlSafe(format!("{TAKE} AND {}", DB::SLOW)));
    assert!(polled(1, slow.execute(&mut tx)).await.is_none());
    let back = sqlx::raw_sql("ROLLBACK TO nowhere").execute(&mut tx).await;
    back.map(drop).expect_err("there is none");
    let error = tx.commit().await.expect_err("a statement was canceled");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    assert_eq!(g.stock().await, BEFORE);
}
