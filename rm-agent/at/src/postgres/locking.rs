//! Analyzes `SELECT … FOR UPDATE` and the weaker locking clauses.

use std::ops::Range;

use sqlparser::ast::{Query, SetExpr};

use super::{
    analysis::{Reader, plain_table},
    skim::identifier,
};
use crate::{
    named::Expected,
    statement::{Analysis, LockedTable, LockingRead, Unsupported, Uses, Wait},
    table::quote,
};

impl Reader<'_> {
    /// All `FOR UPDATE` clauses, at any depth.
    pub(crate) fn locking_clauses(&self) -> Result<Vec<LockingClause>, Unsupported> {
        let mut clauses = Vec::new();
        let mut index = 0;
        while index < self.tokens.len() {
            match self.locking_clause(index) {
                Some((clause, next)) => {
                    clauses.push(clause);
                    index = next;
                }
                None => index += 1,
            }
        }
        Ok(clauses)
    }

    fn locking_clause(&self, start: usize) -> Option<(LockingClause, usize)> {
        if !self.word_at(start, "FOR") {
            return None;
        }
        let mut at = if self.word_at(start + 1, "UPDATE") || self.word_at(start + 1, "SHARE") {
            start + 2
        } else if self.word_at(start + 1, "NO") && self.word_at(start + 2, "KEY") {
            start + 4
        } else if self.word_at(start + 1, "KEY") && self.word_at(start + 2, "SHARE") {
            start + 3
        } else {
            return None;
        };
        let mut of = Vec::new();
        if self.word_at(at, "OF") {
            loop {
                let token = self.tokens.get(at + 1)?;
                of.push(identifier(self.sql, token));
                at += 2;
                if !self.tokens.get(at).is_some_and(|t| t.is_symbol(',')) {
                    break;
                }
            }
        }
        let mut wait = Wait::Block;
        if self.word_at(at, "NOWAIT") {
            at += 1;
            wait = Wait::Fail;
        } else if self.word_at(at, "SKIP") && self.word_at(at + 1, "LOCKED") {
            at += 2;
            wait = Wait::Skip;
        }
        let span = self.tokens[start].span.start..self.tokens.get(at - 1)?.span.end;
        let top_level = self.tokens[start].depth == 0;
        Some((
            LockingClause {
                span,
                of,
                wait,
                top_level,
                only_keys: self.word_at(start + 1, "KEY"),
            },
            at,
        ))
    }

    pub(crate) fn locking_read(
        &self,
        query: &Query,
        locks: &[LockingClause],
        uses: Uses,
    ) -> Result<Analysis, Unsupported> {
        let SetExpr::Select(select) = &*query.body else {
            return Err(lock_advice("FOR UPDATE covers several SELECTs"));
        };
        if locks.iter().any(|lock| !lock.top_level) {
            return Err(lock_advice("FOR UPDATE is in a subquery"));
        }
        self.no_reserved_names()?;
        let everything = locks.iter().any(|lock| lock.of.is_empty());
        let named = |reference: &str| locks.iter().any(|l| l.of.iter().any(|of| of == reference));
        let mut tables = Vec::new();
        for factor in select.from.iter().flat_map(|from| {
            std::iter::once(&from.relation).chain(from.joins.iter().map(|join| &join.relation))
        }) {
            let Some((table, reference)) = plain_table(factor)? else {
                if everything {
                    return Err(lock_advice(
                        "FOR UPDATE covers something other than a plain table",
                    ));
                }
                continue;
            };
            if everything || named(&reference) {
                tables.push(LockedTable {
                    table,
                    reference: quote(&reference),
                });
            }
        }
        let expected = Expected::of_condition(select.selection.as_ref());
        let select = self.main_keyword("SELECT")?;
        let from = (select + 1..self.tokens.len()).find(|&i| {
            self.tokens[i].depth == 0 && self.word_at(i, "FROM") && !self.word_at(i - 1, "DISTINCT")
        });
        let (Some(from), false) = (from, tables.is_empty()) else {
            return Err(lock_advice("FOR UPDATE does not refer to any table"));
        };
        Ok(Analysis::LockingRead(LockingRead {
            tables,
            expected,
            uses,
            wait: locks
                .iter()
                .map(|lock| lock.wait)
                .max()
                .unwrap_or(Wait::Block),
            locks_only_keys: locks.iter().any(|lock| lock.only_keys),
            select_list_end: self.tokens[from].span.start,
            end: self.end(),
        }))
    }
}

pub(crate) struct LockingClause {
    pub(crate) span: Range<usize>,
    of: Vec<String>,
    wait: Wait,
    top_level: bool,
    only_keys: bool,
}

fn lock_advice(part: &str) -> Unsupported {
    Unsupported::new(
        part,
        "lock plain tables in a single SELECT, and name them with FOR UPDATE OF",
    )
}

/// Returns `sql[..end]` with each of `parts` replaced by as many spaces. The parts must be sorted.
pub(crate) fn blank(sql: &str, end: usize, parts: &[Range<usize>]) -> String {
    let mut text = String::with_capacity(end);
    let mut from = 0;
    for part in parts {
        text.push_str(&sql[from..part.start]);
        text.push_str(&" ".repeat(part.len()));
        from = part.end;
    }
    text.push_str(&sql[from..end]);
    text
}
