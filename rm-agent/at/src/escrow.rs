//! Escrow columns: counters that concurrent transactions only add to or subtract from, so that an
//! undo applies the inverse.

use std::{collections::BTreeSet, ops::ControlFlow};

use bytes::Bytes;
use sqlparser::ast::{
    Assignment, AssignmentTarget, BinaryOperator, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, Ident, SelectItem, TableFactor, Update, visit_expressions,
};

use super::{
    codec::UndoColumn,
    image::{RowImage, Value},
    mysql::types::Class,
    table::{Column, Equality, Table},
};

/// The range of values that an escrow column may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub lower: i64,
    pub upper: i64,
}

const INT8: u32 = 20;
const INT2: u32 = 21;
const INT4: u32 = 23;
/// The type ids of MariaDB's integers, whose values row images store as decimal digits.
const SIGNED: u32 = Class::Signed as u32;
const UNSIGNED: u32 = Class::Unsigned as u32;

/// Reads an integer column's value.
fn integer(type_oid: u32, value: &Value) -> Option<i64> {
    let bytes = &value.as_ref()?[..];
    match type_oid {
        INT2 => Some(i16::from_be_bytes(bytes.try_into().ok()?).into()),
        INT4 => Some(i32::from_be_bytes(bytes.try_into().ok()?).into()),
        INT8 => Some(i64::from_be_bytes(bytes.try_into().ok()?)),
        SIGNED | UNSIGNED => std::str::from_utf8(bytes).ok()?.parse().ok(),
        _ => None,
    }
}

/// Encodes an integer column's value. Returns `None` if the type cannot hold the number.
fn value_of(type_oid: u32, number: i64) -> Option<Bytes> {
    let bytes = match type_oid {
        INT2 => i16::try_from(number).ok()?.to_be_bytes().to_vec(),
        INT4 => i32::try_from(number).ok()?.to_be_bytes().to_vec(),
        INT8 => number.to_be_bytes().to_vec(),
        SIGNED => number.to_string().into_bytes(),
        UNSIGNED => u64::try_from(number).ok()?.to_string().into_bytes(),
        _ => return None,
    };
    Some(bytes.into())
}

/// Returns why a column that is declared as escrow cannot be one, or `None` if it can.
pub fn obstacle(table: &Table, position: usize) -> Option<&'static str> {
    let column = &table.columns[position];
    if !matches!(column.type_oid, INT2 | INT4 | INT8 | SIGNED | UNSIGNED) {
        return Some("is not a smallint, integer or bigint");
    }
    if column.type_name.contains("zerofill") {
        return Some("is declared ZEROFILL");
    }
    if column.generated || column.identity_always {
        return Some("is computed by the database");
    }
    let unique = |position| {
        let mut unique = table.unique.iter();
        unique.any(|index| index.columns.is_empty() || index.columns.contains(position))
    };
    if table.key.contains(&position) || unique(&position) {
        return Some(
            "is part of a key or a unique index, or the table has a unique index on an expression",
        );
    }
    if table
        .incoming
        .iter()
        .any(|key| key.columns.contains(&position))
    {
        return Some("is referenced by a foreign key");
    }
    let computed = |column: &Column| column.generated && column.type_oid != Class::Weight as u32;
    if table.columns.iter().any(computed) {
        return Some("is in a table with a generated column, which may depend on it");
    }
    let coarse = |column: &Column| column.equality == Equality::Unknown;
    if table.key.iter().any(|&key| coarse(&table.columns[key])) {
        return Some(
            "is in a table whose rows share row locks because of the type of its primary key",
        );
    }
    None
}

/// The columns that an UPDATE only increments or decrements, without depending on their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deltas {
    /// All columns that the UPDATE assigns, or none if any assignment is more than an increment or
    /// decrement.
    pub columns: Vec<String>,
    /// Pairs of parameter numbers whose values must be equal for the UPDATE to count as a pure
    /// decrement, as in `SET c = c - ?1 WHERE c >= ?2`.
    pub equal: Vec<(usize, usize)>,
    /// The UPDATE adds to columns, and at most sets others to the current time, whatever its condition
    /// reads. So it cannot write back a value that the application has read.
    pub is_relative: bool,
}

/// Finds the columns that an UPDATE only increments or decrements. A condition `c >= e` does not
/// count as reading `c` if the UPDATE subtracts `e`, because the column's lower bound enforces that
/// condition. If `e` is written as two parameters, such as `?1` and `?2`, the result lists them so
/// that their values can be compared later.
pub fn deltas(update: &Update, identifier: fn(&Ident) -> String) -> Deltas {
    let reader = DeltaReader { identifier };
    let mut values = update
        .assignments
        .iter()
        .filter(|it| !is_clock(&it.value))
        .peekable();
    Deltas {
        is_relative: values.peek().is_some() && values.all(|it| reader.change(it).is_some()),
        ..reader.read(update).unwrap_or_default()
    }
}

fn is_clock(value: &Expr) -> bool {
    const CLOCKS: [&str; 5] = [
        "now",
        "current_timestamp",
        "localtimestamp",
        "clock_timestamp",
        "utc_timestamp",
    ];
    matches!(value, Expr::Function(call) if CLOCKS.contains(&&*call.name.to_string().to_lowercase()))
}

fn contains(expr: &Expr, is_wanted: impl Fn(&Expr) -> bool) -> bool {
    let visit = |part: &Expr| {
        if is_wanted(part) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    visit_expressions(expr, visit).is_break()
}

struct DeltaReader {
    identifier: fn(&Ident) -> String,
}

/// A column, and the expression that is subtracted from it, if any.
type Changed = (String, Option<String>);

impl DeltaReader {
    /// Reads an assignment that increments or decrements its column.
    fn change(&self, assignment: &Assignment) -> Option<Changed> {
        let AssignmentTarget::ColumnName(target) = &assignment.target else {
            return None;
        };
        let [part] = &target.0[..] else {
            return None;
        };
        let Expr::BinaryOp {
            left,
            op: op @ (BinaryOperator::Plus | BinaryOperator::Minus),
            right,
        } = &assignment.value
        else {
            return None;
        };
        let column = part.as_ident().map(self.identifier)?;
        if self.column_of(left)? != column || !self.columns_of(right).is_empty() {
            return None;
        }
        Some((
            column,
            (*op == BinaryOperator::Minus).then(|| right.to_string()),
        ))
    }

    fn read(&self, update: &Update) -> Option<Deltas> {
        let changes = update.assignments.iter().map(|it| self.change(it));
        let changed: Vec<Changed> = changes.collect::<Option<_>>()?;
        let mut seen = BTreeSet::new();
        for item in update.returning.iter().flatten() {
            match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                    seen.extend(self.columns_of(expr));
                }
                _ => return None,
            }
        }
        // A RETURNING list that names the table, as in `to_jsonb(stock)`, reads every column.
        let row = self.row_name(update)?;
        if seen.contains(&row) || update.selection.iter().any(|it| self.passes_row(it, &row)) {
            return None;
        }
        let mut equal = Vec::new();
        if let Some(condition) = &update.selection {
            self.collect_reads(condition, &changed, &mut seen, &mut equal);
        }
        let plain = update.from.is_none()
            && update.table.joins.is_empty()
            && update.order_by.is_empty()
            && update.limit.is_none();
        if !plain
            || seen.contains(WILDCARD)
            || changed.iter().any(|(column, _)| seen.contains(column))
        {
            return None;
        }
        Some(Deltas {
            columns: changed.into_iter().map(|(column, _)| column).collect(),
            equal,
            is_relative: true,
        })
    }

    /// Adds the columns that a condition reads to `seen`.
    fn collect_reads(
        &self,
        condition: &Expr,
        changed: &[Changed],
        seen: &mut BTreeSet<String>,
        equal: &mut Vec<(usize, usize)>,
    ) {
        match condition {
            Expr::BinaryOp {
                left,
                op: BinaryOperator::And,
                right,
            } => {
                self.collect_reads(left, changed, seen, equal);
                self.collect_reads(right, changed, seen, equal);
            }
            Expr::Nested(inner) => self.collect_reads(inner, changed, seen, equal),
            Expr::BinaryOp {
                left,
                op: BinaryOperator::GtEq,
                right,
            } => {
                let column = self.column_of(left);
                let mut changed = changed.iter();
                let taken = changed.find(|(name, _)| column.as_ref() == Some(name));
                let taken = taken.and_then(|(_, taken)| taken.as_ref());
                match taken.and_then(|taken| same(taken, &right.to_string())) {
                    Some(pair) => equal.extend(pair),
                    None => seen.extend(self.columns_of(condition)),
                }
            }
            other => seen.extend(self.columns_of(other)),
        }
    }

    fn row_name(&self, update: &Update) -> Option<String> {
        let TableFactor::Table { name, alias, .. } = &update.table.relation else {
            return None;
        };
        let alias = alias.as_ref().map(|alias| &alias.name);
        alias.or(name.0.last()?.as_ident()).map(self.identifier)
    }

    /// Whether a function or a cast may get the whole row. Elsewhere, its name is more likely that of a column.
    fn passes_row(&self, condition: &Expr, row: &str) -> bool {
        let is_row =
            |expr: &Expr| matches!(expr, Expr::Identifier(name) if (self.identifier)(name) == row);
        contains(condition, |expr| {
            matches!(expr, Expr::Function(_) | Expr::Cast { .. }) && contains(expr, is_row)
        })
    }

    fn column_of(&self, expr: &Expr) -> Option<String> {
        match expr {
            Expr::Identifier(name) => Some((self.identifier)(name)),
            Expr::CompoundIdentifier(names) => names.last().map(self.identifier),
            _ => None,
        }
    }

    fn columns_of(&self, expr: &Expr) -> BTreeSet<String> {
        let mut columns = BTreeSet::new();
        let _ = visit_expressions(expr, |expr| {
            columns.extend(self.column_of(expr));
            if has_wildcard(expr) {
                columns.insert(WILDCARD.to_owned());
            }
            ControlFlow::<()>::Continue(())
        });
        columns
    }
}

/// A pseudo column name that means "all columns" in a set of columns that are read. No real column
/// has an empty name.
const WILDCARD: &str = "";

fn has_wildcard(expr: &Expr) -> bool {
    let is_row = |argument: &FunctionArg| {
        matches!(
            argument,
            FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_))
        )
    };
    match expr {
        Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => true,
        Expr::Function(function) => {
            matches!(&function.args, FunctionArguments::List(list) if list.args.iter().any(is_row))
        }
        _ => false,
    }
}

/// Returns `Some` if two expressions can be equal, with the pair of parameters that must be equal
/// for that, if any.
fn same(one: &str, other: &str) -> Option<Option<(usize, usize)>> {
    let number = |text: &str| text.strip_prefix('?')?.parse::<usize>().ok();
    match (number(one), number(other)) {
        (Some(one), Some(other)) => Some(Some((one, other))),
        _ => (one == other).then_some(None),
    }
}

/// The change to one escrow column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delta {
    pub column: usize,
    pub delta: i64,
    pub value: i64,
    pub bounds: Bounds,
}

/// Returns the deltas of a row's escrow columns, or `None` if the row changed in any other way.
pub fn deltas_of_row(table: &Table, before: &RowImage, after: &RowImage) -> Option<Vec<Delta>> {
    let mut deltas = Vec::new();
    for (position, column) in table.columns.iter().enumerate() {
        let (old, new) = (&before.values[position], &after.values[position]);
        if old == new {
            continue;
        }
        let (old, new) = (
            integer(column.type_oid, old)?,
            integer(column.type_oid, new)?,
        );
        deltas.push(Delta {
            column: position,
            delta: new.checked_sub(old)?,
            value: new,
            bounds: column.escrow?,
        });
    }
    Some(deltas)
}

/// Returns a zero delta for a row that an increment left unchanged, because it added zero or added
/// to NULL. The resulting escrow lock lets other transactions add to the row, but not delete it.
/// Returns `None` if the row's value is out of bounds.
pub fn zero_delta(table: &Table, row: &RowImage) -> Option<Delta> {
    let mut columns = table.columns.iter().enumerate();
    columns.find_map(|(position, column)| {
        let bounds = column.escrow?;
        let value = integer(column.type_oid, &row.values[position]).unwrap_or(bounds.lower);
        (bounds.lower..=bounds.upper)
            .contains(&value)
            .then_some(Delta {
                column: position,
                delta: 0,
                value,
                bounds,
            })
    })
}

/// Returns the current row `now` minus the branch's deltas, or `None` if a column cannot hold the
/// result.
pub fn without_deltas(
    columns: &[UndoColumn],
    before: &RowImage,
    after: &RowImage,
    now: &RowImage,
) -> Option<RowImage> {
    let mut values = now.values.clone();
    for (position, column) in columns.iter().enumerate() {
        let (old, new) = (&before.values[position], &after.values[position]);
        if old == new {
            continue;
        }
        let number = |value| integer(column.type_oid, value);
        let delta = number(new)?.checked_sub(number(old)?)?;
        let number = number(&now.values[position])?.checked_sub(delta)?;
        values[position] = Some(value_of(column.type_oid, number)?);
    }
    Some(RowImage { values })
}

#[cfg(test)]
mod tests {
    use sqlparser::{ast::Statement, dialect::PostgreSqlDialect, parser::Parser};

    use super::*;
    use crate::names::identifier;

    fn read(sql: &str) -> Vec<String> {
        let mut statements = Parser::parse_sql(&PostgreSqlDialect {}, sql).expect("it parses");
        match statements.pop() {
            Some(Statement::Update(update)) => deltas(&update, identifier).columns,
            other => panic!("no UPDATE: {other:?}"),
        }
    }

    #[test]
    fn pure_increments_and_decrements_qualify_for_escrow_locks() {
        for sql in [
            "UPDATE stock SET count = count - 1",
            "UPDATE stock SET count = count + $1 WHERE product = $2",
            "UPDATE stock AS s SET \"count\" = s.count - $1::int WHERE count >= $1::int AND id = 7",
            "UPDATE stock SET count = count - $1 WHERE (product = $2) AND (count >= $1) RETURNING id",
        ] {
            assert_eq!(read(sql), ["count"], "{sql}");
        }
        assert_eq!(
            read("UPDATE stock SET a = a + 1, b = b - 2 WHERE b >= 2"),
            ["a", "b"]
        );
    }

    #[test]
    fn updates_that_read_or_overwrite_the_column_do_not_qualify_for_escrow_locks() {
        for sql in [
            "UPDATE stock SET count = 5",
            "UPDATE stock SET count = count * 2",
            "UPDATE stock SET count = 5 - count",
            "UPDATE stock SET count = count - price",
            "UPDATE stock SET count = count - (SELECT 1 FROM t WHERE x = 1)",
            "UPDATE stock SET count = price - 1",
            "UPDATE stock SET count = count - 1, note = 'x'",
            "UPDATE stock SET count = count - 1 RETURNING count",
            "UPDATE stock SET count = count - 1 RETURNING *",
            "UPDATE stock SET count = count - 1 RETURNING stock.*",
            "UPDATE stock SET count = count - 1 RETURNING to_jsonb(stock.*)",
            "UPDATE shop.stock SET count = count - 1 RETURNING to_jsonb(stock)",
            "UPDATE stock AS s SET count = count - 1 RETURNING s::text",
            "UPDATE stock SET count = count - 1 WHERE is_plenty(stock.*)",
            "UPDATE stock SET count = count - 1 WHERE is_plenty(stock)",
            "UPDATE stock s SET count = count - 1 WHERE s::text LIKE '%7%'",
            "UPDATE stock SET count = count - 1 WHERE count = 7",
            "UPDATE stock SET count = count - 1 WHERE count >= 2",
            "UPDATE stock SET count = count + 1 WHERE count >= 1",
            "UPDATE stock SET count = count - 1 WHERE count >= 1 OR id = 1",
            "UPDATE stock SET count = count - 1 FROM other WHERE other.id = stock.id",
            "UPDATE stock SET (count, a) = (count - 1, 2)",
        ] {
            assert_eq!(read(sql), Vec::<String>::new(), "{sql}");
        }
    }

    #[test]
    fn integers_of_each_size_round_trip() {
        for (oid, max) in [
            (INT2, i64::from(i16::MAX)),
            (INT4, i64::from(i32::MAX)),
            (INT8, i64::MAX),
            (SIGNED, i64::MAX),
        ] {
            for number in [0, -1, max, -max - 1] {
                let value = value_of(oid, number);
                assert!(value.is_some());
                assert_eq!(integer(oid, &value), Some(number));
            }
            if let Some(more) = max.checked_add(1) {
                assert_eq!(value_of(oid, more), None);
            }
        }
        assert_eq!(value_of(UNSIGNED, -1), None);
        assert_eq!(integer(UNSIGNED, &value_of(UNSIGNED, 7)), Some(7));
        assert_eq!(integer(25, &Some(Bytes::from_static(b"7"))), None);
        assert_eq!(integer(INT4, &None), None);
    }
}
