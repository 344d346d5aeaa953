//! Row images: the bytes of every column, as the database sent them.

use bytes::Bytes;

use super::table::Table;
use crate::limits;

/// One column's value; `None` is NULL.
pub type Value = Option<Bytes>;

/// What an image holds in place of a value that was not read, because the change leaves it alone or
/// because only the row's keys are needed. Its address tells it from a real value.
static LEFT_OUT: [u8; 18] = *b"\xffaccede: left out\xff";

/// The type of a captured field whose value was left out.
const LEFT_OUT_TYPE: u32 = 0;

pub fn left_out() -> Value {
    Some(Bytes::from_static(&LEFT_OUT))
}

pub fn is_left_out(value: &Value) -> bool {
    (value.as_ref()).is_some_and(|bytes| std::ptr::eq(&bytes[..], &LEFT_OUT[..]))
}

/// A snapshot of a row: one value per column in table order, followed by the values that the
/// database computed for row locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowImage {
    pub values: Vec<Value>,
}

/// Why a row in PostgreSQL's binary record format cannot be decoded as an image of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageError {
    /// The columns or their types differ from the cached metadata.
    ColumnsChanged,
    /// The row lives in another table: a child, a partition, or a temporary
    /// table of the same name.
    OtherTable,
    /// The session's `DateStyle` or `IntervalStyle` formats values as text that another session may
    /// read differently.
    OtherStyle,
    /// The bytes are not in PostgreSQL's binary record format.
    Malformed,
}

/// Splits PostgreSQL's binary record format: a column count, then each column's type, length and
/// bytes.
pub fn split_record(record: &[u8]) -> Result<Vec<(u32, Value)>, ImageError> {
    let record = Bytes::copy_from_slice(record);
    let mut at = 0;
    let count = usize::try_from(take_i32(&record, &mut at)?).map_err(|_| ImageError::Malformed)?;
    // Allow twice the column limit, because a row image may repeat each column in text form.
    if count > 2 * limits::MAX_COLUMNS {
        return Err(ImageError::Malformed);
    }
    let mut fields = Vec::with_capacity(count);
    for _ in 0..count {
        let oid = u32::from_be_bytes(take_i32(&record, &mut at)?.to_be_bytes());
        let value = match take_i32(&record, &mut at)? {
            -1 => None,
            length => {
                let length = usize::try_from(length).map_err(|_| ImageError::Malformed)?;
                let end = at.checked_add(length).filter(|&end| end <= record.len());
                let end = end.ok_or(ImageError::Malformed)?;
                let value = record.slice(at..end);
                at = end;
                Some(value)
            }
        };
        fields.push((oid, value));
    }
    if at == record.len() {
        Ok(fields)
    } else {
        Err(ImageError::Malformed)
    }
}

/// The reverse of [`split_record`].
pub fn join_record<'a>(fields: impl ExactSizeIterator<Item = (u32, &'a Value)>) -> Vec<u8> {
    // The counts fit, because PostgreSQL has sent them in this format.
    let mut record = (fields.len() as i32).to_be_bytes().to_vec();
    for (type_oid, value) in fields {
        record.extend(type_oid.to_be_bytes());
        record.extend(
            value
                .as_ref()
                .map_or(-1, |bytes| bytes.len() as i32)
                .to_be_bytes(),
        );
        record.extend(value.iter().flatten());
    }
    record
}

fn take_i32(record: &Bytes, at: &mut usize) -> Result<i32, ImageError> {
    let bytes = record.get(*at..*at + 4).ok_or(ImageError::Malformed)?;
    *at += 4;
    Ok(i32::from_be_bytes(
        bytes.try_into().expect("the slice has four bytes"),
    ))
}

/// Gives the fields of a query that [leaves out](Table::left_out) values the form that the capture would.
/// Its columns are followed by the type of what comes after them, which shows that their number is right.
fn unwrap_fields(table: &Table, fields: &mut Vec<(u32, Value)>) -> Result<(), ImageError> {
    const VOID: u32 = 2278;
    let end = 1 + table.columns.len();
    if end >= fields.len() || fields.remove(end).1.as_deref() != Some(&VOID.to_be_bytes()) {
        return Err(ImageError::ColumnsChanged);
    }
    for &column in &table.left_out {
        fields[1 + column] = match &fields[1 + column].1 {
            Some(record) => split_record(record)?.pop().ok_or(ImageError::Malformed)?,
            None => (LEFT_OUT_TYPE, None),
        };
    }
    Ok(())
}

/// Lets the images of an updated row supply each other with the values that only one has left out.
pub fn complete_pair(before: &mut Option<RowImage>, after: &mut Option<RowImage>) {
    if let (Some(before), Some(after)) = (before, after) {
        before.complete_from(after);
        after.complete_from(before);
    }
}

impl RowImage {
    /// The positions of the values that were [left out](left_out).
    pub fn left_out(&self) -> impl Iterator<Item = usize> {
        (0..self.values.len()).filter(|&position| is_left_out(&self.values[position]))
    }

    /// Takes the values that were left out from `other`, an image of the same row.
    pub fn complete_from(&mut self, other: &Self) {
        for (value, known) in self.values.iter_mut().zip(&other.values) {
            if is_left_out(value) {
                value.clone_from(known);
            }
        }
    }

    /// Decodes the record that a rewritten statement returns for a row: its `tableoid`, all
    /// columns, the text forms of some columns, the values computed for lock keys, and a flag that
    /// says whether other sessions would read the text forms the same way.
    pub fn decode(table: &Table, record: &[u8]) -> Result<Self, ImageError> {
        let mut fields = split_record(record)?;
        if !table.left_out.is_empty() {
            unwrap_fields(table, &mut fields)?;
        }
        let texts = table.columns.iter().filter(|c| c.as_text).count();
        let style = usize::from(texts > 0);
        let computed = table.computed.len();
        if fields.len() != 1 + table.columns.len() + texts + computed + style {
            return Err(ImageError::ColumnsChanged);
        }
        if texts > 0 && !matches!(fields.pop(), Some((_, Some(same))) if same[..] == [1]) {
            return Err(ImageError::OtherStyle);
        }
        let computed = fields.split_off(fields.len() - computed);
        let mut text_forms = fields.split_off(1 + table.columns.len()).into_iter();
        let mut fields = fields.into_iter();
        let oid = fields.next().and_then(|(_, value)| value);
        let is_oid = |known: &u32| oid.as_deref() == Some(&known.to_be_bytes()[..]);
        if !table.storage.iter().any(is_oid) {
            return Err(ImageError::OtherTable);
        }
        let mut values = Vec::with_capacity(table.columns.len() + computed.len());
        for (column, (type_oid, value)) in table.columns.iter().zip(fields) {
            if type_oid == LEFT_OUT_TYPE {
                values.push(left_out());
                continue;
            }
            if type_oid != column.type_oid {
                return Err(ImageError::ColumnsChanged);
            }
            values.push(if column.as_text {
                text_forms.next().and_then(|(_, text)| text)
            } else {
                value
            });
        }
        values.extend(computed.into_iter().map(|(_, value)| value));
        Ok(Self { values })
    }

    /// The approximate size in memory, in bytes.
    pub fn size(&self) -> usize {
        self.values
            .iter()
            .map(|v| 8 + v.as_ref().map_or(0, Bytes::len))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn binary_record_is_split_into_typed_values_unless_malformed() {
        let record = [
            &2_i32.to_be_bytes()[..],
            &23_u32.to_be_bytes(),
            &4_i32.to_be_bytes(),
            &7_i32.to_be_bytes(),
            &25_u32.to_be_bytes(),
            &(-1_i32).to_be_bytes(),
        ]
        .concat();
        let fields = split_record(&record).expect("a record");
        assert_eq!(
            fields,
            [(23, Some(Bytes::from_static(&[0, 0, 0, 7]))), (25, None)]
        );
        assert_eq!(
            split_record(&record[..record.len() - 1]),
            Err(ImageError::Malformed)
        );
        assert_eq!(split_record(&[0xff; 12]), Err(ImageError::Malformed));
    }

    proptest! {
        #[test]
        fn splitting_random_bytes_as_a_record_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = split_record(&bytes);
        }
    }
}
