//! Records which table and which triggers a branch saw, so that its undo notices a migration.
//!
//! The record holds this as the type name of the table's first column: the table's root page, then the
//! fingerprints of its triggers, in decimal and separated by spaces. SQLite's columns have no other use
//! for that field, so older agents ignore it. Their own records lack it, and are undone unchecked.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::catalog::{Catalog, TableInfo};
use crate::at::codec::UndoTable;

/// A hash of a trigger's definition that is the same in every version.
pub(super) fn fingerprint(sql: &str) -> u64 {
    let hash = Sha256::digest(sql.as_bytes());
    let first = hash.iter().take(8);
    first.fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// What a branch records of a table.
pub(super) fn of(table: &TableInfo) -> Arc<str> {
    let triggers = table.triggers.iter().map(|t| t.fingerprint.to_string());
    let parts: Vec<String> = [table.root.to_string()]
        .into_iter()
        .chain(triggers)
        .collect();
    parts.join(" ").into()
}

/// What has changed since the branch, if that would make its undo wrong.
pub(super) fn change(catalog: &Catalog, undo: &UndoTable) -> Option<String> {
    let now = catalog.by_name(&undo.name)?;
    let mut recorded = undo.columns.first()?.text_type.as_deref()?.split(' ');
    let root: i64 = recorded.next()?.parse().ok()?;
    // VACUUM, or rebuilding the table, changes its root page too. Then the old page is free, or belongs
    // to something else.
    let has_columns = |table: &TableInfo| {
        let has = |name: &Arc<str>| table.columns.iter().any(|column| column.name == *name);
        undo.columns.iter().all(|column| has(&column.name))
    };
    if let Some(old) = catalog.by_root(root)
        && old.root == root
        && now.root != root
        && has_columns(old)
    {
        return Some(format!("it seems to have been renamed to {}", old.name));
    }
    // The undo suppresses AFTER triggers, because it reverts their writes itself. It knows nothing of
    // what a newer one maintains.
    let seen: Vec<&str> = recorded.collect();
    let mut after = now.triggers.iter().filter(|trigger| !trigger.before);
    let new = after.find(|trigger| !seen.contains(&trigger.fingerprint.to_string().as_str()))?;
    Some(format!("its trigger {} was added or changed", new.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Undo records hold it. These are the first bytes of SHA-256's published test vector.
    #[test]
    fn a_fingerprint_never_changes() {
        assert_eq!(fingerprint("abc"), 0xba78_16bf_8f01_cfea);
    }
}
