//! Summarizes rounds into the figures that are printed.

use std::fmt;

use serde::Serialize;

use super::{
    place::Place,
    round::Round,
    way::{Way, name},
    workload::{Rows, Workload},
};
use crate::report::{Row, Sample, median, rounded};

/// An order rate counts as sustained if its p99 latency, its share of refused orders and its
/// phase-two backlog stay within these limits.
const P99_MS: f64 = 100.0;
const REFUSED_PERCENT: f64 = 1.0;
const BACKLOG_S: f64 = 3.0;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct Case {
    pub(super) place: Place,
    pub(super) workload: Workload,
    pub(super) rows: Rows,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, {}, {}",
            name(&self.place),
            name(&self.workload),
            name(&self.rows)
        )
    }
}

/// The figures of one variant at one order rate: the medians of the rounds after which stock,
/// orders and money were consistent.
#[derive(Clone, Serialize)]
pub(super) struct Point {
    rate: u32,
    p50_ms: f64,
    p99_ms: f64,
    /// The median latency of plain SQL at this rate, divided by this variant's.
    share_of_plain: Option<f64>,
    refused_percent: f64,
    /// Orders that were rolled back as intended, in all rounds.
    invalid_orders: usize,
    backlog_s: f64,
    database_cpu_ms: f64,
    service_cpu_ms: f64,
    coordinator_cpu_ms: f64,
    unbalanced_rounds: u32,
    sustained: bool,
}

impl Point {
    pub(super) fn of(rate: u32, rounds: &[Round]) -> Self {
        let valid: Vec<&Round> = rounds
            .iter()
            .filter(|round| round.imbalance.is_none())
            .collect();
        let of = |figure: fn(&Round) -> f64| {
            rounded(median(
                valid.iter().map(|round| Sample::quiet(figure(round))),
            ))
        };
        let (p99_ms, refused_percent, backlog_s) = (
            of(|round| round.p99_ms),
            of(|round| round.refused_percent),
            of(|round| round.backlog_s),
        );
        Self {
            rate,
            p50_ms: of(|round| round.p50_ms),
            p99_ms,
            share_of_plain: None,
            refused_percent,
            invalid_orders: valid.iter().map(|round| round.invalid).sum(),
            backlog_s,
            database_cpu_ms: of(|round| round.cpu_ms[0]),
            service_cpu_ms: of(|round| round.cpu_ms[1]),
            coordinator_cpu_ms: of(|round| round.cpu_ms[2]),
            unbalanced_rounds: (rounds.len() - valid.len()) as u32,
            sustained: !valid.is_empty()
                && p99_ms < P99_MS
                && refused_percent <= REFUSED_PERCENT
                && backlog_s <= BACKLOG_S,
        }
    }

    /// Whether the variant is so overloaded that a higher rate is not worth trying. A few slow
    /// orders are not enough for that.
    pub(super) fn is_overloaded(&self) -> bool {
        self.p50_ms >= P99_MS
            || self.refused_percent > REFUSED_PERCENT
            || self.backlog_s > BACKLOG_S
    }
}

/// The figures of one variant under one combination of delays, workload and row distribution, at
/// increasing order rates.
#[derive(Serialize)]
pub(super) struct Curve {
    #[serde(flatten)]
    case: Case,
    way: Way,
    /// The highest rate that was sustained; 0 if none was.
    best_rate: u32,
    points: Vec<Point>,
}

impl Curve {
    pub(super) fn all(case: Case, ways: &[(Way, Vec<Point>)]) -> Vec<Self> {
        let curve = |(way, points): &(Way, Vec<Point>)| {
            let plain = ways.iter().filter(|(other, _)| *other == way.baseline());
            let mut points = points.clone();
            // A variant and its baseline start at the same rate, so their points line up.
            for (point, plain) in points.iter_mut().zip(plain.flat_map(|(_, points)| points)) {
                let both_measured = point.p50_ms > 0.0 && plain.p50_ms > 0.0;
                point.share_of_plain = both_measured.then(|| rounded(plain.p50_ms / point.p50_ms));
            }
            let best = points.iter().rfind(|point| point.sustained);
            Self {
                case,
                way: *way,
                best_rate: best.map_or(0, |point| point.rate),
                points,
            }
        };
        ways.iter().map(curve).collect()
    }

    pub(super) fn unbalanced_rounds(&self) -> u32 {
        self.points
            .iter()
            .map(|point| point.unbalanced_rounds)
            .sum()
    }
}

impl Row for Curve {
    fn head() -> Vec<&'static str> {
        vec![
            "case",
            "way",
            "lowest rate:\np50, p99 ms",
            "share",
            "half of the best:\np50, p99 ms",
            "CPU ms: databases,\nservices, coordinator",
            "best\nrate",
            "refused\nat the last",
        ]
    }

    fn cells(&self) -> Vec<String> {
        let low = self.points.first();
        let half = self
            .points
            .iter()
            .rfind(|point| 2 * point.rate <= self.best_rate)
            .or(low);
        let times =
            |point: &Point| format!("{}/s: {:.1}, {:.1}", point.rate, point.p50_ms, point.p99_ms);
        let cpu = |point: &Point| {
            format!(
                "{:.1}, {:.1}, {:.1}",
                point.database_cpu_ms, point.service_cpu_ms, point.coordinator_cpu_ms
            )
        };
        let cells = [
            Some(self.case.to_string()),
            Some(self.way.to_string()),
            low.map(times),
            low.and_then(|point| point.share_of_plain)
                .map(|share| format!("{share:.2}")),
            half.map(times),
            half.map(cpu),
            Some(self.best_rate.to_string()),
            self.points
                .last()
                .map(|point| format!("{:.1} %", point.refused_percent)),
        ];
        cells.map(Option::unwrap_or_default).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(p50_ms: f64) -> Round {
        Round {
            p50_ms,
            p99_ms: 2.0 * p50_ms,
            refused_percent: 0.0,
            invalid: 0,
            backlog_s: 0.0,
            cpu_ms: [0.0; 3],
            imbalance: None,
        }
    }

    #[test]
    fn round_that_leaves_inconsistent_data_is_excluded_from_the_figures() {
        let wrong = || Round {
            imbalance: Some("money is missing".to_owned()),
            ..round(1.0)
        };
        let point = Point::of(10, &[wrong(), round(8.0)]);
        assert_eq!(
            (point.p50_ms, point.unbalanced_rounds, point.sustained),
            (8.0, 1, true)
        );
        assert!(!Point::of(10, &[wrong()]).sustained);
    }

    #[test]
    fn rate_is_not_sustained_with_high_latency_refusals_or_backlog() {
        let refusing = Round {
            refused_percent: 2.0,
            ..round(1.0)
        };
        let lagging = Round {
            backlog_s: 4.0,
            ..round(1.0)
        };
        for round in [round(50.0), refusing, lagging] {
            assert!(!Point::of(10, &[round]).sustained);
        }
    }

    #[test]
    fn java_variant_is_compared_with_the_plain_java_baseline() {
        let points = |times: &[f64]| {
            (1..)
                .zip(times)
                .map(|(rate, &time)| Point::of(rate, &[round(time)]))
                .collect()
        };
        let ways = [
            (Way::Plain, points(&[1.0])),
            (Way::JavaPlain, points(&[2.0, 6.0])),
            (Way::Seata, points(&[8.0, 60.0])),
        ];
        let case = Case {
            place: Place::Cloud,
            workload: Workload::Order,
            rows: Rows::Hot,
        };
        let seata = &Curve::all(case, &ways)[2];
        let shares: Vec<_> = seata
            .points
            .iter()
            .map(|point| point.share_of_plain)
            .collect();
        assert_eq!((shares, seata.best_rate), (vec![Some(0.25), Some(0.1)], 1));
    }
}
