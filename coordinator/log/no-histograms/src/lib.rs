//! No-op histograms for openraft.
//!
//! openraft always keeps histograms of its batches, although they can only be read through its
//! `runtime-stats` feature, which is disabled here. The first histogram in the real
//! `base2histogram` initializes 26 MB of tables, more than the rest of an idle daemon uses. This
//! crate provides only the items that openraft needs to compile. Delete it once openraft makes its
//! histograms optional, or once `base2histogram` initializes only the table in use.

use std::{fmt, marker::PhantomData};

/// A histogram that discards every sample.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

#[expect(missing_docs, reason = "these methods are no-ops")]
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

/// Percentiles that are always zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "these fields are always zero")]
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

/// A chart that renders nothing.
#[derive(Debug, Default)]
pub struct AsciiChart;

#[expect(missing_docs, reason = "these methods are no-ops")]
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
