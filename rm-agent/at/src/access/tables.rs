//! Finds the places in a statement's tokens at which it names a table.

use super::{Syntax, Text};

/// The state within one pair of parentheses.
#[derive(Clone, Copy, Default)]
struct Level {
    /// It has a statement of its own, so FROM is no part of a call such as `extract(… FROM …)`.
    is_statement: bool,
    /// A comma is followed by a table.
    is_in_list: bool,
    has_join: bool,
}

/// The words that can precede a table's name.
pub(super) const FILLERS: [&str; 7] = [
    "from",
    "into",
    "only",
    "lateral",
    "ignore",
    "low_priority",
    "quick",
];

impl Text<'_> {
    /// The indexes of the unqualified names. They include those of table functions.
    pub(super) fn table_places(&self) -> Vec<usize> {
        let (mut places, mut outer) = (Vec::new(), Vec::new());
        let (mut level, mut expects_table) = (Level::default(), false);
        for index in self.indexes() {
            let was_expected = std::mem::take(&mut expects_table);
            if self.is_symbol(index, '(') {
                outer.push(level);
                expects_table = was_expected;
                level = Level {
                    is_in_list: was_expected,
                    ..Level::default()
                };
            } else if self.is_symbol(index, ')') {
                level = outer.pop().unwrap_or_default();
            } else if self.is_symbol(index, ',') {
                expects_table = level.is_in_list;
            } else if was_expected && self.precedes_table(index) {
                expects_table = true;
            } else if was_expected && !self.is(index, &["select", "values", "with", "table"]) {
                places.push(index);
            } else if !self.is_symbol(index.wrapping_sub(1), '.') {
                expects_table = self.read_keyword(index, &mut level);
            }
        }
        places
    }

    /// Whether a token is a filler, or part of a table's qualifier.
    pub(super) fn precedes_table(&self, index: usize) -> bool {
        self.is(index, &FILLERS) || self.is_symbol(index, '.') || self.is_symbol(index + 1, '.')
    }

    /// Returns whether a table follows.
    fn read_keyword(&self, index: usize, level: &mut Level) -> bool {
        let follows = |words: &[&str]| self.is(index.wrapping_sub(1), words);
        let is_join = self.is(index, &["join", "straight_join"]) && !follows(&["select", "for"]);
        let is_update = self.is(index, &["update"]) && !follows(&["for", "key", "do"]);
        let begins_list = is_join
            || is_update
            || self.is(index, &["from"]) && level.is_statement && !follows(&["distinct"])
            || self.is(index, &["using"]) && !(level.has_join && self.is_symbol(index + 1, '('));
        // Elsewhere, WITH is part of the list, as in WITH ORDINALITY or a cast to a type WITH TIME ZONE.
        let begins_query = self.is(index, &["with"]) && self.is_symbol(index.wrapping_sub(1), '(');
        let ends_list = begins_query
            || self.is(index, &["select", "where", "set", "values", "returning"])
                && !follows(&["as"])
            || self.is(index + 1, &["by"]) && !follows(&["for"])
            || self.is(index, &["for"]) && self.is(index + 1, &["update", "share", "no", "key"]);
        level.is_statement |= is_update || self.is(index, &["select", "delete"]);
        level.has_join |= is_join;
        level.is_in_list = begins_list || level.is_in_list && !ends_list;
        // On SQLite, `IN table` is short for a subquery.
        let is_membership = self.syntax == Syntax::Sqlite
            && self.is(index, &["in"])
            && !self.is_symbol(index + 1, '(');
        begins_list || is_membership || self.is(index, &["into", "table"])
    }
}
