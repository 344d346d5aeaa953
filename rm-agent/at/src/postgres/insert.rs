//! Analyzes INSERT, including ON CONFLICT.

use sqlparser::ast::{DoUpdate, Insert, OnConflictAction, OnInsert, TableObject};

use super::analysis::{Reader, assigned_columns, table_name};
use crate::names::identifier;
use crate::{
    named::Expected,
    statement::{Analysis, Unsupported, Uses, WriteKind, WriteStatement},
    table::quote,
};

impl Reader<'_> {
    pub(crate) fn insert(&self, insert: &Insert, uses: Uses) -> Result<Analysis, Unsupported> {
        let action = match &insert.on {
            None => &OnConflictAction::DoNothing,
            Some(OnInsert::OnConflict(on)) => &on.action,
            Some(_) => {
                return Err(Unsupported::new(
                    "its conflict clause is not supported",
                    "write ON CONFLICT DO NOTHING or DO UPDATE",
                ));
            }
        };
        let TableObject::TableName(name) = &insert.table else {
            return Err(Unsupported::new(
                "the INSERT target is not a table",
                "name a table",
            ));
        };
        let main = self.main_keyword("INSERT")?;
        let table = table_name(name)?;
        let reference = match &insert.table_alias {
            Some(alias) => quote(&identifier(&alias.alias)),
            None => quote(&table.name),
        };
        let mut write = self.simple_write(
            WriteKind::Insert,
            main,
            (table, reference),
            insert.returning.is_some(),
            uses,
            Expected::of_insert(insert),
        )?;
        if let OnConflictAction::DoUpdate(update) = action {
            self.conflict_update(main, update, &mut write)?;
        }
        Ok(Analysis::Write(Box::new(write)))
    }

    /// Records the assigned columns and the condition of an upsert's `DO UPDATE SET … WHERE …` in
    /// `write`.
    fn conflict_update(
        &self,
        main: usize,
        update: &DoUpdate,
        write: &mut WriteStatement,
    ) -> Result<(), Unsupported> {
        let action = (main..self.tokens.len()).find(|&i| {
            self.tokens[i].depth == 0
                && self.word_at(i, "DO")
                && self.word_at(i + 1, "UPDATE")
                && self.word_at(i + 2, "SET")
        });
        let action = action.ok_or_else(|| self.parser_mismatch())?;
        let condition = self.find(action, "WHERE");
        if condition.is_some() != update.selection.is_some() {
            return Err(self.parser_mismatch());
        }
        if let Some(condition) = condition {
            let span = &self.tokens[condition].span;
            write.condition = Some(span.end..write.body.end);
            write.body.end = span.start;
        }
        write.assigned = assigned_columns(&update.assignments)?;
        write.updates_on_conflict = true;
        Ok(())
    }
}
