//! Recognizes the repeat of a local transaction that a conflict has rolled back.
//!
//! A retry may find nothing left to write, so its writes cannot prove it. But it begins as the lost
//! attempt did, while code that has ignored the conflict goes on to other tables. So any statement on
//! the table of the attempt's first statement, or on one that the attempt wrote, counts as the repeat.
//! If the attempt has named no table, the function or procedure that it last called takes that place.

use std::hash::{DefaultHasher, Hasher as _};

use crate::sql_comments::without_leading_comments;

const WRITES: [&str; 6] = ["insert", "update", "delete", "merge", "replace", "with"];
const INTRODUCE_TABLE: [&str; 3] = ["from", "into", "update"];
const MODIFIERS: [&str; 3] = ["only", "ignore", "low_priority"];

/// What a local transaction's repeat is recognized by, as [`subject_of`] gives it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    tables: Vec<u64>,
    /// Not the first call, which may be one that begins all transactions, as for row-level security.
    last_call: Option<u64>,
}

impl Footprint {
    /// Notes a statement that is about to run.
    pub fn note(&mut self, sql: &[u8]) {
        let is_write = || {
            words(sql)
                .next()
                .is_some_and(|verb| is_one_of(verb, &WRITES))
        };
        if !self.tables.is_empty() && !is_write() {
            return;
        }
        match table_of(sql) {
            Some(table) if self.tables.contains(&table) => {}
            Some(table) => self.tables.push(table),
            None => self.last_call = call_of(sql).or(self.last_call),
        }
    }

    /// Returns `None` if no statement has named anything, so that no repeat could be recognized.
    #[must_use]
    pub fn subjects(&self) -> Option<Vec<u64>> {
        if self.tables.is_empty() {
            self.last_call.map(|call| vec![call])
        } else {
            Some(self.tables.clone())
        }
    }
}

/// Hashes the name of a statement's first table, or else of the function or procedure that it calls.
#[must_use]
pub fn subject_of(sql: &[u8]) -> Option<u64> {
    table_of(sql).or_else(|| call_of(sql))
}

fn call_of(sql: &[u8]) -> Option<u64> {
    let sql = without_leading_comments(sql);
    let before_arguments = &sql[..sql.iter().position(|byte| *byte == b'(')?];
    let mut words = words(before_arguments);
    words
        .next()
        .filter(|verb| is_one_of(verb, &["select", "call", "do"]))?;
    words.last().map(hash)
}

fn table_of(sql: &[u8]) -> Option<u64> {
    let mut words = words(sql).skip_while(|word| !is_one_of(word, &INTRODUCE_TABLE));
    let mut name = words.nth(1)?;
    while is_one_of(name, &MODIFIERS) || is_one_of(name, &["select"]) {
        if is_one_of(name, &["select"]) {
            words.find(|word| is_one_of(word, &["from"]))?;
        }
        name = words.next()?;
    }
    Some(hash(name))
}

/// Leaves out the name's schema and quotes.
fn hash(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for byte in name.rsplit(|byte| *byte == b'.').next().unwrap_or(name) {
        if !b"\"`".contains(byte) {
            hasher.write_u8(byte.to_ascii_lowercase());
        }
    }
    hasher.finish()
}

fn words(sql: &[u8]) -> impl Iterator<Item = &[u8]> {
    without_leading_comments(sql)
        .split(|byte| byte.is_ascii_whitespace() || b"(),;".contains(byte))
        .filter(|word| !word.is_empty())
}

/// Whether a word is one of these keywords, in any case.
#[must_use]
pub fn is_one_of(word: &[u8], known: &[&str]) -> bool {
    let mut known = known.iter();
    known.any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_of_one_table_have_the_same_hash() {
        let stock = table_of(b"UPDATE stock SET units = 1").expect("it has a table");
        for sql in [
            "/* from sale */ SELECT units FROM shop.\"Stock\" s, sale FOR UPDATE",
            "SELECT count(*) FROM (SELECT 1 FROM `stock` LIMIT 1) AS found",
            "UPDATE ONLY stock SET units = 2",
            "insert ignore into stock(id) select id from sale",
            "DELETE FROM stock",
        ] {
            assert_eq!(table_of(sql.as_bytes()), Some(stock), "{sql}");
        }
        assert_ne!(
            table_of(b"INSERT INTO sale (stock) VALUES (1)"),
            Some(stock)
        );
        assert_eq!(table_of(b"SELECT 1"), None);
    }

    #[test]
    fn footprint_has_the_first_table_and_those_that_were_written() {
        let mut footprint = Footprint::default();
        footprint.note(b"SELECT 1");
        assert_eq!(footprint.subjects(), None);
        footprint.note(b"SELECT set_config('app.tenant', '7', true)");
        footprint.note(b"CALL shop.take (1)");
        let call = subject_of(b"call take(2)").expect("it has a name");
        assert_eq!(footprint.subjects(), Some(vec![call]));
        let (first, write) = (b"SELECT * FROM stock", b"INSERT INTO sale VALUES (1)");
        for sql in [&first[..], b"SELECT * FROM customer", write, write] {
            footprint.note(sql);
        }
        let expected = [table_of(first), table_of(write)];
        assert_eq!(footprint.subjects(), expected.into_iter().collect());
    }
}
