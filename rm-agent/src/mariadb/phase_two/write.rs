//! Builds the statements that restore single rows.

use std::fmt::Write as _;

use sqlx::{MySql, mysql::MySqlArguments};

use super::{
    super::images,
    table::{CurrentRow, CurrentTable},
};
use crate::{
    at::{
        image::{RowImage, Value},
        mysql::{quote, types::Class},
    },
    engine::tables::own_tables::OwnTables as _,
};

/// Whether the database enforces foreign keys when a row changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForeignKeys {
    Checked,
    /// Foreign keys neither reject the change nor cascade. This is set per statement, so that no
    /// failure can leave the session changed.
    Ignored,
}

impl ForeignKeys {
    /// Applies this mode to a statement. MariaDB takes a prefix, and MySQL a hint after the first
    /// word. Each ignores the other's syntax.
    pub(super) fn apply_to(self, sql: &str) -> String {
        match (self, sql.split_once(' ')) {
            (Self::Ignored, Some((word, rest))) => format!(
                "/*M!SET STATEMENT foreign_key_checks = 0 FOR*/ \
                 {word} /*+ SET_VAR(foreign_key_checks = 0) */ {rest}"
            ),
            _ => sql.to_owned(),
        }
    }
}

/// How a statement receives its values.
pub(super) enum Values {
    /// The values are bound as parameters.
    Bound(MySqlArguments),
    /// The values are written as literals, because a multi-statement query cannot have parameters.
    Inline,
}

impl Values {
    /// Adds a value, and returns its placeholder or literal.
    pub(super) fn add(&mut self, type_oid: u32, value: &Value) -> Result<String, sqlx::Error> {
        match self {
            Self::Bound(arguments) => {
                images::bind(arguments, type_oid, value)?;
                Ok("?".to_owned())
            }
            Self::Inline => literal(type_oid, value),
        }
    }

    pub(super) fn into_arguments(self) -> MySqlArguments {
        match self {
            Self::Bound(arguments) => arguments,
            Self::Inline => MySqlArguments::default(),
        }
    }
}

/// The literal that is equivalent to binding this value as a parameter.
fn literal(type_oid: u32, value: &Value) -> Result<String, sqlx::Error> {
    let Some(bytes) = value else {
        return Ok("NULL".to_owned());
    };
    let is_plain =
        |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'\'' | b'\\') || *byte == b' ';
    let text = std::str::from_utf8(bytes).ok();
    let text = text.filter(|text| text.as_bytes().iter().all(is_plain));
    match (Class::from_number(type_oid), text) {
        (Some(Class::Signed | Class::Unsigned | Class::Number), Some(text))
            if text.parse::<i128>().is_ok() =>
        {
            Ok(text.to_owned())
        }
        (Some(Class::Decimal | Class::Float | Class::Temporal | Class::Literal), Some(text)) => {
            Ok(format!("'{text}'"))
        }
        (Some(Class::Text | Class::Bytes | Class::Weight) | None, _) => Ok(MySql::bytes(bytes)),
        // A binary string is not valid JSON, so it needs a character set.
        (Some(Class::Json), _) => Ok(format!("_utf8mb4 {}", MySql::bytes(bytes))),
        _ => Err(sqlx::Error::Encode(
            "the undo record holds an invalid value".into(),
        )),
    }
}

impl CurrentTable {
    /// Builds an UPDATE of every column in the images. Other columns with
    /// `ON UPDATE CURRENT_TIMESTAMP` are assigned to themselves, so that they keep their values.
    pub(super) fn update(
        &self,
        current: &CurrentRow,
        target: &RowImage,
        values: &mut Values,
    ) -> Result<String, sqlx::Error> {
        let mut assignments = Vec::new();
        for position in self.written() {
            let column = &self.undo.columns[position];
            let value = values.add(column.type_oid, &target.values[position])?;
            assignments.push(format!("{} = {value}", quote(&column.name)));
        }
        for name in self.set_on_update() {
            let mut columns = self.undo.columns.iter();
            if columns.all(|column| *column.name != *name) {
                assignments.push(format!("{0} = {0}", quote(name)));
            }
        }
        let condition = self.is_row(&current.image, values)?;
        let assignments = assignments.join(", ");
        Ok(format!(
            "UPDATE {} SET {assignments} WHERE {condition}",
            self.name
        ))
    }

    /// Builds an INSERT. `parked` is the complete row, if the undo deleted it temporarily.
    pub(super) fn insert(
        &self,
        parked: Option<&CurrentRow>,
        target: &RowImage,
        values: &mut Values,
    ) -> Result<String, sqlx::Error> {
        let recorded = self.written().map(|position| {
            let column = &self.undo.columns[position];
            (&column.name, column.type_oid, &target.values[position])
        });
        let parked = parked.into_iter().flat_map(|row| &row.rest);
        let rest = self.rest().iter().zip(parked);
        let rest = rest.map(|(column, value)| (&column.name, column.type_oid, value));
        let (mut names, mut new) = (Vec::new(), Vec::new());
        for (name, type_oid, value) in recorded.chain(rest) {
            new.push(values.add(type_oid, value)?);
            names.push(quote(name));
        }
        let (names, new) = (names.join(", "), new.join(", "));
        Ok(format!(
            "INSERT INTO {} ({names}) VALUES ({new})",
            self.name
        ))
    }

    pub(super) fn delete(
        &self,
        current: &CurrentRow,
        values: &mut Values,
    ) -> Result<String, sqlx::Error> {
        let condition = self.is_row(&current.image, values)?;
        Ok(format!("DELETE FROM {} WHERE {condition}", self.name))
    }

    /// The condition that selects the row with this image's key.
    pub(super) fn is_row(
        &self,
        image: &RowImage,
        values: &mut Values,
    ) -> Result<String, sqlx::Error> {
        let mut condition = String::new();
        for &position in &self.table().key {
            let column = &self.table().columns[position];
            let value = values.add(column.type_oid, &image.values[position])?;
            let class = Class::from_number(column.type_oid).unwrap_or(Class::Bytes);
            let value = class.comparison(&column.type_name).replacen('?', &value, 1);
            let and = if condition.is_empty() { "" } else { " AND " };
            let _ = write!(condition, "{and}{} = {value}", quote(&column.name));
        }
        Ok(condition)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn inline_literals_match_bound_values() {
        let written = |class: Class, value: &'static [u8]| {
            literal(class as u32, &Some(Bytes::from_static(value)))
        };
        for (class, value, text) in [
            (Class::Signed, &b"-7"[..], "-7"),
            (
                Class::Unsigned,
                b"18446744073709551615",
                "18446744073709551615",
            ),
            (Class::Decimal, b"1.50", "'1.50'"),
            (
                Class::Temporal,
                b"2020-01-01 10:00:00",
                "'2020-01-01 10:00:00'",
            ),
            (Class::Text, b"it's\\", "X'697427735c'"),
            (Class::Bytes, b"", "X''"),
        ] {
            assert_eq!(written(class, value).expect("a value"), text);
        }
        assert_eq!(literal(Class::Text as u32, &None).expect("a value"), "NULL");
        // Values that only a corrupt undo record could hold.
        for (class, value) in [
            (Class::Signed, &b"1 OR 1"[..]),
            (Class::Decimal, b"1' OR '1"),
            (Class::Temporal, b"\xff"),
        ] {
            assert!(written(class, value).is_err());
        }
    }
}
