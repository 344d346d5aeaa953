//! Builds one statement that restores many rows, which takes the server far less time than one for each.

use super::{super::keys::RowKeys, rows::Step, table::CurrentTable, write::Values};
use crate::at::{
    image::RowImage,
    mysql::{quote, types::Class},
};

/// Fewer rows are not worth a statement that may have to be repeated row by row.
const FEWEST_ROWS: usize = 8;

/// An UPDATE compares each of its rows with the keys of the others.
const MOST_UPDATED_ROWS: usize = 100;

impl CurrentTable {
    /// The statement for the first of these steps, as far as they are alike, and their number.
    pub(super) fn restore_together(&self, steps: &[Step]) -> Option<(String, usize)> {
        let first = steps.first()?;
        let kind = |step: &Step| (step.table, step.current.is_some(), step.target.is_some());
        let is_alike = |step: &&Step| {
            kind(step) == kind(first) && step.parked.is_none() && !self.is_lost(step)
        };
        let steps = &steps[..steps.iter().take_while(is_alike).count()];
        // Without the hint, the server might scan the table and wait for the locks of other rows.
        if steps.len() < FEWEST_ROWS || !self.table().has_primary_index {
            return None;
        }
        let current = Vec::from_iter(
            steps
                .iter()
                .filter_map(|it| Some(&it.current.as_ref()?.image)),
        );
        let targets = Vec::from_iter(steps.iter().filter_map(|it| it.target.as_ref()));
        match (current.len(), targets.len()) {
            (0, count) => Some((self.insert_all(&targets)?, count)),
            // A DELETE ignores the hint.
            (_, 0) => None,
            (count, _) => {
                let count = count.min(MOST_UPDATED_ROWS);
                Some((self.update_all(&current[..count], &targets)?, count))
            }
        }
    }

    fn insert_all(&self, targets: &[&RowImage]) -> Option<String> {
        let (first, others) = targets.split_first()?;
        let mut sql = self.insert(None, first, &mut Values::Inline).ok()?;
        for target in others {
            let values = self
                .written()
                .map(|position| self.literal(target, position));
            sql += &format!(", ({})", values.collect::<Option<Vec<_>>>()?.join(", "));
        }
        Some(sql)
    }

    fn update_all(&self, current: &[&RowImage], targets: &[&RowImage]) -> Option<String> {
        let is_row = |row: &&RowImage| self.is_row(row, &mut Values::Inline).ok();
        let conditions: Vec<String> = current.iter().map(is_row).collect::<Option<_>>()?;
        let mut assignments = Vec::new();
        let mut unchanged = Vec::from_iter(self.set_on_update());
        for position in self.written() {
            let column = &self.undo.columns[position];
            let mut pairs = current.iter().zip(targets);
            if pairs.all(|(now, target)| now.values[position] == target.values[position]) {
                continue;
            }
            // CASE converts its results to one type, which might not keep the meaning of these.
            if matches!(
                Class::from_number(column.type_oid)?,
                Class::Number | Class::Json
            ) {
                return None;
            }
            let mut assignment = format!("{} = CASE", quote(&column.name));
            for (condition, target) in conditions.iter().zip(targets) {
                assignment +=
                    &format!(" WHEN {condition} THEN {}", self.literal(target, position)?);
            }
            assignments.push(assignment + " END");
            unchanged.retain(|name| **name != *column.name);
        }
        if assignments.is_empty() {
            return None;
        }
        assignments.extend(
            unchanged
                .iter()
                .map(|name| format!("{0} = {0}", quote(name))),
        );
        Some(format!(
            "UPDATE {} FORCE INDEX (PRIMARY) SET {} WHERE {}",
            self.name,
            assignments.join(", "),
            RowKeys::of(self.table(), current).literal_condition(None)
        ))
    }

    fn literal(&self, image: &RowImage, position: usize) -> Option<String> {
        let type_oid = self.undo.columns[position].type_oid;
        Values::Inline.add(type_oid, &image.values[position]).ok()
    }
}
