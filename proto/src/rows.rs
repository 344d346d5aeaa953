//! Compares and merges the [`RowSet`]s by which held sessions find each other's uncommitted rows.

use std::collections::BTreeMap;

use crate::{
    Xid,
    v1::{
        RowSet,
        row_set::{Column, Form},
    },
};

/// How many values of one column a set lists. Beyond that, the column is unknown.
pub const MAX_VALUES: usize = 256;

/// How many numbers the changes of one transaction have before those of each table are merged.
const MAX_WEIGHT: usize = 4096;

/// How many sets are left after that, at most.
const MAX_MERGED: usize = 1000;

/// The rows that one statement concerns.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Footprint {
    /// What it may change.
    pub changed: Vec<RowSet>,
    /// The rows that it finds without locking them, with the columns that it uses.
    pub found: Vec<RowSet>,
    /// The changes that matter to it, although it does not find their rows.
    pub searched: Vec<RowSet>,
    /// More of those, which matter only if it finds nothing, because it names their rows by key.
    pub looked_up: Vec<RowSet>,
    /// Sets of new rows among those, which are certainly empty if their keys exist.
    pub proofs: Vec<Proof>,
    /// The rows that it finds, with the columns that it sets regardless of their stored values.
    pub overwritten: Vec<RowSet>,
}

/// A way to show that nobody can have inserted some rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Proof {
    /// The rows.
    pub rows: RowSet,
    /// It returns a row if all their keys exist.
    pub query: String,
}

/// A transaction that has changed some of the rows in question, which also names a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hider {
    /// The transaction.
    pub xid: Xid,
    /// A table that has such rows.
    pub table: String,
    /// Its rows were certainly hidden at that time.
    pub was_hidden: bool,
    /// They may be visible by now.
    pub has_committed: bool,
    /// They certainly are.
    pub is_visible: bool,
    /// Its rows are unknown, so it may not have changed those.
    pub is_assumed: bool,
}

/// Who hides some rows, or has done so since a certain time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hiders {
    /// It has all that still do.
    pub list: Vec<Hider>,
    /// Others may have committed since that time.
    pub is_incomplete: bool,
    /// A hash of the question.
    pub search: u64,
    /// The searcher must wait behind an equal search, even if the list is empty.
    pub must_queue: bool,
}

impl Hiders {
    /// Whether the searcher has anything to wait for.
    #[must_use]
    pub fn call_for_wait(&self) -> bool {
        self.must_queue || !self.list.is_empty()
    }

    /// The rows in question, for a message.
    #[must_use]
    pub fn subject(&self) -> String {
        match self.list.first().map_or("", |it| &it.table) {
            "" => "rows".to_owned(),
            table => format!("rows of {table}"),
        }
    }
}

impl Footprint {
    /// All changes that may matter to its result.
    pub fn sought(&self) -> impl Iterator<Item = &RowSet> {
        let missed = self.searched.iter().chain(&self.looked_up);
        self.found.iter().chain(missed)
    }

    /// The changes that this query has missed if it has not waited, and that a write of these rows overwrites.
    #[must_use]
    pub fn overwritten_by(&self, written: &RowSet) -> Option<RowSet> {
        let read = self
            .found
            .iter()
            .chain(&self.searched)
            .find(|it| it.overlaps(written))?;
        let mut both = written.clone();
        both.columns
            .retain(|it| read.has_all_columns || read.columns.contains(it));
        both.known.extend(read.known.iter().cloned());
        Some(both)
    }
}

impl RowSet {
    /// All rows of a table, or of all tables if the name is empty.
    #[must_use]
    pub fn whole(table: &str, form: Form) -> Self {
        Self {
            table: table.to_ascii_lowercase(),
            form: form.into(),
            has_all_columns: true,
            ..Self::default()
        }
    }

    /// The same in every form.
    pub fn in_all_forms(table: &str) -> impl Iterator<Item = Self> {
        let forms = [Form::Inserted, Form::Updated, Form::Replaced];
        forms.into_iter().map(|form| Self::whole(table, form))
    }

    /// Whether a change may be in both sets.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let excludes = |own: &Column| {
            let mut namesakes = other.known.iter().filter(|it| it.name == own.name);
            namesakes.any(|it| {
                !own.values
                    .iter()
                    .any(|value| it.values.binary_search(value).is_ok())
            })
        };
        self.form == other.form
            && (self.table == other.table || self.table.is_empty() || other.table.is_empty())
            && (self.has_all_columns
                || other.has_all_columns
                || self.columns.iter().any(|it| other.columns.contains(it)))
            && !self.known.iter().any(excludes)
    }

    /// Adds the changes of another set of the same table and form.
    fn merge(&mut self, other: &Self) {
        let unite = |own: &mut Vec<u64>, more: &[u64]| {
            own.extend(more);
            own.sort_unstable();
            own.dedup();
        };
        self.has_all_columns |= other.has_all_columns;
        unite(&mut self.columns, &other.columns);
        self.known.retain_mut(|own| {
            let more = other.known.iter().find(|it| it.name == own.name);
            more.is_some_and(|more| {
                unite(&mut own.values, &more.values);
                own.values.len() <= MAX_VALUES
            })
        });
    }

    fn weight(&self) -> usize {
        let values = self.known.iter().map(|it| 4 + it.values.len());
        16 + self.columns.len() + values.sum::<usize>()
    }
}

/// The changes of one transaction. They become less exact as they grow, so that their size is bounded.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    sets: Vec<RowSet>,
    weight: usize,
    /// The weight after the last merge.
    merged_weight: usize,
}

impl Changes {
    /// Adds those of a statement or a local transaction.
    pub fn extend(&mut self, sets: Vec<RowSet>) {
        self.weight += sets.iter().map(RowSet::weight).sum::<usize>();
        self.sets.extend(sets);
        if self.weight <= MAX_WEIGHT + 2 * self.merged_weight {
            return;
        }
        let mut merged = BTreeMap::<_, RowSet>::new();
        for set in self.sets.drain(..) {
            let key = (set.table.clone(), set.form);
            match merged.get_mut(&key) {
                Some(known) => known.merge(&set),
                None => drop(merged.insert(key, set)),
            }
        }
        if merged.len() > MAX_MERGED {
            self.sets.extend(RowSet::in_all_forms(""));
        } else {
            self.sets.extend(merged.into_values());
        }
        self.weight = self.sets.iter().map(RowSet::weight).sum();
        self.merged_weight = self.weight;
    }

    /// Together, they include every change.
    #[must_use]
    pub fn sets(&self) -> &[RowSet] {
        &self.sets
    }

    /// Like [`sets`](Self::sets).
    #[must_use]
    pub fn into_sets(self) -> Vec<RowSet> {
        self.sets
    }

    /// About an eighth of its size in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inserted(table: &str, known: &[(u64, &[u64])]) -> RowSet {
        let column = |&(name, values): &(u64, &[u64])| Column {
            name,
            values: values.to_vec(),
        };
        RowSet {
            known: known.iter().map(column).collect(),
            ..RowSet::whole(table, Form::Inserted)
        }
    }

    #[test]
    fn sets_overlap_unless_a_column_tells_them_apart() {
        let row = inserted("seat", &[(1, &[5]), (2, &[7, 8]), (3, &[])]);
        for (other, expected) in [
            (inserted("seat", &[(2, &[8, 9])]), true),
            (inserted("seat", &[(4, &[1])]), true),
            (inserted("", &[]), true),
            (inserted("seat", &[(1, &[5]), (2, &[9])]), false),
            (inserted("seat", &[(3, &[0])]), false),
            (inserted("show", &[]), false),
            (RowSet::whole("seat", Form::Replaced), false),
        ] {
            assert_eq!(row.overlaps(&other), expected, "{other:?}");
            assert_eq!(other.overlaps(&row), expected, "{other:?}");
        }
    }

    #[test]
    fn many_changes_stay_small_and_include_each() {
        let row = |id| inserted("seat", &[(1, &[id]), (2, &[id % 3])]);
        let mut changes = Changes::default();
        for id in 0..10_000 {
            changes.extend(vec![row(id)]);
        }
        let includes = |set: RowSet| changes.sets().iter().any(|it| it.overlaps(&set));
        assert!(changes.weight() < 2 * MAX_WEIGHT);
        assert!((0..10_000).all(|id| includes(row(id))));
        assert!(!includes(inserted("seat", &[(2, &[3])])));
    }
}
