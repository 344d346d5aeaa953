//! Tells which writers have a row that matches a search, in any of its versions.
//!
//! Most conditions compare a key with a value, which needs no database. It evaluates the others in a
//! [probe](super::probe). In doubt, a writer matches.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use accede_proto::Xid;

use super::{
    AtPool, Author, Dialect, Draft, Plan, Relayed, Values, View,
    choices::Choices,
    doubts::Read,
    versions::{self, RowId, Version, is_of},
    writers::Candidates,
};
use crate::{
    at::{
        access::search::{Condition, Probe, Relation},
        named::keys::Parameter,
    },
    limits,
};

/// One run of a statement.
pub(super) struct Comparison<'a, DB: Dialect> {
    pub(super) pool: &'a AtPool<DB>,
    pub(super) values: &'a Values<DB>,
    pub(super) view: &'a View,
    pub(super) candidates: &'a Candidates,
}

impl<'a, DB: Dialect> Comparison<'a, DB> {
    /// The writers that match, and one of the tables in which they do.
    pub(super) async fn matching(&self, plan: &Plan) -> (BTreeSet<Xid>, String) {
        let (mut matching, mut table) = (BTreeSet::new(), String::new());
        for (&writer, records) in self.candidates {
            for tables in records.iter().map(|record| record.tables()) {
                let mut names = tables.into_iter().flatten().map(|undo| &*undo.name);
                let whole =
                    names.find(|name| plan.searches_everything() || plan.whole.contains(*name));
                table.extend(whole.filter(|_| table.is_empty()));
                matching.extend((whole.is_some() || tables.is_none()).then_some(writer));
            }
        }
        let parameters = self.values.parameters();
        for scan in plan.scans().iter().filter(|_| !plan.is_covered_by_locks) {
            let known = matching.len();
            self.add_matching(
                &scan.probe,
                &scan.depends_on,
                &parameters,
                None,
                &mut matching,
            )
            .await;
            if table.is_empty() && matching.len() > known {
                table.clone_from(&scan.probe.tables[0].name);
            }
        }
        (matching, table)
    }

    /// The writers that have changed a value which the statement overwrites, unless its row was read again.
    pub(super) async fn overwritten(&self, plan: &Plan, read: &Read) -> BTreeSet<Xid> {
        let (parameters, mut matching) = (self.values.parameters(), BTreeSet::new());
        for scan in plan
            .scans()
            .iter()
            .filter(|it| it.overwrites.contains(&true))
        {
            self.add_matching(
                &scan.probe,
                &scan.overwrites,
                &parameters,
                Some(read),
                &mut matching,
            )
            .await;
        }
        matching
    }

    /// The rows that a query names by their keys, and their writers.
    pub(super) fn named_rows(&self, plan: &Plan) -> Vec<(Xid, RowId)> {
        let (parameters, mut rows) = (self.values.parameters(), Vec::new());
        for scan in plan.scans().iter().filter(|scan| scan.is_keyed) {
            let table = &scan.probe.tables[0];
            let choices = scan
                .probe
                .conditions
                .iter()
                .filter_map(|it| Choices::of(it, table, &parameters));
            let choices = Vec::from_iter(
                choices.filter(|it| table.key.contains(&table.columns[it.column].name)),
            );
            let versions = self
                .candidates
                .keys()
                .filter_map(|&it| self.versions(it, table, &scan.depends_on));
            let is_named = |version: &Version<'_>| {
                choices
                    .iter()
                    .all(|it| it.include(&version.cells, DB::SYNTAX) == Some(true))
            };
            rows.extend(
                versions
                    .flatten()
                    .filter(is_named)
                    .map(|it| (it.writer, it.row(table))),
            );
        }
        rows
    }

    fn versions(
        &self,
        writer: Xid,
        relation: &Relation,
        depends_on: &[bool],
    ) -> Option<Vec<Version<'a>>> {
        versions::of(
            (writer, &self.candidates[&writer]),
            DB::SYNTAX,
            relation,
            depends_on,
        )
    }

    /// Which columns of a table the writers have only added to. Others may have done so since, so the stored
    /// value is none of the recorded ones.
    fn escrow_columns(&self, relation: &Relation) -> BTreeSet<usize> {
        let records = self.candidates.values().flatten();
        let tables = records.filter_map(|record| record.tables()).flatten();
        let mut columns = BTreeSet::new();
        for undo in tables.filter(|undo| is_of(undo, relation)) {
            for row in undo.rows.iter().filter(|row| row.escrow) {
                let images = row.before.iter().zip(&row.after);
                let pairs = images.flat_map(|(old, new)| old.values.iter().zip(&new.values));
                let changed = undo
                    .columns
                    .iter()
                    .zip(pairs)
                    .filter(|(_, (old, new))| old != new);
                columns.extend(changed.filter_map(|(it, _)| relation.column(&it.name, DB::SYNTAX)));
            }
        }
        columns
    }

    async fn add_matching(
        &self,
        all: &Probe,
        depends_on: &[bool],
        parameters: &[Parameter],
        read: Option<&Read>,
        matching: &mut BTreeSet<Xid>,
    ) {
        let escrow = Vec::from_iter(all.tables.iter().map(|it| self.escrow_columns(it)));
        // The agent's connection would miss the transaction's own rows, or not know the schema.
        let is_unreadable =
            |table: &Relation| table.schema.is_empty() || self.view.has_written(&table.name);
        let probe = all.without(|table, column| {
            escrow[table].contains(&column) || table > 0 && is_unreadable(&all.tables[table])
        });
        let choices = Vec::from_iter(
            (probe.conditions.iter()).map(|it| Choices::of(it, &probe.tables[0], parameters)),
        );
        let mut doubtful: BTreeMap<Xid, Vec<Version<'a>>> = BTreeMap::new();
        for &writer in self.candidates.keys() {
            if matching.contains(&writer) {
                continue;
            }
            let versions = self.versions(writer, &probe.tables[0], depends_on);
            let mut is_match = versions.is_none();
            let mut versions = versions.unwrap_or_default();
            if let Some(doubt) = read.and_then(|read| read.get(&writer)) {
                versions.retain(|version| !doubt.reread.contains(&version.row(&probe.tables[0])));
            }
            versions.retain(|version| {
                let met = choices
                    .iter()
                    .map(|it| it.as_ref()?.include(&version.cells, DB::SYNTAX));
                let met = Vec::from_iter(met);
                is_match |= met.iter().all(|met| *met == Some(true));
                !met.contains(&Some(false))
            });
            if is_match {
                matching.insert(writer);
            } else if !versions.is_empty() {
                doubtful.insert(writer, versions);
            }
        }
        let (mut by_size, mut versions) = (Vec::from_iter(doubtful), Vec::new());
        by_size.sort_by_key(|(_, versions)| versions.len());
        for (writer, own) in by_size {
            if versions.len() + own.len() <= limits::MAX_PROBED_ROWS {
                versions.extend(own);
            } else {
                matching.insert(writer);
            }
        }
        if !versions.is_empty() {
            Box::pin(self.probe(probe, versions, matching)).await;
        }
    }

    /// The versions of a joined table's rows that it may not hold now, or `None` if they are too many.
    fn joined_versions(&self, probe: &Probe, table: usize) -> Option<Vec<Version<'a>>> {
        let mut is_used = vec![false; probe.tables[table].columns.len()];
        let columns = probe.conditions.iter().flat_map(Condition::columns);
        columns
            .filter(|it| it.0 == table)
            .for_each(|(_, column)| is_used[column] = true);
        let of_writer = |&writer: &Xid| self.versions(writer, &probe.tables[table], &is_used);
        let versions = self
            .candidates
            .keys()
            .map(of_writer)
            .collect::<Option<Vec<_>>>()?
            .concat();
        (versions.len() <= limits::MAX_PROBED_ROWS).then_some(versions)
    }

    async fn probe(
        &self,
        mut probe: Probe,
        mut versions: Vec<Version<'a>>,
        matching: &mut BTreeSet<Xid>,
    ) {
        let mut joined = Vec::new();
        let mut table = 1;
        while table < probe.tables.len() {
            match self.joined_versions(&probe, table) {
                Some(own) if own.is_empty() => table += 1,
                Some(own) if joined.len() < limits::MAX_UNDECIDED_JOINS => {
                    joined.push((table, own));
                    table += 1;
                }
                // Leaving this table out renumbers the others.
                _ => {
                    probe = probe.without(|other, _| other == table);
                    (joined, table) = (Vec::new(), 1);
                }
            }
        }
        // A joined row may be a stored one or another version. A union of both would keep MariaDB from
        // using an index, so each combination gets a query.
        for combination in 0..1_usize << joined.len() {
            let mut sources = vec![None; probe.tables.len()];
            sources[0] = Some(&versions[..]);
            for (_, (table, own)) in joined
                .iter()
                .enumerate()
                .filter(|(bit, _)| combination >> bit & 1 == 1)
            {
                sources[*table] = Some(&own[..]);
            }
            match self
                .run(&Draft {
                    probe: &probe,
                    sources,
                })
                .await
            {
                Some(found) => matching.extend(found),
                None => return matching.extend(versions.iter().map(|version| version.writer)),
            }
            versions.retain(|version| !matching.contains(&version.writer));
            if versions.is_empty() {
                return;
            }
        }
    }

    /// The client never gets a probe's error, which could show a row that it may not read.
    async fn run(&self, draft: &Draft<'_>) -> Option<Vec<Xid>> {
        let probe = DB::search_sql().probe(draft, self.values)?;
        let rows = self.pool.look_up(probe, Author::Client).await;
        let rows = rows
            .inspect_err(|error| tracing::debug!(%error, "could not probe a search"))
            .ok()?;
        let writer = |row: &DB::Row| Xid::from_u64(DB::read_int(row, 0).ok()?.cast_unsigned());
        rows.iter().map(writer).collect()
    }
}

impl<DB: Dialect> Values<DB> {
    /// A hash of a statement with these values.
    pub(super) fn identity(&self, plan: &Plan) -> u64 {
        let mut hasher = DefaultHasher::new();
        (plan.text_hash, self.parameters()).hash(&mut hasher);
        hasher.finish()
    }

    fn parameters(&self) -> Vec<Parameter> {
        match self {
            Self::Bound(arguments) => arguments.clone().map(DB::parameters).unwrap_or_default(),
            Self::Relayed(all) => all.iter().map(Relayed::parameter).collect(),
        }
    }
}
