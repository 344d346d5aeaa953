//! Records the rows that foreign keys change with CASCADE, SET NULL or SET DEFAULT.
//!
//! The referencing rows are locked and read before the statement, level by level, and read again
//! after it. No new row can come to reference a locked one, so nothing is missed.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use futures_util::future::BoxFuture;

use super::{AtConnection, statement::Statement};
use crate::{
    at::{
        cascade::{Affected, Cascade, Effect},
        image::RowImage,
        statement::LockStrength,
        table::{IncomingKey, Table},
        undo::{Changes, RowChange, identity},
    },
    engine::dialect::{Dialect, Failed, Step},
    error::Error,
    limits,
};

/// The maximum number of row keys in one query.
const ROWS_AT_ONCE: usize = 512;

/// The savepoint before the trial run of an UPDATE, which shows whether the UPDATE changes a
/// referenced value.
const TRIAL: &str = "SAVEPOINT accede_cascade";

type Images<'c> = BoxFuture<'c, Result<Vec<RowImage>, sqlx::Error>>;

/// A foreign key with the tables on both sides.
#[derive(Clone, Copy)]
pub(crate) struct Link<'a> {
    pub(crate) parent: &'a Table,
    pub(crate) key: &'a IncomingKey,
    pub(crate) child: &'a Table,
}

/// A database on which the agent runs queries to find the rows that foreign key cascades change.
pub(crate) trait Cascading: Dialect {
    /// The plan for running a write.
    type Write: Sync;

    /// Locks and reads the rows that have the keys of these images.
    fn by_key<'c>(
        connection: &'c mut Self::Connection,
        table: &'c Table,
        rows: &'c [RowImage],
        strength: LockStrength,
    ) -> Images<'c>;

    /// Locks and reads the rows that reference these locked rows.
    fn referencing<'c>(
        connection: &'c mut Self::Connection,
        link: Link<'c>,
        parents: &'c [RowImage],
        strength: LockStrength,
    ) -> Images<'c>;

    /// Runs a write, and records the rows of its own table.
    fn write<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: Statement<Self>,
        plan: &'c Self::Write,
    ) -> BoxFuture<'c, Result<Vec<Step<Self>>, Failed>>;
}

/// Before a statement: locks and reads the rows that its cascades can reach from these locked rows.
pub(crate) async fn lock<DB: Cascading>(
    connection: &mut DB::Connection,
    cascade: &Cascade,
    rows: Vec<RowImage>,
) -> Result<Affected, sqlx::Error> {
    let mut affected = Affected::default();
    let found = |table: &Arc<Table>, row, effect: &Effect| affected.before(table, row, effect);
    descend::<DB>(connection, cascade, rows, found).await?;
    Ok(affected)
}

/// After a statement: reads the rows that its cascades could reach again, and records what changed.
pub(crate) async fn record<DB: Cascading>(
    connection: &mut DB::Connection,
    cascade: &Cascade,
    mut affected: Affected,
    changes: &mut Changes,
) -> Result<(), sqlx::Error> {
    for (table, rows) in affected.befores() {
        for row in read_again::<DB>(connection, cascade.for_update(&table), &rows).await? {
            affected.after(&table, row);
        }
    }
    Ok(affected.record(changes).map_err(Error::from)?)
}

/// Reads rows that are already locked, without upgrading their locks.
async fn read_again<DB: Cascading>(
    connection: &mut DB::Connection,
    table: &Table,
    rows: &[RowImage],
) -> Result<Vec<RowImage>, sqlx::Error> {
    by_key::<DB>(connection, table, rows, LockStrength::NoKeyUpdate).await
}

async fn by_key<DB: Cascading>(
    connection: &mut DB::Connection,
    table: &Table,
    rows: &[RowImage],
    strength: LockStrength,
) -> Result<Vec<RowImage>, sqlx::Error> {
    let mut found = Vec::new();
    for rows in rows.chunks(ROWS_AT_ONCE) {
        found.extend(DB::by_key(connection, table, rows, strength).await?);
    }
    Ok(found)
}

/// Calls `found` for these rows and for all rows that reference them directly or indirectly.
async fn descend<DB: Cascading>(
    connection: &mut DB::Connection,
    cascade: &Cascade,
    rows: Vec<RowImage>,
    mut found: impl FnMut(&Arc<Table>, RowImage, &Effect),
) -> Result<(), sqlx::Error> {
    let mut seen = Seen::default();
    let mut report = |table: &Arc<Table>, effect: &Effect, rows: Vec<RowImage>| {
        let new = seen.filter(table, effect, &rows);
        for row in rows {
            found(table, row, effect);
        }
        new
    };
    let rows = report(&cascade.table, &cascade.effect, rows)?;
    let mut levels = VecDeque::from([(&cascade.table, cascade.effect.clone(), rows)]);
    while let Some((parent, effect, rows)) = levels.pop_front() {
        for (key, effect) in effect.cascading_keys(parent) {
            let child = cascade.child(key);
            let imaged = match effect {
                Effect::Delete => child,
                Effect::Update(_) => cascade.for_update(child),
            };
            let link = Link {
                parent,
                key,
                child: imaged,
            };
            let strength = effect.lock_strength(child);
            let mut new = Vec::new();
            for rows in rows.chunks(ROWS_AT_ONCE) {
                let referencing = DB::referencing(connection, link, rows, strength).await?;
                new.extend(report(child, &effect, referencing)?);
            }
            if !new.is_empty() {
                levels.push_back((child, effect, new));
            }
        }
    }
    Ok(())
}

/// The rows that a cascade has reached so far, which are tracked to stop cycles and oversized
/// cascades.
#[derive(Default)]
struct Seen {
    rows: HashSet<(u32, Vec<u8>)>,
    effects: HashSet<(u32, Vec<u8>, Effect)>,
    bytes: usize,
}

impl Seen {
    /// Returns those of the rows that the cascade had not yet reached with this kind of change.
    fn filter(
        &mut self,
        table: &Table,
        effect: &Effect,
        rows: &[RowImage],
    ) -> Result<Vec<RowImage>, Error> {
        let mut new = Vec::new();
        for row in rows {
            let identity = identity(table, row);
            if self.rows.insert((table.oid, identity.clone())) {
                self.bytes += row.size();
            }
            if self.effects.insert((table.oid, identity, effect.clone())) {
                new.push(row.clone());
            }
        }
        for (what, size, limit) in [
            ("number", self.rows.len(), limits::MAX_ROWS_PER_BRANCH),
            ("size in bytes", self.bytes, limits::MAX_UNDO_BYTES),
        ] {
            if size > limit {
                let table = table.display_name();
                return Err(Error::TooLarge {
                    what: format!(
                        "the {what} of the rows that the statement reaches through foreign keys \
                         ({size}, the last of them in {table})"
                    ),
                    limit,
                });
            }
        }
        Ok(new)
    }
}

/// Whether a foreign key with an ON UPDATE action propagates this change. Some upserts report a
/// changed primary key as a delete and an insert.
pub(crate) fn is_cascaded(table: &Table, (before, after): &RowChange) -> bool {
    let Some(before) = before else { return false };
    let changed = |column: usize| {
        let after = after.as_ref();
        after.is_none_or(|after| after.values[column] != before.values[column])
    };
    table.cascading_keys_for(changed).is_some()
}

impl<DB: Cascading> AtConnection<DB> {
    /// Runs a write that assigns a column which is referenced with an ON UPDATE action.
    ///
    /// ORMs often assign a key the value that it has. Locking all referencing rows for that would
    /// be slow and could exceed the limits, so the statement is tried first. Only if it does change
    /// a referenced value is it rolled back, and run again with those rows locked.
    pub(crate) async fn write_referenced(
        &mut self,
        statement: Statement<DB>,
        plan: &DB::Write,
        cascade: &Cascade,
    ) -> Result<Vec<Step<DB>>, Failed> {
        DB::send(self.pooled.get(), TRIAL.to_owned()).await?;
        let table = &cascade.table;
        let (mut steps, rows) = self.write_observed(statement.clone(), plan, table).await?;
        let cascaded_rows = rows.into_iter().filter(|row| is_cascaded(table, row));
        let parents: Vec<RowImage> = cascaded_rows.filter_map(|(before, _)| before).collect();
        if !parents.is_empty() {
            cascade.check().map_err(Error::from)?;
            DB::send(self.pooled.get(), format!("ROLLBACK TO {TRIAL}")).await?;
            steps = self.rewrite(statement, plan, cascade, &parents).await?;
        }
        DB::send(self.pooled.get(), format!("RELEASE {TRIAL}")).await?;
        Ok(steps)
    }

    /// Runs a write and returns its row changes. They stay recorded only if none of them cascaded.
    async fn write_observed(
        &mut self,
        statement: Statement<DB>,
        plan: &DB::Write,
        table: &Table,
    ) -> Result<(Vec<Step<DB>>, Vec<RowChange>), Failed> {
        let mark = self.own_branch().changes.mark();
        self.own_branch().changes.observe();
        let steps = DB::write(self, statement, plan).await;
        let changes = &mut self.own_branch().changes;
        let rows = changes.stop_observing();
        if rows.iter().any(|row| is_cascaded(table, row)) {
            changes.roll_back_to_mark(mark);
        }
        changes.release(1);
        Ok((steps?, rows))
    }

    /// Runs a write again after its trial run was rolled back, this time recording the rows that
    /// reference `parents`, whose referenced values it changes.
    async fn rewrite(
        &mut self,
        statement: Statement<DB>,
        plan: &DB::Write,
        cascade: &Cascade,
        parents: &[RowImage],
    ) -> Result<Vec<Step<DB>>, Failed> {
        let (table, watch) = (&cascade.table, self.watch());
        let connection = self.pooled.get();
        let parents = by_key::<DB>(connection, table, parents, LockStrength::Update);
        let parents = watch.over(parents).await?;
        let mut known: HashSet<Vec<u8>> = parents.iter().map(|p| identity(table, p)).collect();
        let mut affected = watch.over(lock::<DB>(connection, cascade, parents)).await?;
        let (steps, rows) = self.write_observed(statement, plan, table).await?;
        if !rows.iter().any(|row| is_cascaded(table, row)) {
            return Ok(steps);
        }
        let (mut moved, mut written) = (Vec::new(), Vec::new());
        for row @ (before, after) in &rows {
            let is_known = |before: &RowImage| known.contains(&identity(table, before));
            if is_cascaded(table, row) && !before.as_ref().is_some_and(is_known) {
                return Err(Error::RowsMoved {
                    table: table.display_name(),
                    what: "other rows matched after the referencing rows were locked".to_owned(),
                }
                .into());
            }
            if before.is_none() || is_cascaded(table, row) {
                known.extend(after.iter().map(|after| identity(table, after)));
                moved.extend(after.clone());
            }
            written.extend(after.clone());
        }
        affected.written(table, &rows);
        let connection = self.pooled.get();
        // A referencing row has a new primary key if the foreign key is part of it.
        let moved = read_again::<DB>(connection, table, &moved).await?;
        let found = |table: &Arc<Table>, row, _: &Effect| affected.after(table, row);
        descend::<DB>(connection, cascade, moved, found).await?;
        for row in read_again::<DB>(connection, table, &written).await? {
            affected.after(table, row);
        }
        let branch = self.branch.as_mut().expect("only called for a branch");
        record::<DB>(connection, cascade, affected, &mut branch.changes).await?;
        branch.changes.end_statement().map_err(Error::from)?;
        branch.changed_referenced = true;
        Ok(steps)
    }
}
