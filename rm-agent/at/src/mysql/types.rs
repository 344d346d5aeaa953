//! Column types: how a value is read into an image and written back.

use super::{lexer::tokenize, quote};
use crate::token::TokenKind;

/// How a column's values are encoded in row images. The discriminants are stored in undo records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Class {
    /// A signed integer, as digits.
    Signed = 0x4d00_0001,
    /// An unsigned integer, as digits.
    Unsigned = 0x4d00_0002,
    /// `DECIMAL`, as digits.
    Decimal = 0x4d00_0003,
    /// `FLOAT` and `DOUBLE`, as the shortest text that reads as the same double.
    Float = 0x4d00_0004,
    /// Dates and times, as texts; `TIMESTAMP` in UTC.
    Temporal = 0x4d00_0005,
    /// Characters, as the column's own bytes.
    Text = 0x4d00_0006,
    /// Binary strings, blobs, geometries and vectors, as raw bytes.
    Bytes = 0x4d00_0007,
    /// `ENUM`, `SET`, `BIT` and `YEAR`, as their underlying number.
    Number = 0x4d00_0008,
    /// `UUID`, `INET4` and `INET6`, as texts.
    Literal = 0x4d00_0009,
    /// Not a real column: the collation weight by which an index compares values.
    Weight = 0x4d00_000a,
    /// MySQL's `JSON`, as text. In MariaDB, `JSON` is already a text type.
    Json = 0x4d00_000b,
}

impl Class {
    /// The class of a column, from `DATA_TYPE` and `COLUMN_TYPE` of the catalog.
    /// `None` for types that are not supported.
    pub fn of(data_type: &str, column_type: &str) -> Option<Self> {
        Some(match data_type {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" => {
                if column_type.contains("unsigned") {
                    Self::Unsigned
                } else {
                    Self::Signed
                }
            }
            "decimal" => Self::Decimal,
            "float" | "double" => Self::Float,
            "date" | "time" | "datetime" | "timestamp" => Self::Temporal,
            "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => Self::Text,
            "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => Self::Bytes,
            "enum" | "set" | "bit" | "year" => Self::Number,
            "uuid" | "inet4" | "inet6" => Self::Literal,
            "point" | "linestring" | "polygon" | "multipoint" | "multilinestring"
            | "multipolygon" | "geometrycollection" | "geomcollection" | "geometry" | "vector" => {
                Self::Bytes
            }
            "json" => Self::Json,
            _ => return None,
        })
    }

    /// The class whose discriminant, as stored in undo records, is `number`.
    pub fn from_number(number: u32) -> Option<Self> {
        [
            Self::Signed,
            Self::Unsigned,
            Self::Decimal,
            Self::Float,
            Self::Temporal,
            Self::Text,
            Self::Bytes,
            Self::Number,
            Self::Literal,
            Self::Weight,
            Self::Json,
        ]
        .into_iter()
        .find(|class| *class as u32 == number)
    }

    /// Returns the SQL expression that reads a value losslessly. `column` is written as the
    /// statement refers to it, and `signature` comes from [`signature`].
    pub fn output(self, column: &str, signature: &str) -> String {
        match self {
            // UNIX_TIMESTAMP returns the stored value, with the column's precision. Any other
            // function converts it to the session's time zone, in which an hour may repeat.
            Self::Temporal if is_timestamp(signature) => format!(
                "IF(UNIX_TIMESTAMP({column}) > 0, CAST(TIMESTAMP'1970-01-01 00:00:00' + \
                 INTERVAL UNIX_TIMESTAMP({column}) SECOND AS BINARY), CAST({column} AS BINARY))"
            ),
            Self::Signed
            | Self::Unsigned
            | Self::Decimal
            | Self::Temporal
            | Self::Text
            | Self::Json
            | Self::Bytes => format!("CAST({column} AS BINARY)"),
            Self::Float => format!("CAST(CAST({column} AS DOUBLE) AS BINARY)"),
            Self::Number => format!("CAST(CAST({column} + 0 AS UNSIGNED) AS BINARY)"),
            Self::Literal => format!("CAST({column} AS CHAR)"),
            Self::Weight => signature.to_owned(),
        }
    }

    /// The SQL expression that converts a bound parameter for comparison with a key column of this
    /// class.
    pub fn comparison(self, signature: &str) -> String {
        let mut parts = signature.split('|');
        let type_name = parts.next().unwrap_or_default();
        match (self, parts.next(), parts.next()) {
            (Self::Text, Some(charset), Some(collation)) => {
                format!("CONVERT(? USING {charset}) COLLATE {collation}")
            }
            (Self::Decimal, ..) => {
                let scale = type_name
                    .split_once('(')
                    .and_then(|(_, rest)| rest.split_once(')'))
                    .map_or("65,30", |(scale, _)| scale);
                format!("CAST(? AS DECIMAL({scale}))")
            }
            (Self::Float, ..) => "CAST(? AS DOUBLE)".to_owned(),
            _ => "?".to_owned(),
        }
    }
}

/// Whether a [`signature`] is that of a `TIMESTAMP` column.
pub fn is_timestamp(signature: &str) -> bool {
    signature.starts_with("timestamp")
}

/// Combines everything that determines how a column's values are interpreted: type, character set
/// and collation.
pub fn signature(column_type: &str, charset: Option<&str>, collation: Option<&str>) -> String {
    match (charset, collation) {
        (Some(charset), Some(collation)) => format!("{column_type}|{charset}|{collation}"),
        _ => column_type.to_owned(),
    }
}

/// Returns an SQL expression for the underlying number of an ENUM or SET value. It works even if
/// the value has become a plain string, as it does in a UNION on MySQL 8.0. `None` for other types.
pub fn member_number(value: &str, signature: &str) -> Option<String> {
    let (kind, _) = signature.split_once('(')?;
    // The catalog shows some characters as question marks, so a member list with one is unreliable.
    if !matches!(kind, "enum" | "set") || signature.contains('?') {
        return None;
    }
    let tokens = tokenize(signature).ok()?.into_iter();
    let members = tokens.filter(|token| token.kind == TokenKind::Text);
    let members = members.map(|token| &signature[token.span]);
    let by_name = if kind == "enum" {
        let members: Vec<&str> = members.collect();
        format!("FIELD(CONCAT({value}), {})", members.join(", "))
    } else {
        let bit = |(bit, member)| format!("(FIND_IN_SET({member}, CONCAT({value})) > 0) << {bit}");
        members.enumerate().map(bit).collect::<Vec<_>>().join(" | ")
    };
    // If no member matches by name, the statement may have given the member's number.
    Some(format!(
        "COALESCE(NULLIF({by_name}, 0), CAST({value} AS UNSIGNED))"
    ))
}

/// Returns an SQL expression whose bytes are equal whenever a unique index treats two values of a
/// character column as equal. `prefix` is the index's prefix length in characters.
pub fn weight(column: &str, prefix: Option<u64>) -> String {
    let column = quote(column);
    let text = match prefix {
        Some(length) => format!("LEFT({column}, {length})"),
        None => column,
    };
    // Most collations ignore trailing spaces.
    format!("WEIGHT_STRING(RTRIM({text}))")
}
