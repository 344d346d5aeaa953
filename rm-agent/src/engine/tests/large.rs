//! Tests small changes to large rows, and large rows themselves.

use accede_proto::Xid;
use sqlx::{AssertSqlSafe, Encode, Type};

use super::{Fixture, TestDatabase, xid};

/// Bytes that cannot be compressed.
pub(crate) fn noise(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Inserts a row with a binary value into the table `file`.
pub(crate) async fn insert<DB: TestDatabase>(
    f: &Fixture<DB>,
    xid: Xid,
    body: Vec<u8>,
) -> Result<(), sqlx::Error>
where
    Vec<u8>: for<'q> Encode<'q, DB> + Type<DB>,
{
    let mut tx = f.pool.begin_in(xid).await?;
    let insert = format!("INSERT INTO file VALUES (1, 'new', {})", DB::PARAMETER);
    let insert = sqlx::query(AssertSqlSafe(insert)).bind(body);
    insert.execute(&mut tx).await?;
    tx.commit().await
}

/// The SQL that creates the table `file`.
pub(crate) fn table<DB: TestDatabase>() -> String {
    let [text, bytes] = DB::LONG;
    format!("CREATE TABLE file (id INT PRIMARY KEY, name {text}, body {bytes})")
}

/// The row holds a 9 MB file.
pub(super) async fn insert_update_and_delete_of_a_large_row_are_undone<DB: TestDatabase>()
where
    Vec<u8>: for<'q> Encode<'q, DB> + Type<DB>,
{
    let f = Fixture::<DB>::new(&table::<DB>()).await;
    let body = noise(9_000_000);
    insert(&f, xid(1), body.clone()).await.expect("it fits");
    f.roll_back(xid(1), 1).await.expect("undone");
    f.registrar.end(xid(1));
    assert!(f.dump("file").await.is_empty());
    insert(&f, xid(2), body).await.expect("it fits");
    f.registrar.end(xid(2));
    let before = f.dump("file").await;
    for (number, sql) in [
        (3, "UPDATE file SET name = 'renamed'"),
        (4, "DELETE FROM file"),
    ] {
        let xid = xid(number);
        f.branch(xid, &[sql]).await.expect(sql);
        assert!(f.dump("file").await != before, "{sql}");
        f.roll_back(xid, 1).await.expect(sql);
        f.registrar.end(xid);
        // Not `assert_eq!`, which would print megabytes on failure.
        assert!(f.dump("file").await == before, "{sql}");
    }
}

/// The rows total 40 MB.
pub(super) async fn small_update_of_large_rows_fits_in_the_undo_record<DB: TestDatabase>() {
    let (f, [text, _]) = (Fixture::<DB>::new("").await, DB::LONG);
    f.execute(&format!(
        "CREATE TABLE document (id INT PRIMARY KEY, status VARCHAR(20), body {text});
             INSERT INTO document VALUES (1, 'new', REPEAT('x', 5000000));
             INSERT INTO document SELECT id + 1, status, body FROM document;
             INSERT INTO document SELECT id + 2, status, body FROM document;
             INSERT INTO document SELECT id + 4, status, body FROM document;"
    ))
    .await;
    let shown = "document";
    let before = f.dump(shown).await;
    let approve = "UPDATE document SET status = 'approved'";
    let approved = f.branch(xid(1), &[approve]).await;
    approved.expect("the record is short");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert!(f.dump(shown).await == before);
}
