//! Reports dirty writes to the operator: how the rows differ from their after images, and how to
//! repair them.

use std::fmt::Write as _;

use crate::{
    at::codec::{UndoColumn, UndoTable},
    limits,
    store::phase_two::finish::PhaseTwoError,
};

/// A row of which only some columns were recorded cannot be made again.
pub(in crate::store) const LOST: &str =
    "columns that the branch did not change were lost with the row";

/// A table of the undo record, as texts need it.
pub(in crate::store) struct Table<'a> {
    /// Qualified and quoted.
    pub(in crate::store) name: &'a str,
    pub(in crate::store) undo: &'a UndoTable,
    pub(in crate::store) quote: fn(&str) -> String,
    /// Columns of which people are not told.
    pub(in crate::store) is_hidden: fn(&UndoColumn) -> bool,
    /// What an INSERT needs to give values to all columns.
    pub(in crate::store) overriding: &'static str,
    /// Columns that an UPDATE sets by itself, unless it assigns them.
    pub(in crate::store) set_on_update: Vec<&'a str>,
}

/// A value of a row.
pub(in crate::store) struct ReportValue {
    /// As people read it.
    pub(in crate::store) shown: String,
    /// As SQL has it.
    pub(in crate::store) literal: String,
}

/// All values of a row.
pub(in crate::store) type Row = Vec<ReportValue>;

/// What people are told. Ends when it has become long.
#[derive(Default)]
pub(in crate::store) struct Report {
    difference: String,
    repair: String,
}

impl Report {
    /// Adds how a row was before the branch, after it, and is now. `false` if there is no room for
    /// another one.
    pub(in crate::store) fn describe(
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

    /// Adds the statement that makes a row what it was before the branch. `false` if there is no
    /// room for it.
    pub(in crate::store) fn repair(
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
        let condition = |row: &Row| {
            let terms = table.undo.key.iter().map(|&position| is(row, position));
            terms.collect::<Vec<_>>().join(" AND ")
        };
        let written = (0..columns.len()).filter(|&position| !columns[position].generated);
        let _ = match (before, now) {
            (None, None) => Ok(()),
            (None, Some(now)) => {
                writeln!(out, "DELETE FROM {} WHERE {};", table.name, condition(now))
            }
            (Some(before), None) => {
                let (names, values): (Vec<String>, Vec<&str>) = written
                    .map(|position| (name(position), &*before[position].literal))
                    .unzip();
                writeln!(
                    out,
                    "INSERT INTO {} ({}){} VALUES ({});",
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
                    "UPDATE {} SET {} WHERE {};",
                    table.name,
                    assignments.join(", "),
                    condition(now)
                )
            }
        };
        out.len() <= limits::MAX_REPORT_BYTES
    }

    /// Half of a repair would be worse than none.
    pub(in crate::store) fn drop_repair(&mut self) {
        self.repair.clear();
    }

    /// Ends the report where the database failed to show a row.
    pub(in crate::store) fn give_up(&mut self, error: &PhaseTwoError) {
        let _ = writeln!(self.difference, "not all rows can be shown: {error}");
        self.drop_repair();
    }

    /// `mismatches`: how many rows were changed by others.
    pub(in crate::store) fn stuck(mut self, mismatches: usize) -> PhaseTwoError {
        let end = self
            .difference
            .floor_char_boundary(limits::MAX_REPORT_BYTES);
        self.difference.truncate(end);
        PhaseTwoError::Stuck {
            reason: format!(
                "{mismatches} of the branch's rows were changed by a writer that takes no row \
                 locks (a dirty write); review the difference, then repair with apply (undo \
                 them anyway) or accept (keep them)"
            ),
            difference: self.difference,
            repair_statement: self.repair,
        }
    }
}
