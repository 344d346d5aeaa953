//! The binary format of undo records in `rollback_info`.
//!
//! Version 2 is version 1 compressed: the length of version 1 as four little-endian bytes, followed
//! by an LZ4 block. In version 1, integers are LEB128 varints, and strings and values are
//! length-prefixed:
//!
//! ```text
//! version=1, table count, per table:
//!   schema, name,
//!   column count, per column: name, type oid, flags [, type name if flag AS_TEXT]
//!   key length, key positions,
//!   row count, per row: order, kind, images
//! value: 0 = NULL, else length + 1 and the bytes
//! images: inserted = after; deleted = before; updated, added to = before, then how
//!   many columns changed and for each its position and its value after
//! ```
//!
//! Version 3 extends version 1 with the intermediate row states that an undo may need (see
//! [`row_history`](super::row_history)):
//!
//! ```text
//! version=3, statement count, per statement: how much the order grew in it, then as version 1
//! kind: one more kind, for rows without images, which existed only temporarily
//! row: ends with 0, or with state count + 1, the order of its first change, and per state, the
//!   last one first: order, form [, image]
//! form: 0 = no row, 1 = a whole image, 2 = how many columns differ from the state that
//!   followed, and for each its position and its value
//! ```
//!
//! Version 4 is the byte 4, followed by a record of version 1 or 3. It must be undone with triggers
//! disabled.
//!
//! In any version, a PostgreSQL table may be followed by its definition, as `codec/definition.rs`
//! describes.

mod definition;
mod input;

use std::sync::Arc;

use bytes::Bytes;

use self::input::Input;
use super::{
    definition::Definition,
    image::{RowImage, Value},
    row_history::{RowHistory, State},
};
use crate::limits;

const VERSION: u8 = 1;
const COMPRESSED: u8 = 2;
const WITH_HISTORIES: u8 = 3;
const WITHOUT_TRIGGERS: u8 = 4;
const AS_TEXT: u8 = 1;
const GENERATED: u8 = 2;
const MERGES: u8 = 4;
const INSERTED: u8 = 1;
const UPDATED: u8 = 2;
const DELETED: u8 = 3;
const ADDED_TO: u8 = 4;
const PASSED: u8 = 5;
const GONE: u8 = 0;
const WHOLE: u8 = 1;
const CHANGED: u8 = 2;

/// The data that is needed to undo a branch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoRecord {
    pub tables: Vec<UndoTable>,
    /// The sequence number (`order`) of each statement's last change. Empty if the record holds no
    /// intermediate row states.
    pub ends: Vec<u32>,
    /// PostgreSQL: the undo must fire no triggers and no foreign key actions.
    pub without_triggers: bool,
}

/// The rows of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoTable {
    pub schema: Arc<str>,
    pub name: Arc<str>,
    pub columns: Vec<UndoColumn>,
    /// The primary key: positions in `columns`.
    pub key: Vec<usize>,
    /// Sorted by primary key, without duplicates.
    pub rows: Vec<UndoRow>,
    /// PostgreSQL: the table's oid, column numbers and triggers when the branch ran, from which an
    /// undo detects a migration. Missing in records of older agents.
    pub definition: Option<Definition>,
}

/// One column, as it was when the branch ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoColumn {
    pub name: Arc<str>,
    pub type_oid: u32,
    /// The type to cast the values to, if they are stored in text form.
    pub text_type: Option<Arc<str>>,
    pub generated: bool,
    /// Other writers may change this column, and an undo keeps their value.
    pub merges: bool,
}

/// One row's net change over the whole branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoRow {
    /// The sequence number of the row's last change within the branch.
    pub order: u32,
    /// The row before the branch, or `None` if the branch inserted it.
    pub before: Option<RowImage>,
    /// The row after the branch, or `None` if the branch deleted it. Only a row whose intermediate
    /// states are recorded can lack both images.
    pub after: Option<RowImage>,
    /// The branch only added to escrow columns, so an undo subtracts from their current values.
    pub escrow: bool,
    /// The row's intermediate states, if an undo may need them.
    pub history: Option<RowHistory>,
}

/// The bytes are not an undo record of a version that this library reads.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the undo record is corrupt or was written by a newer version: {0}")]
pub struct DecodeError(&'static str);

impl UndoRecord {
    pub fn encode(&self) -> Vec<u8> {
        let has_histories = !self.ends.is_empty();
        let mut out = Vec::from_iter(self.without_triggers.then_some(WITHOUT_TRIGGERS));
        out.push(if has_histories {
            WITH_HISTORIES
        } else {
            VERSION
        });
        if has_histories {
            put(&mut out, self.ends.len());
            let mut last = 0;
            for &end in &self.ends {
                put(&mut out, (end - last) as usize);
                last = end;
            }
        }
        let defined = self.tables.iter().filter(|t| t.definition.is_some());
        put(&mut out, self.tables.len() + defined.count());
        for table in &self.tables {
            table.encode(&mut out, has_histories);
            if let Some(carrier) = definition::carrier(table) {
                carrier.encode(&mut out, has_histories);
            }
        }
        out
    }

    /// Reads what [`encode`](Self::encode) wrote, compressed or not.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if let [COMPRESSED, packed @ ..] = bytes {
            return Self::decode_plain(unpack(packed)?.into());
        }
        Self::decode_plain(Bytes::copy_from_slice(bytes))
    }

    fn decode_plain(bytes: Bytes) -> Result<Self, DecodeError> {
        let without_triggers = bytes.first() == Some(&WITHOUT_TRIGGERS);
        let at = usize::from(without_triggers);
        let mut input = Input { bytes, at };
        let has_histories = match input.byte()? {
            VERSION => false,
            WITH_HISTORIES => true,
            _ => return Err(DecodeError("unknown version")),
        };
        let mut ends = Vec::new();
        if has_histories {
            let mut last = 0;
            ends = input.list(limits::MAX_ROWS_PER_BRANCH, |input| {
                last = input.order()?.checked_add(last).ok_or(ROW_ORDER)?;
                Ok(last)
            })?;
        }
        let tables = input.list(limits::MAX_ROWS_PER_BRANCH, |input| {
            UndoTable::decode(input, has_histories)
        })?;
        if input.at == input.bytes.len() {
            Ok(Self {
                tables: definition::attach(tables)?,
                ends,
                without_triggers,
            })
        } else {
            Err(DecodeError("trailing bytes"))
        }
    }
}

/// Compresses a large encoded record if that makes it smaller. This pays off because the record is
/// sent to the database as text, and row images are repetitive.
pub fn pack(record: Vec<u8>) -> Vec<u8> {
    if record.len() < limits::COMPRESS_UNDO_FROM {
        return record;
    }
    let mut packed = vec![COMPRESSED];
    packed.extend(lz4_flex::block::compress_prepend_size(&record));
    if packed.len() < record.len() {
        packed
    } else {
        record
    }
}

fn unpack(packed: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let (length, _) = packed.split_first_chunk().ok_or(DecodeError("truncated"))?;
    // Check the uncompressed length that the record claims before allocating memory for it.
    if u32::from_le_bytes(*length) as usize > limits::MAX_UNDO_BYTES {
        return Err(DecodeError("record exceeds its size limit"));
    }
    lz4_flex::block::decompress_size_prepended(packed)
        .map_err(|_| DecodeError("corrupt compressed data"))
}

impl UndoTable {
    /// The primary key values in an image of one of this table's rows.
    pub fn key_of(&self, image: &RowImage) -> Vec<Value> {
        let key = self.key.iter();
        key.map(|&column| image.values[column].clone()).collect()
    }

    fn encode(&self, out: &mut Vec<u8>, has_histories: bool) {
        put_bytes(out, self.schema.as_bytes());
        put_bytes(out, self.name.as_bytes());
        put(out, self.columns.len());
        for column in &self.columns {
            put_bytes(out, column.name.as_bytes());
            put(out, column.type_oid as usize);
            let text = if column.text_type.is_some() {
                AS_TEXT
            } else {
                0
            };
            let generated = if column.generated { GENERATED } else { 0 };
            let merges = if column.merges { MERGES } else { 0 };
            out.push(text | generated | merges);
            if let Some(name) = &column.text_type {
                put_bytes(out, name.as_bytes());
            }
        }
        put(out, self.key.len());
        for &position in &self.key {
            put(out, position);
        }
        put(out, self.rows.len());
        for row in &self.rows {
            row.encode(out);
            if has_histories {
                put_history(out, row);
            }
        }
    }

    fn decode(input: &mut Input, has_histories: bool) -> Result<Self, DecodeError> {
        let (schema, name) = (input.text()?, input.text()?);
        let columns = input.list(limits::MAX_COLUMNS, |input| {
            let (name, type_oid, flags) = (input.text()?, input.number()?, input.byte()?);
            Ok(UndoColumn {
                name,
                type_oid: u32::try_from(type_oid).map_err(|_| DecodeError("invalid type oid"))?,
                text_type: (flags & AS_TEXT != 0).then(|| input.text()).transpose()?,
                generated: flags & GENERATED != 0,
                merges: flags & MERGES != 0,
            })
        })?;
        let width = columns.len();
        let key = input.list(width, |input| input.position(width))?;
        if key.is_empty() {
            return Err(DecodeError("table without a key"));
        }
        let rows = input.list(limits::MAX_ROWS_PER_BRANCH, |input| {
            let mut row = UndoRow::decode(input, width)?;
            if has_histories {
                row.history = input.history(width, row.after.as_ref())?;
            }
            if row.before.is_none() && row.after.is_none() && row.history.is_none() {
                return Err(DecodeError("row without images"));
            }
            Ok(row)
        })?;
        Ok(Self {
            schema,
            name,
            columns,
            key,
            rows,
            definition: None,
        })
    }
}

impl UndoRow {
    /// Returns any image of the row. All of them have the same primary key.
    pub fn any_image(&self) -> Option<&RowImage> {
        let states = self.history.iter().flat_map(|history| &history.states);
        let between = states.filter_map(|state| state.image.as_ref());
        self.before.iter().chain(&self.after).chain(between).next()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put(out, self.order as usize);
        match (&self.before, &self.after) {
            (Some(before), Some(after)) => {
                out.push(if self.escrow { ADDED_TO } else { UPDATED });
                put_image(out, before);
                put_changed(out, before, after);
            }
            (None, Some(after)) => {
                out.push(INSERTED);
                put_image(out, after);
            }
            (Some(before), None) => {
                out.push(DELETED);
                put_image(out, before);
            }
            (None, None) => out.push(PASSED),
        }
    }

    fn decode(input: &mut Input, width: usize) -> Result<Self, DecodeError> {
        let order = input.order()?;
        let kind = input.byte()?;
        let (before, after) = match kind {
            INSERTED => (None, Some(input.image(width)?)),
            DELETED => (Some(input.image(width)?), None),
            UPDATED | ADDED_TO => {
                let before = input.image(width)?;
                let after = input.changed(&before)?;
                (Some(before), Some(after))
            }
            PASSED => (None, None),
            _ => return Err(DecodeError("unknown row kind")),
        };
        Ok(Self {
            order,
            before,
            after,
            escrow: kind == ADDED_TO,
            history: None,
        })
    }
}

fn put(out: &mut Vec<u8>, number: usize) {
    let mut rest = number as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len());
    out.extend(bytes);
}

fn put_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        None => put(out, 0),
        Some(bytes) => {
            put(out, bytes.len() + 1);
            out.extend(&bytes[..]);
        }
    }
}

fn put_image(out: &mut Vec<u8>, image: &RowImage) {
    for value in &image.values {
        put_value(out, value);
    }
}

/// Writes the columns of `to` that differ from `from`.
fn put_changed(out: &mut Vec<u8>, from: &RowImage, to: &RowImage) {
    let changed: Vec<usize> = (0..from.values.len())
        .filter(|&i| from.values[i] != to.values[i])
        .collect();
    put(out, changed.len());
    for position in changed {
        put(out, position);
        put_value(out, &to.values[position]);
    }
}

fn put_history(out: &mut Vec<u8>, row: &UndoRow) {
    let Some(history) = &row.history else {
        return put(out, 0);
    };
    put(out, history.states.len() + 1);
    put(out, history.began as usize);
    let mut followed = row.after.as_ref();
    for State { image, left } in history.states.iter().rev() {
        put(out, *left as usize);
        match (image, followed) {
            (None, _) => out.push(GONE),
            (Some(image), None) => {
                out.push(WHOLE);
                put_image(out, image);
            }
            (Some(image), Some(followed)) => {
                out.push(CHANGED);
                put_changed(out, followed, image);
            }
        }
        followed = image.as_ref();
    }
}

const ROW_ORDER: DecodeError = DecodeError("invalid row order");

#[cfg(test)]
mod tests;
