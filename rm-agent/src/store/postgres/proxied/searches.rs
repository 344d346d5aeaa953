//! Looks up the rows that a statement identifies by key or unique value, if the statement did not
//! find all of them.

use std::sync::Arc;

use super::{
    Connection, Local,
    answers::{from_text, in_hex, is_unanswerable, looking_up},
    request,
};
use crate::{
    at::{
        lock_key::named_keys,
        named::{RowSelection, postgres::named_images},
        postgres::{
            analysis::{analyse, split},
            skim::nested_statements,
        },
        statement::{Analysis, TableName, Wait},
        table::Table,
    },
    error::Error,
    store::postgres::{capture::report::table_id, catalog::quoted_name},
};

/// Returns a captured table's id, and whether the client has locked it against all other sessions.
const IDENTIFY: &str = "SELECT accede_capture.identify(id), accede_capture.is_locked(id)
                        FROM CAST(to_regclass($1) AS oid) id WHERE accede_capture.has_triggers(id)";

/// The query for the rows that a client's statement, or one of several in its text, identifies by
/// key or unique value.
#[derive(Debug)]
pub(super) struct Lookup {
    table: Arc<Table>,
    query: String,
    /// The row count that the database reported belongs to the statement behind this lookup.
    is_counted: bool,
    /// The query takes the statement's parameters. A text with several statements has none.
    has_parameters: bool,
}

/// The table in which a statement looks for rows, if `found` may be fewer rows than its condition
/// identifies.
fn searched_table(sql: &str, found: u64) -> Option<TableName> {
    let (table, expected) = match analyse(sql).ok()? {
        Analysis::Write(write) => (write.table, write.expected),
        Analysis::LockingRead(read) if read.wait != Wait::Skip => {
            (read.tables.into_iter().next()?.table, read.expected)
        }
        _ => return None,
    };
    (expected.which == RowSelection::Searched && found < expected.rows as u64).then_some(table)
}

impl Local<'_> {
    /// Remembers the rows that a statement identifies by key or unique value, unless it has `found`
    /// all of them, so that [`confirm`](Self::confirm) waits for their row locks. `is_repeated`
    /// means that the last call had the same text, parameter types and count, as in a batch.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn doubt_missed<C: Connection>(
        &mut self,
        connection: &mut C,
        (statement, sql): (&C::Statement, &str),
        found: u64,
        is_repeated: bool,
    ) -> Result<(), Error> {
        if !is_repeated {
            if sql.to_ascii_lowercase().contains("conflict") {
                self.doubt_skipped(connection).await?;
            }
            self.lookups = self
                .plan_lookups(connection, (statement, sql), found)
                .await?;
        }
        for lookup in &self.lookups {
            let [before, after] = ["SAVEPOINT accede", "RELEASE accede"].map(request);
            let named = match lookup.has_parameters {
                true => {
                    connection
                        .ask_with(&[before, after], &lookup.query, statement)
                        .await
                }
                false => {
                    connection
                        .ask(&[before, request(&lookup.query), after])
                        .await
                }
            };
            let named = match named {
                Err(error) if is_unanswerable(&error) => {
                    tracing::debug!(%error, "cannot determine the rows that a statement names");
                    let back = ["ROLLBACK TO accede", "RELEASE accede"].map(request);
                    connection.ask(&back).await
                }
                named => named,
            };
            let named = named.map_err(looking_up)?.concat();
            let has_missed = !lookup.is_counted || found < named.len() as u64;
            for image in named.iter().filter(|_| has_missed) {
                let image = from_text(&lookup.table, image)?;
                self.unconfirmed
                    .extend(named_keys(&lookup.table, &image).exclusive);
            }
        }
        Ok(())
    }

    async fn plan_lookups<C: Connection>(
        &mut self,
        connection: &mut C,
        (statement, sql): (&C::Statement, &str),
        found: u64,
    ) -> Result<Vec<Lookup>, Error> {
        let (several, mut lookups) = (split(sql), Vec::new());
        let has_parameters = several.is_none();
        let mut parts = several.unwrap_or_else(|| vec![sql]);
        parts.extend(nested_statements(sql));
        for (number, sql) in parts.into_iter().enumerate() {
            let is_counted = has_parameters && number == 0;
            let Some(name) = searched_table(sql, if is_counted { found } else { 0 }) else {
                continue;
            };
            let identify = [(IDENTIFY.to_owned(), vec![quoted_name(&name)])];
            let ids = match has_parameters {
                true => connection.describe(&identify, statement).await,
                false => connection.ask(&identify).await,
            };
            let [id, is_locked] = &ids.map_err(looking_up)?.concat()[..] else {
                continue;
            };
            if is_locked == "t" {
                self.proxied.use_definition(table_id(id)?)?;
            }
            let table = self
                .lockable_table(id)
                .await?
                .map(|info| Arc::clone(&info.table));
            lookups.extend(table.and_then(|table| {
                Some(Lookup {
                    query: in_hex(&named_images(sql, RowSelection::Searched, &table)?),
                    table,
                    is_counted,
                    has_parameters,
                })
            }));
        }
        Ok(lookups)
    }
}
