//! Works out who blocks whom from one reading of `pg_locks`.
//!
//! `pg_blocking_pids` would stop the lock manager once per waiter, takes quadratic time for a long
//! queue, and does not tell prepared transactions apart.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use crate::limits;

/// PostgreSQL's lock modes, each with the modes that it conflicts with. The first mode is the
/// highest bit.
const MODES: [(&str, u8); 8] = [
    ("AccessShareLock", 0b0000_0001),
    ("RowShareLock", 0b0000_0011),
    ("RowExclusiveLock", 0b0000_1111),
    ("ShareUpdateExclusiveLock", 0b0001_1111),
    ("ShareLock", 0b0011_0111),
    ("ShareRowExclusiveLock", 0b0011_1111),
    ("ExclusiveLock", 0b0111_1111),
    ("AccessExclusiveLock", 0b1111_1111),
];

/// A row of `pg_locks`.
#[derive(Clone, Debug, Default)]
pub(super) struct Lock {
    /// 0 for a prepared transaction.
    pub(super) pid: i32,
    pub(super) virtual_transaction: String,
    /// All columns that identify what is locked.
    pub(super) object: String,
    pub(super) kind: String,
    pub(super) mode: String,
    pub(super) is_granted: bool,
    pub(super) relation: Option<String>,
    pub(super) transaction: Option<String>,
    /// The two keys of a lock that marks a held session.
    pub(super) mark: Option<(i64, i64)>,
    pub(super) waited_ms: i64,
}

impl Lock {
    /// Identifies the local transaction that holds or awaits the lock.
    pub(super) fn owner(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.pid, &self.virtual_transaction).hash(&mut hasher);
        hasher.finish()
    }

    /// The bit of the lock's mode, and those of the modes that it conflicts with.
    fn bits(&self) -> (u8, u8) {
        let place = MODES.iter().position(|(name, _)| *name == self.mode);
        place.map_or((0, 0), |place| (0x80 >> place, MODES[place].1))
    }
}

/// The blockers of each waiter, by [`Lock::owner`].
pub(super) type Blockers = BTreeMap<u64, BTreeSet<u64>>;

/// Finds the holders that each waiter conflicts with. A waiter without any is only behind others in
/// the queue, whose order `pg_locks` does not show.
pub(super) fn holders(locks: &[Lock]) -> Blockers {
    let (granted, awaited): (Vec<&Lock>, Vec<&Lock>) =
        locks.iter().partition(|lock| lock.is_granted);
    let mut held: HashMap<&str, Vec<(u64, u8)>> = HashMap::new();
    for lock in granted {
        let holders = held.entry(&lock.object).or_default();
        holders.push((lock.owner(), lock.bits().0));
    }
    let most = per_waiter(awaited.len());
    let of_lock = |lock: &&Lock| {
        let (waiter, conflicts) = (lock.owner(), lock.bits().1);
        let holders = held.get(&*lock.object).into_iter().flatten();
        let holders = holders.filter(|(holder, mode)| *holder != waiter && mode & conflicts != 0);
        let holders = holders.map(|(holder, _)| *holder).take(most);
        (waiter, holders.collect())
    };
    let mut blockers: Blockers = awaited.iter().map(of_lock).collect();
    // The first waiter for a row holds its tuple lock, and the others wait for that. Skip the first
    // waiter, because rolling it back would end no deadlock.
    for lock in awaited.iter().filter(|lock| lock.kind == "tuple") {
        let behind = |first: &u64| match blockers.get(first) {
            Some(holders) if !holders.is_empty() => holders.clone(),
            _ => BTreeSet::from([*first]),
        };
        let holders = blockers[&lock.owner()].iter().flat_map(behind);
        let holders = holders.take(most).collect();
        blockers.insert(lock.owner(), holders);
    }
    blockers
}

/// How many blockers of one waiter fit into a report.
pub(super) fn per_waiter(waiters: usize) -> usize {
    (limits::REPORTED_BLOCKERS / waiters.max(1)).max(1)
}

/// The owners in `start`, those that they wait for, and then those that wait for them, directly or
/// indirectly. Owners that neither wait nor block are left out.
pub(super) fn around(blockers: &Blockers, start: &BTreeSet<u64>) -> Vec<u64> {
    let mut waiters = Blockers::new();
    for (waiter, ahead) in blockers {
        for blocker in ahead {
            waiters.entry(*blocker).or_default().insert(*waiter);
        }
    }
    let (ahead, behind) = (reachable(blockers, start), reachable(&waiters, start));
    let all = ahead.iter().chain(behind.difference(&ahead)).copied();
    all.filter(|owner| blockers.contains_key(owner) || waiters.contains_key(owner))
        .collect()
}

fn reachable(edges: &Blockers, start: &BTreeSet<u64>) -> BTreeSet<u64> {
    let (mut seen, mut open) = (start.clone(), Vec::from_iter(start));
    while let Some(owner) = open.pop() {
        let next = edges.get(owner).into_iter().flatten();
        open.extend(next.filter(|next| seen.insert(**next)));
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(pid: i32, kind: &str, mode: &str, is_granted: bool) -> Lock {
        Lock {
            pid,
            object: kind.to_owned(),
            kind: kind.to_owned(),
            mode: mode.to_owned(),
            is_granted,
            ..Lock::default()
        }
    }

    fn owners<const N: usize>(pids: [i32; N]) -> BTreeSet<u64> {
        pids.map(|pid| lock(pid, "", "", true).owner()).into()
    }

    #[test]
    fn lock_modes_conflict_symmetrically() {
        let bits = MODES.map(|(mode, _)| lock(1, "", mode, true).bits());
        for (one, other) in bits.iter().flat_map(|one| bits.map(|other| (one, other))) {
            assert_eq!(one.0 & other.1 == 0, other.0 & one.1 == 0);
        }
    }

    #[test]
    fn waiter_is_blocked_only_by_others_whose_mode_conflicts() {
        let locks = [
            lock(1, "relation", "AccessShareLock", true),
            lock(2, "relation", "RowExclusiveLock", true),
            lock(3, "relation", "RowExclusiveLock", true),
            lock(3, "relation", "ShareLock", false),
            lock(4, "relation", "RowExclusiveLock", false),
        ];
        let blockers = holders(&locks);
        assert_eq!(blockers[&locks[3].owner()], owners([2]));
        assert_eq!(blockers[&locks[4].owner()], owners([]));
    }

    #[test]
    fn thousand_waiters_for_a_row_are_all_blocked_by_its_holder() {
        let mut locks = vec![
            lock(1, "transactionid", "ExclusiveLock", true),
            lock(2, "tuple", "ExclusiveLock", true),
            lock(2, "transactionid", "ShareLock", false),
        ];
        locks.extend((3..1_002).map(|pid| lock(pid, "tuple", "ExclusiveLock", false)));
        let blockers = holders(&locks);
        assert_eq!(blockers.len(), 1_000);
        assert!(blockers.values().all(|ahead| *ahead == owners([1])));
    }

    #[test]
    fn waits_that_involve_no_global_transaction_are_left_out() {
        let edges = [(1, 2), (2, 3), (4, 1), (5, 4), (6, 3), (7, 8)];
        let blockers = edges.map(|(waiter, blocker)| (waiter, BTreeSet::from([blocker])));
        let found = around(&blockers.into(), &BTreeSet::from([1, 9]));
        assert_eq!(found, [1, 2, 3, 4, 5]);
    }
}
