//! Splits a burst of commands into log entries.
//!
//! If a burst is a single entry, the disk, the daemon and the clients wait for each other. With
//! several parts, they work in parallel. But each part can cost an fsync, so the parts grow with
//! fsync latency.

use std::time::Duration;

use accede_log::LogStats;

use crate::{
    clock,
    limits::{
        BATCH_BYTES, BATCH_COMMANDS, ENTRIES_IN_FLIGHT, ENTRY_COMMANDS_LEAST, PART_COMMANDS,
        PART_WRITE,
    },
};

/// The size of an entry, in commands and bytes.
#[derive(Clone, Copy)]
pub(super) struct Weight {
    pub(super) commands: usize,
    pub(super) bytes: usize,
}

impl Weight {
    /// The weight of a read barrier in the limit on entries in flight. Barriers run one after
    /// another, and each delays the responses behind it. Counting one as a full entry makes further
    /// reads wait in the queue, where they share the next barrier.
    pub(super) const BARRIER: Self = Self {
        commands: BATCH_COMMANDS,
        bytes: 0,
    };
}

#[derive(Default)]
pub(super) struct Parts {
    /// The recent fsync latency.
    write_time: Duration,
    /// The log's fsync counters as of the last call to `observe`.
    seen: LogStats,
}

impl Parts {
    /// Updates the latency estimate from the fsyncs since the last call.
    pub(super) fn observe(&mut self, now: LogStats) {
        let writes = now.forced_writes.saturating_sub(self.seen.forced_writes);
        let time = now.flush_time.saturating_sub(self.seen.flush_time);
        if let Some(each) = time.checked_div(u32::try_from(writes).unwrap_or(u32::MAX)) {
            self.write_time = clock::smoothed(self.write_time, each);
            self.seen = now;
        }
    }

    /// The maximum number of commands for the next entry.
    pub(super) fn commands(&self) -> usize {
        let slowness = self.write_time.div_duration_f64(PART_WRITE);
        ((PART_COMMANDS as f64 * slowness) as usize).clamp(PART_COMMANDS, BATCH_COMMANDS)
    }

    /// Whether one more entry may be proposed. The log writes all entries that are waiting with
    /// one fsync, so a command that is held back here would miss the next fsync.
    pub(super) fn has_room(&self, in_flight: impl ExactSizeIterator<Item = Weight>) -> bool {
        if in_flight.len() < ENTRIES_IN_FLIGHT {
            return true;
        }
        let (commands, bytes) = in_flight.fold((0, 0), |(commands, bytes), entry| {
            let counted = entry.commands.max(ENTRY_COMMANDS_LEAST);
            (commands + counted, bytes + entry.bytes)
        });
        commands + self.commands() <= ENTRIES_IN_FLIGHT * BATCH_COMMANDS
            && bytes + BATCH_BYTES <= ENTRIES_IN_FLIGHT * BATCH_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    /// Feeds the latency estimate a hundred observations, each of three fsyncs that took `each`,
    /// and returns the resulting batch size.
    fn after_writes_of(parts: &mut Parts, each: Duration) -> usize {
        for _ in 0..100 {
            let mut stats = parts.seen;
            stats.forced_writes += 3;
            stats.flush_time += 3 * each;
            parts.observe(stats);
            // Observing the same counters again, as for an entry that shared an earlier fsync, must
            // not change the latency estimate.
            parts.observe(stats);
        }
        parts.commands()
    }

    #[test]
    fn batch_size_scales_with_fsync_latency() {
        let mut parts = Parts::default();
        assert_eq!(after_writes_of(&mut parts, PART_WRITE / 4), PART_COMMANDS);
        let slower = after_writes_of(&mut parts, PART_WRITE * 5);
        assert!(slower.abs_diff(5 * PART_COMMANDS) <= 1, "{slower}");
        assert_eq!(after_writes_of(&mut parts, PART_WRITE * 50), BATCH_COMMANDS);
        assert_eq!(after_writes_of(&mut parts, PART_WRITE / 4), PART_COMMANDS);
    }

    /// Returns how many log entries of this size may be proposed but not yet applied at once.
    fn most(commands: usize, bytes: usize) -> usize {
        let fits =
            |entries| Parts::default().has_room(repeat_n(Weight { commands, bytes }, entries));
        (0..BATCH_COMMANDS)
            .take_while(|&entries| fits(entries))
            .count()
    }

    /// Commands beyond the limit on entries in flight must stay in the queue, whose length decides
    /// when new work is refused.
    #[test]
    fn commands_and_bytes_in_flight_are_bounded() {
        let parts = ENTRIES_IN_FLIGHT * BATCH_COMMANDS / PART_COMMANDS;
        assert_eq!(most(PART_COMMANDS, 1), parts);
        assert_eq!(most(1, BATCH_BYTES), ENTRIES_IN_FLIGHT);
        assert_eq!(most(1, 1), 249);
        assert_eq!(most(Weight::BARRIER.commands, 0), ENTRIES_IN_FLIGHT);
    }
}
