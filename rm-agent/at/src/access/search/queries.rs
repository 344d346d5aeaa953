//! Cuts each SELECT, UPDATE and DELETE of a statement into its sources and its conjuncts.

use std::ops::Range;

use super::{Syntax, Text};
use crate::{access::tables::FILLERS, statement::TableName, token::TokenKind};

/// The words that can precede JOIN.
const JOIN_KINDS: [&str; 7] = [
    "left", "right", "full", "outer", "inner", "cross", "natural",
];

/// The words that can follow a table without being its alias.
const NO_ALIAS: [&str; 7] = [
    "on",
    "using",
    "use",
    "force",
    "ignore",
    "tablesample",
    "partition",
];

/// The words that end a FROM or a WHERE clause. Some of them can also be names.
const CLAUSES: [&str; 14] = [
    "where",
    "set",
    "group",
    "having",
    "window",
    "order",
    "limit",
    "offset",
    "fetch",
    "for",
    "lock",
    "into",
    "procedure",
    "returning",
];

/// The words after which an operand must follow.
const OPERATORS: [&str; 13] = [
    "where", "on", "and", "or", "xor", "not", "like", "between", "when", "then", "else", "from",
    "as",
];

/// One SELECT, UPDATE or DELETE. All ranges are of tokens.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) span: Range<usize>,
    /// The position of the query around it.
    pub(super) parent: Option<usize>,
    pub(super) sources: Vec<Source>,
    pub(super) conjuncts: Vec<Conjunct>,
    /// The clauses that only concern the rows which it writes.
    pub(super) outputs: Vec<Range<usize>>,
}

/// One item of a FROM clause, or the table of a write.
#[derive(Debug)]
pub(super) struct Source {
    /// The place and the name of its table, unless it is something else.
    pub(super) table: Option<(usize, TableName)>,
    pub(super) alias: Option<String>,
    /// Its name and alias.
    pub(super) span: Range<usize>,
    /// It is on the right of a LEFT JOIN.
    pub(super) is_optional: bool,
    /// The statement writes the rows that it finds here.
    pub(super) is_target: bool,
}

/// A part of a condition that must be true by itself.
#[derive(Debug)]
pub(super) struct Conjunct {
    pub(super) span: Range<usize>,
    /// The position of the optional source in whose ON clause it is.
    pub(super) joins: Option<usize>,
}

impl Text<'_> {
    /// The queries in order of their first words, so that each follows its parent.
    pub(super) fn queries(&self) -> Vec<Query> {
        let is_verb = |&index: &usize| {
            let is_write = self.is(index, &["update", "delete"])
                && !self.is(index.wrapping_sub(1), &["for", "key", "do", "then", "on"]);
            is_write || self.is(index, &["select"])
        };
        let named = self.with_names();
        let (mut queries, mut open) = (Vec::<Query>::new(), Vec::<usize>::new());
        for verb in self.indexes().filter(is_verb) {
            while open.pop_if(|it| queries[*it].span.end <= verb).is_some() {}
            let mut query = self.query(verb, open.last().copied());
            for source in &mut query.sources {
                let may_be_named = |table: &TableName| {
                    table.schema.is_none() && named.contains(&table.name.to_lowercase())
                };
                source.table.take_if(|(_, table)| may_be_named(table));
            }
            open.push(queries.len());
            queries.push(query);
        }
        queries
    }

    /// The names that WITH clauses define, in lowercase.
    fn with_names(&self) -> Vec<String> {
        let name = |index: usize| {
            let next = index + 1 + usize::from(self.is(index + 1, &["recursive"]));
            let after = if self.is_symbol(next + 1, '(') {
                self.closing(next + 1)
            } else {
                next
            };
            let begins_query =
                self.is_symbol(after + 2, '(') || self.is(after + 2, &["not", "materialized"]);
            self.name(next)
                .filter(|_| self.is(after + 1, &["as"]) && begins_query)
        };
        let starts = self
            .indexes()
            .filter(|&it| self.is(it, &["with"]) || self.is_symbol(it, ','));
        starts
            .filter_map(name)
            .map(|it| it.to_lowercase())
            .collect()
    }

    /// The index of the bracket that closes the one at `opening`.
    pub(super) fn closing(&self, opening: usize) -> usize {
        let depth = self.tokens[opening].depth;
        let mut rest = opening + 1..self.tokens.len();
        rest.find(|&it| self.tokens[it].depth == depth)
            .unwrap_or(opening)
    }

    /// The tokens of a range that are in no further brackets.
    pub(super) fn outermost(&self, span: Range<usize>) -> impl Iterator<Item = usize> + Clone {
        let depth = self.tokens.get(span.start).map(|token| token.depth);
        span.filter(move |&index| Some(self.tokens[index].depth) == depth)
    }

    /// Whether a clause can begin at `index`, because no operand is missing.
    fn follows_operand(&self, index: usize) -> bool {
        match self.tokens[index - 1].kind {
            TokenKind::Symbol(symbol) => matches!(symbol, ')' | ']'),
            _ => !self.is(index - 1, &OPERATORS),
        }
    }

    fn query(&self, verb: usize, parent: Option<usize>) -> Query {
        let depth = self.tokens[verb].depth;
        let ends = |&index: &usize| {
            let is_upsert = self.is(index, &["on"])
                && (self.is(index + 1, &["conflict"])
                    || self.is(index + 1, &["duplicate"]) && self.is(index + 2, &["key"]));
            let is_next =
                self.is_symbol(index, ';') || self.is(index, &["union", "intersect", "except"]);
            self.tokens[index].depth < depth
                || self.tokens[index].depth == depth && (is_next || is_upsert)
        };
        let end = (verb..self.tokens.len())
            .find(ends)
            .unwrap_or(self.tokens.len());
        let find = |from: usize, is_wanted: &dyn Fn(usize) -> bool| {
            self.outermost(verb..end)
                .find(|&it| it > from && is_wanted(it))
        };
        let clause_end = |from| {
            find(from, &|it| {
                self.is(it, &CLAUSES) && self.follows_operand(it)
            })
            .unwrap_or(end)
        };
        let is_from = |index: usize| {
            let is_operator =
                self.is(index - 1, &["distinct"]) && self.is(index.wrapping_sub(2), &["is", "not"]);
            self.is(index, &["from"]) && !is_operator
        };
        let mut query = Query {
            span: verb..end,
            parent,
            sources: Vec::new(),
            conjuncts: Vec::new(),
            outputs: Vec::new(),
        };
        let from = find(verb, &is_from);
        let filter = find(verb, &|it| self.is(it, &["where"]));
        let mut lists = Vec::from_iter(from.map(|from| from + 1..clause_end(from)));
        if self.is(verb, &["update"]) {
            let set = clause_end(verb);
            lists.insert(0, verb + 1..set);
            query.outputs.push(set..from.or(filter).unwrap_or(end));
        }
        let mut is_understood = true;
        for list in lists {
            is_understood &= self.read_sources(list, &mut query);
        }
        if let Some(filter) = filter {
            self.split(filter + 1..clause_end(filter), None, &mut query.conjuncts);
        }
        if !is_understood {
            // The tables are then searched as if no query had them.
            query
                .sources
                .iter_mut()
                .for_each(|source| source.table = None);
        }
        let has_one_target = self.syntax != Syntax::MySql || query.sources.len() == 1;
        if let Some(first) = query
            .sources
            .first_mut()
            .filter(|_| !self.is(verb, &["select"]))
        {
            first.is_target = has_one_target;
            let returning = find(verb, &|it| self.is(it, &["returning"]));
            query.outputs.extend(returning.map(|start| start..end));
        }
        query
    }

    /// Adds the items of a list. Returns whether all its joins are inner or left ones.
    fn read_sources(&self, list: Range<usize>, query: &mut Query) -> bool {
        let (mut start, mut is_optional, mut is_understood) = (list.start, false, true);
        let is_separator = |&index: &usize| {
            let is_join =
                self.is(index, &["join", "straight_join"]) && !self.is(index - 1, &["for"]);
            let is_using = self.is(index, &["using"]) && !self.is_symbol(index + 1, '(');
            is_join || is_using || self.is_symbol(index, ',')
        };
        for separator in self
            .outermost(list.clone())
            .filter(is_separator)
            .chain([list.end])
        {
            let mut end = separator;
            while separator < list.end && end > start && self.is(end - 1, &JOIN_KINDS) {
                end -= 1;
            }
            is_understood &= start < end && self.read_source(start..end, is_optional, query);
            let has = |words: &[&str]| (end..separator).any(|index| self.is(index, words));
            is_understood &= !has(&["right", "full", "natural"]);
            (start, is_optional) = (separator + 1, has(&["left"]));
        }
        is_understood
    }

    /// Returns false if the item is part of a nested join.
    fn read_source(&self, item: Range<usize>, is_optional: bool, query: &mut Query) -> bool {
        let first = item
            .clone()
            .find(|&it| !self.is(it, &FILLERS))
            .unwrap_or(item.start);
        let place = self.name_end(first);
        let opening = [first, place + 1]
            .into_iter()
            .find(|&it| self.is_symbol(it, '('));
        let mut next = opening.map_or(place, |opening| self.closing(opening)) + 1;
        next += usize::from(self.is(next, &["as"]));
        let has_alias = next < item.end && !self.is(next, &NO_ALIAS);
        let alias = self.name(if has_alias { next } else { place });
        let renames_columns = has_alias && self.is_symbol(next + 1, '(');
        let table = self
            .table_name(place)
            .filter(|_| opening.is_none() && !renames_columns);
        let joins = is_optional.then_some(query.sources.len());
        query.sources.push(Source {
            table: table.map(|table| (place, table)),
            alias: alias.map(|alias| alias.to_lowercase()),
            span: first..next + usize::from(has_alias),
            is_optional,
            is_target: false,
        });
        let mut conditions = self
            .outermost(item.clone())
            .filter(|&it| self.is(it, &["on", "using"]));
        match (conditions.next(), conditions.next()) {
            (Some(on), None) if self.is(on, &["on"]) => {
                self.split(on + 1..item.end, joins, &mut query.conjuncts);
                true
            }
            (Some(_), second) => second.is_none(),
            (None, _) => !is_optional,
        }
    }

    /// Adds the operands of a condition's outermost AND.
    fn split(&self, condition: Range<usize>, joins: Option<usize>, conjuncts: &mut Vec<Conjunct>) {
        let mut pending = vec![condition];
        while let Some(span) = pending.pop() {
            if span.is_empty() {
                continue;
            }
            let is_enclosed =
                self.is_symbol(span.start, '(') && self.closing(span.start) == span.end - 1;
            if is_enclosed && !self.is(span.start + 1, &["select", "with", "values", "table"]) {
                pending.push(span.start + 1..span.end - 1);
                continue;
            }
            let cuts = self.conjunctions(span.clone());
            if cuts.is_empty() {
                conjuncts.push(Conjunct { span, joins });
                continue;
            }
            let starts = [span.start]
                .into_iter()
                .chain(cuts.iter().map(|cut| cut + 1));
            let ends = cuts.iter().copied().chain([span.end]);
            pending.extend(starts.zip(ends).map(|(start, end)| start..end));
        }
    }

    /// The places of a condition's outermost AND. There are none if another operator binds more weakly.
    fn conjunctions(&self, span: Range<usize>) -> Vec<usize> {
        let (mut cuts, mut open_cases, mut open_ranges) = (Vec::new(), 0_usize, 0_usize);
        for index in self.outermost(span) {
            let is_weaker = self.is(index, &["or", "xor"])
                || self.syntax == Syntax::MySql
                    && (self.is_symbol(index, '|') || self.is_symbol(index, ':'));
            if self.is(index, &["case"]) {
                open_cases += 1;
            } else if open_cases > 0 {
                open_cases -= usize::from(self.is(index, &["end"]) && self.follows_operand(index));
            } else if is_weaker {
                return Vec::new();
            } else if self.is(index, &["between"]) {
                open_ranges += 1;
            } else if self.is(index, &["and"]) {
                match open_ranges.checked_sub(1) {
                    Some(left) => open_ranges = left,
                    None => cuts.push(index),
                }
            }
        }
        cuts
    }
}
