//! Judges a statement by its words alone, in any dialect and without parsing it.

use accede_writes::sql_comments;

/// Judges by keywords whether a statement is meant to write. A function's writes do not count.
pub(crate) fn may_write(sql: &str) -> bool {
    const WRITES: [&str; 9] = [
        "INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE", "TRUNCATE", "CALL", "DO", "COPY",
    ];
    let mut words = words(without_leading_comments(sql));
    let first = words.next().unwrap_or_default();
    if !first.eq_ignore_ascii_case("WITH") {
        return is_one_of(first, &WRITES);
    }
    let mut previous = first;
    words.any(|word| {
        let locks = is_one_of(std::mem::replace(&mut previous, word), &["FOR", "KEY"]);
        !locks && is_one_of(word, &WRITES[..4])
    })
}

/// Whether a text begins with one of these keywords.
pub(crate) fn begins_with(sql: &str, keywords: &[&str]) -> bool {
    let first = words(without_leading_comments(sql)).next();
    first.is_some_and(|word| is_one_of(word, keywords))
}

/// Whether one of these words occurs anywhere in a text, even in a string.
pub(crate) fn mentions(sql: &str, keywords: &[&str]) -> bool {
    words(sql).any(|word| is_one_of(word, keywords))
}

pub(crate) fn words(sql: &str) -> impl Iterator<Item = &str> {
    let words = sql.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.filter(|word| !word.is_empty())
}

pub(crate) fn is_one_of(word: &str, keywords: &[&str]) -> bool {
    keywords
        .iter()
        .any(|keyword| keyword.eq_ignore_ascii_case(word))
}

pub(crate) fn without_leading_comments(sql: &str) -> &str {
    let statement = sql_comments::without_leading_comments(sql.as_bytes());
    &sql[sql.len() - statement.len()..]
}

#[cfg(test)]
mod tests {
    use super::may_write;

    #[test]
    fn writes_are_recognized_by_their_keywords() {
        for (sql, expected) in [
            ("\n  update t SET a = 1", true),
            ("-- why\n/* who */INSERT INTO t VALUES (1)", true),
            ("WITH gone AS (DELETE FROM t RETURNING *) SELECT 1", true),
            (
                "WITH a AS (SELECT updated FROM t FOR NO KEY UPDATE) TABLE a",
                false,
            ),
            ("SELECT * FROM t FOR UPDATE", false),
            ("ROLLBACK TO a", false),
            ("/* DELETE", false),
        ] {
            assert_eq!(may_write(sql), expected, "{sql}");
        }
    }
}
