//! Checks command fields against their size limits.

use alloc::string::String;

use crate::{
    id::LockKey,
    limits::{
        MAX_ESCROW_COLUMNS, MAX_LOCK_BYTES_PER_BRANCH, MAX_LOCK_KEY_BYTES, MAX_LOCKS_PER_BRANCH,
        MAX_NAME_BYTES, MAX_SEATA_LOCK_BYTES, MAX_SEATA_LOCKS, MAX_TEXT_BYTES,
    },
    lock_mode::{ColumnDelta, LockMode},
    reply::Rejection,
};

pub(super) fn check(what: &'static str, found: usize, limit: usize) -> Result<(), Rejection> {
    if found <= limit {
        return Ok(());
    }
    Err(Rejection::TooLarge {
        what,
        found: found as u64,
        limit: limit as u64,
    })
}

pub(super) fn name(what: &'static str, name: &str) -> Result<(), Rejection> {
    check(what, name.len(), MAX_NAME_BYTES)
}

/// Checks the operator name and reason that will be recorded. `missing` is the error message if
/// either is blank.
pub(super) fn check_operator(
    by: &str,
    reason: &str,
    missing: &'static str,
) -> Result<(), Rejection> {
    name("the operator name", by)?;
    if by.trim().is_empty() || reason.trim().is_empty() {
        return Err(Rejection::Malformed(missing));
    }
    Ok(())
}

/// The maximum number of row locks in a request, and of bytes in their keys.
pub(super) type LockLimits = (usize, usize);
pub(super) const AGENT_LOCK_LIMITS: LockLimits = (MAX_LOCKS_PER_BRANCH, MAX_LOCK_BYTES_PER_BRANCH);
pub(super) const SEATA_LOCK_LIMITS: LockLimits = (MAX_SEATA_LOCKS, MAX_SEATA_LOCK_BYTES);

/// Validates a request's row locks. Keys must be sorted and unique, so that each request has one
/// canonical form.
pub(super) fn locks<'a>(
    locks: impl ExactSizeIterator<Item = (&'a LockKey, &'a LockMode)>,
    (max_count, most_bytes): LockLimits,
) -> Result<(), Rejection> {
    check("the number of row locks", locks.len(), max_count)?;
    let (mut bytes, mut sorted, mut last) = (0, true, None);
    for (key, mode) in locks {
        check("a row lock key", key.len(), MAX_LOCK_KEY_BYTES)?;
        bytes += key.len();
        if let LockMode::Escrow(deltas) = mode {
            bytes += escrow(deltas)?;
        }
        sorted &= last.replace(key).is_none_or(|last| last < key);
    }
    check("the total size of the row lock keys", bytes, most_bytes)?;
    if !sorted {
        return Err(Rejection::Malformed(
            "row lock keys must be sorted and unique",
        ));
    }
    Ok(())
}

/// Validates an escrow lock's columns, and returns the bytes that they add to the lock.
fn escrow(deltas: &[ColumnDelta]) -> Result<usize, Rejection> {
    check("an escrow", deltas.len(), MAX_ESCROW_COLUMNS)?;
    if deltas.is_empty() {
        return Err(Rejection::Malformed("an escrow lock must name a column"));
    }
    if deltas
        .windows(2)
        .any(|pair| pair[0].column >= pair[1].column)
    {
        return Err(Rejection::Malformed(
            "escrow columns must be sorted and unique",
        ));
    }
    let mut bytes = 0;
    for change in deltas {
        name("a column's name", &change.column)?;
        bytes += change.column.len() + size_of::<[i64; 4]>();
        let bounds = change.lower..=change.upper;
        let before = change.value.checked_sub(change.delta);
        if !bounds.contains(&change.value) || !before.is_some_and(|v| bounds.contains(&v)) {
            return Err(Rejection::Malformed(
                "an escrow column must be within its bounds before and after the change",
            ));
        }
    }
    Ok(bytes)
}

/// Truncates human-readable text instead of rejecting it, because its length must never prevent a
/// decision.
pub(super) fn text(text: &str) -> String {
    truncate(text, MAX_TEXT_BYTES)
}

pub(super) fn truncate(text: &str, limit: usize) -> String {
    let end = (0..=limit.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    String::from(&text[..end.unwrap_or(0)])
}
