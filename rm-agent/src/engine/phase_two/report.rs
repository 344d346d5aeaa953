//! Reports dirty writes to the operator: how the rows differ from their after images, and how to
//! repair them.

use std::fmt::Write as _;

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
}

/// All values of a row.
pub(crate) type Row = Vec<ReportValue>;

/// The description of a dirty write for the operator, which is limited in size.
#[derive(Default)]
pub(crate) struct Report {
    difference: String,
    repair: String,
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
        out.len() <= limits::MAX_REPORT_BYTES
    }

    /// Adds the statement that restores a row's before image. It takes effect only while the values
    /// that it overwrites are as they are `now`. Returns false if there is no such statement, or it
    /// does not fit.
    pub(crate) fn repair(
        &mut self,
        table: &Table<'_>,
        before: Option<&Row>,
        now: Option<&Row>,
    ) -> bool {
        let out = &mut self.repair;
        let columns = &table.undo.columns;
        let name = |position: usize| (table.quote)(&columns[position].name);
        let is =
            |row: &Row, position: usize| format!("{} = {}", name(position), row[position].literal);
        let condition = |row: &Row, overwritten: &[usize]| {
            let key = &table.undo.key;
            let rest = overwritten
                .iter()
                .filter(|position| !key.contains(position));
            let terms = key.iter().map(|&position| is(row, position));
            let terms = terms.chain(rest.map(|&position| row[position].condition.clone()));
            terms.collect::<Vec<_>>().join(" AND ")
        };
        let written = (0..columns.len()).filter(|&position| !columns[position].generated);
        let _ = match (before, now) {
            (None, None) => Ok(()),
            (None, Some(_)) if table.has_more => return false,
            (None, Some(now)) => {
                let condition = condition(now, &written.collect::<Vec<_>>());
                writeln!(out, "DELETE FROM {} WHERE {condition};", table.name)
            }
            (Some(before), None) => {
                let (names, values): (Vec<String>, Vec<&str>) = written
                    .map(|position| (name(position), &*before[position].literal))
                    .unzip();
                writeln!(
                    out,
                    "INSERT{} INTO {} ({}){} VALUES ({});",
                    table.or_abort,
                    table.name,
                    names.join(", "),
                    table.overriding,
                    values.join(", ")
                )
            }
            (Some(before), Some(now)) => {
                let changed = written.filter(|&p| before[p].literal != now[p].literal);
                let changed: Vec<usize> = changed.collect();
                if changed.is_empty() {
                    return true;
                }
                let mut assignments: Vec<String> = changed.iter().map(|&p| is(before, p)).collect();
                for own in &table.set_on_update {
                    if changed.iter().all(|&p| *columns[p].name != **own) {
                        assignments.push(format!("{0} = {0}", (table.quote)(own)));
                    }
                }
                writeln!(
                    out,
                    "UPDATE{} {} SET {} WHERE {};",
                    table.or_abort,
                    table.name,
                    assignments.join(", "),
                    condition(now, &changed)
                )
            }
        };
        out.len() <= limits::MAX_REPORT_BYTES
    }

    /// Discards the repair statements, because a partial repair would be worse than none.
    pub(crate) fn drop_repair(&mut self) {
        self.repair.clear();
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
