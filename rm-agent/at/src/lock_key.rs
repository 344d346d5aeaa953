//! Computes the row lock keys for a changed row.
//!
//! A key consists of the table, the unique index and the values, each length-prefixed. Values that
//! the index treats as equal must produce the same key. Different values may share a key, which
//! only causes extra waiting.

use std::collections::BTreeSet;

use super::{
    image::{RowImage, Value},
    table::{Equality, OutgoingKey, Table, UniqueIndex, ValueType},
};
use crate::limits;

/// The format version, which is the first byte of every lock key.
pub(crate) const VERSION: u8 = 1;
pub(crate) const NULL: u8 = 0;
pub(crate) const BYTES: u8 = 1;
pub(crate) const HASHED: u8 = 2;
pub(crate) const ANY_VALUE: u8 = 3;

/// The row locks that changed rows need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockKeys {
    /// Keys of the rows and unique-index values that were inserted, deleted or changed.
    pub exclusive: BTreeSet<Vec<u8>>,
    /// Keys of the rows that foreign keys reference. Other transactions may also reference these
    /// rows, but must not remove them.
    pub shared: BTreeSet<Vec<u8>>,
}

impl LockKeys {
    /// Adds the keys of a changed row: its primary key, every value that the change adds to or
    /// removes from a unique index, and every row that it starts or stops referencing. A referenced
    /// row must still exist whether the change is undone or committed.
    pub fn add(&mut self, table: &Table, before: Option<&RowImage>, after: Option<&RowImage>) {
        for image in [before, after].into_iter().flatten() {
            self.exclusive.insert(primary_key(table, image));
        }
        let changed = |column: &usize| match (before, after) {
            (Some(before), Some(after)) => before.values[*column] != after.values[*column],
            _ => true,
        };
        for index in &table.unique {
            // A row can enter or leave a partial index without a change to its indexed value.
            let moved = index.depends_on.iter().any(changed);
            if moved || index.columns.iter().any(changed) {
                let key = |image| unique_key(table, index, &index.columns, image);
                let (old, new) = (before.and_then(key), after.and_then(key));
                if moved || old != new {
                    self.exclusive.extend(old);
                    self.exclusive.extend(new);
                }
            }
        }
        for key in &table.outgoing {
            if key.columns.iter().any(changed) {
                let images = [before, after].into_iter().flatten();
                let keys = images.filter_map(|image| referenced_key(table, key, image));
                self.shared.extend(keys);
            }
        }
    }

    /// The lock keys that a branch holds exclusively after inserting this row.
    pub fn of_row(table: &Table, image: &RowImage) -> BTreeSet<Vec<u8>> {
        let mut keys = Self::default();
        keys.add(table, None, Some(image));
        keys.exclusive
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn len(&self) -> usize {
        self.exclusive.len() + self.shared.len()
    }

    /// Adds the keys of `others`, and returns those that were new.
    pub fn merge(&mut self, others: Self) -> Self {
        let merge = |known: &mut BTreeSet<Vec<u8>>, others: BTreeSet<Vec<u8>>| {
            let is_new = |key: &Vec<u8>| known.insert(key.clone());
            others.into_iter().filter(is_new).collect()
        };
        Self {
            exclusive: merge(&mut self.exclusive, others.exclusive),
            shared: merge(&mut self.shared, others.shared),
        }
    }

    /// Removes the keys of `others`.
    pub fn remove(&mut self, others: &Self) {
        for key in &others.exclusive {
            self.exclusive.remove(key);
        }
        for key in &others.shared {
            self.shared.remove(key);
        }
    }
}

/// The lock key for the row's primary key.
pub fn primary_key(table: &Table, image: &RowImage) -> Vec<u8> {
    let columns = match table.key_lock.as_slice() {
        [] => &table.key,
        _ => &table.key_lock,
    };
    value_key(table, "", columns, image)
}

/// A lock key without values, which stands for any row of the table. No branch locks it.
pub fn of_table(table: &Table) -> Vec<u8> {
    start(&table.schema, &table.name, "")
}

/// Hashes a lock key to the 64-bit form that `undo_log.row_keys` stores.
pub fn hash(key: &[u8]) -> i64 {
    let hash = fnv1a_128(key);
    (((hash >> 64) ^ hash) as u64).cast_signed()
}

/// The value by which `undo_log.row_keys` lists a row with this hash that the branch has only locked.
/// It differs from the hash, because an undo does not restore that row.
pub fn relied_on(hash: i64) -> i64 {
    !hash
}

/// The only lock key of a unique index whose values all share one row lock.
pub fn index_key(table: &Table, index: &UniqueIndex) -> Vec<u8> {
    start(&table.schema, &table.name, &index.name)
}

/// The lock keys of a row of which only some columns are known. Unknown columns are NULL in
/// `image`.
pub fn named_keys(table: &Table, image: &RowImage) -> LockKeys {
    let is_given = |column: &usize| image.values[*column].is_some();
    let indexes = table.unique.iter();
    let values = indexes
        .filter(|index| {
            if index.nulls_are_equal {
                // This index treats NULLs as equal, so a NULL may be a real value instead of an unknown
                // one, and one known column is enough.
                index.columns.iter().any(is_given)
            } else {
                !index.columns.is_empty() && index.columns.iter().all(is_given)
            }
        })
        .filter_map(|index| unique_key(table, index, &index.columns, image));
    let of_row = table.key.iter().all(is_given);
    let references = table.outgoing.iter();
    LockKeys {
        exclusive: values
            .chain(of_row.then(|| primary_key(table, image)))
            .collect(),
        shared: references
            .filter_map(|key| referenced_key(table, key, image))
            .collect(),
    }
}

/// The lock key of a row's value in a unique index, or `None` if a NULL exempts the row from the
/// index.
fn unique_key(
    table: &Table,
    index: &UniqueIndex,
    columns: &[usize],
    image: &RowImage,
) -> Option<Vec<u8>> {
    let mut values = columns.iter().map(|&column| &image.values[column]);
    if !index.nulls_are_equal && values.any(Option::is_none) {
        return None;
    }
    Some(value_key(table, &index.name, columns, image))
}

pub(crate) fn value_key(
    table: &Table,
    index: &str,
    columns: &[usize],
    image: &RowImage,
) -> Vec<u8> {
    let mut key = start(&table.schema, &table.name, index);
    for &column in columns {
        push_value(&mut key, table.value_type(column), &image.values[column]);
    }
    key
}

/// The lock key of the value that this row references through a foreign key. A branch that removes
/// that value locks the same key exclusively. `None` if the reference is NULL.
fn referenced_key(table: &Table, foreign: &OutgoingKey, image: &RowImage) -> Option<Vec<u8>> {
    let mut key = start(&foreign.schema, &foreign.table, &foreign.index);
    for &column in &foreign.columns {
        let value = &image.values[column];
        if value.is_none() {
            return None;
        }
        push_value(&mut key, table.value_type(column), value);
    }
    Some(key)
}

/// The bytes with which all lock keys of an index begin. The primary key has the empty name.
pub fn start(schema: &str, table: &str, index: &str) -> Vec<u8> {
    let mut key = vec![VERSION];
    for part in [schema, table, index] {
        // The length fits: identifiers have at most 63 bytes in a default PostgreSQL build.
        key.extend((part.len() as u32).to_be_bytes());
        key.extend(part.as_bytes());
    }
    key
}

/// The name of the table in a key, without its schema.
pub fn table_name(key: &[u8]) -> Option<&str> {
    fn name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    }
    let (_schema, rest) = name(key.get(1..)?)?;
    str::from_utf8(name(rest)?.0).ok()
}

fn push_value(key: &mut Vec<u8>, of_type: ValueType, value: &Value) {
    let Some(value) = value else {
        key.push(NULL);
        return;
    };
    let canonical = match of_type.equality {
        Equality::Bytes => std::borrow::Cow::Borrowed(&value[..]),
        Equality::Numeric => canonical_numeric(value).into(),
        Equality::Float => canonical_float(value).into(),
        Equality::Unknown => {
            key.push(ANY_VALUE);
            return;
        }
    };
    let (form, bytes) = if canonical.len() > limits::MAX_LOCK_VALUE_BYTES {
        (HASHED, fnv1a_128(&canonical).to_be_bytes().to_vec().into())
    } else {
        (BYTES, canonical)
    };
    key.push(form);
    key.extend(of_type.oid.to_be_bytes());
    key.extend((bytes.len() as u32).to_be_bytes());
    key.extend(&*bytes);
}

/// Normalizes a binary `numeric`: digit count, weight, sign, scale, then base-10,000 digits without
/// leading or trailing zeros. Only the scale differs between equal values (1.0 and 1.00), but zero
/// digits at either end are removed too, so as not to rely on that.
fn canonical_numeric(value: &[u8]) -> Vec<u8> {
    let Some((head, digits)) = value.split_at_checked(8) else {
        return value.to_vec();
    };
    let mut weight = i16::from_be_bytes([head[2], head[3]]);
    let mut digits = digits.as_chunks::<2>().0.to_vec();
    while digits.last() == Some(&[0, 0]) {
        digits.pop();
    }
    while digits.first() == Some(&[0, 0]) {
        digits.remove(0);
        weight = weight.wrapping_sub(1);
    }
    let mut canonical = head[4..6].to_vec();
    if !digits.is_empty() {
        canonical.extend(weight.to_be_bytes());
    }
    canonical.extend(digits.concat());
    canonical
}

fn canonical_float(value: &[u8]) -> Vec<u8> {
    let negative_zero = value.first() == Some(&0x80) && value[1..].iter().all(|&b| b == 0);
    let is_nan = match value {
        [a, b, c, d] => f32::from_be_bytes([*a, *b, *c, *d]).is_nan(),
        _ => <[u8; 8]>::try_from(value).is_ok_and(|bytes| f64::from_be_bytes(bytes).is_nan()),
    };
    if negative_zero {
        vec![0; value.len()]
    } else if is_nan {
        b"NaN".to_vec()
    } else {
        value.to_vec()
    }
}

/// A hash that is the same in every process and every version.
fn fnv1a_128(bytes: &[u8]) -> u128 {
    bytes
        .iter()
        .fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d, |hash, &byte| {
            (hash ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
        })
}

#[cfg(test)]
mod tests;
