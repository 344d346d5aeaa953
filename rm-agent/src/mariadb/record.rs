//! Sends an undo record to MariaDB.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use sqlx::{MySqlConnection, Row as _};

use crate::error::Error;

/// The size from which a record is sent as base64, which is shorter than hex but slower to decode.
const LARGE: usize = 1024 * 1024;

/// An upper bound for the size of the SQL that is sent together with the undo record at commit.
const MESSAGE_OVERHEAD: usize = 4 * 1024;

/// The undo record as an SQL expression.
pub(super) fn literal(record: &[u8]) -> String {
    if record.len() < LARGE {
        return hex(record);
    }
    format!("FROM_BASE64('{}')", BASE64_STANDARD.encode(record))
}

/// Bytes as a hex literal.
pub(super) fn hex(bytes: &[u8]) -> String {
    format!("X'{}'", hex::encode(bytes))
}

/// The length of the result of [`literal`].
fn length(record: &[u8]) -> usize {
    match record.len() {
        bytes if bytes < LARGE => 2 * bytes + 3,
        bytes => bytes.div_ceil(3) * 4 + 15,
    }
}

/// Checks that a message with a record and its keys fits into `max_allowed_packet`. Otherwise the
/// database would close the connection, and the outcome of the commit would be unknown.
pub(super) async fn check_fits(
    connection: &mut MySqlConnection,
    values: [&[u8]; 2],
) -> Result<(), Error> {
    let length = values.into_iter().map(length).sum::<usize>();
    // Skip the query for small records: in practice, no server has a `max_allowed_packet` this low.
    if length < LARGE / 2 {
        return Ok(());
    }
    let max_packet = sqlx::raw_sql("SELECT CAST(@@max_allowed_packet AS SIGNED) LIMIT 1")
        .fetch_one(connection)
        .await
        .and_then(|row| row.try_get::<i64, _>(0))
        .map_err(Error::database("querying max_allowed_packet"))?;
    let (max_packet, length) = (
        usize::try_from(max_packet).unwrap_or(usize::MAX),
        length + MESSAGE_OVERHEAD,
    );
    if length <= max_packet {
        return Ok(());
    }
    Err(Error::TooLarge {
        what: format!(
            "the packet that carries the branch's undo record ({length} bytes; you can raise \
             MariaDB's max_allowed_packet)"
        ),
        limit: max_packet,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_undo_records_are_sent_as_base64() {
        let small = literal(&[0, 255]);
        assert_eq!(small, "X'00ff'");
        for (rest, end) in [(0, "AAAA')"), (1, "AA==')"), (2, "AAA=')")] {
            let record = vec![0; LARGE / 3 * 3 + 3 + rest];
            let text = literal(&record);
            assert!(text.starts_with("FROM_BASE64('AAAA"));
            assert!(text.ends_with(end), "{}", &text[text.len() - 10..]);
            assert_eq!(text.len(), length(&record));
        }
        let mut record = vec![0; LARGE];
        record[..3].copy_from_slice(b"Man");
        assert!(literal(&record).starts_with("FROM_BASE64('TWFu"));
    }
}
