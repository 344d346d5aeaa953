//! Runs `orders` briefly, to check that each variant takes orders and that stock, orders and money
//! balance. A few `jobs` run too.

use std::process::Command;

use serde_json::Value;

fn bench(arguments: &[&str]) -> String {
    let bench = Command::new(env!("CARGO_BIN_EXE_accede-bench"))
        .args(arguments)
        .output();
    let output = bench.expect("the benchmark should start");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Runs these variants and checks their `count` result rows. The round is long enough to include an
/// order that must be rolled back.
fn measure(ways: &str, count: usize) {
    let arguments = format!(
        "orders --json --way {ways} --workload new-order --rates 9 --seconds 2 --warm-up 3"
    );
    let json = bench(&arguments.split(' ').collect::<Vec<_>>());
    let report: Value = serde_json::from_str(&json).expect("JSON");
    let rows = report["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), count, "{report}");
    for row in rows {
        // An order needs at least three calls and three fsyncs, each with the simulated cloud's
        // delay.
        assert!(row["points"][0]["p50_ms"].as_f64() > Some(6.0), "{row}");
        assert_ne!(row["points"][0]["invalid_orders"], 0, "{row}");
    }
}

#[test]
fn variants_in_rust_keep_stock_and_money_consistent() {
    measure("xa-by-hand,at-escrow,xa-cluster,held", 5);
}

#[test]
fn variants_in_rust_keep_the_books_with_reads_and_with_five_commits_per_service() {
    let arguments = "orders --json --way held,at-proxy,at --workload read-first,five-commits --rates 5 --seconds 1";
    let json = bench(&arguments.split(' ').collect::<Vec<_>>());
    let report: Value = serde_json::from_str(&json).expect("JSON");
    let rows = report["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), 8, "{report}");
    for row in rows {
        assert_eq!(row["points"][0]["refused_percent"], 0.0, "{row}");
    }
}

#[test]
fn variants_in_rust_keep_the_books_with_declined_orders() {
    let arguments = "orders --json --way at --rows hot --declined 10 --rates 20 --seconds 1";
    let json = bench(&arguments.split(' ').collect::<Vec<_>>());
    let report: Value = serde_json::from_str(&json).expect("JSON");
    let rows = report["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), 2, "{report}");
    for row in rows {
        assert_eq!(row["points"][0]["invalid_orders"], 2, "{row}");
    }
}

#[test]
fn variants_in_java_keep_stock_and_money_consistent() {
    measure("seata,seata-on-accede", 3);
}

#[test]
fn jobs_run_through_the_proxy_and_in_rust() {
    let arguments = "jobs --json --small --rounds 1 --job counter,savepoints,delete_rows_rollback";
    let json = bench(&arguments.split(' ').collect::<Vec<_>>());
    let report: Value = serde_json::from_str(&json).expect("JSON");
    let rows = report["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), 4 * 3, "{report}");
    for row in rows {
        assert!(row["ratio"].as_f64() > Some(0.0), "{row}");
    }
}
