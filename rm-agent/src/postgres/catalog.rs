//! Reads the table metadata that AT needs from PostgreSQL's catalog.

mod functions;
#[macro_use]
mod queries;
mod composites;
mod constraints;
mod described;
mod not_valid;

use std::sync::Arc;

use sqlx::{AssertSqlSafe, PgConnection, Row as _, postgres::PgRow};

use crate::{
    at::{
        statement::TableName,
        table::{Column, Equality, Table, quote, quote_qualified},
    },
    engine::tables::own_tables,
    error::Error,
};

use super::triggers::Trigger;
use constraints::{ValueKind, read_incoming, read_indexes, read_outgoing};
pub(super) use described::{Described, DescribedColumn, describe};
pub(super) use functions::{HARMLESS_BUILT_INS, Writes, used_by, view_functions, write_effects};
pub(super) use queries::key_join;
use queries::{COLUMNS_SQL, TABLE_SQL};

/// A property of a table that keeps AT from writing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Obstacle {
    pub(super) part: String,
    pub(super) advice: &'static str,
}

/// A table's definition, with the properties that decide whether a branch may write it.
#[derive(Debug)]
pub(super) struct TableInfo {
    pub(super) table: Arc<Table>,
    pub(super) obstacle: Option<Obstacle>,
    /// The oid of the role that read this metadata.
    pub(super) reader: u32,
    /// Row-level security hides rows of the table from the role that read this metadata.
    pub(super) row_security: bool,
    /// The role that read this metadata may read all of the table's columns.
    pub(super) may_read: bool,
    /// The role that read this metadata may run SELECT … FOR UPDATE on the table.
    pub(super) may_lock: bool,
    /// The capture is installed on the table.
    pub(super) has_capture: bool,
    /// The columns whose values may be large, so that it pays not to read them.
    pub(super) large: Vec<usize>,
    /// The result of [`stamp_sql`], if the table has such columns.
    pub(super) stamp: Option<i64>,
    /// Enabled triggers of the application.
    pub(super) triggers: Vec<Trigger>,
    /// The functions that the table's defaults and CHECK constraints call.
    pub(super) functions: Vec<CalledFunction>,
    /// The relation is a view or a partition, so the capture records its writes under another
    /// table.
    pub(super) is_alias: bool,
    /// The oids of the table's row type, and of the array of that type.
    pub(super) row_type: (u32, u32),
    /// What [`versions`] returned both before and after the rest was read. `None` if that differed,
    /// or if a column has a composite type, whose changes it does not show.
    pub(super) version: Option<String>,
}

impl TableInfo {
    /// The table for images from which only lock keys are made.
    pub(super) fn for_keys(&self) -> Arc<Table> {
        self.table.leaving_out(self.large.iter().copied())
    }
}

/// A function that runs when a row is written.
#[derive(Debug, serde::Deserialize)]
pub(super) struct CalledFunction {
    pub(super) function: String,
    /// The column whose default calls the function; `None` for a CHECK constraint or a generated
    /// column.
    pub(super) column: Option<String>,
}

pub(super) fn quoted_name(name: &TableName) -> String {
    match &name.schema {
        Some(schema) => quote_qualified(schema, &name.name),
        None => quote(&name.name),
    }
}

/// Returns a text for each table that changes whenever its [`TableInfo`] would. That takes a small
/// part of the time for reading the table, and waits for no lock.
pub(super) async fn versions(
    connection: &mut PgConnection,
    quoted_names: &[String],
) -> Result<Vec<String>, sqlx::Error> {
    // The subqueries hide the names, so that one cached plan serves all calls. The planner expects ten
    // of a list, and in a large catalog without statistics it would then compile the query.
    let names = match quoted_names {
        [_] => "(SELECT (SELECT ($1::text[])[1]), 1)",
        _ => "unnest((SELECT $1::text[])) WITH ORDINALITY",
    };
    let sql = include_str!("catalog/versions.sql").replace("{names}", names);
    let query = sqlx::query_scalar(AssertSqlSafe(sql));
    query.bind(quoted_names).fetch_all(connection).await
}

/// Reads a table; `None` if there is none of that name.
pub(super) async fn read_table(
    connection: &mut PgConnection,
    name: &TableName,
) -> Result<Option<TableInfo>, sqlx::Error> {
    let names = [quoted_name(name)];
    let mut before = versions(connection, &names).await?;
    let row = sqlx::query(TABLE_SQL)
        .bind(quoted_name(name))
        .bind(HARMLESS_BUILT_INS)
        .fetch_optional(&mut *connection)
        .await?;
    let Some(row) = row else { return Ok(None) };
    let oid: i64 = row.try_get(0)?;
    let columns = sqlx::query(COLUMNS_SQL)
        .bind(oid)
        .fetch_all(&mut *connection)
        .await?;
    let own = own_obstacle(connection, oid, row.try_get(2)?).await?;
    let mut obstacle = own.or(table_obstacle(&row)?);
    let leaves: Vec<i64> = row.try_get(11)?;
    let storage = leaves.into_iter().chain([oid]);
    let mut table = Table {
        oid: u32::try_from(oid).unwrap_or_default(),
        storage: storage.filter_map(|oid| u32::try_from(oid).ok()).collect(),
        schema: row.try_get::<String, _>(1)?.into(),
        name: row.try_get::<String, _>(2)?.into(),
        ..Table::default()
    };
    let (mut kinds, mut large) = (Vec::with_capacity(columns.len()), Vec::new());
    for column in &columns {
        let kind = ValueKind::read(column, 7)?;
        if column.try_get(13)? {
            table.unreadable.push(table.columns.len());
        }
        let read = read_column(column, &kind)?;
        if column.try_get(14)? && !read.as_text {
            large.push(table.columns.len());
        }
        table.columns.push(read);
        kinds.push(kind);
        if obstacle.is_none() {
            obstacle = column_obstacle(column)?;
        }
    }
    read_indexes(connection, &mut table, &kinds).await?;
    read_incoming(connection, &mut table, &kinds).await?;
    read_outgoing(connection, &mut table, &kinds).await?;
    not_valid::read_constrained(connection, &mut table).await?;
    let described = describe(connection, &table.schema, &table.name).await?;
    let mut stamp = None;
    if !large.is_empty() {
        let query = sqlx::query_scalar(AssertSqlSafe(stamp_sql(&table)));
        stamp = query.fetch_one(&mut *connection).await?;
    }
    let is_unchanged = versions(connection, &names).await? == before;
    let is_reliable = is_unchanged && !described.as_ref().is_some_and(Described::has_composites);
    let definition = described.and_then(|described| described.definition(&table));
    table.definition = Some(definition.ok_or_else(|| Error::TableChanged {
        table: table.display_name(),
    })?);
    if table.key.is_empty() && obstacle.is_none() {
        obstacle = Some(Obstacle {
            part: "it has no primary key or unique index over NOT NULL columns, so its rows \
                   cannot be identified"
                .to_owned(),
            advice: "add a primary key, or run `accede schema capture URL --keep TABLE` if it is a \
                     log whose rows may outlive a rollback",
        });
    }
    let mut triggers: Vec<Trigger> = json(&row, 8)?;
    for trigger in &mut triggers {
        trigger.read_columns(&table);
    }
    Ok(Some(TableInfo {
        table: Arc::new(table),
        obstacle,
        reader: read_oid(&row, row.len() - 1)?,
        row_security: row.try_get(5)?,
        may_read: row.try_get(17)?,
        may_lock: row.try_get(15)?,
        has_capture: row.try_get(16)?,
        large,
        stamp: stamp.filter(|_| is_unchanged),
        triggers,
        functions: json(&row, 9)?,
        is_alias: row.try_get::<&str, _>(3)? == "v"
            || row.try_get::<Option<&str>, _>(10)?.is_some(),
        row_type: (read_oid(&row, 13)?, read_oid(&row, 14)?),
        version: before.pop().filter(|_| is_reliable),
    }))
}

/// A query for a number that changes with what decides which columns an UPDATE changes: their names,
/// and the table's triggers and their functions.
pub(super) fn stamp_sql(table: &Table) -> String {
    let storage = Vec::from_iter(table.storage.iter().map(u32::to_string)).join(",");
    format!(
        "SELECT pg_catalog.sum(pg_catalog.hashtext(part)) FROM (
           SELECT attnum::text || attname::text FROM pg_catalog.pg_attribute WHERE attrelid = '{}'
           UNION ALL
           SELECT xmin::text || (SELECT xmin FROM pg_catalog.pg_proc WHERE oid = tgfoid)::text
           FROM pg_catalog.pg_trigger WHERE tgrelid = ANY ('{{{storage}}}') AND NOT tgisinternal) parts(part)",
        table.oid
    )
}

fn json<T: serde::de::DeserializeOwned>(row: &PgRow, column: usize) -> Result<T, sqlx::Error> {
    serde_json::from_str(row.try_get(column)?).map_err(|error| sqlx::Error::Decode(error.into()))
}

fn read_oid(row: &PgRow, column: usize) -> Result<u32, sqlx::Error> {
    let oid: Option<i64> = row.try_get(column)?;
    Ok(oid
        .and_then(|oid| u32::try_from(oid).ok())
        .unwrap_or_default())
}

/// The name of the table with this oid.
pub(super) async fn name_of(
    connection: &mut PgConnection,
    oid: u32,
) -> Result<Option<TableName>, sqlx::Error> {
    let name = sqlx::query_as::<_, (String, String)>(
        "SELECT n.nspname::text, c.relname::text FROM pg_catalog.pg_class c
         JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = $1::int8::oid",
    );
    let name = name.bind(i64::from(oid)).fetch_optional(connection).await?;
    Ok(name.map(|(schema, name)| TableName::qualified(&schema, &name)))
}

/// Returns the reason to refuse writes to the table, if it is one of Accede's own. The oid decides,
/// because the application may have a table of the same name.
async fn own_obstacle(
    connection: &mut PgConnection,
    oid: i64,
    name: &str,
) -> Result<Option<Obstacle>, sqlx::Error> {
    const IS_OWN: &str = concat!(
        "SELECT EXISTS (SELECT FROM (",
        include_str!("own_tables.sql"),
        ") own WHERE id = $1::int8::oid)"
    );
    let Some((part, advice)) = own_tables::obstacle(name, false) else {
        return Ok(None);
    };
    let is_own = sqlx::query_scalar(IS_OWN).bind(oid).fetch_one(connection);
    let is_own: bool = is_own.await?;
    let part = part.to_owned();
    Ok(is_own.then_some(Obstacle { part, advice }))
}

fn table_obstacle(row: &PgRow) -> Result<Option<Obstacle>, sqlx::Error> {
    let schema: String = row.try_get(1)?;
    let (kind, persistence): (String, String) = (row.try_get(3)?, row.try_get(4)?);
    let partition_of: Option<String> = row.try_get(10)?;
    let partition: Option<String> = row.try_get(12)?;
    let found = |part: &str, advice| {
        Ok(Some(Obstacle {
            part: part.to_owned(),
            advice,
        }))
    };
    const NAME_BASE: &str = "write to its base table";
    match kind.as_str() {
        "r" | "p" => {}
        "v" | "m" => return found("it is a view", NAME_BASE),
        "f" => return found("it is a foreign table", "write to it in its own database"),
        _ => return found("it is not an ordinary table", NAME_BASE),
    }
    if schema == "pg_catalog" {
        return found("it is a system table", "do not modify system tables");
    }
    match persistence.as_str() {
        "t" => {
            return found(
                "it is temporary, so phase two could not see it",
                "use an ordinary table",
            );
        }
        "u" => {
            return found(
                "it is unlogged, so a crash would empty it",
                "use a logged table",
            );
        }
        _ => {}
    }
    if row.try_get(6)? {
        return found("it has rewrite rules", "drop the rules, or use XA mode");
    }
    if row.try_get(7)? {
        return found(
            "it has inheritance children",
            "write to a table without children",
        );
    }
    if let Some(root) = partition_of {
        return found(
            &format!("it is a partition of {root}, and its rows are locked under that name"),
            "write to the partitioned table",
        );
    }
    if let Some(why) = partition {
        return found(
            &format!("one of its partitions {why}"),
            "give all partitions the same definition, or use XA mode",
        );
    }
    Ok(None)
}

fn column_obstacle(row: &PgRow) -> Result<Option<Obstacle>, sqlx::Error> {
    let name: String = row.try_get(0)?;
    let part = if !row.try_get::<bool, _>(5)? {
        format!("the type of its column {name} has no binary format that can be written back")
    } else if row.try_get(6)? {
        format!(
            "its column {name} holds xml nested in another type, so the XML declaration would be lost"
        )
    } else {
        return Ok(None);
    };
    let advice = "change the column's type, or use XA mode";
    Ok(Some(Obstacle { part, advice }))
}

fn read_column(row: &PgRow, kind: &ValueKind) -> Result<Column, sqlx::Error> {
    let value_type = kind.value_type();
    Ok(Column {
        name: row.try_get::<String, _>(0)?.into(),
        type_oid: value_type.oid,
        type_name: row.try_get::<String, _>(1)?.into(),
        as_text: row.try_get::<Option<bool>, _>(4)?.unwrap_or_default(),
        merges: false,
        escrow: None,
        generated: !row.try_get::<String, _>(2)?.is_empty(),
        identity_always: row.try_get::<String, _>(3)? == "a",
        equality: value_type.equality,
    })
}

/// How the values of a type compare. For many built-in types, they are equal exactly when their
/// bytes are.
fn equality(base_oid: i64, kind: &str, has_length: bool) -> Equality {
    match base_oid {
        _ if kind == "e" => Equality::Bytes,
        // bool, bytea, "char", name, int8, int2, int4, text, oid, cidr, macaddr8, money,
        // macaddr, inet, varchar, date, time, timestamp, timestamptz, bit, varbit, uuid, pg_lsn
        16 | 17 | 18 | 19 | 20 | 21 | 23 | 25 | 26 | 650 | 774 | 790 | 829 | 869 | 1043 | 1082
        | 1083 | 1114 | 1184 | 1560 | 1562 | 2950 | 3220 => Equality::Bytes,
        // char(n) is always padded to n; without n, trailing blanks do not count.
        1042 if has_length => Equality::Bytes,
        700 | 701 => Equality::Float,
        1700 => Equality::Numeric,
        _ => Equality::Unknown,
    }
}

fn positions(table: &Table, names: &[String]) -> Result<Vec<usize>, sqlx::Error> {
    names
        .iter()
        .map(|name| {
            table
                .column(name)
                .ok_or_else(|| sqlx::Error::ColumnNotFound(name.clone()))
        })
        .collect()
}
