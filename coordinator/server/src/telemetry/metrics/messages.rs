//! Renders the subscription and outbox series directly, because the exporter would keep reporting
//! removed ones.

use std::fmt::Write as _;

use accede_core::State;
use accede_proto::v1::MessagesSeen;

use super::{Kind, Metric, help, table};
use crate::{clock::Moment, telemetry::backlog};

const OF_SUBSCRIPTIONS: [&Metric; 6] = [
    &table::MESSAGES_WAITING,
    &table::MESSAGES_OLDEST,
    &table::MESSAGES_DELIVERED,
    &table::MESSAGES_DROPPED,
    &table::MESSAGES_BACKLOG,
    &table::MESSAGES_OUTAGE,
];
const OF_DATABASES: [&Metric; 4] = [
    &table::MESSAGES_UNSENT,
    &table::MESSAGES_PARKED,
    &table::OUTBOX_OLDEST,
    &table::RELAY_SILENT,
];

/// The current values of the message metrics, for each subscription and for each database's outbox.
#[derive(Default)]
pub(crate) struct MessageReading {
    subscriptions: Vec<(String, [f64; OF_SUBSCRIPTIONS.len()])>,
    databases: Vec<(String, [f64; OF_DATABASES.len()])>,
}

impl MessageReading {
    pub(crate) fn new(state: &State, outboxes: &[MessagesSeen], now: Moment) -> Self {
        let subscriptions = state.subscriptions().map(|(_, name, subscription)| {
            let values = [
                subscription.waiting() as f64,
                backlog::oldest_ms(state, subscription, now) as f64 / 1_000.0,
                subscription.delivered() as f64,
                subscription.dropped() as f64,
                subscription.backlog_ratio(),
                f64::from(subscription.in_outage()),
            ];
            (escaped(name), values)
        });
        let databases = outboxes.iter().map(|seen| {
            let [oldest, silent] = [seen.oldest_ms, seen.silent_ms].map(|ms| ms as f64 / 1_000.0);
            (
                escaped(&seen.database),
                [seen.unsent as f64, seen.parked as f64, oldest, silent],
            )
        });
        Self {
            subscriptions: subscriptions.collect(),
            databases: databases.collect(),
        }
    }

    pub(super) fn render(&self, text: &mut String) {
        render(text, OF_SUBSCRIPTIONS, &self.subscriptions);
        render(text, OF_DATABASES, &self.databases);
    }
}

/// Escapes a label value for the Prometheus text format.
fn escaped(name: &str) -> String {
    name.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

fn render<const N: usize>(
    text: &mut String,
    metrics: [&Metric; N],
    readings: &[(String, [f64; N])],
) {
    for (place, metric) in metrics.into_iter().enumerate() {
        let kind = match metric.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
        };
        let Metric { name, label, .. } = metric;
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", help(metric));
        for (of, values) in readings {
            let value = values[place];
            let _ = writeln!(text, "{name}{{{label}=\"{of}\"}} {value}");
        }
    }
}
