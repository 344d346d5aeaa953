//! Tests that neither a rewritten statement nor an undo locks a row more strongly than the plain
//! write would. Only the strongest lock conflicts with the check of a foreign key.

use sqlx::{Connection as _, PgConnection};
use tokio::{task::yield_now, time::timeout};

use super::{Fixture, xid};
use crate::{
    Error,
    engine::{
        phase_two::finish::PhaseTwo as _,
        tests::{key, own, run, stuck, xa::SOON},
    },
};

/// PostgreSQL does not treat `name` as a key, because no foreign key can use its index.
const SHOP: &str = "
CREATE TABLE brand (id int PRIMARY KEY);
CREATE TABLE product (
    id int PRIMARY KEY, sku text UNIQUE, name text, units int,
    brand int REFERENCES brand ON DELETE SET NULL ON UPDATE CASCADE);
CREATE UNIQUE INDEX ON product (lower(name));
CREATE TABLE line (product int REFERENCES product, sku text REFERENCES product (sku));
INSERT INTO brand VALUES (1);
INSERT INTO product VALUES (1, 'tea', 'Tea', 10, 1), (2, 'rum', 'Rum', 10, NULL);";

const TAKE: &str = "UPDATE product SET units = units - 1 WHERE id = 1";

/// Inserts a child row in a transaction that stays open.
async fn insert_line(f: &Fixture, values: &str) -> PgConnection {
    let mut other = PgConnection::connect(&f.url).await.expect("connects");
    run(&mut other, "BEGIN").await.expect("begins");
    let insert = format!("INSERT INTO line VALUES ({values})");
    run(&mut other, &insert).await.expect("inserts");
    other
}

#[tokio::test]
async fn open_insert_of_a_child_blocks_neither_a_write_of_its_parent_nor_the_undo() {
    let f = Fixture::new(SHOP).await;
    let before = f.dumps(&["brand", "product"]).await;
    let _open = insert_line(&f, "1, 'tea'").await;
    let branches: [&[&str]; 7] = [
        &[TAKE],
        &["UPDATE product SET id = 1, sku = 'tea', units = 9 WHERE id = 1"],
        &["UPDATE product SET name = 'Green tea' WHERE id = 1"],
        &["INSERT INTO product (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET units = 9"],
        &["DELETE FROM brand"],
        &["UPDATE brand SET id = 2"],
        // Other rows of the same table do need the strongest lock.
        &[
            TAKE,
            "UPDATE product SET sku = 'gin' WHERE id = 2",
            "INSERT INTO product (id) VALUES (3)",
        ],
    ];
    for (xid, statements) in (1..).map(xid).zip(branches) {
        let written = f.branch(xid, statements).await;
        written.unwrap_or_else(|error| panic!("{statements:?}: {error}"));
        assert_eq!(f.roll_back(xid, 1).await, Ok(()), "{statements:?}");
        assert_eq!(f.dumps(&["brand", "product"]).await, before);
        f.registrar.release();
    }
}

#[tokio::test]
async fn open_insert_of_a_child_does_not_block_the_undo_of_an_escrow_addition() {
    let f = Fixture::with(SHOP, |builder| {
        builder.escrow_column("product", "units", 0..=99)
    })
    .await;
    let before = f.dump("product").await;
    let _open = insert_line(&f, "1, 'tea'").await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    assert_eq!(f.roll_back(xid(1), 1).await, Ok(()));
    assert_eq!(f.dump("product").await, before);
}

/// The undo holds no lock on the row meanwhile, so the child's transaction can still update it.
#[tokio::test]
async fn undo_that_removes_a_key_waits_for_an_open_insert_and_sees_its_row() {
    let cascading = SHOP.replace(
        "REFERENCES product,",
        "REFERENCES product ON DELETE CASCADE,",
    );
    for (write, id, line) in [
        ("INSERT INTO product (id) VALUES (3)", 3, "3, NULL"),
        ("UPDATE product SET sku = 'gin' WHERE id = 2", 2, "2, 'gin'"),
    ] {
        let f = Fixture::new(&cascading).await;
        f.branch(xid(1), &[write]).await.expect("commits");
        let mut other = insert_line(&f, line).await;
        let commit = async {
            let waiting = "SELECT count(*) FROM pg_stat_activity \
                           WHERE datname = current_database() AND wait_event_type = 'Lock'";
            while f.number(waiting).await == 0 {
                yield_now().await;
            }
            let lock = format!("SELECT FROM product WHERE id = {id} FOR UPDATE NOWAIT");
            run(&mut other, &lock).await.expect("the row is free");
            run(&mut other, "COMMIT").await.expect("commits");
        };
        let both = async { tokio::join!(f.roll_back_patiently(xid(1)), commit) };
        let (undone, ()) = timeout(SOON, both).await.expect("the undo waits");
        stuck(undone);
        assert_eq!(f.number("SELECT count(*) FROM line").await, 1);
    }
}

#[tokio::test]
async fn open_insert_of_a_child_does_not_keep_an_undo_out_of_a_batch() {
    let f = Fixture::new(SHOP).await;
    let _open = insert_line(&f, "1, 'tea'").await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    // A batch gives up quickly, so it may fail on a busy machine. It must not skip the row.
    let undone = sqlx::Postgres::roll_back_batch(&f.pool, &[key(1)]).await;
    assert_ne!(undone, Ok(Vec::new()));
}

/// `FOR KEY SHARE` does not hold up an undo, so what it has read may be undone at any time.
#[tokio::test]
async fn key_share_counts_as_a_read_of_values_that_may_be_undone() {
    let f = Fixture::new(SHOP).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    // The coordinator may answer the lock check only after the undo.
    f.registrar.release();
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begins");
    let read = "SELECT units FROM product WHERE id = 1 FOR KEY SHARE";
    run(&mut tx, read).await.expect("reads");
    assert_eq!(f.roll_back(xid(1), 1).await, Ok(()));
    let write = "UPDATE product SET units = 8 WHERE id = 1";
    run(&mut tx, write).await.expect("writes");
    let error = tx.commit().await.expect_err("its value was undone");
    assert!(matches!(own(&error), Error::StaleRead { .. }), "{error}");
}
