//! Addresses a statement's rows by primary key.

use std::borrow::Borrow;

use sqlx::{Arguments as _, mysql::MySqlArguments};

use super::{
    images::{bind, qualified},
    record,
};
use crate::at::{
    image::RowImage,
    mysql::types::Class,
    table::{Column, Table},
};

/// The most parameters of one statement in MariaDB's protocol.
pub(super) const MAX_PARAMETERS: usize = 65_535;

/// The minimum number of keys from which consecutive keys are combined into ranges.
const MIN_KEYS_FOR_RUNS: usize = 16;

/// The minimum average length of a run of consecutive keys. The database looks up two index ranges
/// for a run, and one for a single key.
const KEYS_PER_RUN: usize = 4;

/// The most alternatives that a condition joins with OR. The server tests each row that it finds
/// against all of them, whereas it searches an IN list by bisection.
pub(super) const MAX_ALTERNATIVES: usize = 256;

/// The most values in one IN list. MariaDB turns a longer list into a subquery, and if that has
/// parameters inside expressions, it finds wrong rows or even crashes.
pub(super) const MAX_LIST_VALUES: usize = 999;

/// Whether to find so many rows by these columns with [`in_list`]. Otherwise it takes [`any_of`], for
/// which the servers use an index in more cases.
pub(super) fn needs_list<'a>(rows: usize, mut columns: impl Iterator<Item = &'a Column>) -> bool {
    // In a list of rows, MySQL does not compare an ENUM or a SET by its number.
    rows > MAX_ALTERNATIVES && columns.all(|column| column.type_oid != Class::Number as u32)
}

/// The condition that `columns` have one of these lists of values.
pub(super) fn in_list(columns: &[String], rows: &[Vec<String>]) -> String {
    let rows: Vec<String> = rows.iter().map(|row| row.join(", ")).collect();
    let lists = rows
        .chunks(MAX_LIST_VALUES / columns.len())
        .map(|rows| match columns {
            [column] => format!("{column} IN ({})", rows.join(", ")),
            _ => format!("({}) IN (({}))", columns.join(", "), rows.join("), (")),
        });
    match &lists.collect::<Vec<_>>()[..] {
        [list] => list.clone(),
        lists => format!("({})", lists.join(" OR ")),
    }
}

/// The condition that all terms of one of the alternatives hold.
pub(super) fn any_of(alternatives: impl Iterator<Item = Vec<String>>) -> String {
    let alternatives: Vec<String> = alternatives.map(|terms| terms.join(" AND ")).collect();
    format!("(({}))", alternatives.join(") OR ("))
}

/// Rounds up a number of keys or of runs of consecutive keys, so that there are few distinct
/// statement texts. The last key or run is repeated as padding.
pub(super) fn padded(count: usize) -> usize {
    count.next_power_of_two()
}

/// Builds a condition that selects exactly these rows of a table.
///
/// Consecutive integer keys become a range, because the database takes twice as long to find 1,000
/// rows by 1,000 keys. A run's last key is listed separately, so that the scan does not continue to
/// the next row, which another transaction may have locked.
pub(super) struct RowKeys<'a, R> {
    table: &'a Table,
    rows: &'a [R],
    /// The first and last key of each run of consecutive keys. If this is empty, the condition
    /// lists every key.
    runs: Vec<(i128, i128)>,
}

impl<'a, R: Borrow<RowImage>> RowKeys<'a, R> {
    /// Takes the keys from these row images.
    pub(super) fn of(table: &'a Table, rows: &'a [R]) -> Self {
        let runs = runs(table, rows).unwrap_or_default();
        Self { table, rows, runs }
    }

    /// How many parameters the condition has.
    pub(super) fn parameters(&self) -> usize {
        match (self.rows.len(), self.runs.len()) {
            (0, _) => 0,
            (rows, 0) => padded(rows) * self.table.key.len(),
            (_, runs) => padded(runs) * 3,
        }
    }

    /// Builds the condition. `reference` is the quoted name by which the statement refers to the
    /// table, needed if other tables have columns of the same names.
    pub(super) fn condition(&self, reference: Option<&str>) -> String {
        let names = self.names(reference);
        if let ([name], [_, ..]) = (&names[..], &self.runs[..]) {
            let run = format!("{name} BETWEEN ? AND ? OR {name} = ?");
            return format!("({})", vec![run; padded(self.runs.len())].join(" OR "));
        }
        let row = self
            .table
            .key
            .iter()
            .map(|&position| self.comparison(position).1);
        self.having(
            &names,
            &vec![row.collect(); self.parameters() / names.len()],
        )
    }

    /// Like [`condition`](Self::condition), with the keys as literals, for a text statement.
    pub(super) fn literal_condition(&self, reference: Option<&str>) -> String {
        let value = |row: &R, position: usize| {
            let (class, comparison) = self.comparison(position);
            comparison.replacen(
                '?',
                &literal(class, row.borrow().values[position].as_deref()),
                1,
            )
        };
        let key = |row| {
            self.table
                .key
                .iter()
                .map(|&position| value(row, position))
                .collect()
        };
        self.having(
            &self.names(reference),
            &self.rows.iter().map(key).collect::<Vec<_>>(),
        )
    }

    fn having(&self, names: &[String], rows: &[Vec<String>]) -> String {
        let columns = self
            .table
            .key
            .iter()
            .map(|&position| &self.table.columns[position]);
        if rows.is_empty() {
            "FALSE".to_owned()
        } else if names.len() == 1 || needs_list(rows.len(), columns) {
            in_list(names, rows)
        } else {
            let equal = |(name, value)| format!("{name} = {value}");
            any_of(
                rows.iter()
                    .map(|row| names.iter().zip(row).map(equal).collect()),
            )
        }
    }

    fn names(&self, reference: Option<&str>) -> Vec<String> {
        let columns = self
            .table
            .key
            .iter()
            .map(|&position| &self.table.columns[position]);
        columns
            .map(|column| qualified(reference, &column.name))
            .collect()
    }

    /// A column's class, and the expression by which a parameter is compared with it.
    fn comparison(&self, position: usize) -> (Class, String) {
        let column = &self.table.columns[position];
        let class = Class::from_number(column.type_oid).unwrap_or(Class::Bytes);
        (class, class.comparison(&column.type_name))
    }

    /// Adds the condition's parameters.
    pub(super) fn bind(&self, arguments: &mut MySqlArguments) -> Result<(), sqlx::Error> {
        if !self.runs.is_empty() {
            let last = self.runs.last().into_iter().cycle();
            let runs = self.runs.iter().chain(last);
            for &(first, last) in runs.take(padded(self.runs.len())) {
                for number in [first, (last - 1).max(first), last] {
                    bind_integer(arguments, number)?;
                }
            }
            return Ok(());
        }
        let last = self.rows.last().into_iter().cycle();
        let rows = self.rows.iter().chain(last);
        for row in rows.take(padded(self.rows.len())) {
            let values = &row.borrow().values;
            for &position in &self.table.key {
                let column = &self.table.columns[position];
                bind(arguments, column.type_oid, &values[position])?;
            }
        }
        Ok(())
    }
}

/// A value of an image as an SQL literal, with the type that [`bind`] gives it.
pub(super) fn literal(class: Class, value: Option<&[u8]>) -> String {
    let Some(bytes) = value else {
        return "NULL".to_owned();
    };
    let integer = str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse::<i128>().ok());
    match (class, integer) {
        (Class::Signed | Class::Unsigned | Class::Number, Some(integer)) => integer.to_string(),
        (Class::Text | Class::Bytes | Class::Weight, _) => record::hex(bytes),
        _ => format!("_utf8mb4 {}", record::hex(bytes)),
    }
}

pub(super) fn bind_integer(
    arguments: &mut MySqlArguments,
    number: i128,
) -> Result<(), sqlx::Error> {
    let added = match (i64::try_from(number), u64::try_from(number)) {
        (Ok(number), _) => arguments.add(number),
        (_, Ok(number)) => arguments.add(number),
        (Err(error), _) => Err(error.into()),
    };
    added.map_err(sqlx::Error::Encode)
}

/// Groups the keys into runs of consecutive integers, if there are few enough runs.
fn runs<R: Borrow<RowImage>>(table: &Table, rows: &[R]) -> Option<Vec<(i128, i128)>> {
    let &[position] = &table.key[..] else {
        return None;
    };
    let class = Class::from_number(table.columns[position].type_oid);
    if rows.len() < MIN_KEYS_FOR_RUNS || !matches!(class, Some(Class::Signed | Class::Unsigned)) {
        return None;
    }
    let number = |row: &R| -> Option<i128> {
        let value = row.borrow().values[position].as_ref()?;
        std::str::from_utf8(value).ok()?.parse().ok()
    };
    let mut numbers = rows.iter().map(number).collect::<Option<Vec<i128>>>()?;
    numbers.sort_unstable();
    let mut runs: Vec<(i128, i128)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((_, last)) if number - *last <= 1 => *last = number,
            _ => runs.push((number, number)),
        }
    }
    (runs.len() * KEYS_PER_RUN <= rows.len() && 2 * runs.len() <= MAX_ALTERNATIVES).then_some(runs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::at::table::Equality;

    fn table(class: Class, columns: usize) -> Table {
        let column = |number: usize| Column {
            name: format!("k{number}").into(),
            type_oid: class as u32,
            type_name: "bigint(20)".into(),
            as_text: true,
            merges: false,
            generated: false,
            identity_always: false,
            escrow: None,
            equality: Equality::Bytes,
        };
        Table {
            columns: (0..columns).map(column).collect(),
            key: (0..columns).collect(),
            ..Table::default()
        }
    }

    fn rows(numbers: impl IntoIterator<Item = i128>, columns: usize) -> Vec<RowImage> {
        let row = |number: i128| RowImage {
            values: vec![Some(number.to_string().into_bytes().into()); columns],
        };
        numbers.into_iter().map(row).collect()
    }

    fn check(table: &Table, rows: &[RowImage], condition: &str) {
        let keys = RowKeys::of(table, rows);
        assert_eq!(keys.condition(None), condition);
        let mut arguments = MySqlArguments::default();
        keys.bind(&mut arguments).expect("they are integers");
        assert_eq!(arguments.len(), keys.parameters());
        assert_eq!(condition.matches('?').count(), keys.parameters());
    }

    #[test]
    fn condition_for_few_keys_lists_them_instead_of_using_ranges() {
        let one = table(Class::Signed, 1);
        check(&one, &[], "FALSE");
        check(&one, &rows([7], 1), "`k0` IN (?)");
        check(&one, &rows(1..=5, 1), "`k0` IN (?, ?, ?, ?, ?, ?, ?, ?)");
        check(
            &table(Class::Signed, 2),
            &rows([1, 2], 2),
            "((`k0` = ? AND `k1` = ?) OR (`k0` = ? AND `k1` = ?))",
        );
    }

    #[test]
    fn consecutive_keys_become_ranges() {
        let run = "`k0` BETWEEN ? AND ? OR `k0` = ?";
        let one = table(Class::Unsigned, 1);
        let top = i128::from(u64::MAX);
        check(&one, &rows(top - 40..=top, 1), &format!("({run})"));
        let numbers = (0..10).rev().chain([40]).chain((-30..-20).rev());
        let four = [run; 4].join(" OR ");
        check(
            &table(Class::Signed, 1),
            &rows(numbers, 1),
            &format!("({four})"),
        );
    }

    #[test]
    fn sparse_decimal_or_composite_keys_form_no_ranges() {
        let gaps = rows((0..32).map(|number| number * 2), 1);
        assert!(runs(&table(Class::Signed, 1), &gaps).is_none());
        let text = rows(0..32, 1);
        assert!(runs(&table(Class::Decimal, 1), &text).is_none());
        assert!(runs(&table(Class::Signed, 2), &rows(0..32, 2)).is_none());
    }
}
