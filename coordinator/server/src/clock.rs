//! The only module of this crate that reads the clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use accede_core::{Timestamp, Transaction, WallTime};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The monotonic clock of this process.
#[expect(
    clippy::disallowed_methods,
    reason = "the only clock reader in this crate"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the wall time, which is used only for display and for placing the XID ranges of leases.
/// Those ranges never move back, so the result is capped at [`WallTime::LATEST_BELIEVED`].
#[expect(
    clippy::disallowed_methods,
    reason = "the only clock reader in this crate"
)]
pub(crate) fn wall() -> WallTime {
    static READINGS: Mutex<Readings> = Mutex::new(Readings::NONE);
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let reading = WallTime(since.map_or(0, millis));
    READINGS.lock().sanitize(reading, now())
}

/// The readings of the system clock, used to ignore implausible ones.
struct Readings {
    last_plausible: Option<(WallTime, Instant)>,
    is_wrong: bool,
}

impl Readings {
    const NONE: Self = Self {
        last_plausible: None,
        is_wrong: false,
    };

    fn sanitize(&mut self, reading: WallTime, now: Instant) -> WallTime {
        let was_wrong = std::mem::replace(&mut self.is_wrong, reading > WallTime::LATEST_BELIEVED);
        if !self.is_wrong {
            self.last_plausible = Some((reading, now));
            return reading;
        }
        if !was_wrong {
            tracing::warn!(
                unix_ms = reading.0,
                "the system clock is beyond the year 2060 and is ignored; set it right"
            );
        }
        // The system clock is implausibly far ahead, so estimate the time from the last plausible
        // reading. Without one, use the latest allowed time: only that is sure not to repeat a
        // fencing token after a restore.
        let estimate = self.last_plausible.map_or(reading, |(wall, at)| {
            WallTime(wall.0 + millis(now.saturating_duration_since(at)))
        });
        estimate.min(WallTime::LATEST_BELIEVED)
    }
}

/// A point in time, by both the coordinator's clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// The coordinator's time, which deadlines use.
    pub(crate) at: Timestamp,
    pub(crate) wall: WallTime,
}

impl Moment {
    /// The age of a transaction in milliseconds, for display. It includes time in which no
    /// coordinator ran, and does not shrink if the wall clock is set back.
    pub(crate) fn age(self, of: &Transaction) -> u64 {
        let by_wall = self.wall.0.saturating_sub(of.began_wall().0);
        by_wall.max(self.at.since(of.began_at()))
    }
}

/// The coordinator's time: the last timestamp in the log, plus the time that has passed since.
///
/// It does not advance while no coordinator leads, so a restart alone expires nothing.
#[derive(Debug)]
pub(crate) struct Clock {
    base: Mutex<(Timestamp, Instant)>,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self {
            base: Mutex::new((Timestamp::default(), now())),
        }
    }

    /// Resumes from this timestamp, discarding any time that has passed locally beyond it.
    pub(crate) fn resume_from(&self, last: Timestamp) {
        *self.base.lock() = (last, now());
    }

    pub(crate) fn at(&self) -> Timestamp {
        let (base, since) = *self.base.lock();
        base.plus(millis(now().saturating_duration_since(since)))
    }

    /// The current time by both clocks, for computing ages.
    pub(crate) fn moment(&self) -> Moment {
        Moment {
            at: self.at(),
            wall: wall(),
        }
    }

    /// The local instant at which the coordinator's time reaches `at`.
    pub(crate) fn instant_of(&self, at: Timestamp) -> Instant {
        let (base, since) = *self.base.lock();
        // Cap the wait at one year. That is harmless, because the timer is set again when it fires.
        since + Duration::from_millis(at.since(base).min(LONGEST_TIMER_MS))
    }
}

/// One year in milliseconds. The cap keeps additions to an `Instant` from overflowing.
const LONGEST_TIMER_MS: u64 = 366 * 24 * 60 * 60 * 1000;

/// Converts a duration to whole milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Adds the sample `latest` to the exponential moving average `usual`.
pub(crate) fn smoothed(usual: Duration, latest: Duration) -> Duration {
    /// The newest sample has a weight of 1/8 in the average.
    const SMOOTHING: u32 = 8;
    (usual * (SMOOTHING - 1) + latest) / SMOOTHING
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clock_resumes_from_the_last_logged_time() {
        let clock = Clock::new();
        clock.resume_from(Timestamp(1000));
        assert_eq!(clock.at(), Timestamp(1000));
        tokio::time::advance(Duration::from_millis(250)).await;
        assert_eq!(clock.at(), Timestamp(1250));
        let fires = clock.instant_of(Timestamp(1300));
        assert_eq!(fires - now(), Duration::from_millis(50));
        // The coordinator's clock does not count the time in which there was no leader.
        clock.resume_from(Timestamp(1007));
        assert_eq!(clock.at(), Timestamp(1007));
        assert!(clock.instant_of(Timestamp(u64::MAX)) > now());
    }
}
