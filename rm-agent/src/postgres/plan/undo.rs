//! Decides before a branch registers whether its undo can work, and whether it runs with triggers.
//!
//! A trigger that fires again in an undo counts twice, or overwrites the restored values. The undo
//! therefore disables triggers where it can. That needs a grant, so without the grant it fires the
//! triggers that the application has allowed, and other branches are refused.

use std::collections::BTreeSet;

use sqlx::{AssertSqlSafe, Row as _};

use super::{
    INSTALL_CAPTURE, Planner,
    functions::{AFTER_DECISION, notifies},
};
use crate::{
    at::{
        advice::choose,
        codec::{UndoRecord, UndoTable},
        statement::TableName,
        table::{Table, quote_qualified},
    },
    clock,
    engine::planning::{
        allowed::{Allowed, table_refusal},
        trigger_events::{DELETE, Events, INSERT},
    },
    error::{Error, sql_state},
    postgres::{
        Branch,
        catalog::Writes,
        codes,
        settings::literal,
        triggers::{RowOperation, Trigger},
    },
};

/// A reason why an undo cannot work, and the advice for fixing it.
type Obstacle = (String, String);

/// How many different queries an undo connection gets about one table: one about its triggers, and
/// one for each set of privileges.
pub(super) const QUERIES_PER_TABLE: usize = 5;

fn use_undo_url() -> String {
    let option = choose(
        "call `AtPool::builder(url).undo_url(\"postgres://…\")`",
        "pass `--undo-url postgres://…`",
    );
    format!(
        "{option} with a role that can read and write all rows of the table: its owner without \
         FORCE ROW LEVEL SECURITY, or a role with BYPASSRLS"
    )
}

impl Allowed {
    pub(super) fn allows(&self, table: &Table, trigger: &Trigger) -> bool {
        let mut names = [table.display_name(), table.name.to_string()].into_iter();
        let mut functions = self.trigger_functions.iter();
        names.any(|name| self.triggers.contains(&(name, trigger.name.clone())))
            || functions.any(|name| trigger.calls(name))
    }

    /// Refuses a trigger with effects that no row image shows, unless the application has allowed
    /// the trigger.
    pub(super) fn check_reversible(&self, table: &Table, trigger: &Trigger) -> Result<(), Error> {
        match &trigger.writes {
            Writes::Irreversibly(used) if !self.allows(table, trigger) => {
                let what = format!("uses {used}, and that cannot be undone");
                Err(if notifies(used) {
                    table_refusal(table, trigger.describe(&what), AFTER_DECISION)
                } else {
                    trigger.refusal(table, &what, "use XA mode")
                })
            }
            _ => Ok(()),
        }
    }

    /// Marks the table's columns as configured on the pool builder. Non-key columns that a trigger
    /// sets to a timestamp or version become merge columns, which other writers may change without
    /// blocking an undo.
    pub(super) fn mark_columns_and_stamps(&self, table: &mut Table, triggers: &[Trigger]) {
        self.mark_columns(table);
        let stamps: Vec<String> = triggers.iter().flat_map(Trigger::stamps).collect();
        let unique = table.unique.iter().flat_map(|index| &index.columns);
        let keys: BTreeSet<usize> = table.key.iter().chain(unique).copied().collect();
        for (position, column) in table.columns.iter_mut().enumerate() {
            column.merges |=
                !keys.contains(&position) && stamps.iter().any(|name| **name == *column.name);
        }
    }
}

/// Why an undo must not run with triggers.
struct TriggerConflict {
    table: String,
    part: String,
    /// The advice for a user who cannot let the undo disable triggers.
    otherwise: String,
}

impl TriggerConflict {
    /// The conflict for a trigger that an undo must not fire. With `was_captured`, the trigger's
    /// writes are in the undo record, so the advice does not suggest allowing it.
    fn of_trigger(table: &Table, trigger: &Trigger, was_captured: bool) -> Self {
        let otherwise = if was_captured {
            "otherwise use XA mode".to_owned()
        } else {
            format!("if it may fire again, {}", trigger.how_to_allow(table))
        };
        Self {
            table: table.display_name(),
            part: format!("an undo must not fire its trigger {}", trigger.name),
            otherwise,
        }
    }

    fn refuse(self, (why, advice): Obstacle) -> Error {
        Error::Table {
            table: self.table,
            part: format!("{}, but {why}", self.part),
            advice: format!("{advice}; {}", self.otherwise),
        }
    }
}

impl Planner {
    /// Whether the record must be undone with triggers disabled. Fails if it must, but the undo
    /// cannot disable them.
    pub(in crate::postgres) async fn needs_triggers_off(
        &self,
        record: &UndoRecord,
        branch: &Branch,
    ) -> Result<bool, Error> {
        let (fires, conflict) = self.fired_by(record, branch)?;
        if branch.own.hides_writes {
            // The allowed trigger may rely on firing again, to reverse what it wrote.
            let why = "it has to fire an allowed trigger whose writes were not captured";
            let obstacle = (why.to_owned(), INSTALL_CAPTURE.to_owned());
            return conflict.map_or(Ok(false), |conflict| Err(conflict.refuse(obstacle)));
        }
        // The capture records a parent's deletion before its children's. With foreign keys
        // enforced, the undo would have to retry each child.
        let deletes = |table: &UndoTable| table.rows.iter().any(|row| row.after.is_none());
        let is_faster = branch.own.capture.is_some() && record.tables.iter().any(deletes);
        if !(fires || is_faster || branch.changes.moved_parent() || conflict.is_some()) {
            return Ok(false);
        }
        for table in &record.tables {
            if let Some(obstacle) = self
                .obstacle_to_disabling(&table.schema, &table.name)
                .await?
            {
                return conflict.map_or(Ok(false), |conflict| Err(conflict.refuse(obstacle)));
            }
        }
        Ok(true)
    }

    /// Whether an undo with triggers enabled would fire any, and the reason, if any, why that must
    /// not happen.
    fn fired_by(
        &self,
        record: &UndoRecord,
        branch: &Branch,
    ) -> Result<(bool, Option<TriggerConflict>), Error> {
        let (mut fires, mut conflict) = (false, None);
        let with_triggers = self.shared.with_triggers.lock();
        for undo in record.tables.iter().filter(|_| !with_triggers.is_empty()) {
            let name = TableName::qualified(&undo.schema, &undo.name);
            let Some(info) = with_triggers.get(&name) else {
                continue;
            };
            let operation = RowOperation::by_undo(undo, &info.table);
            if branch.own.capture.is_some() {
                // The planner has not seen the tables that functions and triggers wrote.
                for trigger in operation.undone(&info.table).fires(info) {
                    self.shared.allowed.check_reversible(&info.table, trigger)?;
                }
            }
            for trigger in operation.fires(info) {
                fires = true;
                let was_captured =
                    branch.own.capture.is_some() && trigger.writes != Writes::Nothing;
                if was_captured || !self.shared.allowed.allows(&info.table, trigger) {
                    conflict.get_or_insert_with(|| {
                        TriggerConflict::of_trigger(&info.table, trigger, was_captured)
                    });
                }
            }
        }
        drop(with_triggers);
        let first = record.tables.first().filter(|_| branch.changed_referenced);
        let of_key = first.map(|table| TriggerConflict {
            table: format!("{}.{}", table.schema, table.name),
            part: "an undo must not run the ON UPDATE actions of foreign keys".to_owned(),
            otherwise: "otherwise use XA mode".to_owned(),
        });
        Ok((fires, conflict.or(of_key)))
    }

    /// Whether an undo can keep the table's triggers from firing.
    pub(super) async fn can_suppress(&self, table: &Table) -> Result<bool, Error> {
        let obstacle = self.obstacle_to_disabling(&table.schema, &table.name);
        Ok(obstacle.await?.is_none())
    }

    /// Refuses a trigger that an undo cannot keep from firing.
    pub(super) async fn check_suppressible(
        &self,
        table: &Table,
        trigger: &Trigger,
    ) -> Result<(), Error> {
        match self
            .obstacle_to_disabling(&table.schema, &table.name)
            .await?
        {
            Some(obstacle) => {
                Err(TriggerConflict::of_trigger(table, trigger, false).refuse(obstacle))
            }
            None => Ok(()),
        }
    }

    pub(super) fn warn_of_hidden_writes(&self, table: &Table, trigger: &Trigger) {
        let entry = (table.oid, trigger.name.clone());
        if self.shared.warned.lock().insert(entry) {
            tracing::warn!(
                table = table.display_name(),
                trigger = trigger.name,
                "an allowed trigger may write to other rows, which a rollback will not restore; \
                 `accede schema check URL` shows how to include them"
            );
        }
    }

    /// The reason, if any, why an undo cannot disable the table's triggers and check its
    /// constraints itself.
    async fn obstacle_to_disabling(
        &self,
        schema: &str,
        table: &str,
    ) -> Result<Option<Obstacle>, Error> {
        let name = literal(&quote_qualified(schema, table));
        let sql = include_str!("obstacles.sql").replace("$1", &format!("{name}::regclass"));
        self.query_undoer(sql).await
    }

    /// Checks that the database role that runs undos can perform these operations on the table.
    /// That role runs without the branch's settings, and may differ from the role that wrote the
    /// rows.
    pub(in crate::postgres) async fn check_undoer(
        &self,
        table: &Table,
        undo: Events,
    ) -> Result<(), Error> {
        let oid = table.oid;
        // Rows are locked before they are changed, which needs the privilege to UPDATE.
        let mut needed = vec!["SELECT", "UPDATE"];
        needed.extend((undo & INSERT != 0).then_some("INSERT"));
        needed.extend((undo & DELETE != 0).then_some("DELETE"));
        let has = needed.iter().map(|privilege| match *privilege {
            "SELECT" | "DELETE" => format!("has_table_privilege({oid}::oid, '{privilege}')"),
            _ => format!("has_any_column_privilege({oid}::oid, '{privilege}')"),
        });
        let sql = format!(
            "SELECT CASE WHEN row_security_active({oid}::oid)
               THEN format('row-level security would hide its rows from the role %s, which undoes \
                            them without this branch''s settings', current_user)
               ELSE format('the role %s, which undoes its rows, needs these privileges on it: {}',
                           current_user) END, ''
             WHERE row_security_active({oid}::oid) OR NOT ({})",
            needed.join(", "),
            has.collect::<Vec<_>>().join(" AND "),
        );
        match self.query_undoer(sql).await? {
            Some((part, _)) => Err(table_refusal(table, part, use_undo_url())),
            None => Ok(()),
        }
    }

    /// Runs a query on an undo connection, and caches the result. The query returns a reason why an
    /// undo cannot work, with advice, or no row.
    async fn query_undoer(&self, sql: String) -> Result<Option<Obstacle>, Error> {
        let answers = &self.shared.undoer_answers;
        if let Some((answer, _)) = answers.get(&sql) {
            return Ok(answer);
        }
        let read = clock::now();
        let run_query = async |sql: &str| -> Result<Option<Obstacle>, sqlx::Error> {
            let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&self.shared.undoer);
            let rows = rows.await?;
            let obstacle = rows
                .first()
                .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
            obstacle.transpose()
        };
        let answer = match run_query(&sql).await {
            // Managed services have their own rules for `session_replication_role`, so the query
            // tries to set it.
            Err(error) if is_replication_role_denied(&error) => run_query(MISSING_GRANT).await,
            answer => answer,
        };
        let answer = answer.map_err(Error::database("checking whether rows can be undone"))?;
        answers.insert(sql, answer.clone(), read);
        Ok(answer)
    }
}

const MISSING_GRANT: &str = "
SELECT format('the role %s may not disable triggers', current_user),
       format('run `GRANT SET ON PARAMETER session_replication_role TO %I` as an administrator \
               (on PostgreSQL 14, which lacks it, name a superuser in the undo URL)', current_user)";

fn is_replication_role_denied(error: &sqlx::Error) -> bool {
    sql_state(error).as_deref() == Some(codes::INSUFFICIENT_PRIVILEGE)
        && error.to_string().contains("session_replication_role")
}
