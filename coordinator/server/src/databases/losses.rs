//! Notices that a database has lost committed branches, in a failover or a restore, and names their transactions.
//!
//! Each such branch leaves a proof in its database. The leader remembers the latest branches, and the agents audit
//! the new ones every few seconds. A database that goes back in time loses its newest work first, so each audit
//! repeats the last branch of the one before. If anything is missing, the agent asks for all.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use accede_core::{BranchId, DatabaseId, Resource, Xid};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    clock,
    limits::{AUDITED_BRANCHES, LIST_DEFAULT, LOSS_KEPT, UNPROVEN_KEPT},
};

pub(crate) type Key = (Xid, BranchId);

/// The committed branches of one database, in the order in which they have finished.
#[derive(Default)]
struct Journal {
    branches: VecDeque<Key>,
    /// How many of the last ones no audit has got yet.
    unaudited: usize,
}

struct Loss {
    transactions: BTreeSet<Xid>,
    noticed: Instant,
}

#[derive(Default)]
pub(crate) struct Losses {
    journals: Mutex<HashMap<DatabaseId, Journal>>,
    /// When an agent of each resource has last deleted an undo record without a receipt.
    unproven: Mutex<HashMap<Resource, Instant>>,
    found: Mutex<BTreeMap<Resource, Loss>>,
}

impl Losses {
    pub(crate) fn note_proven(&self, database: DatabaseId, branch: Key) {
        let mut journals = self.journals.lock();
        let journal = journals.entry(database).or_default();
        if journal.branches.len() == AUDITED_BRANCHES {
            journal.branches.pop_front();
        }
        journal.branches.push_back(branch);
        journal.unaudited += 1;
    }

    pub(crate) fn note_unproven(&self, resource: &Resource) {
        self.unproven.lock().insert(resource.clone(), clock::now());
    }

    /// Whether a missing receipt may only mean that another agent has carried out the same order before.
    pub(crate) fn lacks_receipts(&self, resource: &Resource) -> bool {
        let unproven = self.unproven.lock().get(resource).copied();
        unproven.is_some_and(|at| clock::now() < at + UNPROVEN_KEPT)
    }

    /// The branches for an audit, apart from those whose XIDs are from before `earliest_ms`.
    pub(crate) fn due(&self, database: DatabaseId, wants_all: bool, earliest_ms: u64) -> Vec<Key> {
        let mut journals = self.journals.lock();
        let Some(journal) = journals.get_mut(&database) else {
            return Vec::new();
        };
        let unaudited = std::mem::take(&mut journal.unaudited);
        let count = if wants_all { usize::MAX } else { unaudited + 1 };
        let latest = journal.branches.iter().rev();
        let recent = latest.filter(|(xid, _)| xid.time_ms() >= earliest_ms);
        recent.take(count).copied().collect()
    }

    /// Leaves these branches out of later audits.
    pub(crate) fn forget(&self, database: DatabaseId, branches: &BTreeSet<Key>) {
        if let Some(journal) = self.journals.lock().get_mut(&database) {
            journal.branches.retain(|it| !branches.contains(it));
        }
    }

    /// Returns whether the loss is news.
    pub(crate) fn note_lost(&self, resource: &Resource, (xid, branch): Key) -> bool {
        let (mut found, now) = (self.found.lock(), clock::now());
        let loss = found.entry(resource.clone()).or_insert(Loss {
            transactions: BTreeSet::new(),
            noticed: now,
        });
        let is_new = loss.transactions.insert(xid);
        if is_new {
            loss.noticed = now;
            tracing::error!(
                %xid,
                branch = branch.0,
                %resource,
                "a database has lost a branch of a committed transaction; redo its changes by hand"
            );
        }
        is_new
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let (mut found, now) = (self.found.lock(), clock::now());
        found.retain(|_, loss| now < loss.noticed + LOSS_KEPT);
        let describe = |(resource, loss): (&Resource, &Loss)| {
            let first = loss.transactions.iter().take(LIST_DEFAULT);
            format!(
                "{resource:?} has lost its part of committed transactions in a failover or a restore \
                 ({} in all): {}. The coordinator's log names each; redo their changes by hand, as in \
                 docs/operations/troubleshooting.md",
                loss.transactions.len(),
                Vec::from_iter(first.map(Xid::to_string)).join(", ")
            )
        };
        found.iter().map(describe).collect()
    }
}
