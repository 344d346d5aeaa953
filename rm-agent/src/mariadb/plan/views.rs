//! Resolves the target of a write or a locking read, which may be a view, to a table.

use std::sync::Arc;

use sqlx::MySqlConnection;

use super::{
    super::{
        catalog::{
            TableInfo, columns,
            views::{self, Relation},
        },
        view::SimpleView,
    },
    Age, Planner, refuse,
};
use crate::{
    at::{mysql::view::projection, or_mysql_xa, statement::TableName},
    clock,
    error::Error,
};

impl Planner {
    /// Returns the table whose rows `name` has, and the view if `name` is one.
    pub(super) async fn target(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<(Arc<TableInfo>, Option<Arc<SimpleView>>), Error> {
        let view = if let Some((view, read)) = self.views.get(name) {
            age.rely_on(read);
            view
        } else {
            let info = self.table(name, connection, age).await?;
            // Every view has an obstacle, so other tables cost no query.
            if info.obstacle.is_none() {
                return Ok((info, None));
            }
            let read = clock::now();
            let Some(view) = simple_view(name, connection).await? else {
                return Ok((info, None));
            };
            self.views.insert(name.clone(), Arc::clone(&view), read);
            view
        };
        let info = self.table(view.table(), connection, age).await?;
        view.check(&info)?;
        Ok((info, Some(view)))
    }
}

/// Reads a view; `None` if `name` is something else.
async fn simple_view(
    name: &TableName,
    connection: &mut MySqlConnection,
) -> Result<Option<Arc<SimpleView>>, Error> {
    let failed = || Error::database("reading the catalog");
    let Relation::View(view) = views::relation(connection, name).await.map_err(failed())? else {
        return Ok(None);
    };
    let columns = columns::read(connection, &view.schema, &name.name).await;
    let columns = columns.map_err(failed())?;
    let projection = projection(&view.definition)
        .filter(|projection| view.is_updatable && projection.columns.len() == columns.len());
    let projection = projection.ok_or_else(|| {
        refuse(
            format!(
                "the view {} is not an updatable view of one table without subqueries",
                name.name
            ),
            or_mysql_xa!("use its tables directly"),
        )
    })?;
    Ok(Some(Arc::new(SimpleView {
        schema: view.schema,
        name: name.name.clone(),
        definition: view.definition,
        columns: columns.iter().map(|c| c.name.to_string()).collect(),
        projection,
    })))
}
