//! Checks that a statement calls no function that may write, either directly or through a view.

use std::collections::HashSet;

use sqlx::MySqlConnection;

use super::{
    super::{
        catalog::views::{self, Relation},
        server::Server,
    },
    Age, Planner, refuse,
};
use crate::{
    at::{
        mysql::{functions::is_harmless_on_server, quote_qualified, statement::Uses, view},
        statement::TableName,
    },
    clock,
    error::Error,
};

impl Planner {
    pub(super) async fn check_uses(
        &self,
        uses: &Uses,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<(), Error> {
        let server = self.server(connection).await?;
        self.check_functions(uses, server, "")?;
        for name in &uses.tables {
            if let Some(((), read)) = self.harmless.get(name) {
                age.rely_on(read);
                continue;
            }
            let read = clock::now();
            self.check_relation(name, server, connection).await?;
            self.harmless.insert(name.clone(), (), read);
        }
        Ok(())
    }

    /// Refuses functions that may write. `place` names the view that calls them, for the error
    /// message.
    fn check_functions(&self, uses: &Uses, server: Server, place: &str) -> Result<(), Error> {
        let unknown = |name: &&String| {
            !is_harmless_on_server(name, server == Server::MySql)
                && !self.allowed.functions.contains(*name)
        };
        match uses.functions.iter().find(unknown) {
            Some(name) => Err(refuse(
                format!("the function {name}{place} is not known to be read-only, so it may write"),
                format!(
                    "if it only reads, allow it with \
                     `AtPool::builder(url).allow_function({name:?})`; otherwise use XA mode"
                ),
            )),
            None => Ok(()),
        }
    }

    /// If `name` is a view, checks that neither it nor any view that it reads calls a function that
    /// may write.
    pub(super) async fn check_relation(
        &self,
        name: &TableName,
        server: Server,
        connection: &mut MySqlConnection,
    ) -> Result<(), Error> {
        let mut seen = HashSet::new();
        // The names still to check. Each comes with the view that reads it, if the name is certain
        // to be a table or view.
        let mut pending: Vec<(TableName, Option<String>)> = vec![(name.clone(), None)];
        while let Some((table, reader)) = pending.pop() {
            let found = views::relation(connection, &table).await;
            let name = &table.name;
            let view = match (
                found.map_err(Error::database("reading the catalog"))?,
                reader,
            ) {
                (Relation::View(view), _) => view,
                // Refuse a view that reads an object which this user cannot see. The view may run
                // with its definer's privileges, and the object may be another view that writes.
                (Relation::Unknown, Some(reader)) => {
                    let schema = table.schema.as_deref().unwrap_or_default();
                    let part = format!("the view {reader} reads {name}, which");
                    return Err(hidden(&part, schema, name));
                }
                (Relation::Table | Relation::Unknown, _) => continue,
            };
            if view.definition.is_empty() {
                let part = format!("the definition of the view {name}");
                return Err(hidden(&part, &view.schema, name));
            }
            let foreign = view.is_foreign.then_some(&*view.schema);
            let uses = view::uses(&view.definition, foreign).map_err(|found| {
                let part = format!("it reads the view {name}: {}", found.part);
                refuse(part, "read the underlying tables directly, or use XA mode")
            })?;
            self.check_functions(&uses, server, &format!(" in the view {name}"))?;
            for mut inner in uses.tables {
                if seen.insert((view.schema.clone(), inner.clone())) {
                    let reader = inner.schema.is_some().then(|| name.clone());
                    inner.schema.get_or_insert_with(|| view.schema.clone());
                    pending.push((inner, reader));
                }
            }
        }
        Ok(())
    }
}

fn hidden(what: &str, schema: &str, name: &str) -> Error {
    refuse(
        format!("{what} is hidden from the database user and may call functions that write"),
        format!(
            "run GRANT SELECT, SHOW VIEW ON {} TO <user>, or use XA mode",
            quote_qualified(schema, name)
        ),
    )
}
