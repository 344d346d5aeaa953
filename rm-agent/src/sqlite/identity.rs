//! Records which table and which triggers a branch saw, so that its undo notices a migration.
//!
//! The record holds this as the type name of the table's first column: the table's root page, then the
//! fingerprints of its triggers, in decimal and separated by spaces. SQLite's columns have no other use
//! for that field. Records of early releases lack it, and are undone unchecked.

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

/// The text that identifies a table in an undo record: its root page and the hashes of its
/// triggers.
pub(super) fn of(table: &TableInfo) -> Arc<str> {
    let triggers = table.triggers.iter().map(|t| t.fingerprint.to_string());
    let parts: Vec<String> = [table.root.to_string()]
        .into_iter()
        .chain(triggers)
        .collect();
    parts.join(" ").into()
}

/// The table's root page and the hashes of its triggers, as stored in an undo record.
fn recorded(undo: &UndoTable) -> Option<(i64, Vec<&str>)> {
    let mut parts = undo.columns.first()?.text_type.as_deref()?.split(' ');
    Some((parts.next()?.parse().ok()?, parts.collect()))
}

/// Another table with the recorded root page and columns. The branch's table may have been renamed
/// to it.
pub(super) fn at_old_root<'c>(catalog: &'c Catalog, undo: &UndoTable) -> Option<&'c TableInfo> {
    let (root, _) = recorded(undo)?;
    let (now, old) = (catalog.by_name(&undo.name)?, catalog.by_root(root)?);
    let has = |name: &Arc<str>| old.columns.iter().any(|column| column.name == *name);
    let has_columns = undo.columns.iter().all(|column| has(&column.name));
    (old.root == root && now.root != root && has_columns).then_some(&**old)
}

/// Describes a trigger that was added or changed since the branch, if it would make the undo wrong.
pub(super) fn changed_trigger(catalog: &Catalog, undo: &UndoTable) -> Option<String> {
    let now = catalog.by_name(&undo.name)?;
    let (_, seen) = recorded(undo)?;
    // The undo suppresses AFTER triggers, because it reverts their writes itself. It knows nothing of
    // what a newer one maintains.
    let mut after = now.triggers.iter().filter(|trigger| !trigger.before);
    let new = after.find(|trigger| !seen.contains(&trigger.fingerprint.to_string().as_str()))?;
    Some(format!("its trigger {} was added or changed", new.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Undo records store these hashes, so they must never change. The expected value is the start
    /// of SHA-256's published test vector.
    #[test]
    fn trigger_fingerprint_is_stable() {
        assert_eq!(fingerprint("abc"), 0xba78_16bf_8f01_cfea);
    }
}
