//! Judges a database's triggers, rules, defaults and functions for held sessions.

use std::collections::BTreeMap;

use sqlx::PgPool;

use super::rows;
use crate::{
    at::postgres::{calls::Functions, effects::Body},
    engine::schema::{Finding, HeldProxy, Severity},
};

/// Lists the functions in SQL and PL/pgSQL with their schema, name and body, and whether each is
/// reported by itself. Those of triggers and extensions are reported through what calls them.
const FUNCTIONS: &str = "
SELECT n.nspname::text, p.proname::text, coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc),
       p.prorettype <> 'pg_catalog.trigger'::regtype AND NOT EXISTS (
         SELECT FROM pg_catalog.pg_depend d
         WHERE d.deptype = 'e' AND d.classid = 'pg_catalog.pg_proc'::regclass AND d.objid = p.oid)
FROM pg_catalog.pg_proc p
JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
JOIN pg_catalog.pg_language l ON l.oid = p.prolang
WHERE l.lanname IN ('sql', 'plpgsql')
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^pg_'
ORDER BY 1, 2";

/// Lists what a write to one of the application's tables runs: its kind, schema, table, name and
/// text. A trigger's text is its function's body.
const ATTACHED: &str = concat!(
    "WITH own AS (",
    include_str!("../../own_tables.sql"),
    "), attached (kind, home, name, text) AS (
  SELECT 'trigger', t.tgrelid, t.tgname,
         -- The function of the extension tcn notifies, and is written in C.
         CASE p.proname WHEN 'triggered_change_notification' THEN 'pg_notify()' ELSE p.prosrc END
  FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
  WHERE NOT t.tgisinternal AND t.tgparentid = 0 AND t.tgenabled IN ('O', 'A')
    AND p.pronamespace IS DISTINCT FROM to_regnamespace('accede_capture')
  UNION ALL
  SELECT 'rule', ev_class, rulename, pg_catalog.pg_get_ruledef(oid)
  FROM pg_catalog.pg_rewrite WHERE ev_type <> '1' AND ev_enabled IN ('O', 'A')
  UNION ALL
  SELECT 'default', d.adrelid, a.attname, pg_catalog.pg_get_expr(d.adbin, d.adrelid)
  FROM pg_catalog.pg_attrdef d
  JOIN pg_catalog.pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum AND a.attinhcount = 0)
SELECT kind, n.nspname::text, c.relname::text, name::text, text
FROM attached JOIN pg_catalog.pg_class c ON c.oid = home
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^pg_'
  AND (home NOT IN (SELECT id FROM own) OR kind <> 'default' AND name !~ '^accede_')
ORDER BY 2, 3, 1, 4"
);

/// Something that behaves differently in a held session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Notify,
    TemporaryTable,
    Dblink,
    ComputedSetting,
    StartTime,
}

/// The effects of a text, and of all that it calls.
fn effects_of(text: &str, functions: &Functions) -> impl Iterator<Item = Effect> {
    let Body {
        mut effects, calls, ..
    } = Body::of(text);
    effects.add(&functions.effects(&calls));
    let found = [
        effects.notifies.then_some(Effect::Notify),
        effects.creates_temporary.then_some(Effect::TemporaryTable),
        effects.remote.map(|_| Effect::Dblink),
        effects.computes_setting.then_some(Effect::ComputedSetting),
        effects.reads_start_time.then_some(Effect::StartTime),
    ];
    found.into_iter().flatten()
}

pub(super) async fn check(pool: &PgPool, proxy: &HeldProxy) -> sqlx::Result<Vec<Finding>> {
    let listed: Vec<(String, String, String, bool)> = rows(pool, FUNCTIONS).await?;
    let mut functions = Functions::default();
    for (_, name, text, _) in &listed {
        functions.add(name, text);
    }
    let mut found: BTreeMap<(Effect, Severity), Vec<String>> = BTreeMap::new();
    let mut add = |text: &str, is_attached: bool, object: String| {
        for effect in effects_of(text, &functions) {
            if let Some(severity) = severity(effect, is_attached, proxy) {
                let objects = found.entry((effect, severity)).or_default();
                objects.push(object.clone());
            }
        }
    };
    let attached: Vec<(String, String, String, String, String)> = rows(pool, ATTACHED).await?;
    for (kind, schema, table, name, text) in attached {
        let qualified = format!("{schema}.{table}");
        let mut allowed = proxy.allowed_triggers.iter();
        if !allowed.any(|(home, own)| *own == name && (*home == table || *home == qualified)) {
            add(&text, true, format!("{kind} {qualified}:{name}"));
        }
    }
    for (schema, name, text, _) in listed.iter().filter(|(.., is_reported)| *is_reported) {
        add(text, false, format!("function {schema}.{name}"));
    }
    Ok(found.into_iter().map(finding).collect())
}

/// `is_attached` says that a plain write runs the code. A function may never be called under an XID,
/// so it fails the check only if its effect would go unnoticed.
fn severity(effect: Effect, is_attached: bool, proxy: &HeldProxy) -> Option<Severity> {
    match effect {
        Effect::Notify | Effect::TemporaryTable if proxy.commits_last => None,
        Effect::StartTime => is_attached.then_some(Severity::Note),
        // Whether the flags name the right settings cannot be seen.
        Effect::ComputedSetting if proxy.copies_settings => Some(Severity::Note),
        Effect::ComputedSetting => Some(Severity::Problem),
        _ if is_attached => Some(Severity::Problem),
        _ => Some(Severity::Warning),
    }
}

fn finding(((effect, severity), mut objects): ((Effect, Severity), Vec<String>)) -> Finding {
    let (code, reason, advice) = match effect {
        Effect::Notify => (
            "notify",
            "these notify, so a global transaction that runs one cannot be prepared, and rolls back",
            "pass --commit-last",
        ),
        Effect::TemporaryTable => (
            "temporary_table",
            "these create temporary tables, so a global transaction that runs one cannot be \
             prepared, and rolls back",
            "pass --commit-last",
        ),
        Effect::Dblink => (
            "dblink",
            "these use dblink, whose writes survive a rollback",
            "write to the other database through its own proxy",
        ),
        Effect::ComputedSetting => (
            "computed_setting",
            "these set a setting whose name they compute, so the proxy cannot copy it between a \
             connection and its held session",
            "pass --copy-setting NAME for each such setting",
        ),
        Effect::StartTime => (
            "start_time",
            "these use now() or the like, which stays at the start of the held session",
            "use clock_timestamp() where the order of an XID's rows matters",
        ),
    };
    let can_be_allowed = severity == Severity::Problem && effect != Effect::ComputedSetting;
    let alternative = if can_be_allowed {
        "; if no global transaction writes the table, add --allow-trigger TABLE:NAME to this check"
    } else {
        ""
    };
    // Overloads have one name.
    objects.dedup();
    Finding {
        severity,
        code,
        reason: reason.to_owned(),
        advice: format!("{advice}{alternative}"),
        objects,
    }
}
