//! Refuses a branch whose old values the database would reject in an undo.
//!
//! A NOT VALID constraint spares existing rows but not restored ones, and a few types output values
//! that they reject as input. Only a branch that changes such a column pays for the check. It runs
//! on an undo connection, which sees the other rows as they were before the branch.

use std::{collections::BTreeSet, sync::Arc};

use sqlx::{AssertSqlSafe, PgConnection, Row as _};

use super::Planner;
use crate::{
    at::{
        codec::{UndoRecord, UndoRow, UndoTable},
        image::RowImage,
        table::{Table, quote, quote_qualified},
    },
    engine::planning::allowed::table_refusal,
    error::Error,
    limits::UNDO_STATEMENT_ROWS,
    postgres::{
        catalog::key_join,
        pooler::PHASE_TWO_SETTINGS,
        settings::literal,
        values::{Bound, MAX_PARAMETERS, is_rejected_value, padded},
    },
};

const ADVICE: &str = "correct the row outside a global transaction, or use XA mode";

/// The rows of one table in an undo record.
struct Part<'a> {
    table: &'a Table,
    undo: &'a UndoTable,
}

/// The refusal of a row whose `value` the database has rejected with `error`.
pub(in crate::postgres) fn rejected(table: &Table, value: &str, error: &sqlx::Error) -> Error {
    let error = accede_connect::explain(error);
    let part = format!(
        "an undo could not restore a row, because the database does not accept {value} ({error})"
    );
    table_refusal(table, part, ADVICE)
}

impl Planner {
    /// Fails if the database would reject the record's old values. `tables` are the record's
    /// tables.
    pub(in crate::postgres) async fn check_restorable(
        &self,
        record: &UndoRecord,
        tables: &[Arc<Table>],
    ) -> Result<(), Error> {
        for table in tables {
            if table.unreadable.is_empty() && table.constrained.is_empty() {
                continue;
            }
            let is_own = |undo: &&UndoTable| undo.schema == table.schema && undo.name == table.name;
            for undo in record.tables.iter().filter(is_own) {
                let checked = self.check_part(&Part { table, undo }).await;
                checked.map_err(Error::own_or_database(
                    "checking whether rows can be undone",
                ))?;
            }
        }
        Ok(())
    }

    async fn check_part(&self, part: &Part<'_>) -> Result<(), sqlx::Error> {
        let unreadable = part.positions(&part.table.unreadable);
        let constrained = part.positions(&part.table.constrained);
        let by_key = unreadable.iter().any(|at| part.undo.key.contains(at));
        let old = part.changed(&[&unreadable[..], &constrained].concat(), |row| &row.before);
        let new = part.changed(&constrained, |row| &row.after);
        let may_adopt = !new.is_empty() && !part.table.incoming.is_empty();
        if old.is_empty() && !by_key && !may_adopt {
            return Ok(());
        }
        let begin = AssertSqlSafe(format!("BEGIN READ ONLY; {}", *PHASE_TWO_SETTINGS));
        let mut transaction = self.shared.undoer.begin_with(begin).await?;
        if by_key {
            let rows = part.undo.rows.iter().filter_map(UndoRow::any_image);
            part.check_values(&mut transaction, &part.undo.key, &rows.collect::<Vec<_>>())
                .await?;
        }
        for &at in &unreadable {
            let old = part.changed(&[at], |row| &row.before);
            part.check_values(&mut transaction, &[at], &old).await?;
        }
        if !constrained.is_empty() {
            part.check_constraints(&mut transaction, &constrained)
                .await?;
        }
        transaction.rollback().await
    }
}

impl Part<'_> {
    /// Maps positions of the table's columns to their positions in the undo record.
    fn positions(&self, columns: &[usize]) -> Vec<usize> {
        let position = |&column: &usize| {
            let name = &self.table.columns[column].name;
            self.undo.columns.iter().position(|c| c.name == *name)
        };
        columns.iter().filter_map(position).collect()
    }

    /// The before or after image, as `side` chooses, of each row that was inserted, deleted, or
    /// changed in one of `columns`.
    fn changed(
        &self,
        columns: &[usize],
        side: fn(&UndoRow) -> &Option<RowImage>,
    ) -> Vec<&RowImage> {
        let differs = |row: &&UndoRow| {
            columns.iter().any(|&at| match (&row.before, &row.after) {
                (Some(before), Some(after)) => before.values[at] != after.values[at],
                _ => true,
            })
        };
        let rows = self.undo.rows.iter().filter(differs);
        rows.filter_map(|row| side(row).as_ref()).collect()
    }

    /// Checks that the database accepts the rows' values in `columns` as input, by sending them as
    /// parameters. That also checks the constraints of domains.
    async fn check_values(
        &self,
        connection: &mut PgConnection,
        columns: &[usize],
        rows: &[&RowImage],
    ) -> Result<(), sqlx::Error> {
        let query = |values: &str| format!("SELECT count(accede_row.*) FROM {values}");
        match self.any(connection, columns, rows, query).await {
            Err(error) if is_rejected_value(&error) => {
                let names = columns.iter().map(|&at| &*self.undo.columns[at].name);
                let value = format!(
                    "the value in its column {}",
                    names.collect::<Vec<_>>().join(", ")
                );
                Err(rejected(self.table, &value, &error).into())
            }
            received => received.map(drop),
        }
    }

    async fn check_constraints(
        &self,
        connection: &mut PgConnection,
        constrained: &[usize],
    ) -> Result<(), sqlx::Error> {
        let name = literal(&quote_qualified(&self.table.schema, &self.table.name));
        let sql = include_str!("restorable.sql")
            .replace("{key_join}", key_join!())
            .replace("$1", &format!("{name}::regclass"));
        let mut found: Vec<(String, String, String)> = Vec::new();
        for row in sqlx::raw_sql(AssertSqlSafe(sql))
            .fetch_all(&mut *connection)
            .await?
        {
            found.push((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?));
        }
        let (generated, constraints): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|(kind, ..)| kind == "generated");
        let generated = generated.iter();
        let generated = generated.map(|(_, name, value)| format!(", {value} AS {}", quote(name)));
        let generated = generated.collect::<Vec<_>>().concat();
        // Include the key, which determines a row's partition.
        let columns = constrained.iter().chain(&self.undo.key).copied();
        let columns: BTreeSet<usize> = columns
            .filter(|&at| !self.undo.columns[at].generated)
            .collect();
        let columns: Vec<usize> = columns.into_iter().collect();
        for (kind, name, violated) in constraints {
            let (alias, side): (String, fn(&UndoRow) -> &Option<RowImage>) = match kind.as_str() {
                // The undo would remove a row that older rows referenced before it existed.
                "referenced" => ("accede_parent".to_owned(), |row| &row.after),
                "references" => ("accede_child".to_owned(), |row| &row.before),
                _ => (quote(&self.table.name), |row| &row.before),
            };
            let query = |values: &str| {
                format!(
                    "SELECT FROM (SELECT *{generated} FROM {values}) AS {alias} \
                     WHERE {violated} LIMIT 1"
                )
            };
            let rows = self.changed(constrained, side);
            if self.any(connection, &columns, &rows, query).await? {
                let part = format!(
                    "an undo could not restore a row, because it violated the NOT VALID constraint \
                     {name} before the branch"
                );
                return Err(table_refusal(self.table, part, ADVICE).into());
            }
        }
        Ok(())
    }

    /// Whether `query` returns a row. It is given a table `accede_row` with these rows' values.
    async fn any(
        &self,
        connection: &mut PgConnection,
        columns: &[usize],
        rows: &[&RowImage],
        query: impl Fn(&str) -> String,
    ) -> Result<bool, sqlx::Error> {
        let recorded = &self.undo.columns;
        let names: Vec<String> = columns
            .iter()
            .map(|&at| quote(&recorded[at].name))
            .collect();
        let mut found = false;
        // `padded` repeats rows up to a power of two, which at most doubles the parameters.
        let most = UNDO_STATEMENT_ROWS.min(MAX_PARAMETERS / (2 * columns.len()));
        for rows in rows.chunks(most) {
            let mut bound = Bound::default();
            let rows: Vec<String> = padded(rows)
                .map(|row| {
                    let values = columns.iter();
                    let values = values.map(|&at| bound.add(&recorded[at], &row.values[at]));
                    format!("({})", values.collect::<Vec<_>>().join(", "))
                })
                .collect();
            let (rows, names) = (rows.join(", "), names.join(", "));
            let sql = query(&format!("(VALUES {rows}) AS accede_row({names})"));
            found |= !bound.fetch(connection, sql).await?.is_empty();
        }
        Ok(found)
    }
}
