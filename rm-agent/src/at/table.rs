//! Metadata of a table that a branch writes.

use std::sync::Arc;

use super::{definition::Definition, escrow::Bounds, statement::TableName};

/// How values of a column's type are compared for equality.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Equality {
    /// Values are equal exactly when their binary forms are.
    Bytes,
    /// `numeric`: values that differ only in trailing zeros are equal.
    Numeric,
    /// `real` and `double precision`: 0 and -0 are equal.
    Float,
    /// Equality cannot be told from the bytes, as with intervals, extension types and collations
    /// that ignore case. All values then share one lock key.
    Unknown,
}

/// The properties of a type that lock keys depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueType {
    pub(crate) oid: u32,
    pub(crate) equality: Equality,
}

/// One column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    pub(crate) name: Arc<str>,
    pub(crate) type_oid: u32,
    /// The type, schema-qualified and quoted, as a cast may name it.
    pub(crate) type_name: Arc<str>,
    /// Whether images hold the value in text form. The driver cannot send a binary multirange, the
    /// database rejects a binary empty `oidvector`, and binary xml lacks its declaration.
    pub(crate) as_text: bool,
    /// Whether other writers may change the column during the transaction. An undo keeps their
    /// value.
    pub(crate) merges: bool,
    /// If set, several transactions may add to the column concurrently, within these bounds.
    pub(crate) escrow: Option<Bounds>,
    /// Whether the column is generated, so that an undo never writes it.
    pub(crate) generated: bool,
    /// `GENERATED ALWAYS AS IDENTITY`: an UPDATE cannot restore the column's value.
    pub(crate) identity_always: bool,
    pub(crate) equality: Equality,
}

impl Column {
    pub(crate) fn value_type(&self) -> ValueType {
        ValueType {
            oid: self.type_oid,
            equality: self.equality,
        }
    }
}

/// A value that the database computes from a row, only for use in lock keys. Images hold these
/// values after the columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Computed {
    /// An SQL expression over the row's unqualified column names.
    pub(crate) expression: Arc<str>,
    pub(crate) value_type: ValueType,
}

/// A unique index or a referenced set of columns. Each of its values has its own row lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UniqueIndex {
    pub(crate) name: Arc<str>,
    /// The values that form the lock key, as positions in [`Table::columns`] followed by
    /// [`Table::computed`]. If empty, all rows share one lock.
    pub(crate) columns: Vec<usize>,
    /// Further columns that determine whether a row is in the index, and with which value, such as
    /// those in a partial index's predicate.
    pub(crate) depends_on: Vec<usize>,
    pub(crate) nulls_are_equal: bool,
    /// The columns from which older agents build a coarser lock key for this index. This agent
    /// takes that lock shared and older agents take it exclusively, so they exclude each other.
    pub(crate) legacy_columns: Option<Vec<usize>>,
}

/// A foreign key's ON DELETE or ON UPDATE action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReferentialAction {
    /// NO ACTION or RESTRICT.
    #[default]
    Refuse,
    Cascade,
    /// SET NULL or SET DEFAULT.
    Set,
    /// The catalog does not show the foreign key's action to the agent's database user.
    Unknown,
}

/// A foreign key of another table (or of this one) that references this table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IncomingKey {
    pub(crate) constraint: Arc<str>,
    /// The referencing table, qualified and quoted.
    pub(crate) child: Arc<str>,
    pub(crate) child_table: TableName,
    /// The SQL condition that joins a referenced row (`accede_parent`) with the rows that reference
    /// it (`accede_child`).
    pub(crate) join: Arc<str>,
    /// InnoDB checks a new referencing row by locking an entry of this secondary index.
    pub(crate) index: Option<Arc<str>>,
    /// The referencing columns, in the order of `columns`.
    pub(crate) child_columns: Vec<Arc<str>>,
    /// Positions of the referenced columns in [`Table::columns`].
    pub(crate) columns: Vec<usize>,
    pub(crate) on_delete: ReferentialAction,
    pub(crate) on_update: ReferentialAction,
}

/// A foreign key of this table, which determines the lock key of the row that a row references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutgoingKey {
    pub(crate) schema: Arc<str>,
    pub(crate) table: Arc<str>,
    /// The name of the [`UniqueIndex`] of the referenced table that covers the referenced columns.
    pub(crate) index: Arc<str>,
    /// The positions of the referencing values in this table's row images. They have the order and
    /// the types of the referenced index's columns.
    pub(crate) columns: Vec<usize>,
}

/// The index name that is used in the lock keys of values that foreign keys reference.
pub(crate) fn referenced_index(columns: &[&str]) -> Arc<str> {
    format!("by {}", columns.join(", ")).into()
}

/// A table, as the catalog described it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    /// The oids of the tables that store the rows: the table itself, or its partitions.
    pub(crate) storage: Vec<u32>,
    pub(crate) schema: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) columns: Vec<Column>,
    pub(crate) computed: Vec<Computed>,
    /// The primary key: positions in `columns`.
    pub(crate) key: Vec<usize>,
    /// The positions in a row image of the values that form the row's lock key. Empty if they are
    /// those of `key`. Positions are as in [`UniqueIndex`].
    pub(crate) key_lock: Vec<usize>,
    /// All unique indexes except the primary key, plus the column sets that foreign keys reference.
    pub(crate) unique: Vec<UniqueIndex>,
    pub(crate) incoming: Vec<IncomingKey>,
    pub(crate) outgoing: Vec<OutgoingKey>,
    /// Columns that undo records always hold, in addition to those of `key` and `unique`.
    pub(crate) recorded: Vec<usize>,
    /// On MariaDB and MySQL, the part of the table that makes changes exact only in UTC.
    pub(crate) needs_utc: Option<String>,
    /// PostgreSQL: columns whose type can output a value that it rejects as input, which an undo
    /// could not write back.
    pub(crate) unreadable: Vec<usize>,
    /// PostgreSQL: columns that a NOT VALID constraint checks.
    pub(crate) constrained: Vec<usize>,
    /// PostgreSQL: the table's catalog details, which undo records store so that an undo can detect
    /// a migration.
    pub(crate) definition: Option<Definition>,
}

impl Table {
    /// Returns `schema.table`, for messages.
    pub(crate) fn display_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// Finds a foreign key whose ON UPDATE action cascades from a column for which `changed` is
    /// true.
    pub(crate) fn cascading_keys_for(
        &self,
        changed: impl Fn(usize) -> bool,
    ) -> Option<&IncomingKey> {
        self.incoming.iter().find(|key| {
            key.on_update != ReferentialAction::Refuse && key.columns.iter().copied().any(&changed)
        })
    }

    /// Whether any column is held in text form in the table's images.
    pub(crate) fn has_texts(&self) -> bool {
        self.columns.iter().any(|column| column.as_text)
    }

    pub(crate) fn column(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|c| &*c.name == name)
    }

    /// The type of the value at this position of an image.
    pub(crate) fn value_type(&self, position: usize) -> ValueType {
        match self.columns.get(position) {
            Some(column) => column.value_type(),
            None => self.computed[position - self.columns.len()].value_type,
        }
    }

    /// Gives the values that foreign keys reference their own row locks, because a referencing row
    /// only needs its parent to exist, not to stay unchanged. `value` maps a column to the position
    /// that its lock key uses: the column itself or a computed value.
    pub(crate) fn lock_referenced(&mut self, value: impl Fn(usize) -> usize) {
        for key in &self.incoming {
            let mut columns = key.columns.clone();
            columns.sort_by(|&a, &b| self.columns[a].name.cmp(&self.columns[b].name));
            let names: Vec<&str> = columns.iter().map(|&c| &*self.columns[c].name).collect();
            let name = referenced_index(&names);
            if !columns.is_empty() && self.unique.iter().all(|index| index.name != name) {
                self.unique.push(UniqueIndex {
                    name,
                    columns: columns.into_iter().map(&value).collect(),
                    ..UniqueIndex::default()
                });
            }
        }
    }
}

/// `xml[]`.
const XML_ARRAY: u32 = 143;

/// Returns the SQL expression for a column's text form.
pub(crate) fn text_form(column: &str, type_oid: u32) -> String {
    // Cast the elements of an `xml[]` to text first, or they would lose their XML declarations.
    let elements = if type_oid == XML_ARRAY {
        "::text[]"
    } else {
        ""
    };
    format!("{column}{elements}::text")
}

/// Whether two names mean the same column in a database that ignores their case.
pub(crate) fn is_same_column(one: &str, other: &str) -> bool {
    let lower = char::to_lowercase;
    let (one, other) = (one.chars(), other.chars());
    one.flat_map(lower).eq(other.flat_map(lower))
}

/// A name in double quotes.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// `"schema"."table"`.
pub(crate) fn quote_qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote(schema), quote(name))
}
