//! Describes the rows that a statement changes and searches, with the values of its parameters.

use std::collections::BTreeSet;

use accede_proto::{
    rows::{Footprint, MAX_VALUES, Proof},
    v1::{
        RowSet,
        row_set::{Column, Form},
    },
};

use super::{Dialect, Plan, Values};
use crate::at::{
    access::{
        Syntax,
        search::{self, Event, Known, Sort, Sought, Term},
    },
    lock_key::hash,
    named::keys::Parameter,
};

pub(super) fn column_hash(name: &str) -> u64 {
    hash(name.as_bytes()).cast_unsigned()
}

/// Whether the binary format of one of PostgreSQL's types is that of a column. The server chooses for 0.
fn has_sort(type_oid: u32, sort: Sort) -> bool {
    matches!(
        (type_oid, sort),
        (0, _) | (20 | 21 | 23, Sort::Integer) | (2950, Sort::Uuid) | (25 | 1043, Sort::Text)
    )
}

fn value_hash(value: &Parameter, sort: Sort) -> Option<u64> {
    let form = match (sort, value) {
        (_, Parameter::Unknown) => return None,
        // Whatever the client's encoding, such a text differs from all that are ASCII.
        (Sort::Text, _) if !value.bytes().is_ascii() => vec![u8::MAX],
        // A column with a maximum length may drop the spaces at the end.
        (Sort::Text, _) => value.bytes().trim_ascii_end().to_vec(),
        _ => value.normal_form(sort)?,
    };
    Some(hash(&form).cast_unsigned())
}

fn elements(array: &Given, sort: Sort) -> Option<Vec<Parameter>> {
    let array = array.value.as_ref()?;
    let is_simple = match array {
        Parameter::Binary(bytes) => {
            let &[dimensions, _, element] = bytes.as_chunks().0.first_chunk()?;
            u32::from_be_bytes(dimensions) <= 1 && has_sort(u32::from_be_bytes(element), sort)
        }
        // A text may have commas and quotes of its own.
        Parameter::Text(_) => sort != Sort::Text,
        Parameter::Unknown => false,
    };
    is_simple.then(|| array.elements())
}

/// The values of a statement's parameters.
struct Parameters {
    all: Vec<Given>,
    syntax: Syntax,
}

struct Given {
    /// `None` for NULL.
    value: Option<Parameter>,
    type_oid: u32,
}

impl Parameters {
    fn of<DB: Dialect>(values: &Values<DB>) -> Self {
        let all = match values {
            Values::Bound(arguments) => {
                let values = arguments.clone().map(DB::parameters).unwrap_or_default();
                let given = |value| Given {
                    value: Some(value),
                    type_oid: 0,
                };
                values.into_iter().map(given).collect()
            }
            Values::Relayed(all) => Vec::from_iter(all.iter().map(|it| Given {
                value: it.value.as_ref().map(|_| it.parameter()),
                type_oid: it.type_oid,
            })),
        };
        let syntax = DB::SYNTAX;
        Self { all, syntax }
    }

    /// The values other than NULL. Returns `None` if one is unknown.
    fn values(&self, known: &Known) -> Option<Vec<Parameter>> {
        let (sort, mut values) = (known.sort, Vec::new());
        let given = |number: usize| self.all.get(number.checked_sub(1)?);
        for term in &known.terms {
            match *term {
                Term::Literal(ref literal) => values.push(literal.clone()),
                Term::Cast(_, cast) if cast != sort => return None,
                Term::Parameter(number) | Term::Cast(number, _) => {
                    let Given { value, type_oid } = given(number)?;
                    if matches!(value, Some(Parameter::Binary(_))) && !has_sort(*type_oid, sort) {
                        return None;
                    }
                    values.extend(value.clone());
                }
                Term::Element(number) => values.extend(elements(given(number)?, sort)?),
                Term::Null => {}
                Term::Unknown => return None,
            }
        }
        // AUTO_INCREMENT replaces NULL and 0.
        let is_zero = |value: &Parameter| value.integer() == Some(0);
        let may_be_generated = values.len() < known.terms.len() || values.iter().any(is_zero);
        (self.syntax == Syntax::Postgres || !may_be_generated).then_some(values)
    }

    fn column(&self, known: &Known) -> Option<Column> {
        let hashes = self
            .values(known)?
            .into_iter()
            .map(|it| value_hash(&it, known.sort));
        let mut values = hashes.collect::<Option<Vec<_>>>()?;
        values.sort_unstable();
        values.dedup();
        let name = column_hash(&known.column);
        (values.len() <= MAX_VALUES).then_some(Column { name, values })
    }

    /// All changes of the rows with these values.
    fn rows(&self, table: &str, form: Form, known: &[Known]) -> RowSet {
        RowSet {
            known: known.iter().filter_map(|it| self.column(it)).collect(),
            ..RowSet::whole(table, form)
        }
    }

    /// The query of a [`Proof`], for a key that the server may generate.
    fn proof(&self, Sought { table, known, .. }: &Sought) -> Option<String> {
        let key = known
            .iter()
            .find(|it| table.key == [&*it.column] && !table.schema.is_empty())?;
        let literal = |value: Parameter| match key.sort {
            Sort::Integer => value
                .normal_form(key.sort)
                .and(value.integer())
                .map(|it| it.to_string()),
            Sort::Uuid => Some(format!("'{:032x}'", value.uuid()?)),
            _ => None,
        };
        let values = self
            .values(key)?
            .into_iter()
            .map(literal)
            .collect::<Option<BTreeSet<_>>>()?;
        let quote = match self.syntax {
            Syntax::Postgres | Syntax::Sqlite => crate::at::table::quote,
            Syntax::MySql => crate::at::mysql::quote,
        };
        let [schema, name, column] = [&table.schema, &table.name, &key.column].map(|it| quote(it));
        let (count, list) = (values.len(), Vec::from_iter(values).join(", "));
        (count > 0).then(|| {
            format!("SELECT count(*) FROM {schema}.{name} WHERE {column} IN ({list}) HAVING count(*) = {count}")
        })
    }
}

fn with_columns(rows: RowSet, form: Form, columns: &[String]) -> RowSet {
    RowSet {
        form: form.into(),
        columns: columns.iter().map(|name| column_hash(name)).collect(),
        has_all_columns: false,
        ..rows
    }
}

impl Plan {
    pub(crate) fn footprint<DB: Dialect>(&self, values: &Values<DB>) -> Footprint {
        let parameters = &Parameters::of(values);
        let mut footprint = Footprint {
            changed: self.changed(parameters),
            ..Footprint::default()
        };
        if self.searches_everything() {
            footprint.searched.extend(RowSet::in_all_forms(""));
        } else {
            let whole = self.whole.iter();
            footprint
                .searched
                .extend(whole.flat_map(|it| RowSet::in_all_forms(it)));
            for sought in &self.described().sought {
                self.add_search(sought, parameters, &mut footprint);
            }
        }
        if self.search.is_impatient {
            (footprint.found, footprint.searched, footprint.looked_up) = Default::default();
        }
        footprint
    }

    fn add_search(&self, sought: &Sought, parameters: &Parameters, footprint: &mut Footprint) {
        let inserted = parameters.rows(&sought.table.name, Form::Inserted, &sought.known);
        let replaced = |columns| with_columns(inserted.clone(), Form::Replaced, columns);
        if !sought.is_locked {
            footprint.found.push(replaced(&sought.used));
        }
        if sought.has_unseen_rows {
            footprint.searched.push(replaced(&sought.filters));
        }
        if !sought.overwritten.is_empty() {
            footprint.overwritten.push(replaced(&sought.overwritten));
        }
        footprint
            .proofs
            .extend(parameters.proof(sought).map(|query| Proof {
                rows: inserted.clone(),
                query,
            }));
        let missed = if sought.is_lookup && !self.has_hidden_effects {
            &mut footprint.looked_up
        } else {
            &mut footprint.searched
        };
        // A row with an existing key may have been deleted, and inserted again with other values.
        let key = &sought.table.key;
        let may_skip_new_rows = sought.is_referenced
            || footprint
                .proofs
                .last()
                .is_some_and(|it| it.rows == inserted);
        if may_skip_new_rows && sought.filters.iter().any(|it| !key.contains(it)) {
            let mut deleted = replaced(&[]);
            deleted
                .known
                .retain(|it| key.iter().any(|name| column_hash(name) == it.name));
            missed.push(deleted);
        }
        missed.push(with_columns(
            inserted.clone(),
            Form::Updated,
            &sought.filters,
        ));
        missed.extend((!sought.is_referenced).then_some(inserted));
    }

    fn changed(&self, parameters: &Parameters) -> Vec<RowSet> {
        if self.written.contains("") {
            return RowSet::in_all_forms("").collect();
        }
        let (described, mut changed) = (&self.described().changes, Vec::new());
        for (table, event, is_own_text) in &self.events {
            let forms: &[Form] = match event {
                _ if *is_own_text && described.is_some() => &[],
                Event::Insert => &[Form::Inserted],
                Event::Update => &[Form::Updated, Form::Replaced],
                Event::Delete => &[Form::Replaced],
            };
            changed.extend(forms.iter().map(|form| RowSet::whole(table, *form)));
        }
        let Some((table, changes)) = described else {
            return changed;
        };
        for change in changes {
            let form = match change.form {
                search::Form::Inserted => Form::Inserted,
                search::Form::Updated => Form::Updated,
                search::Form::Replaced => Form::Replaced,
            };
            let rows = parameters.rows(table, form, &change.known);
            changed.push(match &change.columns {
                Some(columns) => with_columns(rows, form, columns),
                None => rows,
            });
        }
        changed
    }
}
