//! The only module of this crate that reads the clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use accede_core::{Timestamp, Transaction, WallTime};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The monotonic clock of this process.
#[expect(
    clippy::disallowed_methods,
    reason = "the one clock reader of this crate"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Wall time, for display and lease floors only. Ranges of XIDs follow it and never move back, so
/// it is never later than [`WallTime::LATEST_BELIEVED`].
#[expect(
    clippy::disallowed_methods,
    reason = "the one clock reader of this crate"
)]
pub(crate) fn wall() -> WallTime {
    static READINGS: Mutex<Readings> = Mutex::new(Readings::NONE);
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let reading = WallTime(since.map_or(0, millis));
    READINGS.lock().sanitize(reading, now())
}

/// What the system clock has shown.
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
        // Without an earlier reading, only the latest time is sure not to repeat a token after a
        // restore.
        let estimate = self.last_plausible.map_or(reading, |(wall, at)| {
            WallTime(wall.0 + millis(now.saturating_duration_since(at)))
        });
        estimate.min(WallTime::LATEST_BELIEVED)
    }
}

/// A moment by both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// The coordinator's time, by which things fall due.
    pub(crate) at: Timestamp,
    pub(crate) wall: WallTime,
}

impl Moment {
    /// How many milliseconds ago a transaction began, for people: the time in which no coordinator
    /// ran counts too. A wall clock that was set back makes nothing younger than it is.
    pub(crate) fn age(self, of: &Transaction) -> u64 {
        let by_wall = self.wall.0.saturating_sub(of.began_wall().0);
        by_wall.max(self.at.since(of.began_at()))
    }
}

/// The coordinator's time: what the log said last, plus what has passed since.
///
/// It stands still while no coordinator leads, so a restart expires nothing by itself.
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

    /// Goes on from this time. What has passed here beyond it does not count.
    pub(crate) fn resume_from(&self, last: Timestamp) {
        *self.base.lock() = (last, now());
    }

    pub(crate) fn at(&self) -> Timestamp {
        let (base, since) = *self.base.lock();
        base.plus(millis(now().saturating_duration_since(since)))
    }

    /// Now, to tell ages by.
    pub(crate) fn moment(&self) -> Moment {
        Moment {
            at: self.at(),
            wall: wall(),
        }
    }

    /// The moment of this process at which the coordinator's time reaches `at`.
    pub(crate) fn instant_of(&self, at: Timestamp) -> Instant {
        let (base, since) = *self.base.lock();
        // Far enough for a timer that is reset when it fires.
        since + Duration::from_millis(at.since(base).min(LONGEST_TIMER_MS))
    }
}

/// A year, in milliseconds: keeps the sum of an instant and a time representable.
const LONGEST_TIMER_MS: u64 = 366 * 24 * 60 * 60 * 1000;

/// Whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// What something has lately taken, after it took `latest` once more.
pub(crate) fn smoothed(usual: Duration, latest: Duration) -> Duration {
    /// The latest time counts for one part in so many.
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
        // The time without a leader does not count.
        clock.resume_from(Timestamp(1007));
        assert_eq!(clock.at(), Timestamp(1007));
        assert!(clock.instant_of(Timestamp(u64::MAX)) > now());
    }
}
