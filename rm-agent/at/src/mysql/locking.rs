//! Analyzes `SELECT … FOR UPDATE`, `FOR SHARE` and `LOCK IN SHARE MODE`.

use sqlparser::{
    ast::{Select, SetExpr, Statement},
    dialect::MySqlDialect,
};

use super::{
    analysis::{Reader, factors, plain_tables},
    lexer::tokenize,
    merged::groups,
    quote,
    statement::{LockedRows, Locking},
};
use crate::{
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

/// Where the SELECT with the locking clause is in its statement.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Outermost,
    Subquery,
    Exists,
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
        self.no_reserved_names()?;
        if self.tokens[start].depth == 0 {
            self.locking_select(start, Place::Outermost)
        } else {
            self.locking_subquery(start)
        }
    }

    /// Analyzes a statement such as `SELECT COUNT(*) FROM (SELECT … FOR UPDATE) AS t`. No table may
    /// be outside the subquery, so that its rows can be found without the rest of the statement.
    fn locking_subquery(&self, start: usize) -> Result<Locking, Unsupported> {
        let all = self.tokens.len();
        let is_outside = |&at: &usize| self.tokens[at].depth < self.tokens[start].depth;
        let open = (0..start)
            .rfind(is_outside)
            .expect("parentheses are balanced");
        let close = (start..all)
            .find(is_outside)
            .expect("parentheses are balanced");
        let outside = self.uses((0..=open).chain(close..all))?;
        if !outside.tables.is_empty()
            || !outside.with_queries.is_empty()
            || (close..all).any(|at| self.locking_clause(at).is_some())
        {
            return Err(refuse(
                "its subquery locks rows, and it has other tables or locking clauses",
            ));
        }
        let inside = self.tokens[open].span.end..self.tokens[close].span.start;
        let inner = Reader::new(&self.sql[inside.clone()], tokenize, MySqlDialect {})?;
        let inner = inner.ok_or_else(|| self.parser_mismatch())?;
        let place = if self.follows(open, &["EXISTS"]) {
            Place::Exists
        } else {
            Place::Subquery
        };
        let mut read = inner.locking_select(start - open - 1, place)?;
        read.uses.functions.extend(outside.functions);
        if let LockedRows::Merged(rows) = &mut read.rows {
            self.keeps_found_rows()?;
            rows.parameters_before += self.clause(0..inside.start).parameters;
            rows.parameters_after += self.clause(inside.end..self.end()).parameters;
        }
        Ok(read)
    }

    /// Refuses SQL_CALC_FOUND_ROWS, for a statement that the agent follows with a query of its own.
    fn keeps_found_rows(&self) -> Result<(), Unsupported> {
        if self.has_keyword("SQL_CALC_FOUND_ROWS") {
            return Err(refuse(
                "it combines SQL_CALC_FOUND_ROWS with grouping or a locking subquery",
            ));
        }
        Ok(())
    }

    fn locking_select(&self, start: usize, place: Place) -> Result<Locking, Unsupported> {
        let mut clauses = Vec::new();
        let mut next = start;
        while let Some(clause) = self.locking_clause(next) {
            next = clause.next;
            clauses.push(clause);
        }
        if clauses.is_empty() || next < self.tokens.len() {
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
        let statement = self.tree_of(&self.sql[..self.tokens[start].span.start])?;
        let Statement::Query(query) = &statement else {
            return Err(self.parser_mismatch());
        };
        let (SetExpr::Select(select), None) = (&*query.body, &query.with) else {
            return Err(refuse("the locking read is not a plain SELECT"));
        };
        let tables = locked_tables(select, &clauses)?;
        let is_from = |&at: &usize| self.tokens[at].depth == 0 && self.is_keyword(at, &["FROM"]);
        let from = (0..start).find(is_from);
        let from = from.ok_or_else(|| self.parser_mismatch())?;
        let rows = if place == Place::Outermost && !groups(select) {
            LockedRows::Returned {
                select_list_end: self.tokens[from].span.start,
                end: self.end(),
            }
        } else if wait == Wait::Skip {
            return Err(refuse(
                "it combines SKIP LOCKED with grouping or a subquery",
            ));
        } else if place == Place::Subquery && query.limit_clause.is_some() && !groups(select) {
            // The query for the keys would lock the rows beyond the limit too.
            return Err(refuse("its subquery locks rows and has a LIMIT"));
        } else {
            self.keeps_found_rows()?;
            LockedRows::Merged(self.merged_rows(select, (from, start), place == Place::Exists)?)
        };
        Ok(Locking {
            tables,
            expected: Expected::of_condition(select.selection.as_ref()),
            uses: self.uses(0..self.tokens.len())?,
            wait,
            rows,
        })
    }
}

fn locked_tables(
    select: &Select,
    clauses: &[LockingClause],
) -> Result<Vec<LockedTable>, Unsupported> {
    let everything = clauses.iter().any(|clause| clause.of.is_empty());
    let named: Vec<&String> = clauses.iter().flat_map(|clause| &clause.of).collect();
    let mut tables = plain_tables(&select.from);
    let is_plain = |name: &&String| tables.iter().any(|t| t.reference.to_lowercase() == **name);
    if everything && tables.len() < factors(&select.from).len() || !named.iter().all(is_plain) {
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
