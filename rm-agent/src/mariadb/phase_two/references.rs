//! Verifies foreign keys after an undo that had to run with their checks off.
//!
//! These are locking reads, so no other transaction can violate a key before the undo commits.

use sqlx::{Executor as _, MySqlConnection, mysql::MySqlArguments};

use super::{
    super::{
        Statement,
        catalog::references::{OutgoingReference, read_outgoing},
        images,
        keys::RowKeys,
        plan::Planner,
    },
    PhaseTwoError, failure,
    rows::Step,
    table::{CurrentRow, CurrentTable, ROWS_PER_READ},
};
use crate::at::{
    image::{RowImage, Value},
    mysql::{quote, quote_qualified},
    table::IncomingKey,
};

/// Whether all foreign keys that restoring these rows could have violated still hold.
pub(super) async fn foreign_keys_hold(
    connection: &mut MySqlConnection,
    planner: &Planner,
    table: &mut CurrentTable,
    steps: &[&Step],
) -> Result<bool, PhaseTwoError> {
    if steps.is_empty() {
        return Ok(true);
    }
    table.read_incoming(connection, planner).await?;
    let undo = &table.undo;
    let own = read_outgoing(connection, &undo.schema, &undo.name).await;
    let own = own.map_err(|error| failure(&error))?;
    for steps in steps.chunks(ROWS_PER_READ) {
        let restored: Vec<&RowImage> = steps.iter().filter_map(|s| s.target.as_ref()).collect();
        let mut queries = Vec::new();
        if !restored.is_empty() {
            queries.extend(own.iter().map(|key| without_parent(table, key, &restored)));
        }
        let incoming = table.incoming().iter();
        queries.extend(incoming.filter_map(|key| orphaned_children(table, key, steps).transpose()));
        for query in queries {
            let query = query.map_err(|error| failure(&error))?;
            let found = connection.fetch_optional(query).await;
            if found.map_err(|error| failure(&error))?.is_some() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The query that finds one of these rows whose parent is missing.
fn without_parent(
    table: &CurrentTable,
    key: &OutgoingReference,
    rows: &[&RowImage],
) -> Result<Statement, sqlx::Error> {
    let mut arguments = MySqlArguments::default();
    let keys = RowKeys::of(table.table(), rows);
    keys.bind(&mut arguments)?;
    let has_all = key.columns.iter();
    let has_all = has_all.map(|(own, _)| format!(" AND c.{} IS NOT NULL", quote(own)));
    let same = key.columns.iter();
    let same = same.map(|(own, parent)| (quote(parent), quote(own)));
    let condition = format!(
        "{}{}",
        keys.condition(Some("c")),
        has_all.collect::<String>()
    );
    let parent = quote_qualified(&key.schema, &key.table);
    let sql = orphans(&table.name, &parent, &same.collect::<Vec<_>>(), &condition);
    Ok(Statement::own(sql, arguments))
}

/// The query that finds a row which references a value that the undo removed; `None` if the undo
/// removed no value that this foreign key references.
fn orphaned_children(
    table: &CurrentTable,
    key: &IncomingKey,
    steps: &[&Step],
) -> Result<Option<Statement>, sqlx::Error> {
    let mut arguments = MySqlArguments::default();
    let mut rows = Vec::new();
    for step in steps {
        let Some(was) = step.current.as_ref().or(step.parked.as_ref()) else {
            continue;
        };
        let loses_value = |&position: &usize| loses_value(was, step.target.as_ref(), position);
        let values: Vec<&Value> = key.columns.iter().map(|&p| was.value(p)).collect();
        if !key.columns.iter().any(loses_value) || values.iter().any(|value| value.is_none()) {
            continue;
        }
        for (&position, value) in key.columns.iter().zip(values) {
            images::bind(
                &mut arguments,
                table.table().columns[position].type_oid,
                value,
            )?;
        }
        let columns = key.child_columns.iter();
        let terms: Vec<String> = columns
            .map(|name| format!("c.{} = ?", quote(name)))
            .collect();
        rows.push(terms.join(" AND "));
    }
    if rows.is_empty() {
        return Ok(None);
    }
    let columns = key.columns.iter().zip(&key.child_columns);
    let same = columns.map(|(&position, child)| {
        let parent = &table.table().columns[position].name;
        (quote(parent), quote(child))
    });
    let condition = format!("({})", rows.join(" OR "));
    let sql = orphans(
        &key.child,
        &table.name,
        &same.collect::<Vec<_>>(),
        &condition,
    );
    Ok(Some(Statement::own(sql, arguments)))
}

fn loses_value(was: &CurrentRow, target: Option<&RowImage>, position: usize) -> bool {
    // Columns that are not in the images do not change.
    target.is_none_or(|target| {
        let value = target.values.get(position);
        value.is_some_and(|value| value != was.value(position))
    })
}

/// The query that finds a row `c` which matches the condition and has no parent. `same` pairs the
/// parent's columns with the child's. A join reads the parents one by one, whereas a subquery might
/// lock them all.
fn orphans(child: &str, parent: &str, same: &[(String, String)], condition: &str) -> String {
    let terms = same
        .iter()
        .map(|(parent, child)| format!("p.{parent} = c.{child}"));
    let terms: Vec<String> = terms.collect();
    let missing = same
        .iter()
        .map(|(parent, _)| format!(" AND p.{parent} IS NULL"));
    format!(
        "SELECT 1 FROM {child} c LEFT JOIN {parent} p ON {} WHERE {condition}{} \
         LIMIT 1 LOCK IN SHARE MODE",
        terms.join(" AND "),
        missing.collect::<String>(),
    )
}
