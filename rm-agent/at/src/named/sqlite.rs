//! Builds a query for the key values that a statement gives in its text, as SQLite would store
//! them.

use sqlparser::{
    ast::{FromTable, ObjectName, SetExpr, Statement, TableFactor, TableObject, TableWithJoins},
    dialect::SQLiteDialect,
};

use super::{Column, Expected, Given, RowSelection, Source, named, parse_counted};
use crate::{names::identifier, nesting};

/// SQLite's type affinity: how a value is converted when it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// Numbers are converted to text.
    Text,
    /// Text that looks like a number is converted to that number.
    Number,
    /// No conversion.
    None,
}

impl Affinity {
    /// The affinity of a column with this declared type.
    pub fn of(declared: &str) -> Self {
        let declared = declared.to_ascii_uppercase();
        let has = |part: &&str| declared.contains(part);
        if has(&"INT") {
            Self::Number
        } else if ["CHAR", "CLOB", "TEXT"].iter().any(has) {
            Self::Text
        } else if declared.is_empty() || has(&"BLOB") {
            Self::None
        } else {
            Self::Number
        }
    }

    /// Returns an SQL expression that converts `value` as a column with this affinity would when
    /// storing it. `value` must have no affinity of its own.
    fn stored(self, value: &str) -> String {
        match self {
            Self::Text => format!(
                "CASE WHEN typeof({value}) IN ('integer', 'real') THEN CAST({value} AS TEXT) \
                 ELSE {value} END"
            ),
            // The comparison converts the text to a number only if it is a well-formed number.
            Self::Number => format!(
                "CASE WHEN typeof({value}) = 'text' AND CAST({value} AS NUMERIC) = {value} \
                 THEN CAST({value} AS NUMERIC) ELSE {value} END"
            ),
            Self::None => value.to_owned(),
        }
    }
}

/// The names and affinities of a table's columns.
#[derive(Clone, Copy, Debug)]
pub struct Columns<'a> {
    pub names: &'a [(&'a str, Affinity)],
    /// The columns that an INSERT without a column list fills.
    pub visible: &'a [usize],
}

/// Returns the table that a statement writes, and the rows that it is expected to affect.
pub fn target(sql: &str) -> Option<(String, Expected)> {
    nesting::read_again(sql, || {
        let (statement, _) = parse_counted(&SQLiteDialect {}, sql)?;
        let table = written(&statement)?.0.last()?.as_ident()?;
        Some((identifier(table), Expected::of(&statement)))
    })
}

fn written(statement: &Statement) -> Option<&ObjectName> {
    match statement {
        Statement::Insert(insert) => match &insert.table {
            TableObject::TableName(name) => Some(name),
            _ => None,
        },
        Statement::Update(update) => plain(&update.table),
        Statement::Delete(delete) => {
            let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
            plain(from.first()?)
        }
        Statement::Query(query) => match &*query.body {
            SetExpr::Insert(inner) | SetExpr::Update(inner) | SetExpr::Delete(inner) => {
                written(inner)
            }
            _ => None,
        },
        _ => None,
    }
}

fn plain(table: &TableWithJoins) -> Option<&ObjectName> {
    match &table.relation {
        TableFactor::Table { name, .. } => Some(name),
        _ => None,
    }
}

/// SQL that yields the rows which a statement identifies by values in its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedValues {
    /// The items of a WITH clause. The last is `accede_named`, in which the column at position 3 is
    /// called `accede_c3`.
    pub with: String,
    /// The positions of the columns for which the statement's text gives values.
    pub given: Vec<usize>,
}

pub fn named_values(sql: &str, which: RowSelection, table: Columns<'_>) -> Option<NamedValues> {
    nesting::read_again(sql, || read(sql, which, table))
}

fn read(sql: &str, which: RowSelection, table: Columns<'_>) -> Option<NamedValues> {
    let (statement, _) = parse_counted(&SQLiteDialect {}, sql)?;
    let named = named(&statement, which, table.visible.len())?;
    let position = |column: &Column| match column {
        Column::Name(name) => {
            let mut names = table.names.iter();
            names.position(|(column, _)| column.eq_ignore_ascii_case(name))
        }
        Column::Position(position) => table.visible.get(*position).copied(),
    };
    let columns = named.rows.iter().flatten();
    let mut given: Vec<usize> = columns.filter_map(|(column, _)| position(column)).collect();
    given.sort_unstable();
    given.dedup();
    if given.is_empty() {
        return None;
    }
    let row = |row: &Vec<(Column, Given)>| {
        let value = |&of: &usize| {
            let mut values = row.iter();
            let found = values.find(|(column, _)| position(column) == Some(of));
            found.map_or("NULL", |(_, value)| &value.text)
        };
        let values: Vec<&str> = given.iter().map(value).collect();
        values.join(", ")
    };
    let (mut with, rows) = match &named.source {
        None => {
            let rows: Vec<String> = named.rows.iter().map(|r| format!("({})", row(r))).collect();
            (String::new(), format!("VALUES {}", rows.join(", ")))
        }
        Some(Source::Query { text, columns }) => {
            let names: Vec<String> = (0..*columns).map(|n| format!("accede_c{n}")).collect();
            let source = format!("accede_source({}) AS ({text}), ", names.join(", "));
            let rows = format!("SELECT {} FROM accede_source", row(named.rows.first()?));
            (source, rows)
        }
        Some(Source::Elements(_)) => return None,
    };
    let names: Vec<String> = given.iter().map(|c| format!("accede_c{c}")).collect();
    let stored = given.iter().zip(&names);
    let stored: Vec<String> = stored
        .map(|(&column, name)| table.names[column].1.stored(&format!("+{name}")))
        .collect();
    let names = names.join(", ");
    with += &format!(
        "accede_given({names}) AS ({rows}), accede_named({names}) AS (SELECT {} FROM accede_given)",
        stored.join(", ")
    );
    Some(NamedValues { with, given })
}
