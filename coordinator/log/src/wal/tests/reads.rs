//! Tests reading entries that were evicted from the cache.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::wal::locations::WrittenEntry;

/// Opens a log whose segments are so large that the index splits each into several runs of entries.
fn open_with_large_segments(fs: &SimFs) -> Wal {
    let mut config = config(fs);
    config.segment_bytes = 128 * 1024;
    Wal::inline(recover::open(&config, RunMode::Inline).unwrap().writer)
}

fn mark(entry: &LogEntry) -> Mark {
    Mark {
        term: entry.term,
        index: entry.index,
    }
}

#[derive(Clone, Debug)]
enum Change {
    /// Appends entries with this term and these sizes. Terms may decrease and recur with different
    /// payloads.
    Append(u64, Vec<usize>),
    /// Truncates this many entries from the end.
    Truncate(usize),
    /// Purges this many entries from the start, possibly more than exist.
    Purge(usize),
    Restart,
}

fn change() -> impl Strategy<Value = Change> {
    let size = prop_oneof![30 => 0..300_usize, 1 => 5_000..40_000_usize];
    let term = prop_oneof![4 => Just(1), 1 => 1..3_u64];
    prop_oneof![
        6 => (term, prop::collection::vec(size, 1..60)).prop_map(|(term, sizes)| Change::Append(term, sizes)),
        2 => (1..40_usize).prop_map(Change::Truncate),
        1 => (1..120_usize).prop_map(Change::Purge),
        1 => Just(Change::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn range_reads_match_a_model_after_random_appends_truncations_and_purges(
        changes in prop::collection::vec((change(), 0..200_u64, 0..200_u64), 1..40),
    ) {
        let mut fs = SimFs::new(1);
        let mut wal = open_with_large_segments(&fs);
        let (mut live, mut purged) = (Vec::<LogEntry>::new(), None::<Mark>);
        for (round, (change, skip, count)) in changes.into_iter().enumerate() {
            let first = purged.map_or(0, |mark| mark.index + 1);
            match change {
                Change::Append(term, sizes) => {
                    let fresh: Vec<_> = (first + live.len() as u64..).zip(sizes).map(|(index, size)| LogEntry {
                        payload: vec![round as u8; size].into(),
                        ..entry(term, index, 0)
                    }).collect();
                    live.extend(fresh.clone());
                    prop_assert!(append(&wal, fresh));
                    wal.save_committed(purged);
                }
                Change::Truncate(count) => {
                    live.truncate(live.len().saturating_sub(count));
                    block_on_ready(wal.truncate(live.last().map(mark).or(purged))).unwrap();
                }
                Change::Purge(count) => {
                    // The purge position must never decrease, so always give it the highest term
                    // that this test uses.
                    let upto = Mark { term: 2, index: first + count as u64 - 1 };
                    live.retain(|entry| entry.index > upto.index);
                    purged = Some(upto);
                    block_on_ready(wal.purge(upto)).unwrap();
                }
                Change::Restart => {
                    drop(wal);
                    fs = fs.kill();
                    wal = open_with_large_segments(&fs);
                }
            }
            let range = first + skip..first + skip + count;
            let expected = live.iter().filter(|entry| range.contains(&entry.index));
            prop_assert!(expected.eq(&wal.read(range.clone()).unwrap()), "{range:?}");
            prop_assert!(all(&wal) == live);
            prop_assert_eq!(wal.shared.memory.lock().last(), live.last().map(mark).or(purged));
        }
    }
}

#[test]
fn many_small_entries_use_little_memory_and_are_read_in_chunks() {
    let wal = open_with_large_segments(&SimFs::new(2));
    let entries: Vec<_> = (0..20_000).map(|index| entry(1, index, 8)).collect();
    for batch in entries.chunks(10) {
        assert!(append(&wal, batch.to_vec()));
    }
    let (extents, cached) = wal.shared.memory.lock().kept();
    assert!(extents < 40 && cached < 100, "{extents}, {cached}");
    let mut read = Vec::new();
    while read.len() < entries.len() {
        let rest = read.len() as u64..20_000;
        let piece = wal.shared.memory.lock().limited(rest, 100_000);
        assert!((1..4_000).contains(&(piece.end - piece.start)), "{piece:?}");
        read.extend(wal.read(piece).unwrap());
    }
    assert_eq!(read, entries);
}

#[test]
fn write_that_completes_after_its_entry_was_truncated_is_ignored() {
    let wal = open_with_large_segments(&SimFs::new(3));
    assert!(append(&wal, vec![entry(1, 0, 8)]));
    let mut memory = wal.shared.memory.lock();
    memory.append(entry(1, 1, 8)).unwrap();
    memory.truncate(Some(0));
    memory.append(entry(2, 1, 9_000)).unwrap();
    let truncated = WrittenEntry {
        index: 1,
        term: 1,
        offset: 8_000,
        bytes: 40,
    };
    memory.written(1, &[truncated]);
    let read = memory.fetch(0..2).unwrap().read().unwrap();
    assert_eq!(read, [entry(1, 0, 8), entry(2, 1, 9_000)]);
}

#[test]
fn damage_after_startup_is_reported_with_segment_and_offset() {
    let (fs, entries) = filled(4, 200, 300);
    let wal = open(&fs).unwrap();
    let (offset, ..) = records(&fs)[5];
    fs.damage(&segment(1), |content| content[offset + 40] ^= 1)
        .unwrap();
    assert_eq!(
        wal.read(5..6).unwrap_err().to_string(),
        format!("entries 5 to 5 in segment 1, at byte {offset}: the checksum does not match")
    );
    assert_eq!(wal.read(100..200).unwrap(), entries[100..]);
}
