//! Tests branches on sessions whose time zone is not UTC.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Executor as _, mysql::MySqlPoolOptions};

use super::{AtPool, Fixture, is_held, server, xid};
use crate::{
    Error,
    engine::{
        phase_two::ledger,
        tests::{inside, own, registrar::ScriptedResponse},
    },
};

/// Selects a time zone that is two hours ahead of UTC until 2026-10-25 01:00 UTC, and one hour from
/// then on. So 00:30 and 01:30 UTC are both 02:30.
pub(super) const SUMMER_TIME: &str = "time_zone = 'Test/Summer'";

/// Defines the time zone of [`SUMMER_TIME`]. Its name comes last, because other tests may use it at
/// once.
pub(super) const DEFINE_ZONE: &str = "
INSERT IGNORE INTO mysql.time_zone VALUES (9999, 'N');
INSERT IGNORE INTO mysql.time_zone_transition_type VALUES (9999, 0, 3600, 0, 'W'), (9999, 1, 7200, 1, 'S');
INSERT IGNORE INTO mysql.time_zone_transition VALUES (9999, 1774746000, 1), (9999, 1792890000, 0);
INSERT IGNORE INTO mysql.time_zone_name VALUES ('Test/Summer', 9999);";

const TABLES: &str = "
CREATE TABLE event (id INT PRIMARY KEY, v INT, at TIMESTAMP NULL UNIQUE, exact TIMESTAMP(3) NULL,
  touched TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6));
CREATE TABLE note (id INT PRIMARY KEY, at TIMESTAMP NULL, seen TIMESTAMP NULL,
  FOREIGN KEY (at) REFERENCES event (at) ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO event VALUES (1, 0, '2026-10-25 00:30:00', '2026-10-25 01:30:00.120', NULL),
  (2, 0, '2026-10-25 01:30:00', '2026-10-25 00:30:00', '2026-10-25 01:30:00.000001'),
  (3, 0, '2026-07-01 10:00:00', '1970-01-01 00:00:01', '2038-01-19 03:14:07.999999'),
  (4, 0, NULL, 0, 0);
INSERT INTO note VALUES (1, '2026-10-25 00:30:00', '2026-10-25 01:30:00'),
  (2, '2026-10-25 01:30:00', '2026-10-25 00:30:00'), (3, '2026-07-01 10:00:00', 0)";

async fn fixture(tables: &str) -> Fixture {
    Fixture::new(&format!("{DEFINE_ZONE} {tables}")).await
}

/// Another pool on the fixture's database, whose sessions have these settings.
pub(super) fn pool_with(f: &Fixture, settings: &str) -> AtPool {
    let set = format!("SET SESSION {settings}");
    let options = MySqlPoolOptions::new().after_connect(move |connection, _| {
        let set = sqlx::raw_sql(AssertSqlSafe(set.clone()));
        Box::pin(async move { connection.execute(set).await.map(drop) })
    });
    f.another(&f.url, |builder| {
        builder.pool_options(options.max_connections(1))
    })
}

async fn branch(pool: &AtPool, number: u64, sql: &'static str) -> Result<(), sqlx::Error> {
    let mut tx = pool.begin_in(xid(number)).await?;
    sqlx::query(sql).execute(&mut tx).await?;
    tx.commit().await
}

#[tokio::test]
async fn undo_records_and_row_locks_are_the_same_in_every_time_zone() {
    let f = fixture(TABLES).await;
    let before = f.dumps(&["event", "note"]).await;
    // The clock is in the hour that repeats.
    let pools = ["time_zone = '+00:00'", SUMMER_TIME, "time_zone = '-09:30'"]
        .map(|zone| pool_with(&f, &format!("{zone}, timestamp = 1792891800.5")));
    let mut number = 0;
    for sql in [
        "UPDATE event SET v = v + 1",
        "UPDATE event JOIN note ON note.id = event.id SET event.v = note.id",
        "UPDATE event SET at = FROM_UNIXTIME(1800000000) WHERE id IN (2, 4) ORDER BY id LIMIT 1",
        "DELETE FROM event",
        "DELETE FROM event WHERE id = 2",
        "INSERT INTO event (id, at) VALUES (5, FROM_UNIXTIME(1800000000))",
        "INSERT INTO note (id, at) VALUES (4, FROM_UNIXTIME(1782900000))",
        "INSERT INTO event (id) VALUES (1), (2), (3), (4), (5) ON DUPLICATE KEY UPDATE v = v + 1",
        "REPLACE INTO note (id) VALUES (1), (2), (3)",
    ] {
        let mut written = Vec::new();
        for pool in &pools {
            number += 1;
            branch(pool, number, sql).await.expect(sql);
            let record = "SELECT HEX(rollback_info) FROM undo_log WHERE log_status = 0";
            let locks = f.registrar.last().expect("it has registered").row_locks;
            written.push((f.rows(record).await, locks));
            f.roll_back(xid(number), 1).await.expect(sql);
            f.registrar.release();
            assert_eq!(f.dumps(&["event", "note"]).await, before, "{sql}");
        }
        assert_eq!(written[1], written[0], "{sql}");
        assert_eq!(written[2], written[0], "{sql}");
    }
}

#[tokio::test]
async fn statement_in_local_time_waits_for_the_rows_that_it_names() {
    let f = fixture(TABLES).await;
    let local = pool_with(&f, SUMMER_TIME);
    let delete = "DELETE FROM event WHERE id = 3";
    f.branch(xid(1), &[delete]).await.expect("deletes");
    let (same, other) = (true, false);
    for (sql, waits) in [
        ("DELETE FROM event WHERE at = '2026-07-01 12:00:00'", same),
        ("DELETE FROM event WHERE at = '2026-07-01 10:00:00'", other),
        (
            "INSERT INTO event (id, at) VALUES (7, '2026-07-01 12:00:00')",
            same,
        ),
        (
            "INSERT INTO note (id, at) VALUES (7, '2026-07-01 12:00:00')",
            same,
        ),
        (
            "INSERT INTO event (id, at) VALUES (7, '2026-07-01 10:00:00')",
            other,
        ),
    ] {
        assert_eq!(is_held(branch(&local, 2, sql).await, sql), waits, "{sql}");
    }
}

#[tokio::test]
async fn own_tables_and_commit_deadline_use_utc() {
    let f = fixture(TABLES).await;
    let local = pool_with(&f, "time_zone = '+09:00'");
    let update = "UPDATE event SET v = v + 1 WHERE id = 1";
    // The second branch of a connection takes its time without querying the session's settings.
    for _ in 0..2 {
        branch(&local, 1, update).await.expect("in time");
    }
    let bound = ledger::claim_cluster(f.pool.phase_two(), [7; 16]);
    bound.await.expect("it has no cluster yet");
    let xa = inside(xid(2), async {
        let mut tx = local.xa().begin().await?;
        tx.execute("UPDATE note SET seen = NULL").await?;
        tx.commit().await
    });
    xa.await.expect("prepared");
    let mut dirty = f
        .pool
        .plain()
        .begin_with(READ_PREPARED)
        .await
        .expect("begins");
    let ages = sqlx::query_scalar(
        "SELECT ABS(TIMESTAMPDIFF(MINUTE, created, UTC_TIMESTAMP())) DIV 10
         FROM (SELECT log_created AS created FROM undo_log UNION ALL
               SELECT created FROM accede_fence WHERE xid <> 0) AS written",
    );
    let ages: Vec<i64> = ages.fetch_all(&mut *dirty).await.expect("reads");
    assert_eq!(ages, [0; 3]);
    f.registrar.answer(ScriptedResponse::GiveUp(Duration::ZERO));
    let late = branch(&local, 1, update).await.expect_err("too late");
    assert!(matches!(own(&late), Error::GaveUp { .. }), "{late}");
}

const READ_PREPARED: &str = "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; START TRANSACTION";

#[tokio::test]
async fn tables_that_depend_on_the_time_zone_are_changed_only_in_utc() {
    let f = fixture("").await;
    let key = "PRIMARY KEY (id)";
    // Each server refuses the other's function.
    let unix_time = if server::is_mysql() {
        "YEAR(FROM_UNIXTIME(v))"
    } else {
        "UNIX_TIMESTAMP(made)"
    };
    let mut cases = vec![
        (
            "PRIMARY KEY (id, at)".to_owned(),
            Some("TIMESTAMP column at"),
        ),
        (
            format!("day DATE AS (DATE(at)) STORED, {key}"),
            Some("column day"),
        ),
        (
            format!("day DATE AS (DATE(at)), INDEX (v, day), {key}"),
            Some("column day"),
        ),
        (
            format!("day DATE AS (DATE(at)), month INT AS (MONTH(day)) STORED, {key}"),
            Some("column month"),
        ),
        (format!("day DATE AS (DATE(at)), {key}"), None),
        (
            format!("live INT AS (IF(at IS NULL, 1, NULL)) STORED, {key}"),
            None,
        ),
        (format!("flat INT AS (GREATEST(v, 0)) STORED, {key}"), None),
        (
            format!("made DATETIME, unix BIGINT AS ({unix_time}) STORED, {key}"),
            Some("column unix"),
        ),
        (
            format!("CONSTRAINT early CHECK (HOUR(at) < 24), {key}"),
            Some("constraint early"),
        ),
        (
            format!("until_at TIMESTAMP NULL, CHECK (at < until_at), {key}"),
            None,
        ),
    ];
    if server::is_mysql() {
        cases.push((
            format!("INDEX daily ((DATE(at))), {key}"),
            Some("index daily"),
        ));
    }
    for ((definition, part), number) in cases.into_iter().zip(1..) {
        f.execute(&format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (id INT, v INT,
               at TIMESTAMP NOT NULL DEFAULT '2026-06-30 23:30:00', {definition});
             INSERT INTO t (id, v) VALUES (1, 0)"
        ))
        .await;
        let before = f.dump("t").await;
        let (local, utc) = (pool_with(&f, SUMMER_TIME), f.another(&f.url, |pool| pool));
        let update = "UPDATE t SET v = 1";
        if let Some(part) = part {
            for sql in [update, "DELETE FROM t", "INSERT INTO t (id) VALUES (2)"] {
                let error = branch(&local, number, sql).await.expect_err(&definition);
                assert!(matches!(own(&error), Error::Table { .. }), "{error}");
                let text = error.to_string();
                assert!(text.contains(part) && text.contains("'+00:00'"), "{text}");
            }
        }
        let pool = if part.is_some() { utc } else { local };
        branch(&pool, number, update).await.expect(&definition);
        f.roll_back(xid(number), 1).await.expect(&definition);
        f.registrar.release();
        assert_eq!(f.dump("t").await, before, "{definition}");
    }
}
