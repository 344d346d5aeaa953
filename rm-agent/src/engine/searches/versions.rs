//! Rebuilds the versions that a writer's rows have had, from its undo records.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use accede_proto::Xid;

use super::records::Record;
use crate::{
    at::{
        access::{Syntax, search::Relation},
        codec::{UndoColumn, UndoRow, UndoTable},
        image::{RowImage, Value},
    },
    limits,
};

/// A value of a row image.
pub(crate) type Cell<'a> = (&'a UndoColumn, &'a Value);

/// A row as it was before, between or after a writer's branches.
#[derive(Clone)]
pub(super) struct Version<'a> {
    pub(super) writer: Xid,
    pub(super) schema: &'a str,
    pub(super) key: Vec<Cell<'a>>,
    /// By the positions of the table's columns. The stored row has the values that are missing.
    pub(super) cells: Vec<Option<Cell<'a>>>,
}

/// A hash of a row's table and key.
pub(super) type RowId = u64;

impl Version<'_> {
    pub(super) fn row(&self, table: &Relation) -> RowId {
        let mut hasher = DefaultHasher::new();
        (self.schema, &table.name).hash(&mut hasher);
        self.key
            .iter()
            .for_each(|(_, value)| value.hash(&mut hasher));
        hasher.finish()
    }
}

/// One branch's change of a row, and the position in the table of each of its columns.
type Change<'a, 'p> = (&'a UndoTable, &'a UndoRow, &'p [Option<usize>]);

pub(super) fn is_of(undo: &UndoTable, relation: &Relation) -> bool {
    *undo.name == relation.name && (relation.schema.is_empty() || *undo.schema == relation.schema)
}

/// Adds the versions of one row, unless its changes leave the columns alone that `depends_on` selects.
fn add_versions<'a>(
    writer: Xid,
    changes: &[Change<'a, '_>],
    depends_on: &[bool],
    versions: &mut Vec<Version<'a>>,
) {
    let matters = |&(_, row, positions): &Change<'_, '_>| match (&row.before, &row.after) {
        (Some(before), Some(after)) => (positions
            .iter()
            .zip(before.values.iter().zip(&after.values)))
        .any(|(position, (old, new))| position.is_some_and(|it| depends_on[it]) && old != new),
        _ => true,
    };
    let (first, first_row, _) = changes[0];
    let Some(image) = first_row
        .any_image()
        .filter(|_| changes.iter().any(matters))
    else {
        return;
    };
    let mut version = Version {
        writer,
        schema: &first.schema,
        key: Vec::from_iter(
            first
                .key
                .iter()
                .map(|&it| (&first.columns[it], &image.values[it])),
        ),
        cells: vec![None; depends_on.len()],
    };
    let overwrite =
        |version: &mut Version<'a>, (undo, _, positions): Change<'a, '_>, image: &'a RowImage| {
            for (position, cell) in positions.iter().zip(undo.columns.iter().zip(&image.values)) {
                position
                    .iter()
                    .for_each(|&it| version.cells[it] = Some(cell));
            }
        };
    // A branch records only some columns, so the oldest value of each comes from the first that has it.
    for &change in changes.iter().rev() {
        change
            .1
            .before
            .iter()
            .for_each(|image| overwrite(&mut version, change, image));
    }
    versions.extend(first_row.before.as_ref().map(|_| version.clone()));
    for &change in changes {
        if let Some(image) = &change.1.after {
            overwrite(&mut version, change, image);
            versions.push(version.clone());
        }
    }
}

/// The versions of a writer's rows in a table, or `None` if they are too many or unknown.
pub(super) fn of<'a>(
    (writer, records): (Xid, &'a [Arc<Record>]),
    syntax: Syntax,
    relation: &Relation,
    depends_on: &[bool],
) -> Option<Vec<Version<'a>>> {
    let mut tables = Vec::new();
    for record in records {
        tables.extend(record.tables()?.iter().filter(|undo| is_of(undo, relation)));
    }
    if tables.iter().map(|undo| undo.rows.len()).sum::<usize>() > limits::MAX_COMPARED_ROWS {
        return None;
    }
    let position = |column: &UndoColumn| relation.column(&column.name, syntax);
    let positions = Vec::from_iter(
        tables
            .iter()
            .map(|undo| Vec::from_iter(undo.columns.iter().map(position))),
    );
    let mut rows: HashMap<_, Vec<Change<'a, '_>>> = HashMap::new();
    for (&undo, positions) in tables.iter().zip(&positions) {
        for (row, image) in undo
            .rows
            .iter()
            .filter_map(|row| Some((row, row.any_image()?)))
        {
            let changes = rows.entry((&undo.schema, undo.key_of(image))).or_default();
            changes.push((undo, row, positions));
        }
    }
    let mut versions = Vec::new();
    for changes in rows.values() {
        add_versions(writer, changes, depends_on, &mut versions);
    }
    Some(versions)
}
