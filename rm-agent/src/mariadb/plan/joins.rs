//! Finds the tables of the columns that an UPDATE with joins assigns without naming a table.

use sqlx::MySqlConnection;

use super::{Age, Planner, refuse};
use crate::{
    at::{mysql::statement::Unqualified, table::is_same_column},
    error::Error,
};

impl Planner {
    /// Returns the statement with its assigned columns qualified. That is the text to run, so that the
    /// server writes the planned table even if a column has moved since the catalog was read.
    pub(super) async fn qualify(
        &self,
        sql: &str,
        update: &Unqualified,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<String, Error> {
        let mut tables = Vec::new();
        for joined in &update.tables {
            let info = self.table(&joined.table, connection, age).await?;
            tables.push((&joined.reference, info));
        }
        let mut qualified = sql.to_owned();
        for (offset, column) in update.columns.iter().rev() {
            let mut owners = tables.iter().filter(|(_, info)| {
                let stored = info.table.columns.iter().map(|column| &*column.name);
                let mut names = stored.chain(info.visible.iter().map(String::as_str));
                names.any(|name| is_same_column(name, column))
            });
            let (Some((reference, _)), None) = (owners.next(), owners.next()) else {
                return Err(refuse(
                    format!(
                        "the assigned column {column} is not in exactly one of the joined tables"
                    ),
                    format!("write it as table.{column}"),
                ));
            };
            qualified.insert_str(*offset, &format!("{reference}."));
        }
        Ok(qualified)
    }
}
