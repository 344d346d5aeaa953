//! Sequences of short unique numbers. They reserve a range of numbers (a segment) at a time, and
//! prefetch the next range.

use std::{fmt, ops::Range, pin::Pin, sync::Arc};

use accede_proto::v1::{self, transaction_event, transaction_request::Body};
use tokio::{sync::Mutex, task::JoinHandle, time::Instant};

use crate::{Error, TransactionClient, clock, limits};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type Source =
    dyn Fn(u32) -> Pin<Box<dyn Future<Output = Result<u64, BoxError>> + Send>> + Send + Sync;

/// Hands out unique numbers that increase within a process. Numbers that are unused when the
/// process exits are lost, so there are gaps. Clones share their state.
#[derive(Clone)]
pub struct Sequence {
    source: Arc<Source>,
    most_at_once: u32,
    segments: Arc<Mutex<Segments>>,
}

#[derive(Default)]
struct Segments {
    current: Range<u64>,
    /// The size of the last range of numbers that was reserved, and when it was requested.
    last_fetch: Option<(u32, Instant)>,
    next: Option<JoinHandle<Result<Range<u64>, BoxError>>>,
}

impl TransactionClient {
    /// Returns the coordinator's sequence with this name. Numbers up to and including `above` are
    /// skipped, so 0 starts the sequence at 1. Create it once and reuse it.
    #[must_use]
    pub fn sequence(&self, name: &str, above: u64) -> Sequence {
        let (inner, sequence) = (Arc::clone(&self.inner), name.to_owned());
        Sequence::new(move |count| {
            let doing = format!("allocate numbers from {sequence:?}");
            let (inner, take) = (
                Arc::clone(&inner),
                v1::TakeNumbers {
                    sequence: sequence.clone(),
                    count,
                    above,
                },
            );
            let read = |answer| match answer {
                transaction_event::Body::Numbers(numbers) => Some(numbers.last),
                _ => None,
            };
            async move {
                let last = inner
                    .request(Body::TakeNumbers(take), inner.timeouts.begin, read)
                    .await;
                last.map_err(|failed| failed.into_error(doing))
            }
        })
    }
}

impl Sequence {
    /// Creates a sequence with a custom source. `add` must increment a durable counter by the given
    /// count and return the new value, like `INCRBY` in Redis.
    pub fn new<F, E>(add: impl Fn(u32) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<u64, E>> + Send + 'static,
        E: Into<BoxError>,
    {
        Self {
            source: Arc::new(move |count| {
                let added = add(count);
                Box::pin(async move { added.await.map_err(Into::into) })
            }),
            most_at_once: limits::LARGEST_SEGMENT,
            segments: Arc::default(),
        }
    }

    /// Caps how many numbers are reserved at once, and thus how many are skipped after a restart,
    /// below [`limits::LARGEST_SEGMENT`].
    #[must_use]
    pub fn most_at_once(self, count: u32) -> Self {
        Self {
            most_at_once: count.max(1),
            ..self
        }
    }

    /// Returns the next number. Waits only if the current and the prefetched range of numbers are
    /// both used up.
    ///
    /// # Errors
    /// [`Error::NoNumber`] if the source failed or went backward. The next call tries the source
    /// again.
    pub async fn next(&self) -> Result<u64, Error> {
        let mut segments = self.segments.lock().await;
        if segments.current.is_empty() {
            let was_prefetched = segments.next.is_some();
            let mut next = self.await_next(&mut segments).await;
            if next.is_err() && was_prefetched {
                // The prefetch of the next range may have failed long ago, so fetch once more.
                next = self.await_next(&mut segments).await;
            }
            segments.current = next.map_err(|error| Error::NoNumber {
                reason: error.to_string(),
            })?;
        }
        let number = segments.current.start;
        segments.current.start += 1;
        let size = segments.last_fetch.map_or(0, |(size, _)| u64::from(size));
        // Prefetch the next range of numbers once a tenth of the current range is used, which gives
        // the counter plenty of time to respond.
        if (segments.current.end - segments.current.start).saturating_mul(10) <= size * 9 {
            self.prefetch(&mut segments);
        }
        Ok(number)
    }

    async fn await_next(&self, segments: &mut Segments) -> Result<Range<u64>, BoxError> {
        let next = self.prefetch(segments).await;
        segments.next = None;
        let (next, used) = (
            next?.inspect_err(|_| segments.last_fetch = None)?,
            segments.current.end,
        );
        if next.start < used {
            let text = format!(
                "its source has lost data and gone back to {}; raise it to {used} or more",
                next.start
            );
            return Err(text.into());
        }
        Ok(next)
    }

    fn prefetch<'a>(
        &self,
        segments: &'a mut Segments,
    ) -> &'a mut JoinHandle<Result<Range<u64>, BoxError>> {
        segments.next.get_or_insert_with(|| {
            let now = clock::now();
            let count = match segments.last_fetch {
                None => limits::FIRST_SEGMENT,
                Some((size, at)) if now - at < limits::SEGMENT_LASTS => size.saturating_mul(2),
                Some((size, at)) if now - at > 2 * limits::SEGMENT_LASTS => {
                    (size / 2).max(limits::FIRST_SEGMENT)
                }
                Some((size, _)) => size,
            };
            let count = count.min(self.most_at_once);
            segments.last_fetch = Some((count, now));
            let added = (self.source)(count);
            tokio::spawn(async move {
                let last = added.await?;
                let range = last.checked_sub(count.into()).zip(last.checked_add(1));
                let (before, end) = range.ok_or_else(|| {
                    format!("its source returned {last} for an increment of {count}")
                })?;
                Ok(before + 1..end)
            })
        })
    }
}

impl fmt::Debug for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sequence").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

    use super::*;

    #[derive(Default)]
    struct Counter {
        value: AtomicU64,
        is_down: AtomicBool,
    }

    fn counted() -> (Arc<Counter>, Sequence) {
        let counter = Arc::new(Counter::default());
        let own = Arc::clone(&counter);
        let add = move |count| {
            std::future::ready(if own.is_down.load(Relaxed) {
                Err("it is down")
            } else {
                Ok(own.value.fetch_add(u64::from(count), Relaxed) + u64::from(count))
            })
        };
        (counter, Sequence::new(add))
    }

    async fn expect(sequence: &Sequence, numbers: std::ops::RangeInclusive<u64>) {
        for number in numbers {
            assert_eq!(sequence.next().await.unwrap(), number);
        }
    }

    #[tokio::test]
    async fn current_and_prefetched_ranges_supply_numbers_while_the_counter_is_down() {
        let (counter, sequence) = counted();
        expect(&sequence, 1..=10).await;
        counter.is_down.store(true, Relaxed);
        expect(&sequence, 11..=300).await;
        assert!(
            sequence
                .next()
                .await
                .unwrap_err()
                .to_string()
                .contains("it is down")
        );
        counter.is_down.store(false, Relaxed);
        expect(&sequence, 301..=302).await;
    }

    #[tokio::test]
    async fn sequence_fails_when_its_counter_has_gone_backward() {
        let (counter, sequence) = counted();
        expect(&sequence, 1..=5).await;
        counter.value.store(0, Relaxed);
        let sequence = sequence.most_at_once(10);
        expect(&sequence, 6..=100).await;
        assert!(
            sequence
                .next()
                .await
                .unwrap_err()
                .to_string()
                .contains("gone back")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn reserved_range_shrinks_when_numbers_are_used_slowly() {
        let (counter, sequence) = counted();
        expect(&sequence, 1..=100).await;
        tokio::time::advance(3 * limits::SEGMENT_LASTS).await;
        expect(&sequence, 101..=120).await;
        assert_eq!(counter.value.load(Relaxed), 100 + 200 + 100);
    }
}
