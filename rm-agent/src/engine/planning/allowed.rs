//! The triggers, functions and columns that the application has opted in through the pool builder.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    at::{
        advice::choose,
        escrow::{self, Bounds},
        table::Table,
    },
    error::Error,
};

/// The triggers, functions and columns that the application has listed in the pool builder. A table
/// is named as `schema.table` or `table`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowed {
    /// Pairs of table and trigger.
    pub(crate) triggers: BTreeSet<(String, String)>,
    /// Trigger functions, as `schema.function` or `function`.
    pub(crate) trigger_functions: BTreeSet<String>,
    pub(crate) functions: BTreeSet<String>,
    /// Pairs of table and column that other writers may change while a branch can be undone.
    pub(crate) merges: BTreeSet<(String, String)>,
    /// Tables and columns that several transactions may add to at the same time.
    pub(crate) escrow: BTreeMap<(String, String), Bounds>,
    /// Undo records hold every column, so images must too.
    pub(crate) full_images: bool,
}

impl Allowed {
    /// Marks the table's columns that the application has listed with `merge_column` or
    /// `escrow_column`.
    pub(crate) fn mark_columns(&self, table: &mut Table) {
        let names = [table.display_name(), table.name.to_string()];
        for column in &mut table.columns {
            let entries = names
                .each_ref()
                .map(|name| (name.clone(), column.name.to_string()));
            column.merges = entries.iter().any(|entry| self.merges.contains(entry));
            column.escrow = entries
                .iter()
                .find_map(|entry| self.escrow.get(entry).copied());
        }
    }
}

/// Checks that the columns listed for escrow are suitable for it.
pub(crate) fn check_escrow(table: &Table) -> Result<(), Error> {
    let listed = (0..table.columns.len()).filter(|&c| table.columns[c].escrow.is_some());
    for position in listed {
        if let Some(why) = escrow::obstacle(table, position) {
            let name = &table.columns[position].name;
            let option = choose("escrow_column", "--escrow-column");
            return Err(table_refusal(
                table,
                format!("its column {name} is declared with {option}, but {why}"),
                choose(
                    "remove that escrow_column call from the pool builder",
                    "remove that --escrow-column",
                ),
            ));
        }
    }
    Ok(())
}

/// Builds the error for a table that a branch cannot write. `part` describes the feature of the
/// table that prevents it.
pub(crate) fn table_refusal(table: &Table, part: String, advice: impl Into<String>) -> Error {
    Error::Table {
        table: table.display_name(),
        part,
        advice: advice.into(),
    }
}

/// Extends a table's refusal to say that the statement reaches it through a cascade from `table`.
pub(crate) fn through_cascade(table: &Table, mut refusal: Error) -> Error {
    if let Error::Table { part, .. } = &mut refusal {
        let table = table.display_name();
        *part = format!("foreign keys pass the change of {table} on to it, and {part}");
    }
    refusal
}
