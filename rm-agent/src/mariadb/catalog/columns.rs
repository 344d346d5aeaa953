//! Columns as the catalog describes them.

use std::sync::Arc;

use sqlx::{MySqlConnection, mysql::MySqlRow};

use super::{query, required, text};
use crate::at::{
    mysql::types::{Class, signature},
    table::{Column, Equality},
};

/// How a generated column is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mariadb) enum Generated {
    Stored,
    Virtual,
}

/// What a column holds in a row that has given it no value.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::mariadb) enum ColumnDefault {
    Null,
    /// The column is NOT NULL and has no default. ALTER TABLE fills in its type's zero value.
    Implicit,
    Constant,
    CurrentTime,
    /// Any other expression, which is computed for each row.
    Expression(String),
}

impl ColumnDefault {
    /// Reads the default from a row of [`read`]'s query.
    fn of(row: &MySqlRow, extra: &str) -> Result<Self, sqlx::Error> {
        let (is_nullable, is_mariadb) = (required(row, 9)? == "YES", required(row, 10)? == "1");
        let Some(sql) = text(row, 6)?.filter(|sql| !is_mariadb || sql != "NULL") else {
            return Ok(if is_nullable {
                Self::Null
            } else {
                Self::Implicit
            });
        };
        let is_computed = if is_mariadb {
            sql.contains('(') && !sql.starts_with('\'')
        } else {
            extra.contains("DEFAULT_GENERATED")
        };
        Ok(match sql {
            _ if !is_computed => Self::Constant,
            _ if sql.to_ascii_uppercase().starts_with("CURRENT_TIMESTAMP") => Self::CurrentTime,
            _ if is_mariadb => Self::Expression(sql),
            // MySQL escapes the expression's text once more.
            _ => Self::Expression(sql.replace(r"\'", "'").replace(r"\\", r"\")),
        })
    }

    pub(super) fn is_computed(&self) -> bool {
        matches!(self, Self::CurrentTime | Self::Expression(_))
    }
}

/// A column as the catalog describes it.
#[derive(Debug)]
pub(in crate::mariadb) struct ColumnDescription {
    pub(in crate::mariadb) name: Arc<str>,
    pub(in crate::mariadb) data_type: String,
    /// How the column's values are read and written; `None` for types that are not supported.
    pub(super) class: Option<Class>,
    pub(super) signature: String,
    pub(in crate::mariadb) generated: Option<Generated>,
    /// How a generated column is computed.
    pub(super) expression: String,
    /// The column is invisible: an INSERT without a column list does not assign it.
    pub(super) hidden: bool,
    pub(super) auto_increment: bool,
    /// Every UPDATE of a row sets the column automatically, unless the statement assigns it.
    pub(in crate::mariadb) set_on_update: bool,
    pub(in crate::mariadb) default: ColumnDefault,
    /// The column is the first of some index.
    pub(in crate::mariadb) leads_index: bool,
    /// The column is part of the primary key, or of the unique index that replaces it.
    pub(super) in_key: bool,
    /// The column is part of a declared primary key.
    pub(in crate::mariadb) in_primary_index: bool,
}

impl ColumnDescription {
    /// A test column with this name. `class` is `None` for an unsupported type.
    #[cfg(test)]
    pub(in crate::mariadb) fn of(name: &str, class: Option<Class>) -> Self {
        Self {
            name: name.into(),
            data_type: String::new(),
            class,
            signature: "int(11)".to_owned(),
            generated: None,
            expression: String::new(),
            hidden: false,
            auto_increment: false,
            set_on_update: false,
            default: ColumnDefault::Null,
            leads_index: false,
            in_key: false,
            in_primary_index: false,
        }
    }

    /// The column as it appears in row images; `None` if its type is not supported.
    pub(in crate::mariadb) fn column(&self) -> Option<Column> {
        let class = (self.class?, self.signature.as_str());
        Some(column(&self.name, class, self.generated.is_some()))
    }
}

/// Reads a table's columns in order. The result is empty if the table does not exist.
pub(in crate::mariadb) async fn read(
    connection: &mut MySqlConnection,
    schema: &str,
    table: &str,
) -> Result<Vec<ColumnDescription>, sqlx::Error> {
    let rows = query(
        "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME,
                EXTRA, COLUMN_DEFAULT, COLUMN_KEY, GENERATION_EXPRESSION, IS_NULLABLE, /*M!1 OR*/ 0,
                EXISTS (SELECT 1 FROM information_schema.STATISTICS
                        WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ? AND INDEX_NAME = 'PRIMARY')
         FROM information_schema.COLUMNS
         WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ? ORDER BY ORDINAL_POSITION",
    )
    .bind(schema)
    .bind(table)
    .bind(schema)
    .bind(table)
    .fetch_all(connection)
    .await?;
    let mut columns = Vec::with_capacity(rows.len());
    for row in &rows {
        let (data_type, column_type) = (required(row, 1)?, required(row, 2)?);
        let extra = required(row, 5)?.to_ascii_uppercase();
        let (charset, collation) = (text(row, 3)?, text(row, 4)?);
        let in_key = required(row, 7)? == "PRI";
        columns.push(ColumnDescription {
            name: required(row, 0)?.into(),
            class: Class::of(&data_type, &column_type),
            signature: signature(&column_type, charset.as_deref(), collation.as_deref()),
            data_type,
            generated: if extra.contains("VIRTUAL GENERATED") {
                Some(Generated::Virtual)
            } else {
                // Match both words: `DEFAULT_GENERATED` marks a computed default, not a generated
                // column.
                extra
                    .contains("STORED GENERATED")
                    .then_some(Generated::Stored)
            },
            expression: required(row, 8)?,
            hidden: extra.contains("INVISIBLE"),
            auto_increment: extra.contains("AUTO_INCREMENT"),
            set_on_update: extra.contains("ON UPDATE"),
            default: ColumnDefault::of(row, &extra)?,
            leads_index: !required(row, 7)?.is_empty(),
            in_key,
            in_primary_index: in_key && required(row, 11)? == "1",
        });
    }
    Ok(columns)
}

/// Creates the definition of a column in a row image.
pub(super) fn column(name: &str, (class, signature): (Class, &str), generated: bool) -> Column {
    Column {
        name: name.into(),
        type_oid: class as u32,
        type_name: signature.into(),
        as_text: true,
        merges: false,
        generated,
        identity_always: false,
        escrow: None,
        equality: match class {
            Class::Float => Equality::Unknown,
            _ => Equality::Bytes,
        },
    }
}
