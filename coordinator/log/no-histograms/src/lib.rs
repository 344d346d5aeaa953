//! Histograms for openraft that count nothing.
//!
//! openraft always keeps histograms of its batches, although only its feature `runtime-stats` can read them, and
//! that is off here. The first histogram of the real `base2histogram` fills 26 MB of tables, more than all the rest
//! of an idle daemon. This crate has the few names that openraft needs to compile. Delete it when openraft makes
//! its histograms optional, or when that crate fills only the table that is used.

use std::{fmt, marker::PhantomData};

/// Forgets what it is told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

#[expect(missing_docs, reason = "none of them does anything")]
impl Histogram {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// All zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "none of them says anything")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// Shows nothing.
#[derive(Debug, Default)]
pub struct AsciiChart;

#[expect(missing_docs, reason = "none of them does anything")]
impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }

    pub fn detailed(&self) -> &'static str {
        ""
    }
}
