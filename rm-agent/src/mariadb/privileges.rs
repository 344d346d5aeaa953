//! Finds the tables on which the agent's user lacks a privilege that an undo needs. The server is
//! asked to explain each kind of statement, because grants can come from many places.

use std::collections::BTreeMap;

use sqlx::MySqlPool;

use super::{
    catalog::{query, required},
    codes, error_number,
    session::send,
};
use crate::{at::mysql::quote, engine::pool::start_check::in_time, error::Error};

/// The missing privileges, by table.
pub(super) type Missing = BTreeMap<String, Vec<&'static str>>;

pub(super) async fn missing(pool: &MySqlPool) -> Result<Missing, Error> {
    read_missing(pool)
        .await
        .map_err(Error::database("checking the privileges"))
}

async fn read_missing(pool: &MySqlPool) -> Result<Missing, sqlx::Error> {
    let mut connection = pool.acquire().await?;
    let columns = query(
        "SELECT TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS
         WHERE TABLE_SCHEMA = DATABASE() AND COALESCE(GENERATION_EXPRESSION, '') = ''",
    );
    let mut assignments: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for row in columns.fetch_all(&mut connection).await? {
        let assignment = format!("{} = NULL", quote(&required(&row, 1)?));
        assignments
            .entry(required(&row, 0)?)
            .or_default()
            .push(assignment);
    }
    let tables = query(
        "SELECT TABLE_NAME FROM information_schema.TABLES
         WHERE TABLE_SCHEMA = DATABASE() AND TABLE_TYPE = 'BASE TABLE'",
    );
    let mut missing = Missing::new();
    for row in tables.fetch_all(&mut connection).await? {
        let name = required(&row, 0)?;
        let table = quote(&name);
        // The catalog shows no column of a table on which the user has none of these privileges.
        let set = assignments
            .get(&name)
            .map_or("unknown = NULL".to_owned(), |all| all.join(", "));
        for (privilege, rest) in [
            ("SELECT", format!("* FROM {table}")),
            ("INSERT", format!("INTO {table} SET {set}")),
            ("UPDATE", format!("{table} SET {set} WHERE FALSE")),
            ("DELETE", format!("FROM {table} WHERE FALSE")),
        ] {
            if let Err(error) = send(&mut connection, format!("EXPLAIN {privilege} {rest}")).await {
                let number = error_number(&error).ok_or(error)?;
                if matches!(
                    number,
                    codes::TABLEACCESS_DENIED | codes::COLUMNACCESS_DENIED
                ) {
                    missing.entry(name.clone()).or_default().push(privilege);
                }
            }
        }
    }
    Ok(missing)
}

/// Only warns, because branches may never write those tables.
pub(super) async fn warn_if_missing(pool: &MySqlPool) {
    let check = in_time(async {
        let missing = missing(pool).await?;
        if let Some((table, privileges)) = missing.first_key_value() {
            tracing::warn!(
                table,
                other_tables = missing.len() - 1,
                "the database user lacks {} on a table, so its rollbacks can get stuck; grant \
                 that, and run `accede schema check` for all tables",
                privileges.join(", "),
            );
        }
        Ok(())
    });
    if let Err(error) = check.await {
        tracing::debug!(%error, "cannot check the privileges");
    }
}
