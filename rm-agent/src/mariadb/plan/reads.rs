//! Checks that a statement calls no function that may write: directly, through views or through other
//! functions.

use std::collections::HashSet;

use sqlx::MySqlConnection;

use super::{
    super::{
        catalog::{
            functions::stored_function,
            views::{self, Relation},
        },
        server::Server,
    },
    Age, Planner, refuse,
};
use crate::{
    at::{
        advice::{choose, use_mysql_xa},
        mysql::{
            functions::{
                is_built_in_with_effects, is_harmless_on_server, is_harmless_unless_stored,
            },
            quote_qualified, routine,
            uses::{Call, Spelling, Uses},
            view,
        },
        or_mysql_xa,
        statement::TableName,
    },
    clock,
    error::Error,
};

/// A name in a statement that may hide a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Used {
    Relation(TableName),
    Function(Call),
}

/// A name to check, and the view or function that uses it, such as "the view v". A table has such a
/// user only if it is certain to exist.
type Pending = (Used, Option<String>);

impl Planner {
    /// Returns whether the statement names a view.
    pub(super) async fn check_uses(
        &self,
        uses: &Uses,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<bool, Error> {
        let server = self.server(connection).await?;
        let functions = uses.functions.iter().cloned().map(Used::Function);
        let mut has_view = false;
        for used in functions.chain(uses.tables.iter().cloned().map(Used::Relation)) {
            if let Some((is_view, read)) = self.harmless.get(&used) {
                has_view |= is_view;
                age.rely_on(read);
                continue;
            }
            let read = clock::now();
            let is_view = self.check_used(&used, server, connection).await?;
            has_view |= is_view;
            self.harmless.insert(used, is_view, read);
        }
        Ok(has_view)
    }

    /// Checks a view or a function, and all views and functions that it uses in turn. Returns whether
    /// it is a view of other relations.
    pub(super) async fn check_used(
        &self,
        used: &Used,
        server: Server,
        connection: &mut MySqlConnection,
    ) -> Result<bool, Error> {
        let mut seen = HashSet::new();
        let mut pending: Vec<Pending> = vec![(used.clone(), None)];
        while let Some((used, user)) = pending.pop() {
            let inner = match &used {
                Used::Relation(name) => open_relation(name, user, connection).await?,
                Used::Function(call) if self.trusts(call, server) => continue,
                Used::Function(call) => open_function(call, user, server, connection).await?,
            };
            pending.extend(inner.into_iter().filter(|next| seen.insert(next.clone())));
        }
        Ok(matches!(used, Used::Relation(_)) && !seen.is_empty())
    }

    fn trusts(&self, call: &Call, server: Server) -> bool {
        call.spelling == Spelling::Bare
            && is_harmless_on_server(&call.name, server == Server::MySql)
            || self.allowed.functions.contains(&call.to_string())
    }
}

/// Returns what a view uses, and nothing for a table.
async fn open_relation(
    table: &TableName,
    user: Option<String>,
    connection: &mut MySqlConnection,
) -> Result<Vec<Pending>, Error> {
    let name = &table.name;
    let found = views::relation(connection, table).await;
    let view = match (found.map_err(Error::database("reading the catalog"))?, user) {
        (Relation::View(view), _) => view,
        // Refuse to read an object which this database user cannot see. A view or function may run
        // with its definer's privileges, and the object may be a view that writes.
        (Relation::Unknown, Some(user)) => {
            let schema = table.schema.as_deref().unwrap_or_default();
            return Err(hidden(&format!("{user} reads {name}, which"), schema, name));
        }
        (Relation::Table | Relation::Unknown, _) => return Ok(Vec::new()),
    };
    if view.definition.is_empty() {
        let part = format!("the definition of the view {name}");
        return Err(hidden(&part, &view.schema, name));
    }
    let uses = view::uses(&view.definition).map_err(|found| {
        let part = format!("it reads the view {name}: {}", found.part);
        refuse(part, or_mysql_xa!("read the underlying tables directly"))
    })?;
    Ok(pending(
        uses,
        &format!("the view {name}"),
        &view.schema,
        |table| table.schema.is_some(),
        |call| view.is_foreign && call.spelling == Spelling::Quoted,
    ))
}

/// Returns what a stored function uses, if it has no effects of its own.
async fn open_function(
    call: &Call,
    user: Option<String>,
    server: Server,
    connection: &mut MySqlConnection,
) -> Result<Vec<Pending>, Error> {
    let place = user.map(|user| format!(" in {user}")).unwrap_or_default();
    let refused = |why: &str, otherwise: &str| {
        let name = call.to_string();
        let allow = choose(
            format!("AtPool::builder(url).allow_function({name:?})"),
            format!("--allow-function {name}"),
        );
        refuse(
            format!("the function {call}{place} is not known to be read-only{why}"),
            format!("if it only reads, allow it with `{allow}`; otherwise {otherwise}"),
        )
    };
    let unknown = || refused(", so it may write", use_mysql_xa());
    if call.spelling != Spelling::Qualified && call.name == "last_insert_id" {
        return Err(refused(
            ": with an argument, it sets the last insert id",
            "call it in the SET of an UPDATE, or as the whole value of a column in an upsert",
        ));
    }
    if call.spelling != Spelling::Qualified && is_built_in_with_effects(&call.name) {
        return Err(unknown());
    }
    let found = stored_function(connection, call).await;
    let function = match found.map_err(Error::database("reading the catalog"))? {
        Some(function) if function.is_sql => function,
        None if call.spelling == Spelling::Bare && is_harmless_unless_stored(&call.name) => {
            return Ok(Vec::new());
        }
        _ => return Err(unknown()),
    };
    if function.definition.is_empty() {
        let grant = match server {
            Server::MariaDb => or_mysql_xa!("run GRANT SELECT ON mysql.proc TO <user>"),
            Server::MySql => or_mysql_xa!("run GRANT SHOW_ROUTINE ON *.* TO <user>"),
        };
        return Err(refused(
            ": its body is hidden from the database user",
            grant,
        ));
    }
    let mut uses = routine::uses(&function.definition, &function.sql_mode)
        .map_err(|found| refused(&format!(": {}", found.part), use_mysql_xa()))?;
    let with_queries = std::mem::take(&mut uses.with_queries);
    Ok(pending(
        uses,
        &format!("the function {call}"),
        &function.schema,
        |table| table.schema.is_some() || !with_queries.contains(&table.name.to_lowercase()),
        |call| function.is_foreign && !is_built_in_with_effects(&call.name),
    ))
}

/// Lists what the view or function `user` in the database `schema` uses. `must_exist` tells a table
/// from a WITH query, and `needs_schema` selects the calls that refer to another database than the
/// connection's.
fn pending(
    uses: Uses,
    user: &str,
    schema: &str,
    must_exist: impl Fn(&TableName) -> bool,
    needs_schema: impl Fn(&Call) -> bool,
) -> Vec<Pending> {
    let tables = uses.tables.into_iter().map(|mut table| {
        let user = must_exist(&table).then(|| user.to_owned());
        table.schema.get_or_insert_with(|| schema.to_owned());
        (Used::Relation(table), user)
    });
    let functions = uses.functions.into_iter().map(|mut call| {
        if needs_schema(&call) {
            call.schema.get_or_insert_with(|| schema.to_owned());
        }
        (Used::Function(call), Some(user.to_owned()))
    });
    tables.chain(functions).collect()
}

fn hidden(what: &str, schema: &str, name: &str) -> Error {
    refuse(
        format!("{what} is hidden from the database user and may call functions that write"),
        format!(
            "run GRANT SELECT, SHOW VIEW ON {} {}",
            quote_qualified(schema, name),
            or_mysql_xa!("TO <user>")
        ),
    )
}
