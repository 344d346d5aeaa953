//! Finds out what a migration has done to a table since the branch ran, and whether its undo can
//! still be exact.
//!
//! | Since the branch … | The undo |
//! |---|---|
//! | its table was replaced by another of the same name | is stuck; `apply` uses that table |
//! | a column that it needs was dropped, renamed, replaced or given another type | is stuck |
//! | a composite type in such a column was altered | is stuck |
//! | such a column was rewritten with the same type, as `USING` does | is stuck; `apply` writes the old values |
//! | a column was added | is stuck if that holds values, which may derive from the branch's; `apply` leaves them |
//! | a partition was removed | is stuck if a row is not in the table; `apply` goes on |
//! | a trigger was added or replaced | fires it, or is stuck if it runs without triggers; `apply` goes on |
//! | a rule or a foreign key that it cannot respect was added | is stuck |
//!
//! Records of older agents have no [`Definition`], and after a dump and restore its numbers are
//! void. Tables and columns then go by their names alone.

use sqlx::PgConnection;

use super::{
    super::{
        catalog::{Described, DescribedColumn},
        settings::literal,
        values::Bound,
    },
    PhaseTwoError,
    table::{CurrentTable, changed},
};
use crate::{
    at::{
        codec::{UndoColumn, UndoRow, UndoTable},
        definition::{ColumnDefinition, Definition},
        outdated::{self, ColumnStatus},
        table::{quote, quote_qualified},
    },
    engine::planning::trigger_events,
    limits::BACKFILL_PROBE_ROWS,
};

/// Lower oids belong to built-in types, and are the same in every database.
const FIRST_USER_OID: u32 = 16_384;

/// Part of the error with which [`CurrentTable::guard`] fails.
pub(super) const ALTERED_MEANWHILE: &str = "a table was altered while its rows were being undone";

/// The facts about an undo that decide which migrations of its tables it can tolerate.
#[derive(Clone, Copy, Debug)]
pub(super) struct UndoContext {
    /// An operator has forced the undo with the repair action `apply`.
    pub(super) forced: bool,
    pub(super) without_triggers: bool,
    /// The id of the database transaction that wrote the undo record.
    pub(super) written_by: u32,
}

/// The migrations of a table since the branch ran that still allow its undo.
#[derive(Clone, Debug)]
pub(super) struct Migrated {
    /// The columns added since, each with the value that existing rows got from
    /// `ADD COLUMN … DEFAULT`.
    pub(super) later: Vec<(String, Option<String>)>,
    /// The positions of the recorded columns whose values may contain the type oids of another
    /// database.
    pub(super) with_old_oids: Vec<usize>,
    lost_partitions: bool,
    /// The table's oid and [schema stamp](Described::stamp_sql) when it was compared with the undo
    /// record.
    oid: u32,
    stamp: i64,
    stamp_sql: String,
}

/// A table as the branch saw it and as it is now.
struct Comparison<'a> {
    /// The table's qualified and quoted name.
    name: String,
    /// The recorded columns, in the order of `then.columns`.
    recorded: Vec<UndoColumn>,
    then: Option<&'a Definition>,
    /// The definition that the branch saw, if the table is still the same one; `None` if the table
    /// is now a copy, as after a dump and restore.
    same: Option<&'a Definition>,
    now: &'a Described,
    undoing: UndoContext,
}

/// Adapts the record to the table's current definition, and drops columns that the undo does not
/// need.
///
/// # Errors
/// Stuck, if the undo could not be exact.
pub(super) fn adapt(
    undo: &mut UndoTable,
    now: &Described,
    undoing: UndoContext,
) -> Result<Migrated, PhaseTwoError> {
    let name = quote_qualified(&undo.schema, &undo.name);
    let then = undo.definition.take();
    let then = then.as_ref();
    let unrestored = then.filter(|then| now.undo_logs.contains(&then.undo_log));
    let same = unrestored.filter(|then| then.oid == now.oid);
    if unrestored.is_some() && same.is_none() && !undoing.forced {
        return Err(PhaseTwoError::stuck(format!(
            "{name} is not the table that the branch wrote, which has been renamed, moved or \
             dropped since; give that table its name back and repair with retry, or repair with \
             apply if this one has taken over its rows"
        )));
    }
    let comparison = Comparison {
        name,
        recorded: undo.columns.clone(),
        then,
        same,
        now,
        undoing,
    };
    comparison.fit_columns(undo)?;
    comparison.check_triggers(undo)?;
    comparison.check_constraints(undo)?;
    let has_lost = |then: &Definition| now.storage(then.storage.newest).oids != then.storage.oids;
    Ok(Migrated {
        later: comparison.later_columns(undo),
        with_old_oids: comparison.columns_with_old_oids(undo),
        lost_partitions: same.is_some_and(has_lost),
        oid: now.oid,
        stamp: now.stamp,
        stamp_sql: now.stamp_sql(),
    })
}

impl Comparison<'_> {
    /// The definition that the branch saw for the recorded column of this name.
    fn seen(&self, then: Option<&Definition>, name: &str) -> Option<ColumnDefinition> {
        let mut recorded = self.recorded.iter();
        let position = recorded.position(|column| *column.name == *name)?;
        then?.columns.get(position).copied()
    }

    /// The current column of this name, unless another column has taken the name since.
    fn column(&self, name: &str) -> Option<&DescribedColumn> {
        let seen = self.seen(self.same, name);
        let column = self.now.column(name)?;
        let is_same = seen.is_none_or(|seen| seen.number == column.definition().number);
        is_same.then_some(column)
    }

    fn has_same_type_name(&self, column: &DescribedColumn) -> bool {
        let seen = self.seen(self.then, &column.name);
        seen.is_some_and(|seen| column.has_type_like(seen))
    }

    fn has_other_attributes(&self, column: &DescribedColumn) -> bool {
        let seen = self.seen(self.then, &column.name);
        seen.is_some_and(|seen| column.has_other_attributes(seen, self.same.is_none()))
    }

    /// Whether the column was altered and the rows were rewritten, which may have converted them.
    fn is_rewritten(&self, column: &DescribedColumn) -> bool {
        let (Some(then), Some(seen)) = (self.same, self.seen(self.same, &column.name)) else {
            return false;
        };
        // Whether the column was altered before the undo record was written. The branch may still
        // have used cached metadata from before a change of the type's modifier.
        let is_older = column.altered_by.wrapping_sub(self.undoing.written_by) > u32::MAX / 2;
        self.now.storage(then.storage.newest).files != then.storage.files
            && seen.version != column.definition().version
            && (!is_older || self.has_same_type_name(column))
    }

    fn fit_columns(&self, undo: &mut UndoTable) -> Result<(), PhaseTwoError> {
        for known in undo.columns.iter_mut().filter(|_| self.same.is_none()) {
            // After a dump and restore, enums, domains and the types of extensions have other oids.
            if let Some(column) = self.column(&known.name)
                && known.type_oid.min(column.type_oid) >= FIRST_USER_OID
                && self.has_same_type_name(column)
            {
                known.type_oid = column.type_oid;
            }
        }
        let is_new = |column: &DescribedColumn| {
            let is_recorded = self.recorded.iter().any(|c| *c.name == column.name);
            !(column.generated || is_recorded && self.column(&column.name).is_some())
        };
        let has_new = self.now.columns.iter().any(is_new);
        outdated::leave_out(undo, has_new, |known| match self.column(&known.name) {
            None => ColumnStatus::Gone,
            Some(column) if known.type_oid != column.type_oid => ColumnStatus::OtherType,
            Some(column) if self.has_other_attributes(column) => ColumnStatus::OtherType,
            Some(column) if self.is_rewritten(column) && !self.has_same_type_name(column) => {
                ColumnStatus::OtherType
            }
            Some(_) => ColumnStatus::AsBefore,
        })
        .map_err(|what| changed(&self.name, &what))?;
        if self.undoing.forced {
            return Ok(());
        }
        outdated::leave_out(undo, has_new, |known| match self.column(&known.name) {
            Some(column) if self.is_rewritten(column) => ColumnStatus::OtherType,
            _ => ColumnStatus::AsBefore,
        })
        .map_err(|what| {
            PhaseTwoError::stuck(format!(
                "{} was rewritten since the branch ran ({what}, possibly to the same type), so \
                 its values may have been converted; repair with apply if they have kept their \
                 meaning, or restore the rows manually and repair with accept",
                self.name
            ))
        })
    }

    /// An undo without triggers would skip a trigger that was added since the branch ran, such as
    /// one that keeps a new column in sync with an old one.
    fn check_triggers(&self, undo: &UndoTable) -> Result<(), PhaseTwoError> {
        let skips_triggers = self.undoing.without_triggers && !self.undoing.forced;
        let Some(then) = self.then.filter(|_| skips_triggers) else {
            return Ok(());
        };
        let events = trigger_events::by_undo(undo);
        let mut triggers = self.now.triggers.iter();
        match triggers.find(|t| t.events & events != 0 && !then.triggers.contains(&t.hash)) {
            None => Ok(()),
            Some(trigger) => Err(PhaseTwoError::stuck(format!(
                "the trigger {} of {} was added or changed since the branch was planned, and the \
                 undo must run without triggers; repair with apply to undo the rows without it, \
                 and then do its work manually",
                trigger.name, self.name
            ))),
        }
    }

    /// Checks for rules and constraints that the undo cannot respect. They must be new: otherwise
    /// the branch would have been refused, or its undo planned differently.
    fn check_constraints(&self, undo: &UndoTable) -> Result<(), PhaseTwoError> {
        let stuck = |what: String| Err(changed(&self.name, &what));
        let without_triggers = self.undoing.without_triggers;
        if let Some(rule) = &self.now.rule {
            return stuck(format!("it has the rule {rule}"));
        }
        if without_triggers && self.now.is_partition && !self.undoing.forced {
            return Err(PhaseTwoError::stuck(format!(
                "{} has become a partition since the branch ran, and the undo cannot check the \
                 foreign keys of its parent; repair with apply if there are none, or restore the \
                 rows manually and repair with accept",
                self.name
            )));
        }
        for constraint in &self.now.constraints {
            let name = &constraint.name;
            let is_unchecked = constraint.is_exclusion || constraint.is_of_partition;
            if constraint.references_partition || without_triggers && is_unchecked {
                return stuck(format!("the undo cannot check the new constraint {name}"));
            }
            let is_cascaded = |(at, known): (usize, &UndoColumn)| {
                let column = self.now.column(&known.name);
                let differs = |row: &UndoRow| match (&row.before, &row.after) {
                    (Some(before), Some(after)) => before.values[at] != after.values[at],
                    _ => false,
                };
                column.is_some_and(|c| constraint.passes_on.contains(&c.definition().number))
                    && undo.rows.iter().any(differs)
            };
            if !without_triggers && undo.columns.iter().enumerate().any(is_cascaded) {
                return stuck(format!(
                    "the new foreign key {name} would pass the undo on to other rows"
                ));
            }
        }
        Ok(())
    }

    fn columns_with_old_oids(&self, undo: &UndoTable) -> Vec<usize> {
        if self.then.is_none() || self.same.is_some() {
            return Vec::new();
        }
        let has_oids = |&position: &usize| {
            let known = &undo.columns[position];
            let column = self.column(&known.name);
            known.text_type.is_none() && column.is_some_and(|column| column.is_nested)
        };
        (0..undo.columns.len()).filter(has_oids).collect()
    }

    fn later_columns(&self, undo: &UndoTable) -> Vec<(String, Option<String>)> {
        // Inserted and deleted rows are recorded with all columns that existed at the time.
        let is_whole =
            trigger_events::by_undo(undo) & (trigger_events::INSERT | trigger_events::DELETE) != 0;
        let is_later = |column: &&DescribedColumn| {
            let number = column.definition().number;
            let is_new =
                |then: &Definition| number > then.last_column || then.generated.contains(&number);
            let is_recorded = undo.columns.iter().any(|c| *c.name == column.name);
            !column.generated && (is_whole && !is_recorded || self.same.is_some_and(is_new))
        };
        let later = self.now.columns.iter().filter(is_later);
        later
            .map(|column| (column.name.clone(), column.missing.clone()))
            .collect()
    }
}

impl CurrentTable {
    /// The SQL condition that a row has a non-default value in a column added since the branch ran.
    pub(super) fn has_later_values(&self, bound: &mut Bound) -> String {
        let differs = self.migrated.later.iter().map(|(column, missing)| {
            let (column, missing) = (quote(column), bound.add_text(missing.as_deref()));
            // A cast to text differs from the output function for some types, such as boolean.
            format!(
                " OR CASE WHEN num_nulls({column}) = 0 THEN concat({column}) END \
                 IS DISTINCT FROM {missing}"
            )
        });
        format!("(false{})", differs.collect::<Vec<_>>().concat())
    }

    /// An expression that fails if the table is no longer as it was described. The undo's writes
    /// return it, which saves a round trip:
    ///
    /// 1. The undo reads the catalog, which does not show a migration that is under way.
    /// 2. Its first access to the table waits for the migration, and then works on the result.
    /// 3. A write takes its snapshot once it has the table's lock, so it sees that migration.
    pub(super) fn guard(&self, bound: &mut Bound) -> String {
        let Migrated { oid, stamp, .. } = self.migrated;
        // SQL has no function that raises an error, but a failed cast quotes its input.
        format!(
            "(SELECT CASE WHEN to_regclass({})::oid = '{oid}' AND {} = {}::int8 THEN '0' \
             ELSE '{ALTERED_MEANWHILE}' END::integer)",
            literal(&self.name),
            self.migrated.stamp_sql,
            bound.add_text(Some(&stamp.to_string())),
        )
    }

    /// Fails if the table was altered during the undo. Evaluates [`guard`](Self::guard) in a
    /// separate round trip, for a table that the undo does not write.
    pub(super) async fn check_guard(
        &self,
        connection: &mut PgConnection,
    ) -> Result<(), sqlx::Error> {
        let mut bound = Bound::default();
        let sql = format!("SELECT {}", self.guard(&mut bound));
        bound.fetch(connection, sql).await.map(drop)
    }

    /// Fails if partitions were removed, because a missing row may be in a detached partition, or
    /// belong there.
    pub(super) fn check_partitions(&self) -> Result<(), PhaseTwoError> {
        if !self.migrated.lost_partitions {
            return Ok(());
        }
        Err(PhaseTwoError::stuck(format!(
            "the partitions of {} changed since the branch ran, and its rows may belong to one that \
             was detached; attach it again and repair with retry, or repair with apply to undo \
             only what the table holds now",
            self.name
        )))
    }

    /// Fails if a column added since the branch ran may have been backfilled, because a row that
    /// the branch deleted would have missed the backfill. Only the table's remaining rows can show
    /// that there was none.
    pub(super) async fn check_backfill(
        &self,
        connection: &mut PgConnection,
    ) -> Result<(), PhaseTwoError> {
        if self.migrated.later.is_empty() {
            return Ok(());
        }
        let mut bound = Bound::default();
        let sql = format!(
            "SELECT FROM (SELECT {} FROM {} LIMIT {BACKFILL_PROBE_ROWS}) probed(is_filled) \
             HAVING count(*) < {BACKFILL_PROBE_ROWS} AND NOT bool_or(is_filled)",
            self.has_later_values(&mut bound),
            self.name,
        );
        if !bound.fetch(connection, sql).await?.is_empty() {
            return Ok(());
        }
        let later = self.migrated.later.iter();
        let names: Vec<&str> = later.map(|(name, _)| name.as_str()).collect();
        Err(PhaseTwoError::stuck(format!(
            "{} has columns that were added since the branch ran ({}), and a row that the branch \
             deleted may have missed their backfill; repair with apply to restore it with their \
             defaults, and then fill them in",
            self.name,
            names.join(", ")
        )))
    }
}
