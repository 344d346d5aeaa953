//! Metadata of a table that a branch writes.

use std::sync::Arc;

use super::{definition::Definition, escrow::Bounds, statement::TableName};

/// How values of a column's type are compared for equality.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Equality {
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
pub struct ValueType {
    pub oid: u32,
    pub equality: Equality,
}

/// One column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: Arc<str>,
    pub type_oid: u32,
    /// The type, schema-qualified and quoted, as a cast may name it.
    pub type_name: Arc<str>,
    /// Whether images hold the value in text form. The driver cannot send a binary multirange, the
    /// database rejects a binary empty `oidvector`, and binary xml lacks its declaration.
    pub as_text: bool,
    /// Whether other writers may change the column during the transaction. An undo keeps their
    /// value.
    pub merges: bool,
    /// If set, several transactions may add to the column concurrently, within these bounds.
    pub escrow: Option<Bounds>,
    /// Whether the column is generated, so that an undo never writes it.
    pub generated: bool,
    /// `GENERATED ALWAYS AS IDENTITY`: an UPDATE cannot restore the column's value.
    pub identity_always: bool,
    pub equality: Equality,
}

impl Column {
    pub fn value_type(&self) -> ValueType {
        ValueType {
            oid: self.type_oid,
            equality: self.equality,
        }
    }
}

/// A value that the database computes from a row, only for use in lock keys. Images hold these
/// values after the columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Computed {
    /// An SQL expression over the row's unqualified column names.
    pub expression: Arc<str>,
    pub value_type: ValueType,
}

/// A unique index or a referenced set of columns. Each of its values has its own row lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UniqueIndex {
    pub name: Arc<str>,
    /// The values that form the lock key, as positions in [`Table::columns`] followed by
    /// [`Table::computed`]. If empty, all rows share one lock.
    pub columns: Vec<usize>,
    /// Further columns that determine whether a row is in the index, and with which value, such as
    /// those in a partial index's predicate.
    pub depends_on: Vec<usize>,
    pub nulls_are_equal: bool,
}

/// A foreign key's ON DELETE or ON UPDATE action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReferentialAction {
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
pub struct IncomingKey {
    pub constraint: Arc<str>,
    /// The referencing table, qualified and quoted.
    pub child: Arc<str>,
    pub child_table: TableName,
    /// The SQL condition that joins a referenced row (`accede_parent`) with the rows that reference
    /// it (`accede_child`).
    pub join: Arc<str>,
    /// InnoDB checks a new referencing row by locking an entry of this secondary index.
    pub index: Option<Arc<str>>,
    /// The referencing columns, in the order of `columns`.
    pub child_columns: Vec<Arc<str>>,
    /// Positions of the referenced columns in [`Table::columns`].
    pub columns: Vec<usize>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
}

/// A foreign key of this table, which determines the lock key of the row that a row references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingKey {
    pub schema: Arc<str>,
    pub table: Arc<str>,
    /// The name of the [`UniqueIndex`] of the referenced table that covers the referenced columns.
    pub index: Arc<str>,
    /// The positions of the referencing values in this table's row images. They have the order and
    /// the types of the referenced index's columns.
    pub columns: Vec<usize>,
}

/// The index name that is used in the lock keys of values that foreign keys reference.
pub fn referenced_index(columns: &[&str]) -> Arc<str> {
    format!("by {}", columns.join(", ")).into()
}

/// A table, as the catalog described it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub oid: u32,
    /// The oids of the tables that store the rows: the table itself, or its partitions.
    pub storage: Vec<u32>,
    pub schema: Arc<str>,
    pub name: Arc<str>,
    pub columns: Vec<Column>,
    pub computed: Vec<Computed>,
    /// The primary key: positions in `columns`.
    pub key: Vec<usize>,
    /// The positions in a row image of the values that form the row's lock key. Empty if they are
    /// those of `key`. Positions are as in [`UniqueIndex`].
    pub key_lock: Vec<usize>,
    /// All unique indexes except the primary key, plus the column sets that foreign keys reference.
    pub unique: Vec<UniqueIndex>,
    pub incoming: Vec<IncomingKey>,
    pub outgoing: Vec<OutgoingKey>,
    /// Columns that undo records always hold, in addition to those of `key` and `unique`.
    pub recorded: Vec<usize>,
    /// Columns whose large values a query for images does not read. See [`leaving_out`](Self::leaving_out).
    pub left_out: Vec<usize>,
    /// On MariaDB and MySQL, `key` is the index named PRIMARY, not a unique index that replaces it.
    pub has_primary_index: bool,
    /// On MariaDB and MySQL, the part of the table that makes changes exact only in UTC.
    pub needs_utc: Option<String>,
    /// PostgreSQL: columns whose type can output a value that it rejects as input, which an undo
    /// could not write back.
    pub unreadable: Vec<usize>,
    /// PostgreSQL: columns that a NOT VALID constraint checks.
    pub constrained: Vec<usize>,
    /// PostgreSQL: the table's catalog details, which undo records store so that an undo can detect
    /// a migration.
    pub definition: Option<Definition>,
}

impl Table {
    /// Returns `schema.table`, for messages.
    pub fn display_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// A table that has only the columns of this one's primary key.
    #[must_use]
    pub fn primary_key_only(&self) -> Self {
        Self {
            columns: self.key.iter().map(|&p| self.columns[p].clone()).collect(),
            key: (0..self.key.len()).collect(),
            ..Self::default()
        }
    }

    /// Whether lock keys or an undo need a column's value even if it does not change.
    pub(crate) fn needs(&self, column: usize) -> bool {
        let unique = self.unique.iter().flat_map(|index| &index.columns);
        let references = self.outgoing.iter().flat_map(|key| &key.columns);
        let mut needed = (self.key.iter().chain(&self.recorded)).chain(unique.chain(references));
        needed.any(|&position| position == column)
    }

    /// Whether an undo record should have a column even if it does not change.
    pub(crate) fn always_records(&self, column: usize) -> bool {
        self.needs(column) || self.columns[column].merges
    }

    /// The table for a query whose images lack the values of these columns, unless it
    /// always records them. Such images do for a change that leaves the columns and the primary
    /// key alone, and for finding the lock keys of a row that is inserted, deleted or locked.
    #[must_use]
    pub fn leaving_out(self: &Arc<Self>, columns: impl Iterator<Item = usize>) -> Arc<Self> {
        let left_out = Vec::from_iter(columns.filter(|&column| !self.always_records(column)));
        if left_out.is_empty() {
            return Arc::clone(self);
        }
        Arc::new(Self {
            left_out,
            ..Self::clone(self)
        })
    }

    /// Whether an update of the columns for which `may_change` is true needs whole images. An undo
    /// deletes and inserts a row whose key has changed, and a cascade reads the rows that it starts from.
    pub fn may_move(&self, may_change: impl Fn(usize) -> bool) -> bool {
        let may_change = |column: usize| may_change(column) || self.columns[column].generated;
        self.key.iter().copied().any(&may_change) || self.cascading_keys_for(may_change).is_some()
    }

    /// Finds a foreign key whose ON UPDATE action cascades from a column for which `changed` is
    /// true.
    pub fn cascading_keys_for(&self, changed: impl Fn(usize) -> bool) -> Option<&IncomingKey> {
        self.incoming.iter().find(|key| {
            key.on_update != ReferentialAction::Refuse && key.columns.iter().copied().any(&changed)
        })
    }

    /// Whether any column is held in text form in the table's images.
    pub fn has_texts(&self) -> bool {
        self.columns.iter().any(|column| column.as_text)
    }

    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|c| &*c.name == name)
    }

    /// The type of the value at this position of an image.
    pub fn value_type(&self, position: usize) -> ValueType {
        match self.columns.get(position) {
            Some(column) => column.value_type(),
            None => self.computed[position - self.columns.len()].value_type,
        }
    }

    /// Gives the values that foreign keys reference their own row locks, because a referencing row
    /// only needs its parent to exist, not to stay unchanged. `value` maps a column to the position
    /// that its lock key uses: the column itself or a computed value.
    pub fn lock_referenced(&mut self, value: impl Fn(usize) -> usize) {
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
pub fn text_form(column: &str, type_oid: u32) -> String {
    // Cast the elements of an `xml[]` to text first, or they would lose their XML declarations.
    let elements = if type_oid == XML_ARRAY {
        "::text[]"
    } else {
        ""
    };
    format!("{column}{elements}::text")
}

/// Whether two names mean the same column in a database that ignores their case.
pub fn is_same_column(one: &str, other: &str) -> bool {
    let lower = char::to_lowercase;
    let (one, other) = (one.chars(), other.chars());
    one.flat_map(lower).eq(other.flat_map(lower))
}

/// A name in double quotes.
pub fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// `"schema"."table"`.
pub fn quote_qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote(schema), quote(name))
}
