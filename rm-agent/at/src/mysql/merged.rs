//! Describes the rows behind a locking read that does not return them one by one: because it groups,
//! aggregates or deduplicates them, or because it is a subquery.

use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, InTarget, Query,
    Select, SelectItem, Visit as _, Visitor, visit_expressions,
};

use super::analysis::{Reader, ident};
use crate::statement::Unsupported;

/// The parts of a query for the rows that a locking read merges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergedRows {
    /// The text between FROM and the next clause.
    pub tables: String,
    pub condition: Option<String>,
    /// The locking clauses.
    pub lock: String,
    /// How many of the statement's parameters come before `tables`, and after `condition`.
    pub parameters_before: usize,
    pub parameters_after: usize,
    pub needed: Needed,
}

/// The matching rows on which the result depends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needed {
    All,
    /// EXISTS needs any one.
    Any,
    /// MIN or MAX needs the first in the order of its column.
    First {
        column: String,
        descending: bool,
    },
}

impl Reader<'_> {
    /// Takes a SELECT apart. `from` and `lock` are the tokens of FROM and of the locking clause, and
    /// `in_exists` says that the SELECT is the operand of EXISTS.
    pub(super) fn merged_rows(
        &self,
        select: &Select,
        (from, lock): (usize, usize),
        in_exists: bool,
    ) -> Result<MergedRows, Unsupported> {
        let clause = |after: usize, words: &[&str]| {
            // FOR ORDER BY and FOR GROUP BY belong to index hints.
            (after + 1..lock).find(|&at| {
                self.tokens[at].depth == 0
                    && self.is_keyword(at, words)
                    && !self.follows(at, &["FOR"])
            })
        };
        let condition = clause(from, &["WHERE"]);
        if condition.is_some() != select.selection.is_some() || !select.named_window.is_empty() {
            return Err(self.parser_mismatch());
        }
        let rest = clause(
            condition.unwrap_or(from),
            &["GROUP", "HAVING", "ORDER", "LIMIT"],
        );
        let rest = rest.unwrap_or(lock);
        let start = |index: usize| self.tokens[index].span.start;
        let between = |keyword: usize, next: usize| {
            self.sql[start(keyword + 1)..self.tokens[next - 1].span.end].to_owned()
        };
        let has_offset = clause(from, &["LIMIT"]).is_some_and(|limit| limit + 2 != lock);
        Ok(MergedRows {
            tables: between(from, condition.unwrap_or(rest)),
            condition: condition.map(|condition| between(condition, rest)),
            lock: self.sql[start(lock)..self.end()].to_owned(),
            parameters_before: self.clause(0..start(from)).parameters,
            parameters_after: self.clause(start(rest)..self.end()).parameters,
            needed: if in_exists && !groups(select) && !has_offset {
                Needed::Any
            } else {
                lone_extreme(select).unwrap_or(Needed::All)
            },
        })
    }
}

/// Recognizes a query that uses nothing of its rows but one `MIN(column)` or `MAX(column)`, as in
/// `SELECT COALESCE(MAX(id), 0) + 1`.
fn lone_extreme(select: &Select) -> Option<Needed> {
    let is_ungrouped =
        matches!(&select.group_by, GroupByExpr::Expressions(list, _) if list.is_empty());
    let [SelectItem::UnnamedExpr(output) | SelectItem::ExprWithAlias { expr: output, .. }] =
        &select.projection[..]
    else {
        return None;
    };
    let (mut columns, mut aggregates) = (0, Vec::new());
    let walk = visit_expressions(output, |expr| {
        match expr {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => columns += 1,
            Expr::Function(function) if is_aggregate(function) => aggregates.push(function.clone()),
            Expr::Subquery(_)
            | Expr::In {
                target: InTarget::Subquery(_),
                ..
            }
            | Expr::Exists { .. } => {
                return ControlFlow::Break(());
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
    let is_alone = walk.is_continue() && columns == 1 && is_ungrouped && select.having.is_none();
    let ([function], true) = (&aggregates[..], is_alone) else {
        return None;
    };
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    let column = match &list.args[..] {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(name)))] => name,
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::CompoundIdentifier(names)))] => {
            names.last()?
        }
        _ => return None,
    };
    let descending = match function.name.to_string().to_ascii_lowercase().as_str() {
        "max" => true,
        "min" => false,
        _ => return None,
    };
    Some(Needed::First {
        column: ident(column),
        descending,
    })
}

const AGGREGATES: &[&str] = &[
    "avg",
    "bit_and",
    "bit_or",
    "bit_xor",
    "count",
    "group_concat",
    "json_arrayagg",
    "json_objectagg",
    "max",
    "min",
    "std",
    "stddev",
    "stddev_pop",
    "stddev_samp",
    "sum",
    "var_pop",
    "var_samp",
    "variance",
];

fn is_aggregate(function: &Function) -> bool {
    let name = function.name.to_string().to_ascii_lowercase();
    function.over.is_none() && AGGREGATES.contains(&name.as_str())
}

/// Finds an aggregate outside the subqueries that have tables of their own.
struct Aggregates {
    depth: usize,
}

fn has_tables(query: &Query) -> bool {
    let select = query.body.as_select();
    select.is_some_and(|select| !select.from.is_empty())
}

impl Visitor for Aggregates {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.depth += usize::from(has_tables(query));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.depth -= usize::from(has_tables(query));
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        match expr {
            Expr::Function(function) if self.depth == 0 && is_aggregate(function) => {
                ControlFlow::Break(())
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

/// Whether the query groups, aggregates or deduplicates, so that its rows are not table rows.
pub(super) fn groups(select: &Select) -> bool {
    let aggregates = select.projection.visit(&mut Aggregates { depth: 0 });
    let grouped = match &select.group_by {
        GroupByExpr::All(_) => true,
        GroupByExpr::Expressions(list, _) => !list.is_empty(),
    };
    grouped || select.distinct.is_some() || select.having.is_some() || aggregates.is_break()
}
