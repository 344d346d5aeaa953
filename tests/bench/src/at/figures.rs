//! The result rows of `at`.

use serde::Serialize;

use super::{
    counts::Counts,
    hot::{self, Mode},
    server::Kind,
    store::Work,
    variants::Variant,
};
use crate::report::{Row, Sample, median, rounded};

/// The results of one workload at one concurrency on one database. Figures that the workload does
/// not measure are `None`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Figures {
    database: &'static str,
    workload: &'static str,
    concurrency: u32,
    open_ms: u64,
    plain_per_s: Option<f64>,
    at_per_s: f64,
    naive_per_s: Option<f64>,
    rollback_per_s: Option<f64>,
    ratio: Option<f64>,
    ratio_to_naive: Option<f64>,
    ratio_without_coordinator: Option<f64>,
    rollback_cost: Option<f64>,
    phase_two_us: Option<f64>,
    plain_round_trips: Option<f64>,
    round_trips_per_branch: Option<f64>,
    statements_per_branch: Option<f64>,
}

/// The samples of all rounds, each with the variant that it measured.
pub(super) type Samples = Vec<(Variant, Sample)>;

fn median_of(samples: &Samples, variant: Variant) -> Option<f64> {
    let matching = || samples.iter().filter(|(other, _)| *other == variant);
    matching().next()?;
    Some(median(matching().map(|(_, sample)| *sample)))
}

impl Figures {
    /// Builds the row that compares a committed branch with the same statement in a plain
    /// transaction.
    pub(super) fn committed(
        kind: Kind,
        work: Work,
        concurrency: u32,
        samples: &Samples,
        counts: Option<Counts>,
    ) -> Self {
        let of = |variant| median_of(samples, variant);
        let at = of(Variant::At).unwrap_or_default();
        let plain = of(Variant::Plain);
        let to_plain = |figure: f64| plain.map(|plain| rounded(figure / plain));
        Self {
            database: kind.name(),
            workload: work.name(),
            concurrency,
            plain_per_s: plain.map(rounded),
            at_per_s: rounded(at),
            naive_per_s: of(Variant::Naive).map(rounded),
            ratio: to_plain(at),
            ratio_to_naive: of(Variant::Naive).map(|naive| rounded(at / naive)),
            ratio_without_coordinator: of(Variant::WithoutCoordinator).and_then(to_plain),
            plain_round_trips: counts.map(|counts| rounded(counts.plain_round_trips)),
            round_trips_per_branch: counts.map(|counts| rounded(counts.round_trips)),
            statements_per_branch: counts.and_then(|counts| counts.statements).map(rounded),
            ..Self::default()
        }
    }

    /// Builds the row that compares rolled-back branches with committed ones.
    pub(super) fn rolled_back(kind: Kind, concurrency: u32, samples: &Samples) -> Self {
        let of = |variant| median_of(samples, variant);
        let at = of(Variant::At).unwrap_or_default();
        Self {
            database: kind.name(),
            workload: "rollback",
            concurrency,
            at_per_s: rounded(at),
            rollback_per_s: of(Variant::RolledBack).map(rounded),
            rollback_cost: of(Variant::RolledBack).map(|back| rounded(at / back)),
            ..Self::default()
        }
    }

    /// Builds the result row of the `lone` workload: sequential transactions with pauses between
    /// them.
    pub(super) fn lone(kind: Kind, at: f64, phase_two_us: f64) -> Self {
        Self {
            database: kind.name(),
            workload: "lone",
            concurrency: 1,
            at_per_s: rounded(at),
            phase_two_us: Some(rounded(phase_two_us)),
            ..Self::default()
        }
    }

    /// Builds the row that compares a variant with its baseline.
    pub(super) fn compared(workload: &'static str, tasks: u32, baseline: f64, rate: f64) -> Self {
        Self {
            database: Kind::Postgres.name(),
            workload,
            concurrency: tasks,
            plain_per_s: Some(rounded(baseline)),
            at_per_s: rounded(rate),
            ratio: Some(rounded(rate / baseline)),
            ..Self::default()
        }
    }

    /// Builds the result for writers that all update the same row.
    pub(super) fn hot(mode: Mode, open_ms: u64, at: f64) -> Self {
        Self {
            database: Kind::Postgres.name(),
            workload: mode.workload(),
            concurrency: hot::WRITERS,
            open_ms,
            at_per_s: rounded(at),
            ..Self::default()
        }
    }
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec![
            "database",
            "workload",
            "concurrency",
            "open ms",
            "plain/s",
            "AT/s",
            "naive/s",
            "rolled back/s",
            "ratio",
            "vs naive",
            "without coordinator",
            "rollback cost",
            "phase two µs",
            "trips plain",
            "trips AT",
            "statements",
        ]
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.database.to_owned(),
            self.workload.to_owned(),
            self.concurrency.to_string(),
            self.open_ms.to_string(),
            whole(self.plain_per_s),
            whole(Some(self.at_per_s)),
            whole(self.naive_per_s),
            whole(self.rollback_per_s),
            two_decimals(self.ratio),
            two_decimals(self.ratio_to_naive),
            two_decimals(self.ratio_without_coordinator),
            two_decimals(self.rollback_cost),
            whole(self.phase_two_us),
            two_decimals(self.plain_round_trips),
            two_decimals(self.round_trips_per_branch),
            two_decimals(self.statements_per_branch),
        ]
    }
}

fn whole(figure: Option<f64>) -> String {
    figure.map_or_else(|| "–".to_owned(), |figure| format!("{figure:.0}"))
}

fn two_decimals(figure: Option<f64>) -> String {
    figure.map_or_else(|| "–".to_owned(), |figure| format!("{figure:.2}"))
}
