//! Determines what the search of an UPDATE or DELETE depends on, besides the rows that it finds.

use std::collections::BTreeSet;

use super::{
    analysis::Reader,
    clock::CLOCKS,
    functions::is_built_in_with_effects,
    statement::{Clause, Write},
    uses::Call,
};
use crate::statement::Unsupported;

/// The built-in functions, apart from [`CLOCKS`], whose values can differ between two statements.
const VOLATILE: &[&str] = &[
    "CURRENT_TIME",
    "CURTIME",
    "IS_FREE_LOCK",
    "IS_USED_LOCK",
    "LASTVAL",
    "LAST_INSERT_ID",
    "RAND",
    "RANDOM_BYTES",
    "SYSDATE",
    "SYS_GUID",
    "UTC_TIME",
    "UUID",
    "UUID_SHORT",
];

/// The properties of the joins, the condition and the order by which a statement finds its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Search {
    /// It may read other rows: in a join, a subquery or a stored function.
    pub may_read_other_rows: bool,
    /// Evaluating it may change something, such as a variable or a sequence.
    pub has_effects: bool,
    /// It depends on chance, or on something else that changes unforeseeably.
    is_volatile: bool,
    /// It depends on the date and time.
    reads_clock: bool,
}

impl Search {
    /// Whether it can be evaluated again, and then still matches the rows that it has locked.
    pub fn is_repeatable(self) -> bool {
        self == Self::default()
    }

    /// Whether it is repeatable except for the passing of time.
    pub fn is_foreseeable(self) -> bool {
        !(self.may_read_other_rows || self.has_effects || self.is_volatile)
    }
}

impl Reader<'_> {
    /// Refuses a condition that depends on what SET has done to earlier rows, because the agent finds
    /// all rows before it writes one.
    fn check_variables(&self, write: &Write) -> Result<(), Unsupported> {
        let variables = |clause: &Clause| {
            let index = |offset| {
                self.tokens
                    .partition_point(|token| token.span.start < offset)
            };
            let signs = (index(clause.span.start)..index(clause.span.end))
                .filter(|&at| self.symbol_at(at, '@'));
            signs.filter_map(|at| {
                Some((
                    self.name_at(at + 1)?.to_lowercase(),
                    self.symbol_at(at + 2, ':'),
                ))
            })
        };
        let in_values: BTreeSet<_> = write
            .values
            .iter()
            .flat_map(|value| variables(&value.clause))
            .collect();
        for (name, is_assigned) in write.condition.iter().flat_map(variables) {
            if !is_assigned && in_values.contains(&(name.clone(), true)) {
                return Err(Unsupported::new(
                    format!("its condition reads the variable @{name}, which its SET assigns"),
                    "choose the rows with SELECT … FOR UPDATE, then update them by key",
                ));
            }
        }
        Ok(())
    }

    pub(super) fn search(&self, write: &Write) -> Result<Search, Unsupported> {
        self.check_variables(write)?;
        let counts_rows = |at: usize| self.word_at(at, "FOUND_ROWS") && self.symbol_at(at + 1, '(');
        if write.insert.is_none() && (0..self.tokens.len()).any(counts_rows) {
            return Err(Unsupported::new(
                "FOUND_ROWS() would count the rows of the agent's own query",
                "SELECT it first, and pass it as a parameter",
            ));
        }
        let clauses = [
            Some(&write.target),
            write.condition.as_ref(),
            write.order.as_ref(),
        ];
        let tokens = (0..self.tokens.len()).filter(|&index| {
            let mut spans = clauses.iter().flatten().map(|clause| &clause.span);
            spans.any(|span| span.contains(&self.tokens[index].span.start))
        });
        let has = |words: &[&str]| tokens.clone().any(|index| self.is_keyword(index, words));
        let calls = self.uses(tokens.clone())?.functions;
        let calls_unknown = !calls.iter().all(Call::is_built_in);
        let assigns = tokens.clone().any(|index| self.symbol_at(index, ':'));
        Ok(Search {
            may_read_other_rows: write.joins || calls_unknown || has(&["SELECT", "TABLE"]),
            has_effects: assigns
                || calls_unknown
                || calls
                    .iter()
                    .any(|call| is_built_in_with_effects(&call.name))
                || has(&["NEXT", "NEXTVAL", "SLEEP"]),
            is_volatile: has(VOLATILE),
            reads_clock: has(&CLOCKS.map(|(name, _)| name)),
        })
    }
}
