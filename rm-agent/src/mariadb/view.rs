//! Writes and locks the rows of a table through a view of that one table.
//!
//! The user's statement still names the view, so that its condition, its CHECK OPTION and its
//! privileges apply. The view shows the primary key, by which the images are read from the table.

use super::{
    AtPool,
    catalog::{TableInfo, views},
    plan::refuse,
};
use crate::{
    at::{
        escrow::Deltas,
        mysql::{
            insert::OnConflict,
            quote,
            statement::Write,
            view::{self, Projection},
        },
        or_mysql_xa,
        statement::TableName,
        table::{Table, is_same_column},
    },
    error::Error,
};

/// An updatable view of one table.
#[derive(Debug)]
pub(super) struct SimpleView {
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) definition: String,
    /// The view's own names for the columns of `projection`.
    pub(super) columns: Vec<String>,
    pub(super) projection: Projection,
}

impl SimpleView {
    pub(super) fn table(&self) -> &TableName {
        &self.projection.table
    }

    /// The view's name and the table's name of each column that is not computed.
    fn shown(&self) -> impl Iterator<Item = (&String, &String)> {
        let pairs = self.columns.iter().zip(&self.projection.columns);
        pairs.filter_map(|(own, shown)| Some((own, shown.as_ref()?)))
    }

    fn refuse(&self, why: &str) -> Error {
        refuse(
            format!("the view {} {why}", self.name),
            format!(
                "use the table {} {}",
                self.table().name,
                or_mysql_xa!("directly")
            ),
        )
    }

    /// Fails unless the view shows the primary key, and keeps the names of the columns from which row
    /// locks are named. A statement's text then identifies rows as it does for the table.
    pub(super) fn check(&self, info: &TableInfo) -> Result<(), Error> {
        let table = &*info.table;
        let unique = info.unique_keys.iter().flat_map(|key| &key.parts);
        let referenced = table.incoming.iter().flat_map(|key| &key.columns);
        let referencing = table.outgoing.iter().flat_map(|key| &key.columns);
        let locked = unique
            .map(|part| &part.0)
            .chain(referenced)
            .chain(referencing);
        for column in locked.map(|&position| &table.columns[position]) {
            // A collation weight has its column's name in its own.
            let is_source = |name: &str| {
                is_same_column(name, &column.name) || column.name.contains(&quote(name))
            };
            let mut shown = self.shown();
            if let Some((_, name)) =
                shown.find(|(own, name)| is_source(name) && !is_same_column(own, name))
            {
                return Err(self.refuse(&format!("renames the key column {name}")));
            }
        }
        for name in table
            .key
            .iter()
            .map(|&position| &table.columns[position].name)
        {
            if !self.shown().any(|(_, shown)| is_same_column(shown, name)) {
                return Err(self.refuse(&format!("lacks the primary key column {name}")));
            }
        }
        Ok(())
    }

    /// Renames the columns in the description of a write to those of the table.
    pub(super) fn translate(&self, write: &mut Write, table: &Table) -> Result<(), Error> {
        let in_table = |name: &String| {
            let found = self.shown().find(|(own, _)| is_same_column(own, name));
            found.map_or(name, |(_, shown)| shown).clone()
        };
        if let Some(insert) = &mut write.insert {
            if insert.conflict != OnConflict::Fail || write.returning.is_some() {
                return Err(self.refuse(
                    "is the target of REPLACE, or of INSERT with IGNORE, ON DUPLICATE KEY UPDATE or RETURNING",
                ));
            }
            let columns = insert.columns.as_ref().unwrap_or(&self.columns);
            insert.columns = Some(columns.iter().map(in_table).collect());
        }
        // The view's own condition may depend on an escrow column's undecided value.
        write.deltas = Deltas::default();
        // It may also read other rows, in a stored function.
        let calls = view::uses(&self.definition).unwrap_or_default().functions;
        write.search.may_read_other_rows |= calls.iter().any(|call| !call.is_built_in());
        for name in &mut write.assigned {
            let shown = in_table(name);
            let mut key = table.key.iter().map(|&position| &table.columns[position]);
            if key.any(|column| is_same_column(&column.name, &shown)) {
                return Err(self.refuse("is used to change the primary key"));
            }
            *name = shown;
        }
        Ok(())
    }

    /// Fails if the view was redefined since the plan was made, so that the statement may have written
    /// other rows than were recorded. The statement's metadata lock keeps the definition from changing
    /// now. The branch's own session could see an earlier one on MySQL. A user who cannot see the
    /// definition relies on the cached one.
    pub(super) async fn check_unchanged(&self, pool: &AtPool) -> Result<(), sqlx::Error> {
        let definition = pool.undos().read(|connection| {
            let (schema, name) = (self.schema.clone(), self.name.clone());
            Box::pin(async move { views::definition(connection, &schema, &name).await })
        });
        match definition.await? {
            Some((now, _)) if now.is_empty() || now == self.definition => Ok(()),
            _ => Err(Error::TableChanged {
                table: format!("{}.{}", self.schema, self.name),
            }
            .into()),
        }
    }
}
