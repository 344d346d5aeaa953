//! Describes the rows that a statement looks for by their values alone, for a search that cannot see the
//! rows of its writers.

use std::{ops::Range, sync::Arc};

use super::{
    Piece, Probe, Relation, Scan, Search, Sort, Term, Text, conditions::FUNCTIONS, queries::Query,
};
use crate::token::TokenKind;

/// A column that has one of some values in each row.
#[derive(Clone, Debug)]
pub struct Known {
    pub column: String,
    pub sort: Sort,
    pub terms: Vec<Term>,
}

/// The rows of one [`Scan`].
#[derive(Debug)]
pub struct Sought {
    pub table: Arc<Relation>,
    pub known: Vec<Known>,
    /// The columns that the statement uses.
    pub used: Vec<String>,
    /// Those of them whose change can make it find another row.
    pub filters: Vec<String>,
    /// As in [`Scan::overwrites`].
    pub overwritten: Vec<String>,
    /// Some of these rows can affect its result without being in it, as with OFFSET or an anti-join.
    pub has_unseen_rows: bool,
    /// It locks the rows that it finds.
    pub is_locked: bool,
    /// It looks for one row by its key, and has found that if it has any result. Otherwise it has had no effect.
    pub is_lookup: bool,
    /// It follows a foreign key to these rows, so a new one matters only along with a row that refers to it.
    pub is_referenced: bool,
}

/// The position of a table in a [`Probe`], and that of its column.
type Place = (usize, usize);

impl Probe {
    /// The pairs of columns that must be equal, in both orders.
    fn joins(&self) -> Vec<(Place, Place)> {
        let mut joins = Vec::new();
        for condition in &self.conditions {
            let is_space = |piece: &&Piece| matches!(piece, Piece::Text(text) if text == " ");
            let pieces = Vec::from_iter(condition.pieces.iter().filter(|it| !is_space(it)));
            if let [
                &Piece::Column(a, b),
                Piece::Text(sign),
                &Piece::Column(c, d),
            ] = pieces[..]
                && sign == "="
            {
                joins.extend([((a, b), (c, d)), ((c, d), (a, b))]);
            }
        }
        joins
    }

    fn choices(&self) -> impl Iterator<Item = (Place, &[Term])> {
        let conditions = self.conditions.iter();
        conditions.filter_map(|it| Some((it.columns().next()?, it.choices.as_deref()?)))
    }

    /// The values of the first table's columns, also those that follow from a join.
    pub(super) fn known(&self) -> Vec<Known> {
        let (joins, mut known) = (self.joins(), Vec::new());
        let column = |(table, column): Place| &self.tables[table].columns[column];
        for (place, terms) in self.choices() {
            let joined = joins.iter().filter(|it| it.0 == place).map(|it| it.1);
            let own = joined.chain([place]).filter(|it| it.0 == 0).map(column);
            known.extend(
                own.filter(|it| it.sort == column(place).sort)
                    .map(|it| Known {
                        column: it.name.clone(),
                        sort: it.sort,
                        terms: terms.to_vec(),
                    }),
            );
        }
        known
    }

    /// Whether at most one row of the first table can meet the conditions, because of its key.
    fn names_one_row(&self) -> bool {
        let (joins, mut named) = (self.joins(), Vec::new());
        let is_single =
            |terms: &[Term]| matches!(terms, [term] if !matches!(term, Term::Element(_)));
        let fixed = Vec::from_iter(self.choices().filter(|it| is_single(it.1)).map(|it| it.0));
        while let Some(next) = (0..self.tables.len()).find(|table| {
            let Relation { key, columns, .. } = &*self.tables[*table];
            let is_given = |name: &String| {
                let is_key = |place: &Place| place.0 == *table && columns[place.1].name == *name;
                let is_fixed = |place: &Place| fixed.contains(place) || named.contains(&place.0);
                fixed.iter().any(is_key) || joins.iter().any(|it| is_key(&it.0) && is_fixed(&it.1))
            };
            !named.contains(table) && !key.is_empty() && key.iter().all(is_given)
        }) {
            named.push(next);
        }
        named.contains(&0)
    }

    fn is_referenced(&self) -> bool {
        let own = &self.tables[0];
        self.joins().iter().any(|&((table, key), (other, column))| {
            let other = &self.tables[other];
            let refers = |(from, to): &(String, String)| {
                *from == other.columns[column].name && *to == own.name
            };
            table == 0
                && own.key == [&*own.columns[key].name]
                && other.references.iter().any(refers)
        })
    }
}

impl Text<'_> {
    fn select_list(&self, query: &Query) -> Range<usize> {
        let start = query.span.start;
        let from = self.clause(query, &["from"]);
        from.filter(|_| self.is(start, &["select"]))
            .map_or(0..0, |from| start..from)
    }

    /// Where the first of these clauses begins.
    fn clause(&self, query: &Query, words: &[&str]) -> Option<usize> {
        (self.outermost(query.span.clone())).find(|&it| self.is(it, words))
    }

    /// The columns whose change can make a query find another row.
    fn filters(&self, query: &Query, source: usize, relation: &Relation) -> Vec<bool> {
        let mut ignored = vec![self.select_list(query)];
        ignored.extend(
            self.clause(query, &["of"])
                .map(|start| start..query.span.end),
        );
        let is_limited = self.clause(query, &["limit", "fetch"]).is_some();
        if relation.has_policies {
            return vec![true; relation.columns.len()];
        } else if !is_limited {
            let rest = self.outermost(query.span.clone());
            let mut starts =
                rest.filter(|&it| self.is(it, &["group", "order"]) && self.is(it + 1, &["by"]));
            ignored.extend(starts.next().map(|start| start..query.span.end));
        } else if self.orders_by_result(query, relation) {
            ignored.remove(0);
        }
        self.depends_on(query, (source, relation), &ignored)
    }

    fn has_unseen_rows(&self, query: &Query, source: usize, relation: &Relation) -> bool {
        let filter = query.conjuncts.iter().filter(|it| it.joins.is_none());
        let mut names = filter
            .flat_map(|it| it.span.clone())
            .filter(|&it| !self.is_symbol(it - 1, '.'));
        let is_own = |index: usize| match self.name(index) {
            Some(name) if self.is_symbol(index + 1, '.') => {
                Some(name.to_lowercase()) == query.sources[source].alias
            }
            name => name.is_some_and(|name| relation.column(&name, self.syntax).is_some()),
        };
        self.clause(query, &["offset"]).is_some()
            || query.sources[source].is_optional && names.any(is_own)
    }

    /// Whether ORDER BY may name an item of the select list by its position or its alias.
    fn orders_by_result(&self, query: &Query, relation: &Relation) -> bool {
        let rest = self.outermost(query.span.clone());
        let mut clause = rest.skip_while(|&it| !self.is(it, &["order"]));
        let is_alias = |name: &str| {
            let mut list = self.select_list(query);
            list.any(|it| self.is(it, &["as"]) && self.name(it + 1).is_some_and(|it| it == name))
        };
        let is_result = |name: &str| relation.column(name, self.syntax).is_none() || is_alias(name);
        clause.any(|it| {
            (self.is(it - 1, &["by"]) || self.is_symbol(it - 1, ','))
                && !self.is_symbol(it + 1, '.')
                && self.name(it).is_none_or(|name| is_result(&name))
        })
    }

    /// Whether the statement is this query, and has a result only if that finds a row.
    fn shows_a_miss(&self, query: &Query) -> bool {
        let may_aggregate = |index: usize| {
            let mut plain = FUNCTIONS.split(' ').chain(["select", "cast"]);
            self.is_symbol(index + 1, '(')
                && !matches!(self.tokens[index].kind, TokenKind::Symbol(_))
                && !plain.any(|name| self.is(index, &[name]))
        };
        query.span.start == 0
            && (query.span.end..self.tokens.len()).all(|it| self.is_symbol(it, ';'))
            && !self.select_list(query).any(may_aggregate)
            && self.find(0, &["having", "into"]).is_none()
    }

    fn locks_rows(&self, query: &Query, source: usize) -> bool {
        let (source, tokens) = (&query.sources[source], self.outermost(query.span.clone()));
        let is_clause = |it| self.is(it, &["for"]) && self.is(it + 1, &["update", "share", "no"]);
        let clause = tokens.skip_while(|&it| !is_clause(it));
        let mut listed = clause
            .clone()
            .skip_while(|&it| !self.is(it, &["of"]))
            .peekable();
        let is_own = |it| self.name(it).map(|name| name.to_lowercase()) == source.alias;
        source.is_target || clause.count() > 0 && (listed.peek().is_none() || listed.any(is_own))
    }
}

impl Search {
    /// Describes each of its [`scans`](Self::scans).
    pub fn sought(&self, scans: &[Scan]) -> Vec<Sought> {
        let text = self.text();
        let may_run_again = !self.mentions.calls_have_effects();
        let describe = |scan: &Scan| {
            let ((query, source), relation) = (scan.source, &*scan.probe.tables[0]);
            let query = &self.queries[query];
            let names = |flags: &[bool]| {
                let columns = relation.columns.iter().zip(flags).filter(|it| *it.1);
                Vec::from_iter(columns.map(|it| it.0.name.clone()))
            };
            Sought {
                table: Arc::clone(&scan.probe.tables[0]),
                known: scan.probe.known(),
                used: names(&scan.depends_on),
                filters: names(&text.filters(query, source, relation)),
                has_unseen_rows: text.has_unseen_rows(query, source, relation),
                overwritten: names(&scan.overwrites),
                is_locked: text.locks_rows(query, source),
                is_lookup: may_run_again
                    && !query.sources[source].is_optional
                    && text.shows_a_miss(query)
                    && scan.probe.names_one_row(),
                is_referenced: scan.probe.is_referenced(),
            }
        };
        scans.iter().map(describe).collect()
    }
}
