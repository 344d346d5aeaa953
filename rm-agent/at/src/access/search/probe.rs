//! Chooses the conditions and the joined tables by which to tell whether a row matters to a statement.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use super::{
    Search, Syntax, Text,
    conditions::{Resolved, Resolver, SourceId},
    queries::Query,
};
use crate::{named::keys::Parameter, statement::TableName};

/// A table, as far as a search needs to know it.
#[derive(Debug, Default)]
pub struct Relation {
    pub schema: String,
    pub name: String,
    pub columns: Vec<Column>,
    /// The columns of the primary key.
    pub key: Vec<String>,
    /// All columns in the order in which INSERT lists them, if that is known.
    pub order: Vec<String>,
    /// Each column that a foreign key makes refer to the primary key of a table, and that table.
    pub references: Vec<(String, String)>,
    /// Policies hide some of its rows. A wait must reveal no more of those than a duplicate key does.
    pub has_policies: bool,
    /// They hide rows from the agent too.
    pub hides_rows: bool,
}

#[derive(Debug)]
pub struct Column {
    pub name: String,
    pub sort: Sort,
    /// On MariaDB and MySQL, the [signature](crate::mysql::types::signature) of its type. On SQLite, its affinity.
    pub signature: String,
}

/// What a column's type allows a probe to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sort {
    Integer,
    Uuid,
    /// Values are equal only if their bytes are.
    Text,
    /// Only the database can compare values.
    Other,
    /// An ENUM, which a probe can only compare with its labels.
    Labels,
    /// A comparison may depend on the session, so a probe can only tell NULL from a value.
    Presence,
    /// The column is generated, and may change without a trace in an undo record.
    Derived,
}

impl Relation {
    pub fn column(&self, name: &str, syntax: Syntax) -> Option<usize> {
        self.columns.iter().position(|column| match syntax {
            Syntax::Postgres => column.name == name,
            Syntax::MySql => crate::table::is_same_column(&column.name, name),
            Syntax::Sqlite => column.name.eq_ignore_ascii_case(name),
        })
    }
}

/// A part of a condition's text. `S` identifies a table.
#[derive(Clone, Debug)]
pub enum Piece<S = usize> {
    Text(String),
    Column(S, usize),
    /// The number of one of the statement's parameters, starting at 1.
    Parameter(usize),
}

/// A value with which a column is compared.
#[derive(Clone, Debug)]
pub enum Term {
    Literal(Parameter),
    Parameter(usize),
    /// A parameter that is cast to a type of this sort.
    Cast(usize, Sort),
    /// Any element of the array in a parameter.
    Element(usize),
    Null,
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Condition<S = usize> {
    pub pieces: Vec<Piece<S>>,
    /// If present, the condition only says that its column has one of these values.
    pub choices: Option<Vec<Term>>,
}

impl<S: Copy> Condition<S> {
    /// The table and the position of each column.
    pub fn columns(&self) -> impl Iterator<Item = (S, usize)> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Column(table, column) => Some((*table, *column)),
            Piece::Text(_) | Piece::Parameter(_) => None,
        })
    }
}

/// A row of the first table can matter only if rows of the others meet the conditions with it.
#[derive(Clone, Debug)]
pub struct Probe {
    pub tables: Vec<Arc<Relation>>,
    /// In the order of the statement's text, and so of MySQL's parameters.
    pub conditions: Vec<Condition>,
}

impl Probe {
    /// Leaves out the conditions on the columns for which `is_unusable` holds, and the tables that only
    /// they connect. It gets the position of a table and that of its column.
    #[must_use]
    pub fn without(&self, is_unusable: impl Fn(usize, usize) -> bool) -> Self {
        let usable = |it: &&Condition| {
            !it.columns()
                .any(|(table, column)| is_unusable(table, column))
        };
        let conditions = Vec::from_iter(self.conditions.iter().filter(usable));
        let (tables, conditions) = connected(0, &conditions);
        Self {
            tables: tables
                .iter()
                .map(|&it| Arc::clone(&self.tables[it]))
                .collect(),
            conditions,
        }
    }
}

/// The tables that conditions connect with `first`, and those conditions with the tables' new positions.
fn connected<S: Copy + PartialEq>(first: S, all: &[&Condition<S>]) -> (Vec<S>, Vec<Condition>) {
    let (mut tables, mut next) = (vec![first], 0);
    while let Some(&table) = tables.get(next) {
        let has_table = |it: &&&Condition<S>| it.columns().any(|(of, _)| of == table);
        for (other, _) in all.iter().filter(has_table).flat_map(|it| it.columns()) {
            if !tables.contains(&other) {
                tables.push(other);
            }
        }
        next += 1;
    }
    let renumber = |condition: &&Condition<S>| {
        let piece = |piece: &Piece<S>| {
            Some(match piece {
                Piece::Text(text) => Piece::Text(text.clone()),
                Piece::Column(table, column) => {
                    Piece::Column(tables.iter().position(|it| it == table)?, *column)
                }
                Piece::Parameter(number) => Piece::Parameter(*number),
            })
        };
        Some(Condition {
            pieces: condition.pieces.iter().map(piece).collect::<Option<_>>()?,
            choices: condition.choices.clone(),
        })
    };
    let conditions = all.iter().filter_map(renumber).collect();
    (tables, conditions)
}

/// One occurrence of a table in a statement.
#[derive(Debug)]
pub struct Scan {
    pub(super) source: SourceId,
    pub probe: Probe,
    /// Whether a change of each column can affect the statement.
    pub depends_on: Vec<bool>,
    /// Whether the statement gives each column a value that does not build on the stored one.
    pub overwrites: Vec<bool>,
    /// The statement writes the rows that it finds.
    pub is_target: bool,
    /// It names its rows by their primary keys.
    pub is_keyed: bool,
}

impl Search {
    /// Describes those of the [`tables`](Self::tables) that `look_up` knows.
    pub fn scans<'a>(
        &'a self,
        look_up: impl Fn(&TableName) -> Option<&'a Arc<Relation>>,
    ) -> Vec<Scan> {
        let known = Vec::from_iter(self.queries.iter().map(|query| {
            let tables = query
                .sources
                .iter()
                .map(|it| look_up(&it.table.as_ref()?.1));
            Vec::from_iter(tables)
        }));
        let text = self.text();
        let borrowed = |tables: &Vec<Option<&'a Arc<Relation>>>| {
            tables.iter().map(|it| it.map(Arc::as_ref)).collect()
        };
        let resolver = Resolver {
            search: self,
            parameters: text.parameters(),
            relations: known.iter().map(borrowed).collect(),
            text,
        };
        let mut conjuncts = Vec::new();
        for (position, query) in self.queries.iter().enumerate() {
            for conjunct in &query.conjuncts {
                let resolved = resolver.resolve(position, conjunct.span.clone());
                conjuncts.extend(resolved.map(|resolved| Usable {
                    start: conjunct.span.start,
                    query: position,
                    joins: conjunct.joins.map(|source| (position, source)),
                    resolved,
                }));
            }
        }
        conjuncts.sort_by_key(|conjunct| conjunct.start);
        let mut scans = Vec::new();
        for (query, tables) in known.iter().enumerate() {
            for (source, relation) in tables.iter().enumerate() {
                let Some(relation) = relation else { continue };
                let id = (query, source);
                let (tables, conditions) = connected(id, &resolver.conditions_for(id, &conjuncts));
                let tables = tables
                    .iter()
                    .filter_map(|&(query, source)| known[query][source]);
                let is_given = |name: &String| {
                    let choices = conditions.iter().filter(|it| it.choices.is_some());
                    let mut columns = choices.flat_map(Condition::columns);
                    columns
                        .any(|(table, column)| table == 0 && relation.columns[column].name == *name)
                };
                scans.push(Scan {
                    source: id,
                    depends_on: resolver.text.depends_on(
                        &self.queries[query],
                        (source, relation),
                        &[],
                    ),
                    overwrites: resolver.overwrites(id, relation),
                    is_target: self.queries[query].sources[source].is_target,
                    is_keyed: self.queries.len() == 1
                        && self.queries[0].sources.len() == 1
                        && !relation.key.is_empty()
                        && relation.key.iter().all(is_given),
                    probe: Probe {
                        tables: tables.cloned().collect(),
                        conditions,
                    },
                });
            }
        }
        scans
    }
}

/// A resolved conjunct, and where it stands.
struct Usable {
    start: usize,
    query: usize,
    joins: Option<SourceId>,
    resolved: Resolved,
}

impl Resolver<'_> {
    /// The conditions that hold for each row of `source` that matters, together with rows of other tables.
    ///
    /// Those of a LEFT JOIN hold only if its table has a row. That is so for `source` itself, and for the
    /// tables of a strict condition that holds.
    fn conditions_for<'u>(
        &self,
        source: SourceId,
        all: &'u [Usable],
    ) -> Vec<&'u Condition<SourceId>> {
        let queries = &self.search.queries;
        let scope = Vec::from_iter(std::iter::successors(Some(source.0), |&it| {
            queries[it].parent
        }));
        let is_optional = |(query, source): SourceId| queries[query].sources[source].is_optional;
        let has_policies = |(query, source): SourceId| {
            self.relations[query][source].is_none_or(|it| it.has_policies)
        };
        let mut present = BTreeSet::from([source]);
        loop {
            let holds = |it: &&Usable| {
                let Resolved {
                    condition,
                    is_strict,
                } = &it.resolved;
                // Otherwise it may be true just because a row is missing.
                let is_safe = |id| *is_strict || Some(id) == it.joins || !is_optional(id);
                let is_discreet = |id| !has_policies(id) || id == source && *is_strict;
                scope.contains(&it.query)
                    && it.joins.is_none_or(|id| present.contains(&id))
                    && condition
                        .columns()
                        .all(|(id, _)| is_safe(id) && is_discreet(id))
            };
            let conditions =
                Vec::from_iter(all.iter().filter(holds).map(|it| &it.resolved.condition));
            let known = present.len();
            present.extend(
                conditions
                    .iter()
                    .flat_map(|it| it.columns())
                    .map(|(id, _)| id),
            );
            if present.len() == known {
                return conditions;
            }
        }
    }

    fn overwrites(&self, (query, source): SourceId, relation: &Relation) -> Vec<bool> {
        let (text, query) = (&self.text, &self.search.queries[query]);
        let deletes = query.sources[source].is_target && text.is(query.span.start, &["delete"]);
        let mut overwrites = vec![deletes; relation.columns.len()];
        let column = |index| relation.column(&text.name(index)?, text.syntax);
        let Some(set) = query
            .outputs
            .first()
            .filter(|it| text.is(it.start, &["set"]))
        else {
            return overwrites;
        };
        for (names, value) in text.assignments(set.clone()) {
            for assigned in names.filter_map(column) {
                overwrites[assigned] = value.clone().all(|index| column(index) != Some(assigned));
            }
        }
        overwrites
    }
}

impl Text<'_> {
    /// Which columns of a source a query may use, apart from the `ignored` tokens. The rows that it writes
    /// are locked, so only the columns that select them count.
    pub(super) fn depends_on(
        &self,
        query: &Query,
        (source, relation): (usize, &Relation),
        ignored: &[Range<usize>],
    ) -> Vec<bool> {
        let (text, source) = (self, &query.sources[source]);
        let is_output = |index: &usize| {
            ignored.iter().any(|it| it.contains(index))
                || source.is_target && query.outputs.iter().any(|it| it.contains(index))
        };
        let mut named = vec![false; relation.columns.len()];
        for index in query
            .span
            .clone()
            .filter(|it| !is_output(it) && !source.span.contains(it))
        {
            let is_own = |alias: usize| {
                text.name(alias)
                    .is_some_and(|it| Some(it.to_lowercase()) == source.alias)
            };
            let is_qualified = text.is_symbol(index.wrapping_sub(1), '.');
            let is_whole_row = if text.is_symbol(index, '*') {
                let ends_item =
                    text.is_symbol(index + 1, ',') || text.is(index + 1, &["from", "into"]);
                if is_qualified {
                    is_own(index - 2)
                } else {
                    ends_item
                }
            } else {
                is_own(index) && !is_qualified && !text.is_symbol(index + 1, '.')
            };
            let column = text
                .name(index)
                .and_then(|name| relation.column(&name, text.syntax));
            if is_whole_row || column.is_some_and(|it| relation.columns[it].sort == Sort::Derived) {
                return vec![true; named.len()];
            }
            column.into_iter().for_each(|column| named[column] = true);
        }
        named
    }
}
