//! The rows that held sessions have changed, and that no search finds before their commit.

use std::collections::{HashMap, VecDeque};

use accede_core::{
    BranchStatus, Decision, Mode, Resource, State, Status, TableId, Transaction, Walk, Xid,
};
use accede_proto::{
    rows::Changes,
    v1::{RowSet, writers::Hider},
};
use tokio::time::Instant;

use super::micros;
use crate::limits::COMMITS_REMEMBERED;

/// What one transaction has changed in one resource.
struct Hidden {
    xid: Xid,
    resource: Resource,
    reported: Instant,
    is_assumed: bool,
    changes: Changes,
    /// Its entries in [`HiddenRows::counts`].
    tables: Vec<TableId>,
}

pub(super) struct HiddenRows {
    open: HashMap<Xid, Vec<Hidden>>,
    /// How many of those have changed each table.
    counts: HashMap<TableId, usize>,
    /// Each with the time at which its rows were known to be visible.
    committed: VecDeque<(Instant, Hidden)>,
    committed_weight: usize,
    /// `committed` has all from after this time.
    pub(super) complete_since: Instant,
}

/// Stands for a change of unknown tables, as the empty name does for a change of any table.
pub(super) fn unknown_table(resource: &Resource) -> TableId {
    TableId::new(resource, b"\0")
}

/// Whether a transaction may still commit rows of a resource that are not yet visible.
pub(crate) fn hides_rows(transaction: &Transaction, resource: &Resource) -> bool {
    let mut branches = transaction.branches().iter();
    transaction.decision() != Some(Decision::RollBack)
        && branches.any(|it| {
            (it.resource(), it.mode()) == (resource, Mode::Xa)
                && !it.status().is_over()
                && it.status() != BranchStatus::Stuck
        })
}

impl HiddenRows {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            open: HashMap::new(),
            counts: HashMap::new(),
            committed: VecDeque::new(),
            committed_weight: 0,
            complete_since: now,
        }
    }

    /// Assumes the worst of the branches that have reported to an earlier leader.
    pub(super) fn take_over(&mut self, state: &State, now: Instant) {
        let statuses = [
            Status::Active,
            Status::PreCommitted,
            Status::Committing,
            Status::Delegated,
            Status::Stuck(Decision::Commit),
        ];
        for transaction in state.transactions_in(&statuses, Walk::Up(None)) {
            let branches = transaction.branches().iter();
            for branch in branches.filter(|it| it.mode() == Mode::Xa) {
                let everything = Vec::from_iter(RowSet::in_all_forms(""));
                self.add((transaction, branch.resource()), everything, now);
            }
        }
        for hidden in self.open.values_mut().flatten() {
            hidden.is_assumed = true;
        }
    }

    /// Returns the tables of the new rows.
    pub(super) fn add(
        &mut self,
        (transaction, resource): (&Transaction, &Resource),
        rows: Vec<RowSet>,
        now: Instant,
    ) -> Vec<TableId> {
        if !hides_rows(transaction, resource) {
            return Vec::new();
        }
        let id = |set: &RowSet| match &*set.table {
            "" => unknown_table(resource),
            table => TableId::new(resource, table.as_bytes()),
        };
        let mut tables = Vec::from_iter(rows.iter().map(id));
        tables.push(TableId::new(resource, b""));
        tables.dedup();
        let own = self.open.entry(transaction.xid()).or_default();
        let position = own.iter().position(|it| it.resource == *resource);
        let hidden = match position {
            Some(position) => &mut own[position],
            None => own.push_mut(Hidden {
                xid: transaction.xid(),
                resource: resource.clone(),
                reported: now,
                is_assumed: false,
                changes: Changes::default(),
                tables: Vec::new(),
            }),
        };
        hidden.changes.extend(rows);
        for table in &tables {
            if !hidden.tables.contains(table) {
                hidden.tables.push(*table);
                *self.counts.entry(*table).or_default() += 1;
            }
        }
        tables
    }

    pub(super) fn has_transaction(&self, xid: Xid) -> bool {
        self.open.contains_key(&xid)
    }

    pub(super) fn has_table(&self, resource: &Resource, table: TableId) -> bool {
        self.counts.contains_key(&table) || self.counts.contains_key(&unknown_table(resource))
    }

    /// Removes the changes that a transaction no longer hides. Returns their resources and tables.
    pub(super) fn settle(
        &mut self,
        state: &State,
        xid: Xid,
        now: Instant,
    ) -> Vec<(Resource, Vec<TableId>)> {
        let (transaction, mut settled) = (state.transaction(xid), Vec::new());
        let mut own = self.open.remove(&xid).unwrap_or_default();
        let has_ended =
            |it: &mut Hidden| !transaction.is_some_and(|own| hides_rows(own, &it.resource));
        for mut hidden in own.extract_if(.., has_ended) {
            for table in &hidden.tables {
                if let Some(count @ 2..) = self.counts.remove(table) {
                    self.counts.insert(*table, count - 1);
                }
            }
            settled.push((hidden.resource.clone(), std::mem::take(&mut hidden.tables)));
            if transaction.and_then(Transaction::decision) != Some(Decision::RollBack) {
                self.committed_weight += hidden.changes.weight();
                self.committed.push_back((now, hidden));
            }
        }
        if !own.is_empty() {
            self.open.insert(xid, own);
        }
        let (max_age, max_weight) = COMMITS_REMEMBERED;
        while let Some((at, oldest)) = (self.committed)
            .pop_front_if(|(at, _)| now - *at > max_age || self.committed_weight > max_weight)
        {
            self.committed_weight -= oldest.changes.weight();
            self.complete_since = at;
        }
        settled
    }

    /// The transactions that hide some of these rows, or have committed them after the time `since`.
    pub(super) fn hiders(
        &self,
        (state, resource): (&State, &Resource),
        rows: &[RowSet],
        (since, now): (Instant, Instant),
    ) -> Vec<Hider> {
        let open = self.open.values().flatten().map(|hidden| (None, hidden));
        let recent = self
            .committed
            .iter()
            .rev()
            .take_while(|(at, _)| *at >= since);
        let hider = |(visible, hidden): (Option<Instant>, &Hidden)| {
            let sets = hidden.changes.sets();
            let searched = rows
                .iter()
                .find(|it| sets.iter().any(|set| set.overlaps(it)))?;
            Some(Hider {
                xid: hidden.xid.get(),
                table: searched.table.clone(),
                is_assumed: hidden.is_assumed,
                age_us: micros(now - hidden.reported),
                visible_us_ago: visible.map(|at| micros(now - at)),
                is_committing: state.transaction(hidden.xid).is_some_and(|it| {
                    it.status() == Status::Delegated || it.decision() == Some(Decision::Commit)
                }),
            })
        };
        open.chain(recent.map(|(at, hidden)| (Some(*at), hidden)))
            .filter(|(_, hidden)| hidden.resource == *resource)
            .filter_map(hider)
            .collect()
    }
}
