//! A row's intermediate states within one branch.
//!
//! Two rows that swap positions in a list go through a third position. A company is inserted before
//! its owner, and is updated to reference the owner afterwards. An undo that knew only the first
//! and last state of each row would violate the constraints that forced these steps.

use super::{image::RowImage, table::Table};

/// The states that a row went through in a branch, counting only changes that can affect a unique
/// index or a foreign key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowHistory {
    /// The sequence number of the row's first change that can affect a constraint, or 0 if there is
    /// none.
    pub began: u32,
    /// The states between the changes, oldest first.
    pub states: Vec<State>,
}

/// A row's state between two changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// `None` if the row did not exist.
    pub image: Option<RowImage>,
    /// The sequence number of the change that ended this state.
    pub left: u32,
}

impl RowHistory {
    /// Creates a history that begins with the change `order`.
    pub(crate) fn from(order: u32) -> Self {
        Self {
            began: order,
            states: Vec::new(),
        }
    }

    /// Appends a change. `from` is the row's state before it.
    pub(crate) fn advance(&mut self, order: u32, from: Option<&RowImage>) {
        if self.began == 0 {
            self.began = order;
        } else {
            self.states.push(State {
                image: from.cloned(),
                left: order,
            });
        }
    }

    /// Removes the changes whose sequence number is above `order`.
    pub(crate) fn truncate_after(&mut self, order: u32) {
        while self.states.last().is_some_and(|state| state.left > order) {
            self.states.pop();
        }
        if self.began > order {
            self.began = 0;
        }
    }

    /// Whether the history can be left out: it has no intermediate state, and its only change, if
    /// any, has the sequence number `order`, which the undo record stores for the row anyway.
    pub(crate) fn is_implied_by(&self, order: u32) -> bool {
        self.states.is_empty() && (self.began == 0 || self.began == order)
    }
}

/// Whether this change can affect a unique index or a foreign key.
pub(crate) fn affects_constraints(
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
    // A position past the table's columns holds a value that is computed for lock keys. It changes
    // with its columns, so it can be compared in the same way.
    constrained.any(|&position| before.values.get(position) != after.values.get(position))
}
