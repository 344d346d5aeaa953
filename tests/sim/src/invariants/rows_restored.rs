//! A rollback restores the rows, and a commit keeps the branches' changes. At the end of a run,
//! each row holds its last committed value.

use std::collections::BTreeMap;

use accede_core::{BranchId, Decision, Effect, Resource, Xid};

use super::Invariant;
use crate::{
    database::{Database, Image},
    oracle::{Facts, Observation},
};

type Row = (Resource, usize);

/// A row change that may still be undone: its transaction is undecided or still rolling back.
struct Open {
    xid: Xid,
    branch: BranchId,
    after: Option<i64>,
    /// The amount added, if the change was made in escrow.
    delta: Option<i64>,
}

impl Open {
    /// Returns the row's value after this change.
    fn on(&self, value: Option<i64>) -> Option<i64> {
        match self.delta {
            Some(delta) => value.map(|value| value + delta),
            None => self.after,
        }
    }
}

pub(super) struct RowsRestored {
    /// Each row's value after the changes of all committed transactions.
    settled: BTreeMap<Row, Option<i64>>,
    open: BTreeMap<Row, Vec<Open>>,
}

impl RowsRestored {
    pub(super) fn new(databases: &[Database]) -> Self {
        let rows = databases.iter().flat_map(|database| {
            (0..database.rows()).map(|row| ((database.resource.clone(), row), database.value(row)))
        });
        Self {
            settled: rows.collect(),
            open: BTreeMap::new(),
        }
    }

    fn committed(&mut self, xid: Xid) {
        for (row, changes) in &mut self.open {
            let own = changes.iter().filter(|change| change.xid == xid);
            let settled = self.settled.entry(row.clone()).or_default();
            *settled = own.fold(*settled, |value, change| change.on(value));
            changes.retain(|change| change.xid != xid);
        }
    }

    fn undone(
        &mut self,
        database: &Resource,
        (xid, branch): (Xid, BranchId),
        images: &[Image],
        found: &[Option<i64>],
    ) -> Result<(), String> {
        for (image, found) in images.iter().zip(found) {
            let row = (database.clone(), image.row);
            let left = self.expected(&row);
            if *found != left {
                return Err(format!(
                    "{xid}: the changes up to branch {} left {left:?} in row {} of \
                     {database}, but its undo finds {found:?}",
                    branch.0, image.row
                ));
            }
            if let Some(changes) = self.open.get_mut(&row) {
                changes.retain(|change| (change.xid, change.branch) != (xid, branch));
                let (expected, restored) = (self.expected(&row), image.restored(*found));
                if expected != restored {
                    return Err(format!(
                        "{xid}: the undo of branch {} writes {restored:?} to row {} of \
                         {database}, which held {expected:?}",
                        branch.0, image.row
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the value that a row should hold: its committed value, plus the changes that may
    /// still be undone.
    fn expected(&self, row: &Row) -> Option<i64> {
        let open = self.open.get(row).into_iter().flatten();
        open.fold(self.settled[row], |value, change| change.on(value))
    }

    fn compare(&self, databases: &[Database]) -> Result<(), String> {
        for database in databases {
            for number in 0..database.rows() {
                let expected = self.settled[&(database.resource.clone(), number)];
                let found = database.value(number);
                if found != expected {
                    return Err(format!(
                        "row {number} of {} holds {found:?}, but the committed value is \
                         {expected:?}",
                        database.resource
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Invariant for RowsRestored {
    fn name(&self) -> &'static str {
        "rows_restored"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::LocalCommit {
                database,
                xid,
                branch,
                images,
                ..
            } => {
                for image in *images {
                    let changes = self
                        .open
                        .entry(((*database).clone(), image.row))
                        .or_default();
                    changes.push(Open {
                        xid: *xid,
                        branch: *branch,
                        after: image.after,
                        delta: image.delta,
                    });
                }
                Ok(())
            }
            Observation::Applied(step) => {
                for effect in step.effects {
                    if let Effect::Decided {
                        xid,
                        decision: Decision::Commit,
                    } = effect
                    {
                        self.committed(*xid);
                    }
                }
                Ok(())
            }
            Observation::Undone {
                database,
                xid,
                branch,
                images,
                found,
            } => self.undone(database, (*xid, *branch), images, found),
            // Every write in the simulation goes through an agent, so an undo must never fail.
            Observation::CannotUndo { xid, branch, why } => Err(format!(
                "{xid}: branch {} cannot be undone: {why}",
                branch.0
            )),
            Observation::Over(databases) => self.compare(databases),
            _ => Ok(()),
        }
    }
}
