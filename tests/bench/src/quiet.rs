//! Keeps a noisy disk from distorting measurements.
//!
//! On a shared disk, fsync latency switches between fast and forty times slower, for seconds at a
//! time. Before each round, a short burst of fsyncs is timed. The round waits, up to a limit, until
//! they are about as fast as the best seen so far.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use tempfile::NamedTempFile;

use crate::{clock, report};

/// The duration of one burst of fsyncs that probes the disk's speed.
const BURST: Duration = Duration::from_millis(150);
/// The number of initial bursts, which establish the disk's best fsync rate.
const FIRST_BURSTS: u32 = 5;
/// The disk counts as quiet when a burst reaches this fraction of the best rate.
const QUIET_SHARE: f64 = 0.5;
/// The size of one write.
const WRITE_BYTES: usize = 4096;
/// The number of writes after which the offset wraps to the start of the file.
const WRITES_PER_FILE: u64 = 1024;

/// Delays measurements until the disk is quiet.
pub(crate) struct DiskGate {
    file: NamedTempFile,
    best: f64,
    /// Fsyncs per second in the last burst.
    pub(crate) last: f64,
    max_wait: Duration,
    noisy: u32,
    waits: u32,
}

impl DiskGate {
    /// Measures the best fsync rate of the disk that holds `folder`. `max_wait` is how long a round
    /// may wait for a quiet disk.
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub(crate) async fn new(folder: &Path, max_wait: Duration) -> anyhow::Result<Self> {
        let file = NamedTempFile::new_in(folder)
            .with_context(|| format!("cannot write to {}", folder.display()))?;
        // Preallocate the file, because a write that extends a file has a different cost.
        let zeros = vec![0; WRITE_BYTES * WRITES_PER_FILE as usize];
        file.as_file().write_all_at(&zeros, 0)?;
        file.as_file().sync_all()?;
        let mut gate = Self {
            file,
            best: 0.0,
            last: 0.0,
            max_wait,
            noisy: 0,
            waits: 0,
        };
        for _ in 0..FIRST_BURSTS {
            gate.burst().await?;
        }
        report::progress(format!("disk: {:.0} fsyncs/s at best", gate.best));
        Ok(gate)
    }

    /// Waits for a quiet disk. Returns `true` if the disk was still noisy when the wait timed out.
    ///
    /// # Errors
    /// Fails if the disk is not writable.
    pub(crate) async fn wait(&mut self) -> anyhow::Result<bool> {
        let until = clock::now() + self.max_wait;
        self.waits += 1;
        loop {
            let rate = self.burst().await?;
            if rate >= QUIET_SHARE * self.best {
                return Ok(false);
            }
            if clock::now() >= until {
                self.noisy += 1;
                report::progress(format!(
                    "noisy disk: {rate:.0} fsyncs/s, {:.0} at best; measuring anyway",
                    self.best
                ));
                return Ok(true);
            }
        }
    }

    /// Prints how many measurements started on a noisy disk, if any did.
    pub(crate) fn summary(&self) {
        if self.noisy > 0 {
            report::progress(format!(
                "the disk was noisy before {} of {} measurements; those rounds are used only \
                 if no quiet round exists",
                self.noisy, self.waits
            ));
        }
    }

    async fn burst(&mut self) -> anyhow::Result<f64> {
        let file = self.file.reopen()?;
        let rate = tokio::task::spawn_blocking(move || burst(&file, clock::now() + BURST))
            .await
            .context("the disk probe panicked")??;
        (self.best, self.last) = (self.best.max(rate), rate);
        Ok(rate)
    }
}

/// Writes and fsyncs in a loop up to the deadline, and returns the fsyncs per second.
fn burst(file: &File, until: Instant) -> std::io::Result<f64> {
    let bytes = [7; WRITE_BYTES];
    let start = clock::now();
    let mut writes = 0_u64;
    loop {
        file.write_all_at(&bytes, writes % WRITES_PER_FILE * WRITE_BYTES as u64)?;
        file.sync_data()?;
        writes += 1;
        let now = clock::now();
        if now >= until {
            return Ok(writes as f64 / (now - start).as_secs_f64());
        }
    }
}
