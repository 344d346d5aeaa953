//! A subscription's position in a topic, stored in the subscriber's database.
//!
//! Kafka drops the offsets of a group that has had no member for a week. It then replays the topic,
//! after the subscriber has deleted the records with which it detects duplicates. It also skips
//! deleted records without an error.

use std::{collections::BTreeMap, fmt, ops::Range};

#[derive(Debug)]
pub(super) struct Position {
    /// The cluster id and the topic. The offsets are valid only for this source.
    source: String,
    subscription: String,
    partitions: BTreeMap<i32, PartitionPosition>,
    has_skipped: bool,
}

#[derive(Clone, Copy, Debug)]
struct PartitionPosition {
    /// The offset of the next record.
    next: i64,
    /// The newest timestamp of the records before `next`. A newer record at a lower offset means
    /// that the topic was recreated.
    newest_ms: i64,
}

impl Position {
    /// Restores the position from `stored`, if that belongs to the cluster and topic in `source`.
    pub(super) fn new(source: String, subscription: &str, stored: Option<&str>) -> Self {
        let read = |word: &str| {
            let mut numbers = word.split(':');
            let partition = numbers.next()?.parse().ok()?;
            let (next, newest_ms) = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
            Some((partition, PartitionPosition { next, newest_ms }))
        };
        let words = stored.and_then(|stored| stored.strip_prefix(&source)?.strip_prefix(' '));
        Self {
            partitions: words
                .unwrap_or_default()
                .split(' ')
                .filter_map(read)
                .collect(),
            subscription: subscription.to_owned(),
            has_skipped: false,
            source,
        }
    }

    /// The offset that is expected next.
    pub(super) fn next(&self, partition: i32) -> Option<i64> {
        self.partitions.get(&partition).map(|read| read.next)
    }

    /// Adjusts the position to the offsets that Kafka retains, and logs lost records. A partition
    /// without a position starts at `default_offset`.
    pub(super) fn compare(&mut self, partition: i32, retained: Range<i64>, default_offset: i64) {
        let fresh = PartitionPosition {
            next: default_offset,
            newest_ms: i64::MIN,
        };
        let read = self.partitions.entry(partition).or_insert(fresh);
        let (subscription, source) = (&self.subscription, &self.source);
        if read.next < retained.start {
            let (first, last) = (read.next, retained.start - 1);
            tracing::error!(
                subscription,
                source,
                partition,
                first,
                last,
                "Kafka has deleted records before this subscription read them, so their messages are \
                 lost; raise the topic's retention"
            );
            read.next = retained.start;
        } else if read.next > retained.end {
            tracing::warn!(
                subscription,
                source,
                partition,
                read = read.next,
                end = retained.end,
                "a partition has fewer records than this subscription has read: the topic was created \
                 again, or Kafka has lost records"
            );
            *read = PartitionPosition {
                next: retained.start,
                ..fresh
            };
        }
    }

    /// Advances past a record. Returns false if the record was already handled.
    pub(super) fn advance(&mut self, partition: i32, offset: i64, time_ms: i64) -> bool {
        let known = self.partitions.get(&partition);
        if known.is_some_and(|read| offset < read.next && time_ms <= read.newest_ms) {
            if !std::mem::replace(&mut self.has_skipped, true) {
                tracing::warn!(
                    subscription = self.subscription,
                    source = self.source,
                    partition,
                    offset,
                    "Kafka is redelivering records that this database has already handled, so \
                     they are skipped; to replay them, delete the subscription's row in \
                     accede_position while no agent is running"
                );
            }
            return false;
        }
        let newest_ms = known.map_or(time_ms, |read| read.newest_ms.max(time_ms));
        self.partitions.insert(
            partition,
            PartitionPosition {
                next: offset + 1,
                newest_ms,
            },
        );
        true
    }
}

/// The stored format: `CLUSTER/TOPIC PARTITION:OFFSET:TIMESTAMP …`.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        let mut partitions = self.partitions.iter();
        partitions
            .try_for_each(|(number, read)| write!(f, " {number}:{}:{}", read.next, read.newest_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = "c/t 0:5:1000 2:7:900";

    fn of(source: &str) -> Position {
        Position::new(source.to_owned(), "s", Some(STORED))
    }

    #[test]
    fn stored_position_skips_only_handled_records_of_the_same_topic() {
        assert_eq!(of("c/t").to_string(), STORED);
        assert!(!of("c/t").advance(0, 4, 1000));
        assert!(of("c/t").advance(0, 5, 10), "at the stored position");
        assert!(of("c/t").advance(0, 0, 1001), "the topic was created again");
        assert!(of("c/t").advance(1, 0, 10), "another partition");
        for other in ["d/t", "c/tt", "c/"] {
            assert!(of(other).advance(0, 4, 1000), "{other}");
        }
        let mut shorter = of("c/t");
        shorter.compare(0, 0..3, 0);
        assert!(shorter.advance(0, 0, 10));
    }
}
