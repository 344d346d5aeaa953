//! Compares the generated parts of docs/ with the code, or rewrites them if `BLESS` is set.

mod errors;
mod limits;
mod links;
mod monitoring;
mod proxy;

use std::{fmt::Write as _, fs, path::PathBuf};

use accede_server::{HISTOGRAMS, METRICS, MetricKind, config};
use accede_test_servers::assert_generated;

/// The `cargo test` arguments that run these tests.
const TEST_ARGS: &str = "-p accede-cli --test docs";

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("inside the workspace")
        .to_path_buf()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn settings_are_documented() {
    let defaults = config::load(&config::Inputs::default()).expect("the defaults are valid");
    let mut table = String::from("| key | default | allowed | meaning |\n|---|---|---|---|\n");
    for (setting, (_, default, _)) in config::SETTINGS.iter().zip(&defaults.effective) {
        let default = match default.as_str() {
            "" => "–".to_owned(),
            value => format!("`{value}`"),
        };
        writeln!(
            table,
            "| `{}` | {default} | {} | {} |",
            setting.key, setting.allowed, setting.about
        )
        .expect("writing to a string cannot fail");
    }
    assert_generated("docs/reference/settings.md", "settings", &table, TEST_ARGS);
}

#[test]
fn metrics_are_documented() {
    let mut table =
        String::from("| metric | kind | label | unit | meaning |\n|---|---|---|---|---|\n");
    let plain = METRICS.iter().map(|metric| {
        let kind = match metric.kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
        };
        [metric.name, kind, metric.label, metric.unit, metric.meaning]
    });
    let times = HISTOGRAMS.iter().map(|metric| {
        [
            metric.name,
            "histogram",
            metric.label,
            "seconds",
            metric.meaning,
        ]
    });
    for [name, kind, label, unit, meaning] in times.chain(plain) {
        let label = if label.is_empty() { "–" } else { label };
        table += &format!("| `{name}` | {kind} | {label} | {unit} | {meaning} |\n");
    }
    assert_generated("docs/reference/metrics.md", "metrics", &table, TEST_ARGS);
}

#[test]
fn limits_are_documented() {
    assert_generated(
        "docs/reference/limits.md",
        "limits",
        &limits::table(),
        TEST_ARGS,
    );
}

/// Every path in the "To change …, open …" table of ARCHITECTURE.md must exist.
#[test]
fn paths_in_architecture_table_exist() {
    let text = read("ARCHITECTURE.md");
    let table = text
        .split("## To change")
        .nth(1)
        .expect("the section is there");
    let mut paths = 0;
    for word in table.split('`').skip(1).step_by(2) {
        let is_path = word.contains('/') && !word.contains(['<', ' ', '*', '{']);
        if is_path {
            paths += 1;
            assert!(root().join(word).exists(), "{word} does not exist");
        }
    }
    assert!(paths > 10);
}

/// Returns excerpts of a file as one Markdown code block. Each pair in `bounds` gives the first and
/// the last line of an excerpt.
fn parts(file: &str, bounds: &[(&str, &str)]) -> String {
    // The example may be in a crate's documentation.
    let text = read(file).replace("\n//! ", "\n");
    let cut = |(first, last): &(&str, &str)| {
        let begin = text
            .find(&format!("\n{first}"))
            .unwrap_or_else(|| panic!("{file}: {first}"))
            + 1;
        let end = text[begin..].find(&format!("\n{last}\n"));
        let end = begin + end.unwrap_or_else(|| panic!("{file}: {last}")) + last.len() + 1;
        let indent = first.len() - first.trim_start().len();
        let lines = text[begin..end].lines();
        lines
            .map(|line| format!("{}\n", line.get(indent..).unwrap_or_default()))
            .collect::<String>()
    };
    format!(
        "```rust\n{}```\n",
        bounds.iter().map(cut).collect::<Vec<_>>().join("\n")
    )
}

#[test]
fn code_in_the_readme_matches_the_doctest_of_the_crate_accede() {
    for (name, bounds) in [
        ("book", ("/// `Ok` commits", "}")),
        ("start", ("    let accede = Accede", "    };")),
    ] {
        let code = parts("accede/src/lib.rs", &[bounds]);
        assert_generated("README.md", name, &code, TEST_ARGS);
    }
}

#[test]
fn code_in_the_tutorial_matches_the_example_services() {
    let (booking, wallet) = (
        "coordinator/cli/examples/booking.rs",
        "coordinator/cli/examples/wallet.rs",
    );
    let agent = ("    let accede = Accede", "    let pool = accede.pool();");
    let layer = ("    let app = Router::new()", "        .with_state(pool);");
    for (name, code) in [
        ("book", parts(booking, &[("/// A global transaction", "}")])),
        ("pay", parts(wallet, &[("/// Joins the caller", "}")])),
        ("agent", parts(wallet, &[agent, layer])),
    ] {
        assert_generated("docs/getting-started.md", name, &code, TEST_ARGS);
    }
    let front = "examples/shop/front/src/main.rs";
    let order = parts(front, &[("/// `Ok` commits in all three", "}")]);
    assert_generated("docs/getting-started.md", "order", &order, TEST_ARGS);
}
