use accede_proxy_wire::postgres::held::{Advisory, Argument, Isolation, Modes};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;

fn split(text: &[u8]) -> Vec<Sql> {
    let text = Bytes::copy_from_slice(text);
    let parts = super::split(&text, true).into_iter();
    parts
        .map(|part| Arc::unwrap_or_clone(part.into_sql(&text)))
        .collect()
}

fn one(text: &str) -> Sql {
    let [sql] = <[Sql; 1]>::try_from(split(text.as_bytes())).expect(text);
    sql
}

fn texts(text: &[u8]) -> Vec<Bytes> {
    split(text).into_iter().map(|sql| sql.text).collect()
}

#[test]
fn text_is_split_at_semicolons_outside_strings_comments_and_function_bodies() {
    let function = "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END";
    let text = format!("; SELECT ';' /* ; */ , $$;$$;; {function}; END -- ;");
    assert_eq!(
        texts(text.as_bytes()),
        ["SELECT ';' /* ; */ , $$;$$", function, "END"]
    );
    assert_eq!(
        texts(b"SELECT '\xe9'; COMMIT"),
        [&b"SELECT '\xe9'"[..], b"COMMIT"]
    );
    assert_eq!(texts(b"/*+ hint */ SELECT 1; "), ["/*+ hint */ SELECT 1; "]);
    assert_eq!(one(" ;").access, Access::None);
}

#[test]
fn control_statements_are_recognized_in_all_their_forms() {
    let modes = Modes {
        isolation: Some(Isolation::RepeatableRead),
        is_read_only: Some(true),
    };
    let end = |commits, chains| Kind::End { commits, chains };
    for (text, kind) in [
        (
            "begin work isolation level repeatable read, read only not deferrable",
            Kind::Begin(modes),
        ),
        (
            "SET LOCAL TRANSACTION READ ONLY ISOLATION LEVEL REPEATABLE READ",
            Kind::SetTransaction(modes),
        ),
        ("/* */ END TRANSACTION AND NO CHAIN;", end(true, false)),
        ("ABORT AND CHAIN", end(false, true)),
        ("SAVEPOINT \"A b\"", Kind::Savepoint("A b".into())),
        ("RELEASE savepoint", Kind::Release("savepoint".into())),
        ("ROLLBACK WORK TO SAVEPOINT S", Kind::RollbackTo("s".into())),
        ("DEALLOCATE PREPARE ALL", Kind::Deallocate(None)),
        (
            "EXPLAIN (ANALYZE) EXECUTE q(1)",
            Kind::Execute(b"q"[..].into()),
        ),
        ("SET accede.xid = 'closed'", Kind::SetScope(Scope::Closed)),
        ("RESET accede.xid", Kind::SetScope(Scope::Plain)),
    ] {
        let sql = one(text);
        assert_eq!((sql.kind, sql.refusal), (kind, None), "{text}");
    }
}

#[test]
fn whatever_could_end_the_held_transaction_unseen_is_refused() {
    for text in [
        "PREPARE TRANSACTION 'x'",
        r"PREPARE TRANSACTION 'x\''",
        "COMMIT PREPARED 'x'",
        "COMMIT twice",
        "ROLLBACK TO U&\"a\"",
        "CREATE TEMP TABLE t (id int) ON COMMIT DELETE ROWS",
        "SET LOCAL accede.xid = ''",
    ] {
        assert!(one(text).refusal.is_some(), "{text}");
    }
}

#[test]
fn access_is_the_most_that_the_text_shows() {
    for (text, access) in [
        ("SHOW x", Access::None),
        ("SELECT count(*) FROM t", Access::Read),
        ("SELECT f()", Access::Call),
        ("WITH a AS (SELECT 1 FOR UPDATE) SELECT 1", Access::Call),
        ("COPY (SELECT 1 FROM t) TO STDOUT", Access::Call),
        (
            "WITH a AS (DELETE FROM t RETURNING 1) SELECT 1",
            Access::Write,
        ),
        ("COPY t FROM STDIN", Access::Write),
        ("ALTER TABLE t ADD n int", Access::Utility),
    ] {
        assert_eq!(one(text).access, access, "{text}");
    }
}

#[test]
fn settings_locks_and_notifications_are_found_in_statements_and_bodies() {
    let describe = |sets: Vec<accede_proxy_wire::postgres::held::Set>| {
        let name = |argument| match argument {
            Argument::Constant(text) => text,
            other => format!("{other:?}"),
        };
        sets.into_iter()
            .map(|set| format!("{} {} {}", name(set.name), name(set.is_local), set.resets))
            .collect::<Vec<_>>()
            .join(", ")
    };
    for (text, sets) in [
        ("SET SESSION TIME ZONE LOCAL", "timezone false true"),
        ("SET LOCAL \"App\".tenant TO 7", "app.tenant true false"),
        (
            "SET SESSION AUTHORIZATION DEFAULT",
            "session_authorization false true",
        ),
        ("RESET ALL", "all false true"),
        (
            "SELECT set_config($1, f(1, 2), TRUE), set_config('a.' || b, '', $2::bool)",
            "Parameter(1) true false, Computed Parameter(2) false",
        ),
        (
            "DO $$ BEGIN UPDATE t SET n = 1; EXECUTE 'SET ROLE ' || r; END $$",
            "role false false",
        ),
    ] {
        assert_eq!(describe(one(text).sets), sets, "{text}");
    }
    assert_eq!(
        one("SELECT pg_catalog.pg_try_advisory_lock_shared(1)")
            .effects
            .takes,
        Some(Advisory::LockSession)
    );
    assert_eq!(
        one("DO 'BEGIN NOTIFY jobs; END'").unpreparable,
        Some("NOTIFY")
    );
    assert_eq!(
        one("CREATE RULE r AS ON INSERT TO t DO SELECT pg_notify('a', '')").unpreparable,
        None
    );
    let table = one("CREATE TEMP TABLE IF NOT EXISTS \"W\" (id int) ON COMMIT DROP")
        .effects
        .dropped_tables;
    assert_eq!(Vec::from_iter(table), ["W"]);
    let remote = one("DO $$ BEGIN PERFORM dblink('other', 'x'); END $$")
        .effects
        .remote;
    assert_eq!(remote.as_deref(), Some("dblink"));
}

#[test]
fn like_statements_of_a_script_share_their_description_but_keep_their_texts() {
    let script = b"BEGIN; DELETE FROM a; SAVEPOINT s; BEGIN; DELETE FROM b; SAVEPOINT t";
    let parts = super::split(&Bytes::from_static(script), true);
    let is_shared = [0, 1, 2].map(|at| Arc::ptr_eq(&parts[at].like, &parts[at + 3].like));
    assert_eq!(is_shared, [true, true, false]);
    assert_eq!(texts(script)[4], "DELETE FROM b");
}

#[test]
fn any_sequence_of_tokens_gives_statements_that_are_parts_of_the_text() {
    let words = "SELECT|FROM|JOIN|WITH|LIMIT|[|]|now|(|)|,|;|.|:|'a'|'|$$|$1|\"|é|pg_catalog|current_time|set_config|SET|DO|BEGIN|\
                 ATOMIC|END|CREATE|TEMP|TABLE|ON COMMIT DROP|PREPARE|EXECUTE|DEALLOCATE|AS|--|/*|accede.xid";
    let (words, mut random): (Vec<_>, _) = (words.split('|').collect(), StdRng::seed_from_u64(1));
    for _ in 0..20_000 {
        let length = random.random_range(0..12);
        let picked = (0..length).map(|_| words[random.random_range(0..words.len())]);
        let text = picked.collect::<Vec<_>>().join(" ");
        let statements = split(text.as_bytes());
        let is_part = |sql: &Sql| text.contains(&*String::from_utf8_lossy(&sql.text));
        assert!(
            !statements.is_empty() && statements.iter().all(is_part),
            "{text}"
        );
    }
}
