//! Removes the columns that a branch did not change from its undo record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    codec::{UndoColumn, UndoRow, UndoTable},
    image::RowImage,
    row_history::{RowHistory, State},
    slim::SlimRow,
    table::Table,
};

/// Builds the undo record's parts for one table. Inserted and deleted rows are recorded in full. If
/// `narrow` is set, updated rows keep only the identifying columns (primary key and unique
/// indexes), those that the database needs recorded, the mergeable ones, and those that the branch
/// changed in any row, even temporarily. An undo does not touch the other columns, so other writers
/// may change them in the meantime.
pub(crate) fn record(table: &Table, rows: Vec<SlimRow>, narrow: bool) -> Vec<UndoTable> {
    let all: Vec<usize> = (0..table.columns.len()).collect();
    let (changed, other): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|SlimRow { row, .. }| narrow && row.before.is_some() && row.after.is_some());
    let columns = kept(table, &changed);
    let has_all = |row: &SlimRow| row.left_out.iter().all(|column| !columns.contains(column));
    let mut parts = vec![(all, other)];
    if changed.iter().all(has_all) {
        parts.push((columns, changed));
    } else {
        // A column that is merged, or that one row changed, was dropped from another row's
        // images. They cannot share a column list, so group the rows by their dropped columns.
        let mut alike: BTreeMap<Vec<usize>, Vec<SlimRow>> = BTreeMap::new();
        for row in changed {
            alike.entry(row.left_out.clone()).or_default().push(row);
        }
        let alike = alike.into_values();
        parts.extend(alike.map(|rows| {
            let mut columns = kept(table, &rows);
            columns.retain(|column| !rows[0].left_out.contains(column));
            (columns, rows)
        }));
    }
    let parts = parts.into_iter().filter(|(_, rows)| !rows.is_empty());
    parts
        .map(|(columns, rows)| {
            let rows = rows.into_iter().map(|slim| slim.row);
            project(table, &columns, rows.collect())
        })
        .collect()
}

/// The columns that an undo record holds for every row, whether or not they changed.
fn always_kept(table: &Table) -> BTreeSet<usize> {
    let unique = table.unique.iter().flat_map(|index| &index.columns);
    let known_by = table.key.iter().chain(unique).chain(&table.recorded);
    let is_column = |position: &usize| *position < table.columns.len();
    let mut kept: BTreeSet<usize> = known_by.copied().filter(is_column).collect();
    kept.extend((0..table.columns.len()).filter(|&position| table.columns[position].merges));
    kept
}

fn kept(table: &Table, rows: &[SlimRow]) -> Vec<usize> {
    let mut kept = always_kept(table);
    for SlimRow { row, .. } in rows {
        let between = row.history.iter().flat_map(|history| &history.states);
        let between = between.filter_map(|state| state.image.as_ref());
        if let Some(before) = &row.before {
            for after in row.after.iter().chain(between) {
                let changed = |&position: &usize| before.values[position] != after.values[position];
                kept.extend((0..table.columns.len()).filter(changed));
            }
        }
    }
    // Leave out generated columns: they derive from columns that other writers may change in the
    // meantime.
    kept.retain(|position| !table.columns[*position].generated || table.key.contains(position));
    kept.into_iter().collect()
}

fn project(table: &Table, columns: &[usize], rows: Vec<UndoRow>) -> UndoTable {
    let narrowed = |image: RowImage| {
        if columns.len() == image.values.len() {
            image
        } else {
            RowImage {
                values: columns.iter().map(|&p| image.values[p].clone()).collect(),
            }
        }
    };
    let column = |&position: &usize| {
        let column = &table.columns[position];
        UndoColumn {
            name: Arc::clone(&column.name),
            type_oid: column.type_oid,
            text_type: column.as_text.then(|| Arc::clone(&column.type_name)),
            generated: column.generated,
            merges: column.merges,
        }
    };
    let place = |position| {
        let place = columns.binary_search(position);
        place.expect("columns are sorted, and the key's are always kept")
    };
    UndoTable {
        schema: Arc::clone(&table.schema),
        name: Arc::clone(&table.name),
        key: table.key.iter().map(place).collect(),
        columns: columns.iter().map(column).collect(),
        definition: table.definition.as_ref().map(|all| all.project(columns)),
        rows: rows
            .into_iter()
            .map(|row| UndoRow {
                before: row.before.map(narrowed),
                after: row.after.map(narrowed),
                history: row.history.map(|history| RowHistory {
                    states: history
                        .states
                        .into_iter()
                        .map(|state| State {
                            image: state.image.map(narrowed),
                            ..state
                        })
                        .collect(),
                    ..history
                }),
                ..row
            })
            .collect(),
    }
}
