//! Tests number sequences, and the worker leases of processes that generate time-ordered ids.

use super::*;

impl World {
    pub(super) fn numbers(&mut self, sequence: &str, count: u32, above: u64) -> Reply {
        self.apply(Command::TakeNumbers(TakeNumbers {
            sequence: sequence.into(),
            count,
            above,
        }))
    }
}

#[test]
fn sequence_numbers_only_increase() {
    let mut w = World::new();
    for (name, count, above, last) in [
        ("a", 10, 0, 10),
        ("b", 1, 0, 1),
        ("a", 5, 100, 105),
        ("a", 5, 50, 110),
    ] {
        assert_eq!(w.numbers(name, count, above), Reply::Numbers { last });
    }
    for (name, count, above) in [
        ("", 1, 0),
        ("a", 0, 0),
        ("a", u32::MAX, 0),
        ("a", 1, u64::MAX),
        ("a", 1, u64::MAX >> 1),
    ] {
        assert!(matches!(w.numbers(name, count, above), Reply::Refused(_)));
    }
    assert_eq!(w.numbers("a", 1, 0), Reply::Numbers { last: 111 });
}

#[test]
fn leases_for_time_ordered_ids_start_at_the_current_time_despite_frequent_restarts() {
    let mut w = World::new();
    let mut workers = Vec::new();
    for life in 0..6 {
        let process = ProcessId(100 + life);
        let Reply::Leased(lease) = w.apply(Command::LeaseForIds(process)) else {
            panic!("a lease is granted");
        };
        assert_eq!(lease.floor_ms, w.at);
        workers.push(lease.worker);
        w.apply(Command::EndLease(EndLease {
            process,
            worker: lease.worker,
        }));
        w.pass(limits::LEASE_RANGE_MS / 3);
    }
    assert_eq!(
        workers[..3],
        workers[3..],
        "worker ids are reused once their ranges have passed"
    );
}
