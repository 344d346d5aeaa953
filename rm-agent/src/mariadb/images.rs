//! The SQL expressions that read row images and write their values back.

use bytes::Bytes;
use sqlx::{
    Arguments as _, Row as _,
    mysql::{MySqlArguments, MySqlRow},
};

use super::catalog::TableInfo;
use crate::{
    at::{
        image::{RowImage, Value, left_out},
        mysql::{quote, types::Class},
        table::{Column, Table, is_same_column},
    },
    engine::planning::{allowed::Allowed, trigger_events::UPDATE},
    error::Error,
    limits,
};

/// Values larger than this never fit into an undo record.
const LARGEST_VALUE: usize = limits::MAX_UNDO_BYTES;

/// The server's limit on the size of a computed value. It returns larger values as NULL.
const SERVER_PACKET_LIMIT: &str = "@@max_allowed_packet";

/// Whether the session's time zone is UTC.
const IS_UTC: &str =
    "IF(@@time_zone = 'SYSTEM', @@system_time_zone, @@time_zone) IN ('+00:00', 'UTC', 'Etc/UTC')";

fn class(type_oid: u32) -> Class {
    // The type number is always valid: it comes from this library's catalog reader or from a
    // validated undo record.
    Class::from_number(type_oid).unwrap_or(Class::Bytes)
}

/// The output columns of a row image. If the image may be unusable, a last column says whether it
/// is.
pub(super) fn outputs(table: &Table) -> Vec<String> {
    outputs_as(table, None)
}

/// Like [`outputs`], for a query in which other tables have columns of the same names. `reference`
/// is the quoted name by which the statement refers to the table.
pub(super) fn outputs_as(table: &Table, reference: Option<&str>) -> Vec<String> {
    let output = |(position, column)| {
        if table.left_out.contains(&position) {
            "NULL".to_owned()
        } else {
            output(column, reference)
        }
    };
    let mut outputs = Vec::from_iter(table.columns.iter().enumerate().map(output));
    outputs.extend(guard(table, reference));
    outputs
}

/// Like [`outputs`] of the whole `table`, but for a row that meets the SQL `condition` they read no more
/// than those of `lean`, a form of it that leaves values out.
pub(super) fn outputs_if(table: &Table, lean: &Table, condition: &str) -> Vec<String> {
    let mut less = outputs(lean).into_iter();
    let choose = |whole: String| match less.next().unwrap_or_else(|| "'0'".to_owned()) {
        same if same == whole => whole,
        less => format!("IF({condition}, {less}, {whole})"),
    };
    outputs(table).into_iter().map(choose).collect()
}

/// Marks the values that an image of this table does not have.
pub(super) fn mark_left_out(table: &Table, values: &mut [Value]) {
    for &position in &table.left_out {
        values[position] = left_out();
    }
}

/// The expression that reads a column for a row image.
pub(super) fn output(column: &Column, reference: Option<&str>) -> String {
    match (class(column.type_oid), reference) {
        // The column's name is the only backtick-quoted name in the expression for its collation
        // weight.
        (Class::Weight, Some(reference)) => {
            let qualifier = format!("{reference}.`");
            column.type_name.replacen('`', &qualifier, 1)
        }
        (class, _) => class.output(&qualified(reference, &column.name), &column.type_name),
    }
}

pub(super) fn qualified(reference: Option<&str>, name: &str) -> String {
    match reference {
        Some(reference) => format!("{reference}.{}", quote(name)),
        None => quote(name),
    }
}

/// Whether the column's values can be larger than an undo record.
pub(super) fn may_be_large(column: &Column) -> bool {
    const LARGE: [&str; 9] = [
        "mediumtext",
        "longtext",
        "mediumblob",
        "longblob",
        "json",
        "geometry",
        "multi",
        "polygon",
        "linestring",
    ];
    matches!(
        class(column.type_oid),
        Class::Text | Class::Bytes | Class::Json
    ) && LARGE
        .iter()
        .any(|large| column.type_name.starts_with(large))
}

/// The large columns that an update of the `assigned` ones certainly leaves alone, and that its images
/// can do without.
pub(super) fn untouched(
    info: &TableInfo,
    assigned: &[impl AsRef<str>],
    allowed: &Allowed,
) -> Vec<usize> {
    let table = &info.table;
    let may_change = |position: usize| {
        let name = &table.columns[position].name;
        assigned.iter().any(|it| is_same_column(it.as_ref(), name))
            || info.set_on_update.contains(&position)
    };
    if allowed.full_images
        || info.triggers.iter().any(|it| it.may_fire(UPDATE))
        || table.may_move(may_change)
    {
        return Vec::new();
    }
    let is_large = |column: &Column| {
        let mut names = ["text", "blob"].into_iter();
        may_be_large(column) || names.any(|name| column.type_name.starts_with(name))
    };
    let positions = 0..table.columns.len();
    Vec::from_iter(positions.filter(|&it| is_large(&table.columns[it]) && !may_change(it)))
}

/// The expression that yields 1 if a value is too large, 2 if the table needs a session in UTC and
/// this is not one, and otherwise 0.
fn guard(table: &Table, reference: Option<&str>) -> Option<String> {
    let size = size_guard(table, reference);
    if table.needs_utc.is_none() {
        return size;
    }
    let size = size.as_deref().unwrap_or("'0'");
    Some(format!("IF({IS_UTC}, {size}, '2')"))
}

/// The columns that an image reads, and whose values may be too large for it.
fn guarded(table: &Table) -> impl Iterator<Item = &Column> {
    let read = (0..table.columns.len()).filter(|position| !table.left_out.contains(position));
    let columns = read.map(|position| &table.columns[position]);
    columns.filter(|column| may_be_large(column))
}

fn size_guard(table: &Table, reference: Option<&str>) -> Option<String> {
    let sizes: Vec<String> = guarded(table)
        .map(|c| {
            let name = qualified(reference, &c.name);
            format!("COALESCE(LENGTH({name}), 0) > LEAST({LARGEST_VALUE}, {SERVER_PACKET_LIMIT})")
        })
        .collect();
    (!sizes.is_empty()).then(|| format!("CAST(({}) AS CHAR)", sizes.join(" OR ")))
}

/// Reads the image that begins at column `first`.
pub(super) fn image(row: &MySqlRow, first: usize, table: &Table) -> Result<RowImage, sqlx::Error> {
    let mut values = Vec::with_capacity(table.columns.len());
    for index in first..first + table.columns.len() {
        values.push(value(row, index)?);
    }
    mark_left_out(table, &mut values);
    if table.needs_utc.is_some() || guarded(table).next().is_some() {
        let guard: Option<Vec<u8>> = row.try_get_unchecked(first + table.columns.len())?;
        if let (Some(part), Some(b"2")) = (&table.needs_utc, guard.as_deref()) {
            return Err(Error::Table {
                table: table.display_name(),
                part: format!("{part}, and the session's time zone is not UTC"),
                advice: "connect with time_zone = '+00:00', or use DATETIME".to_owned(),
            }
            .into());
        }
        if guard.as_deref() != Some(b"0") {
            return Err(Error::TooLarge {
                what: format!(
                    "the size in bytes of a value in {} (also limited by MariaDB's \
                     max_allowed_packet)",
                    table.display_name()
                ),
                limit: LARGEST_VALUE,
            }
            .into());
        }
    }
    Ok(RowImage { values })
}

/// Reads one value of a row image.
pub(super) fn value(row: &MySqlRow, index: usize) -> Result<Value, sqlx::Error> {
    let bytes: Option<Vec<u8>> = row.try_get_unchecked(index)?;
    Ok(bytes.map(Bytes::from))
}

/// Adds a value of an image to a statement's parameters.
pub(super) fn bind(
    arguments: &mut MySqlArguments,
    type_oid: u32,
    value: &Value,
) -> Result<(), sqlx::Error> {
    let Some(bytes) = value else {
        return arguments.add(None::<&[u8]>).map_err(sqlx::Error::Encode);
    };
    let text = || std::str::from_utf8(bytes).map_err(|error| sqlx::Error::Encode(error.into()));
    let added = match class(type_oid) {
        Class::Signed => {
            let number = text()?.parse::<i64>();
            arguments.add(number.map_err(|error| sqlx::Error::Encode(error.into()))?)
        }
        Class::Unsigned | Class::Number => {
            let number = text()?.parse::<u64>();
            arguments.add(number.map_err(|error| sqlx::Error::Encode(error.into()))?)
        }
        Class::Decimal | Class::Float | Class::Temporal | Class::Literal | Class::Json => {
            arguments.add(text()?)
        }
        Class::Text | Class::Bytes | Class::Weight => arguments.add(&bytes[..]),
    };
    added.map_err(sqlx::Error::Encode)
}

/// Decodes a value that the server has encoded with `HEX`.
pub(super) fn unhex(digits: &[u8]) -> Option<Bytes> {
    hex::decode(digits).ok().map(Bytes::from)
}
