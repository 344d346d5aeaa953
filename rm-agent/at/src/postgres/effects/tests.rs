use super::*;

fn found(text: &str) -> String {
    let effects = Body::of(text).effects;
    let all = [
        (effects.notifies, "notify"),
        (effects.creates_temporary, "temporary"),
        (effects.remote.is_some(), "remote"),
        (effects.computes_setting, "computed"),
        (effects.reads_start_time, "time"),
    ];
    all.map(|(has, name)| if has { name } else { "" }).concat()
}

#[test]
fn effects_are_found_in_static_and_dynamic_sql() {
    for (text, effect) in [
        ("BEGIN NOTIFY jobs; END", "notify"),
        ("IF a THEN notify \"Jobs\", 'x'; END IF", "notify"),
        ("ON INSERT TO t DO ( NOTIFY a; SELECT 1; )", "notify"),
        ("SELECT pg_catalog.pg_notify('a', 'b')", "notify"),
        ("EXECUTE 'NOTIFY ' || channel", "notify"),
        ("q := format($q$NOTIFY %I$q$, c); EXECUTE q", "notify"),
        ("CREATE LOCAL TEMPORARY TABLE t (a int)", "temporary"),
        ("EXECUTE 'create temp table t (' || c", "temporary"),
        ("BEGIN PERFORM 1 AS declare; NOTIFY a; END", "notify"),
        ("BEGIN DO $x$ BEGIN NOTIFY a; END $x$; END", "notify"),
        ("CREATE TABLE pg_temp.t (a int)", "temporary"),
        ("PERFORM dblink_exec('a', 'b')", "remote"),
        ("set_config('app.' || k, v, false)", "computed"),
        ("set_config(k, f(v, true), is_local)", "computed"),
        ("EXECUTE format('SET app.%I = %L', k, v)", "computed"),
        ("EXECUTE 'SET ' || k || ' TO 1'", "computed"),
        ("NEW.at := now()", "time"),
        ("CURRENT_TIMESTAMP", "time"),
    ] {
        assert_eq!(found(text), effect, "{text}");
    }
}

#[test]
fn columns_variables_comments_and_messages_have_no_effects() {
    for text in [
        "DECLARE a int; notify boolean; BEGIN notify := true; END",
        "INSERT INTO users (notify, temp, now) VALUES (NEW.notify, 1, 2)",
        "SELECT CASE WHEN a THEN notify ELSE b END, 1 INTO temp FROM t",
        "-- NOTIFY jobs\nRAISE 'notify someone now()'",
        "set_config('app.user', v, false), set_config('a.b'::text, v, false)",
        "set_config('app.' || k, v, true)",
        "EXECUTE format('SET app.user = %L', v); EXECUTE 'SET LOCAL ' || k",
        "EXECUTE 'UPDATE ' || t || ' SET ' || c || ' = 1'",
        "EXECUTE 'SELECT 1'; RAISE NOTICE 'Notify sent'",
        "clock_timestamp()",
        "set_config",
        "",
    ] {
        assert_eq!(found(text), "", "{text}");
    }
}

#[test]
fn call_is_found_once_wherever_a_long_statement_is_abridged() {
    for place in (MAX_TOKENS - CONTEXT - 3..).take(4).chain([MAX_TOKENS - 3]) {
        let mut reader = Reader::default();
        for count in 0..2 * MAX_TOKENS {
            if count == place {
                scan("set_config('a.b', '', true)", |token| reader.push(token));
            }
            reader.push(Token::Other("1"));
        }
        reader.finish();
        assert!(reader.is_abridged() && reader.tokens().0.len() <= MAX_TOKENS);
        assert_eq!(
            reader.body.sets,
            Body::of("SET LOCAL a.b = ''").sets,
            "{place}"
        );
    }
}

#[test]
fn settings_and_writes_are_found_in_strings() {
    let effects = |text| Body::of(text).effects;
    assert!(
        effects("PERFORM run('SET a.b = 7')")
            .session_settings
            .contains("a.b")
    );
    assert!(effects("EXECUTE format('UPDATE %I SET n = 1', t)").writes_rows);
    assert!(!effects("IF TG_OP = 'UPDATE' THEN EXECUTE q; END IF").writes_rows);
}
