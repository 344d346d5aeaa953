//! Describes the undecided changes whose undo a statement could obstruct, or on which its result
//! depends.
//!
//! | The statement | waits for a branch that |
//! |---|---|
//! | changes or deletes a row | has written that row |
//! | stores a unique value | has removed or added that value |
//! | stores a foreign key | has added or removed the referenced value |
//! | removes a referenced value | has written a row that references it |

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use super::rows::Rows;
use crate::{
    at::{
        lock_key::{LockKeys, start},
        mysql::{
            insert::{OnConflict, OwnValue},
            statement::Write,
        },
        named::mysql::base,
        table::{Table, is_same_column},
    },
    mariadb::{catalog::TableInfo, plan::deletes},
    registrar::RowLocks,
};

/// What a lock key is to a row that a branch has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    /// One of its unique values, before or after the write.
    Row,
    /// A unique value that the undo would restore.
    Removed,
    /// A unique value that the undo would remove.
    Added,
    /// A value that it references, before or after the write.
    Reference,
}

/// All lock keys that have a role and begin with `key`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    pub(super) role: Role,
    pub(super) key: Vec<u8>,
}

impl Pattern {
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.role == other.role && other.key.starts_with(&self.key)
    }
}

static ANY_ROW: Pattern = Pattern {
    role: Role::Row,
    key: Vec::new(),
};

/// It may cover more than the statement touches, but never less.
#[derive(Clone, Debug, Default)]
pub(in crate::mariadb) struct Footprint {
    /// By the lowercase name of the table that a branch has written.
    tables: HashMap<String, BTreeSet<Pattern>>,
    /// The statement runs code that the agent cannot read.
    pub(in crate::mariadb) is_unbounded: bool,
    /// It may call a function whose body is hidden. The proxy does not let reads wait for that.
    pub(in crate::mariadb) has_hidden_code: bool,
}

impl Footprint {
    pub(in crate::mariadb) fn covers(&self, table: &str) -> bool {
        self.patterns(table).next().is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty() && !self.is_unbounded
    }

    /// The names of all tables that it covers, unless it is unbounded.
    pub(super) fn tables(&self) -> Option<Vec<String>> {
        (!self.is_unbounded).then(|| self.tables.keys().cloned().collect())
    }

    pub(super) fn patterns(&self, table: &str) -> impl Iterator<Item = &Pattern> {
        let own = self.tables.get(&table.to_lowercase()).into_iter().flatten();
        own.chain(self.is_unbounded.then_some(&ANY_ROW))
    }

    fn add(&mut self, table: &str, role: Role, keys: impl IntoIterator<Item = Vec<u8>>) {
        let patterns = self.tables.entry(table.to_lowercase()).or_default();
        patterns.extend(keys.into_iter().map(|key| Pattern { role, key }));
    }

    /// Covers all rows of a table.
    pub(in crate::mariadb) fn add_rows(&mut self, table: &str) {
        self.add(table, Role::Row, [Vec::new()]);
    }

    /// Covers any write to a table, apart from its cascades and triggers.
    pub(in crate::mariadb) fn add_table(&mut self, table: &Table) {
        self.add_rows(&table.name);
        for key in &table.outgoing {
            self.add(
                &key.table,
                Role::Added,
                [start(&key.schema, &key.table, &key.index)],
            );
        }
        for key in &table.incoming {
            self.add(&key.child_table.name, Role::Reference, [Vec::new()]);
        }
    }
}

/// What the text and the catalog tell about a statement.
#[derive(Debug, Default)]
pub(in crate::mariadb) struct Outline {
    /// Present if the statement is a write to one plain table.
    pub(in crate::mariadb) target: Option<Target>,
    /// All that it reaches besides.
    pub(in crate::mariadb) rest: Footprint,
}

impl Outline {
    /// The footprint, given what is known of the target's rows.
    pub(in crate::mariadb) fn footprint(&self, rows: &Rows) -> Footprint {
        let mut footprint = self.rest.clone();
        if let Some(target) = &self.target {
            target.add_existing_rows(rows, &mut footprint);
            target.add_stored_values(rows, &mut footprint);
        }
        footprint
    }

    /// The row locks of which each branch that overlaps the footprint holds one, if there are such locks.
    pub(super) fn row_locks(&self, rows: &Rows) -> Option<RowLocks> {
        let footprint = self.footprint(rows);
        if footprint.is_unbounded || rows.may_grow {
            return None;
        }
        // Only the keys of locked rows are primary keys for certain.
        let searched = rows.unique_values.as_ref().and(rows.searched.as_ref());
        let searched = BTreeSet::from_iter(searched.into_iter().flatten());
        let mut keys = LockKeys::default();
        for Pattern { role, key } in footprint.tables.into_values().flatten() {
            match role {
                Role::Row if searched.contains(&key) => keys.exclusive.insert(key),
                Role::Added | Role::Removed if rows.stored.contains(&key) => {
                    keys.shared.insert(key)
                }
                _ => return None,
            };
        }
        Some(RowLocks {
            exclusive: keys.exclusive.into_iter().map(Into::into).collect(),
            shared: keys.shared.into_iter().map(Into::into).collect(),
            ..RowLocks::default()
        })
    }
}

/// A write and its table.
#[derive(Debug)]
pub(in crate::mariadb) struct Target {
    pub(in crate::mariadb) write: Box<Write>,
    pub(in crate::mariadb) info: Arc<TableInfo>,
}

impl Target {
    /// Whether an UPDATE or an upsert may change one of these columns in an existing row.
    fn updates(&self, columns: &[usize]) -> bool {
        let (table, assigned) = (&self.info.table, &self.write.assigned);
        let mut sources = columns.iter().filter_map(|&position| base(table, position));
        !assigned.is_empty()
            && sources.any(|position| {
                let column = &table.columns[position];
                column.generated
                    || !self.info.triggers.is_empty()
                    || self.info.set_on_update.contains(&position)
                    || assigned
                        .iter()
                        .any(|name| is_same_column(name, &column.name))
            })
    }

    /// Whether an upsert assigns all of these columns the values of its new row.
    fn copies_new_row(&self, columns: &[usize]) -> bool {
        let table = &self.info.table;
        let mut sources = columns.iter().filter_map(|&position| base(table, position));
        sources.all(|position| {
            let mut own = self.write.insert.iter().flat_map(|insert| &insert.own);
            own.any(|own| matches!(own, OwnValue::OfNewRow(name) if is_same_column(name, &table.columns[position].name)))
        })
    }

    fn add_existing_rows(&self, rows: &Rows, footprint: &mut Footprint) {
        let or_any =
            |keys: Option<&Vec<Vec<u8>>>| keys.cloned().unwrap_or_else(|| vec![Vec::new()]);
        let table = &self.info.table;
        if self.write.insert.is_none() {
            footprint.add(&table.name, Role::Row, or_any(rows.searched.as_ref()));
        }
        for key in &table.incoming {
            if deletes(&self.write) || self.updates(&key.columns) {
                let values = rows.unique_values.as_ref();
                footprint.add(&key.child_table.name, Role::Reference, or_any(values));
            }
        }
    }

    fn add_stored_values(&self, rows: &Rows, footprint: &mut Footprint) {
        let table = &self.info.table;
        let conflict = self.write.insert.as_ref().map(|insert| &insert.conflict);
        let mut add = |owner: &str, index: Vec<u8>, columns: &[usize], role: Role| {
            let is_updated = self.updates(columns);
            if conflict.is_none() && !is_updated {
                return;
            }
            // An upsert's assignments may store other values than its rows give.
            let given = rows
                .stored(&index, columns)
                .filter(|_| conflict.is_none() || !is_updated || self.copies_new_row(columns));
            match given {
                Some(keys) => {
                    for role in [role, Role::Added, Role::Removed] {
                        footprint.add(owner, role, keys.clone());
                    }
                }
                None => footprint.add(owner, role, [index]),
            }
        };
        let role = match conflict {
            Some(OnConflict::Update(_) | OnConflict::Replace(_)) => Role::Row,
            _ => Role::Removed,
        };
        let unique = table
            .unique
            .iter()
            .map(|index| (&*index.name, &index.columns));
        for (name, columns) in unique.chain([("", &table.key)]) {
            add(
                &table.name,
                start(&table.schema, &table.name, name),
                columns,
                role,
            );
        }
        for key in &table.outgoing {
            let index = start(&key.schema, &key.table, &key.index);
            add(&key.table, index, &key.columns, Role::Added);
        }
    }
}
