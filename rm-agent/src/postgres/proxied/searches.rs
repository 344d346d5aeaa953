//! Looks up the rows that a statement identifies by key or unique value, if the statement did not
//! find all of them. Where that is impossible, the whole table is in doubt.

use std::sync::Arc;

use super::{Connection, Local, request};
use crate::{
    at::{
        lock_key::{hash, named_keys, of_table},
        named::{RowSelection, postgres::named_images},
        postgres::{
            analysis::split,
            searches::{may_have_missed, searches},
        },
        table::Table,
    },
    error::{Error, sql_state},
    postgres::{
        capture::report::table_id,
        catalog::quoted_name,
        lookup::{from_text, in_hex, is_unanswerable, looking_up},
        undecided,
    },
};

/// Returns a captured table's id, whether the client has locked it against all other sessions, and
/// the encoding that row images would have.
const IDENTIFY: &str =
    "SELECT accede_capture.identify(id), accede_capture.is_locked(id), pg_client_encoding()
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
            let named = if lookup.has_parameters {
                connection
                    .ask_with(&[before, after], &lookup.query, statement)
                    .await
            } else {
                connection
                    .ask(&[before, request(&lookup.query), after])
                    .await
            };
            let named = match named {
                Err(error) if is_unanswerable(&error) => {
                    tracing::debug!(%error, "cannot determine the rows that a statement names");
                    // Only a value that does not fit its column shows that no row has it.
                    if !sql_state(&error).is_some_and(|state| state.starts_with("22")) {
                        self.unconfirmed_tables
                            .insert(hash(&of_table(&lookup.table)));
                    }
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

    /// Remembers the tables in which `sql` has looked for unknown rows.
    async fn note_searched_tables(
        &mut self,
        connection: &mut impl Connection,
        sql: &str,
    ) -> Result<(), Error> {
        let searched = connection.ask(&[request(undecided::SEARCHED_TABLES)]).await;
        let tables = undecided::tables_of(sql, &searched.map_err(looking_up)?);
        self.unconfirmed_tables.extend(tables);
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
        let parts = several.unwrap_or_else(|| vec![sql]);
        for search in Vec::from_iter(parts.into_iter().flat_map(searches)) {
            let enough = search.enough.filter(|_| has_parameters);
            if !may_have_missed(enough, found) {
                continue;
            }
            let (sql, is_counted) = (search.sql, enough.is_some());
            let Some(name) = search.table else {
                self.note_searched_tables(connection, sql).await?;
                continue;
            };
            let identify = [(IDENTIFY.to_owned(), vec![quoted_name(&name)])];
            let ids = if has_parameters {
                connection.describe(&identify, statement).await
            } else {
                connection.ask(&identify).await
            };
            let [id, is_locked, encoding] = &ids.map_err(looking_up)?.concat()[..] else {
                // The target is a view, whose tables may have the capture.
                if search.is_merge {
                    self.note_searched_tables(connection, sql).await?;
                }
                continue;
            };
            if encoding != "UTF8" {
                self.note_searched_tables(connection, sql).await?;
                continue;
            }
            if is_locked == "t" {
                self.proxied.use_definition(table_id(id)?)?;
            }
            let table = self
                .lockable_table(id)
                .await?
                .map(|info| Arc::clone(&info.table));
            let Some(table) = table else {
                continue;
            };
            match named_images(sql, RowSelection::Searched, &table) {
                Some(query) => lookups.push(Lookup {
                    query: in_hex(&query),
                    table,
                    is_counted,
                    has_parameters,
                }),
                None if search.is_merge => self.note_searched_tables(connection, sql).await?,
                None => {}
            }
        }
        Ok(lookups)
    }
}
