//! Describes the rows that a plain INSERT, UPDATE or DELETE changes, by the values in its text.

use std::{collections::BTreeSet, ops::Range};

use super::{Known, Mentions, Relation, Scan, Search, Sort, Syntax, Term, Text};
use crate::token::TokenKind;

/// The state of a changed row that a [`Change`] describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Inserted,
    /// As it is after an update.
    Updated,
    /// As it was before an update or a deletion.
    Replaced,
}

#[derive(Debug)]
pub struct Change {
    pub form: Form,
    /// The columns that an update may change.
    pub columns: Option<Vec<String>>,
    pub known: Vec<Known>,
}

impl Text<'_> {
    /// The ranges between the outermost commas.
    fn items(&self, list: Range<usize>) -> Vec<Range<usize>> {
        let commas = self
            .outermost(list.clone())
            .filter(|&it| self.is_symbol(it, ','));
        let starts = [list.start]
            .into_iter()
            .chain(commas.clone().map(|comma| comma + 1));
        starts
            .zip(commas.chain([list.end]))
            .map(|(start, end)| start..end)
            .collect()
    }

    /// The items in the parentheses at `opening`.
    fn enclosed_items(&self, opening: usize) -> Option<Vec<Range<usize>>> {
        let has_list = self.is_symbol(opening, '(');
        has_list.then(|| self.items(opening + 1..self.closing(opening)))
    }

    /// The two sides of each item in a SET clause. The second begins with the sign.
    pub(super) fn assignments(&self, set: Range<usize>) -> Vec<(Range<usize>, Range<usize>)> {
        let sides = |item: Range<usize>| {
            let sign = item.clone().find(|&it| self.is_symbol(it, '='));
            (
                item.start..sign.unwrap_or(item.end),
                sign.unwrap_or(item.end)..item.end,
            )
        };
        self.items(set.start + 1..set.end)
            .into_iter()
            .map(sides)
            .collect()
    }

    /// See [`Mentions::updated`].
    pub(super) fn updated_columns(&self) -> BTreeSet<String> {
        let mut columns = BTreeSet::new();
        // The depths of the SET clauses that may still be open, and whether a column's name is due.
        let (mut open, mut is_left) = (Vec::new(), false);
        for (index, token) in self.tokens.iter().enumerate() {
            let ends = self.is_symbol(index, ';') || self.is(index, &["where"]);
            open.retain(|&depth| depth < token.depth || depth == token.depth && !ends);
            let is_upsert = self.is(index, &["update"]) && self.is(index.wrapping_sub(1), &["key"]);
            if self.is(index, &["set"]) || is_upsert {
                open.pop_if(|depth| *depth == token.depth);
                open.push(token.depth);
                is_left = true;
            } else if open.last() == Some(&token.depth) && token.is_symbol(',') {
                is_left = true;
            } else if open.is_empty() || token.is_symbol('=') {
                is_left = false;
            } else if is_left {
                columns.extend(self.name(index).map(|name| name.to_lowercase()));
            }
        }
        columns
    }

    /// See [`Mentions::assigned`].
    pub(super) fn assigned_to_new(&self) -> BTreeSet<String> {
        let (mut assigned, mut is_after_into) = (BTreeSet::new(), false);
        for index in self.indexes() {
            let follows_insert = self.is(index.wrapping_sub(1), &["insert"]);
            is_after_into = self.is(index, &["into"]) && !follows_insert
                || is_after_into && !self.is_symbol(index, ';') && !self.is(index, &["from"]);
            if !self.is(index, &["new"]) {
                continue;
            }
            let column = self
                .name(index + 2)
                .filter(|_| self.is_symbol(index + 1, '.'));
            let end = index + if column.is_some() { 3 } else { 1 };
            let begins_statement = self.is_symbol(index.wrapping_sub(1), ';')
                || self.syntax == Syntax::MySql
                    && self.is_symbol(index.wrapping_sub(1), ',')
                    && self.is_symbol(end, '=')
                || self.is(
                    index.wrapping_sub(1),
                    &["begin", "then", "else", "loop", "set"],
                );
            if is_after_into
                || begins_statement
                || self.is_symbol(end, ':') && self.is_symbol(end + 1, '=')
            {
                assigned.insert(column.unwrap_or_default().into_owned());
            }
        }
        assigned
    }

    fn value(&self, span: Range<usize>, parameters: &[usize]) -> Term {
        if span.len() == 1 && self.is(span.start, &["null"]) {
            return Term::Null;
        }
        self.term(span, parameters).unwrap_or(Term::Unknown)
    }

    /// The values of an INSERT whose table is at `place`. Returns `None` if it does not list them.
    fn inserted(&self, place: usize, table: &Relation) -> Option<Vec<Known>> {
        let mut next = place + 1 + 2 * usize::from(self.is(place + 1, &["as"]));
        let names = match self.enclosed_items(next) {
            Some(items) => {
                next = self.closing(next) + 1;
                let name = |item: Range<usize>| self.name(item.start).filter(|_| item.len() == 1);
                items
                    .into_iter()
                    .map(|item| Some(name(item)?.into_owned()))
                    .collect::<Option<_>>()?
            }
            None => table.order.clone(),
        };
        let mut all = Vec::from_iter(names.iter().map(|name| known(table, name, self)));
        if self.find(next, &["union"]).is_some() {
            return None;
        }
        let parameters = self.parameters();
        if self.is(next, &["select"])
            && self.is_symbol(next + 1, '*')
            && self.is(next + 3, &["unnest"])
        {
            let arrays = self
                .enclosed_items(next + 4)
                .filter(|it| it.len() == all.len())?;
            for (column, array) in all.iter_mut().zip(arrays) {
                column.terms = self
                    .elements(array, column.sort, &parameters)
                    .unwrap_or(vec![Term::Unknown]);
            }
            return Some(all);
        }
        next = self.values_keyword(next)?;
        loop {
            let row = self.enclosed_items(next + 1)?;
            for (position, column) in all.iter_mut().enumerate() {
                let value = row
                    .get(position)
                    .map(|it| self.value(it.clone(), &parameters));
                column.terms.push(value.unwrap_or(Term::Unknown));
            }
            next = self.closing(next + 1) + 1;
            if !self.is_symbol(next, ',') {
                return Some(all);
            }
        }
    }

    /// The word VALUES of an INSERT whose rows begin at `start`. SQLAlchemy passes them through
    /// `SELECT a::int, b::text FROM (VALUES …) AS batch (a, b, position)`.
    fn values_keyword(&self, start: usize) -> Option<usize> {
        if !self.is(start, &["select"]) {
            return self.is(start, &["values"]).then_some(start);
        }
        let from = self.find(start, &["from"])?;
        let has_values = self.is_symbol(from + 1, '(') && self.is(from + 2, &["values"]);
        let end = has_values.then(|| self.closing(from + 1))?;
        let (items, names) = (self.items(start + 1..from), self.enclosed_items(end + 3)?);
        let is_passed_on = |(item, name): (&Range<usize>, &Range<usize>)| {
            self.name(item.start) == self.name(name.start)
                && self.is_only_cast(item.start + 1..item.end)
        };
        let has_other_rows = (from + 2..end).any(|it| self.is(it, &["union"]));
        (!has_other_rows
            && items.len() <= names.len()
            && items.iter().zip(&names).all(is_passed_on))
        .then_some(from + 2)
    }

    fn is_only_cast(&self, span: Range<usize>) -> bool {
        span.into_iter().all(|index| match self.tokens[index].kind {
            TokenKind::Symbol(symbol) => ":[]()".contains(symbol),
            _ => !self.is(index, &["at", "collate"]),
        })
    }

    /// The elements of an array such as `($1)::int[]` or `('{1,2}')::int[]`, with which Django inserts many rows.
    fn elements(&self, array: Range<usize>, sort: Sort, parameters: &[usize]) -> Option<Vec<Term>> {
        let start = array.clone().find(|&it| !self.is_symbol(it, '('))?;
        if self.is(start, &["array"]) && self.is_symbol(start + 1, '[') {
            let end = self.closing(start + 1);
            let items = self
                .is_only_cast(end..array.end)
                .then(|| self.items(start + 2..end))?;
            return Some(
                items
                    .into_iter()
                    .map(|it| self.value(it, parameters))
                    .collect(),
            );
        }
        self.is_only_cast(start + 1..array.end).then_some(())?;
        match (self.term(start..start + 1, parameters)?, sort) {
            (Term::Parameter(number), _) => Some(vec![Term::Element(number)]),
            (Term::Literal(array), Sort::Integer | Sort::Uuid) => {
                Some(array.elements().into_iter().map(Term::Literal).collect())
            }
            _ => None,
        }
    }

    /// The two forms of the rows with these values that a SET clause changes.
    fn updated(&self, set: Range<usize>, table: &Relation, before: Vec<Known>) -> [Change; 2] {
        let (mut after, mut columns, parameters) = (before.clone(), Vec::new(), self.parameters());
        for (names, value) in self.assignments(set) {
            for name in names.clone().filter_map(|it| self.name(it)) {
                let mut column = known(table, &name, self);
                column.terms.push(match names.len() {
                    1 => self.value(value.start + 1..value.end, &parameters),
                    _ => Term::Unknown,
                });
                after.retain(|it| it.column != column.column);
                columns.push(column.column.clone());
                after.push(column);
            }
        }
        [(Form::Replaced, before), (Form::Updated, after)].map(|(form, known)| Change {
            form,
            columns: Some(columns.clone()),
            known,
        })
    }

    /// What an INSERT of these values does to the rows with which it conflicts.
    fn upserted(&self, table: &Relation, inserted: &[Known]) -> Option<[Change; 2]> {
        let start = self
            .indexes()
            .find(|&it| self.is(it, &["do", "key"]) && self.is(it + 1, &["update"]))?;
        let target = self
            .find(0, &["conflict"])
            .and_then(|it| self.enclosed_items(it + 1));
        let is_target = |column: &&Known| {
            let mut names = target.iter().flatten().filter(|it| it.len() == 1);
            names.any(|it| {
                self.name(it.start)
                    .is_some_and(|name| name == column.column)
            })
        };
        let set = start + 1 + usize::from(self.is(start + 2, &["set"]));
        let end = self
            .find(set, &["where", "returning"])
            .unwrap_or(self.tokens.len());
        Some(self.updated(
            set..end,
            table,
            inserted.iter().filter(is_target).cloned().collect(),
        ))
    }
}

/// A column without any values yet.
fn known(table: &Relation, name: &str, text: &Text<'_>) -> Known {
    let column = table.column(name, text.syntax).map(|it| &table.columns[it]);
    Known {
        column: column.map_or(name, |it| &it.name).to_owned(),
        sort: column.map_or(Sort::Derived, |it| it.sort),
        terms: Vec::new(),
    }
}

impl Change {
    fn allow_for(&mut self, trigger: &Mentions, table: &Relation) {
        let is_assigned =
            |name: &String| trigger.assigned.contains(name) || trigger.assigned.contains("");
        self.known
            .retain(|it| self.form == Form::Replaced || !is_assigned(&it.column));
        // A trigger in C has no text, and usually sets a time or a search vector.
        let changed = table
            .columns
            .iter()
            .filter(|it| is_assigned(&it.name) || it.sort == Sort::Presence);
        if let Some(columns) = &mut self.columns {
            columns.extend(changed.map(|it| it.name.clone()));
        }
    }
}

impl Search {
    /// What the statement itself changes in `table`, its only written one, which has these `triggers`.
    /// Returns `None` if its text does not show that.
    pub fn changes<'a>(
        &self,
        (table, triggers): (&Relation, impl Iterator<Item = &'a Mentions>),
        scans: &[Scan],
    ) -> Option<Vec<Change>> {
        let mut text = self.text();
        text.tokens.pop_if(|last| last.is_symbol(';'));
        let [(place, _)] = text.writes()[..] else {
            return None;
        };
        let whole = |form, known| Change {
            form,
            columns: None,
            known,
        };
        let mut changes = Vec::new();
        if text.indexes().any(|it| text.is_symbol(it, ';')) {
            return None;
        } else if text.is(0, &["insert"]) {
            let inserted = text.inserted(place, table).unwrap_or_default();
            changes.extend(text.upserted(table, &inserted).into_iter().flatten());
            changes.push(whole(Form::Inserted, inserted));
        } else {
            let scan = scans.iter().find(|it| it.is_target && it.source.0 == 0)?;
            let query = self.queries.first().filter(|it| it.span.start == 0)?;
            if text.is(0, &["delete"]) {
                changes.push(whole(Form::Replaced, scan.probe.known()));
            } else {
                let set = query.outputs.first()?;
                changes.extend(text.updated(set.clone(), table, scan.probe.known()));
            }
        }
        // That stands for ON UPDATE CURRENT_TIMESTAMP.
        let built_in = (self.syntax == Syntax::MySql).then(Mentions::default);
        for trigger in triggers.map(|it| it as &Mentions).chain(&built_in) {
            changes
                .iter_mut()
                .for_each(|change| change.allow_for(trigger, table));
        }
        Some(changes)
    }
}
