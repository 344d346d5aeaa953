//! Prints progress on stderr, and a table or JSON on stdout.

use std::io::Write as _;

use anyhow::Context as _;
use comfy_table::Table;
use serde::Serialize;

/// Prints a progress message on stderr.
pub(crate) fn progress(text: impl AsRef<str>) {
    // A closed stderr is no reason to stop measuring.
    let _ = writeln!(std::io::stderr(), "{}", text.as_ref());
}

/// One row of a benchmark's results.
pub(crate) trait Row: Serialize {
    /// The column headings.
    fn head() -> Vec<&'static str>;
    /// The row's cells, in the order of the headings.
    fn cells(&self) -> Vec<String>;
}

#[derive(Serialize)]
struct Report<'a, R> {
    rows: &'a [R],
}

/// Prints all rows to stdout: as a table, or as one line of JSON that comes last.
///
/// # Errors
/// Fails if stdout is closed.
pub(crate) fn print<R: Row>(rows: &[R], json: bool) -> anyhow::Result<()> {
    let text = if json {
        serde_json::to_string(&Report { rows }).context("cannot encode the results as JSON")?
    } else {
        let mut table = Table::new();
        table.load_style(comfy_table::presets::UTF8_FULL_CONDENSED);
        table.set_header(R::head());
        for row in rows {
            table.add_row(row.cells());
        }
        table.to_string()
    };
    writeln!(std::io::stdout(), "{text}").context("stdout is closed")
}

/// Rounds to three decimals, or to an integer from 100 up. The measurements are no more precise
/// than that.
pub(crate) fn rounded(value: f64) -> f64 {
    let scale = if value.abs() >= 100.0 { 1.0 } else { 1000.0 };
    (value * scale).round() / scale
}

/// One round's figure and whether the disk was noisy before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// The measured value.
    pub(crate) value: f64,
    /// Whether the wait for a quiet disk timed out.
    pub(crate) noisy: bool,
}

impl Sample {
    /// Creates a sample for a round that did not probe the disk. It counts as quiet.
    pub(crate) fn quiet(value: f64) -> Self {
        Self {
            value,
            noisy: false,
        }
    }
}

/// Returns the median of the quiet rounds, or of all rounds if none was quiet. Returns 0 if there
/// are no rounds.
pub(crate) fn median(samples: impl IntoIterator<Item = Sample>) -> f64 {
    let (noisy, quiet): (Vec<_>, Vec<_>) = samples.into_iter().partition(|sample| sample.noisy);
    let mut values: Vec<f64> = if quiet.is_empty() { noisy } else { quiet }
        .iter()
        .map(|sample| sample.value)
        .collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => 0.0,
        length if length.is_multiple_of(2) => f64::midpoint(values[middle - 1], values[middle]),
        _ => values[middle],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(values: &[(f64, bool)]) -> Vec<Sample> {
        let sample = |&(value, noisy)| Sample { value, noisy };
        values.iter().map(sample).collect()
    }

    #[test]
    fn median_ignores_noisy_rounds_unless_all_are_noisy() {
        let all = [(5.0, false), (1.0, false), (3.0, false)];
        assert_eq!(median(samples(&all)), 3.0);
        assert_eq!(median(samples(&all[..2])), 3.0);
        assert_eq!(median(samples(&[(5.0, false), (1.0, true)])), 5.0);
        assert_eq!(median(samples(&[(5.0, true), (1.0, true)])), 3.0);
        assert_eq!(median(samples(&[])), 0.0);
    }

    #[test]
    fn small_figures_round_to_three_decimals_and_large_ones_to_integers() {
        assert_eq!(rounded(0.123_456), 0.123);
        assert_eq!(rounded(61_234.567), 61_235.0);
    }
}
