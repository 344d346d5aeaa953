//! Skips the spaces and comments at the start of SQL text.

/// Skips those of standard SQL. It keeps a comment that does not end, since inside a text that may
/// be part of a string.
#[must_use]
pub fn without_comments(mut sql: &[u8]) -> &[u8] {
    loop {
        sql = sql.trim_ascii_start();
        let end: &[u8] = match sql {
            [b'/', b'*', ..] => b"*/",
            [b'-', b'-', ..] => b"\n",
            _ => return sql,
        };
        let Some(rest) = after(sql, end) else {
            return sql;
        };
        sql = rest;
    }
}

/// Skips everything before a statement's first word, in any dialect. No statement begins with an
/// operator, so `#` can only be MySQL's comment here.
#[must_use]
pub fn without_leading_comments(mut sql: &[u8]) -> &[u8] {
    loop {
        sql = match without_comments(sql) {
            comment @ [b'#', ..] => after(comment, b"\n").unwrap_or_default(),
            // A vertical tab is a space in SQL, but not for `trim_ascii_start`.
            [b'\x0b', rest @ ..] => rest,
            [b'/', b'*', ..] | [b'-', b'-', ..] => return &[],
            statement => return statement,
        };
    }
}

fn after<'a>(sql: &'a [u8], end: &[u8]) -> Option<&'a [u8]> {
    let at = sql.windows(end.len()).position(|part| part == end)?;
    Some(&sql[at + end.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_and_unfinished_comments_are_skipped_only_before_a_statement() {
        for (sql, inside, leading) in [
            (
                " -- why\n/* who */ DELETE -- a",
                "DELETE -- a",
                "DELETE -- a",
            ),
            ("# why\n/* who */DELETE", "# why\n/* who */DELETE", "DELETE"),
            ("\x0b/* who */DELETE", "\x0b/* who */DELETE", "DELETE"),
            ("#> '{a}'", "#> '{a}'", ""),
            (" /* DELETE", "/* DELETE", ""),
            ("-- DELETE", "-- DELETE", ""),
        ] {
            let text = sql.as_bytes();
            assert_eq!(without_comments(text), inside.as_bytes(), "{sql}");
            assert_eq!(without_leading_comments(text), leading.as_bytes(), "{sql}");
        }
    }
}
