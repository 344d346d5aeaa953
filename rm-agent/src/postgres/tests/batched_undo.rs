//! Tests batched undo, and which branches fall back to being undone individually.

use sqlx::Connection as _;

use super::{
    super::pooler::PHASE_TWO_SETTINGS, BranchKey, Fixture, UndoPolicy, phase_two,
    round_trips::Counted, xid,
};

const STOCK: &str = "
CREATE TABLE stock (
  shop int, product numeric, count bigint NOT NULL, name text UNIQUE, twice bigint
    GENERATED ALWAYS AS (count * 2) STORED,
  PRIMARY KEY (shop, product)
);
INSERT INTO stock SELECT i % 3, i, i * 10, 'name ' || i FROM generate_series(1, 90) i;";

fn key(number: u64) -> BranchKey {
    BranchKey {
        xid: xid(number),
        branch: 1,
    }
}

impl Fixture {
    /// Undoes these transactions' branches as a batch, and returns the numbers of those that were
    /// undone.
    async fn undo_batch(&self, numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let numbers: Vec<u64> = numbers.into_iter().collect();
        let keys: Vec<BranchKey> = numbers.iter().copied().map(key).collect();
        let undone = phase_two::roll_back_batch(&self.pool, &keys).await;
        let undone = undone.expect("nothing fails");
        let is_undone = |number: &u64| undone.contains(&key(*number));
        numbers.into_iter().filter(is_undone).collect()
    }

    /// Commits a branch after releasing all row locks, so that none can block it.
    async fn commit_ignoring_locks(&self, number: u64, statements: &[&str]) {
        self.registrar.release();
        let branch = self.branch(xid(number), statements).await;
        branch.unwrap_or_else(|error| panic!("{statements:?}: {error}"));
    }

    async fn statuses(&self) -> Vec<(i64, i64)> {
        sqlx::query_as("SELECT log_status::bigint, count(*) FROM undo_log GROUP BY 1 ORDER BY 1")
            .fetch_all(self.pool.plain())
            .await
            .expect("readable")
    }
}

/// Counts the round trips of a batch undo of 40 branches, each of which ran one `statement`.
async fn trips(f: &Fixture, statement: fn(u64) -> String) -> usize {
    let before = f.dump("stock").await;
    let counted = Counted::new(f).await;
    let mut count = 0;
    // The first round prepares the statements.
    for first in [0, 100] {
        for number in 1..=40 {
            f.commit_ignoring_locks(first + number, &[&statement(number)])
                .await;
        }
        counted.start().await;
        let keys: Vec<BranchKey> = (1..=40).map(|number| key(first + number)).collect();
        let undone = phase_two::roll_back_batch(&counted.pool, &keys).await;
        let mut undone = undone.expect("the batch succeeds");
        undone.sort_unstable();
        assert_eq!(undone, keys);
        assert_eq!(f.dump("stock").await, before);
        count = counted.take().await;
    }
    assert_eq!(f.statuses().await, [(1, 80)]);
    // A repeated undo finds the records marked as undone, and does nothing.
    assert!(f.undo_batch(1..=40).await.is_empty());
    f.roll_back(xid(7), 1).await.expect("it was undone");
    assert_eq!(f.dump("stock").await, before);
    counted.close().await;
    count
}

#[tokio::test]
async fn batch_restores_similar_rows_with_one_statement() {
    // BEGIN, read the records, describe the table, lock the rows, update them, mark the records,
    // COMMIT.
    let f = Fixture::new(STOCK).await;
    let change = |number| format!("UPDATE stock SET count = count - 1 WHERE product = {number}");
    assert_eq!(trips(&f, change).await, 7);
    // Undoing an INSERT takes one more round trip, to read the cascading foreign keys.
    let f = Fixture::new(STOCK).await;
    let insert = |number| format!("INSERT INTO stock VALUES (7, {number}, 1)");
    assert_eq!(trips(&f, insert).await, 8);
}

#[tokio::test]
async fn batch_deletes_inserted_rows_only_if_no_other_data_is_affected() {
    let f = Fixture::new(
        "CREATE TABLE place (id int PRIMARY KEY);
         CREATE TABLE visit (id int PRIMARY KEY, place int REFERENCES place);
         CREATE TABLE part (id int PRIMARY KEY, whole int REFERENCES part, name text);",
    )
    .await;
    f.commit_ignoring_locks(1, &["INSERT INTO place VALUES (1), (2)"])
        .await;
    f.commit_ignoring_locks(
        2,
        &[
            "INSERT INTO place VALUES (3)",
            "INSERT INTO visit VALUES (3, 3)",
        ],
    )
    .await;
    f.commit_ignoring_locks(3, &["INSERT INTO place VALUES (4)"])
        .await;
    // Rows of a single table can be deleted in any order.
    f.commit_ignoring_locks(
        4,
        &[
            "INSERT INTO part VALUES (1, NULL)",
            "INSERT INTO part VALUES (2, 1)",
        ],
    )
    .await;
    assert_eq!(f.undo_batch([2, 4]).await, [4], "two tables");
    assert!(f.dump("part").await.is_empty());
    // Another writer's row references a row of one branch, so the batch fails.
    f.execute("INSERT INTO visit VALUES (9, 4)").await;
    let keys = [key(1), key(3)];
    let attempt = async || phase_two::roll_back_batch(&f.pool, &keys).await;
    assert!(attempt().await.is_err());
    assert_eq!(f.dump("place").await, ["(1)", "(2)", "(3)", "(4)"]);
    // With ON DELETE CASCADE, the undo would delete the other writer's referencing row too.
    f.execute(
        "ALTER TABLE visit DROP CONSTRAINT visit_place_fkey,
           ADD FOREIGN KEY (place) REFERENCES place ON DELETE CASCADE",
    )
    .await;
    assert!(f.undo_batch([1, 3]).await.is_empty());
    // A column added after the branches ran holds values that deleting the rows would lose, so the
    // batch skips them.
    f.execute("DROP TABLE visit; ALTER TABLE place ADD note text DEFAULT 'x'")
        .await;
    assert!(f.undo_batch([1, 3]).await.is_empty());
    f.execute("ALTER TABLE place DROP note").await;
    // Another writer has already deleted one of the rows.
    f.execute("DELETE FROM place WHERE id = 2").await;
    assert_eq!(f.undo_batch([1, 3]).await, [3]);
    assert_eq!(f.dump("place").await, ["(1)", "(3)"]);
}

#[tokio::test]
async fn batch_restores_several_tables_up_to_its_row_limit() {
    let f = Fixture::new(STOCK).await;
    f.execute("CREATE TABLE note (id text PRIMARY KEY, said text, at interval, tags text[])")
        .await;
    f.execute("INSERT INTO note VALUES ('a', 'x', '1 day', '{1,NULL}'), ('b', NULL, NULL, NULL)")
        .await;
    let before = (f.dump("stock").await, f.dump("note").await);
    f.commit_ignoring_locks(1, &["UPDATE stock SET count = 0 WHERE shop = 0"])
        .await;
    f.commit_ignoring_locks(
        2,
        &[
            "UPDATE stock SET count = 7, name = NULL WHERE product = 1",
            "UPDATE note SET said = NULL, at = NULL, tags = '{{2},{3}}' WHERE id = 'a'",
        ],
    )
    .await;
    f.commit_ignoring_locks(
        3,
        &["UPDATE note SET said = 'it''s', at = '2 hours' WHERE id = 'b'"],
    )
    .await;
    // Together with the other branches, this one exceeds the row limit of a batch.
    f.execute("CREATE TABLE many (id int PRIMARY KEY, v int)")
        .await;
    f.execute("INSERT INTO many SELECT i, i FROM generate_series(1, 250) i")
        .await;
    let many = f.dump("many").await;
    f.commit_ignoring_locks(4, &["UPDATE many SET v = -v"])
        .await;
    assert_eq!(f.undo_batch(1..=4).await, [1, 2, 3]);
    assert_eq!((f.dump("stock").await, f.dump("note").await), before);
    assert_eq!(
        f.undo_batch([4]).await,
        [4],
        "the branch fits in a batch by itself"
    );
    assert_eq!(f.dump("many").await, many);
}

#[tokio::test]
async fn batch_skips_deletes_key_changes_escrow_and_long_records() {
    let f = Fixture::with(STOCK, |builder| {
        builder.escrow_column("pot", "amount", 0..=1_000)
    })
    .await;
    f.execute("CREATE TABLE pot (id int PRIMARY KEY, amount int); INSERT INTO pot VALUES (1, 500)")
        .await;
    let all = async || (f.dump("stock").await, f.dump("pot").await);
    let before = all().await;
    f.commit_ignoring_locks(1, &["UPDATE stock SET count = 0 WHERE product = 1"])
        .await;
    f.commit_ignoring_locks(2, &["DELETE FROM stock WHERE product = 2"])
        .await;
    f.commit_ignoring_locks(3, &["INSERT INTO stock VALUES (9, 9, 9, 'nine')"])
        .await;
    f.commit_ignoring_locks(4, &["UPDATE stock SET product = 1004 WHERE product = 4"])
        .await;
    // The new key 5.0 equals the old key 5, but has different bytes.
    f.commit_ignoring_locks(5, &["UPDATE stock SET product = 5.0 WHERE product = 5"])
        .await;
    f.commit_ignoring_locks(6, &["UPDATE pot SET amount = amount - 1 WHERE id = 1"])
        .await;
    // An updated row qualifies for a batch, but a deleted row does not.
    f.commit_ignoring_locks(
        7,
        &[
            "UPDATE stock SET count = 0 WHERE product = 7",
            "DELETE FROM stock WHERE product = 8",
        ],
    )
    .await;
    // This branch's undo record is too long for a batch.
    f.execute("CREATE TABLE long (id int PRIMARY KEY, said text)")
        .await;
    f.execute(
        "INSERT INTO long SELECT 1, string_agg(md5(i::text), '') FROM generate_series(1, 4000) i",
    )
    .await;
    f.commit_ignoring_locks(9, &["UPDATE long SET said = NULL"])
        .await;
    assert_eq!(
        f.undo_batch((1..=9).chain([77])).await,
        [1, 3],
        "77 has no record"
    );
    assert_eq!(f.statuses().await, [(0, 6), (1, 2)]);
    for number in [9, 7, 6, 5, 4, 2] {
        f.roll_back(xid(number), 1)
            .await
            .expect("undone individually");
    }
    assert_eq!(all().await, before);
}

#[tokio::test]
async fn batch_skips_branches_whose_rows_are_changed_or_locked() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    for number in 1..=6 {
        let sql = format!("UPDATE stock SET count = 0 WHERE product IN ({number}, 10{number})");
        f.commit_ignoring_locks(number, &[&sql]).await;
    }
    f.commit_ignoring_locks(
        7,
        &[
            "UPDATE stock SET count = 0 WHERE product = 7",
            "UPDATE stock SET name = 'eight' WHERE product = 8",
        ],
    )
    .await;
    f.execute("UPDATE stock SET count = 1 WHERE product = 1")
        .await;
    f.execute("DELETE FROM stock WHERE product = 2").await;
    f.execute("UPDATE stock SET count = 80 WHERE product = 8; UPDATE stock SET name = 'x' WHERE product = 8")
        .await;
    let mut other = sqlx::PgConnection::connect(&f.url).await.expect("connect");
    sqlx::raw_sql(
        "BEGIN; SELECT FROM stock WHERE product = 3 FOR KEY SHARE;
         SELECT FROM undo_log ORDER BY xid OFFSET 3 LIMIT 1 FOR UPDATE",
    )
    .execute(&mut other)
    .await
    .expect("locked");
    // The batch skips locked rows instead of waiting.
    assert_eq!(f.undo_batch(1..=7).await, [5, 6]);
    let now = f.dump("stock").await;
    assert!(
        now.contains(&"(2,5,50,\"name 5\",100)".to_owned()),
        "{now:?}"
    );
    assert!(now.contains(&"(0,3,0,\"name 3\",0)".to_owned()), "{now:?}");
    assert!(
        now.contains(&"(1,7,0,\"name 7\",0)".to_owned()),
        "a branch is undone whole or not at all: {now:?}"
    );
    // Roll back explicitly: closing the connection would release the locks asynchronously.
    let released = sqlx::raw_sql("ROLLBACK").execute(&mut other).await;
    released.expect("the locks are released");
    assert_eq!(f.undo_batch([3, 4]).await, [3, 4]);
    f.execute("UPDATE stock SET count = 0 WHERE product = 1; UPDATE stock SET name = 'eight' WHERE product = 8")
        .await;
    f.execute("INSERT INTO stock VALUES (2, 2, 0, 'name 2')")
        .await;
    assert_eq!(f.undo_batch([1, 2, 7]).await, [1, 2, 7]);
    assert_eq!(f.dump("stock").await, before);
}

#[tokio::test]
async fn branches_that_changed_one_row_are_undone_in_reverse_order() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    for (number, count) in [(1, 5), (2, 6), (3, 7)] {
        let sql = format!("UPDATE stock SET count = {count} WHERE product = 1");
        f.commit_ignoring_locks(number, &[&sql]).await;
    }
    for number in [3, 2, 1] {
        let undone = f.undo_batch([1, 2, 3]).await;
        assert!(undone.is_empty() || undone == [number], "{undone:?}");
        if undone.is_empty() {
            assert_eq!(f.undo_batch([number]).await, [number]);
        }
    }
    assert_eq!(f.dump("stock").await, before);
}

/// Plans stay cached while the table grows, so even a plan for the empty table must use the index.
#[tokio::test]
async fn undo_log_queries_use_no_sequential_scan() {
    let f = Fixture::new(STOCK).await;
    let delete = format!(
        "DELETE FROM undo_log WHERE {}",
        phase_two::is_of_branches("undo_log", &[key(1)])
    );
    for (sql, arguments) in [
        (&*delete, ""),
        (phase_two::RECORDS, "'{1}', '{1}', 0::smallint, 9"),
        (phase_two::MARK, "'{(0,1)}', 1::smallint"),
    ] {
        let mut connection = f.pool.phase_two().acquire().await.expect("connects");
        let prepare = format!(
            "BEGIN; {}; SET LOCAL plan_cache_mode = force_generic_plan; PREPARE asked AS {sql}",
            *PHASE_TWO_SETTINGS
        );
        sqlx::raw_sql(sqlx::AssertSqlSafe(prepare))
            .execute(&mut *connection)
            .await
            .expect("prepared");
        let explain = match arguments {
            "" => "EXPLAIN EXECUTE asked".to_owned(),
            some => format!("EXPLAIN EXECUTE asked({some})"),
        };
        let plan: Vec<String> = sqlx::query_scalar(sqlx::AssertSqlSafe(explain))
            .fetch_all(&mut *connection)
            .await
            .expect("explained");
        let plan = plan.join("\n");
        assert!(!plan.contains("Seq Scan"), "{plan}");
        assert!(
            plan.contains("Index Cond: ((xid = k.xid)") || sql == phase_two::MARK,
            "{plan}"
        );
        assert!(
            plan.contains("Tid Scan") || sql == phase_two::RECORDS,
            "{plan}"
        );
        connection.close().await.expect("closes");
    }
}

/// Batches run concurrently when two agents of a database receive the same rollback orders.
#[tokio::test]
async fn concurrent_batches_undo_each_branch_once() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    for number in 1..=30 {
        let sql = format!("UPDATE stock SET count = 0 WHERE product = {number}");
        f.commit_ignoring_locks(number, &[&sql]).await;
    }
    let (mut one, other, alone) = tokio::join!(
        f.undo_batch(1..=30),
        f.undo_batch((1..=30).rev()),
        f.roll_back(xid(15), 1)
    );
    alone.expect("undone by this call or by a batch");
    one.extend(other);
    one.sort_unstable();
    let undone = one.len();
    one.dedup();
    assert_eq!(one.len(), undone, "each is undone once");
    for number in 1..=30 {
        f.roll_back(xid(number), 1)
            .await
            .expect("undone, or already undone");
    }
    assert_eq!(f.dump("stock").await, before);
    assert_eq!(f.statuses().await, [(1, 30)]);
}

/// One failing branch fails the whole batch, and each branch is then undone individually.
#[tokio::test]
async fn failed_batch_undoes_no_branch() {
    let f = Fixture::with(STOCK, |builder| builder.allow_trigger("noted", "note")).await;
    f.execute(
        "CREATE TABLE noted (id int PRIMARY KEY, v int, n int DEFAULT 0);
         INSERT INTO noted VALUES (1, 1), (2, 2);
         CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
           $$ BEGIN NEW.n := NEW.n + 1; RETURN NEW; END $$",
    )
    .await;
    let keys: Vec<BranchKey> = (1..=3).map(key).collect();
    f.commit_ignoring_locks(1, &["UPDATE stock SET count = 0 WHERE product = 1"])
        .await;
    f.commit_ignoring_locks(2, &["UPDATE stock SET name = 'new' WHERE product = 2"])
        .await;
    f.commit_ignoring_locks(3, &["UPDATE noted SET v = 9 WHERE id = 1"])
        .await;
    let attempt = async || phase_two::roll_back_batch(&f.pool, &keys).await;
    // Two failures: a unique value is taken, and a trigger changes an unrecorded column.
    for (wrong, right) in [
        (
            "INSERT INTO stock VALUES (8, 8, 8, 'name 2')",
            "DELETE FROM stock WHERE shop = 8",
        ),
        (
            "CREATE TRIGGER note BEFORE UPDATE ON noted FOR EACH ROW EXECUTE FUNCTION note()",
            "DROP TRIGGER note ON noted",
        ),
    ] {
        f.execute(wrong).await;
        let before = f.dump("stock").await;
        assert!(attempt().await.is_err(), "{wrong}");
        assert_eq!(f.dump("stock").await, before, "{wrong}");
        assert_eq!(f.statuses().await, [(0, 3)], "{wrong}");
        f.execute(right).await;
    }
    // After a migration of a table, the batch skips only the branches that wrote that table.
    f.execute("ALTER TABLE noted RENAME v TO w").await;
    assert_eq!(f.undo_batch(1..=3).await, [1, 2]);
    assert!(f.undo_batch([3]).await.is_empty());
    f.execute("ALTER TABLE noted RENAME w TO v; ALTER TABLE noted RENAME TO other")
        .await;
    assert!(f.undo_batch([3]).await.is_empty());
    f.execute("ALTER TABLE other RENAME TO noted").await;
    assert_eq!(f.undo_batch([3]).await, [3]);
}

/// An uncommitted write of a conflicting unique value must not block the batch for long.
#[tokio::test]
async fn batch_fails_quickly_on_uncommitted_unique_conflict() {
    let f = Fixture::new(STOCK).await;
    f.commit_ignoring_locks(1, &["UPDATE stock SET name = 'new' WHERE product = 1"])
        .await;
    f.commit_ignoring_locks(2, &["UPDATE stock SET count = 0 WHERE product = 2"])
        .await;
    let mut other = sqlx::PgConnection::connect(&f.url).await.expect("connect");
    sqlx::raw_sql("BEGIN; INSERT INTO stock VALUES (8, 8, 8, 'name 1')")
        .execute(&mut other)
        .await
        .expect("inserted");
    let started = crate::clock::now();
    let together = phase_two::roll_back_batch(&f.pool, &[key(1), key(2)]).await;
    assert!(together.is_err(), "{together:?}");
    assert!(started.elapsed() < crate::limits::PHASE_TWO_LOCK_TIMEOUT);
    f.roll_back_by(xid(2), 1, UndoPolicy::Check)
        .await
        .expect("the branch without a conflict is undone");
    other.close().await.expect("close");
    assert_eq!(f.undo_batch([1]).await, [1]);
}
