//! Tests what a branch's wait limit counts, and what an undo holds while it waits.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    Fixture, On, STOCK, TestDatabase, run,
    xa::{SOON, Server, TAKE, XaFixture},
    xid,
};
use crate::limits;

fn take(product: i64) -> String {
    format!("UPDATE stock SET count = count - 1 WHERE product = {product}")
}

pub(super) async fn work_does_not_use_up_the_wait_limit<DB: TestDatabase>() {
    let lock_wait = Duration::from_secs(1);
    let f = Fixture::<DB>::with(STOCK, |builder| builder.lock_wait(lock_wait)).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, &take(1)).await.expect("writes");
    sleep(lock_wait).await;
    tx.commit().await.expect("commits");
    let registration = f.registrar.last().expect("it has registered");
    assert_eq!(
        registration.wait_limit,
        lock_wait - limits::LOCK_WAIT_MARGIN
    );
}

pub(super) async fn queue_that_moves_outlasts_the_wait_limit<DB: TestDatabase>() {
    let lock_wait = Duration::from_secs(3);
    let f = Fixture::<DB>::with(STOCK, |builder| builder.lock_wait(lock_wait)).await;
    let order = async |number| {
        let mut tx = f.pool.begin_in(xid(number)).await?;
        run(&mut tx, &take(1)).await?;
        sleep(lock_wait / 10).await;
        f.registrar.release();
        tx.commit().await
    };
    for ordered in join_all((1..=16).map(order)).await {
        ordered.expect("no holder has used up the wait limit");
    }
}

pub(super) async fn xa_queue_that_moves_outlasts_the_wait_limit<DB: Server>() {
    let lock_wait = Duration::from_secs(3);
    let x = XaFixture::<DB>::with(|builder| builder.lock_wait(lock_wait)).await;
    let order = async |number| {
        x.prepare(number, TAKE).await?;
        sleep(lock_wait / 2).await;
        x.commit(number).await.expect("commits");
        Ok::<_, sqlx::Error>(())
    };
    for ordered in join_all((1..=4).map(order)).await {
        ordered.expect("no holder has used up the wait limit");
    }
}

/// Whichever row an application locks first, it can go on to lock the others.
pub(super) async fn undo_holds_no_row_while_it_waits_for_another<DB: Server>() {
    let tables = "CREATE TABLE account (product INTEGER PRIMARY KEY, count INTEGER);
                  INSERT INTO account VALUES (1, 10);";
    let f = Fixture::<DB>::new(&format!("{tables} {STOCK}")).await;
    let rows = [("stock", 2), ("account", 1), ("stock", 1)];
    let before = f.dumps(&["account", "stock"]).await;
    let write = |(table, id)| format!("UPDATE {table} SET count = 0 WHERE product = {id}");
    let waiting_undos = match DB::ON {
        On::Postgres => {
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
             AND wait_event_type = 'Lock'"
        }
        _ => {
            "SELECT count(*) FROM information_schema.PROCESSLIST WHERE db = DATABASE() \
             AND info LIKE '%`product`%FOR UPDATE'"
        }
    };
    for (xid, held) in (1..).map(xid).zip(rows) {
        let writes = rows.map(write);
        let writes = writes.each_ref().map(String::as_str);
        f.branch(xid, &writes).await.expect("commits");
        let mut application = f.pool.begin_plain().await.expect("begins");
        run(&mut application, &write(held)).await.expect("locks");
        let waits_and_holds_nothing = async || {
            let mut is_so = f.number(waiting_undos).await > 0;
            for (table, id) in rows.into_iter().filter(|row| *row != held) {
                let lock = format!("SELECT 1 FROM {table} WHERE product = {id} FOR UPDATE NOWAIT");
                is_so = is_so && f.try_execute(&lock).await.is_ok();
            }
            is_so
        };
        let finish_application = async {
            let seen = async {
                while !waits_and_holds_nothing().await {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            timeout(SOON, seen)
                .await
                .expect("the undo waits, and holds no row");
            application.rollback().await.expect("releases its row");
        };
        let ((), undone) = tokio::join!(finish_application, f.roll_back_patiently(xid));
        assert_eq!(undone, Ok(()));
        assert_eq!(f.dumps(&["account", "stock"]).await, before);
        f.registrar.release();
    }
}

/// On InnoDB, the check of a foreign key locks only the entry in the index that it references.
pub(super) async fn undo_locks_only_its_own_rows_and_none_of_their_unchanged_keys<DB: Server>() {
    let tables = "CREATE TABLE line (code VARCHAR(20), FOREIGN KEY (code) REFERENCES stock (code));
                  INSERT INTO stock VALUES (4, 40, 'd'), (5, 50, 'e')";
    let f = Fixture::<DB>::new(&format!("{STOCK} {tables}")).await;
    let before = f.dump("stock").await;
    let mut application = f.pool.begin_plain().await.expect("begins");
    for sql in ["INSERT INTO line VALUES ('a')", &take(3)] {
        run(&mut application, sql).await.expect("locks");
    }
    let write = "UPDATE stock SET count = 0, code = 'a' WHERE product = 1";
    // The undo reads so many of the table's rows that a scan would be cheaper.
    let writes = [write, &take(2), &take(4), &take(5)];
    f.branch(xid(1), &writes).await.expect("commits");
    assert_eq!(f.roll_back(xid(1), 1).await, Ok(()));
    application.rollback().await.expect("releases its rows");
    assert_eq!(f.dump("stock").await, before);
}
