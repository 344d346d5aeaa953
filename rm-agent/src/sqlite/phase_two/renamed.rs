//! Detects that a table was renamed, and that another one has taken its name.
//!
//! A renamed table keeps its root page, but VACUUM can give that page to any other table. So the page
//! only points to a candidate, and the rows decide.

use sqlx::{AssertSqlSafe, SqliteConnection};

use super::{
    super::{
        catalog::{Catalog, SCHEMA},
        identity,
    },
    PhaseTwoError, failure,
    rows::CurrentTable,
};
use crate::at::{codec::UndoTable, table::quote_qualified};

/// The table's new name, if it was renamed.
pub(super) async fn find(
    connection: &mut SqliteConnection,
    catalog: &Catalog,
    undo: &UndoTable,
) -> Result<Option<String>, PhaseTwoError> {
    let Some((other, now)) = identity::at_old_root(catalog, undo).zip(catalog.by_name(&undo.name))
    else {
        return Ok(None);
    };
    let Ok(candidate) = CurrentTable::new(Some(other), undo.clone()) else {
        return Ok(None);
    };
    let is_renamed = if undo.rows.iter().all(|row| row.after.is_none()) {
        is_new_and_empty(connection, &now.name, &other.name).await?
    } else {
        let named = CurrentTable::new(Some(now), undo.clone())?;
        has_moved_row(connection, &named, &candidate).await?
    };
    Ok(is_renamed.then(|| other.name.to_string()))
}

/// Whether `candidate` has one of the branch's after images, and `named` does not.
async fn has_moved_row(
    connection: &mut SqliteConnection,
    named: &CurrentTable,
    candidate: &CurrentTable,
) -> Result<bool, PhaseTwoError> {
    for (here, there) in named.undo.rows.iter().zip(&candidate.undo.rows) {
        if let (Some(here), Some(there)) = (&here.after, &there.after)
            && candidate.read(connection, there).await?.as_ref() == Some(there)
            && named.read(connection, here).await?.as_ref() != Some(here)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A branch that only deleted rows leaves none to look for. The remaining evidence of a rename is
/// that `named` was created after `candidate`, and is empty while `candidate` is not.
async fn is_new_and_empty(
    connection: &mut SqliteConnection,
    named: &str,
    candidate: &str,
) -> Result<bool, PhaseTwoError> {
    let created = format!("SELECT rowid FROM {SCHEMA}.sqlite_schema WHERE type = 'table' AND name");
    let sql = format!(
        "SELECT ({created} = ?) > ({created} = ?) \
         AND NOT EXISTS (SELECT 1 FROM {}) AND EXISTS (SELECT 1 FROM {})",
        quote_qualified(SCHEMA, named),
        quote_qualified(SCHEMA, candidate),
    );
    let query = sqlx::query_scalar::<_, bool>(AssertSqlSafe(sql));
    let found = query.bind(named).bind(candidate).fetch_one(connection);
    found.await.map_err(|error| failure(&error))
}
