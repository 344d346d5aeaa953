//! Blanks out PostgreSQL syntax that the parser does not understand.

use std::ops::Range;

use super::analysis::Reader;
use crate::token::TokenKind;

impl Reader<'_> {
    /// Returns the spans of subscripts in assignment targets: `SET d['a'] = …` assigns the column
    /// `d`. Subscripts with a call are kept, so that the search for functions sees and refuses
    /// them.
    pub(crate) fn subscripts(&self) -> Vec<Range<usize>> {
        let mut spans = Vec::new();
        let mut in_target = false;
        let mut index = 0;
        while let Some(token) = self.tokens.get(index) {
            index += 1;
            if token.depth > 0 {
                continue;
            }
            if token.is_word(self.sql, "SET") || token.is_symbol(',') {
                in_target = true;
            } else if token.is_symbol('=') || token.is_word(self.sql, "WHERE") {
                in_target = false;
            } else if token.is_symbol('[') && in_target {
                let rest = &self.tokens[index..];
                let Some(length) = rest.iter().position(|t| t.depth == 0) else {
                    break;
                };
                if !rest[..length].iter().any(|t| t.is_symbol('(')) {
                    spans.push(token.span.start..rest[length].span.end);
                }
                index += length + 1;
            }
        }
        match self.find(0, "SET") {
            Some(set) => {
                spans.retain(|span| span.start > self.tokens[set].span.start);
                spans
            }
            None => Vec::new(),
        }
    }

    /// Returns the spans of `U&` and `UESCAPE '…'` around Unicode strings. With those blanked out,
    /// the parser sees ordinary strings.
    pub(crate) fn unicode_marks(&self) -> Vec<Range<usize>> {
        let mut spans = Vec::new();
        for (index, token) in self.tokens.iter().enumerate() {
            let start = token.span.start;
            if token.kind == TokenKind::Text && self.sql[start..].starts_with(['u', 'U']) {
                spans.push(start..start + 2);
                if self.word_at(index + 1, "UESCAPE")
                    && let [word, escape, ..] = &self.tokens[index + 1..]
                {
                    spans.push(word.span.start..escape.span.end);
                }
            }
        }
        spans
    }
}

#[cfg(test)]
mod tests {
    use super::super::analysis::analyse;
    use crate::statement::Analysis;

    fn assigned(sql: &str) -> Vec<String> {
        match analyse(sql) {
            Ok(Analysis::Write(write)) => write.assigned,
            other => panic!("{sql}: {other:?}"),
        }
    }

    #[test]
    fn subscripted_assignment_counts_as_assigning_the_column() {
        for (sql, columns) in [
            (
                "UPDATE t SET d['a'] = '1', e = a[1], f[1][2:3] = $1 WHERE g[1] = 2",
                "d e f",
            ),
            ("UPDATE t SET d['a']['b'] = d['c'] RETURNING d['a']", "d"),
            (
                "INSERT INTO t VALUES (ARRAY[1]) ON CONFLICT (id) DO UPDATE SET d['a'] = '1'",
                "d",
            ),
        ] {
            assert_eq!(assigned(sql).join(" "), columns, "{sql}");
        }
        analyse("UPDATE t SET d[writes()] = '1'").expect_err("the subscript calls a function");
    }

    #[test]
    fn unicode_escape_strings_are_accepted() {
        for sql in [
            r"UPDATE t SET a = U&'d\0061t\+000061' WHERE b = u&'it''s'",
            "UPDATE t SET a = U&'d!0061t' UESCAPE '!', b = 'U&'",
            "INSERT INTO t VALUES (U&'x')",
        ] {
            assigned(sql);
        }
        analyse("UPDATE t SET U&\"a\" = 1").expect_err("U& identifiers are refused");
    }
}
