//! Reads the composite types inside a table's columns, at any depth.
//!
//! Images hold the attributes of such a value by position, and ALTER TYPE changes what a position
//! means without touching the table.

use std::sync::LazyLock;

use serde::Deserialize;
use sqlx::PgConnection;

use super::json;

static SQL: LazyLock<String> = LazyLock::new(|| {
    include_str!("composites.sql").replace("{stamp}", &stamp_of("found.relations"))
});

#[derive(Debug, Default, Deserialize)]
pub(super) struct Composites {
    /// The oids of the composite types in `pg_class`.
    pub(super) relations: Vec<u32>,
    /// A number that changes when one of the composite types is altered; see [`stamp_of`].
    pub(super) stamp: i64,
    /// The attribute layout of each requested type that is or contains a composite type.
    pub(super) layouts: Vec<Layout>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Layout {
    pub(super) type_oid: u32,
    /// A 24-bit hash of the order, names and types of all attributes. It survives a dump and
    /// restore.
    pub(super) hash: u32,
    /// How many attribute numbers the composite types have ever assigned. The count reveals an
    /// attribute that was dropped and added again, but a dump and restore resets it.
    pub(super) numbered: u32,
}

/// Reads the composite types inside `types`. Sends no query if `types` is empty.
pub(super) async fn read(
    connection: &mut PgConnection,
    types: Vec<i64>,
) -> Result<Composites, sqlx::Error> {
    if types.is_empty() {
        return Ok(Composites::default());
    }
    let query = sqlx::query(SQL.as_str()).bind(types);
    json(&query.fetch_one(connection).await?, 0)
}

/// An SQL expression whose value changes when an attribute of one of `relations`, an SQL array of
/// oids, is altered.
pub(super) fn stamp_of(relations: &str) -> String {
    format!(
        "(SELECT coalesce(sum(xmin::text::int8), 0)::int8 FROM pg_catalog.pg_attribute
          WHERE attrelid = ANY ({relations}))"
    )
}
