//! Metadata of a table that a branch writes.

use std::sync::Arc;

use super::{definition::Definition, escrow::Bounds, statement::TableName};

/// When two values of a column's type are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Equality {
    /// Exactly when their binary forms are.
    Bytes,
    /// `numeric`: trailing zeros do not count.
    Numeric,
    /// `real` and `double precision`: zero has two signs.
    Float,
    /// Unknown (collations that ignore case, intervals, extensions …).
    Unknown,
}

/// A type, as far as row locks must know it.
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
    /// The image holds the value's text: the driver cannot send the binary form of
    /// multiranges, the database does not take that of an empty `oidvector`, and that
    /// of xml lacks the declaration.
    pub(crate) as_text: bool,
    /// Others may change it meanwhile; an undo leaves it as they did.
    pub(crate) merges: bool,
    /// Several transactions may add to it at the same time, within these bounds.
    pub(crate) escrow: Option<Bounds>,
    /// Computed by the database; never written.
    pub(crate) generated: bool,
    /// `GENERATED ALWAYS AS IDENTITY`: an UPDATE cannot bring a value back.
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

/// Something that the database makes of a row, and that images hold behind its columns: no more
/// than what row locks are made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Computed {
    /// Over the row's columns by their plain names.
    pub(crate) expression: Arc<str>,
    pub(crate) value_type: ValueType,
}

/// What must be unique in a table, or is referenced: a value of it has a row lock of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UniqueIndex {
    pub(crate) name: Arc<str>,
    /// What the lock is made of: positions in [`Table::columns`] and, behind these, in
    /// [`Table::computed`]. Empty: all rows share one lock.
    pub(crate) columns: Vec<usize>,
    /// Other columns that say whether a row is in the index, and with which value.
    pub(crate) depends_on: Vec<usize>,
    pub(crate) nulls_are_equal: bool,
    /// What older versions of this library make the lock of, as they cannot tell such values apart.
    /// It is held shared, so that older agents, which hold it for themselves, exclude this one and
    /// are excluded.
    pub(crate) legacy_columns: Option<Vec<usize>>,
}

/// What the database does to referencing rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReferentialAction {
    /// NO ACTION or RESTRICT.
    #[default]
    Refuse,
    Cascade,
    /// SET NULL or SET DEFAULT.
    Set,
    /// The catalog does not show it to this user.
    Unknown,
}

/// A foreign key of another table (or of this one) that references this table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IncomingKey {
    pub(crate) constraint: Arc<str>,
    /// The referencing table, qualified and quoted.
    pub(crate) child: Arc<str>,
    pub(crate) child_table: TableName,
    /// Joins a row of `accede_parent` with those of `accede_child` that reference it.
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

/// A foreign key of this table: which row lock of the referenced table a row relies on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutgoingKey {
    pub(crate) schema: Arc<str>,
    pub(crate) table: Arc<str>,
    /// The name of that table's [`UniqueIndex`].
    pub(crate) index: Arc<str>,
    /// Positions, in the order of that index, of values that have its types.
    pub(crate) columns: Vec<usize>,
}

/// The name under which values appear in row locks that foreign keys refer to.
pub(crate) fn referenced_index(columns: &[&str]) -> Arc<str> {
    format!("by {}", columns.join(", ")).into()
}

/// A table, as the catalog described it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    /// Where its rows lie: itself, or the partitions of a partitioned table.
    pub(crate) storage: Vec<u32>,
    pub(crate) schema: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) columns: Vec<Column>,
    pub(crate) computed: Vec<Computed>,
    /// The primary key: positions in `columns`.
    pub(crate) key: Vec<usize>,
    /// What its lock is made of, if that is not the key itself: positions as in [`UniqueIndex`].
    pub(crate) key_lock: Vec<usize>,
    /// All unique indexes but the primary key's, and what foreign keys reference.
    pub(crate) unique: Vec<UniqueIndex>,
    pub(crate) incoming: Vec<IncomingKey>,
    pub(crate) outgoing: Vec<OutgoingKey>,
    /// Columns that undo records always hold, beside those of `key` and `unique`.
    pub(crate) recorded: Vec<usize>,
    /// PostgreSQL: columns whose types might refuse their existing values.
    pub(crate) unreadable: Vec<usize>,
    /// PostgreSQL: columns that a NOT VALID constraint looks at.
    pub(crate) constrained: Vec<usize>,
    /// PostgreSQL: what lets an undo notice a migration.
    pub(crate) definition: Option<Definition>,
}

impl Table {
    /// `schema.table` for people.
    pub(crate) fn display_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// A foreign key whose ON UPDATE action passes on a change of the columns that `changed` accepts.
    pub(crate) fn cascading_keys_for(
        &self,
        changed: impl Fn(usize) -> bool,
    ) -> Option<&IncomingKey> {
        self.incoming.iter().find(|key| {
            key.on_update != ReferentialAction::Refuse && key.columns.iter().copied().any(&changed)
        })
    }

    /// Whether images of its rows hold texts.
    pub(crate) fn has_texts(&self) -> bool {
        self.columns.iter().any(|column| column.as_text)
    }

    pub(crate) fn column(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|c| &*c.name == name)
    }

    /// The type of a value of an image.
    pub(crate) fn value_type(&self, position: usize) -> ValueType {
        match self.columns.get(position) {
            Some(column) => column.value_type(),
            None => self.computed[position - self.columns.len()].value_type,
        }
    }

    /// Gives the values that foreign keys reference row locks of their own: whoever refers to a
    /// row does not mind that it changes, as long as it stays. `value`: what the lock of a column's
    /// value is made of, the column itself or something computed.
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

/// The text form of a column whose image holds it.
pub(crate) fn text_form(column: &str, type_oid: u32) -> String {
    // Written out as xml the elements would lose their declarations.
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
