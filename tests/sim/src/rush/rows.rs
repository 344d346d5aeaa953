//! The locks on the rows of a rush: the database's, and the coordinator's.

use std::collections::{BTreeMap, VecDeque};

use accede_core::{
    Resource, Xid,
    turn_queues::{Row, Transactions},
};

/// A session of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Locker {
    Client(usize),
    Outsider { until: u64 },
}

impl Locker {
    pub(super) fn session(self) -> i64 {
        match self {
            Self::Client(number) => number as i64 + 1,
            Self::Outsider { .. } => i64::MAX,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Locks {
    /// The first has the row, and the others wait.
    in_database: VecDeque<Locker>,
    owner: Option<Xid>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Active,
    WaitsForRow(usize),
    Undoing,
}

#[derive(Debug)]
pub(super) struct Rows {
    locks: Vec<Locks>,
    /// The transactions that have not ended.
    open: BTreeMap<Xid, Status>,
}

impl Rows {
    pub(super) fn new(count: usize) -> Self {
        Self {
            locks: vec![Locks::default(); count],
            open: BTreeMap::new(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.locks.len()
    }

    pub(super) fn name(row: usize) -> Row {
        Row {
            resource: "shop".into(),
            key: [row as u8].into(),
        }
    }

    /// Queues for the database's lock, and returns whether the session has it.
    pub(super) fn lock(&mut self, row: usize, locker: Locker) -> bool {
        let queue = &mut self.locks[row].in_database;
        if !queue.contains(&locker) {
            queue.push_back(locker);
        }
        queue.front() == Some(&locker)
    }

    pub(super) fn unlock(&mut self, row: usize, locker: Locker) {
        self.locks[row].in_database.retain(|other| *other != locker);
    }

    pub(super) fn blockers(&self, row: usize, locker: Locker) -> Vec<i64> {
        let ahead = self.locks[row]
            .in_database
            .iter()
            .take_while(|other| **other != locker);
        ahead.map(|other| other.session()).collect()
    }

    pub(super) fn pause(&mut self, row: usize, until: u64) {
        self.lock(row, Locker::Outsider { until });
    }

    pub(super) fn end_pauses(&mut self, now: u64) {
        let is_over =
            |locker: &Locker| matches!(locker, Locker::Outsider { until } if now >= *until);
        for locks in &mut self.locks {
            locks.in_database.retain(|locker| !is_over(locker));
        }
    }

    pub(super) fn begin(&mut self, xid: Xid) {
        self.open.insert(xid, Status::Active);
    }

    /// Takes the row lock, or returns its owner.
    pub(super) fn register(&mut self, row: usize, xid: Xid) -> Result<(), Xid> {
        let owner = *self.locks[row].owner.get_or_insert(xid);
        let status = if owner == xid {
            Status::Active
        } else {
            Status::WaitsForRow(row)
        };
        self.open.insert(xid, status);
        if owner == xid { Ok(()) } else { Err(owner) }
    }

    pub(super) fn roll_back(&mut self, xid: Xid) {
        self.open.insert(xid, Status::Undoing);
    }

    pub(super) fn is_undoing(&self, xid: Xid) -> bool {
        self.open.get(&xid) == Some(&Status::Undoing)
    }

    pub(super) fn end(&mut self, xid: Xid) {
        self.open.remove(&xid);
        for locks in &mut self.locks {
            locks.owner.take_if(|owner| *owner == xid);
        }
    }
}

impl Transactions for Rows {
    fn owner(&self, row: &Row) -> Option<Xid> {
        self.locks[usize::from(row.key[0])].owner
    }

    fn is_decided(&self, xid: Xid) -> bool {
        self.is_undoing(xid) || !self.open.contains_key(&xid)
    }

    fn is_over(&self, xid: Xid, _: &Resource) -> bool {
        !self.open.contains_key(&xid)
    }

    fn waits_for(&self, xid: Xid) -> Vec<Xid> {
        match self.open.get(&xid) {
            Some(Status::WaitsForRow(row)) => Vec::from_iter(self.locks[*row].owner),
            _ => Vec::new(),
        }
    }
}
