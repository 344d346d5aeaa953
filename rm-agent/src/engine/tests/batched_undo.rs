//! Tests undoing a batch of branches in one local transaction.

use super::{Fixture, On, STOCK, TestDatabase, roll_back_as_agents_do, run, xa::Server, xid};
use crate::engine::phase_two::finish::{BranchKey, PhaseTwoError};

/// Commits one branch per statement, each in its own global transaction.
async fn branches<DB: TestDatabase>(
    f: &Fixture<DB>,
    statements: &[impl AsRef<str>],
) -> Vec<BranchKey> {
    let mut keys = Vec::new();
    for (xid, sql) in (1..).map(xid).zip(statements) {
        f.registrar.release();
        f.branch(xid, &[sql.as_ref()]).await.expect("commit");
        keys.push(BranchKey { xid, branch: 1 });
    }
    keys
}

/// Undoes a batch and returns the branches that were undone, which is none after an error.
async fn undo_batch<DB: TestDatabase>(f: &Fixture<DB>, keys: &[BranchKey]) -> Vec<BranchKey> {
    let mut undone = DB::roll_back_batch(&f.pool, keys).await.unwrap_or_default();
    undone.sort_unstable();
    undone
}

pub(super) async fn many_branches_are_undone_in_one_batch<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    let mut statements = vec![
        "UPDATE stock SET count = count - 1 WHERE product = 1".to_owned(),
        "UPDATE stock SET code = NULL WHERE product = 2".to_owned(),
        "UPDATE stock SET count = 0 WHERE product = 3".to_owned(),
    ];
    statements.extend((10..50).map(|n| format!("INSERT INTO stock VALUES ({n}, 1, 'c{n}')")));
    let keys = branches(&f, &statements).await;
    let never_committed = BranchKey {
        xid: xid(99),
        branch: 1,
    };
    let asked = [&keys[..], &[never_committed]].concat();
    assert_eq!(undo_batch(&f, &asked).await, keys);
    assert_eq!(f.dump("stock").await, before);
    // A repeated undo finds the branches marked as undone, even if the rows match the after images
    // again.
    f.execute(&statements[0]).await;
    let changed = f.dump("stock").await;
    assert_eq!(undo_batch(&f, &keys).await, []);
    f.roll_back(xid(1), 1).await.expect("it was undone");
    assert_eq!(f.dump("stock").await, changed);
}

pub(super) async fn batched_undo_handles_mixed_inserts_updates_and_deletes<DB: TestDatabase>() {
    let touched = match DB::ON {
        On::MariaDb => "DATETIME(6) ON UPDATE CURRENT_TIMESTAMP(6)",
        On::Postgres | On::Sqlite => "INTEGER",
    };
    let f = Fixture::<DB>::new(&format!(
        "CREATE TABLE orders (id INTEGER PRIMARY KEY, code VARCHAR(20) UNIQUE, touched {touched});
         CREATE TABLE line (of_order INTEGER, n INTEGER, note VARCHAR(20), PRIMARY KEY (of_order, n),
           FOREIGN KEY (of_order) REFERENCES orders (id));
         INSERT INTO orders (id, code) VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd'), (5, 'e'), (6, 'f');
         INSERT INTO line VALUES (1, 1, 'it''s'), (4, 1, NULL), (1, 2, ''), (1, 3, 'ü;--');"
    ))
    .await;
    let before = f.dumps(&["orders", "line"]).await;
    let works: [&[&str]; 10] = [
        &["UPDATE orders SET code = 'A2' WHERE id = 1"],
        &[
            "INSERT INTO orders (id, code) VALUES (7, 'g')",
            "UPDATE orders SET code = 'h' WHERE id = 7",
            "UPDATE orders SET code = 'i' WHERE id = 7",
        ],
        &[
            "UPDATE orders SET code = 'x' WHERE id = 2",
            "UPDATE orders SET code = 'b' WHERE id = 3",
            "UPDATE orders SET code = 'c' WHERE id = 2",
        ],
        &[
            "DELETE FROM line WHERE of_order = 4",
            "DELETE FROM orders WHERE id = 4",
        ],
        &[
            "INSERT INTO orders (id) VALUES (8)",
            "INSERT INTO line VALUES (8, 1, 'new')",
        ],
        &[
            "DELETE FROM orders WHERE id = 5",
            "INSERT INTO orders (id, code) VALUES (5, 'E2')",
        ],
        &["UPDATE line SET note = NULL WHERE of_order = 1 AND n = 1"],
        &["UPDATE line SET note = 'filled' WHERE of_order = 1 AND n = 2"],
        &["DELETE FROM line WHERE of_order = 1 AND n = 3"],
        &["INSERT INTO line VALUES (6, 1, 'one'), (6, 2, 'two')"],
    ];
    let mut keys = Vec::new();
    for (xid, statements) in (1..).map(xid).zip(works) {
        f.branch(xid, statements).await.expect("commit");
        keys.push(BranchKey { xid, branch: 1 });
    }
    let undone = undo_batch(&f, &keys).await;
    // On PostgreSQL, a batch may leave out some of these branches, which are then undone one by
    // one.
    assert!(undone == keys || DB::ON == On::Postgres, "{undone:?}");
    for key in keys {
        f.roll_back(key.xid, key.branch)
            .await
            .expect("undone, now or before");
    }
    assert_eq!(f.dumps(&["orders", "line"]).await, before);
}

pub(super) async fn dirty_write_makes_only_its_own_branch_of_a_batch_stuck<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let change = |n| format!("UPDATE stock SET count = 0 WHERE product = {n}");
    let keys = branches(&f, &[1, 2, 3].map(change)).await;
    f.execute("UPDATE stock SET count = 7 WHERE product = 2")
        .await;
    assert!(!undo_batch(&f, &keys).await.contains(&keys[1]));
    for key in &keys {
        let undone = roll_back_as_agents_do(&f.pool, *key, true).await;
        let is_stuck = matches!(undone, Err(PhaseTwoError::Stuck { .. }));
        assert_eq!(is_stuck, *key == keys[1], "{undone:?}");
    }
    assert_eq!(f.stock().await, ["1,10,a", "2,7,b", "3,30,"]);
}

pub(super) async fn branches_that_share_a_row_are_not_undone_in_one_batch<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let set = |count| format!("UPDATE stock SET count = {count} WHERE product = 1");
    let keys = branches(&f, &[11, 12].map(set)).await;
    assert!(!undo_batch(&f, &keys).await.contains(&keys[0]));
    for key in keys.iter().rev() {
        roll_back_as_agents_do(&f.pool, *key, true)
            .await
            .expect("undone in reverse order");
    }
    assert_eq!(f.stock().await[0], "1,10,a");
}

pub(super) async fn batched_undo_skips_a_branch_whose_row_is_locked<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let keys = branches(&f, &["INSERT INTO stock VALUES (4, 40, 'd')"]).await;
    let mut other = f.pool.begin_plain().await.expect("begins");
    let lock = "SELECT * FROM stock WHERE product = 4 FOR UPDATE";
    run(&mut other, lock).await.expect("locks");
    assert_eq!(
        undo_batch(&f, &keys).await,
        [],
        "a locked row is not a row that is gone"
    );
    other.rollback().await.expect("releases the lock");
    assert_eq!(undo_batch(&f, &keys).await, keys);
    assert_eq!(f.stock().await.len(), 3);
}
