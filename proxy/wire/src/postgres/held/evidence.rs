//! Lets a simple read prove, in its own round trip, that it has no writer to wait for.
//!
//! A transaction that changes or deletes a row leaves its id in the `xmax` of the old version. So the
//! proxy adds a column with the `xmax` of the rows that were read: the *evidence*. If all those
//! transactions had [`Ended`] before the read began, the client gets the result without that column.
//! Otherwise the result is discarded, and the read goes through the [probes](super::probe).

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::BytesMut;

use super::{Ended, Select};
use crate::{
    limits::{
        BUFFERED_BYTES, DOUBT_PAUSE, LONGEST_EVIDENCE_PAUSE, MAX_EVIDENCE_ROWS, MAX_EVIDENCE_TIME,
    },
    postgres::message::{self, backend},
};

const NAME: &str = "accede evidence";

/// A transaction that has locked a row before updating it leaves its id in the `xmax` of the new version
/// too. A read that sees that version is that transaction's own, or follows its commit. SQL cannot see
/// whether an `xmax` is a multixact's id, so it must not be a possible one. `@` stands for the table.
const IS_NOT_OWN_LOCK: &str = "@.xmax <> @.xmin OR pg_catalog.mxid_age(@.xmax) > 0";

/// The bytes that follow a column's name in a RowDescription, including the name's NUL.
const AFTER_NAME: usize = 19;

/// A query of one SELECT whose result depends on no rows but those that it returns or aggregates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Simple {
    /// A hash of the query without its values.
    pub shape: u64,
    /// The query aggregates all its rows into one.
    pub is_aggregate: bool,
}

impl Simple {
    /// What is inserted after the last result column of `select`. The value lists the number of
    /// rows, each `xmax`, and the age of the first multixact.
    pub(super) fn column(self, select: &Select, text: &[u8]) -> Vec<u8> {
        let (rows, template) = if self.is_aggregate {
            let ids = format!(
                "pg_catalog.array_agg(@.xmax) FILTER (WHERE @.xmax <> '0' AND ({IS_NOT_OWN_LOCK})), "
            );
            ("pg_catalog.count(*), ", ids)
        } else {
            (
                "1, ",
                format!("CASE WHEN {IS_NOT_OWN_LOCK} THEN @.xmax END, "),
            )
        };
        let parts: Vec<_> = template.split('@').map(str::as_bytes).collect();
        let ids = |(_, alias): &(String, Range<usize>)| parts.join(&text[alias.clone()]);
        // A refcursor is the same in text and binary format. It also cannot be sorted, so a wrong
        // position in ORDER BY remains an error.
        let end = format!("pg_catalog.mxid_age('1'))::pg_catalog.refcursor AS \"{NAME}\" ");
        [
            b", pg_catalog.concat_ws(' ', ",
            rows.as_bytes(),
            &select.tables.iter().flat_map(ids).collect::<Vec<_>>(),
            end.as_bytes(),
        ]
        .concat()
    }
}

/// What the evidence has shown so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No row has a writer to wait for.
    Free,
    /// A row may have one.
    InDoubt,
    /// The query has failed, raised a notice, or read too much to be run twice.
    Unsuitable,
}

impl Verdict {
    /// How many reads of the same shape should run without evidence, after one that took this long.
    pub(super) fn pause(self, elapsed: Duration) -> u32 {
        if self == Self::Unsuitable {
            LONGEST_EVIDENCE_PAUSE
        } else if elapsed > MAX_EVIDENCE_TIME {
            // A pause grows with the time lost, so that a busy machine causes only short ones.
            let millis = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
            millis.min(LONGEST_EVIDENCE_PAUSE)
        } else if self == Self::InDoubt {
            DOUBT_PAUSE
        } else {
            0
        }
    }
}

/// The withheld result of a read with evidence, without the added column.
#[derive(Debug)]
pub(super) struct Withheld {
    ended: Arc<Ended>,
    /// How much longer the query is than the client's. The client's encoding is taken to be UTF-8.
    pub(super) added_characters: usize,
    pub(super) verdict: Verdict,
    rows_read: u64,
    /// The body of the RowDescription.
    pub(super) description: Vec<u8>,
    /// The DataRow messages.
    pub(super) rows: BytesMut,
    /// The body of the CommandComplete.
    pub(super) tag: Option<BytesMut>,
}

impl Withheld {
    pub(super) fn new(ended: Arc<Ended>, added_characters: usize) -> Self {
        Self {
            ended,
            added_characters,
            verdict: Verdict::Free,
            rows_read: 0,
            description: Vec::new(),
            rows: BytesMut::new(),
            tag: None,
        }
    }

    /// Takes one of the server's responses to the read.
    pub(super) fn add(&mut self, tag: u8, body: &[u8]) {
        let is_suitable = match tag {
            backend::ROW_DESCRIPTION => self.add_description(body).is_some(),
            backend::DATA_ROW => {
                self.verdict != Verdict::Unsuitable && self.add_row(body).is_some()
            }
            backend::COMMAND_COMPLETE => {
                self.tag = Some(body.into());
                true
            }
            backend::NOTICE_RESPONSE => false,
            _ => true,
        };
        if !is_suitable {
            self.verdict = Verdict::Unsuitable;
        }
    }

    fn add_description(&mut self, body: &[u8]) -> Option<()> {
        let (count, columns) = all_but_one(body)?;
        let kept = columns.len().checked_sub(NAME.len() + AFTER_NAME)?;
        self.description = [&count.to_be_bytes(), &columns[..kept]].concat();
        Some(())
    }

    fn add_row(&mut self, body: &[u8]) -> Option<()> {
        let (count, values) = all_but_one(body)?;
        let mut last = values;
        for _ in 0..count {
            last = message::after_value(last)?;
        }
        let mut numbers = str::from_utf8(last.get(4..)?)
            .ok()?
            .split([' ', '{', ',', '}'])
            .filter_map(|word| word.parse::<i64>().ok());
        self.rows_read += u64::try_from(numbers.next()?).ok()?;
        let age = i32::try_from(numbers.next_back()?).ok()?;
        if self.rows_read > MAX_EVIDENCE_ROWS || self.rows.len() + body.len() > BUFFERED_BYTES {
            return None;
        }
        let next_multixact = age.cast_unsigned().wrapping_add(1);
        let is_free =
            |id| u32::try_from(id).is_ok_and(|id| self.ended.is_unlocked(id, next_multixact));
        if !numbers.all(is_free) {
            self.verdict = Verdict::InDoubt;
        }
        let kept = &values[..values.len() - last.len()];
        message::write(
            &mut self.rows,
            backend::DATA_ROW,
            &[&count.to_be_bytes(), kept],
        );
        Some(())
    }
}

/// The number of the client's columns in a RowDescription or a DataRow, and the rest of its body.
fn all_but_one(body: &[u8]) -> Option<(u16, &[u8])> {
    let (count, rest) = body.split_first_chunk()?;
    Some((u16::from_be_bytes(*count).checked_sub(1)?, rest))
}

/// The end of a Bind message, with a format for the added column if the client lists them all.
pub(super) fn with_result_format(parameters: &[u8]) -> Option<Vec<u8>> {
    let values = message::parameter_values(parameters)?;
    let (count, formats) = parameters[values.len()..].split_first_chunk()?;
    Some(match u16::from_be_bytes(*count) {
        0 | 1 => parameters.to_vec(),
        count => {
            let count = count.checked_add(1)?.to_be_bytes();
            [values, &count, formats, b"\0\0"].concat()
        }
    })
}
