//! Works out which tables a statement reaches through foreign keys with CASCADE, SET NULL or SET
//! DEFAULT.

mod affected;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

pub use affected::Affected;

use super::{
    statement::{LockStrength, TableName},
    table::{IncomingKey, ReferentialAction, Table, is_same_column},
};
use crate::error::Error;

/// The kind of change that is made to the rows of one table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    Delete,
    /// An update that assigns these columns.
    Update(Vec<Arc<str>>),
}

impl Effect {
    /// The foreign keys through which this delete or update of `table` changes referencing rows,
    /// each with the kind of change that it makes to them.
    pub fn cascading_keys<'t>(
        &self,
        table: &'t Table,
    ) -> impl Iterator<Item = (&'t IncomingKey, Self)> {
        table.incoming.iter().filter_map(move |key| {
            let effect = match (self, self.action(table, key)) {
                (_, ReferentialAction::Refuse) => return None,
                (Self::Delete, ReferentialAction::Cascade) => Self::Delete,
                _ => Self::Update(key.child_columns.clone()),
            };
            Some((key, effect))
        })
    }

    /// The lock to take on the rows of `table` before this change. If the change cascades further,
    /// no new row may come to reference them.
    pub fn lock_strength(&self, table: &Table) -> LockStrength {
        match (self, self.cascading_keys(table).next()) {
            (Self::Update(_), None) => LockStrength::NoKeyUpdate,
            _ => LockStrength::Update,
        }
    }

    fn action(&self, table: &Table, key: &IncomingKey) -> ReferentialAction {
        let Self::Update(assigned) = self else {
            return key.on_delete;
        };
        let mut referenced = key.columns.iter().map(|&column| &table.columns[column]);
        // MariaDB's foreign keys may spell a column in a different case. On other databases,
        // following a key unnecessarily is harmless.
        let is_assigned = |name: &str| {
            let mut names = assigned.iter();
            names.any(|assigned| is_same_column(assigned, name))
        };
        if referenced.any(|column| column.generated || is_assigned(&column.name)) {
            key.on_update
        } else {
            ReferentialAction::Refuse
        }
    }
}

/// A statement's table, and the other tables that its foreign keys can change.
#[derive(Debug)]
pub struct Cascade {
    pub table: Arc<Table>,
    pub effect: Effect,
    children: HashMap<TableName, Arc<Table>>,
    /// By oid, the form of each table whose images lack the values that all its updates leave alone.
    updated: HashMap<u32, Arc<Table>>,
    /// Why the cascaded changes cannot be undone, if they cannot. An UPDATE may run anyway, because
    /// it usually assigns a referenced column the value that it already has.
    refusal: Option<String>,
}

impl Cascade {
    /// Creates the cascade of an UPDATE whose cascaded changes could not be undone. The UPDATE
    /// fails only if it really changes a referenced value.
    pub fn refused(table: &Arc<Table>, effect: &Effect, why: &impl std::fmt::Display) -> Self {
        Self {
            refusal: Some(why.to_string()),
            ..Walk::new(table, effect).cascade
        }
    }

    /// Fails if the cascaded changes cannot be undone.
    pub fn check(&self) -> Result<(), Error> {
        self.refusal.as_ref().map_or(Ok(()), |why| {
            Err(Error::Row {
                table: self.table.display_name(),
                reason: format!("foreign keys pass its change on to other rows, but {why}"),
            })
        })
    }

    /// The referencing table of a key that [`Effect::cascading_keys`] returned.
    pub fn child(&self, key: &IncomingKey) -> &Arc<Table> {
        &self.children[&key.child_table]
    }

    /// The form of a table in which to read the rows that the cascade may update, but does not delete.
    pub fn for_update<'a>(&'a self, table: &'a Table) -> &'a Table {
        self.updated.get(&table.oid).map_or(table, |it| it)
    }
}

/// A table that a cascading foreign key changes, with the kind of change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reached {
    pub table: TableName,
    pub effect: Effect,
}

/// Builds a [`Cascade`] by following foreign keys. The caller reads the metadata of each table that
/// [`next_key`](Self::next_key) returns, and passes it to [`visit`](Self::visit).
#[derive(Debug)]
pub struct Walk {
    cascade: Cascade,
    pending: Vec<Reached>,
    seen: HashSet<Reached>,
    unknown: Option<Error>,
}

impl Walk {
    pub fn new(table: &Arc<Table>, effect: &Effect) -> Self {
        let mut walk = Self {
            cascade: Cascade {
                table: Arc::clone(table),
                effect: effect.clone(),
                children: HashMap::new(),
                updated: HashMap::new(),
                refusal: None,
            },
            pending: Vec::new(),
            seen: HashSet::new(),
            unknown: None,
        };
        if *effect != Effect::Delete {
            walk.cascade.updated.insert(table.oid, Arc::clone(table));
        }
        walk.follow(table, effect);
        walk
    }

    pub fn next_key(&mut self) -> Option<Reached> {
        self.pending.pop()
    }

    /// `untouched` has the large columns that the change certainly leaves alone, if it is an update.
    pub fn visit(&mut self, reached: Reached, table: &Arc<Table>, mut untouched: Vec<usize>) {
        self.follow(table, &reached.effect);
        if reached.effect != Effect::Delete {
            let updated = &mut self.cascade.updated;
            if let Some(other) = updated.get(&table.oid) {
                untouched.retain(|column| other.left_out.contains(column));
            }
            updated.insert(table.oid, table.leaving_out(untouched.into_iter()));
        }
        let children = &mut self.cascade.children;
        children.insert(reached.table, Arc::clone(table));
    }

    fn follow(&mut self, table: &Table, effect: &Effect) {
        for (key, passed) in effect.cascading_keys(table) {
            if effect.action(table, key) == ReferentialAction::Unknown {
                self.unknown = Some(Error::Table {
                    table: table.display_name(),
                    part: format!(
                        "the catalog does not show the actions of the foreign key {} of {}",
                        key.constraint, key.child
                    ),
                    advice: format!("grant SELECT, INSERT, UPDATE and DELETE on {}", key.child),
                });
            }
            let reached = Reached {
                table: key.child_table.clone(),
                effect: passed,
            };
            if self.seen.insert(reached.clone()) {
                self.pending.push(reached);
            }
        }
    }

    /// Returns the cascade, or `None` if no foreign key changes any rows.
    pub fn finish(self) -> Result<Option<Cascade>, Error> {
        match self.unknown {
            Some(error) => Err(error),
            None => Ok((!self.seen.is_empty()).then_some(self.cascade)),
        }
    }
}
