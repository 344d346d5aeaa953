//! Finds the table that a statement writes, for a message.

use super::{Syntax, Text};

const WRITES: [&str; 7] = [
    "insert", "replace", "update", "delete", "merge", "truncate", "copy",
];
const DEFINITIONS: [&str; 3] = ["create", "alter", "drop"];
/// The words that can stand between such a verb and its table.
const MODIFIERS: &str = "into from table only if not exists or replace ignore abort fail rollback \
                         low_priority high_priority delayed quick temp temporary unlogged";

/// The first table that a text writes, empties or defines, as the text spells it.
pub fn written_table(sql: &str, syntax: Syntax) -> Option<String> {
    let text = Text::of(sql, syntax)?;
    let modifiers = Vec::from_iter(MODIFIERS.split(' '));
    let begins_statement =
        |&index: &usize| index == 0 || ";()".chars().any(|it| text.is_symbol(index - 1, it));
    text.indexes().filter(begins_statement).find_map(|verb| {
        let first = (verb + 1..text.tokens.len()).find(|&it| !text.is(it, &modifiers))?;
        let is_of_table = (verb..first).any(|it| text.is(it, &["table"]));
        if !(text.is(verb, &WRITES) || text.is(verb, &DEFINITIONS) && is_of_table) {
            return None;
        }
        let last = first + if text.is_symbol(first + 1, '.') { 2 } else { 0 };
        text.name(last)?;
        Some(sql[text.tokens[first].span.start..text.tokens[last].span.end].to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_table_is_found_or_left_unknown() {
        for (sql, expected) in [
            (
                "/* why */ INSERT INTO shop.\"Item\" VALUES (1)",
                Some("shop.\"Item\""),
            ),
            ("INSERT OR REPLACE INTO item VALUES (1)", Some("item")),
            ("update only item set a = 1", Some("item")),
            ("SELECT 1; TRUNCATE item", Some("item")),
            ("DROP TABLE IF EXISTS item", Some("item")),
            (
                "WITH a AS (DELETE FROM item RETURNING 1) TABLE a",
                Some("item"),
            ),
            ("WITH a AS (SELECT 1) DELETE FROM item", Some("item")),
            ("DROP INDEX by_name", None),
            ("SELECT take(replace(a, '; delete from b', ''))", None),
            ("SELECT * FROM item FOR UPDATE NOWAIT", None),
            ("TRUNCATE shop.", None),
        ] {
            for syntax in [Syntax::Postgres, Syntax::MySql] {
                assert_eq!(written_table(sql, syntax).as_deref(), expected, "{sql}");
            }
        }
    }
}
