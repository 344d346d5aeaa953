//! Reports dirty writes to the operator: how the rows differ from their after images, and how to
//! repair them.

use std::fmt::Write as _;

use accede_proto::repair_sql;

use crate::{
    at::codec::{UndoColumn, UndoTable},
    engine::phase_two::finish::PhaseTwoError,
    limits,
};

/// Why a deleted row cannot be recreated if only some of its columns were recorded.
pub(crate) const LOST: &str = "columns that the branch did not change were lost with the row";

/// A table of the undo record, with what a report needs to describe it.
pub(crate) struct Table<'a> {
    /// The qualified and quoted name.
    pub(crate) name: &'a str,
    pub(crate) undo: &'a UndoTable,
    pub(crate) quote: fn(&str) -> String,
    /// Whether a column is left out of the reported difference.
    pub(crate) is_hidden: fn(&UndoColumn) -> bool,
    /// The clause, if any, that an INSERT needs in order to assign identity columns.
    pub(crate) overriding: &'static str,
    /// The clause, if any, that keeps an INSERT or UPDATE from replacing a conflicting row.
    pub(crate) or_abort: &'static str,
    /// Whether the table has columns that the images lack.
    pub(crate) has_more: bool,
    /// Columns that the database sets on every UPDATE that does not assign them.
    pub(crate) set_on_update: Vec<&'a str>,
}

/// A value of a row.
pub(crate) struct ReportValue {
    /// The value formatted for display.
    pub(crate) shown: String,
    /// The value as an SQL literal.
    pub(crate) literal: String,
    /// The SQL condition that the column has exactly this value, whatever its collation.
    pub(crate) condition: String,
    pub(crate) is_number: bool,
}

/// All values of a row.
pub(crate) type Row = Vec<ReportValue>;

/// Each of these statements takes effect only while the values that it overwrites are as they are `now`.
impl Table<'_> {
    fn column(&self, position: usize) -> String {
        (self.quote)(&self.undo.columns[position].name)
    }

    fn written(&self) -> impl Iterator<Item = usize> {
        let columns = &self.undo.columns;
        (0..columns.len()).filter(|&position| !columns[position].generated)
    }

    fn condition(&self, now: &Row, overwritten: impl Iterator<Item = usize>) -> String {
        let key = &self.undo.key;
        let is =
            |&position: &usize| format!("{} = {}", self.column(position), now[position].literal);
        let rest = overwritten.filter(|position| !key.contains(position));
        let rest = rest.map(|position| now[position].condition.clone());
        Vec::from_iter(key.iter().map(is).chain(rest)).join(" AND ")
    }

    /// Assigns the columns for which `value` returns an expression.
    fn update(&self, now: &Row, value: impl Fn(usize) -> Option<String>) -> String {
        let values = self.written().filter_map(|it| Some((it, value(it)?)));
        let (changed, values): (Vec<usize>, Vec<String>) = values.unzip();
        if changed.is_empty() {
            return String::new();
        }
        let assign = |(&position, value)| format!("{} = {value}", self.column(position));
        let mut assignments = Vec::from_iter(changed.iter().zip(values).map(assign));
        for own in &self.set_on_update {
            if changed
                .iter()
                .all(|&it| *self.undo.columns[it].name != **own)
            {
                assignments.push(format!("{0} = {0}", (self.quote)(own)));
            }
        }
        format!(
            "UPDATE{} {} SET {} WHERE {};\n",
            self.or_abort,
            self.name,
            assignments.join(", "),
            self.condition(now, changed.into_iter())
        )
    }

    fn restore(&self, before: Option<&Row>, now: Option<&Row>) -> Option<String> {
        Some(match (before, now) {
            (None, None) => String::new(),
            (None, Some(_)) if self.has_more => return None,
            (None, Some(now)) => {
                let condition = self.condition(now, self.written());
                format!("DELETE FROM {} WHERE {condition};\n", self.name)
            }
            (Some(before), None) => {
                let (names, values): (Vec<String>, Vec<&str>) = (self.written())
                    .map(|position| (self.column(position), &*before[position].literal))
                    .unzip();
                format!(
                    "INSERT{} INTO {} ({}){} VALUES ({});\n",
                    self.or_abort,
                    self.name,
                    names.join(", "),
                    self.overriding,
                    values.join(", ")
                )
            }
            (Some(before), Some(now)) => self.update(now, |position| {
                let value = &before[position].literal;
                (*value != now[position].literal).then(|| value.clone())
            }),
        })
    }

    /// Takes back an UPDATE of a row that another writer has updated too. If both have changed a column, a number
    /// keeps that writer's difference, and anything else its value.
    fn merge(&self, rows: [Option<&Row>; 3]) -> Option<String> {
        let [Some(before), Some(after), Some(now)] = rows else {
            return None;
        };
        Some(self.update(now, |position| {
            let values = [before, after, now].map(|row| &row[position]);
            let [before, after, now] = values.map(|value| &value.literal);
            if before == after {
                None
            } else if after == now {
                Some(before.clone())
            } else {
                let is_number = values.iter().all(|value| value.is_number);
                is_number.then(|| format!("{} + {before} - {after}", self.column(position)))
            }
        }))
    }
}

/// The description of a dirty write for the operator, which is limited in size.
#[derive(Default)]
pub(crate) struct Report {
    difference: String,
    repair: String,
    /// Like `repair`, but it keeps the other writer's changes.
    merge: String,
    cannot_merge: bool,
}

impl Report {
    /// Adds a row's before image, after image and current values. Returns false if the report is
    /// full.
    pub(crate) fn describe(
        &mut self,
        table: &Table<'_>,
        [before, after, now]: [Option<&Row>; 3],
        notes: &[&str],
    ) -> bool {
        let out = &mut self.difference;
        let columns = &table.undo.columns;
        let shown = |row: Option<&'_ Row>, position: usize| {
            row.map_or_else(|| "(no row)".to_owned(), |row| row[position].shown.clone())
        };
        let any = before.or(after);
        let key = table.undo.key.iter();
        let key =
            key.map(|&position| format!("{}={}", columns[position].name, shown(any, position)));
        let _ = writeln!(
            out,
            "{} {}:",
            table.name,
            key.collect::<Vec<_>>().join(", ")
        );
        for (position, column) in columns.iter().enumerate() {
            let [before, after, now] = [before, after, now].map(|row| shown(row, position));
            if after != now && !(table.is_hidden)(column) {
                let _ = writeln!(
                    out,
                    "  {}: before {before}, after the branch {after}, now {now}",
                    column.name
                );
            }
        }
        for note in notes {
            let _ = writeln!(out, "  {note}");
        }
        let fits = out.len() <= limits::MAX_REPORT_BYTES;
        // Nobody could review a merge of rows that are not shown.
        self.cannot_merge |= !fits;
        fits
    }

    /// Adds the statements that restore a row to `target`. If another writer has changed the row, `images` has its
    /// before and after images. Returns false if there is no such statement, or it does not fit.
    pub(crate) fn repair(
        &mut self,
        table: &Table<'_>,
        [target, now]: [Option<&Row>; 2],
        images: Option<[Option<Row>; 2]>,
    ) -> bool {
        let Some(restore) = table.restore(target, now) else {
            return false;
        };
        let merge = match images {
            Some([before, after]) => table.merge([before.as_ref(), after.as_ref(), now]),
            None => Some(restore.clone()),
        };
        self.cannot_merge |= merge.is_none();
        self.merge.extend(merge);
        self.repair += &restore;
        self.repair.len() <= limits::MAX_REPORT_BYTES
    }

    /// Discards the repair statements, because a partial repair would be worse than none.
    pub(crate) fn drop_repair(&mut self) {
        self.repair.clear();
        self.cannot_merge = true;
    }

    /// Ends the report early because a row could not be read.
    pub(crate) fn give_up(&mut self, error: &PhaseTwoError) {
        let _ = writeln!(self.difference, "not all rows can be shown: {error}");
        self.drop_repair();
    }

    /// Turns the report into an error. `mismatches` is the number of rows that other writers
    /// changed.
    pub(crate) fn stuck(mut self, mismatches: usize) -> PhaseTwoError {
        let end = self
            .difference
            .floor_char_boundary(limits::MAX_REPORT_BYTES);
        self.difference.truncate(end);
        let both = repair_sql::join(&self.merge, &self.repair);
        let is_useful = !self.cannot_merge && !self.merge.is_empty() && self.merge != self.repair;
        if is_useful && both.len() <= limits::MAX_REPORT_BYTES {
            self.repair = both;
        }
        PhaseTwoError::Stuck {
            reason: format!(
                "a writer that takes no row locks has changed {mismatches} of the branch's rows \
                 (a dirty write); review the difference, then repair with apply (undo \
                 them anyway) or accept (keep them)"
            ),
            difference: self.difference,
            repair_statement: self.repair,
        }
    }
}
