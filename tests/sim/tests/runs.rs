//! Tests the simulator itself: clean seeds, reproducible runs and usage errors.

use std::process::{Command, Output};

use accede_sim::{Arguments, run_many, run_traced};

fn accede_sim(arguments: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_accede-sim");
    Command::new(program)
        .args(arguments)
        .output()
        .expect("the program starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

#[test]
fn thirty_seeds_violate_no_invariant() {
    let summary = run_many(0, 30, false, &|_, _| {});
    assert_eq!(summary.broken, []);
    assert_eq!(summary.seeds, 30);
    assert!(summary.transactions > 30 * 20, "{summary:?}");
    assert!(summary.faults > 30 * 20, "{summary:?}");
    assert!(summary.harmless < 10, "{summary:?}");
}

#[test]
fn same_seed_gives_identical_trace() {
    for seed in [1, 7, 11] {
        let (first, second) = (run_traced(seed), run_traced(seed));
        assert!(first == second, "seed {seed}");
        assert!(first.1.lines().count() > 100);
        assert_ne!(first.1, run_traced(seed + 1).1);
    }
}

#[test]
fn trace_has_time_actor_and_xid_and_ends_with_verdict() {
    let output = accede_sim(&["--seed", "3"]);
    assert_eq!(output.status.code(), Some(0));
    let trace = text(&output.stdout);
    assert_eq!(trace, run_traced(3).1);
    let last = trace.lines().last().expect("not empty");
    assert!(last.starts_with("seed 3: all invariants hold; "), "{last}");
    let begins = trace
        .lines()
        .find(|line| line.contains("begins"))
        .expect("the trace has a begin");
    let words: Vec<&str> = begins.split_whitespace().collect();
    assert!(
        words[0].parse::<f64>().is_ok() && words[1] == "client",
        "{begins}"
    );
    assert_eq!(words[3].len(), 16, "{begins}");
}

#[test]
fn json_flag_prints_summary_as_one_line() {
    let output = accede_sim(&["--seeds", "3", "--from", "5", "--json"]);
    assert_eq!(output.status.code(), Some(0));
    let summary = run_many(5, 3, false, &|_, _| {});
    let expected = format!(
        "{{\"seeds\":3,\"transactions\":{},\"faults\":{},\"violations\":0}}\n",
        summary.transactions, summary.faults
    );
    assert_eq!(text(&output.stdout), expected);
    assert!(text(&output.stderr).contains("3 of 3 seeds, 0 failed"));
    let output = accede_sim(&["--seeds", "1"]);
    assert!(text(&output.stdout).starts_with("1 seeds, "));
}

#[test]
fn invalid_arguments_print_reason_and_usage() {
    let wrong: &[(&[&str], &str)] = &[
        (&[], "one of --seeds, --seed or --planted is required"),
        (&["--seeds"], "--seeds needs a number"),
        (&["--seeds", "many"], "--seeds needs a number, not \"many\""),
        (&["--seeds", "-1"], "--seeds needs a number, not \"-1\""),
        (&["--seeds", "0"], "--seeds must be at least 1"),
        (
            &["--seeds", "2", "--from", "18446744073709551615"],
            "overflows 64 bits",
        ),
        (
            &["--seed", "1", "--json"],
            "--seed prints a trace, not JSON",
        ),
        (&["--seed", "1", "--seeds", "2"], "cannot be combined"),
        (&["--seed", "1", "--from", "2"], "cannot be combined"),
        (&["--planted", "--seeds", "2"], "cannot be combined"),
        (&["--planted", "--from", "2"], "cannot be combined"),
        (&["--sed", "1"], "unknown argument \"--sed\""),
    ];
    for (arguments, reason) in wrong {
        let output = accede_sim(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains(reason) && stderr.contains("usage: accede-sim"),
            "{stderr}"
        );
        assert!(output.stdout.is_empty());
    }
    let help = accede_sim(&["--help"]);
    assert_eq!(help.status.code(), Some(0));
    assert!(text(&help.stdout).starts_with("usage: "));
    assert_eq!(Arguments::read([]).err(), Some(wrong[0].1.to_owned()));
}

#[cfg(not(feature = "planted-bugs"))]
#[test]
fn search_for_planted_bugs_fails_if_built_without_them() {
    let output = accede_sim(&["--planted"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("--features planted-bugs"));
    assert_eq!(accede_sim::names(), [""; 0]);
}
