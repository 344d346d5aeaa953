//! Reads the table metadata that AT needs from MariaDB's catalog.

pub(super) mod columns;
pub(super) mod fingerprint;
pub(super) mod functions;
pub(super) mod objects;
mod query;
pub(super) mod references;
mod time_zone;
pub(super) mod views;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use sqlx::{MySqlConnection, Row as _, mysql::MySqlRow};

pub(super) use self::query::query;
use self::{
    columns::{ColumnDefault, ColumnDescription, Generated},
    references::References,
};
use super::{server::Server, triggers::Trigger};
use crate::{
    at::{
        advice::choose,
        mysql::{
            quote,
            types::{Class, weight},
        },
        or_mysql_xa,
        statement::TableName,
        table::{OutgoingKey, Table, UniqueIndex, is_same_column, referenced_index},
    },
    engine::tables::own_tables,
};

/// The name of the primary key's index. A key with text columns is also listed as a unique index
/// under this name, so that keys which the collation treats as equal get the same row lock.
const PRIMARY: &str = "PRIMARY";

/// The reason why AT cannot write to a table, and the advice for the user.
type Obstacle = (String, &'static str);

/// A table's metadata, including features such as triggers that the application may have to allow.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TableInfo {
    pub(super) table: Arc<Table>,
    pub(super) server: Server,
    /// The reason why AT cannot write to the table, if there is one.
    pub(super) obstacle: Option<Obstacle>,
    pub(super) triggers: Vec<Trigger>,
    /// The columns that an INSERT without a column list assigns.
    pub(super) visible: Vec<String>,
    pub(super) auto_increment: Option<usize>,
    /// Key columns whose default is computed for each row.
    pub(super) computed_defaults: Vec<usize>,
    /// Columns that an INSERT treats alike whether it leaves them out or gives them NULL.
    pub(super) null_by_default: Vec<usize>,
    /// Columns that every UPDATE sets automatically (`ON UPDATE`).
    pub(super) set_on_update: Vec<usize>,
    /// All unique indexes, including the primary key.
    pub(super) unique_keys: Vec<UniqueKey>,
}

/// A unique index, as it is declared.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UniqueKey {
    /// Each column's position and prefix length. `None` means the whole column.
    pub(super) parts: Vec<(usize, Option<u64>)>,
}

/// Reads a string from the catalog, which returns some strings as blobs.
fn text(row: &MySqlRow, index: usize) -> Result<Option<String>, sqlx::Error> {
    let bytes: Option<Vec<u8>> = row.try_get_unchecked(index)?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

pub(super) fn required(row: &MySqlRow, index: usize) -> Result<String, sqlx::Error> {
    Ok(text(row, index)?.unwrap_or_default())
}

/// The position of the column with this name. Case is ignored, because an index or a foreign key
/// may spell the name differently.
fn position(table: &Table, name: &str) -> Option<usize> {
    let mut columns = table.columns.iter();
    columns.position(|column| is_same_column(&column.name, name))
}

/// The reason and the advice for refusing a table whose index or foreign key uses a column that row
/// images lack.
fn unknown_column(owner: &str, column: &str) -> Obstacle {
    let part = format!("its {owner} has the column {column}, which is missing or virtual");
    (part, or_mysql_xa!("use a stored column"))
}

/// A table or view that exists.
pub(super) struct FoundTable {
    pub(super) schema: String,
    name: String,
    obstacle: Option<Obstacle>,
    /// It was created, or last rebuilt, at least this long ago.
    pub(super) age: Duration,
}

/// Looks a table up; `None` if there is none of that name.
pub(super) async fn find_table(
    connection: &mut MySqlConnection,
    name: &TableName,
) -> Result<Option<FoundTable>, sqlx::Error> {
    let found = query(
        "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_TYPE, ENGINE,
                CAST(@@lower_case_table_names AS SIGNED), DATABASE(),
                CAST(TIMESTAMPDIFF(SECOND, CREATE_TIME, NOW()) AS SIGNED)
         FROM information_schema.TABLES
         WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?",
    )
    .bind(name.schema.as_deref())
    .bind(&*name.name)
    .fetch_optional(&mut *connection)
    .await?;
    let Some(found) = found else { return Ok(None) };
    let (schema, table_name) = (required(&found, 0)?, required(&found, 1)?);
    let exact: i64 = found.try_get(4)?;
    if exact == 0 && table_name != name.name {
        return Ok(None);
    }
    // The catalog has only whole seconds.
    let seconds = found.try_get::<Option<i64>, _>(6)?.unwrap_or(0) - 1;
    Ok(Some(FoundTable {
        age: Duration::from_secs(seconds.try_into().unwrap_or(0)),
        schema,
        name: table_name,
        obstacle: table_obstacle(name, &found)?,
    }))
}

/// Reads a table's metadata. `references` holds the foreign keys that reference its schema.
pub(super) async fn read_table(
    connection: &mut MySqlConnection,
    found: FoundTable,
    references: &References,
    server: Server,
) -> Result<TableInfo, sqlx::Error> {
    let (schema, table_name) = (found.schema, found.name);
    let mut info = TableInfo {
        table: Arc::default(),
        server,
        obstacle: found.obstacle,
        triggers: Vec::new(),
        visible: Vec::new(),
        auto_increment: None,
        computed_defaults: Vec::new(),
        null_by_default: Vec::new(),
        set_on_update: Vec::new(),
        unique_keys: Vec::new(),
    };
    let mut table = Table {
        schema: schema.as_str().into(),
        name: table_name.as_str().into(),
        ..Table::default()
    };
    let described = columns::read(connection, &schema, &table_name).await?;
    let columns = read_columns(connection, &described, &mut table, &mut info).await?;
    let obstacle = &mut info.obstacle;
    info.unique_keys = read_indexes(connection, &mut table, &columns, obstacle).await?;
    match references.to(&table_name, &table.columns) {
        Ok(keys) => table.incoming = keys,
        Err(part) => {
            obstacle.get_or_insert((part, or_mysql_xa!("correct the foreign key")));
        }
    }
    lock_references(connection, &mut table, &columns, obstacle).await?;
    table.recorded = always_recorded(&table, &info);
    table.needs_utc = time_zone::dependent_part(connection, &table, &described).await?;
    info.triggers = read_triggers(connection, &schema, &table_name).await?;
    if table.key.is_empty() {
        let part = "it has no primary key or unique index over whole NOT NULL columns";
        let advice = or_mysql_xa!("add a primary key");
        info.obstacle.get_or_insert((part.to_owned(), advice));
    }
    info.computed_defaults = (0..table.columns.len())
        .filter(|&position| columns.get(position).is_some_and(|c| c.computed_default))
        .collect();
    info.table = Arc::new(table);
    Ok(info)
}

async fn read_triggers(
    connection: &mut MySqlConnection,
    schema: &str,
    table: &str,
) -> Result<Vec<Trigger>, sqlx::Error> {
    let rows = query(
        "SELECT TRIGGER_NAME, EVENT_MANIPULATION FROM information_schema.TRIGGERS
         WHERE EVENT_OBJECT_SCHEMA = ? AND EVENT_OBJECT_TABLE = ?",
    );
    let mut triggers = Vec::new();
    for row in rows.bind(schema).bind(table).fetch_all(connection).await? {
        triggers.push(Trigger::new(required(&row, 0)?, &required(&row, 1)?));
    }
    triggers.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(triggers)
}

/// The columns that an undo record holds even if the branch did not change them: the columns of
/// unique indexes, from which collation weights are computed; the columns that foreign keys
/// reference, which need no unique index in MariaDB; and automatically updated columns, so that
/// whether an undo checks them does not depend on the clock.
fn always_recorded(table: &Table, info: &TableInfo) -> Vec<usize> {
    let indexed = info.unique_keys.iter().flat_map(|key| &key.parts);
    let referenced = table.incoming.iter().flat_map(|key| &key.columns);
    let mut recorded: Vec<usize> = indexed.map(|(position, _)| *position).collect();
    recorded.extend(referenced);
    recorded.extend(&info.set_on_update);
    recorded
}

fn table_obstacle(
    name: &TableName,
    found: &MySqlRow,
) -> Result<Option<(String, &'static str)>, sqlx::Error> {
    let (kind, engine) = (required(found, 2)?, required(found, 3)?);
    Ok(
        if name.schema.is_some() && text(found, 0)? != text(found, 5)? {
            let advice = choose(
                "write to it through a separate pool for that database, or use XA mode",
                "write to it through a separate proxy for that database",
            );
            Some(("it is in another database".to_owned(), advice))
        } else if let Some((part, advice)) = own_tables::obstacle(&required(found, 1)?, true) {
            Some((part.to_owned(), advice))
        } else if kind != "BASE TABLE" {
            let advice = or_mysql_xa!("write to plain tables");
            Some((format!("it is a {kind}"), advice))
        } else if !engine.eq_ignore_ascii_case("InnoDB") {
            let advice = "run ALTER TABLE … ENGINE = InnoDB";
            Some((
                format!("its storage engine {engine} lacks the transaction support that AT needs"),
                advice,
            ))
        } else {
            None
        },
    )
}

/// The properties of a column that are needed to read the indexes.
struct IndexedColumn {
    class: Class,
    computed_default: bool,
    in_key: bool,
}

async fn read_columns(
    connection: &mut MySqlConnection,
    described: &[ColumnDescription],
    table: &mut Table,
    info: &mut TableInfo,
) -> Result<Vec<IndexedColumn>, sqlx::Error> {
    let in_unique_indexes = columns_in_unique_indexes(connection, table).await?;
    let mut known = Vec::with_capacity(described.len());
    for described in described {
        let is_in_index = in_unique_indexes.contains(&described.name.to_lowercase());
        if !described.hidden {
            info.visible.push(described.name.to_string());
        }
        // Skip it: a virtual column may differ on each read, and no unique index depends on it.
        if described.generated == Some(Generated::Virtual) && !is_in_index {
            continue;
        }
        let Some(column) = described.column() else {
            let part = format!(
                "its column {} has the unsupported type {}",
                described.name, described.data_type
            );
            let advice = or_mysql_xa!("move such columns to another table");
            info.obstacle.get_or_insert((part, advice));
            continue;
        };
        if described.auto_increment {
            info.auto_increment = Some(table.columns.len());
        }
        if described.auto_increment || described.default == ColumnDefault::Null {
            info.null_by_default.push(table.columns.len());
        }
        if described.set_on_update {
            info.set_on_update.push(table.columns.len());
        }
        known.push(IndexedColumn {
            class: Class::from_number(column.type_oid).unwrap_or(Class::Bytes),
            computed_default: described.default.is_computed(),
            in_key: described.in_key,
        });
        table.columns.push(column);
    }
    Ok(known)
}

/// Finds the columns that are part of a unique index. This is a separate query, because a subquery
/// per column would open every table on the server.
async fn columns_in_unique_indexes(
    connection: &mut MySqlConnection,
    table: &Table,
) -> Result<BTreeSet<String>, sqlx::Error> {
    let rows = query(
        "SELECT COLUMN_NAME FROM information_schema.STATISTICS
         WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ? AND NON_UNIQUE = 0",
    )
    .bind(&*table.schema)
    .bind(&*table.name)
    .fetch_all(connection)
    .await?;
    rows.iter()
        .map(|row| Ok(required(row, 0)?.to_lowercase()))
        .collect()
}

async fn read_indexes(
    connection: &mut MySqlConnection,
    table: &mut Table,
    columns: &[IndexedColumn],
    obstacle: &mut Option<Obstacle>,
) -> Result<Vec<UniqueKey>, sqlx::Error> {
    let mut keys: Vec<(String, UniqueKey)> = Vec::new();
    let rows = query(
        "SELECT INDEX_NAME, COLUMN_NAME, CAST(SUB_PART AS SIGNED)
         FROM information_schema.STATISTICS
         WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ? AND NON_UNIQUE = 0
         ORDER BY INDEX_NAME, SEQ_IN_INDEX",
    )
    .bind(&*table.schema)
    .bind(&*table.name)
    .fetch_all(connection)
    .await?;
    let promoted = promoted_index(&rows, table, columns)?;
    table.has_primary_index = promoted.is_none();
    for row in &rows {
        let mut index = required(row, 0)?;
        // Call the unique index that replaces a missing primary key `PRIMARY`, so that the row
        // locks stay the same if it is later declared the primary key.
        if promoted.as_ref() == Some(&index) {
            PRIMARY.clone_into(&mut index);
        }
        let Some(name) = text(row, 1)? else {
            let part = format!("its unique index {index} is on an expression");
            obstacle.get_or_insert((part, or_mysql_xa!("index a generated column instead")));
            continue;
        };
        let prefix: Option<i64> = row.try_get(2)?;
        let Some(position) = position(table, &name) else {
            obstacle.get_or_insert(unknown_column(&format!("unique index {index}"), &name));
            continue;
        };
        if index == PRIMARY {
            table.key.push(position);
        }
        let part = (position, prefix.and_then(|p| u64::try_from(p).ok()));
        match keys.last_mut() {
            Some((last, key)) if *last == index => key.parts.push(part),
            _ => keys.push((index.clone(), UniqueKey { parts: vec![part] })),
        }
        let position = match (columns[position].class, prefix) {
            (Class::Text, prefix) => {
                let expression = weight(&name, prefix.and_then(|p| u64::try_from(p).ok()));
                weight_column(table, &expression)
            }
            (_, Some(prefix)) => {
                let expression = format!("CAST(LEFT({}, {prefix}) AS BINARY)", quote(&name));
                weight_column(table, &expression)
            }
            (_, None) => position,
        };
        match table.unique.last_mut() {
            Some(last) if *last.name == *index => last.columns.push(position),
            _ => table.unique.push(UniqueIndex {
                name: index.as_str().into(),
                columns: vec![position],
                ..UniqueIndex::default()
            }),
        }
    }
    // The primary key's values are already locked as the row's own lock. List the key as a unique
    // index only if that locks other values, such as collation weights.
    let key = table.key.clone();
    table
        .unique
        .retain(|index| *index.name != *PRIMARY || index.columns != key);
    Ok(keys.into_iter().map(|(_, key)| key).collect())
}

/// The unique index that the server uses in place of a missing primary key: its first one over whole
/// NOT NULL columns. Following its choice keeps the row locks the same when more indexes are added.
fn promoted_index(
    parts: &[MySqlRow],
    table: &Table,
    columns: &[IndexedColumn],
) -> Result<Option<String>, sqlx::Error> {
    // The column positions of each unique index. `None` represents an expression or a column
    // prefix.
    let mut indexes: BTreeMap<String, BTreeSet<Option<usize>>> = BTreeMap::new();
    for part in parts {
        let prefix: Option<i64> = part.try_get(2)?;
        let whole = text(part, 1)?.filter(|_| prefix.is_none());
        let position = whole.and_then(|name| position(table, &name));
        indexes
            .entry(required(part, 0)?)
            .or_default()
            .insert(position);
    }
    if indexes.contains_key(PRIMARY) {
        return Ok(None);
    }
    let key = (0..columns.len()).filter(|&position| columns[position].in_key);
    let key: BTreeSet<Option<usize>> = key.map(Some).collect();
    let found = indexes.into_iter().find(|(_, columns)| *columns == key);
    Ok(found.map(|(name, _)| name))
}

/// Adds row locks for the columns that foreign keys reference, and finds the locks that the table's
/// own foreign keys depend on.
async fn lock_references(
    connection: &mut MySqlConnection,
    table: &mut Table,
    columns: &[IndexedColumn],
    obstacle: &mut Option<Obstacle>,
) -> Result<(), sqlx::Error> {
    let lock_value = |table: &mut Table, position: usize| match columns.get(position) {
        Some(known) if known.class == Class::Text => {
            let expression = weight(&table.columns[position].name, None);
            weight_column(table, &expression)
        }
        _ => position,
    };
    let referenced: BTreeSet<usize> = table
        .incoming
        .iter()
        .flat_map(|key| key.columns.clone())
        .collect();
    let locked: BTreeMap<usize, usize> = referenced
        .into_iter()
        .map(|position| (position, lock_value(table, position)))
        .collect();
    table.lock_referenced(|position| locked.get(&position).copied().unwrap_or(position));
    for key in references::read_outgoing(connection, &table.schema, &table.name).await? {
        // The row lock on a referenced value must have the same name as when the referenced table
        // is written, so use that table's spelling of the columns.
        let parent = columns::read(connection, &key.schema, &key.table).await?;
        let mut parts: Vec<(&str, usize)> = Vec::new();
        for (own, referenced) in &key.columns {
            let Some(position) = position(table, own) else {
                obstacle.get_or_insert(unknown_column("foreign key", own));
                return Ok(());
            };
            // The referenced table may be missing, or hidden from this user.
            let mut names = parent.iter().map(|column| &*column.name);
            let name = names.find(|name| is_same_column(name, referenced));
            parts.push((name.unwrap_or(referenced), position));
        }
        parts.sort_unstable();
        let names: Vec<&str> = parts.iter().map(|(name, _)| *name).collect();
        let index = referenced_index(&names);
        let values = parts
            .iter()
            .map(|&(_, position)| lock_value(table, position));
        let values = values.collect();
        table.outgoing.push(OutgoingKey {
            schema: key.schema.into(),
            table: key.table.into(),
            index,
            columns: values,
        });
    }
    Ok(())
}

/// Returns the position of the extra column in row images that holds `expression`, a collation
/// weight. Adds the column if needed; the real table does not have it.
fn weight_column(table: &mut Table, expression: &str) -> usize {
    let name = format!("accede_weight {expression}");
    table.column(&name).unwrap_or_else(|| {
        let weight = (Class::Weight, expression);
        table.columns.push(columns::column(&name, weight, true));
        table.columns.len() - 1
    })
}
