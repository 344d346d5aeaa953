//! Works out how many rows a statement identifies by key. If it affects fewer, it has missed a row,
//! which another transaction's undo may still bring back or remove.

use sqlparser::ast::{
    BinaryOperator, Expr, InTarget, Insert, ObjectName, OnConflictAction, OnInsert, SetExpr,
    SqliteOnConflict, Statement, TableFactor, TableObject, UnaryOperator,
};

use super::RowSelection;
use crate::names::identifier;

/// How many rows a statement must affect to have missed none of those that it identifies by key,
/// and which of its rows these are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    pub which: RowSelection,
    pub rows: usize,
}

impl Expected {
    /// Returns the rows that an INSERT, UPDATE or DELETE is expected to affect.
    pub fn of(statement: &Statement) -> Self {
        match statement {
            Statement::Insert(insert) => Self::of_insert(insert),
            Statement::Update(update) => Self::of_condition(update.selection.as_ref()),
            Statement::Delete(delete) => Self::of_condition(delete.selection.as_ref()),
            Statement::Query(query) => match &*query.body {
                SetExpr::Insert(inner) | SetExpr::Update(inner) | SetExpr::Delete(inner) => {
                    Self::of(inner)
                }
                _ => Self::of_condition(None),
            },
            _ => Self::of_condition(None),
        }
    }

    /// Returns the rows that a statement with this WHERE condition is expected to find.
    pub fn of_condition(condition: Option<&Expr>) -> Self {
        Self {
            which: RowSelection::Searched,
            rows: condition.map_or(1, listed),
        }
    }

    pub fn of_insert(insert: &Insert) -> Self {
        if let Some(condition) = looked_up(insert) {
            return Self::of_condition(Some(condition));
        }
        let leaves_out = insert.on.is_some()
            || insert.ignore
            || matches!(insert.or, Some(SqliteOnConflict::Ignore));
        let rows = match insert.source.as_ref().map(|source| &*source.body) {
            // Expect every listed row even without a conflict clause, because a constraint's own ON
            // CONFLICT clause (SQLite) can skip rows too.
            Some(SetExpr::Values(values)) => values.rows.len(),
            Some(_) if leaves_out => usize::MAX,
            Some(_) => 0,
            None => 1,
        };
        // Whether an upsert updates a conflicting row may depend on that row's contents, so the
        // conflicting rows count too.
        let updates = matches!(&insert.on, Some(OnInsert::OnConflict(on))
            if matches!(on.action, OnConflictAction::DoUpdate(_)));
        let which = if updates {
            RowSelection::WrittenAndConflicting
        } else {
            RowSelection::Written
        };
        Self { which, rows }
    }
}

/// How many rows a condition lists: 3 for `id IN (1, 2, 3)`, and 1 if it has no list or OR.
fn listed(condition: &Expr) -> usize {
    match condition {
        Expr::Nested(inner) => listed(inner),
        Expr::BinaryOp {
            left,
            op: BinaryOperator::And,
            right,
        } => listed(left).max(listed(right)),
        Expr::BinaryOp {
            op: BinaryOperator::Or,
            ..
        } => {
            let each = alternatives(condition).into_iter().map(listed);
            each.fold(0, usize::saturating_add)
        }
        Expr::In {
            target: InTarget::List(list),
            negated: false,
            ..
        } => list.len(),
        // The length of the array in `= ANY(…)` is unknown here, so always assume that a row was
        // missed.
        Expr::AnyOp {
            compare_op: BinaryOperator::Eq,
            ..
        } => usize::MAX,
        _ => 1,
    }
}

/// Returns the operands of a chain of ORs. This is iterative because each OR adds a level to the
/// tree, and there may be many.
pub(super) fn alternatives(condition: &Expr) -> Vec<&Expr> {
    let (mut all, mut rest) = (Vec::new(), condition);
    while let Expr::BinaryOp {
        left,
        op: BinaryOperator::Or,
        right,
    } = rest
    {
        all.push(&**right);
        rest = left;
    }
    all.push(rest);
    all.reverse();
    all
}

/// For `INSERT … SELECT … WHERE [NOT] EXISTS (SELECT … FROM target WHERE …)`, returns the inner
/// condition. It names the rows whose presence or absence decides whether anything is inserted.
pub(super) fn looked_up(insert: &Insert) -> Option<&Expr> {
    let TableObject::TableName(table) = &insert.table else {
        return None;
    };
    let SetExpr::Select(select) = &*insert.source.as_ref()?.body else {
        return None;
    };
    condition_on(table, select.selection.as_ref()?)
}

fn condition_on<'a>(table: &ObjectName, condition: &'a Expr) -> Option<&'a Expr> {
    match condition {
        Expr::Nested(inner)
        | Expr::UnaryOp {
            op: UnaryOperator::Not,
            expr: inner,
        } => condition_on(table, inner),
        Expr::BinaryOp {
            left,
            op: BinaryOperator::And,
            right,
        } => condition_on(table, left).or_else(|| condition_on(table, right)),
        Expr::Exists { subquery, .. } => {
            let SetExpr::Select(select) = &*subquery.body else {
                return None;
            };
            let [from] = &select.from[..] else {
                return None;
            };
            let plain_name = |name: &ObjectName| name.0.last()?.as_ident().map(identifier);
            match &from.relation {
                TableFactor::Table { name, .. }
                    if from.joins.is_empty() && plain_name(name) == plain_name(table) =>
                {
                    select.selection.as_ref()
                }
                _ => None,
            }
        }
        _ => None,
    }
}
