//! Tests the load generator and result rows of `tc`.

use std::time::Duration;

use accede_tests::daemon::{self, free_port};

use super::*;

/// How long the load is measured.
const WINDOW: Duration = Duration::from_millis(200);

/// Runs the load against a new coordinator.
async fn measure(in_flight: usize) -> Measured {
    let coordinator = Coordinator::start(daemon::binary()).await.unwrap();
    let measured = with_load(&coordinator.address, in_flight, WINDOW, &[]).await;
    coordinator.stop().await.unwrap();
    measured.unwrap()
}

/// Checks the messages per transaction. There are 18: begin, begun-through, 2 × (register,
/// registered, done, accepted), commit, outcome and 2 × (order, finished, accepted). One
/// begun-through may cover several transactions.
///
/// Transactions in flight at either end of the window are counted only in part, so the check has a
/// tolerance. On a slow machine, they are a large share of the total.
fn assert_messages(measured: Measured, in_flight: f64) {
    let ended_at_least = measured.transactions_per_s * WINDOW.as_secs_f64();
    let tolerance = 18.0 * in_flight / ended_at_least;
    let each = measured.messages_each;
    assert!(
        (17.0 - tolerance..=18.0 + tolerance).contains(&each),
        "{each} messages per transaction, {tolerance} of them uncertain"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sequential_load_reports_expected_message_count_and_latencies() {
    let measured = measure(1).await;
    assert_messages(measured, 1.0);
    assert!(measured.p50_us > 0.0 && measured.p50_us <= measured.p99_us);
    assert!((1.0..=measured.phase_two_p99_us).contains(&measured.phase_two_p50_us));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_load_completes_with_the_expected_message_count() {
    let measured = measure(300).await;
    assert!(measured.transactions_per_s > 0.0);
    assert_messages(measured, 300.0);
}

#[tokio::test]
async fn load_fails_to_start_without_a_server() {
    let port = free_port();
    let error = Load::start(&format!("http://127.0.0.1:{port}"), 1)
        .await
        .err();
    assert!(error.is_some());
}

#[test]
fn result_row_has_stable_json_keys() {
    let measured = Measured {
        transactions_per_s: 1.0,
        messages_each: 1.0,
        p50_us: 1.0,
        p99_us: 1.0,
        phase_two_p50_us: 1.0,
        phase_two_p99_us: 1.0,
        fsyncs_each: 1.0,
        member_messages_each: 0.0,
        log_entries_each: 1.0,
    };
    let round = Round {
        noisy: true,
        coordinator: measured,
        fsyncs_per_s: 5_000.0,
    };
    let row = figures(1, &[round]);
    assert_eq!(row.cells().len(), Figures::head().len());
    let names: Vec<String> = match serde_json::to_value(&row).unwrap() {
        serde_json::Value::Object(row) => row.into_iter().map(|(name, _)| name).collect(),
        other => panic!("{other}"),
    };
    let mut expected = [
        "in_flight",
        "transactions_per_s",
        "p50_us",
        "p99_us",
        "forced_writes_per_transaction",
        "messages_per_transaction",
        "log_entries_per_transaction",
        "p50_in_forced_writes",
        "phase_two_p50_us",
        "phase_two_p99_us",
        "idle_mb",
        "loaded_mb",
    ];
    expected.sort_unstable();
    assert_eq!(names, expected);
}
