//! Digests the rows of the users' tables, so that a test can tell which tables have changed.

mod mysql;
mod postgres;

use std::{collections::BTreeMap, time::Duration};

use super::{
    databases::Databases,
    session::{Cause, Session},
};

const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The digest of each table that has rows, by `DATABASE.SCHEMA.TABLE`, or on MySQL by `DATABASE.TABLE`.
pub(super) async fn snapshot(databases: &Databases) -> Result<BTreeMap<String, String>, String> {
    let mut tables = BTreeMap::<String, String>::new();
    for database in databases.all() {
        if !database.is_in_use().await {
            continue;
        }
        let name = &database.name;
        let failed = |why| format!("cannot take a snapshot of the database {name:?}: {why}");
        let mut session = match Session::open(&database.url(), LOCK_TIMEOUT).await {
            Err(error) if matches!(error.cause, Cause::NoDatabase | Cause::NoConnections) => {
                continue;
            }
            opened => opened.map_err(|error| failed(error.message))?,
        };
        let rows = match session {
            Session::Postgres(_) => postgres::digests(&mut session).await,
            Session::MySql(_) => mysql::digests(&mut session).await,
        };
        session.close().await;
        for row in rows.map_err(failed)? {
            let [table, digest] = &row[..] else { continue };
            // Two servers may have the same names.
            let digests = tables.entry(format!("{name}.{table}")).or_default();
            digests.push_str(digest);
        }
    }
    Ok(tables)
}
