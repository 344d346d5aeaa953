//! Checks whether a write to a table can be undone, given what the application allows.

use std::sync::Arc;

use super::{
    super::{
        catalog::TableInfo,
        server::Server,
        triggers::{self, Trigger},
    },
    refuse,
};
use crate::{
    at::{
        advice::choose,
        cascade::Effect,
        mysql::{insert::OnConflict, statement::Write},
        or_mysql_xa,
        statement::WriteKind,
        table::Table,
    },
    engine::planning::{
        allowed::{Allowed, check_escrow, table_refusal},
        trigger_events::{DELETE, Events, INSERT, UPDATE},
    },
    error::Error,
};

impl Allowed {
    pub(super) fn unknown_triggers<'a>(
        &'a self,
        info: &'a TableInfo,
    ) -> impl Iterator<Item = &'a Trigger> {
        let names = [info.table.display_name(), info.table.name.to_string()];
        let is_allowed = move |trigger: &Trigger| {
            let entry = |name: &String| (name.clone(), trigger.name.clone());
            names.iter().map(entry).any(|e| self.triggers.contains(&e))
        };
        let triggers = info.triggers.iter();
        triggers.filter(move |trigger| !is_allowed(trigger))
    }

    /// Fails if these events fire a trigger of the table that the application has not allowed.
    pub(super) fn check_triggers(&self, info: &TableInfo, events: Events) -> Result<(), Error> {
        let mut unknown = self.unknown_triggers(info);
        match unknown.find(|trigger| trigger.may_fire(events)) {
            Some(trigger) => Err(table_refusal(
                &info.table,
                format!("its trigger {} may write to other rows", trigger.name),
                format!(
                    "if it only changes the row itself, allow it with {}",
                    how_to_allow(&info.table.name, &trigger.name)
                ),
            )),
            None => Ok(()),
        }
    }
}

/// Fails unless this write can be undone.
pub(super) fn check_write(allowed: &Allowed, write: &Write, info: &TableInfo) -> Result<(), Error> {
    check_obstacle(info)?;
    if info.server == Server::MySql && write.returning.is_some() {
        return Err(refuse(
            "MySQL does not support RETURNING",
            "read the rows with SELECT … FOR UPDATE before the write, or with SELECT after it",
        ));
    }
    let table = &*info.table;
    check_escrow(table)?;
    allowed.check_triggers(info, triggers::by_statement(write))?;
    let key = assigned(write, table).find(|position| table.key.contains(position));
    match key.filter(|_| write.joins) {
        Some(position) => {
            let name = &table.columns[position].name;
            let part = format!("the UPDATE joins tables and assigns the primary key column {name}");
            let advice = or_mysql_xa!("update the table on its own with subqueries");
            Err(table_refusal(table, part, advice))
        }
        None => Ok(()),
    }
}

/// Fails unless the changes that a foreign key cascade makes to this table can be undone. The undo
/// fires the table's triggers, and newer versions of MySQL can be configured to fire them for the
/// cascade too.
pub(super) fn check_reached(
    allowed: &Allowed,
    info: &TableInfo,
    effect: &Effect,
) -> Result<(), Error> {
    check_obstacle(info)?;
    let events = match effect {
        Effect::Delete if info.server == Server::MySql => INSERT | DELETE,
        Effect::Delete => INSERT,
        Effect::Update(_) => UPDATE,
    };
    allowed.check_triggers(info, events)
}

/// Whether the write is a DELETE or a REPLACE.
pub(in crate::mariadb) fn deletes(write: &Write) -> bool {
    let conflict = write.insert.as_ref().map(|insert| &insert.conflict);
    write.kind == WriteKind::Delete || matches!(conflict, Some(OnConflict::Replace(_)))
}

/// The columns that an UPDATE or an upsert assigns, in the form needed to follow ON UPDATE
/// cascades.
pub(super) fn update_of(write: &Write, table: &Table) -> Option<Effect> {
    let names = assigned(write, table).map(|position| Arc::clone(&table.columns[position].name));
    (!write.assigned.is_empty()).then(|| Effect::Update(names.collect()))
}

/// The positions of the assigned columns. Unknown columns are skipped, for the database to reject.
fn assigned(write: &Write, table: &Table) -> impl Iterator<Item = usize> {
    write.assigned.iter().filter_map(|name| {
        let mut columns = table.columns.iter();
        columns.position(|column| column.name.to_lowercase() == name.to_lowercase())
    })
}

pub(super) fn check_obstacle(info: &TableInfo) -> Result<(), Error> {
    match &info.obstacle {
        Some((part, advice)) => Err(table_refusal(&info.table, part.clone(), *advice)),
        None => Ok(()),
    }
}

fn how_to_allow(table: &str, trigger: &str) -> String {
    choose(
        format!(
            "`AtPool::builder(url).allow_trigger({table:?}, {trigger:?})`; otherwise use XA mode"
        ),
        format!("`--allow-trigger {table}:{trigger}`"),
    )
}
