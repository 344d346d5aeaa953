use super::*;
use crate::{image::RowImage, lock_key::named_keys, named::postgres::tests::table};

fn of(sql: &str) -> Access {
    Access::of(sql, Syntax::Postgres)
}

fn keys(sql: &str, parameters: &[Parameter]) -> Option<Vec<Vec<u8>>> {
    Some(of(sql).keys(sql, &table(), || parameters.to_vec())?.rows)
}

/// The lock key of a value in the primary key, which is column 0, or in the unique column 1.
fn lock_key(column: usize, value: i64) -> Vec<u8> {
    let mut values = vec![None; 3];
    values[column] = Some(value.to_be_bytes().to_vec().into());
    let keys = named_keys(&table(), &RowImage { values }).exclusive;
    keys.into_iter().next().expect("one key")
}

#[test]
fn literals_and_parameters_give_the_rows_lock_keys() {
    let seven = Some(vec![lock_key(0, 7)]);
    for sql in [
        "UPDATE t SET note = 1 WHERE id = 7",
        "update s.\"t\" as x set note = 1 where (x.id = '7') and note > 0",
        "DELETE FROM t WHERE 7 = id AND email = 3",
        "/* why */ SELECT note FROM t WHERE id = 7::bigint LIMIT 1 FOR UPDATE",
        "SELECT note FROM t WHERE id IN (7) FOR NO KEY UPDATE",
    ] {
        assert_eq!(keys(sql, &[]), seven, "{sql}");
    }
    let sql = "UPDATE t SET note = $1 WHERE id = $2";
    for value in [
        Parameter::Text(b"7".into()),
        Parameter::Binary(7_i32.to_be_bytes().into()),
    ] {
        assert_eq!(keys(sql, &[Parameter::Unknown, value]), seven);
    }
    assert_eq!(keys(sql, &[Parameter::Unknown, Parameter::Unknown]), None);
    let by_email = keys("DELETE FROM t WHERE email = -3", &[]);
    assert_eq!(by_email, Some(vec![lock_key(1, -3)]));
}

#[test]
fn several_rows_are_sorted_and_an_upsert_names_each_index() {
    let both = Some(vec![lock_key(0, 1), lock_key(0, 2)]);
    assert_eq!(keys("DELETE FROM t WHERE id IN (2, 1)", &[]), both);
    let array = [Parameter::Text(b"{2,1}".into())];
    assert_eq!(keys("DELETE FROM t WHERE id = ANY($1)", &array), both);
    let upsert = "INSERT INTO t (id, email) VALUES (1, 2) ON CONFLICT DO NOTHING";
    assert_eq!(
        keys(upsert, &[]),
        Some(vec![lock_key(0, 1), lock_key(1, 2)])
    );
}

#[test]
fn binary_keys_of_mysql_are_named() {
    for value in ["_binary'ab'", "UNHEX(?)", "uuid_to_bin('ab', 1)"] {
        let sql = format!("DELETE FROM t WHERE id = {value}");
        let parameters = || vec![Parameter::Text(b"ab".into())];
        let keys = Access::of(&sql, Syntax::MySql).keys(&sql, &table(), parameters);
        assert!(keys.is_some(), "{value}");
    }
}

#[test]
fn statement_that_names_no_row_or_does_not_wait_has_no_keys() {
    for sql in [
        "UPDATE t SET note = 1 WHERE note = 7",
        "UPDATE t SET note = 1 WHERE id > 7",
        "INSERT INTO t (id) VALUES (7)",
        "SELECT note FROM t WHERE id = 7",
        "SELECT note FROM t WHERE id = 7 FOR SHARE",
        "SELECT note FROM t WHERE id = 7 FOR UPDATE NOWAIT",
        "SELECT note FROM t WHERE id = 7 FOR UPDATE SKIP LOCKED",
    ] {
        assert_eq!(keys(sql, &[]), None, "{sql}");
    }
}

#[test]
fn simple_write_reads_only_through_its_functions() {
    let write = of("UPDATE t SET note = price(note) WHERE id = 7");
    assert_eq!(write.reads.read().count(), 0);
    assert_eq!(Vec::from_iter(write.reads.called()), ["price"]);
    assert_eq!(Vec::from_iter(write.reads.written()), ["t"]);
    for sql in [
        "UPDATE t SET note = (SELECT n FROM Other) WHERE id = 7",
        "UPDATE t SET note = n FROM other WHERE id = 7",
        "DELETE FROM t USING \"other\" WHERE id = 7",
        "INSERT INTO t TABLE other",
        "WITH x AS (SELECT 1 FROM other) DELETE FROM t",
    ] {
        assert!(of(sql).reads.read().any(|name| name == "other"), "{sql}");
    }
    let join = Access::of("UPDATE t, `other` SET t.note = n", Syntax::MySql);
    assert!(join.reads.read().any(|name| name == "other"));
}

#[test]
fn query_reads_its_tables_and_not_those_that_its_columns_are_named_after() {
    for (sql, tables) in [
        (
            "SELECT id, stock, extract(year FROM born) FROM a ORDER BY id, stock",
            "a",
        ),
        (
            "SELECT 1 FROM s.a x JOIN b ON x.order = b.set, ONLY c WHERE n IN (1, stock)",
            "a b c",
        ),
        (
            "SELECT (SELECT 1 FROM a), n FROM (b JOIN c USING (id)), (TABLE d) x, e",
            "a b c d e",
        ),
        (
            "SELECT n FROM a UNION SELECT stock FROM (SELECT n, stock FROM b) x, c",
            "a b c",
        ),
        (
            "SELECT n FROM a WHERE n IS DISTINCT FROM stock FOR UPDATE OF a, x",
            "a",
        ),
        (
            "WITH x AS (UPDATE a SET n = 1, stock = 2 FROM b RETURNING n) TABLE c",
            "a b c",
        ),
        ("INSERT INTO a (n, stock) SELECT 1, 2 FROM b", "a b"),
        ("SHOW search_path", ""),
    ] {
        assert_eq!(
            Vec::from_iter(of(sql).reads.read()).join(" "),
            tables,
            "{sql}"
        );
    }
}

#[test]
fn unknown_statement_reads_everything() {
    for sql in ["CALL p()", "EXECUTE q", "SELECT 1; SELECT 2", "SELECT '"] {
        assert!(of(sql).reads.is_everything(), "{sql}");
    }
}

#[test]
fn tables_are_found_after_unusual_parts_of_a_list_and_by_their_truncated_names() {
    let long = "é".repeat(40);
    for (sql, table) in [
        (
            "SELECT 1 FROM unnest(ARRAY[1]) WITH ORDINALITY AS w (id, n), product p",
            "product",
        ),
        (
            "SELECT 1 FROM a JOIN b ON a.at::timestamp with time zone = b.at, product",
            "product",
        ),
        ("SELECT 1 FROM a AS set, product", "product"),
        (&format!("SELECT 1 FROM {long}"), &long[..62]),
    ] {
        assert!(of(sql).reads.read().any(|name| name == table), "{sql}");
    }
}
