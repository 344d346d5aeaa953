//! Tests recovery from a damaged last write.

use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::wal::tail::Copies;

fn open_as_member(fs: &SimFs) -> Wal {
    let (opened, tail) = recover::read(&config(fs), RunMode::Inline).unwrap();
    tail.repair(&opened.writer.shared, Copies::Elsewhere)
        .unwrap();
    Wal::inline(opened.writer)
}

fn is_truncated(wal: &Wal) -> bool {
    wal.shared.is_truncated.load(Relaxed)
}

/// Returns the byte range of the last write in a log of `count` entries, which are sized so that
/// their records have no padding.
fn last_write(count: u64) -> std::ops::Range<usize> {
    let found = records(&filled(1, count, 24).0);
    let (_, end, start) = found[found.len() - 1];
    start as usize..end
}

#[test]
fn killed_single_node_refuses_a_damaged_last_write_and_leaves_it_unchanged() {
    let write = last_write(6);
    let flips = write.clone().map(|at| (at, false));
    for (at, zeroes_the_rest) in flips.chain((4096..write.end).step_by(8).map(|at| (at, true))) {
        let (fs, _) = filled(1, 6, 24);
        fs.damage(&segment(1), |content| {
            if zeroes_the_rest {
                content[at..].fill(0)
            } else {
                content[at] ^= 1
            }
        })
        .unwrap();
        let before = fs::read_file(&fs, &segment(1)).unwrap();
        for _ in 0..2 {
            let error = open(&fs).err().unwrap_or_else(|| panic!("byte {at} opens"));
            assert!(
                matches!(error, OpenError::DamagedEnd { .. }),
                "byte {at}: {error}"
            );
        }
        assert_eq!(fs::read_file(&fs, &segment(1)).unwrap(), before);
    }
}

#[test]
fn member_detects_any_corrupt_byte_in_the_last_write() {
    for count in [4, 6] {
        for at in last_write(count) {
            for fill in [filled, filled_then_power_failure] {
                let (fs, entries) = fill(1, count, 24);
                fs.damage(&segment(1), |content| content[at] ^= 1).unwrap();
                let wal = open_as_member(&fs);
                assert!(
                    is_truncated(&wal) && all(&wal).len() < entries.len(),
                    "byte {at}"
                );
            }
        }
    }
}

#[test]
fn truncation_flag_persists_until_the_log_has_caught_up() {
    let (mut fs, _) = filled(2, 6, 24);
    fs.damage(&segment(1), |content| content[last_write(6).start] ^= 1)
        .unwrap();
    for index in 3..5 {
        let wal = open_as_member(&fs);
        assert!(is_truncated(&wal) && append(&wal, vec![entry(1, index, 24)]));
        fs = fs.crash();
    }
    block_on_ready(open_as_member(&fs).caught_up()).unwrap();
    assert!(!is_truncated(&open_as_member(&fs.crash_losing_all())));
}

#[test]
fn vote_survives_damage_to_its_record() {
    let (mut fs, _) = filled(3, 6, 24);
    let vote = Vote {
        term: 4,
        node: 2,
        committed: false,
    };
    block_on_ready(open(&fs).unwrap().save_vote(vote)).unwrap();
    fs = fs.crash_losing_all();
    fs.damage(&segment(1), |content| content[last_write(6).end..].fill(0))
        .unwrap();
    for _ in 0..2 {
        assert_eq!(open_as_member(&fs).shared.memory.lock().vote, Some(vote));
        fs = fs.crash_losing_all();
    }
}

/// If old records in a reused segment file counted as a torn write, every power failure would make
/// members truncate their logs, which restricts their voting.
#[test]
fn stale_records_in_a_recycled_segment_do_not_count_as_a_torn_write() {
    let mut fs = SimFs::new(4);
    for index in 0..200 {
        let wal = open_as_member(&fs);
        assert!(!is_truncated(&wal), "before entry {index}");
        assert!(append(&wal, vec![entry(1, index, 500 + index as usize)]));
        if index % 20 == 19 {
            block_on_ready(wal.purge(Mark { term: 1, index })).unwrap();
        }
        fs = fs.crash_losing_all();
    }
}

/// Returns the contents of the `damaged-*.bin` files, to which recovery copies unreadable writes,
/// oldest first.
fn saved(fs: &SimFs) -> Vec<Vec<u8>> {
    let dir = Path::new("/data");
    let names = fs.list(dir).unwrap().into_iter();
    let names = names.filter(|name| name.starts_with("damaged-") && name.ends_with(".bin"));
    names
        .map(|name| fs::read_file(fs, &dir.join(name)).unwrap())
        .collect()
}

/// Flips a bit of the last write, and returns that write.
fn damage_the_last_write(fs: &SimFs) -> Vec<u8> {
    let write = last_write(4);
    fs.damage(&segment(1), |content| content[write.start] ^= 1)
        .unwrap();
    fs::read_file(fs, &segment(1)).unwrap()[write].to_vec()
}

fn settle_as_member(fs: &SimFs) -> Result<(), OpenError> {
    let (opened, tail) = recover::read(&config(fs), RunMode::Inline)?;
    tail.repair(&opened.writer.shared, Copies::Elsewhere)
}

#[test]
fn damaged_write_is_saved_completely_despite_power_failure_during_recovery() {
    for operations in 0.. {
        let (fs, _) = filled(operations, 4, 24);
        let write = damage_the_last_write(&fs);
        fs.set_faults(Faults {
            power_off_at: Some(fs.operations() + operations),
            ..Faults::default()
        });
        let completed = settle_as_member(&fs).is_ok();
        let fs = fs.crash();
        fs.set_faults(Faults::default());
        assert!(is_truncated(&open_as_member(&fs)));
        let copies = saved(&fs.crash_losing_all());
        assert!(copies[0].starts_with(&write), "operation {operations}");
        if completed {
            assert_eq!(copies.len(), 1);
            break;
        }
    }
}

#[test]
fn recovery_keeps_copies_of_only_the_newest_damaged_writes() {
    let (mut fs, _) = filled(1, 4, 24);
    for round in 1..=12 {
        fs.damage(&segment(1), |content| content[last_write(4).end] = round)
            .unwrap();
        settle_as_member(&fs).unwrap();
        fs = fs.crash_losing_all();
    }
    let rounds: Vec<u8> = saved(&fs).iter().map(|copy| copy[0]).collect();
    assert_eq!(rounds, [5, 6, 7, 8, 9, 10, 11, 12]);
}

#[test]
fn full_disk_lets_recovery_erase_a_torn_write_without_a_copy_but_not_a_damaged_durable_one() {
    for ((fs, _), starts) in [
        (filled(1, 4, 24), false),
        (filled_then_power_failure(1, 4, 24), true),
    ] {
        damage_the_last_write(&fs);
        let before = fs::read_file(&fs, &segment(1)).unwrap();
        let used = u64::MAX - fs.available_bytes(Path::new("/data")).unwrap();
        fs.set_faults(Faults {
            capacity: Some(used),
            ..Faults::default()
        });
        assert_eq!(settle_as_member(&fs).is_ok(), starts);
        assert_eq!(fs::read_file(&fs, &segment(1)).unwrap() == before, !starts);
        assert!(saved(&fs).is_empty());
    }
}
