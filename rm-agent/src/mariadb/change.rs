//! Runs UPDATE and DELETE in a branch.
//!
//! The rows are locked and read, then exactly those rows are changed and read again. The statement
//! therefore cannot touch a row that has no image, whatever other transactions commit meanwhile.

mod nested;
mod search;
mod text;

use std::{collections::BTreeMap, sync::Arc};

use sqlx::{Either, MySql, MySqlConnection};

use self::{
    search::{Found, SearchPlan, Views},
    text::{Restricted, Text, skip_parameters},
};
use super::{
    Branch, Statement, Step,
    cascade::lock_cascade,
    catalog::TableInfo,
    definitions::Assumed,
    images,
    keys::{MAX_PARAMETERS, RowKeys},
    missed::Misses,
    plan::refuse,
    run::{Progress, key, read_by_key, row_error},
    undone::Dependence,
    view::SimpleView,
};
use crate::{
    at::{
        cascade::Cascade,
        image::{RowImage, Value},
        mysql::{NO_LIMIT, quote_qualified, statement::Write},
        statement::WriteKind,
        table::Table,
        undo::Changes,
    },
    engine::{planning::allowed::Allowed, transaction::cascade},
    error::Error,
};

/// The plan for an UPDATE or DELETE.
#[derive(Debug)]
pub(crate) struct ChangePlan {
    kind: WriteKind,
    pub(super) table: Arc<Table>,
    /// The table as the images show it.
    imaged: Arc<Table>,
    /// The view that the statement names, if it does not name the table.
    pub(super) view: Option<Arc<SimpleView>>,
    search: SearchPlan,
    /// The user's statement, restricted to the locked rows.
    writing: Restricted,
    /// How the statement refers to the table, if it joins other tables.
    reference: Option<String>,
    /// Whether the user's statement returns rows.
    returns: bool,
    /// Set if the statement only adds to escrow columns, provided these parameter pairs are equal.
    pub(super) adds_only: Option<Vec<(usize, usize)>>,
    /// How many parameters the user's statement has.
    parameters: usize,
    pub(super) misses: Misses,
    pub(super) dependence: Dependence,
    pub(super) assumed: Assumed,
    /// The foreign key cascade that a DELETE triggers.
    cascade: Option<Cascade>,
}

impl ChangePlan {
    /// `has_view` says that the statement names a view anywhere.
    pub(super) fn new(
        sql: &str,
        write: &Write,
        info: &TableInfo,
        view: Option<Arc<SimpleView>>,
        cascade: Option<Cascade>,
        has_view: bool,
        allowed: &Allowed,
    ) -> Result<Self, Error> {
        if write.joins && write.returning.is_some() {
            return Err(refuse(
                "it combines RETURNING with a join",
                "remove RETURNING",
            ));
        }
        let text = Text { sql, write };
        let table = &info.table;
        let views = match view {
            Some(_) => Views::Written,
            None if has_view => Views::Read,
            None => Views::None,
        };
        let writing = match &view {
            _ if write.search.is_repeatable() => text.filtered(),
            Some(view) => text.by_keys(&quote_qualified(&view.schema, &view.name)),
            None => text.by_keys(&quote_qualified(&table.schema, &table.name)),
        };
        let keeps_joins = write.joins && write.kind == WriteKind::Update;
        let imaged = if write.kind == WriteKind::Update && view.is_none() {
            table.leaving_out(images::untouched(info, &write.assigned, allowed).into_iter())
        } else {
            Arc::clone(table)
        };
        Ok(Self {
            kind: write.kind,
            table: Arc::clone(table),
            view,
            search: SearchPlan::new(&text, &imaged, info.server, views)?,
            imaged,
            writing,
            reference: keeps_joins.then(|| write.reference.clone()),
            returns: write.returning.is_some(),
            adds_only: adds_only(write, table),
            parameters: write.parameters,
            misses: Misses::new(write.expected),
            assumed: Assumed::default(),
            dependence: Dependence::of(sql, write),
            cascade,
        })
    }

    /// The user's statement, restricted to these rows.
    fn restricted(
        &self,
        statement: &Statement,
        rows: &[RowImage],
    ) -> Result<Statement, sqlx::Error> {
        let (keys, reference) = (RowKeys::of(&self.table, rows), self.reference.as_deref());
        let mut arguments = statement.arguments();
        let condition = if statement.has_arguments() && self.writing.can_bind_keys {
            let parameters = sqlx::Arguments::len(&arguments) + keys.parameters();
            if parameters > MAX_PARAMETERS {
                return Err(Error::TooLarge {
                    what: format!("the statement's number of keys and parameters ({parameters})"),
                    limit: MAX_PARAMETERS,
                }
                .into());
            }
            keys.bind(&mut arguments)?;
            keys.condition(reference)
        } else {
            keys.literal_condition(reference)
        };
        let writing = statement.with_text(self.writing.to(&condition), arguments);
        Ok(if self.writing.can_bind_keys {
            writing
        } else {
            writing.cached(false)
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let table = &self.table;
        let Found { before, moved, .. } = self
            .search
            .run(connection, statement, branch.session())
            .await?;
        let changes = &mut branch.changes;
        for row in &before {
            progress.found.add(table, Some(row));
        }
        let writing = self.restricted(statement, &before)?;
        let affected = lock_cascade(connection, self.cascade.as_ref(), &before).await?;
        let steps = writing.run(connection, true, |_| Ok(())).await?;
        progress.wrote = true;
        if let Some((plan, affected)) = affected {
            cascade::record::<MySql>(connection, plan, affected, changes).await?;
            return Ok(steps);
        }
        match self.kind {
            WriteKind::Delete => self.deleted(&steps, before, changes)?,
            _ if before.is_empty() => {}
            _ => {
                let moved = if moved.is_empty() { &before } else { &moved };
                let (mut after, adds_only) = self.read(connection, statement, moved).await?;
                let moved: Vec<_> = moved.iter().map(|row| key(table, row)).collect();
                for (row, moved) in before.into_iter().zip(&moved) {
                    let new = after.remove(moved).ok_or_else(|| {
                        row_error(
                            table,
                            "it was not found by its primary key after the update; assign key \
                             values that need no conversion",
                        )
                    })?;
                    changes
                        .record(table, Some(row), Some(new), adds_only)
                        .map_err(Error::from)?;
                }
            }
        }
        Ok(steps)
    }

    /// Reads the updated rows, and returns whether the statement only added to escrow columns.
    async fn read(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        rows: &[RowImage],
    ) -> Result<(BTreeMap<Vec<Value>, RowImage>, bool), sqlx::Error> {
        let table = &self.imaged;
        let equal = match &self.adds_only {
            Some(equal) if !equal.is_empty() => equal,
            adds_only => {
                let found = read_by_key(connection, table, rows).await?;
                return Ok((found, adds_only.is_some()));
            }
        };
        // The agent cannot read the values of bound parameters, so the query returns those that
        // must be equal for an escrow update.
        let shown = |number: usize| {
            equal
                .iter()
                .any(|pair| pair.0 == number || pair.1 == number)
        };
        let mut outputs: Vec<String> = Vec::new();
        let mut places = BTreeMap::new();
        for number in 1..=self.parameters {
            if shown(number) {
                places.insert(number, outputs.len());
                outputs.push("CAST(? AS BINARY)".to_owned());
            } else {
                outputs.extend(skip_parameters(1));
            }
        }
        let first = outputs.len();
        outputs.extend(images::outputs(table));
        let keys = RowKeys::of(table, rows);
        let mut arguments = statement.arguments();
        keys.bind(&mut arguments)?;
        let sql = format!(
            "SELECT {} FROM {} WHERE {} {NO_LIMIT} FOR UPDATE",
            outputs.join(", "),
            quote_qualified(&table.schema, &table.name),
            keys.condition(None),
        );
        let (mut found, mut adds_only) = (BTreeMap::new(), true);
        let reading = statement.with_text(sql, arguments);
        reading
            .run(connection, false, |row| {
                for (one, other) in equal {
                    let [one, other] =
                        [one, other].map(|number| images::value(row, places[number]));
                    adds_only &= one? == other?;
                }
                let image = images::image(row, first, table)?;
                found.insert(key(table, &image), image);
                Ok(())
            })
            .await?;
        Ok((found, adds_only))
    }

    fn deleted(
        &self,
        steps: &[Step],
        before: Vec<RowImage>,
        changes: &mut Changes,
    ) -> Result<(), sqlx::Error> {
        let table = &self.table;
        let deleted = steps.iter().map(|step| match step {
            Either::Left(done) if !self.returns => done.rows_affected(),
            Either::Left(_) => 0,
            Either::Right(_) => 1,
        });
        if deleted.sum::<u64>() != before.len() as u64 {
            return Err(row_error(
                table,
                "the number of deleted rows differs from the number of locked rows",
            ));
        }
        for row in before {
            changes
                .record(table, Some(row), None, false)
                .map_err(Error::from)?;
        }
        Ok(())
    }
}

fn adds_only(write: &Write, table: &Table) -> Option<Vec<(usize, usize)>> {
    let in_escrow = |name: &String| {
        let mut columns = table.columns.iter();
        columns.any(|column| column.escrow.is_some() && column.name.to_lowercase() == *name)
    };
    let deltas = &write.deltas;
    (!deltas.columns.is_empty() && deltas.columns.iter().all(in_escrow))
        .then(|| deltas.equal.clone())
}
