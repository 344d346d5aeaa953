//! Evaluates the conditions that only list the values which a column may have. That needs no database.

use std::collections::HashSet;

use super::Cell;
use crate::at::{
    access::{
        Syntax,
        search::{Condition, Relation, Sort, Term},
    },
    named::keys::Parameter,
};

pub(super) struct Choices {
    pub(super) column: usize,
    sort: Sort,
    /// Their [normal forms](Parameter::normal_form).
    values: HashSet<Vec<u8>>,
    /// None of them is unknown.
    are_complete: bool,
}

impl Choices {
    /// Returns `None` unless the condition is such a list for a column of `table`, its probe's first.
    pub(super) fn of(
        condition: &Condition,
        table: &Relation,
        parameters: &[Parameter],
    ) -> Option<Self> {
        let (_, column) = condition.columns().next().filter(|it| it.0 == 0)?;
        let sort = table.columns[column].sort;
        let normal_form = |term: &Term| match term {
            Term::Literal(literal) => literal.normal_form(sort),
            Term::Parameter(number) => parameters.get(number.checked_sub(1)?)?.normal_form(sort),
            // The type of such a value may differ from the column's.
            Term::Cast(..) | Term::Element(_) | Term::Null | Term::Unknown => None,
        };
        let values = Vec::from_iter(condition.choices.as_ref()?.iter().map(normal_form));
        Some(Self {
            column,
            sort,
            are_complete: !values.contains(&None),
            values: values.into_iter().flatten().collect(),
        })
    }

    /// Whether a row has one of the values, if that is evident.
    pub(super) fn include(&self, row: &[Option<Cell<'_>>], syntax: Syntax) -> Option<bool> {
        let Some(stored) = row[self.column]?.1 else {
            return Some(false);
        };
        let stored = Parameter::new(stored, syntax == Syntax::Postgres).normal_form(self.sort)?;
        let is_listed = self.values.contains(&stored);
        (is_listed || self.are_complete).then_some(is_listed)
    }
}
