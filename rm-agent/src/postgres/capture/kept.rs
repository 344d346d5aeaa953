//! Refuses a branch whose undo would violate a foreign key, because one of the key's two tables is
//! kept, that is, not rolled back.

use std::collections::BTreeMap;

use sqlx::{AssertSqlSafe, PgConnection};

use super::report::Report;
use crate::{
    at::{
        codec::UndoRow,
        image::RowImage,
        statement::TableName,
        table::{IncomingKey, ReferentialAction, Table, quote, quote_qualified},
        undo::Changes,
    },
    engine::planning::allowed::table_refusal,
    error::Error,
    postgres::{plan::Planner, values::RawValue},
};

/// A query that looks for a foreign key violation on the branch's own connection, and the error
/// that refuses the branch if the query returns a row.
pub(in crate::postgres) type Probe = (String, Error);

/// Returns a query that looks for violations of each foreign key between a table that the undo
/// would restore and a kept (never undone) table that the branch also wrote.
pub(in crate::postgres) async fn probes(
    planner: &Planner,
    connection: &mut PgConnection,
    report: &Report<'_>,
    changes: &Changes,
) -> Result<Vec<Probe>, Error> {
    let mut probes = Vec::new();
    let kept = BTreeMap::from_iter(report.kept.iter().copied());
    for id in kept.into_iter().filter(|_| !changes.is_empty()) {
        let kept = planner.written_table(id, connection).await?;
        let kept = &*kept.table;
        for (table, rows) in changes.rows() {
            for key in keys_from(kept, table) {
                probes.extend(of_kept_child(connection, (table, &rows), key, kept).await?);
            }
            for key in keys_from(table, kept) {
                probes.extend(of_kept_parent(connection, (table, &rows), key, kept).await?);
            }
        }
    }
    Ok(probes)
}

fn keys_from<'a>(child: &Table, parent: &'a Table) -> Vec<&'a IncomingKey> {
    let (child, keys) = (TableName::of(child), parent.incoming.iter());
    keys.filter(|key| key.child_table == child).collect()
}

/// Checks a foreign key whose child table is kept (never undone). The undo removes the key values
/// that the branch has added to the parent, so no child row may reference them.
async fn of_kept_child(
    connection: &mut PgConnection,
    (table, rows): (&Table, &[&UndoRow]),
    key: &IncomingKey,
    kept: &Table,
) -> Result<Option<Probe>, Error> {
    let cascades = |row: &&UndoRow| {
        let action = row.after.as_ref().map_or(key.on_delete, |_| key.on_update);
        action != ReferentialAction::Refuse
            && only_in(&row.before, &row.after, &key.columns).is_some()
    };
    if rows.iter().any(cascades) {
        return Err(refusal(table, key, kept, "passes this change on to"));
    }
    let added = rows
        .iter()
        .filter_map(|row| only_in(&row.after, &row.before, &key.columns));
    let values = values(connection, table, &key.columns, added.collect()).await?;
    Ok(values.map(|(rows, names)| {
        let (child, join) = (&key.child, &key.join);
        let sql = format!(
            "SELECT 1 FROM {rows} accede_parent({names}) JOIN {child} accede_child ON {join} LIMIT 1"
        );
        (sql, refusal(table, key, kept, "would keep a rollback from removing a row, referenced by"))
    }))
}

/// Checks a foreign key whose parent table is kept (never undone). The undo restores the references
/// that the branch has removed, so the parent rows must still exist.
async fn of_kept_parent(
    connection: &mut PgConnection,
    (table, rows): (&Table, &[&UndoRow]),
    key: &IncomingKey,
    kept: &Table,
) -> Result<Option<Probe>, Error> {
    let columns = key.child_columns.iter().map(|name| table.column(name));
    let columns: Vec<usize> =
        columns
            .collect::<Option<_>>()
            .ok_or_else(|| Error::TableChanged {
                table: table.display_name(),
            })?;
    let removed = rows
        .iter()
        .filter_map(|row| only_in(&row.before, &row.after, &columns));
    let values = values(connection, table, &columns, removed.collect()).await?;
    Ok(values.map(|(rows, names)| {
        let (parent, join) = (quote_qualified(&kept.schema, &kept.name), &key.join);
        let sql = format!(
            "SELECT 1 FROM {rows} accede_child({names})
             WHERE NOT EXISTS (SELECT FROM {parent} accede_parent WHERE {join}) LIMIT 1"
        );
        (
            sql,
            refusal(
                table,
                key,
                kept,
                "would keep a rollback from restoring a row, whose parent is gone from",
            ),
        )
    }))
}

/// Returns `image` if it has no NULL in these columns, and `other` is missing or differs in them.
fn only_in<'a>(
    image: &'a Option<RowImage>,
    other: &Option<RowImage>,
    columns: &[usize],
) -> Option<&'a RowImage> {
    let image = image.as_ref()?;
    let is_same = |other: &RowImage| columns.iter().all(|&c| image.values[c] == other.values[c]);
    let has_null = columns.iter().any(|&column| image.values[column].is_none());
    (!has_null && !other.as_ref().is_some_and(is_same)).then_some(image)
}

/// Returns `columns` of the images as an SQL table expression, and the list of the columns' names.
/// `None` if there are no images.
async fn values(
    connection: &mut PgConnection,
    table: &Table,
    columns: &[usize],
    images: Vec<&RowImage>,
) -> Result<Option<(String, String)>, Error> {
    if images.is_empty() {
        return Ok(None);
    }
    let list: Vec<String> = (1..=images.len()).map(|n| format!("({n}, ${n})")).collect();
    let sql = format!(
        "SELECT quote_literal(array_agg(value ORDER BY n)) FROM (VALUES {}) v(n, value)",
        list.join(", ")
    );
    let (mut arrays, mut names) = (Vec::new(), Vec::new());
    for &position in columns {
        let column = &table.columns[position];
        let mut query = sqlx::query_scalar(AssertSqlSafe(sql.clone())).persistent(false);
        for image in &images {
            query = query.bind(RawValue::new(column.type_oid, &image.values[position]));
        }
        let array = query.fetch_one(&mut *connection).await;
        let array: String = array.map_err(Error::database("checking a foreign key"))?;
        arrays.push(format!("{array}::{}[]", column.type_name));
        names.push(quote(&column.name));
    }
    Ok(Some((
        format!("unnest({})", arrays.join(", ")),
        names.join(", "),
    )))
}

fn refusal(table: &Table, key: &IncomingKey, kept: &Table, harm: &str) -> Error {
    let (key, kept) = (&key.constraint, kept.display_name());
    let part = format!("the foreign key {key} {harm} {kept}, which is kept");
    table_refusal(
        table,
        part,
        "drop the foreign key, or do not keep that table",
    )
}
