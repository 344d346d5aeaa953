//! Rows that a statement names by key value, whether or not they exist.
//!
//! An UPDATE that matches no row, or an INSERT that hits a duplicate key, tells the application
//! something about a row that another transaction may still undo. The row's lock key can still be
//! computed from the values in the statement. This module extracts those values for all databases,
//! and each dialect converts them to their stored form.

mod expected;
pub mod keys;
pub(crate) mod merge;
pub mod mysql;
pub mod postgres;
pub mod sqlite;

use sqlparser::{
    ast::{
        Assignment, AssignmentTarget, BinaryOperator, Expr, FunctionArg, FunctionArgExpr,
        FunctionArguments, InTarget, Insert, SelectItem, SetExpr, Statement, UnaryOperator, Value,
    },
    dialect::Dialect,
    parser::Parser,
    tokenizer::{Token, Tokenizer},
};

pub use self::expected::Expected;
use self::expected::{alternatives, looked_up};
use crate::names::identifier;

/// The rows that a statement identifies by values in its text, as in `WHERE id = 7`. Each row is a
/// list of columns with their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Named {
    rows: Vec<Vec<(Column, Given)>>,
    /// An array or a query that the values refer to. If set, `rows` is evaluated once for each of
    /// its elements or rows.
    source: Option<Source>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Column {
    Name(String),
    /// The position of a value in an INSERT that has no column list.
    Position(usize),
}

/// A value from the statement, as SQL text.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Given {
    text: String,
    /// The number of the value's `?` parameter, if any. Parameters are counted from 1, and appear
    /// as `?1` in `text`.
    parameter: Option<usize>,
    literal: Literal,
}

/// What is known of a value without the database. Casts and calls around it are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Literal {
    Unknown,
    /// A number or a string, without its quotes.
    Text(String),
    /// Parameters are counted from 1.
    Parameter(usize),
    Array(Vec<Literal>),
    /// Each element of this array.
    AnyOf(Box<Literal>),
}

/// An array or a query from the statement that supplies key values. The generated SQL calls it
/// `accede_source`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    /// The SQL text of the array in `column = ANY(array)`. Each element identifies one row.
    Elements(String),
    /// The query of `INSERT … SELECT`. The generated SQL calls its columns `accede_c0` and so on.
    Query { text: String, columns: usize },
}

/// Which rows to extract from a statement's text, in order to compute their lock keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowSelection {
    /// The rows that the statement's WHERE clause searches for.
    Searched,
    /// The rows that the statement would write.
    Written,
    /// The rows that the statement would write, and the existing rows that conflict with them on a
    /// unique key.
    WrittenAndConflicting,
    /// The rows that the statement would write and that conflict with no existing row.
    NonConflicting,
}

/// Parses a statement after numbering its `?` parameters, and returns the tree and the number of
/// parameters. Returns `None` if parsing fails. Trailing syntax that the parser does not know is
/// ignored.
fn parse_counted(dialect: &dyn Dialect, sql: &str) -> Option<(Statement, usize)> {
    // Keep escapes, because the values are written back into SQL verbatim.
    let mut tokenizer = Tokenizer::new(dialect, sql).with_unescape(false);
    let mut tokens = tokenizer.tokenize().ok()?;
    let mut count = 0;
    for token in &mut tokens {
        if let Token::Placeholder(name) = token
            && name == "?"
        {
            count += 1;
            *name = format!("?{count}");
        }
    }
    let mut parser = Parser::new(dialect).with_tokens(tokens);
    Some((parser.parse_statement().ok()?, count))
}

/// Extracts the rows that a statement identifies by values in its text. `width` is the number of
/// columns of the table.
fn named(statement: &Statement, which: RowSelection, width: usize) -> Option<Named> {
    match (statement, which) {
        (Statement::Insert(insert), RowSelection::Searched) => sought(looked_up(insert)?),
        (Statement::Insert(insert), _) => inserted(insert, width),
        (Statement::Update(update), RowSelection::Searched) => sought(update.selection.as_ref()?),
        (Statement::Update(update), _) => assigned(&update.assignments),
        (Statement::Delete(delete), RowSelection::Searched) => sought(delete.selection.as_ref()?),
        (Statement::Query(query), _) => match (&*query.body, which) {
            (SetExpr::Select(select), RowSelection::Searched) => sought(select.selection.as_ref()?),
            (SetExpr::Insert(inner) | SetExpr::Update(inner) | SetExpr::Delete(inner), _) => {
                let mut named = named(inner, which, width)?;
                // The query of `INSERT … SELECT` may refer to the statement's WITH clause, so
                // prepend that.
                if let (Some(Source::Query { text, .. }), Some(with)) =
                    (&mut named.source, &query.with)
                {
                    *text = format!("{with} {text}");
                }
                Some(named)
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the expression as a value if it evaluates the same in any context.
fn constant(expression: &Expr) -> Option<Given> {
    let whole = |inner: Given| Given {
        text: expression.to_string(),
        ..inner
    };
    match expression {
        Expr::Value(value) => match &value.value {
            Value::Null => None,
            Value::Placeholder(name) => Some(Given {
                parameter: name.strip_prefix('?').and_then(|n| n.parse().ok()),
                text: name.clone(),
                literal: name[1..]
                    .parse()
                    .map_or(Literal::Unknown, Literal::Parameter),
            }),
            other => {
                let text = other.clone().into_string();
                let literal = Literal::Text(text.unwrap_or_else(|| other.to_string()));
                Some(Given::text(expression.to_string()).known_as(literal))
            }
        },
        Expr::Nested(inner) => constant(inner),
        Expr::Cast { expr, .. } | Expr::Prefixed { value: expr, .. } => constant(expr).map(whole),
        Expr::UnaryOp {
            op: UnaryOperator::Minus,
            expr,
        } => {
            let literal = Literal::Text(expression.to_string());
            constant(expr).map(|value| value.within("(-", ")").known_as(literal))
        }
        Expr::TypedString(typed) => {
            let text = typed.value.value.clone().into_string();
            let literal = text.map_or(Literal::Unknown, Literal::Text);
            Some(Given::text(expression.to_string()).known_as(literal))
        }
        Expr::Array(array) => {
            let elements = array.elem.iter().map(|it| Some(constant(it)?.literal));
            let literal = Literal::Array(elements.collect::<Option<_>>()?);
            Some(Given::text(expression.to_string()).known_as(literal))
        }
        Expr::Function(function) if is_decoder(function) => {
            let FunctionArguments::List(list) = &function.args else {
                return None;
            };
            let value = |argument: &FunctionArg| match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => constant(value),
                _ => None,
            };
            let mut values = list.args.iter().map(value);
            let first = values.next()??;
            let is_fixed = |it: Option<Given>| it.is_some_and(|it| it.parameter.is_none());
            values.all(is_fixed).then(|| whole(first))
        }
        // A call such as `lower($1)` counts as a constant too, for unique indexes on
        // `lower(email)`.
        Expr::Function(_) => {
            let (function, inner) = idempotent_call(expression)?;
            constant(inner).map(|value| value.within(&format!("{function}("), ")"))
        }
        _ => None,
    }
}

/// Whether a call is one of those with which MySQL's clients spell a binary key.
fn is_decoder(function: &sqlparser::ast::Function) -> bool {
    let name = function.name.to_string();
    ["unhex", "uuid_to_bin"]
        .iter()
        .any(|known| known.eq_ignore_ascii_case(&name))
}

impl Given {
    fn text(text: String) -> Self {
        Self {
            text,
            parameter: None,
            literal: Literal::Unknown,
        }
    }

    fn known_as(self, literal: Literal) -> Self {
        Self { literal, ..self }
    }

    fn within(self, before: &str, after: &str) -> Self {
        Self {
            text: format!("{before}{}{after}", self.text),
            ..self
        }
    }
}

/// Returns the name and argument of a call to an idempotent function, such as `lower`.
fn idempotent_call(expression: &Expr) -> Option<(&'static str, &Expr)> {
    let Expr::Function(function) = expression else {
        return None;
    };
    let [name] = &function.name.0[..] else {
        return None;
    };
    let name = identifier(name.as_ident()?);
    let function_name = ["lower", "upper", "btrim"]
        .into_iter()
        .find(|known| *known == name)?;
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    match &list.args[..] {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(inner))] => Some((function_name, inner)),
        _ => None,
    }
}

fn column(expression: &Expr) -> Option<Column> {
    match expression {
        Expr::Identifier(name) => Some(Column::Name(identifier(name))),
        Expr::CompoundIdentifier(names) => names.last().map(|name| Column::Name(identifier(name))),
        Expr::Nested(inner) => column(inner),
        Expr::Cast { expr, .. } => column(expr),
        Expr::Function(_) => column(idempotent_call(expression)?.1),
        _ => None,
    }
}

/// Returns the rows that a WHERE condition searches for, as the column values that its equality
/// comparisons imply. `None` if it implies no value.
fn sought(condition: &Expr) -> Option<Named> {
    let mut named = Named {
        rows: vec![Vec::new()],
        source: None,
    };
    named.narrow(condition);
    (!named.rows.iter().all(Vec::is_empty)).then_some(named)
}

impl Named {
    fn narrow(&mut self, condition: &Expr) {
        match condition {
            Expr::Nested(inner) => self.narrow(inner),
            Expr::BinaryOp {
                left,
                op: BinaryOperator::And,
                right,
            } => {
                self.narrow(left);
                self.narrow(right);
            }
            Expr::BinaryOp {
                left,
                op: BinaryOperator::Eq,
                right,
            } => {
                let values = equal(left, right);
                self.add(&values);
            }
            Expr::In {
                expr,
                target: InTarget::List(list),
                negated: false,
                ..
            } => {
                let choices: Vec<_> = list.iter().map(|item| equal(expr, item)).collect();
                if let [row] = &self.rows[..]
                    && !choices.iter().any(Vec::is_empty)
                {
                    let with = |choice| [row.clone(), choice].concat();
                    self.rows = choices.into_iter().map(with).collect();
                }
            }
            Expr::BinaryOp {
                op: BinaryOperator::Or,
                ..
            } => self.add_choices(alternatives(condition)),
            Expr::AnyOp {
                left,
                compare_op: BinaryOperator::Eq,
                right,
                ..
            } if self.source.is_none() => {
                if let (Some(column), Some(values)) = (column(left), constant(right)) {
                    self.source = Some(Source::Elements(values.text));
                    let element = Given::text("accede_source".to_owned());
                    let literal = Literal::AnyOf(values.literal.into());
                    self.add(&[(column, element.known_as(literal))]);
                }
            }
            _ => {}
        }
    }

    /// Adds one row for each alternative of an OR, so that `id = 1 OR id = 2` yields the same rows
    /// as `id IN (1, 2)`.
    fn add_choices(&mut self, conditions: Vec<&Expr>) {
        let (None, [row]) = (&self.source, &self.rows[..]) else {
            return;
        };
        let mut rows = Vec::with_capacity(conditions.len());
        for condition in conditions {
            let mut choice = Self {
                rows: vec![row.clone()],
                source: None,
            };
            choice.narrow(condition);
            if choice.source.is_some() {
                return;
            }
            rows.extend(choice.rows);
        }
        let columns = |of: &[(Column, Given)]| -> Vec<Column> {
            of.iter().map(|(column, _)| column.clone()).collect()
        };
        let first = columns(&rows[0]);
        if first.len() > row.len() && rows.iter().all(|row| columns(row) == first) {
            self.rows = rows;
        }
    }

    fn add(&mut self, values: &[(Column, Given)]) {
        for row in &mut self.rows {
            row.extend_from_slice(values);
        }
    }
}

/// Returns the column values that `left = right` implies.
fn equal(left: &Expr, right: &Expr) -> Vec<(Column, Given)> {
    if let (Expr::Tuple(left), Expr::Tuple(right)) = (left, right) {
        let pairs = left.iter().zip(right);
        return pairs.flat_map(|(left, right)| equal(left, right)).collect();
    }
    let one_way = || Some((column(left)?, constant(right)?));
    let other_way = || Some((column(right)?, constant(left)?));
    one_way().or_else(other_way).into_iter().collect()
}

/// Returns the constant values that an UPDATE assigns.
fn assigned(assignments: &[Assignment]) -> Option<Named> {
    let row: Vec<(Column, Given)> = assignments
        .iter()
        .filter_map(|assignment| Some((target(assignment)?, constant(&assignment.value)?)))
        .collect();
    (!row.is_empty()).then(|| Named {
        rows: vec![row],
        source: None,
    })
}

fn target(assignment: &Assignment) -> Option<Column> {
    let AssignmentTarget::ColumnName(name) = &assignment.target else {
        return None;
    };
    Some(Column::Name(identifier(name.0.last()?.as_ident()?)))
}

fn inserted(insert: &Insert, width: usize) -> Option<Named> {
    // The form `INSERT … SET` has assignments instead of rows.
    if !insert.assignments.is_empty() {
        return assigned(&insert.assignments);
    }
    let names: Option<Vec<String>> = insert
        .columns
        .iter()
        .map(|name| Some(identifier(name.0.last()?.as_ident()?)))
        .collect();
    let names = names?;
    let column = |position: usize| match names.get(position) {
        Some(name) => Column::Name(name.clone()),
        None => Column::Position(position),
    };
    let source = insert.source.as_ref()?;
    let SetExpr::Values(values) = &*source.body else {
        let count = match (&*source.body, names.len()) {
            (SetExpr::Select(select), 0) if !select.projection.iter().any(is_wildcard) => {
                select.projection.len()
            }
            (_, 0) => width,
            (_, count) => count,
        };
        let value = |n| Given::text(format!("accede_source.accede_c{n}"));
        return Some(Named {
            rows: vec![(0..count).map(|n| (column(n), value(n))).collect()],
            source: Some(Source::Query {
                text: source.to_string(),
                columns: count,
            }),
        });
    };
    let row = |values: &Vec<Expr>| {
        let values = values.iter().enumerate();
        let given =
            values.filter_map(|(position, value)| Some((column(position), constant(value)?)));
        given.collect()
    };
    Some(Named {
        rows: values
            .rows
            .iter()
            .map(|values| row(&values.content))
            .collect(),
        source: None,
    })
}

fn is_wildcard(item: &SelectItem) -> bool {
    matches!(
        item,
        SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)
    )
}
