//! The queries that find the rows of a cascade on MariaDB and MySQL.

use futures_util::future::BoxFuture;
use sqlx::{MySql, MySqlConnection, mysql::MySqlArguments};

use super::{
    AtConnection, Statement, Step, images,
    keys::RowKeys,
    plan::WritePlan,
    run::{read_by_key, read_images},
};
use crate::{
    at::{
        cascade::{Affected, Cascade},
        image::RowImage,
        mysql::{NO_LIMIT, quote, quote_qualified},
        statement::LockStrength,
        table::Table,
    },
    engine::{
        dialect::Failed,
        transaction::cascade::{self, Cascading, Link},
    },
};

/// Locks the rows that a foreign key cascade would change when these locked rows are deleted.
pub(super) async fn lock_cascade<'a>(
    connection: &mut MySqlConnection,
    cascade: Option<&'a Cascade>,
    rows: &[RowImage],
) -> Result<Option<(&'a Cascade, Affected)>, sqlx::Error> {
    let Some(cascade) = cascade else {
        return Ok(None);
    };
    let locked = cascade::lock::<MySql>(connection, cascade, rows.to_vec());
    Ok(Some((cascade, locked.await?)))
}

impl Cascading for MySql {
    type Write = WritePlan;

    fn by_key<'c>(
        connection: &'c mut MySqlConnection,
        table: &'c Table,
        rows: &'c [RowImage],
        _: LockStrength,
    ) -> BoxFuture<'c, Result<Vec<RowImage>, sqlx::Error>> {
        Box::pin(async move {
            let found = read_by_key(connection, table, rows).await?;
            Ok(found.into_values().collect())
        })
    }

    fn referencing<'c>(
        connection: &'c mut MySqlConnection,
        link: Link<'c>,
        parents: &'c [RowImage],
        _: LockStrength,
    ) -> BoxFuture<'c, Result<Vec<RowImage>, sqlx::Error>> {
        Box::pin(referencing(connection, link, parents))
    }

    fn write<'c>(
        connection: &'c mut AtConnection,
        statement: Statement,
        plan: &'c WritePlan,
    ) -> BoxFuture<'c, Result<Vec<Step>, Failed>> {
        Box::pin(connection.write_without_cascades(statement, plan))
    }
}

async fn referencing(
    connection: &mut MySqlConnection,
    Link { parent, key, child }: Link<'_>,
    parents: &[RowImage],
) -> Result<Vec<RowImage>, sqlx::Error> {
    let name = |table: &Table| quote_qualified(&table.schema, &table.name);
    let keys = RowKeys::of(parent, parents);
    let mut arguments = MySqlArguments::default();
    keys.bind(&mut arguments)?;
    // The join order is forced, so that only these parents and their children are read and locked.
    let joined = |outputs: &str, table: &str, join: &str| {
        let sql = format!(
            "SELECT {outputs} FROM {} AS accede_parent STRAIGHT_JOIN {table} ON {join} \
             WHERE {} {NO_LIMIT} FOR UPDATE",
            name(parent),
            keys.condition(Some("accede_parent")),
        );
        Statement::own(sql, arguments.clone())
    };
    if let Some(index) = &key.index {
        // Lock the parents' entries in the referenced index. Under READ COMMITTED, only that lock
        // keeps other transactions from inserting rows that reference the parents.
        let same = key.columns.iter().map(|&position| {
            let column = quote(&parent.columns[position].name);
            format!("accede_entry.{column} = accede_parent.{column}")
        });
        let entries = format!(
            "{} AS accede_entry FORCE INDEX ({})",
            name(parent),
            quote(index)
        );
        let lock = joined("1", &entries, &same.collect::<Vec<_>>().join(" AND "));
        lock.run(connection, false, |_| Ok(())).await?;
    }
    let outputs = images::outputs_as(child, Some("accede_child")).join(", ");
    let children = format!("{} AS accede_child", name(child));
    read_images(connection, joined(&outputs, &children, &key.join), child).await
}
