//! Tells the writes to one table from those to another, by the start of their text.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hasher as _},
};

pub(crate) use accede_writes::sql_comments::without_comments;
use accede_writes::{repeats::is_one_of, sql_comments::without_leading_comments};

use crate::limits::TARGET_BYTES;

const VERBS: [&str; 5] = ["insert", "update", "delete", "merge", "replace"];
const BEFORE_TABLE: [&str; 5] = ["into", "from", "only", "ignore", "low_priority"];

/// The tables of a local transaction's writes, each as [`of`] gives it.
pub type Targets = BTreeSet<u64>;

/// Hashes the table that a statement writes, and whether it deletes. If it shows no table, as a CALL
/// does, this hashes the text before its first value.
#[must_use]
pub fn of(sql: &[u8]) -> u64 {
    let sql = without_leading_comments(sql);
    let head = &sql[..sql.len().min(TARGET_BYTES)];
    let before_values = || head.split(|byte| b"('=<>".contains(byte)).next();
    let mut hasher = DefaultHasher::new();
    let (deletes, name) = table(head).unwrap_or_else(|| (false, before_values().unwrap_or(head)));
    hasher.write_u8(deletes.into());
    for byte in name {
        if !b"\"`".contains(byte) {
            hasher.write_u8(byte.to_ascii_lowercase());
        }
    }
    hasher.finish()
}

/// The table that a statement writes, empties or drops, if the start of its text shows that.
#[must_use]
pub fn name(sql: &[u8]) -> Option<String> {
    let sql = without_leading_comments(sql);
    let head = &sql[..sql.len().min(TARGET_BYTES)];
    let of_other_statement = || {
        let starts = ["truncate", "copy", "table"];
        let mut words = words(head).skip_while(|word| !is_one_of(word, &starts));
        words.find(|word| !is_one_of(word, &starts) && !is_one_of(word, &["only", "if", "exists"]))
    };
    let name = table(head).map(|(_, name)| name);
    let name = name.or_else(of_other_statement)?;
    Some(String::from_utf8_lossy(name).replace(['"', '`', ','], ""))
}

fn words(sql: &[u8]) -> impl Iterator<Item = &[u8]> {
    sql.split(|byte| byte.is_ascii_whitespace() || b"();".contains(byte))
        .filter(|word| !word.is_empty())
}

/// Whether the first write is a DELETE, and the name of its table without the schema.
fn table(sql: &[u8]) -> Option<(bool, &[u8])> {
    let mut words = words(sql);
    let mut verb = words.next()?;
    if is_one_of(verb, &["with"]) {
        verb = words.find(|word| is_one_of(word, &VERBS))?;
    } else if !is_one_of(verb, &VERBS) {
        return None;
    }
    let name = words.find(|word| !is_one_of(word, &BEFORE_TABLE))?;
    let name = name.rsplit(|byte| *byte == b'.').next()?;
    Some((is_one_of(verb, &["delete"]), name))
}

#[cfg(test)]
mod tests {
    #[test]
    fn name_is_that_of_the_written_table() {
        for (sql, expected) in [
            (
                "/* c */ INSERT INTO shop.\"Sale\"(id) VALUES (1)",
                Some("Sale"),
            ),
            ("TRUNCATE TABLE ONLY sale, item", Some("sale")),
            ("COPY sale (id) FROM STDIN", Some("sale")),
            ("DROP TABLE IF EXISTS `sale`", Some("sale")),
            ("CALL sell(1)", None),
        ] {
            assert_eq!(super::name(sql.as_bytes()).as_deref(), expected, "{sql}");
        }
    }

    #[test]
    fn writes_have_the_same_target_only_if_they_write_the_same_table() {
        let of = |sql: &str| super::of(sql.as_bytes());
        let sale = of("INSERT INTO sale VALUES (1, 99)");
        for same in [
            "insert into \"sale\"(id) values (1)",
            "/* update item */ -- delete\n UPDATE ONLY shop.sale SET coupon = NULL",
            "# restock (nightly)\nUPDATE sale SET coupon = NULL",
            "REPLACE `shop`.`Sale` SET id = 1",
            "WITH new AS (SELECT 1) MERGE INTO sale USING new ON true WHEN MATCHED THEN DELETE",
        ] {
            assert_eq!(of(same), sale, "{same}");
        }
        assert_ne!(of("INSERT INTO item SELECT * FROM sale"), sale);
        assert_ne!(of("DELETE FROM sale"), sale);
        assert_eq!(of("CALL sell(1)"), of("CALL sell(2)"));
        assert_ne!(of("CALL sell(1)"), of("CALL refund(1)"));
    }
}
