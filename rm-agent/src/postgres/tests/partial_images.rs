//! Tests undo records that hold only changed columns, and their effect on other writers' changes.

use super::{Fixture, UndoPolicy, suite::stuck, xid};

/// The undo temporarily deletes a row to break the cycle of swapped values, and must restore all of
/// that row's columns.
#[tokio::test]
async fn undo_of_swapped_unique_values_preserves_unrecorded_columns() {
    let f = Fixture::new(
        "CREATE TABLE seats (id int PRIMARY KEY, seat int UNIQUE, span int4range, note text,
           spans int4multirange, body xml, EXCLUDE USING gist (span WITH &&));
         INSERT INTO seats SELECT i, i, int4range(i, i + 1), 'note ' || i, '{[1,3),[5,9)}',
           '<?xml version=\"1.0\"?><a/>' FROM generate_series(1, 3) i;",
    )
    .await;
    let before = f.dump("seats").await;
    f.branch(
        xid(1),
        &[
            "UPDATE seats SET seat = -seat, span = int4range(id + 100, id + 101)",
            "UPDATE seats SET seat = (id % 3) + 1, span = int4range(id % 3 + 1, id % 3 + 2)",
        ],
    )
    .await
    .expect("commit");
    f.execute("ALTER TABLE seats ADD COLUMN later text").await;
    f.execute("UPDATE seats SET later = 'l' || id, note = note || '!'")
        .await;
    // The new column's values may derive from the values that the branch wrote, so only a forced
    // undo proceeds.
    stuck(f.roll_back(xid(1), 1).await);
    let applied = f.roll_back_by(xid(1), 1, UndoPolicy::Forced);
    applied.await.expect("undone");
    f.execute("UPDATE seats SET note = left(note, -1)").await;
    let later = f.dump("(SELECT later FROM seats)").await;
    assert_eq!(later, ["(l1)", "(l2)", "(l3)"]);
    f.execute("ALTER TABLE seats DROP COLUMN later").await;
    assert_eq!(f.dump("seats").await, before);
}

#[tokio::test]
async fn update_of_one_column_in_wide_row_writes_small_undo_record() {
    let columns: Vec<String> = (0..40)
        .map(|i| format!("c{i} text DEFAULT repeat('x', 100)"))
        .collect();
    let setup = format!(
        "CREATE TABLE wide (id int PRIMARY KEY, count int DEFAULT 0, {});
         INSERT INTO wide (id) VALUES (1);",
        columns.join(", ")
    );
    let mut bytes = Vec::new();
    for full in [true, false] {
        let f = Fixture::with(
            &setup,
            |builder| if full { builder.full_images() } else { builder },
        )
        .await;
        f.branch(xid(1), &["UPDATE wide SET count = count - 1 WHERE id = 1"])
            .await
            .expect("commit");
        // The full record is stored compressed, and shrinks a lot because its columns are
        // identical.
        let stored: i32 = sqlx::query_scalar("SELECT octet_length(rollback_info) FROM undo_log")
            .fetch_one(f.pool.plain())
            .await
            .expect("one record");
        let record: Vec<u8> = sqlx::query_scalar("SELECT rollback_info FROM undo_log")
            .fetch_one(f.pool.plain())
            .await
            .expect("one record");
        let plain = crate::at::codec::UndoRecord::decode(&record)
            .expect("the record decodes")
            .encode()
            .len();
        bytes.push((plain, stored));
        f.roll_back(xid(1), 1).await.expect("undone");
    }
    // The sizes are ranges, because larger oids and transaction ids take more bytes.
    let [(full, stored), (narrow, _)] = bytes[..] else {
        panic!("two records");
    };
    assert!((4_500..4_650).contains(&full) && stored < 600, "{bytes:?}");
    assert!((90..115).contains(&narrow), "{bytes:?}");
}
