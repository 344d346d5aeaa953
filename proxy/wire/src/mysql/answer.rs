//! Writes the client's answer to a statement that the agent has run, from the server's packets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Malformed, Part,
    packet::{Fields, is_set, put_number, put_string},
    response::status_offset,
    status,
};

/// An OK packet without warnings.
#[must_use]
pub fn ok(flags: u16) -> Vec<u8> {
    [&[0, 0, 0], &flags.to_le_bytes()[..], &[0, 0]].concat()
}

pub(super) fn eof(flags: u16, warnings: u16) -> Vec<u8> {
    [&[0xfe], &warnings.to_le_bytes()[..], &flags.to_le_bytes()].concat()
}

/// The row count of an OK packet.
#[must_use]
pub fn affected_rows(packet: &[u8]) -> Option<u64> {
    Fields(packet.strip_prefix(&[0])?).number().ok()
}

/// The first generated id and the row count of an OK packet.
#[must_use]
pub fn inserted_rows(packet: &[u8]) -> Option<(u64, u64)> {
    let mut fields = Fields(packet.strip_prefix(&[0])?);
    let count = fields.number().ok()?;
    Some((fields.number().ok()?, count))
}

/// An OK or EOF packet with other status flags.
///
/// # Errors
/// If it is no such packet.
pub fn with_flags(packet: &[u8], deprecates_eof: bool, flags: u16) -> Result<Vec<u8>, Malformed> {
    let at = status_offset(packet, deprecates_eof)?;
    Ok([&packet[..at], &flags.to_le_bytes(), &packet[at + 2..]].concat())
}

/// The values of a text row.
///
/// # Errors
/// If the packet is no such row.
pub fn text_values(row: &[u8]) -> Result<Vec<Option<&[u8]>>, Malformed> {
    let mut fields = Fields(row);
    std::iter::from_fn(|| (!fields.0.is_empty()).then(|| fields.text_value())).collect()
}

/// Removes MariaDB's extended type from a column definition, because sqlx cannot read it.
///
/// # Errors
/// If the packet is no such definition.
pub fn without_extended_type(column: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut fields = Fields(column);
    // The catalog, the schema, and the table and the column with their aliases.
    for _ in 0..6 {
        fields.string()?;
    }
    let names = &column[..column.len() - fields.0.len()];
    fields.string()?;
    Ok([names, fields.0].concat())
}

/// How to turn the response to the agent's statement into the answer to the client's.
#[derive(Clone, Debug, Default)]
pub struct Correction {
    /// The number of trailing columns to cut. If no column is left, the answer is an OK packet.
    pub added_columns: usize,
    /// The positions of the rows to leave out.
    pub skipped_rows: BTreeSet<usize>,
    /// The row count of an OK packet.
    pub affected_rows: u64,
    /// The generated key of an OK packet.
    pub last_insert_id: u64,
    /// The number of warnings that the client's statement has caused.
    pub warnings: u16,
    /// The status flags that replace [`status::OF_SESSION`] and [`status::MORE_RESULTS`].
    pub flags: u16,
    /// The rows are in the binary protocol.
    pub is_binary: bool,
    /// The client's capability.
    pub deprecates_eof: bool,
}

impl Correction {
    /// Returns the packets of the answer. An empty response stands for a plain OK packet.
    ///
    /// # Errors
    /// If the response is not one result.
    pub fn apply(&self, response: &[(Part, Bytes)]) -> Result<Vec<Vec<u8>>, Malformed> {
        let of = |wanted| response.iter().filter(move |part| part.0 == wanted);
        let columns: Vec<&Bytes> = of(Part::Column).map(|part| &part.1).collect();
        let plain = (Part::Ok, ok(0).into());
        let (part, end) = response.last().unwrap_or(&plain);
        let mut rest = Fields(&end[status_offset(end, false)?..]);
        let mut flags = rest.u16()? & !(status::OF_SESSION | status::MORE_RESULTS) | self.flags;
        if *part != Part::Ok {
            // The changes that it announces were not kept.
            flags &= !status::SESSION_STATE_CHANGED;
        }
        let kept = columns.len().saturating_sub(self.added_columns);
        if kept == 0 {
            let info = if *part == Part::Ok {
                rest.0.get(2..)
            } else {
                None
            };
            return Ok(vec![self.ok(flags, info.unwrap_or_default())]);
        }
        let mut packets = vec![Vec::new()];
        put_number(&mut packets[0], kept as u64);
        packets.extend(columns[..kept].iter().map(|column| column.to_vec()));
        packets.extend((!self.deprecates_eof).then(|| eof(flags, 0)));
        for (number, (_, row)) in of(Part::Row).enumerate() {
            if !self.skipped_rows.contains(&number) {
                packets.push(if self.is_binary {
                    cut_binary(row, &columns, kept)?
                } else {
                    cut_text(row, kept)?
                });
            }
        }
        packets.push(if self.deprecates_eof {
            [
                [0xfe, 0, 0].as_slice(),
                &flags.to_le_bytes(),
                &self.warnings.to_le_bytes(),
            ]
            .concat()
        } else {
            eof(flags, self.warnings)
        });
        Ok(packets)
    }

    /// `rest` is the info text, such as "Rows matched: 1  Changed: 1  Warnings: 0", and the changes
    /// of the session's state.
    fn ok(&self, flags: u16, rest: &[u8]) -> Vec<u8> {
        let mut packet = vec![0];
        put_number(&mut packet, self.affected_rows);
        put_number(&mut packet, self.last_insert_id);
        packet.extend(flags.to_le_bytes());
        packet.extend(self.warnings.to_le_bytes());
        let mut fields = Fields(rest);
        let info = fields
            .string()
            .ok()
            .and_then(|info| str::from_utf8(info).ok());
        match info.and_then(|info| info.rsplit_once("Warnings: ")) {
            Some((counts, _)) => {
                let info = format!("{counts}Warnings: {}", self.warnings);
                put_string(&mut packet, info.as_bytes());
                packet.extend(fields.0);
            }
            None => packet.extend(rest),
        }
        packet
    }
}

fn cut_text(row: &[u8], kept: usize) -> Result<Vec<u8>, Malformed> {
    let mut fields = Fields(row);
    for _ in 0..kept {
        fields.text_value()?;
    }
    Ok(row[..row.len() - fields.0.len()].to_vec())
}

fn cut_binary(row: &[u8], columns: &[&Bytes], kept: usize) -> Result<Vec<u8>, Malformed> {
    // The first two bits of the NULL bitmap are unused.
    let bitmap_bytes = |columns: usize| (columns + 2).div_ceil(8);
    let mut fields = Fields(row);
    fields.bytes(1)?;
    let nulls = fields.bytes(bitmap_bytes(columns.len()))?;
    let mut cut = vec![0; 1 + bitmap_bytes(kept)];
    for (bit, column) in (2..).zip(&columns[..kept]) {
        if is_set(nulls, bit) {
            cut[1 + bit / 8] |= 1 << (bit % 8);
        } else {
            // Flags, decimals and a filler follow the type.
            let kind = column.iter().nth_back(5).ok_or(Malformed)?;
            cut.extend(fields.binary_value(*kind)?);
        }
    }
    Ok(cut)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(rows: &[&[u8]]) -> Vec<(Part, Bytes)> {
        let column = |kind| (Part::Column, vec![kind, 0, 0, 0, 0, 0].into());
        let mut parts = vec![column(0x03), column(0xfd), column(0xfd)];
        parts.extend(rows.iter().map(|row| (Part::Row, row.to_vec().into())));
        parts.push((Part::End, eof(status::IN_TRANSACTION, 9).into()));
        parts
    }

    #[test]
    fn added_columns_and_skipped_rows_are_cut_in_both_protocols() {
        let mut correction = Correction {
            added_columns: 1,
            skipped_rows: [0].into(),
            flags: status::AUTOCOMMIT,
            ..Correction::default()
        };
        let end = eof(status::AUTOCOMMIT, 0);
        let answer = correction.apply(&result(&[b"", b"\x017\xfb\x01k"]));
        assert_eq!(
            answer.expect("valid")[4..],
            [b"\x017\xfb".to_vec(), end.clone()]
        );
        correction.is_binary = true;
        let answer = correction.apply(&result(&[b"", &[0, 0b11000, 7, 0, 0, 0]]));
        assert_eq!(
            answer.expect("valid")[4..],
            [vec![0, 0b01000, 7, 0, 0, 0], end]
        );
    }

    #[test]
    fn result_with_only_added_columns_becomes_an_ok_packet() {
        let correction = Correction {
            added_columns: 3,
            affected_rows: 2,
            last_insert_id: 300,
            warnings: 1,
            ..Correction::default()
        };
        let expected = vec![0, 2, 0xfc, 44, 1, 0, 0, 1, 0];
        assert_eq!(correction.apply(&result(&[])), Ok(vec![expected]));
    }
}
