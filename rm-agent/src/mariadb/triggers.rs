//! Determines which triggers a write or its undo can fire.

use super::catalog::TableInfo;
use crate::{
    at::{
        codec::UndoTable,
        mysql::{insert::OnConflict, statement::Write},
        statement::WriteKind,
    },
    engine::planning::trigger_events::{self, DELETE, Events, INSERT, UPDATE},
};

/// A trigger of the application.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Trigger {
    pub(super) name: String,
    events: Events,
}

impl Trigger {
    /// `events` is the trigger's event list, as the catalog spells it.
    pub(super) fn new(name: String, events: &str) -> Self {
        let known = [("INSERT", INSERT), ("DELETE", DELETE), ("UPDATE", UPDATE)];
        let named = known.iter().filter(|(word, _)| events.contains(word));
        Self {
            name,
            events: named.fold(0, |all, (_, event)| all | event),
        }
    }

    /// Whether any of these events fires the trigger.
    pub(super) fn may_fire(&self, events: Events) -> bool {
        self.events & events != 0
    }
}

/// The trigger events that a statement and its undo cause, as far as the statement's text shows.
/// [`by_undo`] finds the rest.
pub(super) fn by_statement(write: &Write) -> Events {
    let conflict = write.insert.as_ref().map(|insert| &insert.conflict);
    match (write.kind, conflict) {
        (WriteKind::Update, _) => UPDATE,
        (_, Some(OnConflict::Update(_))) => INSERT | DELETE | UPDATE,
        // The undo of an INSERT is a DELETE, and the reverse.
        _ => INSERT | DELETE,
    }
}

/// The trigger events that the undo of these rows causes.
pub(super) fn by_undo(undo: &UndoTable, info: &TableInfo) -> Events {
    let parts = info.unique_keys.iter().flat_map(|key| &key.parts);
    let is_unique = |name: &str| {
        let mut names = parts
            .clone()
            .map(|(column, _)| &info.table.columns[*column]);
        names.any(|column| *column.name == *name)
    };
    let places: Vec<usize> = (0..undo.columns.len())
        .filter(|&place| is_unique(&undo.columns[place].name))
        .collect();
    let moved = undo
        .rows
        .iter()
        .filter(|row| match (&row.before, &row.after) {
            (Some(before), Some(after)) => {
                let mut places = places.iter();
                places.any(|&place| before.values[place] != after.values[place])
            }
            _ => false,
        });
    // The rows may have swapped unique values. The undo then deletes one and inserts it again.
    let others = if moved.count() > 1 {
        INSERT | DELETE
    } else {
        0
    };
    trigger_events::by_undo(undo) | others
}
