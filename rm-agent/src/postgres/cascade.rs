//! The queries that find the rows which a foreign key action, such as ON DELETE CASCADE, changes on
//! PostgreSQL.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sqlx::{Arguments as _, PgConnection, Postgres, Row as _, postgres::PgArguments};

use super::{
    AtConnection, Statement, Step, images,
    plan::WritePlan,
    values::{RawValue, TEXT_OID, for_table, padded, persists},
};
use crate::{
    at::{
        cascade::Cascade,
        image::RowImage,
        postgres::rewrite::{TwoStepDelete, image},
        statement::LockStrength,
        table::{Table, quote, quote_qualified},
        undo::Changes,
    },
    engine::{
        dialect::Failed,
        transaction::{
            cascade::{self, Cascading, Link},
            missed::NamedRows,
        },
    },
    error::Error,
};

/// Runs a DELETE that cascades through foreign keys. Returns its results, and which rows it
/// matched.
pub(super) async fn delete(
    connection: &mut PgConnection,
    statement: Statement,
    (plan, (steps, cascade)): (&WritePlan, &(TwoStepDelete, Cascade)),
    changes: &mut Changes,
) -> Result<(Vec<Step>, NamedRows), sqlx::Error> {
    let mut found = plan.misses.begin();
    let (mut rows, mut tables, mut places) = (Vec::new(), Vec::<i64>::new(), Vec::<String>::new());
    let lock = statement
        .clone()
        .with_images(&Arc::from(steps.lock.as_str()));
    lock.run(connection, false, |row| {
        let image = images::image(row, &mut 1, &plan.table)?;
        found.add(&plan.table, Some(&image));
        rows.push(image);
        tables.push(row.try_get(1)?);
        places.push(row.try_get(2)?);
        Ok(())
    })
    .await?;
    let affected = cascade::lock::<Postgres>(connection, cascade, rows).await?;
    let mut arguments = statement.arguments();
    let sql = steps.delete(arguments.len());
    arguments.add(tables).map_err(sqlx::Error::Encode)?;
    arguments.add(places).map_err(sqlx::Error::Encode)?;
    let delete = statement.with_text(sql, arguments);
    let done = delete.run(connection, true, |_| Ok(())).await?;
    cascade::record::<Postgres>(connection, cascade, affected, changes).await?;
    changes.end_statement().map_err(Error::from)?;
    Ok((done, found))
}

impl Cascading for Postgres {
    type Write = WritePlan;

    fn by_key<'c>(
        connection: &'c mut PgConnection,
        table: &'c Table,
        rows: &'c [RowImage],
        strength: LockStrength,
    ) -> BoxFuture<'c, Result<Vec<RowImage>, sqlx::Error>> {
        Box::pin(read(connection, (table, rows), None, strength))
    }

    fn referencing<'c>(
        connection: &'c mut PgConnection,
        link: Link<'c>,
        parents: &'c [RowImage],
        strength: LockStrength,
    ) -> BoxFuture<'c, Result<Vec<RowImage>, sqlx::Error>> {
        Box::pin(read(
            connection,
            (link.parent, parents),
            Some(link),
            strength,
        ))
    }

    fn write<'c>(
        connection: &'c mut AtConnection,
        statement: Statement,
        plan: &'c WritePlan,
    ) -> BoxFuture<'c, Result<Vec<Step>, Failed>> {
        Box::pin(async move {
            let watch = connection.watch();
            Ok(connection.run_write(&watch, statement, plan).await?)
        })
    }
}

/// Locks and reads the rows of `parent` that have the keys of `rows`. With `link`, locks and reads
/// the child rows that reference them instead.
async fn read(
    connection: &mut PgConnection,
    (parent, rows): (&Table, &[RowImage]),
    link: Option<Link<'_>>,
    strength: LockStrength,
) -> Result<Vec<RowImage>, sqlx::Error> {
    let name = |table: &Table| quote_qualified(&table.schema, &table.name);
    let (table, alias, join) = match link {
        None => (parent, "accede_parent", String::new()),
        Some(Link { key, child, .. }) => {
            let join = format!("JOIN {} AS accede_child ON {}", name(child), key.join);
            (child, "accede_child", join)
        }
    };
    let mut arguments = PgArguments::default();
    let mut keys = Vec::new();
    for row in padded(rows) {
        let mut values = Vec::new();
        for &position in &parent.key {
            let column = &parent.columns[position];
            let (oid, cast) = if column.as_text {
                (TEXT_OID, format!("::{}", column.type_name))
            } else {
                (column.type_oid, String::new())
            };
            let value = RawValue::new(oid, &row.values[position]);
            arguments.add(value).map_err(sqlx::Error::Encode)?;
            values.push(format!("${}{cast}", arguments.len()));
        }
        keys.push(format!("({})", values.join(", ")));
    }
    let columns = parent
        .key
        .iter()
        .map(|&position| &parent.columns[position].name);
    let columns: Vec<String> = columns
        .map(|c| format!("accede_parent.{}", quote(c)))
        .collect();
    let sql = format!(
        "SELECT {} FROM {} AS accede_parent {join} WHERE ({}) IN (VALUES {}) {} OF {alias}",
        image(table, alias),
        name(parent),
        columns.join(", "),
        keys.join(", "),
        strength.sql(),
    );
    let mut found = Vec::new();
    let read = Statement::own(for_table(sql, parent, ()), arguments).cached(persists(connection));
    let read = read.run(connection, false, |row| {
        found.push(images::image(row, &mut 1, table)?);
        Ok(())
    });
    read.await?;
    Ok(found)
}
