//! A row's intermediate states within one branch.
//!
//! Two rows that swap positions in a list go through a third position. A company is inserted before
//! its owner, and is updated to reference the owner afterwards. An undo that knew only the first
//! and last state of each row would violate the constraints that forced these steps.

use super::{image::RowImage, table::Table};

/// Those changes of a row that a constraint could notice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowHistory {
    /// The order of the first one, which led away from the state before the branch.
    pub(crate) began: u32,
    /// The states between them, in the order of time.
    pub(crate) states: Vec<State>,
}

/// A row between two changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// `None`: it was not there.
    pub(crate) image: Option<RowImage>,
    /// The order of the change that ended it.
    pub(crate) left: u32,
}

impl RowHistory {
    /// One that begins with this change.
    pub(super) fn from(order: u32) -> Self {
        Self {
            began: order,
            states: Vec::new(),
        }
    }

    /// Another change of the row. `from`: what the row was until then.
    pub(super) fn advance(&mut self, order: u32, from: Option<&RowImage>) {
        if self.began == 0 {
            self.began = order;
        } else {
            self.states.push(State {
                image: from.cloned(),
                left: order,
            });
        }
    }

    /// Takes back the changes after the one with this order.
    pub(super) fn truncate_after(&mut self, order: u32) {
        while self.states.last().is_some_and(|state| state.left > order) {
            self.states.pop();
        }
        if self.began > order {
            self.began = 0;
        }
    }

    /// Whether the order of a row's net change says the same.
    pub(super) fn is_implied_by(&self, order: u32) -> bool {
        self.states.is_empty() && (self.began == 0 || self.began == order)
    }
}

/// Whether a unique index or a foreign key may notice this change.
pub(super) fn affects_constraints(
    table: &Table,
    before: Option<&RowImage>,
    after: Option<&RowImage>,
) -> bool {
    let mut constrained = table
        .unique
        .iter()
        .flat_map(|index| index.columns.iter().chain(&index.depends_on))
        .chain(table.outgoing.iter().flat_map(|key| &key.columns))
        .chain(table.incoming.iter().flat_map(|key| &key.columns));
    let (Some(before), Some(after)) = (before, after) else {
        return constrained.next().is_some();
    };
    // What the database computes for row locks lies behind the columns, and differs with them.
    constrained.any(|&position| before.values.get(position) != after.values.get(position))
}
