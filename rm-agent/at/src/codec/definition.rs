//! Stores a table's [`Definition`] in the form of a table without rows.
//!
//! The definition follows its table as a second table with the same name and no rows, so older
//! agents have nothing to undo for it. Its only column is the first key column, whose `AS_TEXT`
//! type name holds a list of numbers:
//!
//! ```text
//! format=1, oid, oid of undo_log, newest partition, sum of oids, sum of files, last column,
//! count and numbers of generated columns, count and hashes of triggers,
//! per column: number, type hash, version
//! number: six bits per ASCII character, the lowest first; 0x40 is set in all but the last
//! ```

use std::sync::Arc;

use super::{DecodeError, UndoColumn, UndoTable};
use crate::definition::{ColumnDefinition, Definition, Storage};

const FORMAT: u32 = 1;
const MORE: u8 = 0x40;
const INVALID: DecodeError = DecodeError("invalid table definition");

/// Encodes the `Definition` of `table`, if it has one, as an extra table without rows, which older
/// agents ignore.
pub(super) fn carrier(table: &UndoTable) -> Option<UndoTable> {
    let column = UndoColumn {
        text_type: Some(encode(table.definition.as_ref()?).into()),
        ..table.columns[table.key[0]].clone()
    };
    Some(UndoTable {
        schema: Arc::clone(&table.schema),
        name: Arc::clone(&table.name),
        columns: vec![column],
        key: vec![0],
        rows: Vec::new(),
        definition: None,
    })
}

/// Decodes each extra table that only encodes a `Definition`, and moves that definition to the real
/// table that precedes it.
pub(super) fn attach(stored: Vec<UndoTable>) -> Result<Vec<UndoTable>, DecodeError> {
    let mut tables: Vec<UndoTable> = Vec::with_capacity(stored.len());
    for table in stored {
        let text = table.columns[0].text_type.as_deref();
        match (text.filter(|_| table.rows.is_empty()), tables.last_mut()) {
            (Some(text), Some(last)) => last.definition = Some(decode(text, last.columns.len())?),
            _ => tables.push(table),
        }
    }
    Ok(tables)
}

fn encode(definition: &Definition) -> String {
    let Storage {
        newest,
        oids,
        files,
    } = definition.storage;
    let mut numbers = vec![FORMAT, definition.oid, definition.undo_log];
    numbers.extend([newest, oids, files, definition.last_column]);
    for list in [&definition.generated, &definition.triggers] {
        numbers.push(list.len() as u32);
        numbers.extend(list);
    }
    for column in &definition.columns {
        numbers.extend([column.number, column.type_hash, column.version]);
    }
    let mut text = String::new();
    for mut number in numbers {
        while number >= u32::from(MORE) {
            text.push(char::from((number as u8 % MORE) | MORE));
            number >>= 6;
        }
        text.push(char::from(number as u8));
    }
    text
}

fn decode(text: &str, width: usize) -> Result<Definition, DecodeError> {
    let mut numbers = Numbers(text.bytes());
    if numbers.one()? != FORMAT {
        return Err(INVALID);
    }
    Ok(Definition {
        oid: numbers.one()?,
        undo_log: numbers.one()?,
        storage: Storage {
            newest: numbers.one()?,
            oids: numbers.one()?,
            files: numbers.one()?,
        },
        last_column: numbers.one()?,
        generated: numbers.list()?,
        triggers: numbers.list()?,
        columns: (0..width)
            .map(|_| numbers.column())
            .collect::<Result<_, _>>()?,
    })
}

struct Numbers<'a>(std::str::Bytes<'a>);

impl Numbers<'_> {
    fn one(&mut self) -> Result<u32, DecodeError> {
        let mut number = 0_u32;
        for shift in (0..u32::BITS).step_by(6) {
            let byte = self.0.next().ok_or(INVALID)?;
            number |= u32::from(byte % MORE) << shift;
            if byte < MORE {
                return Ok(number);
            }
        }
        Err(INVALID)
    }

    fn list(&mut self) -> Result<Vec<u32>, DecodeError> {
        (0..self.one()?).map(|_| self.one()).collect()
    }

    fn column(&mut self) -> Result<ColumnDefinition, DecodeError> {
        Ok(ColumnDefinition {
            number: self.one()?,
            type_hash: self.one()?,
            version: self.one()?,
        })
    }
}
