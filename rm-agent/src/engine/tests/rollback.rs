//! Tests undoing branches, and the conditions that prevent it.

use std::time::Duration;

use super::{
    Fixture, STOCK, TestDatabase, key,
    registrar::Event,
    roll_back_as_agents_do, run, stuck,
    xa::{SOON, Server},
    xid,
};
use crate::{
    Error,
    engine::{
        AtPool,
        phase_two::{
            finish::{BranchKey, Ledger, LeftoverKind, PhaseTwoError, UndoPolicy},
            ledger, receipts,
        },
        tables::fence::Fences,
    },
};

pub(super) async fn repeated_rollback_undoes_a_branch_only_once<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    f.branch(
        xid(1),
        &[
            "UPDATE stock SET count = count - 1 WHERE product < 3",
            "DELETE FROM stock WHERE product = 2",
            "INSERT INTO stock VALUES (9, 9, 'b')",
            "UPDATE stock SET code = 'z' WHERE product = 1",
            "INSERT INTO stock VALUES (2, 1, 'a')",
        ],
    )
    .await
    .expect("commit");
    assert_ne!(f.dump("stock").await, before);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
    f.execute("UPDATE stock SET count = 99").await;
    let now = f.dump("stock").await;
    let again = f.roll_back(xid(1), 1).await;
    again.expect("the marker says that it was done");
    assert_eq!(f.dump("stock").await, now);
    assert_eq!(f.undo_rows().await, 1);
}

pub(super) async fn commit_deletes_undo_records<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    for number in 1..=3 {
        f.registrar.release();
        f.branch(xid(number), &["UPDATE stock SET count = count + 1"])
            .await
            .expect("commit");
    }
    let keys: Vec<BranchKey> = (1..=3).map(key).collect();
    assert_eq!(
        ledger::delete_undo(&f.pool, &keys[..2], None).await,
        Ok(Vec::new())
    );
    let receipt = receipts::key_for(&keys[1..]);
    let again = ledger::delete_undo(&f.pool, &keys[1..], receipt).await;
    assert_eq!(
        again.as_deref(),
        Ok(&keys[1..2]),
        "a repeat finds no record"
    );
    assert_eq!(f.undo_rows().await, 0);
    for (ignored, expected) in [(None, &keys[..1]), (receipt, &keys[..])] {
        let all = keys.iter().copied().collect();
        let unproven = receipts::unproven(f.pool.phase_two(), all, ignored).await;
        assert_eq!(unproven, Ok(expected.iter().copied().collect()));
    }
}

pub(super) async fn dirty_write_is_reported_with_difference_and_repair_statement<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    f.branch(
        xid(1),
        &[
            "UPDATE stock SET count = 1, code = 'it''s' WHERE product = 1",
            "DELETE FROM stock WHERE product = 2",
            "INSERT INTO stock VALUES (4, 4, 'd')",
        ],
    )
    .await
    .expect("commit");
    f.execute("UPDATE stock SET count = 99 WHERE product = 1")
        .await;
    let dirty = f.dump("stock").await;
    let (reason, difference, repair) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("takes no row locks"), "{reason}");
    for part in ["product=1", "count: before 10, after the branch 1, now 99"] {
        assert!(difference.contains(part), "{difference}");
    }
    assert_eq!(f.dump("stock").await, dirty, "nothing was undone");
    // The repair statement does what the undo would have done.
    f.execute(&repair).await;
    assert_eq!(f.dump("stock").await, before);
    let again = f.roll_back(xid(1), 1).await;
    again.expect("all rows are as before");
}

pub(super) async fn repair_can_keep_the_other_writers_changes<DB: TestDatabase>() {
    let (f, twin) = (
        Fixture::<DB>::new(STOCK).await,
        Fixture::<DB>::new(STOCK).await,
    );
    let branch = [
        "UPDATE stock SET count = count - 3, code = 'p' WHERE product = 1",
        "UPDATE stock SET count = 0, code = '1' WHERE product = 2",
        "INSERT INTO stock VALUES (4, 4, 'd')",
    ];
    f.branch(xid(1), &branch).await.expect("commit");
    let other = "UPDATE stock SET count = count + 50 WHERE product = 1; \
                 UPDATE stock SET code = '2' WHERE product = 2";
    f.execute(other).await;
    twin.execute(other).await;
    let (_, _, repair) = stuck(f.roll_back(xid(1), 1).await);
    let (merging, _) = accede_proto::repair_sql::split(&repair);
    f.execute(&merging.expect(&repair)).await;
    assert_eq!(f.dump("stock").await, twin.dump("stock").await);
}

pub(super) async fn repair_statement_does_not_overwrite_a_later_change<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    let branch = [
        "UPDATE stock SET count = 1 WHERE product = 1",
        "UPDATE stock SET code = NULL WHERE product = 2",
        "INSERT INTO stock VALUES (4, 4, 'd'), (5, 5, 'e')",
    ];
    f.branch(xid(1), &branch).await.expect("commit");
    f.execute("UPDATE stock SET count = 6 WHERE product = 1")
        .await;
    let (_, _, outdated) = stuck(f.roll_back(xid(1), 1).await);
    // MySQL's collations ignore the last two changes.
    f.execute(
        "UPDATE stock SET count = 11 WHERE product = 1;
         UPDATE stock SET code = '' WHERE product = 2;
         UPDATE stock SET code = 'D' WHERE product = 4;
         UPDATE stock SET code = 'e ' WHERE product = 5",
    )
    .await;
    let later = f.dump("stock").await;
    f.execute(&outdated).await;
    assert_eq!(f.dump("stock").await, later);

    let (_, _, current) = stuck(f.roll_back(xid(1), 1).await);
    f.execute("ALTER TABLE stock ADD COLUMN added INTEGER")
        .await;
    let (_, _, repair) = stuck(f.roll_back(xid(1), 1).await);
    assert_eq!(repair, "", "a DELETE could not check the added column");
    // The SELECT makes a connection to SQLite reread the schema.
    f.execute("SELECT added FROM stock; ALTER TABLE stock DROP COLUMN added")
        .await;
    f.execute(&current).await;
    assert_eq!(f.dump("stock").await, before);
}

pub(super) async fn operator_can_force_an_undo_or_accept_a_dirty_write<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    for (number, policy) in [(1, UndoPolicy::Forced), (2, UndoPolicy::AcceptCurrent)] {
        f.registrar.release();
        f.branch(
            xid(number),
            &[
                "UPDATE stock SET count = 1 WHERE product = 1",
                "DELETE FROM stock WHERE product = 2",
            ],
        )
        .await
        .expect("commit");
        f.execute("UPDATE stock SET count = 99 WHERE product = 1")
            .await;
        let current = f.dump("stock").await;
        let ordered = f.roll_back_by(xid(number), 1, policy).await;
        ordered.expect("as ordered");
        let expected = match policy {
            UndoPolicy::Forced => &before,
            _ => &current,
        };
        assert_eq!(&f.dump("stock").await, expected);
        let again = f.roll_back(xid(number), 1).await;
        again.expect("the marker is there");
    }
}

pub(super) async fn rollback_is_stuck_if_the_undo_record_is_missing_or_corrupt<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("undo record is missing"), "{reason}");
    assert_eq!(f.undo_rows().await, 0, "no marker hides it");
    let accepted = f.roll_back_by(xid(1), 1, UndoPolicy::AcceptCurrent).await;
    accepted.expect("accepted");

    f.branch(xid(2), &["DELETE FROM stock"])
        .await
        .expect("commit");
    let damage = DB::bytes(&[9, 0]);
    f.execute(&format!(
        "UPDATE undo_log SET rollback_info = {damage} WHERE log_status = 0"
    ))
    .await;
    let (reason, ..) = stuck(f.roll_back(xid(2), 1).await);
    assert!(
        reason.contains("corrupt or was written by a newer version"),
        "{reason}"
    );
}

pub(super) async fn undo_never_cascades_to_rows_of_other_writers<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(
        "CREATE TABLE parent (id INTEGER PRIMARY KEY);
         CREATE TABLE child (id INTEGER PRIMARY KEY, p INTEGER,
           FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE);
         CREATE TABLE strict (id INTEGER PRIMARY KEY, p INTEGER,
           FOREIGN KEY (p) REFERENCES parent (id));",
    )
    .await;
    // Child rows that the same branch inserted are deleted before their parent.
    f.branch(
        xid(1),
        &[
            "INSERT INTO parent VALUES (1)",
            "INSERT INTO child VALUES (1, 1)",
            "INSERT INTO strict VALUES (1, 1)",
        ],
    )
    .await
    .expect("commit");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dumps(&["parent", "child", "strict"]).await, [[""; 0]; 3]);

    f.registrar.release();
    f.branch(xid(2), &["INSERT INTO parent VALUES (2)"])
        .await
        .expect("commit");
    f.execute("INSERT INTO child VALUES (7, 2)").await;
    let (reason, ..) = stuck(f.roll_back(xid(2), 1).await);
    assert!(reason.contains("reference"), "{reason}");
    assert_eq!(f.dump("child").await.len(), 1);
    f.execute("DELETE FROM child; INSERT INTO strict VALUES (7, 2)")
        .await;
    stuck(f.roll_back(xid(2), 1).await);
    f.execute("DELETE FROM strict").await;
    f.roll_back(xid(2), 1).await.expect("nothing references it");
    assert!(f.dump("parent").await.is_empty());
}

pub(super) async fn undo_keeps_other_writers_values_in_merge_columns<DB: TestDatabase>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.merge_column("stock", "code")).await;
    f.branch(xid(1), &["UPDATE stock SET count = 0 WHERE product = 1"])
        .await
        .expect("commit");
    f.execute("UPDATE stock SET code = 'theirs' WHERE product = 1")
        .await;
    f.roll_back(xid(1), 1).await.expect("merged");
    assert_eq!(f.stock().await[0], "1,10,theirs");
}

pub(super) async fn concurrent_duplicate_rollbacks_do_not_deadlock<DB: TestDatabase>() {
    let rows: Vec<String> = (1..=40).map(|id| format!("({id}, 0)")).collect();
    let f = Fixture::<DB>::new(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v INTEGER); INSERT INTO t VALUES {};",
        rows.join(", ")
    ))
    .await;
    let before = f.dump("t").await;
    for number in 1..=40_u64 {
        let sql = format!("UPDATE t SET v = 1 WHERE id = {number}");
        f.branch(xid(number), &[&sql]).await.expect("commit");
    }
    let all = (1..=40).flat_map(|number| [number, number]).map(|number| {
        let f = &f;
        async move { f.roll_back(xid(number), 1).await }
    });
    for result in futures_util::future::join_all(all).await {
        result.expect("undone, or done by the other one");
    }
    assert_eq!(f.dump("t").await, before);
}

pub(super) async fn leftovers_are_listed_and_markers_purged<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    for number in 1..=3 {
        let sql = format!("UPDATE stock SET count = 0 WHERE product = {number}");
        f.branch(xid(number), &[&sql]).await.expect("commit");
    }
    f.roll_back(xid(2), 1).await.expect("undone");
    let pool = f.pool.phase_two();
    let list = async |age, after, limit| {
        let found = ledger::leftovers(pool, Ledger::UNDO, age, after, limit).await;
        let found = found.expect("readable").into_iter();
        found.map(|left| (left.key, left.kind)).collect::<Vec<_>>()
    };
    use LeftoverKind::{Marker, Undo};
    let all = [(key(1), Undo), (key(2), Marker), (key(3), Undo)];
    // Retry, because a row written in the current millisecond does not count as old yet.
    while list(Duration::ZERO, None, 10).await != all {
        tokio::task::yield_now().await;
    }
    assert_eq!(list(Duration::ZERO, Some(key(1)), 1).await, all[1..2]);
    assert!(list(Duration::from_secs(60), None, 10).await.is_empty());
    let keys = [key(1), key(2), key(3), key(4)];
    let markers = async || {
        let purged = ledger::purge_markers(&f.pool, Ledger::UNDO, &keys).await;
        purged.expect("purged");
        f.undo_rows().await
    };
    // Retry the purge, because a rollback's marker row stays while an older local transaction is
    // open, such as another test's.
    while markers().await != 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(list(Duration::ZERO, None, 10).await, [all[0], all[2]]);
}

pub(super) async fn a_database_belongs_to_one_cluster<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let pool = f.pool.phase_two();
    let meta = ledger::read_meta(pool).await.expect("readable");
    assert_eq!(meta.cluster_id, None);
    ledger::claim_cluster(pool, [7; 16]).await.expect("free");
    let again = ledger::claim_cluster(pool, [7; 16]).await;
    again.expect("a repeat");
    let error = ledger::claim_cluster(pool, [8; 16]).await;
    let error = error.expect_err("taken");
    assert!(matches!(error, Error::OtherCluster { .. }));
    for part in ["07070707-", "08080808-"] {
        assert!(error.to_string().contains(part), "{error}");
    }
    let again = ledger::read_meta(pool).await.expect("readable");
    assert_eq!(again.database_id, meta.database_id);
}

pub(super) async fn unreachable_database_is_reported_as_unavailable<DB: TestDatabase>() {
    let registrar = std::sync::Arc::new(super::registrar::TestRegistrar::default());
    let builder = AtPool::<DB>::builder(DB::UNREACHABLE_URL)
        .resource("gone")
        .acquire_timeout(Duration::from_millis(100));
    let pool = builder.build(registrar);
    let pool = pool.expect("no connection is needed yet");
    let error = pool.check().await.expect_err("the database is unreachable");
    assert!(matches!(error, Error::Database { .. }), "{error}");
    let error = ledger::delete_undo(&pool, &[key(1)], None).await;
    let error = error.expect_err("gone");
    assert!(
        matches!(error, PhaseTwoError::Unavailable { .. }),
        "{error}"
    );
}

pub(super) async fn undo_of_a_locked_row_fails_and_succeeds_on_retry<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &["UPDATE stock SET count = 1"])
        .await
        .expect("commit");
    let mut other = f.pool.begin_plain().await.expect("begins");
    run(
        &mut other,
        "SELECT * FROM stock WHERE product = 2 FOR UPDATE",
    )
    .await
    .expect("locks");
    let error = f.roll_back(xid(1), 1).await.expect_err("locked");
    assert!(
        matches!(&error, PhaseTwoError::Failed { reason } if reason.contains("will retry")),
        "{error}"
    );
    other.rollback().await.expect("releases the lock");
    f.roll_back(xid(1), 1).await.expect("free");
}

pub(super) async fn exhausted_application_pool_does_not_block_a_rollback<DB: Server>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.max_connections(1)).await;
    f.branch(xid(1), &["UPDATE stock SET count = 0 WHERE product = 1"])
        .await
        .expect("commit");
    let mut tx = f.pool.begin_in(xid(2)).await.expect("the only connection");
    run(&mut tx, "UPDATE stock SET count = 5 WHERE product = 2")
        .await
        .expect("update");
    let undone = f.roll_back(xid(1), 1).await;
    undone.expect("phase two has its own connections");
    tx.commit().await.expect("commit");
    assert!(f.registrar.events().contains(&Event::Done(xid(2), 1)));
}

/// No list of error codes has this reason, and a statement could fail with the same code.
pub(super) async fn any_refused_connection_is_an_outage<DB: Server>() {
    let f = Fixture::<DB>::new("").await;
    let (server, _) = f.url.rsplit_once('/').expect("the URL has a database");
    let pool = f.another(&format!("{server}/is_being_restored"), |builder| builder);
    let results = [
        ledger::delete_undo(&pool, &[key(1)], None).await.map(drop),
        roll_back_as_agents_do(&pool, key(1), true).await,
        Fences::open(&pool, key(1), "stock").await.map(drop),
        pool.begin_step(SOON).await.map(drop),
    ];
    for result in results {
        assert!(
            matches!(&result, Err(PhaseTwoError::Unavailable { reason }) if reason.contains("is_being_restored")),
            "{result:?}"
        );
    }
}
