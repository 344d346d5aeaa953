//! The rows that a MERGE looks for.

use sqlparser::ast::{BinaryOperator, Expr, Merge, MergeClauseKind, ObjectName, TableFactor};

use super::{Column, Given, Named, Source, constant};
use crate::{names::identifier, statement::TableName, table::Table};

/// The words before a parenthesis with which a source can be evaluated a second time.
const HARMLESS: [&str; 9] = [
    "cast",
    "char",
    "decimal",
    "now",
    "numeric",
    "row",
    "timestamp",
    "unnest",
    "varchar",
];

/// The table that a MERGE writes.
pub(crate) fn target(merge: &Merge) -> Option<TableName> {
    let TableFactor::Table { name, .. } = &merge.table else {
        return None;
    };
    match &parts(name)?[..] {
        [name] => Some(TableName {
            schema: None,
            name: name.clone(),
        }),
        [schema, name] => Some(TableName::qualified(schema, name)),
        _ => None,
    }
}

fn parts(name: &ObjectName) -> Option<Vec<String>> {
    let parts = name.0.iter();
    parts
        .map(|part| Some(identifier(part.as_ident()?)))
        .collect()
}

/// Returns the values that the ON condition demands, if they make up a whole key or unique value.
pub(super) fn sought(merge: &Merge, table: &Table) -> Option<Named> {
    let source = merge.source.to_string();
    let mut kinds = merge.clauses.iter().map(|clause| &clause.clause_kind);
    if kinds.any(|kind| *kind == MergeClauseKind::NotMatchedBySource)
        || may_call(&source)
        || reads_table(&merge.source, &source)
    {
        return None;
    }
    let alias = match &merge.table {
        TableFactor::Table {
            alias: Some(alias), ..
        } => identifier(&alias.name),
        _ => table.name.to_string(),
    };
    // An unqualified name that the source has too would be ambiguous.
    let target_column = |side: &Expr| match side {
        Expr::Identifier(name) => table.column(&identifier(name)),
        Expr::CompoundIdentifier(names) => match &names[..] {
            [.., owner, name] if identifier(owner) == alias => table.column(&identifier(name)),
            _ => None,
        },
        _ => None,
    };
    let given = |column: &Expr, value: &Expr| {
        let is_given = target_column(value).is_none() && is_name_or_constant(value);
        target_column(column).zip(is_given.then(|| value.to_string()))
    };
    let (columns, values): (Vec<usize>, Vec<String>) = equalities(&merge.on)
        .into_iter()
        .filter_map(|(left, right)| given(left, right).or_else(|| given(right, left)))
        .unzip();
    let covers = |key: &Vec<usize>| !key.is_empty() && key.iter().all(|it| columns.contains(it));
    let mut indexes = table.unique.iter();
    if !covers(&table.key) && !indexes.any(|it| it.depends_on.is_empty() && covers(&it.columns)) {
        return None;
    }
    let cell = |(n, &position): (usize, &usize)| {
        let value = Given::text(format!("accede_source.accede_c{n}"));
        (Column::Position(position), value)
    };
    Some(Named {
        rows: vec![columns.iter().enumerate().map(cell).collect()],
        source: Some(Source::Query {
            text: format!("SELECT {} FROM {source}", values.join(", ")),
            columns: columns.len(),
        }),
    })
}

/// The parser prints a space before any parenthesis that is not a call's or a type's.
fn may_call(printed: &str) -> bool {
    let is_in_name = |letter: char| letter.is_alphanumeric() || "_\".".contains(letter);
    let mut before_parentheses = printed.split('(').rev().skip(1);
    before_parentheses.any(|text| {
        let word = &text[text.trim_end_matches(is_in_name).len()..];
        !word.is_empty() && !HARMLESS.contains(&&*word.to_ascii_lowercase())
    })
}

/// A table may have too many keys to wait for one by one.
fn reads_table(source: &TableFactor, printed: &str) -> bool {
    let mut sources = printed.split(" FROM ").skip(1);
    matches!(source, TableFactor::Table { args: None, .. })
        || sources.any(|rest| !rest.starts_with("UNNEST(") && !rest.starts_with("(VALUES"))
}

fn is_name_or_constant(value: &Expr) -> bool {
    matches!(value, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) || constant(value).is_some()
}

/// The two sides of each comparison for equality that must hold for the condition to be true.
fn equalities(condition: &Expr) -> Vec<(&Expr, &Expr)> {
    let (mut open, mut found) = (vec![condition], Vec::new());
    while let Some(condition) = open.pop() {
        match condition {
            Expr::Nested(inner) => open.push(inner),
            Expr::BinaryOp { left, op, right } => match op {
                BinaryOperator::And => open.extend([&**right, &**left]),
                BinaryOperator::Eq => found.push((&**left, &**right)),
                _ => {}
            },
            _ => {}
        }
    }
    found
}
