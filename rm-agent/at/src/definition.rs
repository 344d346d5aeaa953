//! What an undo record says about a PostgreSQL table besides its name and its columns' names.
//!
//! A migration can give those names to other tables and columns, and add triggers that the branch
//! never saw. The undo detects this by comparing the definition with the catalog.

/// A table's catalog entry at the time of a branch, from which an undo detects a later migration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
    pub oid: u32,
    /// The oid of `undo_log`. If it has changed by the time of the undo, the database was restored
    /// from a dump, and none of the oids and column numbers here mean anything.
    pub undo_log: u32,
    pub storage: Storage,
    /// The highest column number. Columns that are added later have higher ones.
    pub last_column: u32,
    /// The numbers of the generated columns.
    pub generated: Vec<u32>,
    /// A hash of each enabled trigger and its function.
    pub triggers: Vec<u32>,
    /// One entry per column of the table or of the undo record, in column order.
    pub columns: Vec<ColumnDefinition>,
}

/// A digest of a table's partitions, or of the table itself if it has none. Its size does not grow
/// with their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    /// The highest oid of the table's partitions. Partitions that are created later have higher
    /// ones.
    pub newest: u32,
    /// The sum of the partitions' oids.
    pub oids: u32,
    /// The sum of the partitions' file numbers, which change when their rows are rewritten.
    pub files: u32,
}

/// A column's catalog entry at the time of a branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColumnDefinition {
    /// `pg_attribute.attnum`, which a rename keeps.
    pub number: u32,
    /// A hash of the name and modifier of the column's type; 0 for a built-in type without a
    /// modifier. If the type contains a composite type, a hash of the attributes instead.
    pub type_hash: u32,
    /// The low bits of the id of the transaction that last altered the column.
    pub version: u32,
}

impl Definition {
    /// Returns a copy that has only the columns at these positions.
    pub(crate) fn project(&self, columns: &[usize]) -> Self {
        Self {
            columns: columns.iter().map(|&at| self.columns[at]).collect(),
            generated: self.generated.clone(),
            triggers: self.triggers.clone(),
            ..*self
        }
    }
}
