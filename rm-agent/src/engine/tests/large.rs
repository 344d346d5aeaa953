//! Tests small changes to large rows, and large rows themselves.

use accede_proto::Xid;
use sqlx::{AssertSqlSafe, Encode, Type};

use super::{Fixture, TestDatabase, xid};
use crate::limits::MAX_ROWS_PER_BRANCH;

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

/// Branches whose statements leave a large value alone before or after they need it.
pub(crate) const AROUND_LARGE_VALUES: &[&[&str]] = &[
    &[COUNT],
    &[COUNT, "DELETE FROM page"],
    &[COUNT, "UPDATE page SET body = 'short' WHERE id = 1", COUNT],
    &["UPDATE page SET body = REPLACE(body, 'a', 'b')", COUNT],
    &["UPDATE page SET body = NULL WHERE id = 2", COUNT],
    &["UPDATE page SET body = summary, summary = body"],
    &[COUNT, "UPDATE page SET summary = 'new' WHERE id = 3"],
    &[COUNT, "UPDATE page SET id = id + 10", COUNT],
    &["UPDATE page SET slug = CONCAT(slug, '2'), views = 0", COUNT],
    &[
        "INSERT INTO page VALUES (9, 'z', 0, REPEAT('b', 500000), REPEAT('c', 500000))",
        COUNT,
    ],
    &[
        COUNT,
        "SAVEPOINT a",
        "DELETE FROM page",
        "ROLLBACK TO SAVEPOINT a",
        COUNT,
    ],
    &[
        COUNT,
        "SAVEPOINT a",
        "UPDATE page SET body = 'x'",
        "ROLLBACK TO SAVEPOINT a",
        "DELETE FROM page",
    ],
];

pub(crate) const COUNT: &str = "UPDATE page SET views = views + 1";

/// The SQL that creates the table `page`, with values of every kind of storage.
pub(crate) fn pages<DB: TestDatabase>() -> String {
    let ([text, _], noise) = (DB::LONG, hex::encode(noise(50_000)));
    format!(
        "CREATE TABLE page (id INT PRIMARY KEY, slug VARCHAR(9) UNIQUE, views INT, body {text}, summary {text});
         INSERT INTO page VALUES (1, 'a', 0, '{noise}', 'short'), (2, 'b', 0, REPEAT('a', 500000), '{}'),
           (3, 'c', 0, REPEAT('a', 5000), NULL), (4, 'd', 0, NULL, '')",
        &noise[..3_000]
    )
}

/// Runs and undoes each of [`AROUND_LARGE_VALUES`], after the statements `first`.
pub(crate) async fn assert_large_values_survive<DB: TestDatabase>(f: &Fixture<DB>, first: &[&str]) {
    let before = f.dump("page").await;
    for (number, statements) in (1..).zip(AROUND_LARGE_VALUES) {
        let (xid, case) = (xid(number), format!("{statements:?}"));
        let branch = f.branch(xid, &[first, statements].concat()).await;
        branch.expect(&case);
        assert!(f.dump("page").await != before, "{case}");
        f.roll_back(xid, 1).await.expect(&case);
        f.registrar.end(xid);
        assert!(f.dump("page").await == before, "{case}");
    }
}

pub(super) async fn values_that_an_update_leaves_unread_are_restored<DB: TestDatabase>() {
    assert_large_values_survive(&Fixture::<DB>::new(&pages::<DB>()).await, &[]).await;
}

pub(super) async fn cascading_update_of_a_row_with_a_large_value_is_undone<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(&format!(
        "{}; CREATE TABLE link (id INT PRIMARY KEY, slug VARCHAR(9),
           FOREIGN KEY (slug) REFERENCES page (slug) ON UPDATE CASCADE);
         INSERT INTO link VALUES (1, 'a')",
        pages::<DB>()
    ))
    .await;
    let before = f.dumps(&["page", "link"]).await;
    let rename = "UPDATE page SET slug = CONCAT(slug, '2')";
    f.branch(xid(1), &[COUNT, rename]).await.expect(rename);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert!(f.dumps(&["page", "link"]).await == before);
}

/// Eight documents of 5 MB each, whose rows together exceed the limit of an undo record.
async fn documents<DB: TestDatabase>() -> Fixture<DB> {
    let ([text, _], rows) = (
        DB::LONG,
        (1..=8).map(|id| format!("({id}, 'a', NULL, 0, REPEAT('x', 5000000))")),
    );
    let f = Fixture::<DB>::new("").await;
    f.execute(&format!(
        "CREATE TABLE author (name VARCHAR(9) PRIMARY KEY);
         CREATE TABLE document (id INT PRIMARY KEY, author VARCHAR(9), original INT, views INT, body {text},
           FOREIGN KEY (author) REFERENCES author (name) ON DELETE SET NULL ON UPDATE CASCADE,
           FOREIGN KEY (original) REFERENCES document (id) ON DELETE SET NULL);
         INSERT INTO author VALUES ('a'); INSERT INTO document VALUES {};
         UPDATE document SET original = 1",
        Vec::from_iter(rows).join(", ")
    ))
    .await;
    f
}

async fn assert_undone<DB: TestDatabase>(f: &Fixture<DB>, tables: &[&str], cases: &[&[&str]]) {
    let before = f.dumps(tables).await;
    for (number, statements) in (1..).zip(cases) {
        let (xid, case) = (xid(number), format!("{statements:?}"));
        f.branch(xid, statements).await.expect(&case);
        assert!(f.dumps(tables).await != before, "{case}");
        f.roll_back(xid, 1).await.expect(&case);
        f.registrar.end(xid);
        assert!(f.dumps(tables).await == before, "{case}");
    }
}

pub(super) async fn values_that_a_foreign_key_leaves_alone_count_toward_no_limit<
    DB: TestDatabase,
>() {
    let cases: &[&[&str]] = &[
        &["UPDATE author SET name = 'b'"],
        &["DELETE FROM author", "DELETE FROM document WHERE id = 1"],
    ];
    assert_undone(&documents::<DB>().await, &["author", "document"], cases).await;
}

/// The first page has more than MariaDB can return in hex.
pub(super) async fn upsert_leaves_large_values_unread_but_records_a_new_row_whole<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(&pages::<DB>()).await;
    f.execute("UPDATE page SET summary = REPEAT('x', 9000000) WHERE id = 1")
        .await;
    let on_conflict = if DB::PARAMETER == "?" {
        "ON DUPLICATE KEY UPDATE"
    } else {
        "ON CONFLICT (id) DO UPDATE SET"
    };
    let upsert =
        |rows: &str| format!("INSERT INTO page VALUES {rows} {on_conflict} views = page.views + 1");
    let old = upsert("(1, 'a', 0, '', '')");
    let mixed =
        upsert("(2, 'b', 0, '', ''), (7, 'y', 0, REPEAT('y', 500000), ''), (1, 'a', 0, '', '')");
    let cases: &[&[&str]] = &[
        &[&old],
        &[&mixed, &mixed],
        &[&mixed, "DELETE FROM page WHERE id > 1"],
    ];
    assert_undone(&f, &["page"], cases).await;
}

pub(super) async fn insert_of_the_most_rows_may_have_sixty_columns<DB: TestDatabase>() {
    let columns = Vec::from_iter((1..60).map(|n| format!("c{n} INT"))).join(", ");
    let table = format!("CREATE TABLE wide (id INT PRIMARY KEY, {columns})");
    let f = Fixture::<DB>::new(&table).await;
    let row = |id| format!("({id}{})", ", 7".repeat(59));
    let rows = Vec::from_iter((0..MAX_ROWS_PER_BRANCH).map(row)).join(", ");
    let insert = format!("INSERT INTO wide VALUES {rows}");
    let inserted = f.branch(xid(1), &[&insert]).await;
    inserted.expect("it is within the limits");
    assert_eq!(f.number("SELECT count(*) FROM wide").await, 10_000);
}

/// Enough rows for MariaDB and MySQL to restore them together.
pub(super) async fn many_rows_are_restored_whatever_their_order<DB: TestDatabase>() {
    let row = |id: u32| format!("({id}, {id}, {}, {id}.5, 'n{id}')", id.max(2) - 1);
    let f = Fixture::<DB>::new(&format!(
        "CREATE TABLE node (id INT PRIMARY KEY, place INT UNIQUE, parent INT, price DECIMAL(9, 2), name VARCHAR(9),
           FOREIGN KEY (parent) REFERENCES node (id));
         CREATE TABLE leaf (id INT PRIMARY KEY, place INT, parent INT, price DECIMAL(9, 2), name VARCHAR(9));
         INSERT INTO node VALUES {}; INSERT INTO leaf SELECT * FROM node",
        Vec::from_iter((1..=250).map(row)).join(", ")
    ))
    .await;
    let before = f.dumps(&["node", "leaf"]).await;
    let link = |id: u32| format!("({id}, NULL, {}, 0, '')", id - 1);
    let chain = Vec::from_iter((251..=500).map(link)).join(", ");
    let leaves = Vec::from_iter((251..=500).map(row)).join(", ");
    let cases = [
        "UPDATE node SET price = price * 2, name = NULL",
        "UPDATE node SET place = -place",
        &format!("INSERT INTO node VALUES {chain}"),
        "DELETE FROM leaf WHERE id > 5",
        &format!("INSERT INTO leaf VALUES {leaves}"),
    ];
    for (number, sql) in (1..).zip(cases) {
        f.branch(xid(number), &[sql]).await.expect(sql);
        f.roll_back(xid(number), 1).await.expect(sql);
        f.registrar.end(xid(number));
        assert_eq!(f.dumps(&["node", "leaf"]).await, before, "{sql}");
    }
}
