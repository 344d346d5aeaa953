//! The daemon's metrics. `/metrics`, the documentation and the dashboard are generated from
//! [`TABLE`] and [`HISTOGRAMS`].

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use accede_core::{Command, Counts, Decision, RollBackReason, StepOver};
use accede_log::LogStats;
use accede_proto::v1::refusal::Code;
use metrics::{Counter, Gauge, Key, Label, Level, Metadata, Recorder as _};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};

use crate::{
    dispatch::orders::OrderCounts,
    waits::{KINDS, Totals, WaitCounts},
};

mod alerts;
mod histograms;
mod history;
mod labels;
mod messages;
mod store;
mod table;

pub use alerts::{ALERTS, Alert};
pub use histograms::{HISTOGRAMS, Histogram};
pub(crate) use histograms::{Histograms, Timed};
pub(crate) use history::History;
pub(crate) use messages::MessageReading;
pub(crate) use store::StoreReading;
use table::{
    AGENTS, ARCHIVE_DROPPED, ARCHIVE_REMOVED, ARCHIVED, BEGUN, CERTIFICATE_EXPIRY, COMMANDS,
    DATABASE_WAITS, DEADLOCKS, DECIDED, ENTRIES, FLUSH, FLUSH_MAX, FLUSH_PENDING, FLUSH_SUM,
    FSYNCS, LATE_RETRIES, LEADER, LOG_BYTES, LOG_INDEX, MEMBERS, MEMBERS_PRESENT, OPEN_ORDERS,
    ORPHANS, PAYLOAD_BYTES, PLAIN_WAIT_LONGEST, PREPARE_FAILURES, PROMISES, PROMISES_ALONE,
    PROMISES_IMPOSSIBLE, PROMISES_OLDEST, QUEUE, REFUSALS, REFUSED_COPIES, REFUSED_LOGINS,
    REFUSED_WRITES, REGISTRATION_FAILURES, RELOAD_FAILED, REWOUND, ROLLED_BACK, ROW_LOCKS,
    SEGMENTS, SERVER_CHANGES, SESSIONS, SNAPSHOT_INDEX, SPANS, STEPS_OVER, STORE_FAILURES, STUCK,
    TRANSACTIONS, UNATTACHED, UNDO_MISSING, UPTIME, WAIT_LONGEST, WAITING, WORKERS,
};
pub use table::{Kind, Metric, TABLE};

use labels::{LAST_CODE, LEFT_OUT, REASONS, STEPS, VERBS, reason, verb};
pub(crate) use labels::{STATUSES, by_status, reason_word};

/// A counter whose value the console's alerts can read.
pub(crate) struct Tally(Counter, AtomicU64);

impl Tally {
    pub(crate) fn add(&self) {
        self.0.increment(1);
        self.1.fetch_add(1, Relaxed);
    }

    fn total(&self) -> u64 {
        self.1.load(Relaxed)
    }
}

/// The metrics of one daemon. Several daemons in one process have separate metrics.
pub(crate) struct Metrics {
    recorder: PrometheusRecorder,
    render: PrometheusHandle,
    commands: Vec<Counter>,
    refusals: Vec<Counter>,
    rolled_back: Vec<Counter>,
    committed: Counter,
    decided_roll_back: Counter,
    pub(crate) begun: Counter,
    pub(crate) stuck: Counter,
    pub(crate) deadlocks: Counter,
    pub(crate) late_retries: Tally,
    pub(crate) registration_failures: Tally,
    pub(crate) archived: Counter,
    pub(crate) archive_removed: Counter,
    archive_dropped: Vec<Counter>,
    alone: Counter,
    undo_missing: Counter,
    steps: Vec<Counter>,
    pub(crate) transaction_sessions: Gauge,
    pub(crate) branch_sessions: Gauge,
    pub(crate) spans_exported: Counter,
    pub(crate) spans_dropped: Counter,
    pub(crate) times: Histograms,
    /// Copies of some counters, for the console's alerts, because the Prometheus exporter's
    /// counters cannot be read.
    timed_out: AtomicU64,
    overloaded: AtomicU64,
    lost_branches: AtomicU64,
}

/// The values that are sampled only when the metrics are scraped.
#[cfg_attr(test, derive(Default))]
pub(crate) struct Reading {
    pub(crate) counts: Counts,
    pub(crate) messages: MessageReading,
    pub(crate) orders: OrderCounts,
    pub(crate) waiting: Totals,
    pub(crate) lock_waits: WaitCounts,
    pub(crate) log: LogStats,
    pub(crate) store: StoreReading,
    pub(crate) databases: crate::databases::Counts,
    pub(crate) access: crate::access::Health,
    pub(crate) refused_writes: u64,
    pub(crate) queued: usize,
    pub(crate) leader: bool,
    /// The number of voting members, and how many of them respond.
    pub(crate) voters: (usize, usize),
    pub(crate) uptime_seconds: f64,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        for metric in TABLE {
            let text = help(metric).into();
            match metric.kind {
                Kind::Counter => recorder.describe_counter(metric.name.into(), None, text),
                Kind::Gauge => recorder.describe_gauge(metric.name.into(), None, text),
            }
        }
        let series = |metric: &Metric, values: &[&'static str]| -> Vec<Counter> {
            values
                .iter()
                .map(|value| recorder.register_counter(&key(metric, value), &METADATA))
                .collect()
        };
        let codes: Vec<&'static str> = (0..=LAST_CODE as i32)
            .filter_map(|code| Code::try_from(code).ok())
            .map(|code| code.as_str_name())
            .collect();
        let mut decided = series(&DECIDED, &["commit", "roll_back"]).into_iter();
        let one = |metric: &Metric| recorder.register_counter(&key(metric, ""), &METADATA);
        Self {
            commands: series(&COMMANDS, &VERBS),
            refusals: series(&REFUSALS, &codes),
            rolled_back: series(&ROLLED_BACK, &REASONS),
            committed: decided.next().unwrap_or_else(Counter::noop),
            decided_roll_back: decided.next().unwrap_or_else(Counter::noop),
            begun: one(&BEGUN),
            stuck: one(&STUCK),
            deadlocks: one(&DEADLOCKS),
            late_retries: Tally(one(&LATE_RETRIES), AtomicU64::new(0)),
            registration_failures: Tally(one(&REGISTRATION_FAILURES), AtomicU64::new(0)),
            archived: one(&ARCHIVED),
            archive_removed: one(&ARCHIVE_REMOVED),
            alone: one(&PROMISES_ALONE),
            undo_missing: one(&UNDO_MISSING),
            steps: series(&STEPS_OVER, &STEPS),
            archive_dropped: series(&ARCHIVE_DROPPED, &LEFT_OUT),
            transaction_sessions: recorder
                .register_gauge(&key(&SESSIONS, "transactions"), &METADATA),
            branch_sessions: recorder.register_gauge(&key(&SESSIONS, "branches"), &METADATA),
            spans_exported: recorder.register_counter(&key(&SPANS, "exported"), &METADATA),
            spans_dropped: recorder.register_counter(&key(&SPANS, "dropped"), &METADATA),
            times: Histograms::new(),
            timed_out: AtomicU64::new(0),
            overloaded: AtomicU64::new(0),
            lost_branches: AtomicU64::new(0),
            render: recorder.handle(),
            recorder,
        }
    }

    /// Counts the commands of an entry that is about to be proposed.
    pub(crate) fn commands(&self, commands: &[Command]) {
        let mut counts = [0_u64; VERBS.len()];
        for command in commands {
            counts[verb(command)] += 1;
        }
        for (counter, count) in self.commands.iter().zip(counts) {
            if count > 0 {
                counter.increment(count);
            }
        }
    }

    pub(crate) fn refused(&self, code: Code) {
        if code == Code::Overloaded {
            self.overloaded.fetch_add(1, Relaxed);
        }
        if let Some(counter) = self.refusals.get(code as usize) {
            counter.increment(1);
        }
    }

    /// Counts a committed branch that its database has lost.
    pub(crate) fn branch_lost(&self) {
        self.undo_missing.increment(1);
        self.lost_branches.fetch_add(1, Relaxed);
    }

    /// Counts the times that 3PC participants advanced a branch on their own, without an order from
    /// the coordinator.
    pub(crate) fn went_alone(&self, steps: u64) {
        self.alone.increment(steps);
    }

    /// Counts a finished attempt of a saga step.
    pub(crate) fn step_over(&self, how: StepOver) {
        let place = StepOver::ALL.iter().position(|known| *known == how);
        if let Some(counter) = place.and_then(|place| self.steps.get(place)) {
            counter.increment(1);
        }
    }

    /// Counts transactions that are missing from the archive, for one of the reasons in
    /// [`LEFT_OUT`].
    pub(crate) fn archive_dropped(&self, why: &str, count: u64) {
        let place = LEFT_OUT.iter().position(|reason| *reason == why);
        if let Some(counter) = place.and_then(|place| self.archive_dropped.get(place)) {
            counter.increment(count);
        }
    }

    pub(crate) fn decided(&self, decision: Decision, why: Option<&RollBackReason>) {
        match decision {
            Decision::Commit => self.committed.increment(1),
            Decision::RollBack => {
                self.decided_roll_back.increment(1);
                if let Some(RollBackReason::TimedOut | RollBackReason::LeaseEnded) = why {
                    self.timed_out.fetch_add(1, Relaxed);
                }
                if let Some(why) = why {
                    self.rolled_back[reason(why)].increment(1);
                }
            }
        }
    }

    /// Renders the text for `/metrics`.
    pub(crate) fn render(&self, reading: &Reading) -> String {
        for (status, count) in STATUSES.iter().zip(by_status(&reading.counts)) {
            self.gauge(&TRANSACTIONS, status, count as f64);
        }
        for (kind, count) in KINDS.iter().zip(reading.lock_waits.sessions) {
            self.gauge(&DATABASE_WAITS, kind, count as f64);
        }
        self.set_store(&reading.store);
        let log = &reading.log;
        for (metric, value) in [
            (&ENTRIES, log.entries),
            (&FSYNCS, log.forced_writes),
            (&LOG_BYTES, log.bytes),
            (&PREPARE_FAILURES, log.prepare_failures),
            (&STORE_FAILURES, reading.store.maintenance_failures),
            (&SERVER_CHANGES, reading.databases.server_changes),
            (&REFUSED_WRITES, reading.refused_writes),
            (&REFUSED_LOGINS, reading.access.refused_logins),
        ] {
            let counter = self.recorder.register_counter(&key(metric, ""), &METADATA);
            counter.absolute(value);
        }
        for (metric, value) in [
            (&FLUSH_SUM, log.flush_time.as_secs_f64()),
            (&FLUSH_MAX, log.flush_time_max.as_secs_f64()),
            (&FLUSH_PENDING, log.flush_time_pending.as_secs_f64()),
            (
                &CERTIFICATE_EXPIRY,
                reading.access.certificate_expiry.as_secs_f64(),
            ),
            (&RELOAD_FAILED, f64::from(reading.access.reload_failed)),
            (&ORPHANS, reading.databases.orphans as f64),
            (&REFUSED_COPIES, reading.databases.copies as f64),
            (&REWOUND, f64::from(reading.databases.is_rewound)),
            (&LOG_INDEX, log.applied_index as f64),
            (&SNAPSHOT_INDEX, log.snapshot_index as f64),
            (&SEGMENTS, log.segments as f64),
            (&ROW_LOCKS, reading.counts.row_locks as f64),
            (&WAITING, reading.waiting.requests as f64),
            (&WAIT_LONGEST, reading.waiting.longest_ms as f64 / 1_000.0),
            (
                &PLAIN_WAIT_LONGEST,
                reading.lock_waits.longest_plain_ms as f64 / 1_000.0,
            ),
            (&PAYLOAD_BYTES, reading.counts.payload_bytes as f64),
            (&WORKERS, reading.counts.workers as f64),
            (&AGENTS, reading.orders.agents as f64),
            (&OPEN_ORDERS, reading.orders.open as f64),
            (&UNATTACHED, reading.orders.unattached as f64),
            (&PROMISES, reading.orders.promises.waiting as f64),
            (
                &PROMISES_OLDEST,
                reading.orders.promises.oldest_ms as f64 / 1_000.0,
            ),
            (
                &PROMISES_IMPOSSIBLE,
                reading.orders.promises.impossible as f64,
            ),
            (&QUEUE, reading.queued as f64),
            (&LEADER, f64::from(u8::from(reading.leader))),
            (&MEMBERS, reading.voters.0 as f64),
            (&MEMBERS_PRESENT, reading.voters.1 as f64),
            (&UPTIME, reading.uptime_seconds),
        ] {
            self.gauge(metric, "", value);
        }
        let mut text = self.render.render();
        text += &with_fraction(&FLUSH, log.flush_time.as_secs_f64());
        reading.messages.render(&mut text);
        // Writing to a `String` cannot fail.
        let _ = self.times.render(&mut text);
        text
    }

    fn gauge(&self, metric: &Metric, value: &'static str, to: f64) {
        self.recorder
            .register_gauge(&key(metric, value), &METADATA)
            .set(to);
    }
}

fn help(metric: &Metric) -> String {
    format!("{} Unit: {}.", metric.meaning, metric.unit)
}

/// Renders a counter with a fractional value, which the exporter does not support.
fn with_fraction(metric: &Metric, value: f64) -> String {
    let (name, help) = (metric.name, help(metric));
    format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n")
}

const METADATA: Metadata<'static> = Metadata::new(module_path!(), Level::INFO, None);

fn key(metric: &Metric, value: &'static str) -> Key {
    if metric.label.is_empty() {
        return Key::from_static_name(metric.name);
    }
    Key::from_parts(
        metric.name,
        vec![Label::from_static_parts(metric.label, value)],
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeSet, time::Duration};

    fn reading() -> Reading {
        let mut log = LogStats::default();
        log.flush_time = Duration::from_millis(1_250);
        Reading {
            counts: Counts {
                stuck: 3,
                ..Counts::default()
            },
            messages: MessageReading::default(),
            orders: OrderCounts::default(),
            waiting: Totals::default(),
            lock_waits: WaitCounts::default(),
            log,
            store: StoreReading::default(),
            databases: crate::databases::Counts::default(),
            access: crate::access::Health::default(),
            refused_writes: 0,
            queued: 7,
            leader: true,
            voters: (3, 2),
            uptime_seconds: 1.5,
        }
    }

    #[test]
    fn every_metric_of_the_table_is_rendered_and_no_other() {
        let metrics = Metrics::new();
        metrics.begun.increment(2);
        metrics.refused(Code::Deadlock);
        metrics.commands(&[Command::Expire, Command::Expire]);
        metrics.decided(Decision::RollBack, Some(&RollBackReason::TimedOut));
        metrics.stuck.increment(0);
        metrics.step_over(StepOver::TimedOut);
        metrics.transaction_sessions.set(1.0);
        metrics.branch_sessions.set(0.0);
        let text = metrics.render(&reading());
        let names: BTreeSet<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE "))
            .filter_map(|rest| rest.split(' ').next())
            .collect();
        let mut table: BTreeSet<&str> = TABLE.iter().map(|metric| metric.name).collect();
        table.extend(HISTOGRAMS.iter().map(|histogram| histogram.name));
        assert_eq!(names, table);
        for line in [
            "accede_begun_total 2",
            "accede_transactions{status=\"stuck\"} 3",
            "accede_commands_total{verb=\"expire\"} 2",
            "accede_refusals_total{code=\"DEADLOCK\"} 1",
            "accede_rolled_back_total{reason=\"timed_out\"} 1",
            "accede_decided_total{decision=\"roll_back\"} 1",
            "accede_saga_attempts_total{outcome=\"timed_out\"} 1",
            "accede_queued_commands 7",
            "accede_log_flush_seconds_total 1.25",
            "accede_log_flush_seconds_sum 1.25",
            "accede_leader 1",
        ] {
            assert!(text.lines().any(|have| have == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn each_metric_has_a_conventional_name_a_unit_and_help_text() {
        let names: BTreeSet<&str> = TABLE.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), TABLE.len());
        for metric in TABLE {
            assert!(metric.name.starts_with("accede_"), "{metric:?}");
            assert_eq!(
                metric.name.ends_with("_total"),
                metric.kind == Kind::Counter,
                "{metric:?}"
            );
            assert!(
                metric.meaning.ends_with('.') && !metric.unit.is_empty(),
                "{metric:?}"
            );
        }
    }

    #[test]
    fn last_code_constant_equals_the_highest_refusal_code_in_the_protocol() {
        assert!(Code::try_from(LAST_CODE as i32).is_ok());
        assert!(Code::try_from(LAST_CODE as i32 + 1).is_err());
    }
}
