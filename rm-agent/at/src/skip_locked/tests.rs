use super::*;

/// Each case is a text with the expected insertions in angle brackets. A table's condition is
/// `name@reference`.
fn check(syntax: Syntax, cases: &[&str]) {
    for case in cases {
        let sql: String = case.split(['‹', '›']).step_by(2).collect();
        let condition = |locked: LockedTable| {
            let condition = format!("{}@{}", locked.table.name, locked.reference);
            (locked, condition)
        };
        let conditions = tables(&sql, syntax).into_iter().map(condition).collect();
        let filtered = Filters { syntax, conditions }.apply(&sql);
        assert_eq!(filtered, case.replace(['‹', '›'], ""));
    }
}

#[test]
fn postgres_queries_get_a_condition_for_each_table_that_they_lock() {
    check(
        Syntax::Postgres,
        &[
            "SELECT * FROM Job‹ WHERE job@Job › FOR UPDATE SKIP LOCKED",
            "SELECT a IS DISTINCT FROM b FROM ONLY s.\"Job\" WHERE‹ (› a OR lock IN (1)‹) AND Job@s.\"Job\" › \
             -- why\n OFFSET $1 ROWS FETCH FIRST $2 ROWS ONLY FOR NO KEY UPDATE SKIP LOCKED",
            "SELECT 1 FROM a x JOIN b AS y USING (k), c‹ WHERE b@y AND c@c › \
             FOR UPDATE OF y, c SKIP LOCKED FOR SHARE OF x",
            "WITH j AS (SELECT id FROM j WHERE‹ (› q IN (SELECT id FROM q‹ WHERE q@q › FOR UPDATE SKIP \
             LOCKED)‹) AND j@j › LIMIT 1 FOR UPDATE SKIP LOCKED) UPDATE t SET a = 1 FROM j WHERE true",
            "WITH q (a) AS MATERIALIZED (SELECT 1) SELECT 1 FROM q, f(1) g, LATERAL (SELECT 1) l, r s(a), \
             job‹ WHERE job@job › FOR UPDATE SKIP LOCKED",
            "SELECT 1 FROM a FOR UPDATE; SELECT 1 FROM b‹ WHERE b@b › FOR SHARE SKIP LOCKED;",
            "SELECT 'FOR UPDATE SKIP LOCKED' FROM job ORDER BY 1 FOR UPDATE /* SKIP LOCKED */",
            "SELECT FROM FOR UPDATE SKIP LOCKED",
            "SELECT FROM job WHERE ' FOR UPDATE SKIP LOCKED",
        ],
    );
}

#[test]
fn mysql_queries_get_a_condition_for_each_table_that_they_lock() {
    check(
        Syntax::MySql,
        &[
            "SELECT * FROM `db`.`Job` USE INDEX FOR ORDER BY (a, b) WHERE‹ (› offset > ?‹) AND Job@`db`.`Job` › \
             ORDER BY id LIMIT ? FOR UPDATE SKIP LOCKED",
            "SELECT 1 FROM a STRAIGHT_JOIN b y‹ WHERE a@a AND b@y › OFFSET 1 ROWS LOCK IN SHARE MODE SKIP LOCKED",
            "/*M!SET STATEMENT a = 1 FOR*/ SET @a = (SELECT 1 FROM job‹ WHERE job@job › FOR UPDATE SKIP LOCKED)",
            "SELECT 1 FROM job PARTITION (p0) j FOR UPDATE SKIP LOCKED",
        ],
    );
}
