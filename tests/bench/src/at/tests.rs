//! Tests the result rows, counts and workloads of `at`.

use super::*;
use crate::report::Row as _;

const COUNTS: Counts = Counts {
    plain_round_trips: 4.0,
    round_trips: 4.0,
    statements: Some(6.0),
};

fn samples(values: &[(Variant, f64)]) -> Samples {
    let sample = |&(variant, value)| {
        let noisy = false;
        (variant, Sample { value, noisy })
    };
    values.iter().map(sample).collect()
}

/// Returns the JSON keys and values of a result row, without the nulls.
fn filled(row: &Figures) -> Vec<(String, serde_json::Value)> {
    assert_eq!(row.cells().len(), Figures::head().len());
    match serde_json::to_value(row).unwrap() {
        serde_json::Value::Object(row) => row
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .collect(),
        other => panic!("{other}"),
    }
}

fn pairs(expected: serde_json::Value) -> Vec<(String, serde_json::Value)> {
    match expected {
        serde_json::Value::Object(expected) => expected.into_iter().collect(),
        other => panic!("{other}"),
    }
}

#[test]
fn result_rows_have_ratios_of_medians_and_stable_json_keys() {
    let samples = samples(&[
        (Variant::Plain, 100.0),
        (Variant::Plain, 200.0),
        (Variant::Plain, 900.0),
        (Variant::At, 120.0),
        (Variant::Naive, 60.0),
        (Variant::WithoutCoordinator, 160.0),
        (Variant::RolledBack, 80.0),
    ]);
    let row = Figures::committed(Kind::Postgres, Work::Random, 8, &samples, Some(COUNTS));
    let expected = serde_json::json!({
        "database": "postgres", "workload": "random", "concurrency": 8, "open_ms": 0,
        "plain_per_s": 200.0, "at_per_s": 120.0, "naive_per_s": 60.0,
        "ratio": 0.6, "ratio_to_naive": 2.0, "ratio_without_coordinator": 0.8,
        "plain_round_trips": 4.0, "round_trips_per_branch": 4.0, "statements_per_branch": 6.0,
    });
    assert_eq!(filled(&row), pairs(expected));
    let row = Figures::rolled_back(Kind::MariaDb, 1, &samples);
    let expected = serde_json::json!({
        "database": "mariadb", "workload": "rollback", "concurrency": 1, "open_ms": 0,
        "at_per_s": 120.0, "rollback_per_s": 80.0, "rollback_cost": 1.5,
    });
    assert_eq!(filled(&row), pairs(expected));
}

#[test]
fn unmeasured_figures_are_null_in_json() {
    let samples = samples(&[(Variant::Plain, 10.0), (Variant::At, 5.0)]);
    let counts = Counts {
        statements: None,
        ..COUNTS
    };
    let row = Figures::committed(Kind::MariaDb, Work::Insert1000, 1, &samples, Some(counts));
    let expected = serde_json::json!({
        "database": "mariadb", "workload": "insert_1000", "concurrency": 1, "open_ms": 0,
        "plain_per_s": 10.0, "at_per_s": 5.0, "ratio": 0.5,
        "plain_round_trips": 4.0, "round_trips_per_branch": 4.0,
    });
    assert_eq!(filled(&row), pairs(expected));
    let row = Figures::hot(Mode::Escrow, 10, 400.0);
    let expected = serde_json::json!({
        "database": "postgres", "workload": "hot_escrow", "concurrency": 32, "open_ms": 10,
        "at_per_s": 400.0,
    });
    assert_eq!(filled(&row), pairs(expected));
}

/// Checks the counted round trips and statements on a real database. `expected` lists, for each
/// kind of statement, the round trips of a plain transaction and of a branch.
async fn assert_counts(kind: Kind, expected: [(Work, f64, f64); 3]) {
    let database = Database::start(kind).await.unwrap();
    for (work, plain, branch) in expected {
        let counts = counts::count(&database, work).await.unwrap();
        assert_eq!(counts.plain_round_trips, plain, "{work:?}: {counts:?}");
        assert_eq!(counts.round_trips, branch, "{work:?}: {counts:?}");
        match kind {
            // The statements are BEGIN with its settings, the write, the undo record and COMMIT.
            Kind::Postgres => assert_eq!(counts.statements, Some(5.0), "{counts:?}"),
            Kind::MariaDb | Kind::MySql | Kind::Sqlite => assert_eq!(counts.statements, None),
        }
    }
    database.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn round_trips_and_statements_per_branch_are_as_expected_on_postgres() {
    // A branch has three round trips: BEGIN with its settings, the statement with its images, and
    // the undo record with COMMIT. A plain transaction has a fourth, because its pool tests the
    // returned connection.
    let expected = [
        (Work::Random, 4.0, 3.0),
        (Work::Insert1000, 4.0, 3.0),
        (Work::Update1000, 4.0, 3.0),
    ];
    assert_counts(Kind::Postgres, expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn round_trips_per_branch_are_as_expected_on_mariadb() {
    // The agent locks and reads the rows before an UPDATE, and reads them after an UPDATE or an
    // INSERT.
    let expected = [
        (Work::Random, 4.0, 5.0),
        (Work::Insert1000, 4.0, 4.0),
        (Work::Update1000, 4.0, 5.0),
    ];
    assert_counts(Kind::MariaDb, expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_statement_kind_commits_and_leaves_no_undo_rows_on_sqlite() {
    let database = Database::start(Kind::Sqlite).await.unwrap();
    let url = database.url();
    let (store, deleter) = store::local(Kind::Sqlite, &url, 1, &url).unwrap();
    for (number, work) in (1..).zip([Work::Random, Work::Insert1000, Work::Update1000]) {
        store.plain(work.job()).await.unwrap();
        let xid = variants::xid(number).unwrap();
        store.branch_in(xid, work.job()).await.unwrap();
    }
    store.close().await;
    drop(store);
    deleter.await.unwrap();
    let totals = "SELECT (SELECT sum(1000000 - count) FROM stock), \
                  (SELECT count(*) FROM deliveries), (SELECT count(*) FROM undo_log)";
    let pool = sqlx::SqlitePool::connect(&url).await.unwrap();
    let found: (i64, i64, i64) = sqlx::query_as(totals).fetch_one(&pool).await.unwrap();
    assert_eq!(found, (2_002, 2_000, 0));
    pool.close().await;
    database.stop().await.unwrap();
}
