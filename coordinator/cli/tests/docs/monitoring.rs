//! Generates the alert rules and the dashboard from the daemon's tables of metrics and alerts.

use accede_server::{ALERTS, HISTOGRAMS, Histogram, METRICS, Metric, MetricKind};
use serde_json::{Value, json};

use crate::{TEST_ARGS, read, root};

const SELECTOR: &str = r#"job="$job", instance=~"$instance""#;

/// The dashboard rows below the histograms, each with a title, a console page, and keywords. A
/// metric goes in the first row with a keyword that its name contains.
const ROWS: [(&str, &str, &[&str]); 5] = [
    (
        "Transactions",
        "/tx",
        &[
            "transactions",
            "begun",
            "decided",
            "rolled_back",
            "stuck",
            "refusals",
            "refused_writes",
        ],
    ),
    (
        "Row locks",
        "/locks",
        &[
            "row_locks",
            "waiting_requests",
            "database_waits",
            "plain_wait",
            "deadlocks",
        ],
    ),
    (
        "Phase two",
        "/participants",
        &["orders", "saga", "promises", "agents", "payload"],
    ),
    ("Messages", "/messages", &["messages", "outbox"]),
    ("Server", "/cluster", &[""]),
];

#[track_caller]
fn assert_file(path: &str, text: &str) {
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(root().join(path), text).expect("the file is writable");
    }
    assert!(
        read(path) == text,
        "{path} is out of date; run\nBLESS=1 cargo test {TEST_ARGS}"
    );
}

#[test]
fn alert_rules_file_matches_the_console_alerts() {
    let mut rules =
        "# Prometheus alert rules for Accede's coordinator and proxy, written by ./dev bless.\n\
                     groups:\n  - name: accede\n    rules:\n"
            .to_owned();
    // JSON strings are valid YAML. Without quotes, a single colon makes Prometheus reject the whole
    // file.
    let quoted = |text: &str| serde_json::Value::from(text);
    for alert in ALERTS {
        let lines = [
            format!("- alert: {}", alert.name),
            format!("  expr: {} > {}", alert.query, alert.above),
            format!("  for: {}m", alert.minutes),
            format!(
                "  labels: {{ severity: {} }}",
                if alert.critical {
                    "critical"
                } else {
                    "warning"
                }
            ),
            "  annotations:".to_owned(),
            format!("    summary: {}", quoted(alert.summary)),
            format!("    action: {}", quoted(alert.action)),
            format!("    console: {}", alert.page),
        ];
        rules.extend(
            lines
                .iter()
                .filter(|line| !line.ends_with(' ') && !line.ends_with(r#" """#))
                .map(|line| format!("      {line}\n")),
        );
    }
    assert_file("docs/operations/alerts.yml", &rules);
}

#[test]
fn every_alert_has_a_runbook_entry() {
    let page = read("docs/operations/troubleshooting.md");
    for name in ALERTS.iter().map(|alert| alert.name) {
        assert!(page.contains(&format!("`{name}`")), "no entry for {name}");
    }
}

#[test]
fn the_dashboard_has_every_metric() {
    let mut rows = vec![
        ("Health", "", alarms()),
        (
            "Latency",
            "/tx?status=open&order=oldest",
            HISTOGRAMS.iter().map(percentiles).collect(),
        ),
    ];
    // Skip the gauge whose name ends in `_sum`: it only repeats a counter under an older name.
    let mut left: Vec<&Metric> = METRICS
        .iter()
        .filter(|metric| !metric.name.ends_with("_sum"))
        .collect();
    for (title, page, words) in ROWS {
        let own = left.extract_if(.., |metric| {
            words.iter().any(|word| metric.name.contains(word))
        });
        rows.push((title, page, own.map(graph).collect()));
    }
    let (mut panels, mut y) = (Vec::new(), 0);
    for (title, page, row) in rows {
        let (id, height) = (panels.len() + 1, 1 + 7 * row.len().div_ceil(3));
        panels.push(json!({"id": id, "type": "row", "title": title, "gridPos": {"x": 0, "y": y, "w": 24, "h": 1}}).to_string());
        for (place, mut panel) in row.into_iter().enumerate() {
            panel["id"] = json!(id + 1 + place);
            panel["gridPos"] =
                json!({"x": place % 3 * 8, "y": y + 1 + place / 3 * 7, "w": 8, "h": 7});
            panel["links"] = json!([{"title": "Console", "url": format!("${{console:raw}}{page}"), "targetBlank": true}]);
            panels.push(panel.to_string());
        }
        y += height;
    }
    let frame = json!({
        "uid": "accede", "title": "Accede", "schemaVersion": 39, "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [
            {"name": "datasource", "type": "datasource", "query": "prometheus"},
            {"name": "job", "type": "query", "datasource": source(), "refresh": 2, "query": "label_values(accede_leader, job)"},
            {"name": "instance", "type": "query", "datasource": source(), "refresh": 2, "includeAll": true, "multi": true,
             "allValue": ".*", "query": "label_values(accede_leader{job=\"$job\"}, instance)"},
            {"name": "console", "type": "textbox", "query": "http://127.0.0.1:7700/console"},
        ]},
        "panels": ["PANELS"],
    });
    // Write one line per panel to keep the file short.
    assert_file(
        "docs/operations/grafana.json",
        &format!("{frame:#}\n").replace("\"PANELS\"", &panels.join(",\n    ")),
    );
}

fn source() -> Value {
    json!({"type": "prometheus", "uid": "${datasource}"})
}

/// Builds a time series panel. Each query is paired with its legend.
fn panel(name: &str, meaning: &str, unit: &str, queries: &[(String, String)]) -> Value {
    let title = name
        .trim_start_matches("accede_")
        .replace("_total", " per second")
        .replace('_', " ");
    let targets = queries
        .iter()
        .zip('A'..)
        .map(|((query, legend), id)| json!({"refId": id, "expr": query, "legendFormat": legend}));
    json!({
        "type": "timeseries", "title": title, "description": meaning, "datasource": source(),
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
        "targets": targets.collect::<Value>(),
    })
}

fn alarms() -> Vec<Value> {
    let firing = r#"count by (alertname) (ALERTS{alertname=~"Accede.*", alertstate="firing", job=~"$job|"})"#;
    [
        (
            "firing alerts",
            "The rules of alerts.yml.",
            firing.to_owned(),
            "{{alertname}}",
        ),
        (
            "stuck",
            "Transactions that need manual repair.",
            format!(r#"max(accede_transactions{{status="stuck", {SELECTOR}}})"#),
            "transactions",
        ),
        (
            "leaders",
            "Exactly one member must be the leader.",
            r#"sum(accede_leader{job="$job"})"#.to_owned(),
            "members",
        ),
    ]
    .map(|(title, meaning, query, legend)| {
        panel(title, meaning, "short", &[(query, legend.to_owned())])
    })
    .into()
}

fn percentiles(
    Histogram {
        name,
        label,
        meaning,
        ..
    }: &Histogram,
) -> Value {
    let (by, legend) = match *label {
        "" => Default::default(),
        _ => (format!(", {label}"), format!(" {{{{{label}}}}}")),
    };
    let buckets = format!("sum by (le{by}) (rate({name}_bucket{{{SELECTOR}}}[$__rate_interval]))");
    let queries = [50, 95, 99].map(|p| {
        (
            format!("histogram_quantile(0.{p}, {buckets})"),
            format!("p{p}{legend}"),
        )
    });
    panel(name, meaning, "s", &queries)
}

/// Builds the panel for a metric. It shows the maximum and not the sum, because all members of a
/// cluster count the same transactions and messages.
fn graph(metric: &Metric) -> Value {
    let by = if metric.label.is_empty() {
        "instance"
    } else {
        metric.label
    };
    let series = format!("{}{{{SELECTOR}}}", metric.name);
    let series = match metric.kind {
        MetricKind::Counter => format!("rate({series}[$__rate_interval])"),
        MetricKind::Gauge => series,
    };
    let unit = match metric.unit {
        "seconds" => "s",
        "bytes" => "bytes",
        _ => "short",
    };
    panel(
        metric.name,
        metric.meaning,
        unit,
        &[(format!("max by ({by}) ({series})"), format!("{{{{{by}}}}}"))],
    )
}
