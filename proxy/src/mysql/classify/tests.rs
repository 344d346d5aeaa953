use super::*;

fn kinds(sql: &str) -> Vec<Kind> {
    let pieces = classify(sql).expect("it is well formed");
    pieces.into_iter().map(|piece| piece.kind).collect()
}

fn session(autocommits: bool, changes_settings: bool) -> Kind {
    Kind::Set(Set {
        autocommits,
        changes_settings,
        ..Set::default()
    })
}

fn several(autocommits: bool, changes_settings: bool) -> Kind {
    Kind::Set(Set {
        autocommits,
        changes_settings,
        has_several: true,
        ..Set::default()
    })
}

#[test]
fn statements_that_control_transactions_are_recognized_in_all_spellings() {
    let commit = |has_options| Kind::Commit { has_options };
    for (sql, kind) in [
        ("/* a */ begin work", Kind::Begin),
        ("START TRANSACTION READ ONLY;", Kind::Begin),
        ("commit work", commit(false)),
        ("COMMIT AND CHAIN", commit(true)),
        ("ROLLBACK AND NO CHAIN", Kind::Rollback),
        ("ROLLBACK WORK TO a", Kind::Savepoint),
        ("set autocommit=0", session(false, false)),
        (
            "SET @password = 1, @@SESSION.`autocommit` := 'ON'",
            several(true, false),
        ),
        (
            "SET SESSION sql_select_limit = DEFAULT",
            session(false, false),
        ),
        ("SET NAMES utf8mb4, autocommit = true", several(true, true)),
        (
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY",
            several(false, true),
        ),
        ("((SELECT 1))", Kind::Query),
        (
            "WITH a (b, c, d) AS (SELECT 1, 2, 3) DELETE FROM t",
            Kind::Write,
        ),
        (
            "WITH a (b, c, d) AS (SELECT 1, 2, 3) SELECT 1 FOR UPDATE",
            Kind::Query,
        ),
        ("KILL QUERY 17", Kind::Kill(17)),
        (
            "SET accede.xid = 'local';",
            Kind::SetScope(Ok(Scope::Local)),
        ),
        ("show `accede.xid`", Kind::ShowScope),
    ] {
        assert_eq!(kinds(sql), [kind], "{sql}");
    }
}

#[test]
fn statements_that_may_commit_implicitly_are_never_taken_for_harmless_ones() {
    for sql in [
        "BEGIN NOT ATOMIC DELETE FROM t",
        "START SLAVE",
        "START TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "START TRANSACTION READ ONLY, READ WRITE",
        "COMMIT TRANSACTION",
        "COMMIT AND CHAIN RELEASE",
        "ROLLBACK SAVEPOINT a",
        "SET PASSWORD = 'a'",
        "SET @a = 1, GLOBAL read_only = 1",
        "SET @@global.read_only = 1",
        "SET DEFAULT ROLE NONE",
        "SET autocommit = 2 - 1",
        "SET autocommit = DEFAULT",
        "SET autocommit = ?",
        "SET autocommit = 0, autocommit = 1",
        "SET STATEMENT foreign_key_checks = 0 FOR DELETE FROM t",
        "SET STATEMENT max_statement_time = 1 FOR COMMIT",
        "SET STATEMENT max_statement_time = 1 FOR",
        "KILL QUERY ID 17",
        "ANALYZE TABLE t",
        "label: LOOP",
    ] {
        assert!(matches!(kinds(sql)[..], [Kind::Other(_)]), "{sql}");
    }
}

#[test]
fn text_is_split_at_semicolons_and_limits_are_split_off() {
    let sql = "SELECT ';' ;; SET STATEMENT max_statement_time=1.5,SQL_SELECT_LIMIT=2 FOR DELETE FROM t -- end";
    let [first, second] = &classify(sql).expect("it is well formed")[..] else {
        panic!("there are two statements");
    };
    assert_eq!(&sql[first.span.clone()], "SELECT ';'");
    assert_eq!(&sql[second.start..second.span.end], "DELETE FROM t");
    let limits = [
        ("max_statement_time", "1.5".to_owned()),
        ("sql_select_limit", "2".to_owned()),
    ];
    assert_eq!(second.limits, limits);
}

#[test]
fn first_word_skips_comments_and_enters_executable_ones() {
    assert_eq!(
        first_word(b"/* select */ # select\n -- a\n(/*!40101 Insert \xff"),
        "Insert"
    );
    assert_eq!(first_word(b"/* open"), "");
}
