//! Reads a segment's records in order and inspects the bytes after them.

use std::path::Path;

use super::format::{
    self, ALIGN, HEADER_BYTES, Kind, NUMBER_LIMIT, Parsed, ParsedRecord, PrefixChecksums, Record,
    Salt, VERSION,
};
use super::locations::WrittenEntry;
use super::memory::Memory;
use super::{LogEntry, Mark, Vote};
use crate::error::OpenError;

const BLANK_PAGE: &[u8] = &[0; 4096];

/// The result of scanning a segment.
#[derive(Debug)]
pub(crate) struct Scan {
    /// Offset just past the last valid record.
    pub(crate) end: usize,
    /// Whether the segment ends with a seal record.
    pub(crate) sealed: bool,
    /// The highest entry index in the segment, including truncated entries.
    pub(crate) highest: Option<u64>,
    /// Why no record could be read at `end`.
    pub(crate) why: &'static str,
}

/// Applies the records of a segment to `memory`.
pub(crate) fn replay(
    content: &[u8],
    path: &Path,
    generation: u64,
    memory: &mut Memory,
) -> Result<Scan, OpenError> {
    let salt = Salt::new(memory.cluster(), generation);
    let mut scan = Scan {
        end: HEADER_BYTES as usize,
        sealed: false,
        highest: None,
        why: "",
    };
    loop {
        let found = match format::parse(content, scan.end, salt) {
            Parsed::Record(found) => found,
            Parsed::Newer(version) => {
                return Err(OpenError::NewerVersion {
                    file: path.to_path_buf(),
                    found: version,
                    supported: u32::from(VERSION),
                });
            }
            Parsed::Bad(why) => {
                scan.why = why;
                return Ok(scan);
            }
        };
        let offset = scan.end;
        scan.end = found.next;
        if found.record.kind == Kind::Seal {
            scan.sealed = true;
            return Ok(scan);
        }
        if found.record.kind.is_entry() {
            scan.highest = scan.highest.max(Some(found.record.index));
        }
        apply(&found, offset, generation, memory).map_err(|what| OpenError::DamagedMiddle {
            file: path.to_path_buf(),
            offset: offset as u64,
            what,
        })?;
    }
}

fn apply(
    found: &ParsedRecord<'_>,
    offset: usize,
    generation: u64,
    memory: &mut Memory,
) -> Result<(), String> {
    let Record {
        kind,
        term,
        index,
        payload,
    } = found.record;
    let mark = Mark { term, index };
    if term >= NUMBER_LIMIT || (index >= NUMBER_LIMIT && kind != Kind::Vote) {
        return Err(format!("term {term} or index {index} is out of range"));
    }
    match kind {
        Kind::Command | Kind::Blank | Kind::Membership => {
            if memory.purged.is_some_and(|purged| index <= purged.index) {
                return Ok(());
            }
            memory.append(LogEntry::from(found.record))?;
            let bytes = (found.next - offset) as u32;
            memory.written(
                generation,
                &[WrittenEntry {
                    index,
                    term,
                    offset: offset as u32,
                    bytes,
                }],
            );
        }
        Kind::Vote => {
            let committed = payload == [1];
            memory.vote = Some(Vote {
                term,
                node: index,
                committed,
            });
        }
        Kind::Committed => memory.committed = memory.committed.max(Some(mark)),
        Kind::Purged => memory.purge(mark),
        Kind::Truncate => memory.truncate((payload == [1]).then_some(index)),
        Kind::Seal => {}
    }
    Ok(())
}

/// Searches a segment for valid records at or after the offset `from`, where parsing failed.
/// Returns the start offset of the latest write that any of them belongs to, and the end offset of
/// the last record.
pub(crate) fn last_batch(content: &[u8], from: usize, salt: Salt) -> Option<(u32, usize)> {
    let checksums = PrefixChecksums::new(content);
    let mut found = None;
    let mut offset = from.next_multiple_of(ALIGN);
    // A segment is preallocated, so most of it may be zeros, in which no record starts.
    let is_blank = |page: &&[u8]| *page == BLANK_PAGE;
    let blank_pages = content.rchunks(BLANK_PAGE.len()).take_while(is_blank);
    let end = content.len() - blank_pages.count() * BLANK_PAGE.len();
    while offset < end {
        if !checksums.is_record(offset, salt) {
            offset += ALIGN;
            continue;
        }
        match format::parse(content, offset, salt) {
            Parsed::Record(record) => {
                let latest = found.map_or(0, |(batch, _)| batch);
                found = Some((record.batch.max(latest), record.next.min(content.len())));
                offset = record.next;
            }
            Parsed::Newer(_) | Parsed::Bad(_) => offset += ALIGN,
        }
    }
    found
}

/// Returns whether any nonzero byte follows the header.
pub(crate) fn has_records(content: &[u8]) -> bool {
    content
        .get(HEADER_BYTES as usize..)
        .is_some_and(|rest| rest.iter().any(|byte| *byte != 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterId;

    /// Entry payloads can fill a segment with bytes that look like headers of long records.
    /// Checksumming each apparent record in full would take hours.
    #[test]
    fn scan_is_fast_when_every_offset_looks_like_a_long_record() {
        let mut content = vec![0; HEADER_BYTES as usize];
        let quarter = (1_u32 << 18).to_le_bytes();
        while content.len() < 1 << 20 {
            content.extend_from_slice(&[1, 1, 0, 0]);
            content.extend_from_slice(&quarter);
        }
        let salt = Salt::new(ClusterId(1), 1);
        assert_eq!(last_batch(&content, HEADER_BYTES as usize, salt), None);
    }
}
