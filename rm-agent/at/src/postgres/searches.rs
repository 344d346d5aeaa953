//! Finds the parts of a statement that look for rows, even if the parser does not know their syntax.

use sqlparser::ast::Statement;

use super::{
    analysis::{analyse, parse},
    lexer::tokenize,
    skim::identifier,
};
use crate::{
    named::{RowSelection, merge},
    nesting,
    skip_locked::{self, Syntax},
    statement::{Analysis, TableName, Wait},
    token::{Token, is_keyword_at},
};

const VERBS: &str = "select insert update delete merge table values";

/// A write or a locking read whose effect depends on the rows that it finds.
#[derive(Debug)]
pub struct Search<'a> {
    /// The text, without its WITH clause.
    pub sql: &'a str,
    /// The searched table; `None` if the parser cannot read the text.
    pub table: Option<TableName>,
    /// The row count with which the whole statement shows that this search has missed nothing.
    /// `None` if no count shows that, as for a write inside a WITH clause.
    pub enough: Option<usize>,
    /// If the text turns out to give no key, the search depends on all rows of its table.
    pub is_merge: bool,
}

/// Whether a search may have missed a row, given its [`Search::enough`] and the statement's count.
pub fn may_have_missed(enough: Option<usize>, found: u64) -> bool {
    enough.is_none_or(|enough| found < enough as u64)
}

/// The searches of one statement, including those in parentheses.
pub fn searches(sql: &str) -> Vec<Search<'_>> {
    let Ok(tokens) = tokenize(sql) else {
        return vec![Search {
            sql,
            table: None,
            enough: None,
            is_merge: false,
        }];
    };
    let whole = Part {
        sql,
        tokens: &tokens,
    };
    let search_at = |start: usize| {
        let is_first = start == 0 || tokens[start - 1].is_symbol('(');
        if !is_first || !(whole.is(start, VERBS) || whole.is(start, "with")) {
            return None;
        }
        let rest = &tokens[start..];
        let tokens = rest.split(|token| token.depth < rest[0].depth).next()?;
        let mut search = Part { sql, tokens }.search()?;
        search.enough = search.enough.filter(|_| start == 0);
        Some(search)
    };
    (0..tokens.len()).filter_map(search_at).collect()
}

/// The tokens of a statement, or of one that is nested in it.
struct Part<'a, 't> {
    sql: &'a str,
    tokens: &'t [Token],
}

impl<'a> Part<'a, '_> {
    /// Whether the token at `index` is one of `words`, which are separated by spaces.
    fn is(&self, index: usize, words: &str) -> bool {
        words
            .split(' ')
            .any(|word| is_keyword_at(self.sql, self.tokens, index, word))
    }

    /// The indexes of these words outside of parentheses.
    fn outermost(&self, words: &'static str) -> impl Iterator<Item = usize> {
        (0..self.tokens.len()).filter(move |&index| {
            self.tokens[index].depth == self.tokens[0].depth && self.is(index, words)
        })
    }

    fn search(&self) -> Option<Search<'a>> {
        // Most verbs are not reserved, so a WITH query may have one as its name.
        let verb = self
            .outermost(VERBS)
            .find(|verb| !self.is(verb + 1, "as"))?;
        let is_search = self.is(verb, "update delete merge")
            || self.is(verb, "insert")
                && (verb..self.tokens.len()).any(|index| self.is(index, "exists"))
            || self
                .outermost("for")
                .any(|index| self.is(index + 1, "update share no key"));
        if !is_search {
            return None;
        }
        let sql = &self.sql[self.tokens[verb].span.start..self.tokens.last()?.span.end];
        let (table, expected) = match analyse(sql) {
            Ok(Analysis::Write(write)) => (write.table, write.expected),
            Ok(Analysis::LockingRead(read)) if read.wait != Wait::Skip => {
                (read.tables.into_iter().next()?.table, read.expected)
            }
            _ => return self.unparsed(sql, verb),
        };
        (expected.which == RowSelection::Searched).then_some(Search {
            sql,
            table: Some(table),
            enough: Some(expected.rows),
            is_merge: false,
        })
    }

    /// Whether the statement asks to leave out the rows that others are working on. A write does so
    /// through a subquery on its own table, as job queues do. One on another table says nothing
    /// about the written rows.
    fn skips_locked_rows(&self, verb: usize) -> bool {
        let mut target = verb + 1;
        while self.is(target, "from into only") {
            target += 1;
        }
        while self.is_qualifier(target) {
            target += 2;
        }
        let (first, last) = (&self.tokens[0], &self.tokens[self.tokens.len() - 1]);
        let skipped =
            skip_locked::tables(&self.sql[first.span.start..last.span.end], Syntax::Postgres);
        let target = self
            .tokens
            .get(target)
            .map(|token| identifier(self.sql, token));
        self.outermost("skip")
            .any(|index| self.is(index + 1, "locked"))
            || skipped
                .into_iter()
                .any(|locked| Some(locked.table.name) == target)
    }

    /// Whether a period follows the name at `index`.
    fn is_qualifier(&self, index: usize) -> bool {
        let next = self.tokens.get(index + 1);
        next.is_some_and(|token| token.is_symbol('.'))
    }

    /// Describes a search by its tokens alone. It may overestimate how many rows the condition lists.
    fn unparsed(&self, sql: &'a str, verb: usize) -> Option<Search<'a>> {
        if self.skips_locked_rows(verb) {
            return None;
        }
        let end = self.tokens.len();
        let [from, to] =
            ["where", "returning"].map(|word| self.outermost(word).next().unwrap_or(end));
        let count = |words| (from..to).filter(|&index| self.is(index, words)).count();
        let commas = (from..to).filter(|&index| self.tokens[index].is_symbol(','));
        let listed = if count("in") > 0 { commas.count() } else { 0 };
        // A write that joins a source, as MERGE always does, may look for any number of rows.
        let has_source = self.is(verb, "update delete merge")
            && self
                .outermost("from using")
                .any(|index| !self.is(index - 1, "delete distinct"));
        let is_merge = self.is(verb, "merge");
        let target = || match parse(sql)? {
            Statement::Merge(statement) => merge::target(&statement),
            _ => None,
        };
        Some(Search {
            sql,
            table: is_merge.then(|| nesting::read_again(sql, target)).flatten(),
            is_merge,
            enough: (!has_source && count("any some") == 0).then(|| 1 + count("or") + listed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unparsed_write_is_a_search_unless_it_skips_locked_rows_of_its_own_table() {
        for (subquery, is_search) in [
            ("job FOR UPDATE", false),
            ("ONLY public.\"job\" WHERE id > 0 FOR UPDATE", false),
            (
                "queue JOIN job ON job.q = queue.id FOR UPDATE OF job",
                false,
            ),
            ("queue, job AS j FOR UPDATE OF queue, j", false),
            ("public.order, job FOR UPDATE", false),
            ("queue q JOIN owner ON q.group = 1, job FOR UPDATE", false),
            ("queue FOR UPDATE", true),
            ("queue WHERE queue.id = job.q FOR UPDATE", true),
            ("queue AS job FOR UPDATE", true),
            ("queue q ORDER BY q.job LIMIT 1 FOR UPDATE", true),
            ("queue ORDER BY id, job FOR UPDATE", true),
            ("queue q JOIN owner o ON o.job = q.job FOR UPDATE", true),
            (
                "queue JOIN owner ON 1 IS DISTINCT FROM job FOR UPDATE",
                true,
            ),
            ("job, queue, owner FOR UPDATE OF queue, owner", true),
        ] {
            let sql = format!(
                "UPDATE public.job SET note = 1 BETWEEN SYMMETRIC 2 AND 0 \
                 WHERE id = 1 AND EXISTS (SELECT FROM {subquery} SKIP LOCKED)"
            );
            assert_eq!(!searches(&sql).is_empty(), is_search, "{sql}");
        }
    }

    #[test]
    fn column_that_is_named_like_a_keyword_does_not_end_the_condition() {
        let sql = "UPDATE guest g SET note = 1 BETWEEN SYMMETRIC 2 AND 0 \
                   WHERE g.returning AND id IN (1, 2, 3)";
        assert_eq!(searches(sql)[0].enough, Some(3));
    }
}
