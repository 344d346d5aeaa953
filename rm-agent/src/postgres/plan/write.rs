//! Plans INSERT, UPDATE and DELETE: checks the table and those that its foreign keys change.

use std::sync::Arc;

use super::{INSTALL_CAPTURE, Plan, Planning, check_capturable, check_obstacle};
use crate::{
    at::{
        cascade::{Cascade, Effect, Walk},
        postgres::{
            rewrite::{Rewritten, TwoStepDelete, rewrite},
            skim::has_word,
        },
        statement::{WriteKind, WriteStatement},
        table::Table,
    },
    engine::planning::allowed::{check_escrow, table_refusal, through_cascade},
    error::Error,
    postgres::{
        catalog::{TableInfo, Writes},
        missed::Misses,
        triggers::{RowOperation, Trigger},
    },
};

/// A write that is rewritten to return its row images.
#[derive(Debug)]
pub(crate) struct WritePlan {
    pub(in crate::postgres) table: Arc<Table>,
    pub(in crate::postgres) imaging: Imaging,
    /// A cheaper form of an INSERT or a DELETE whose images are not recorded.
    pub(in crate::postgres) for_keys: Option<Imaging>,
    /// The tables whose large values it may leave unread, with their [stamps](TableInfo::stamp) when
    /// the statement was planned.
    pub(in crate::postgres) stamps: Vec<(Arc<Table>, i64)>,
    pub(in crate::postgres) has_before: bool,
    pub(in crate::postgres) has_after: bool,
    /// The before image is returned as text, next to the time at which the statement began.
    pub(in crate::postgres) captured: bool,
    /// The statement only adds to escrow columns.
    pub(in crate::postgres) adds_only: bool,
    /// The statement may read rows that it does not write.
    pub(in crate::postgres) reads: bool,
    /// The statement deletes rows or overwrites values, instead of only inserting rows or adding to
    /// values.
    pub(in crate::postgres) assigns: bool,
    /// The statement assigns no column of the primary key.
    pub(in crate::postgres) keeps_key: bool,
    /// Whether the user's statement returns rows.
    pub(in crate::postgres) returns: bool,
    pub(in crate::postgres) misses: Misses,
    /// Set for a DELETE that cascades through foreign keys.
    pub(in crate::postgres) deletion: Option<(TwoStepDelete, Cascade)>,
    /// Set if the statement assigns a column that is referenced with an ON UPDATE action.
    pub(in crate::postgres) referenced: Option<Cascade>,
    /// The statement fires an allowed trigger whose writes only the capture would record.
    pub(in crate::postgres) hides_writes: bool,
    /// See [`Plan::needs_more_privileges`].
    pub(super) needs_more_privileges: bool,
}

/// The text of a rewritten statement, and its table as the images show it.
#[derive(Debug)]
pub(in crate::postgres) struct Imaging {
    pub(in crate::postgres) sql: Arc<str>,
    pub(in crate::postgres) table: Arc<Table>,
}

impl Planning<'_> {
    pub(super) async fn write(&mut self, sql: &str, write: &WriteStatement) -> Result<Plan, Error> {
        let info = self.table(&write.table).await?;
        let table = &info.table;
        if self.is_left_to_capture(&info).await? {
            return Ok(Plan::Read);
        }
        check_escrow(table)?;
        check_identity(write, table)?;
        let operation = RowOperation::by_statement(write);
        self.check_table(&info, &operation).await?;
        if !self.planner.is_of_session || info.row_security {
            self.planner
                .check_undoer(table, operation.undone(table).events)
                .await?;
        }
        let keeps_key = !operation.assigns_key(table);
        if write.updates_on_conflict && keeps_key {
            self.check_key_stays(&info, &operation);
        }
        let (mut deletion, mut referenced) = (None, None);
        if write.kind == WriteKind::Delete {
            let cascade = self.cascade(table, &Effect::Delete).await?;
            if cascade.is_some() {
                self.check_lockable(&info);
            }
            deletion = cascade.map(|cascade| (TwoStepDelete::new(sql, write, table), cascade));
        } else if !write.assigned.is_empty() {
            referenced = self.update_cascade(write, table).await?;
        }
        // RETURNING makes an INSERT subject to the policies for SELECT.
        let is_blind = write.kind == WriteKind::Insert && write.returning.is_none();
        let needs_more_privileges = !info.may_read || info.row_security && is_blind;
        let reads = write.from.is_some() || has_word(sql, &["select"]);
        let mut imaged = Arc::clone(table);
        if !write.assigned.is_empty() {
            imaged = table.leaving_out(self.untouched(&info, &operation).into_iter());
        }
        let for_keys = (write.assigned.is_empty() && !info.large.is_empty()).then(|| {
            let table = info.for_keys();
            let sql = rewrite(sql, write, &table).sql.into();
            Imaging { sql, table }
        });
        let Rewritten {
            sql,
            has_before,
            has_after,
            captured,
        } = rewrite(sql, write, &imaged);
        Ok(Plan::Write(Box::new(WritePlan {
            table: Arc::clone(table),
            imaging: Imaging {
                sql: sql.into(),
                table: imaged,
            },
            for_keys,
            stamps: std::mem::take(&mut self.stamps),
            has_before,
            has_after,
            captured,
            adds_only: adds_only(write, table),
            reads,
            assigns: match write.kind {
                WriteKind::Insert => write.updates_on_conflict,
                WriteKind::Update => !write.is_relative,
                WriteKind::Delete => true,
            },
            keeps_key,
            returns: write.returning.is_some(),
            misses: Misses::new(write.expected),
            deletion,
            referenced,
            needs_more_privileges,
            hides_writes: self.hides_writes,
        })))
    }

    /// Whether only the capture can handle writes to this relation: a view, a partition, or a table
    /// that is kept (never undone).
    async fn is_left_to_capture(&mut self, info: &TableInfo) -> Result<bool, Error> {
        let part = match &info.obstacle {
            Some(obstacle) if info.is_alias => obstacle.part.clone(),
            _ if self.setup().await?.kept.contains(&info.table.oid) => "it is kept".to_owned(),
            _ => return Ok(false),
        };
        let advice = info.obstacle.as_ref().map_or("", |found| found.advice);
        let advice = format!("{INSTALL_CAPTURE}, or {advice}");
        let refusal = table_refusal(&info.table, part, advice);
        self.needs_capture.get_or_insert(refusal);
        Ok(true)
    }

    /// Checks the functions and triggers that run when this operation is performed, and when it is
    /// undone.
    async fn check_table(
        &mut self,
        info: &TableInfo,
        operation: &RowOperation,
    ) -> Result<(), Error> {
        check_obstacle(info)?;
        if self.defeats_capture.is_none() {
            self.defeats_capture = check_capturable(info).err();
        }
        let table = &*info.table;
        let called = info.functions.iter();
        let called = called.filter(|called| operation.evaluates(called.column.as_deref()));
        self.check_calls(
            called.map(|called| called.function.clone()).collect(),
            "one of its defaults or CHECK constraints calls",
            &|part, advice| table_refusal(table, part, advice),
        )
        .await?;
        for trigger in operation.fires(info) {
            self.check_trigger(table, trigger).await?;
        }
        let allowed = &self.planner.shared.allowed;
        let refired = operation.undone(table).fires(info);
        match refired.into_iter().find(|t| !allowed.allows(table, t)) {
            Some(trigger) => self.planner.check_suppressible(table, trigger).await,
            None => Ok(()),
        }
    }

    async fn check_trigger(&mut self, table: &Table, trigger: &Trigger) -> Result<(), Error> {
        if trigger.writes == Writes::Nothing {
            return Ok(());
        }
        let allowed = &self.planner.shared.allowed;
        allowed.check_reversible(table, trigger)?;
        let is_allowed = allowed.allows(table, trigger);
        let can_be_exact =
            is_allowed && self.setup().await?.installed && self.planner.can_suppress(table).await?;
        if is_allowed && !can_be_exact {
            self.hides_writes = true;
            self.planner.warn_of_hidden_writes(table, trigger);
        } else {
            let refusal = trigger.refusal(table, "may write to other rows", INSTALL_CAPTURE);
            self.needs_capture.get_or_insert(refusal);
        }
        Ok(())
    }

    /// Requires the capture if a trigger may change the key in an upsert, whose before and after
    /// images are paired by key.
    fn check_key_stays(&mut self, info: &TableInfo, operation: &RowOperation) {
        let table = &*info.table;
        let allowed = &self.planner.shared.allowed;
        let changes_key = |trigger: &&Trigger| {
            let mut key = table.key.iter().map(|&column| &table.columns[column].name);
            !allowed.allows(table, trigger) && key.any(|column| trigger.may_assign(column))
        };
        if let Some(trigger) = operation.fires(info).into_iter().find(changes_key) {
            let part = format!(
                "its trigger {} may change the key in an upsert",
                trigger.name
            );
            let refusal = table_refusal(table, part, INSTALL_CAPTURE);
            self.needs_capture.get_or_insert(refusal);
        }
    }

    /// Reads and checks the tables that foreign key actions change after `effect`, a delete or
    /// update in `table`.
    async fn cascade(
        &mut self,
        table: &Arc<Table>,
        effect: &Effect,
    ) -> Result<Option<Cascade>, Error> {
        let needed_before = self.needs_capture.take();
        let mut walk = Walk::new(table, effect);
        while let Some(reached) = walk.next_key() {
            let child = self.reached_table(&reached.table).await?;
            let checked = self.check_reached(&child, &reached.effect).await;
            checked.map_err(|why| through_cascade(table, why))?;
            let untouched = self.untouched(&child, &RowOperation::by_key(&reached.effect));
            walk.visit(reached, &child.table, untouched);
        }
        let cascade = walk.finish()?;
        if let (Some(function), Some(_)) = (&self.undeclared, &cascade) {
            // A count of written rows cannot distinguish the function's writes from the cascade's.
            let part = format!("the function {function} may write, although it is not VOLATILE");
            let refusal = table_refusal(table, part, INSTALL_CAPTURE);
            self.needs_capture.get_or_insert(refusal);
        }
        let needed = self.needs_capture.take();
        self.needs_capture = needed_before.or(needed.map(|why| through_cascade(table, why)));
        Ok(cascade)
    }

    async fn check_reached(&mut self, info: &TableInfo, effect: &Effect) -> Result<(), Error> {
        if self.is_left_to_capture(info).await? {
            return Ok(());
        }
        let (table, operation) = (&*info.table, RowOperation::by_key(effect));
        self.check_table(info, &operation).await?;
        self.check_lockable(info);
        self.planner
            .check_undoer(table, operation.undone(table).events)
            .await
    }

    /// Requires the capture unless the pool's role can read and lock all rows of the table. Without
    /// the capture, cascaded rows are found by SELECT … FOR UPDATE.
    fn check_lockable(&mut self, info: &TableInfo) {
        if info.row_security || !info.may_lock {
            let part = "the pool's role cannot read and lock all of its rows".to_owned();
            let refusal = table_refusal(&info.table, part, INSTALL_CAPTURE);
            self.needs_capture.get_or_insert(refusal);
        }
    }

    /// Plans the ON UPDATE actions that a write may cause. If they cannot be undone, that matters
    /// only when a referenced value does change.
    async fn update_cascade(
        &mut self,
        write: &WriteStatement,
        table: &Arc<Table>,
    ) -> Result<Option<Cascade>, Error> {
        let effect = Effect::Update(write.assigned.iter().map(|name| (&**name).into()).collect());
        let needed_before = self.needs_capture.take();
        let found = self.cascade(table, &effect).await;
        let needed = std::mem::replace(&mut self.needs_capture, needed_before);
        match (found, needed) {
            (Ok(cascade), None) => Ok(cascade),
            (Ok(cascade), needed) if self.defeats_capture.is_none() => {
                self.needs_capture = needed;
                Ok(cascade)
            }
            (Ok(_), Some(why)) | (Err(why @ Error::Table { .. }), _) => {
                Ok(Some(Cascade::refused(table, &effect, &why)))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// The large columns that an update certainly leaves alone, and that its images can do without.
    fn untouched(&mut self, info: &TableInfo, operation: &RowOperation) -> Vec<usize> {
        // PostgreSQL's own triggers for this type are not among the table's.
        const TSVECTOR: u32 = 3614;
        let (table, triggers) = (&info.table, operation.fires(info));
        let may_change = |&position: &usize| {
            let column = &table.columns[position];
            operation.changed.contains(&*column.name)
                || triggers.iter().any(|it| it.may_change(&column.name))
                || column.type_oid == TSVECTOR && !column.generated
        };
        let is_known = |name: &String| table.column(name).is_some();
        let Some(stamp) = info.stamp.filter(|_| {
            !self.planner.shared.allowed.full_images
                && operation.changed.iter().all(is_known)
                && !table.may_move(|it| may_change(&it))
        }) else {
            return Vec::new();
        };
        self.stamps.push((Arc::clone(table), stamp));
        Vec::from_iter(info.large.iter().copied().filter(|it| !may_change(it)))
    }
}

/// An UPDATE cannot restore the value of a GENERATED ALWAYS AS IDENTITY column.
fn check_identity(write: &WriteStatement, table: &Table) -> Result<(), Error> {
    let Some(identity) = table.columns.iter().find(|column| column.identity_always) else {
        return Ok(());
    };
    for name in &write.assigned {
        let part = match table.column(name) {
            Some(position) if table.columns[position].identity_always => {
                format!("the UPDATE assigns {name}, which is GENERATED ALWAYS AS IDENTITY")
            }
            Some(position) if table.key.contains(&position) => format!(
                "the UPDATE assigns its primary key column {name}, and its column {} is \
                 GENERATED ALWAYS AS IDENTITY",
                identity.name
            ),
            _ => continue,
        };
        let advice = "make it GENERATED BY DEFAULT, or use XA mode";
        return Err(table_refusal(table, part, advice));
    }
    Ok(())
}

fn adds_only(write: &WriteStatement, table: &Table) -> bool {
    let in_escrow = |name: &String| {
        let position = table.column(name);
        position.is_some_and(|position| table.columns[position].escrow.is_some())
    };
    !write.deltas.is_empty() && write.deltas.iter().all(in_escrow)
}
