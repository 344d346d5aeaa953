//! Reads the properties of a table that a migration can change. A branch records a digest of them,
//! and its undo reads them again.

use std::{collections::BTreeSet, sync::LazyLock};

use serde::Deserialize;
use sqlx::PgConnection;

use super::{composites, json};
use crate::{
    at::{
        definition::{ColumnDefinition, Definition, Storage},
        table::{Table, quote_qualified},
    },
    engine::planning::trigger_events::Events,
};

/// How many bits of a transaction id are used to distinguish the versions of a column.
const VERSION_BITS: u32 = 18;

/// How many low bits of a column type's hash stay the same after a dump and restore.
const PORTABLE_BITS: u32 = 24;

static SQL: LazyLock<String> =
    LazyLock::new(|| include_str!("described.sql").replace("{stamp}", &stamp_of("c.oid")));

/// The current definition of a table.
#[derive(Debug, Deserialize)]
pub(in crate::postgres) struct Described {
    pub(in crate::postgres) oid: u32,
    /// A number that changes when the table is altered; see [`stamp_sql`](Self::stamp_sql).
    pub(in crate::postgres) stamp: i64,
    /// The `pg_class` oids of the composite types in the table's columns.
    #[serde(skip)]
    composites: Vec<u32>,
    /// The oids of all tables named `undo_log`, because a branch's search path may hide the right
    /// one.
    pub(in crate::postgres) undo_logs: Vec<u32>,
    /// The oid and the file number of each partition, or of the table itself.
    leaves: Vec<(u32, u32)>,
    pub(in crate::postgres) is_partition: bool,
    /// The name of a rule that rewrites writes to the table.
    pub(in crate::postgres) rule: Option<String>,
    pub(in crate::postgres) columns: Vec<DescribedColumn>,
    /// The columns that a foreign key could reference. PostgreSQL locks a row FOR UPDATE to change
    /// one of them.
    pub(in crate::postgres) key_columns: Vec<String>,
    /// The application's enabled triggers.
    pub(in crate::postgres) triggers: Vec<DescribedTrigger>,
    /// Foreign keys in both directions, and deferrable exclusion constraints.
    pub(in crate::postgres) constraints: Vec<DescribedConstraint>,
}

#[derive(Debug, Deserialize)]
pub(in crate::postgres) struct DescribedColumn {
    pub(in crate::postgres) name: String,
    number: u32,
    pub(in crate::postgres) type_oid: u32,
    /// The type's name, including its modifier.
    pub(in crate::postgres) type_name: String,
    type_hash: u32,
    /// The column's type may contain a composite type or another user-defined type.
    pub(in crate::postgres) is_nested: bool,
    /// The type does contain a composite type, and `type_hash` describes its attributes.
    #[serde(skip)]
    has_composite: bool,
    /// The transaction that last altered the column.
    pub(in crate::postgres) altered_by: u32,
    pub(in crate::postgres) generated: bool,
    /// The value that existing rows got from `ADD COLUMN … DEFAULT`, in the type's output format.
    pub(in crate::postgres) missing: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(in crate::postgres) struct DescribedTrigger {
    pub(in crate::postgres) name: String,
    pub(in crate::postgres) events: Events,
    pub(in crate::postgres) hash: u32,
}

#[derive(Debug, Deserialize)]
pub(in crate::postgres) struct DescribedConstraint {
    pub(in crate::postgres) name: String,
    pub(in crate::postgres) is_exclusion: bool,
    /// The constraint names one of the table's partitions instead of the table.
    pub(in crate::postgres) is_of_partition: bool,
    pub(in crate::postgres) references_partition: bool,
    /// The numbers of the table's columns that the foreign key references with an ON UPDATE action.
    pub(in crate::postgres) passes_on: Vec<u32>,
}

/// Reads a table's current definition; `None` if there is no such table.
pub(in crate::postgres) async fn describe(
    connection: &mut PgConnection,
    schema: &str,
    name: &str,
) -> Result<Option<Described>, sqlx::Error> {
    let query = sqlx::query(SQL.as_str()).bind(quote_qualified(schema, name));
    let Some(row) = query.fetch_optional(&mut *connection).await? else {
        return Ok(None);
    };
    let mut table: Described = json(&row, 0)?;
    let nested = table.columns.iter().filter(|column| column.is_nested);
    let types: BTreeSet<i64> = nested.map(|column| column.type_oid.into()).collect();
    let found = composites::read(connection, types.into_iter().collect()).await?;
    for column in &mut table.columns {
        if let Some(layout) = found.layouts.iter().find(|l| l.type_oid == column.type_oid) {
            column.type_hash = layout.hash | (layout.numbered << PORTABLE_BITS);
            column.has_composite = true;
        }
    }
    table.stamp += found.stamp;
    table.composites = found.relations;
    Ok(Some(table))
}

/// An expression whose value changes with the table `oid`, its columns, triggers, foreign keys and
/// partitions.
fn stamp_of(oid: &str) -> String {
    format!(
        "(SELECT sum(written_by::text::int8)::int8 FROM (
            SELECT xmin FROM pg_catalog.pg_class WHERE oid = {oid}
            UNION ALL SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = {oid}
            UNION ALL SELECT xmin FROM pg_catalog.pg_trigger WHERE tgrelid = {oid}
            UNION ALL SELECT xmin FROM pg_catalog.pg_inherits WHERE inhparent = {oid}
          ) catalog(written_by))"
    )
}

impl Described {
    /// An expression whose value changes with the table and with the composite types in its
    /// columns.
    pub(in crate::postgres) fn stamp_sql(&self) -> String {
        let own = stamp_of(&format!("'{}'", self.oid));
        if self.composites.is_empty() {
            return own;
        }
        let relations: Vec<String> = self.composites.iter().map(u32::to_string).collect();
        let relations = format!("'{{{}}}'::oid[]", relations.join(","));
        format!("{own} + {}", composites::stamp_of(&relations))
    }

    pub(super) fn has_composites(&self) -> bool {
        !self.composites.is_empty()
    }

    pub(in crate::postgres) fn column(&self, name: &str) -> Option<&DescribedColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// A checksum of the oids and file numbers of the table's partitions, leaving out those with
    /// oids above `newest`.
    pub(in crate::postgres) fn storage(&self, newest: u32) -> Storage {
        let leaves = self.leaves.iter().filter(|(oid, _)| *oid <= newest);
        leaves.fold(Storage::default(), |sum, &(oid, file)| Storage {
            newest: sum.newest.max(oid),
            oids: sum.oids.wrapping_add(oid),
            files: sum.files.wrapping_add(file),
        })
    }

    /// The definition of `table` that undo records store. `None` if a migration ran between reading
    /// `table` and `self`.
    pub(super) fn definition(&self, table: &Table) -> Option<Definition> {
        let columns = table.columns.iter();
        let columns = columns.map(|column| Some(self.column(&column.name)?.definition()));
        let generated = self.columns.iter().filter(|column| column.generated);
        Some(Definition {
            oid: table.oid,
            undo_log: self.undo_logs.first().copied().unwrap_or_default(),
            storage: self.storage(u32::MAX),
            last_column: self.columns.last().map_or(0, |column| column.number),
            generated: generated.map(|column| column.number).collect(),
            triggers: self.triggers.iter().map(|trigger| trigger.hash).collect(),
            columns: columns.collect::<Option<_>>()?,
        })
    }
}

impl DescribedColumn {
    /// Whether the column's type has the name and modifier that the branch saw or, for a composite
    /// type, the attributes that the branch saw.
    pub(in crate::postgres) fn has_type_like(&self, seen: ColumnDefinition) -> bool {
        (self.type_hash ^ seen.type_hash).trailing_zeros() >= PORTABLE_BITS
    }

    /// Whether a composite type in the column was altered. With `is_copy` (a restored table),
    /// attribute numbers are ignored.
    pub(in crate::postgres) fn has_other_attributes(
        &self,
        seen: ColumnDefinition,
        is_copy: bool,
    ) -> bool {
        let is_renumbered = !is_copy && self.type_hash != seen.type_hash;
        self.has_composite && (is_renumbered || !self.has_type_like(seen))
    }

    pub(in crate::postgres) fn definition(&self) -> ColumnDefinition {
        ColumnDefinition {
            number: self.number,
            type_hash: self.type_hash,
            version: self.altered_by % (1 << VERSION_BITS),
        }
    }
}
