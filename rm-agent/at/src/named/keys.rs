//! Computes the keys of the rows that a statement names, from its literals and parameters alone.
//!
//! Integers, and on PostgreSQL also UUIDs and text, give the row's lock key or that of its unique value.
//! Only the database can convert or collate other values. Their keys are still equal for all writers
//! that spell them alike, which is enough for a queue.

use std::{collections::BTreeSet, sync::Arc};

use sqlparser::dialect::MySqlDialect;

use super::{Column, Given, Literal, Named, RowSelection, mysql::base, named, parse_counted};
use crate::{
    access::{Syntax, search::Sort},
    image::RowImage,
    limits::MAX_LOCK_VALUE_BYTES,
    lock_key::{start, value_key},
    mysql::{analysis::parsable, types::Class},
    nesting,
    postgres::analysis::parse,
    table::{self, Equality, Table, is_same_column},
};

/// The oids of PostgreSQL's types.
const INT8: u32 = 20;
const INT2: u32 = 21;
const INT4: u32 = 23;
const TEXT: u32 = 25;
const VARCHAR: u32 = 1043;
const UUID: u32 = 2950;

/// A value as the client has sent it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Parameter {
    /// NULL, or a value that is too long for a key.
    Unknown,
    Text(Vec<u8>),
    /// In PostgreSQL's binary format.
    Binary(Vec<u8>),
}

/// The keys by which a statement names its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The unique index of the first key. The primary key has the empty name.
    pub index: Arc<str>,
    /// In the order in which the database probably locks the rows.
    pub rows: Vec<Vec<u8>>,
    /// All of `rows` are real lock keys.
    pub are_exact: bool,
    /// The keys under which InnoDB's child rows refer to these rows, and so lock them too.
    pub referenced: Vec<Vec<u8>>,
}

/// The rows that a statement names, with its parameters still unknown.
#[derive(Debug)]
pub(crate) struct Rows {
    named: Named,
    syntax: Syntax,
    is_upsert: bool,
}

/// The primary key or a unique index.
struct Index {
    name: Arc<str>,
    /// The table's own columns that its values come from.
    columns: Vec<usize>,
    /// Its lock keys have these columns' values, and nothing that the database computes.
    is_plain: bool,
}

impl Rows {
    pub(crate) fn of(sql: &str, syntax: Syntax, is_upsert: bool) -> Option<Self> {
        let which = if is_upsert {
            RowSelection::Written
        } else {
            RowSelection::Searched
        };
        let named = nesting::read_again(sql, || {
            let statement = match syntax {
                Syntax::Postgres => parse(sql)?,
                Syntax::MySql => parse_counted(&MySqlDialect {}, &parsable(sql))?.0,
                Syntax::Sqlite => return None,
            };
            named(&statement, which, 0)
        })?;
        Some(Self {
            named,
            syntax,
            is_upsert,
        })
    }

    /// Returns `None` unless each row has a complete primary key or unique value.
    pub(crate) fn keys(&self, table: &Table, parameters: &[Parameter]) -> Option<Keys> {
        let indexes = indexes(table);
        let mut keys = Keys {
            are_exact: true,
            ..Keys::default()
        };
        let rows = self.named.rows.iter();
        for values in rows.flat_map(|row| values(row, table, parameters)) {
            let is_given = |index: &&Index| {
                let has = |&column: &usize| values[column] != Parameter::Unknown;
                !index.columns.is_empty() && index.columns.iter().all(has)
            };
            let mut given = indexes.iter().filter(is_given).peekable();
            let first = given.peek()?;
            if keys.rows.is_empty() {
                keys.index = Arc::clone(&first.name);
            }
            let mut seen = BTreeSet::new();
            for index in given {
                let exact = index.exact_key(table, &values);
                // An upsert may conflict in any of its indexes.
                let is_wanted = self.is_upsert || seen.is_empty();
                if seen.insert(BTreeSet::from_iter(&index.columns)) && is_wanted {
                    keys.are_exact &= exact.is_some();
                    let key = exact.unwrap_or_else(|| index.spelled_key(table, &values));
                    keys.rows.push(key);
                } else if self.syntax == Syntax::MySql {
                    keys.referenced.extend(exact);
                }
            }
        }
        if !self.is_upsert {
            keys.rows.sort_unstable();
        }
        (!keys.rows.is_empty()).then_some(keys)
    }
}

fn indexes(table: &Table) -> Vec<Index> {
    let key = Index {
        name: "".into(),
        columns: table.key.clone(),
        is_plain: table.key_lock.is_empty() || table.key_lock == table.key,
    };
    let unique = table.unique.iter().map(|index| {
        let sources = |&position: &usize| {
            if position < table.columns.len() {
                Vec::from_iter(base(table, position))
            } else {
                index.depends_on.clone()
            }
        };
        let columns = Vec::from_iter(index.columns.iter().flat_map(sources));
        Index {
            name: Arc::clone(&index.name),
            is_plain: columns == index.columns,
            columns,
        }
    });
    [key].into_iter().chain(unique).collect()
}

/// The value of each column of the table. With `= ANY (…)`, there is one such list for each element.
fn values(row: &[(Column, Given)], table: &Table, parameters: &[Parameter]) -> Vec<Vec<Parameter>> {
    let mut values = vec![Parameter::Unknown; table.columns.len()];
    let mut choices = None;
    for (column, given) in row {
        let position = match column {
            Column::Name(name) => table.column(name).or_else(|| {
                let mut columns = table.columns.iter();
                columns.position(|column| is_same_column(&column.name, name))
            }),
            Column::Position(position) => Some(*position).filter(|it| *it < values.len()),
        };
        match (position, &given.literal) {
            (Some(position), Literal::AnyOf(array)) => {
                choices = Some((position, array.elements(parameters)));
            }
            (Some(position), literal) => values[position] = literal.value(parameters),
            (None, _) => {}
        }
    }
    let Some((position, elements)) = choices else {
        return vec![values];
    };
    let with = |element| {
        values[position] = element;
        values.clone()
    };
    elements.into_iter().map(with).collect()
}

impl Literal {
    fn value(&self, parameters: &[Parameter]) -> Parameter {
        match self {
            Self::Text(text) => Parameter::Text(text.as_bytes().to_vec()),
            Self::Parameter(number) => {
                let parameter = parameters.get(number.wrapping_sub(1));
                parameter.cloned().unwrap_or(Parameter::Unknown)
            }
            Self::Unknown | Self::Array(_) | Self::AnyOf(_) => Parameter::Unknown,
        }
    }

    fn elements(&self, parameters: &[Parameter]) -> Vec<Parameter> {
        match self {
            Self::Array(elements) => elements.iter().map(|it| it.value(parameters)).collect(),
            _ => self.value(parameters).elements(),
        }
    }
}

impl Parameter {
    /// The longest value that is kept. It holds an array of more keys than take turns.
    const MAX_BYTES: usize = 4096;

    pub fn new(value: &[u8], is_binary: bool) -> Self {
        match is_binary {
            _ if value.len() > Self::MAX_BYTES => Self::Unknown,
            true => Self::Binary(value.to_vec()),
            false => Self::Text(value.to_vec()),
        }
    }

    /// Reads values as PostgreSQL's protocol lists them, each after its length.
    pub fn list(mut values: &[u8], is_binary: impl Fn(usize) -> bool) -> Vec<Self> {
        let mut list = Vec::new();
        while let Some((length, rest)) = values.split_first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*length)).ok();
            let Some((value, rest)) = rest.split_at_checked(length.unwrap_or(0)) else {
                break;
            };
            list.push(length.map_or(Self::Unknown, |_| Self::new(value, is_binary(list.len()))));
            values = rest;
        }
        list
    }

    /// The elements of one of PostgreSQL's arrays with one dimension.
    pub fn elements(&self) -> Vec<Self> {
        /// The binary format begins with the dimensions, flags, type, length and lower bound.
        const HEADER_BYTES: usize = 20;
        match self {
            Self::Binary(array) => {
                Self::list(array.get(HEADER_BYTES..).unwrap_or_default(), |_| true)
            }
            Self::Text(array) => {
                let array = String::from_utf8_lossy(array);
                let elements = array.trim_matches(['{', '}']).split(',');
                let value = |text: &str| Self::Text(text.trim().trim_matches('"').into());
                elements.map(value).collect()
            }
            Self::Unknown => Vec::new(),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(bytes) | Self::Binary(bytes) => bytes,
            Self::Unknown => &[],
        }
    }

    pub fn integer(&self) -> Option<i128> {
        match self {
            Self::Binary(bytes) if matches!(bytes.len(), 2 | 4 | 8) => {
                let sign = i128::from(bytes[0].cast_signed());
                Some((bytes[1..].iter()).fold(sign, |high, &low| high << 8 | i128::from(low)))
            }
            _ => str::from_utf8(self.bytes()).ok()?.trim().parse().ok(),
        }
    }

    /// Bytes that are the same for all equal values of a column, if those can be told without the database.
    pub fn normal_form(&self, sort: Sort) -> Option<Vec<u8>> {
        // The type of a binary value is unknown, and a floating-point number has its high bits set.
        let may_be_float = |bytes: &[u8]| bytes.len() >= 4 && !matches!(bytes[0], 0..0x20);
        match (sort, self) {
            (_, Self::Unknown) => None,
            (Sort::Integer, Self::Binary(bytes)) if may_be_float(bytes) => None,
            (Sort::Integer, _) => Some(self.integer()?.to_be_bytes().into()),
            (Sort::Uuid, _) => Some(self.uuid()?.to_be_bytes().into()),
            // The client's encoding may differ from the agent's.
            (Sort::Text, _) if self.bytes().is_ascii() => Some(self.bytes().to_vec()),
            _ => None,
        }
    }

    pub fn uuid(&self) -> Option<u128> {
        if let Self::Binary(bytes) = self
            && let Ok(bytes) = bytes[..].try_into()
        {
            return Some(u128::from_be_bytes(bytes));
        }
        let digits = str::from_utf8(self.bytes()).ok()?.replace('-', "");
        u128::from_str_radix(&digits, 16).ok()
    }

    /// The value as row images have it, if its type is simple enough.
    fn stored(&self, column: &table::Column) -> Option<Vec<u8>> {
        if column.equality != Equality::Bytes {
            return None;
        }
        Some(
            match (column.type_oid, Class::from_number(column.type_oid)) {
                (INT2, _) => i16::try_from(self.integer()?).ok()?.to_be_bytes().into(),
                (INT4, _) => i32::try_from(self.integer()?).ok()?.to_be_bytes().into(),
                (INT8, _) => i64::try_from(self.integer()?).ok()?.to_be_bytes().into(),
                (UUID, _) if self.bytes().len() > 16 => self.uuid()?.to_be_bytes().into(),
                (TEXT | VARCHAR | UUID, _) => self.bytes().to_vec(),
                (_, Some(Class::Signed | Class::Unsigned))
                    if !column.type_name.contains("zerofill") =>
                {
                    self.integer()?.to_string().into()
                }
                _ => return None,
            },
        )
    }
}

impl Index {
    fn exact_key(&self, table: &Table, values: &[Parameter]) -> Option<Vec<u8>> {
        let mut image = RowImage {
            values: vec![None; values.len()],
        };
        for &column in &self.columns {
            image.values[column] = Some(values[column].stored(&table.columns[column])?.into());
        }
        self.is_plain
            .then(|| value_key(table, &self.name, &self.columns, &image))
    }

    /// Ignores case and trailing spaces, as most collations do.
    fn spelled_key(&self, table: &Table, values: &[Parameter]) -> Vec<u8> {
        let mut key = start(&table.schema, &table.name, &self.name);
        for &column in &self.columns {
            let value = &values[column];
            let stored = value.stored(&table.columns[column]);
            let bytes = stored.unwrap_or_else(|| match value {
                Parameter::Text(text) => text.trim_ascii_end().to_ascii_lowercase(),
                _ => value.bytes().to_vec(),
            });
            key.extend(bytes.iter().take(MAX_LOCK_VALUE_BYTES).chain(&[0]));
        }
        key
    }
}
