//! Keeps recent samples for the console's charts and alerts. Nothing is stored per name or
//! resource, so the cost is constant.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use accede_core::Decision;
use accede_log::LogStats;
use accede_proto::v1::{Alarm, Figures, Overview};
use tokio::time::sleep;

use super::{
    StoreReading, Timed,
    alerts::{ALERTS, Value},
};
use crate::{
    access::Health,
    clock::{self, millis},
    cluster::Peers,
    context::ServerContext,
    databases,
    dispatch::orders::OrderCounts,
    limits::{HISTORY_STEP, HISTORY_STEPS},
    telemetry::backlog,
};

/// A snapshot of the metrics. Counters are totals since the daemon started.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    uptime: Duration,
    committed: u64,
    rolled_back: u64,
    pub(super) timed_out: u64,
    pub(super) overloaded: u64,
    pub(super) lost_branches: u64,
    pub(super) refused_writes: u64,
    pub(super) late_retries: u64,
    pub(super) registration_failures: u64,
    pub(super) waiting: u64,
    pub(super) longest_wait_ms: u64,
    pub(super) longest_plain_wait_ms: u64,
    pub(super) members_missing: usize,
    pub(super) oldest_message_ms: u64,
    pub(super) oldest_in_outbox_ms: u64,
    pub(super) relay_silent_ms: u64,
    /// The fullest backlog, as a share of its limit, among the subscriptions whose oldest message
    /// is more than 30 seconds old.
    pub(super) backlog_ratio: f64,
    pub(super) orders: OrderCounts,
    pub(super) log: LogStats,
    pub(super) store: StoreReading,
    pub(super) databases: databases::Counts,
    pub(super) access: Health,
}

impl Sample {
    fn take(context: &ServerContext) -> Self {
        let (voters, present) = context.peers.as_ref().map_or((1, 1), Peers::voters);
        let (metrics, orders, now) = (
            &context.metrics,
            context.orders.counts(),
            context.clock.moment(),
        );
        let mut log = context.log.stats();
        let store = StoreReading::of(context, &mut log);
        let databases = databases::counts(context);
        let outboxes = context.outbox_reports();
        let state = context.state.read();
        let waiting = context.lock_waits.totals(&state, now.at);
        let ages = state
            .subscriptions()
            .map(|(_, _, one)| backlog::oldest_ms(&state, one, now));
        let behind = state
            .subscriptions()
            .filter(|(_, _, one)| backlog::oldest_ms(&state, one, now) > 30_000);
        Self {
            uptime: clock::now() - context.started,
            committed: metrics.times.count(Timed::Undecided(Decision::Commit)),
            rolled_back: metrics.times.count(Timed::Undecided(Decision::RollBack)),
            timed_out: metrics.timed_out.load(Relaxed),
            overloaded: metrics.overloaded.load(Relaxed),
            lost_branches: metrics.lost_branches.load(Relaxed),
            refused_writes: context.processes.refused_writes(),
            late_retries: metrics.late_retries.total(),
            registration_failures: metrics.registration_failures.total(),
            waiting: waiting.requests,
            longest_wait_ms: waiting.longest_ms,
            longest_plain_wait_ms: context.lock_waits.counts(now.at).longest_plain_ms,
            members_missing: voters - present,
            oldest_message_ms: ages.max().unwrap_or_default(),
            oldest_in_outbox_ms: outboxes
                .iter()
                .map(|seen| seen.oldest_ms)
                .max()
                .unwrap_or_default(),
            relay_silent_ms: outboxes
                .iter()
                .map(|seen| seen.silent_ms)
                .max()
                .unwrap_or_default(),
            backlog_ratio: behind
                .map(|(_, _, one)| one.backlog_ratio())
                .fold(0.0, f64::max),
            orders,
            log,
            store,
            databases,
            access: context.access.health(),
        }
    }

    /// The mean fsync latency since an earlier sample.
    pub(super) fn mean_fsync_since(&self, earlier: &Self) -> Duration {
        let writes = (self.log.forced_writes - earlier.log.forced_writes).max(1);
        (self.log.flush_time - earlier.log.flush_time).div_f64(writes as f64)
    }
}

pub(crate) struct History {
    samples: VecDeque<Sample>,
    /// How long each alert's value has been above its threshold.
    above_for: [Option<Duration>; ALERTS.len()],
}

impl Default for History {
    fn default() -> Self {
        Self {
            samples: VecDeque::new(),
            above_for: [None; ALERTS.len()],
        }
    }
}

impl History {
    /// Takes samples in the background until the context is dropped.
    pub(crate) fn keep(context: &Arc<ServerContext>) {
        let context = Arc::downgrade(context);
        tokio::spawn(async move {
            while let Some(context) = context.upgrade() {
                let sample = Sample::take(&context);
                context.history.lock().add(sample);
                drop(context);
                sleep(HISTORY_STEP).await;
            }
        });
    }

    fn add(&mut self, new: Sample) {
        let step = new.uptime - self.samples.back().unwrap_or(&new).uptime;
        for (alert, above_for) in ALERTS.iter().zip(&mut self.above_for) {
            let value = match alert.value {
                Value::NotNeeded => continue,
                Value::Now(value) => value(&new),
                Value::Over(minutes, value) => {
                    let is_within =
                        |old: &&Sample| new.uptime - old.uptime <= Duration::from_mins(minutes);
                    value(self.samples.iter().find(is_within).unwrap_or(&new), &new)
                }
            };
            *above_for =
                (value > alert.above).then(|| above_for.map_or(Duration::ZERO, |time| time + step));
        }
        if self.samples.len() > HISTORY_STEPS {
            self.samples.pop_front();
        }
        self.samples.push_back(new);
    }

    pub(crate) fn overview(&self) -> Overview {
        let steps = self.samples.iter().zip(self.samples.iter().skip(1));
        let history = steps.map(|(old, new)| Figures {
            duration_ms: millis(new.uptime - old.uptime) as u32,
            committed: new.committed - old.committed,
            rolled_back: new.rolled_back - old.rolled_back,
            waiting_requests: new.waiting,
            forced_write_us: new.mean_fsync_since(old).as_micros() as u64,
        });
        let alarms = ALERTS
            .iter()
            .zip(self.above_for)
            .filter_map(|(alert, time)| {
                Some(Alarm {
                    for_ms: millis(
                        time.filter(|time| *time >= Duration::from_mins(alert.minutes))?,
                    ),
                    name: alert.name.to_owned(),
                    critical: alert.critical,
                    summary: alert.summary.to_owned(),
                    action: alert.action.to_owned(),
                    page: alert.page.to_owned(),
                })
            });
        Overview {
            history: history.collect(),
            alarms: alarms.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_fire_after_their_duration_and_clear_with_their_cause() {
        let mut history = History::default();
        for step in 0..1_000 {
            let mut sample = Sample {
                uptime: HISTORY_STEP * step,
                ..Sample::default()
            };
            let second = sample.uptime.as_secs();
            sample.orders.unattached = usize::from(second < 200);
            sample.log.prepare_failures = u64::from(second > 1_000);
            history.add(sample);
            let alarms: String = history
                .overview()
                .alarms
                .into_iter()
                .map(|alarm| alarm.name)
                .collect();
            let expected = match second {
                120..200 => "AccedeNoAgent",
                1_001..=1_600 => "AccedeDiskNearlyFull",
                _ => "",
            };
            assert_eq!(alarms, expected, "after {second} s");
        }
        assert_eq!(history.overview().history.len(), HISTORY_STEPS);
    }

    #[test]
    fn slow_writes_raise_the_alert_for_the_kind_of_log() {
        for (is_store, expected) in [(false, "AccedeSlowDisk"), (true, "AccedeStoreSlow")] {
            let mut history = History::default();
            for step in 0..1_000 {
                let mut sample = Sample {
                    uptime: HISTORY_STEP * step,
                    ..Sample::default()
                };
                sample.store.is_used = is_store;
                sample.log.forced_writes = step.into();
                sample.log.flush_time = Duration::from_millis(200) * step;
                history.add(sample);
            }
            let alarms = history.overview().alarms.into_iter();
            assert_eq!(Vec::from_iter(alarms.map(|alarm| alarm.name)), [expected]);
        }
    }
}
