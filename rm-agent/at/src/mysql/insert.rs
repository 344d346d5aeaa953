//! Determines from its text which rows an INSERT creates.

use std::ops::Range;

use sqlparser::ast::{
    Assignment, AssignmentTarget, BinaryOperator, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, Insert, OnInsert, SetExpr,
};

use super::analysis::{Reader, assigned, ident};
use crate::{
    statement::Unsupported,
    token::{Token, TokenKind},
};

/// The columns and rows of an INSERT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InsertParts {
    /// The column list, or `None` for all visible columns.
    pub columns: Option<Vec<String>>,
    /// The literal rows, or `None` if a query supplies the rows.
    pub rows: Option<Vec<Vec<Cell>>>,
    pub conflict: OnConflict,
    /// Whether the statement has a row alias (`AS new`), which MariaDB does not support.
    pub names_new_row: bool,
    /// The assignments in ON DUPLICATE KEY UPDATE that give a column its own value.
    pub own: Vec<OwnValue>,
    pub id_calls: IdCalls,
}

/// An INSERT's calls of `LAST_INSERT_ID(value)`. Unless the statement inserts a row with a generated
/// key, the server reports the value of the last call that ran as the last insert id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdCalls {
    /// The number of calls in the rows, or in the query that supplies them.
    pub in_rows: usize,
    /// The number of calls after the rows.
    pub after_rows: usize,
    /// The statement is an upsert, and a value in its rows begins with a call, which always runs.
    pub runs_always: bool,
    /// An assignment begins with a call, which runs for each conflicting row.
    pub runs_on_conflict: bool,
}

impl IdCalls {
    /// `until` is the index of the first token after the rows.
    fn of(reader: &Reader<'_>, insert: &Insert, rows: &[Vec<Cell>], until: usize) -> Self {
        let is_call = |index: usize| {
            reader.symbol_at(index + 1, '(')
                && !reader.symbol_at(index + 2, ')')
                && reader
                    .name_at(index)
                    .is_some_and(|name| name.eq_ignore_ascii_case("last_insert_id"))
        };
        let mut calls = Self {
            in_rows: (0..until).filter(|&at| is_call(at)).count(),
            after_rows: (until..reader.tokens.len())
                .filter(|&at| is_call(at))
                .count(),
            ..Self::default()
        };
        if let Some(OnInsert::DuplicateKeyUpdate(assignments)) = &insert.on {
            calls.runs_always = rows.iter().flatten().any(|cell| {
                is_call(
                    reader
                        .tokens
                        .partition_point(|t| t.span.start < cell.span.start),
                )
            });
            calls.runs_on_conflict = assignments.iter().any(|a| begins_with_id_call(&a.value));
        }
        calls
    }

    /// Whether the conflicts of an upsert show if any call has run. They do not for a call that is
    /// inside another expression, such as IF.
    pub(super) fn are_predictable(self) -> bool {
        self.runs_always || self.runs_on_conflict && self.in_rows == 0
    }
}

/// Whether the expression is `LAST_INSERT_ID(value)`, or adds to it or subtracts from it.
fn begins_with_id_call(mut value: &Expr) -> bool {
    while let Expr::BinaryOp {
        left,
        op: BinaryOperator::Plus | BinaryOperator::Minus,
        ..
    } = value
    {
        value = left.as_ref();
    }
    let Expr::Function(function) = value else {
        return false;
    };
    function
        .name
        .to_string()
        .eq_ignore_ascii_case("last_insert_id")
        && matches!(&function.args, FunctionArguments::List(list) if !list.args.is_empty())
}

/// An assignment in ON DUPLICATE KEY UPDATE that gives a column its own value, from the existing
/// row or the new one. Applications write it to avoid a duplicate-key error or to get the row's id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnValue {
    /// `id = VALUES(id)` or `id = new.id`: assigns the value that caused the conflict.
    OfNewRow(String),
    /// `id = LAST_INSERT_ID(id)`: keeps the value, and reports it to the driver.
    LastInsertId(String),
    /// `id = id`: changes nothing.
    Kept(String),
}

/// The aliases that `INSERT … AS new (columns)` gives the new row and its columns.
#[derive(Debug, Default)]
pub(super) struct NewRow {
    name: Option<String>,
    /// Each column alias, with the column that it refers to.
    columns: Vec<(String, String)>,
}

impl NewRow {
    /// Reads the row and column aliases of an INSERT. `columns` is its column list.
    pub(super) fn of(insert: &Insert, columns: Option<&[String]>) -> Self {
        let Some(alias) = &insert.insert_alias else {
            return Self::default();
        };
        let name = alias.row_alias.0.last().and_then(|part| part.as_ident());
        let names = alias.col_aliases.iter().flatten().map(ident);
        Self {
            name: name.map(ident),
            columns: names.zip(columns.into_iter().flatten().cloned()).collect(),
        }
    }

    /// Returns the column whose new value the expression refers to, if any.
    fn column(&self, value: &Expr) -> Option<String> {
        let name = match value {
            Expr::Identifier(name) => ident(name),
            Expr::CompoundIdentifier(names) => match &names[..] {
                [row, name] if self.name.as_ref()?.eq_ignore_ascii_case(&row.value) => ident(name),
                _ => return None,
            },
            _ => return None,
        };
        if self.columns.is_empty() {
            // Without the row alias, a name refers to the column of the existing row.
            return matches!(value, Expr::CompoundIdentifier(_)).then_some(name);
        }
        let mut columns = self.columns.iter();
        let named = columns.find(|(alias, _)| alias.eq_ignore_ascii_case(&name));
        named.map(|(_, column)| column.clone())
    }
}

/// Recognizes an assignment that gives a column its own value.
pub(super) fn own_value(assignment: &Assignment, new: &NewRow) -> Option<OwnValue> {
    let AssignmentTarget::ColumnName(target) = &assignment.target else {
        return None;
    };
    let column = ident(target.0.last()?.as_ident()?);
    if let Expr::Identifier(name) = &assignment.value
        && ident(name).eq_ignore_ascii_case(&column)
    {
        return Some(OwnValue::Kept(column));
    }
    if let Some(named) = new.column(&assignment.value) {
        let same = named.eq_ignore_ascii_case(&column);
        return same.then_some(OwnValue::OfNewRow(column));
    }
    let Expr::Function(function) = &assignment.value else {
        return None;
    };
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    let [FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))] = list.args.as_slice() else {
        return None;
    };
    let named = match argument {
        Expr::Identifier(name) => ident(name),
        Expr::CompoundIdentifier(names) => ident(names.last()?),
        _ => return None,
    };
    let name = function.name.to_string().to_ascii_lowercase();
    match name.as_str() {
        _ if !named.eq_ignore_ascii_case(&column) => None,
        "values" | "value" => Some(OwnValue::OfNewRow(column)),
        "last_insert_id" => Some(OwnValue::LastInsertId(column)),
        _ => None,
    }
}

/// What an INSERT does with a row that conflicts on a unique key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// The statement fails.
    Fail,
    /// IGNORE: skips the row.
    Ignore,
    /// ON DUPLICATE KEY UPDATE: updates the existing row. Holds the offset of the assignments.
    Update(usize),
    /// REPLACE: deletes the conflicting rows. Holds the span of the keyword.
    Replace(Range<usize>),
}

/// One value in a row of an INSERT, as a span of the statement's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub span: Range<usize>,
    pub parameters: usize,
    pub kind: CellKind,
}

/// What the text of an INSERT reveals about one of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellKind {
    /// DEFAULT or NULL.
    Absent,
    /// Constants, parameters and arithmetic, which evaluate to the same value each time.
    Plain,
    /// Any other expression, such as a function call, whose result cannot be predicted.
    Other,
}

/// Extracts the columns and rows of an INSERT. `end` is the offset at which its rows end.
pub(super) fn insert_parts(
    reader: &Reader<'_>,
    insert: &Insert,
    end: usize,
    conflict: OnConflict,
) -> Result<InsertParts, Unsupported> {
    let until = reader.tokens.partition_point(|t| t.span.start < end);
    let (columns, rows) = if insert.assignments.is_empty() {
        let columns = insert.columns.iter();
        let columns: Option<Vec<String>> = columns
            .map(|name| name.0.last().and_then(|part| part.as_ident()).map(ident))
            .collect();
        let columns = columns.ok_or_else(|| reader.parser_mismatch())?;
        let rows = match insert.source.as_deref().map(|source| &*source.body) {
            Some(SetExpr::Values(values)) => Some(rows(reader, until, values.rows.len())?),
            Some(_) => None,
            None => return Err(reader.parser_mismatch()),
        };
        ((!columns.is_empty()).then_some(columns), rows)
    } else {
        let row = row_of_set(reader, until)?;
        let columns = assigned(&insert.assignments)?;
        let columns: Vec<String> = columns.into_iter().map(|(_, name)| name).collect();
        if row.len() != columns.len() {
            return Err(reader.parser_mismatch());
        }
        (Some(columns), Some(vec![row]))
    };
    let id_calls = IdCalls::of(reader, insert, rows.as_deref().unwrap_or_default(), until);
    Ok(InsertParts {
        columns,
        rows,
        conflict,
        names_new_row: insert.insert_alias.is_some(),
        own: Vec::new(),
        id_calls,
    })
}

/// The row of `INSERT … SET`.
fn row_of_set(reader: &Reader<'_>, until: usize) -> Result<Vec<Cell>, Unsupported> {
    let set = reader.find(1, "SET");
    let set = set.ok_or_else(|| reader.parser_mismatch())?;
    let cells = split(&reader.tokens[set + 1..until], 0)
        .into_iter()
        .map(|part| {
            let equals = part.iter().position(|t| t.is_symbol('='));
            let equals = equals.ok_or_else(|| reader.parser_mismatch())?;
            cell(reader, &part[equals + 1..])
        });
    cells.collect()
}

/// Extracts the rows after VALUES. `parsed` is the number of rows that the parser found.
fn rows(reader: &Reader<'_>, until: usize, parsed: usize) -> Result<Vec<Vec<Cell>>, Unsupported> {
    let word = reader.find(1, "VALUES").or_else(|| reader.find(1, "VALUE"));
    let word = word.ok_or_else(|| reader.parser_mismatch())?;
    let mut rows = Vec::with_capacity(parsed);
    for row in split(&reader.tokens[word + 1..until], 0) {
        let [open, inside @ .., close] = row else {
            return Err(reader.parser_mismatch());
        };
        if !(open.is_symbol('(') && close.is_symbol(')')) {
            return Err(reader.parser_mismatch());
        }
        let cells: Result<Vec<Cell>, Unsupported> = split(inside, 1)
            .into_iter()
            .map(|part| cell(reader, part))
            .collect();
        rows.push(cells?);
    }
    if rows.len() != parsed {
        return Err(reader.parser_mismatch());
    }
    Ok(rows)
}

/// Splits tokens at the commas that are at this bracket depth.
fn split(tokens: &[Token], depth: usize) -> Vec<&[Token]> {
    if tokens.is_empty() {
        return Vec::new();
    }
    tokens
        .split(|t| t.is_symbol(',') && t.depth == depth)
        .collect()
}

fn cell(reader: &Reader<'_>, tokens: &[Token]) -> Result<Cell, Unsupported> {
    let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else {
        return Err(reader.parser_mismatch());
    };
    let absent = tokens.len() == 1
        && (first.is_word(reader.sql, "DEFAULT") || first.is_word(reader.sql, "NULL"));
    let plain = tokens.iter().all(|token| match token.kind {
        TokenKind::Parameter | TokenKind::Number => true,
        // X'61' and b'1' are strings or numbers depending on the context, so only ordinary quoted
        // strings count as predictable constants.
        TokenKind::Text => reader.sql[token.span.clone()].starts_with(['\'', '"']),
        TokenKind::Symbol(symbol) => matches!(symbol, '+' | '-' | '*'),
        TokenKind::Word => token.is_word(reader.sql, "TRUE") || token.is_word(reader.sql, "FALSE"),
        TokenKind::QuotedIdentifier => false,
    });
    Ok(Cell {
        span: first.span.start..last.span.end,
        parameters: tokens
            .iter()
            .filter(|t| t.kind == TokenKind::Parameter)
            .count(),
        kind: match (absent, plain) {
            (true, _) => CellKind::Absent,
            (_, true) => CellKind::Plain,
            _ => CellKind::Other,
        },
    })
}
