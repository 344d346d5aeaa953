//! Binds values as the bytes that the database sent.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use bytes::Bytes;
use sqlx::{
    Connection as _, Encode, PgConnection, Postgres, Type,
    encode::IsNull,
    error::BoxDynError,
    postgres::{PgArgumentBuffer, PgDatabaseError, PgRow, PgTypeInfo, types::Oid},
};

use super::codes;
use crate::{
    at::{codec::UndoColumn, image::Value, table::Table},
    error::sql_state,
};

/// The oid of the type `text`.
pub(super) const TEXT_OID: u32 = 25;

/// The maximum number of parameters of one statement in PostgreSQL's protocol.
pub(super) const MAX_PARAMETERS: usize = 65_535;

/// A value in its type's binary form (for `text`: its text). The text of its statement must
/// determine its type: see [`Bound`] and [`for_table`].
#[derive(Debug)]
pub(super) struct RawValue {
    type_oid: u32,
    value: Option<Bytes>,
}

impl RawValue {
    pub(super) fn new(type_oid: u32, value: &Value) -> Self {
        Self {
            type_oid,
            value: value.clone(),
        }
    }
}

impl Type<Postgres> for RawValue {
    fn type_info() -> PgTypeInfo {
        PgTypeInfo::with_oid(Oid(TEXT_OID))
    }

    fn compatible(_: &PgTypeInfo) -> bool {
        true
    }
}

impl Encode<'_, Postgres> for RawValue {
    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        match &self.value {
            Some(value) => {
                buffer.extend_from_slice(value);
                Ok(IsNull::No)
            }
            None => Ok(IsNull::Yes),
        }
    }

    fn produces(&self) -> Option<PgTypeInfo> {
        Some(PgTypeInfo::with_oid(Oid(self.type_oid)))
    }
}

/// Collects parameters while SQL is written around them.
#[derive(Default)]
pub(super) struct Bound {
    values: Vec<RawValue>,
}

impl Bound {
    /// Adds a value of this column, and returns the expression for it.
    pub(super) fn add(&mut self, column: &UndoColumn, value: &Value) -> String {
        let parameter = self.add_stored(column, value);
        match &column.text_type {
            Some(name) => format!("{parameter}::text::{name}"),
            None => parameter,
        }
    }

    /// Like [`add`](Self::add), but does not cast a value that images hold as text back to its
    /// type.
    pub(super) fn add_stored(&mut self, column: &UndoColumn, value: &Value) -> String {
        let is_text = column.text_type.is_some();
        let type_oid = if is_text { TEXT_OID } else { column.type_oid };
        self.values.push(RawValue::new(type_oid, value));
        format!("${}", self.values.len())
    }

    pub(super) fn add_text(&mut self, text: Option<&str>) -> String {
        let text = text.map(|text| Bytes::copy_from_slice(text.as_bytes()));
        self.values.push(RawValue::new(TEXT_OID, &text));
        format!("${}::text", self.values.len())
    }

    pub(super) async fn fetch(
        self,
        connection: &mut PgConnection,
        sql: String,
    ) -> Result<Vec<PgRow>, sqlx::Error> {
        let types: Vec<u32> = self.values.iter().map(|value| value.type_oid).collect();
        let sql = sqlx::AssertSqlSafe(keyed(sql, &types));
        let mut query = sqlx::query(sql).persistent(persists(connection));
        for value in self.values {
            query = query.bind(value);
        }
        query.fetch_all(connection).await
    }
}

/// Makes a statement's text depend on `key`. sqlx caches a prepared statement by its text alone,
/// and the database would read binary values as the types of the first call.
fn keyed(mut sql: String, key: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    sql.push_str(&format!(" /* {:x} */", hasher.finish()));
    sql
}

/// Makes `sql` unique to the table's columns and to `more`, from which its parameter types follow,
/// so that it is prepared again when they change. The database does not plan a statement again if
/// it uses only the row type of an altered table.
pub(super) fn for_table(sql: String, table: &Table, more: impl Hash) -> String {
    let types: Vec<u32> = table.columns.iter().map(|column| column.type_oid).collect();
    let columns = table.definition.iter().flat_map(|known| &known.columns);
    let numbers: Vec<u32> = columns.map(|column| column.number).collect();
    keyed(sql, &(table.oid, types, numbers, more))
}

/// Whether the database has refused a value: it is malformed, invalid for its type, or violates a
/// constraint. Some receive functions report that as an internal error.
pub(super) fn is_rejected_value(error: &sqlx::Error) -> bool {
    let state = sql_state(error).unwrap_or_default();
    codes::is_malformed_parameter(error)
        || state.starts_with("22")
        || state.starts_with("23")
        || state == codes::INTERNAL_ERROR && names_parameter(error)
}

/// Whether an error arose while the server decoded a parameter. Its context then names the
/// parameter as `$n`, in any language.
fn names_parameter(error: &sqlx::Error) -> bool {
    let context = of_server(error).and_then(PgDatabaseError::r#where);
    context.is_some_and(|context| context.contains('$'))
}

fn of_server(error: &sqlx::Error) -> Option<&PgDatabaseError> {
    error.as_database_error()?.try_downcast_ref()
}

/// Repeats the last row until the count is a power of two. This keeps the number of distinct
/// statement texts small, so that each is prepared only once.
pub(super) fn padded<T>(rows: &[T]) -> impl Iterator<Item = &T> {
    let count = rows.len().next_power_of_two();
    rows.iter()
        .chain(rows.last().into_iter().cycle())
        .take(count)
}

/// Whether a query with [`RawValue`]s should be persistent. Behind a pooler, sqlx has no statement
/// cache, and its lookup of a custom type drops the unnamed statement. It prepares that again only
/// for queries that are not persistent.
pub(super) fn persists(connection: &PgConnection) -> bool {
    connection.cached_statements_size() > 0
}
