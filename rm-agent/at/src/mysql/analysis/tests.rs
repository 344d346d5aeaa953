use super::*;

fn write(sql: &str) -> Write {
    match analyse(sql) {
        Ok(Analysis::Write(write)) => *write,
        other => panic!("{sql}: {other:?}"),
    }
}

fn refusal(sql: &str) -> String {
    match analyse(sql) {
        Err(found) => found.part,
        Ok(found) => panic!("{sql}: {found:?}"),
    }
}

#[test]
fn finds_the_clauses_of_update_and_delete() {
    let sql =
        "UPDATE `Stock` AS s SET a = ?, b = 'x' WHERE id = ? AND (v > ?) ORDER BY id LIMIT 5;";
    let found = write(sql);
    let text = |clause: Option<Clause>| {
        let clause = clause.expect("it is there");
        (sql[clause.span].trim().to_owned(), clause.parameters)
    };
    assert_eq!(found.kind, WriteKind::Update);
    assert_eq!(found.table.name, "Stock");
    assert_eq!(found.reference, "`s`");
    assert_eq!(found.assigned, ["a", "b"]);
    assert_eq!(&sql[found.target.span.clone()], "`Stock` AS s ");
    let values = found
        .values
        .iter()
        .map(|value| &sql[value.clause.span.clone()]);
    assert_eq!(values.collect::<Vec<_>>(), ["?", "'x'"]);
    assert_eq!(found.head.parameters, 1);
    assert_eq!(text(found.condition), ("id = ? AND (v > ?)".to_owned(), 2));
    assert_eq!(text(found.order), ("id".to_owned(), 0));
    assert_eq!(text(found.limit), ("5".to_owned(), 0));

    let sql = "DELETE FROM t WHERE v = ? RETURNING id, upper(s)";
    let found = write(sql);
    assert_eq!(&sql[found.target.span], "t ");
    assert_eq!(text_of(sql, found.returning), " id, upper(s)");
}

#[test]
fn column_or_variable_that_is_named_like_a_keyword_begins_no_clause() {
    let sql = "UPDATE card c SET spent = 1 WHERE c.limit > @limit LIMIT 5";
    let found = write(sql);
    let text = |clause: Option<Clause>| text_of(sql, clause.map(|clause| clause.span));
    assert_eq!(text(found.condition).trim(), "c.limit > @limit");
    assert_eq!(text(found.limit).trim(), "5");
}

fn text_of(sql: &str, span: Option<Range<usize>>) -> String {
    span.map_or_else(String::new, |span| sql[span].to_owned())
}

#[test]
fn insert_values_are_classified_as_constant_absent_or_other() {
    use super::super::insert::CellKind::{Absent, Other, Plain};
    let kinds = |sql: &str| {
        let rows = write(sql).insert.and_then(|parts| parts.rows).expect(sql);
        rows.into_iter()
            .map(|row| row.into_iter().map(|c| (c.kind, c.parameters)).collect())
            .collect::<Vec<Vec<_>>>()
    };
    assert_eq!(
        kinds("INSERT INTO t (a, b) VALUES (?, NULL), (1 + ?, upper(?))"),
        [vec![(Plain, 1), (Absent, 0)], vec![(Plain, 1), (Other, 1)]]
    );
    assert_eq!(
        kinds("INSERT INTO t SET a = 'x', b = DEFAULT"),
        [[(Plain, 0), (Absent, 0)]]
    );
    let found = write("INSERT IGNORE INTO t SELECT * FROM o")
        .insert
        .expect("parts");
    assert!(found.rows.is_none() && found.columns.is_none());
}

#[test]
fn finds_the_written_table_of_a_join() {
    for (sql, target) in [
        (
            "UPDATE t AS a JOIN o ON o.id = a.id AND o.x = ? SET a.v = ?, a.w = o.v WHERE o.y > ?",
            "t AS a JOIN o ON o.id = a.id AND o.x = ? ",
        ),
        (
            "DELETE a FROM o LEFT JOIN t AS a ON o.id = a.id WHERE o.y > ?",
            "o LEFT JOIN t AS a ON o.id = a.id ",
        ),
        (
            "DELETE FROM t USING t JOIN o USING (id)",
            "t JOIN o USING (id)",
        ),
        ("UPDATE o, t a, p SET a.v = 1, a.w = 2", "o, t a, p "),
        ("UPDATE d.o, d.t SET d.t.v = 1", "d.o, d.t "),
        ("DELETE FROM t USING o, t", "o, t"),
        ("DELETE t FROM o, t", "o, t"),
    ] {
        let found = write(sql);
        assert!(found.joins, "{sql}");
        assert_eq!(found.table.name, "t", "{sql}");
        assert_eq!(&sql[found.target.span], target);
    }
}

#[test]
fn recognizes_deterministic_assigned_values() {
    let names = |sql: &str| write(sql).values.remove(0).names;
    let known = |names: &[&str]| Some(names.iter().map(|&n| n.to_owned()).collect::<Vec<_>>());
    assert_eq!(
        names("UPDATE t SET id = `Id` + ? * (2 - v)"),
        known(&["id", "v"])
    );
    assert_eq!(names("UPDATE t SET id = 'a'"), known(&[]));
    for other in ["RAND()", "@x", "DEFAULT", "(SELECT 1)", "UPPER ('x')"] {
        assert_eq!(
            names(&format!("UPDATE t SET id = {other}")),
            None,
            "{other}"
        );
    }
}

#[test]
fn finds_the_conflict_action_of_an_insert() {
    use super::super::insert::OnConflict::{Fail, Ignore, Replace, Update};
    let conflict = |sql: &str| write(sql).insert.expect("parts").conflict;
    assert_eq!(conflict("INSERT INTO t VALUES (1)"), Fail);
    assert_eq!(conflict("INSERT IGNORE INTO t VALUES (1)"), Ignore);
    assert_eq!(
        conflict("/* x */ REPLACE INTO t VALUES (1)"),
        Replace(8..15)
    );
    let sql = "INSERT INTO t (a) SELECT x FROM o JOIN p ON o.y = p.y \
               ON DUPLICATE KEY UPDATE t.a = VALUES(a), b = ? RETURNING a, ?";
    let found = write(sql);
    assert_eq!(found.assigned, ["a", "b"]);
    assert_eq!(found.parameters, 2);
    let Update(place) = found.insert.expect("parts").conflict else {
        panic!("an upsert");
    };
    assert!(sql[..place].ends_with("KEY UPDATE"));
}

#[test]
fn resolves_the_row_alias_of_an_upsert() {
    use super::super::insert::OwnValue::{Kept, LastInsertId, OfNewRow};
    let own = |sql: &str| {
        let parts = write(sql).insert.expect("parts");
        assert!(parts.names_new_row, "{sql}");
        assert_eq!(parts.rows.expect("rows").len(), 2, "{sql}");
        parts.own
    };
    let of = |name: &str| OfNewRow(name.to_owned());
    let rows = "INSERT INTO t (id, a) VALUES (1, CAST(2 AS CHAR)), (?, 4)";
    let update = "ON DUPLICATE KEY UPDATE";
    assert_eq!(own(&format!("{rows} AS new")), []);
    assert_eq!(
        own(&format!("{rows} AS `new` {update} id = New.id, a = new.id")),
        [of("id")]
    );
    assert_eq!(
        own(&format!(
            "{rows} AS new (k, m) {update} id = k, t.a = new.m"
        )),
        [of("id"), of("a")]
    );
    assert_eq!(
        own(&format!(
            "{rows} AS new {update} id = LAST_INSERT_ID(id), a = a, a = t.a"
        )),
        [LastInsertId("id".to_owned()), Kept("a".to_owned())]
    );
    let sql = "INSERT INTO t SET a = 1 AS new ON DUPLICATE KEY UPDATE a = new.a + 1";
    let rows = write(sql).insert.expect("parts").rows.expect("a row");
    assert_eq!(&sql[rows[0][0].span.clone()], "1");
}

#[test]
fn upsert_may_set_the_last_insert_id_if_its_conflicts_show_whether_it_did() {
    for (row, assignment, is_accepted) in [
        ("1", "v = LAST_INSERT_ID(v + 10)", true),
        ("1", "w = 1, v = last_insert_id (v) + ? - 1", true),
        ("LAST_INSERT_ID(1)", "v = v + 1", true),
        ("LAST_INSERT_ID()", "v = LAST_INSERT_ID(v + 1)", true),
        ("1", "v = IF(v < 9, LAST_INSERT_ID(v + 1), v)", false),
        (
            "1",
            "v = LAST_INSERT_ID() + IF(w, LAST_INSERT_ID(1), 0)",
            false,
        ),
        (
            "IF(?, LAST_INSERT_ID(1), 0)",
            "v = LAST_INSERT_ID(v + 1)",
            false,
        ),
    ] {
        let sql = format!("INSERT INTO t VALUES ('a', {row}) ON DUPLICATE KEY UPDATE {assignment}");
        let calls = write(&sql).uses.functions;
        let is_checked = calls.iter().any(|call| call.name == "last_insert_id");
        assert_eq!(!is_checked, is_accepted, "{sql}");
    }
}

#[test]
fn refusal_names_the_unsupported_part() {
    for (sql, part) in [
        (
            "INSERT IGNORE INTO t VALUES (1) ON DUPLICATE KEY UPDATE a = 1",
            "combines IGNORE",
        ),
        (
            "REPLACE DELAYED t VALUES (1)",
            "between INSERT or REPLACE and INTO",
        ),
        ("INSERT DELAYED INTO t VALUES (1)", ""),
        ("UPDATE IGNORE t SET a = 1", "UPDATE IGNORE"),
        (
            "UPDATE t JOIN o USING (id) SET t.a = 1, o.b = 2",
            "several tables",
        ),
        ("UPDATE d.t, e.t SET e.t.a = 1", "not a single plain table"),
        ("DELETE t, o FROM t JOIN o USING (id)", "several tables"),
        ("DELETE t FROM t JOIN o USING (id) LIMIT 1", ""),
        ("TRUNCATE t", "TRUNCATE"),
        ("CREATE TABLE x (a int)", "commits"),
        ("LOCK TABLES t WRITE", "LOCK TABLES"),
        ("SET autocommit = 0", "changes the session"),
        ("XA START 'x'", "cannot be undone"),
        ("CALL p()", "cannot be undone"),
        ("LOAD DATA INFILE 'x' INTO TABLE t", "LOAD DATA"),
        ("SELECT 1 INTO OUTFILE 'x'", "INTO"),
        ("SELECT 1e0INTO @x", "INTO"),
        ("WITH w AS (SELECT 1) UPDATE t SET a = 1", "with UPDATE"),
        ("WITH w AS (SELECT 1) DELETE FROM t", "with DELETE"),
        ("(DELETE FROM t)", ""),
        ("EXPLAIN ANALYZE DELETE t FROM t, o", "EXPLAIN ANALYZE"),
        ("DESC ANALYZE SELECT 1 FROM t FOR SHARE", "EXPLAIN ANALYZE"),
        ("TABLE t FOR UPDATE", ""),
        ("SELECT 1; DELETE FROM t", "several statements"),
        ("/*! DELETE FROM t */", "an executable comment"),
        ("UPDATE t SET accede_x = 1", "the name accede_x"),
        (
            "SELECT count(*) FROM t FOR UPDATE SKIP LOCKED",
            "SKIP LOCKED",
        ),
        (
            "SELECT * FROM (SELECT * FROM t FOR UPDATE) x, t",
            "other tables",
        ),
        (
            "SELECT * FROM t WHERE a IN (SELECT a FROM t FOR UPDATE)",
            "other tables",
        ),
        (
            "SELECT (SELECT a FROM t FOR UPDATE), (SELECT 1 FOR UPDATE)",
            "other tables",
        ),
    ] {
        let found = refusal(sql);
        assert!(found.contains(part), "{sql}: {found}");
    }
}
