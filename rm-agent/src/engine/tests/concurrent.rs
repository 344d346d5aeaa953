//! Tests row images under concurrent clients at every isolation level: each row version is created
//! once and seen by at most one branch.

use std::{collections::BTreeSet, sync::Arc};

use sqlx::{AssertSqlSafe, Encode, Type, error::ErrorKind};

use super::{
    Fixture, On,
    xa::{Server, at_level},
    xid,
};
use crate::{
    Error,
    at::{codec::UndoRecord, image::RowImage},
    engine::AtPool,
    is_retryable,
};

const WRITERS: u64 = 8;
const ROUNDS: u64 = 24;

/// The schema of the contended table, in which every row version has a unique `v`.
const fn hot(database: On) -> &'static str {
    match database {
        On::Postgres => {
            "CREATE SEQUENCE versions;
             CREATE TABLE hot (id INT PRIMARY KEY, grp INT NOT NULL,
               v BIGINT NOT NULL DEFAULT nextval('versions'), code INT UNIQUE);"
        }
        On::MariaDb | On::Sqlite => {
            "CREATE TABLE hot (id INT PRIMARY KEY, grp INT NOT NULL,
               v BIGINT NOT NULL DEFAULT (UUID_SHORT()), code INT UNIQUE);"
        }
    }
}

const ROWS: &str = "
INSERT INTO hot (id, grp, code) VALUES (1, 1, 1), (2, 0, 2), (3, 1, 3), (4, 0, 4), (5, 1, 5), (6, 0, 6);
CREATE TABLE other (grp INT PRIMARY KEY, step INT);
INSERT INTO other VALUES (0, 1), (1, 1);";

/// The statements that the concurrent writers run, each with one parameter.
const fn statements(database: On) -> &'static [&'static str] {
    match database {
        On::Postgres => &[
            "INSERT INTO hot (id, grp) VALUES ($1, 0) \
             ON CONFLICT (id) DO UPDATE SET v = nextval('versions') RETURNING v",
            "INSERT INTO hot (id, grp) SELECT i, 1 FROM generate_series($1::int, $1 + 2) i \
             ON CONFLICT (id) DO UPDATE SET v = nextval('versions'), grp = 1 - hot.grp WHERE hot.v > 0",
            "DELETE FROM hot WHERE id = $1",
            "UPDATE hot SET v = nextval('versions'), grp = 1 - hot.grp FROM other \
             WHERE other.grp = hot.grp AND hot.grp = $1 % 2",
            "UPDATE hot SET v = nextval('versions') WHERE grp = $1 % 2",
            "UPDATE hot SET id = CASE WHEN id > 10 THEN id - 10 ELSE id + 10 END, \
             v = nextval('versions') WHERE id % 10 = $1",
        ],
        On::MariaDb | On::Sqlite => &[
            "INSERT INTO hot (id, grp) VALUES (?, 0) ON DUPLICATE KEY UPDATE v = UUID_SHORT()",
            "INSERT INTO hot (id, grp) VALUES (?, 0) ON DUPLICATE KEY UPDATE v = UUID_SHORT() \
             RETURNING v",
            "INSERT INTO hot (id, grp) SELECT seq, 1 FROM seq_1_to_9 WHERE seq >= ? AND seq < 7 \
             ON DUPLICATE KEY UPDATE v = UUID_SHORT(), grp = 1 - hot.grp",
            "INSERT INTO hot (id, grp, code) VALUES (20, 0, ?), (1, 1, 20) \
             ON DUPLICATE KEY UPDATE v = UUID_SHORT()",
            "INSERT IGNORE INTO hot (id, grp) SELECT seq, 1 FROM seq_1_to_9 WHERE seq >= ?",
            "REPLACE INTO hot (id, grp, code) VALUES (?, 1, 3)",
            "DELETE FROM hot WHERE id = ?",
            "DELETE hot FROM hot JOIN other ON other.grp = hot.grp WHERE hot.id > 6 + ?",
            "UPDATE hot JOIN other ON other.grp = hot.grp \
             SET hot.v = UUID_SHORT(), hot.grp = 1 - hot.grp WHERE hot.grp = ? % 2",
            "UPDATE hot SET v = UUID_SHORT() WHERE grp = ? % 2",
            "UPDATE hot SET id = CASE WHEN id > 10 THEN id - 10 ELSE id + 10 END, v = UUID_SHORT() \
             WHERE id % 10 = ?",
        ],
    }
}

/// Decodes the version in a row image, which is binary in PostgreSQL and decimal text in MariaDB.
fn version(database: On, image: &RowImage) -> i64 {
    let value = image.values[2].as_ref().expect("never NULL");
    match database {
        On::Postgres => i64::from_be_bytes(value[..].try_into().expect("a bigint")),
        On::MariaDb | On::Sqlite => {
            let digits = std::str::from_utf8(value).expect("digits");
            digits.parse().expect("a number")
        }
    }
}

/// All before and after images that the branches recorded.
pub(crate) async fn recorded<DB: Server>(
    f: &Fixture<DB>,
) -> Vec<(Option<RowImage>, Option<RowImage>)> {
    let mut connection = f.pool.plain().acquire().await.expect("a connection");
    let records = "SELECT rollback_info FROM undo_log".to_owned();
    let records = DB::fetch_rows(&mut connection, records)
        .await
        .expect("readable");
    let records = records.iter().map(|row| {
        let record = DB::read_bytes(row, 0).expect("bytes").expect("one");
        UndoRecord::decode(&record).expect("a record")
    });
    records
        .flat_map(|record| record.tables)
        .flat_map(|table| table.rows)
        .map(|row| (row.before, row.after))
        .collect()
}

async fn write<DB: Server>(
    pool: &AtPool<DB>,
    f: &Fixture<DB>,
    number: u64,
    sql: &'static str,
    id: i32,
) where
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    loop {
        // Release the global row locks, because this test checks only the images.
        f.registrar.release();
        let mut tx = pool.begin_in(xid(number)).await.expect("begins");
        let done = sqlx::query(AssertSqlSafe(sql)).bind(id).execute(&mut tx);
        let done = match done.await {
            Ok(_) => tx.commit().await,
            Err(error) => Err(error),
        };
        match done {
            Ok(()) => return,
            Err(error) if is_retryable(&error) || Error::from_sqlx(&error).is_some() => {}
            // A changed key collided with another row.
            Err(sqlx::Error::Database(error)) if error.kind() == ErrorKind::UniqueViolation => {
                return;
            }
            Err(error) => panic!("{sql}: {error}"),
        }
    }
}

async fn images_hold_at<DB: Server>(level: &'static str)
where
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    let f = Arc::new(Fixture::<DB>::new(&format!("{}{ROWS}", hot(DB::ON))).await);
    let pool = f.another(&f.url, |builder| {
        builder
            .pool_options(at_level(level).max_connections(WRITERS as u32))
            // Record all columns, so that every image has the version even if it did not change.
            .full_images()
    });
    let versions = async || -> BTreeSet<i64> {
        let versions = f.numbers("SELECT v FROM hot").await;
        versions.into_iter().collect()
    };
    let mut made = versions().await;
    let statements = statements(DB::ON).iter().filter(|sql| DB::accepts(sql));
    let statements: Vec<&'static str> = statements.copied().collect();
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let (pool, f, statements) = (pool.clone(), f.clone(), statements.clone());
        writers.spawn(async move {
            for round in 0..ROUNDS {
                let turn = (writer * 5 + round * 7) as usize;
                let id = ((writer + round * 3) % 6) as i32 + 1;
                let number = writer * 1_000 + round + 1;
                write(&pool, &f, number, statements[turn % statements.len()], id).await;
            }
        });
    }
    while let Some(result) = writers.join_next().await {
        result.expect("no writer panics");
    }
    let mut consumed = BTreeSet::new();
    for (before, after) in recorded(&f).await {
        if let Some(after) = after {
            let is_new = made.insert(version(DB::ON, &after));
            assert!(is_new, "{level}: a version was created twice");
        }
        if let Some(before) = before {
            let is_new = consumed.insert(version(DB::ON, &before));
            assert!(is_new, "{level}: two branches saw one version");
        }
    }
    assert!(consumed.len() > 20, "{level}: too few rows were changed");
    assert!(
        consumed.is_subset(&made),
        "{level}: a before image has no origin"
    );
    let left: BTreeSet<i64> = made.difference(&consumed).copied().collect();
    assert_eq!(left, versions().await, "{level}: the surviving versions");
}

pub(super) async fn concurrent_row_images_are_consistent_at_read_committed<DB: Server>()
where
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    images_hold_at::<DB>("READ COMMITTED").await;
}

pub(super) async fn concurrent_row_images_are_consistent_at_repeatable_read<DB: Server>()
where
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    images_hold_at::<DB>("REPEATABLE READ").await;
}

pub(super) async fn concurrent_row_images_are_consistent_at_serializable<DB: Server>()
where
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    images_hold_at::<DB>("SERIALIZABLE").await;
}
