//! Analyzes `SELECT … FOR UPDATE`, `FOR SHARE` and `LOCK IN SHARE MODE`.

use sqlparser::ast::{Select, SetExpr, Statement, TableFactor, TableWithJoins};

use super::{
    analysis::{Reader, plain_table},
    functions::groups,
    quote,
    statement::Locking,
};
use crate::at::{
    named::Expected,
    statement::{LockedTable, Unsupported, Wait},
};

/// One locking clause, such as `FOR UPDATE OF t NOWAIT`. MySQL accepts several, each for its own
/// tables.
pub(super) struct LockingClause {
    /// The tables after OF, quoted and in lowercase. Empty means all tables.
    of: Vec<String>,
    wait: Wait,
    /// The index of the first token after the clause.
    next: usize,
}

fn refuse(part: &str) -> Unsupported {
    Unsupported::new(part, "lock the rows of plain tables in a separate SELECT")
}

impl Reader<'_> {
    /// The locking clause that begins at `index`.
    pub(super) fn locking_clause(&self, index: usize) -> Option<LockingClause> {
        let has = |from: usize, words: &[&str]| {
            let mut words = (from..).zip(words);
            words.all(|(at, word)| self.word_at(at, word))
        };
        let mut at = if has(index, &["FOR", "UPDATE"]) || has(index, &["FOR", "SHARE"]) {
            index + 2
        } else if has(index, &["LOCK", "IN", "SHARE", "MODE"]) {
            index + 4
        } else {
            return None;
        };
        let mut of = Vec::new();
        let mut more = self.word_at(at, "OF");
        while more && let Some((table, next)) = self.qualified_at(at + 1) {
            of.push(quote(&table.name.to_lowercase()));
            (at, more) = (next, self.symbol_at(next, ','));
        }
        let (wait, next) = if self.word_at(at, "NOWAIT") {
            (Wait::Fail, at + 1)
        } else if has(at, &["SKIP", "LOCKED"]) {
            (Wait::Skip, at + 2)
        } else if self.word_at(at, "WAIT") {
            (Wait::Block, at + 2)
        } else {
            (Wait::Block, at)
        };
        Some(LockingClause { of, wait, next })
    }

    pub(super) fn first_locking_clause(&self) -> Option<usize> {
        (0..self.tokens.len()).find(|&index| self.locking_clause(index).is_some())
    }

    /// Analyzes a locking read whose first locking clause is at the token `start`.
    pub(super) fn locking_read(&self, start: usize) -> Result<Locking, Unsupported> {
        let mut clauses = Vec::new();
        let mut next = start;
        while let Some(clause) = self.locking_clause(next) {
            next = clause.next;
            clauses.push(clause);
        }
        if self.tokens[start].depth > 0 || next < self.tokens.len() {
            return Err(refuse(
                "the locking clause is not at the end of the statement",
            ));
        }
        let wait = clauses[0].wait;
        if clauses.iter().any(|clause| clause.wait != wait) {
            return Err(Unsupported::new(
                "its locking clauses differ in NOWAIT or SKIP LOCKED",
                "give all of them the same option",
            ));
        }
        self.no_reserved_names()?;
        let statement = self.tree_of(&self.sql[..self.tokens[start].span.start])?;
        let Statement::Query(query) = &statement else {
            return Err(self.parser_mismatch());
        };
        let (SetExpr::Select(select), None) = (&*query.body, &query.with) else {
            return Err(refuse("the locking read is not a plain SELECT"));
        };
        if groups(select) {
            return Err(refuse("the locking read groups or aggregates rows"));
        }
        let tables = locked_tables(select, &clauses)?;
        let from = self.find(0, "SELECT").and_then(|at| self.find(at, "FROM"));
        let from = from.ok_or_else(|| self.parser_mismatch())?;
        Ok(Locking {
            tables,
            expected: Expected::of_condition(select.selection.as_ref()),
            uses: self.uses(0..self.tokens.len())?,
            wait,
            select_list_end: self.tokens[from].span.start,
            end: self.end(),
        })
    }
}

fn locked_tables(
    select: &Select,
    clauses: &[LockingClause],
) -> Result<Vec<LockedTable>, Unsupported> {
    let everything = clauses.iter().any(|clause| clause.of.is_empty());
    let named: Vec<&String> = clauses.iter().flat_map(|clause| &clause.of).collect();
    let mut factors = Vec::new();
    for from in &select.from {
        flatten(from, &mut factors);
    }
    let plain = factors.iter().filter_map(|factor| plain_table(factor).ok());
    let mut tables: Vec<LockedTable> = plain
        .map(|(table, reference)| LockedTable { table, reference })
        .collect();
    let is_plain = |name: &&String| tables.iter().any(|t| t.reference.to_lowercase() == **name);
    if everything && tables.len() < factors.len() || !named.iter().all(is_plain) {
        return Err(refuse(
            "the locking read covers something other than a plain table",
        ));
    }
    tables.retain(|table| everything || named.contains(&&table.reference.to_lowercase()));
    if tables.is_empty() {
        return Err(refuse("the locking read does not refer to any table"));
    }
    Ok(tables)
}

/// Collects the joined table factors, including those in parentheses.
fn flatten<'a>(from: &'a TableWithJoins, factors: &mut Vec<&'a TableFactor>) {
    let joined = from.joins.iter().map(|join| &join.relation);
    for factor in std::iter::once(&from.relation).chain(joined) {
        match factor {
            TableFactor::NestedJoin {
                table_with_joins,
                alias: None,
            } => flatten(table_with_joins, factors),
            _ => factors.push(factor),
        }
    }
}
