//! Reads the definitions of views.

use sqlx::MySqlConnection;

use super::{query, required};
use crate::at::statement::TableName;

/// The kind of object that a name in a FROM clause refers to.
#[derive(Debug)]
pub(in crate::mariadb) enum Relation {
    /// The object does not exist, or the user has no privilege on it.
    Unknown,
    Table,
    View(View),
}

#[derive(Debug)]
pub(in crate::mariadb) struct View {
    pub(in crate::mariadb) schema: String,
    /// The view is not in the connection's database.
    pub(in crate::mariadb) is_foreign: bool,
    /// The view's SQL; empty if the user is not allowed to see it.
    pub(in crate::mariadb) definition: String,
    pub(in crate::mariadb) is_updatable: bool,
}

pub(in crate::mariadb) async fn relation(
    connection: &mut MySqlConnection,
    name: &TableName,
) -> Result<Relation, sqlx::Error> {
    let found = query(
        "SELECT TABLE_TYPE, TABLE_SCHEMA, DATABASE() FROM information_schema.TABLES
         WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?",
    )
    .bind(name.schema.as_deref())
    .bind(&*name.name)
    .fetch_optional(&mut *connection)
    .await?;
    let Some(found) = found else {
        return Ok(Relation::Unknown);
    };
    if required(&found, 0)? != "VIEW" {
        return Ok(Relation::Table);
    }
    let schema = required(&found, 1)?;
    let definition = definition(connection, &schema, &name.name).await?;
    let (definition, is_updatable) = definition.unwrap_or_default();
    Ok(Relation::View(View {
        is_foreign: schema != required(&found, 2)?,
        schema,
        definition,
        is_updatable,
    }))
}

/// A view's SQL and whether it is updatable; `None` if there is no such view.
pub(in crate::mariadb) async fn definition(
    connection: &mut MySqlConnection,
    schema: &str,
    name: &str,
) -> Result<Option<(String, bool)>, sqlx::Error> {
    let found = query(
        "SELECT VIEW_DEFINITION, IS_UPDATABLE FROM information_schema.VIEWS
         WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ?",
    )
    .bind(schema)
    .bind(name)
    .fetch_optional(connection)
    .await?;
    let Some(found) = found else { return Ok(None) };
    Ok(Some((required(&found, 0)?, required(&found, 1)? == "YES")))
}
