use super::*;

fn kind(sql: &str, mode: Mode) -> String {
    let kind = format!("{:?}", classify(sql.as_bytes(), mode));
    let is_refusal = kind.contains("ErrorResponse") || kind.starts_with("Search");
    kind.split(|c| is_refusal && " (".contains(c))
        .next()
        .expect("a name")
        .to_owned()
}

#[test]
fn sql_is_classified_by_its_keywords() {
    let cases: &[(&str, &[&str])] = &[
        (
            "Work",
            &[
                "select f()",
                "(SELECT 1)",
                "SHOW accede.xid",
                "SAVEPOINT a; SELECT 1",
                "SELECT set_config('app.tenant', $1, true)",
                "CREATE TEMP TABLE t ()",
                "SELECT 'open",
                "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;",
                "SELECT U&\"a\";",
            ],
        ),
        (
            "Write",
            &[
                "/* COMMIT; */ INSERT INTO t VALUES (';COMMIT');",
                "DO $$ BEGIN COMMIT; END $$",
                "INSERT INTO \"public\".\"lo_items\" (a) VALUES (1)",
                "DO $$ BEGIN UPDATE t SET notify = true; END $$",
                "INSERT INTO lo_items (a) VALUES (1)",
            ],
        ),
        (
            "Search",
            &[
                "UPDATE t SET a = 1",
                "SAVEPOINT a; DELETE FROM t",
                "SELECT FROM t FOR NO KEY UPDATE",
                "INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT FROM t WHERE a = 1)",
                "WITH new AS (INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING RETURNING a) TABLE new",
            ],
        ),
        (
            "Isolated(\"REPEATABLE READ\", Work)",
            &["SET TRANSACTION READ ONLY, ISOLATION LEVEL REPEATABLE READ; SET a = 1; SELECT 1"],
        ),
        (
            "Lock([\"lock\", \"a\", \"B\"])",
            &["LOCK A, \"B\"", "SET a = 1; lock a.\"B\""],
        ),
        (
            "Copy",
            &["COPY t (a) FROM STDIN", "SELECT 1; copy t from stdin"],
        ),
        (
            "Neutral",
            &[
                "",
                " ; -- ping",
                "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                "SHOW search_path",
                "RESET ALL",
            ],
        ),
        (
            "Begin",
            &[
                "begin",
                "START TRANSACTION READ ONLY",
                "BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
            ],
        ),
        (
            "Commit",
            &[
                "COMMIT;",
                "end work",
                "COMMIT AND NO CHAIN",
                "-- now\ncommit",
            ],
        ),
        ("Rollback", &["ROLLBACK", "abort transaction"]),
        (
            "RollbackTo",
            &["ROLLBACK TO a", "ROLLBACK WORK TO SAVEPOINT a; RELEASE a"],
        ),
        (
            "Deallocate(None)",
            &["DEALLOCATE ALL", "deallocate prepare all", "DISCARD ALL"],
        ),
        (
            "Deallocate(Some([115]))",
            &["DEALLOCATE S", "DEALLOCATE PREPARE \"s\""],
        ),
        (
            "SetXid(None)",
            &[
                "SET accede.xid = ''",
                "RESET accede.xid",
                "set accede.xid to default",
            ],
        ),
        (
            "SetXid(Some(Xid(000c1f40a2e00001)))",
            &[
                "SET accede.xid = '000c1f40a2e00001'",
                "/* app */ set session \"accede.xid\" to '000C1F40A2E00001'; /* trace */",
            ],
        ),
        (
            "Invalid",
            &[
                "SET accede.xid = 'abc'",
                "SET accede.xid = $1",
                "SET accede.xid = ''; SELECT 1",
                "SET accede.xid",
                "SET LOCAL accede.xid = '000c1f40a2e00001'",
                "SELECT set_config('accede.xid', '000c1f40a2e00001', false)",
            ],
        ),
        (
            "HiddenEnd",
            &[
                "COMMIT AND CHAIN",
                "ROLLBACK WORK AND CHAIN",
                "PREPARE TRANSACTION 'a'",
                "COMMIT PREPARED 'a'",
                "BEGIN; DELETE FROM t",
                "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT t.case FROM t; END; COMMIT",
                "SELECT begin atomic FROM t; COMMIT",
                "DELETE FROM t; COMMIT",
                "ROLLBACK TO a; DELETE FROM t",
                "SELECT U&\"a\"; COMMIT",
            ],
        ),
        ("SetScope(Local)", &["SET accede.xid = 'local'"]),
        ("SetScope(Closed)", &["SET accede.xid TO closed"]),
        (
            "Outside",
            &[
                "SET LOCAL accede.xid = ''",
                "SET LOCAL accede.xid = ''; NOTIFY a",
                "SELECT pg_catalog.set_config('accede.xid', $1, false)",
            ],
        ),
        (
            "Standalone",
            &[
                "CREATE UNIQUE INDEX CONCURRENTLY ON t (a)",
                "DROP DATABASE d",
            ],
        ),
        (
            "Irreversible",
            &[
                "TRUNCATE t",
                "SELECT 1; CREATE TABLE t ()",
                "NOTIFY a",
                "SET accede.xid = required",
                "SET LOCAL accede.xid TO DEFAULT",
                "SELECT \"lo_unlink\"(1)",
                "SELECT dblink_exec('a', 'DELETE FROM t')",
                "DO $x$ BEGIN PERFORM 1; NOTIFY a; END $x$",
                "DO LANGUAGE plpgsql 'BEGIN PERFORM setval(1, 1); END'",
                "SELECT pg_catalog.SETVAL ('s', 1)",
            ],
        ),
    ];
    for (expected, texts) in cases {
        for sql in *texts {
            assert_eq!(kind(sql, Mode::At), *expected, "{sql}");
        }
    }
}

#[test]
fn query_counts_as_read_only_unless_it_writes_or_calls_an_unknown_function() {
    for (sql, expected) in [
        (
            "SELECT COUNT(*) FROM t WHERE (a IN (1) AND (b = 'f(x)'));",
            true,
        ),
        ("SELECT 1; SELECT 2", true),
        ("SELECT FROM t WHERE at > date_trunc('day', now())", true),
        ("SELECT app.now()", false),
        ("SELECT greatest(now(), add_entry(1))", false),
        ("SELECT add_entry(1)", false),
        ("SELECT \"count\"(1)", false),
        ("SELECT app.count(1)", false),
        ("SELECT * INTO t FROM u", false),
        ("SELECT 1; DELETE FROM t", false),
        ("WITH gone AS (DELETE FROM t) SELECT 1", false),
        ("CALL p", false),
    ] {
        assert_eq!(kind(sql, Mode::At) == "Read", expected, "{sql}");
    }
}

#[test]
fn xa_mode_allows_ddl_but_refuses_notifications() {
    for (sql, expected) in [
        ("TRUNCATE t", "Work"),
        ("SELECT set_config('accede.xid', $1, false)", "Invalid"),
        ("SELECT lo_create(0)", "Work"),
        ("NOTIFY a", "Irreversible"),
        ("SELECT pg_notify('a', '')", "Irreversible"),
    ] {
        assert_eq!(kind(sql, Mode::Xa), expected, "{sql}");
    }
}
