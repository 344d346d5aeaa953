//! Determines which functions may write.

use std::collections::{BTreeSet, HashMap};

use sqlx::{PgConnection, Row as _};

use super::quoted_name;
use crate::at::{
    postgres::{calls::reachable, functions::is_irreversible, skim::Words},
    statement::TableName,
};

/// The effects that a call of a function can have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::postgres) enum Writes {
    /// Neither the function nor anything that it calls contains a write.
    Nothing,
    /// The function may write rows.
    #[default]
    Rows,
    /// The function may write rows, although it is declared STABLE or IMMUTABLE.
    Undeclared,
    /// The function is VOLATILE and built in or written in C, so its effects are unknown.
    Unknown,
    /// The function uses the named function or command, whose effects cannot be undone.
    Irreversibly(String),
}

/// Looks up the definitions of the named functions and views, except those known to be harmless.
/// Returns whether each is volatile, whether it is native code, and its body. The name `f` is a
/// function, `.f` a function that is called like a column of a row, and `@v` a view.
const DEFINITIONS_SQL: &str = "
SELECT name, p.provolatile = 'v', n.nspname = 'pg_catalog' OR l.lanname IN ('c', 'internal'),
       CASE WHEN l.lanname IN ('sql', 'plpgsql')
            THEN coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc) END
FROM unnest($1::text[]) name JOIN pg_catalog.pg_proc p ON p.proname = ltrim(name, '.')::name
JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
JOIN pg_catalog.pg_language l ON l.oid = p.prolang
WHERE (p.provolatile = 'v' OR n.nspname <> 'pg_catalog' AND l.lanname IN ('sql', 'plpgsql')
       -- The declarations of extensions are trusted.
       AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                       AND d.classid = 'pg_catalog.pg_proc'::regclass AND d.objid = p.oid))
  AND (name NOT LIKE '.%' OR p.pronargs = 1 AND EXISTS (
        SELECT FROM pg_catalog.pg_type t WHERE t.oid = p.proargtypes[0] AND t.typtype IN ('c', 'p')))
  AND NOT (n.nspname = 'pg_catalog' AND p.proname = ANY($3))
  AND NOT (l.lanname = 'c' AND p.proname = ANY($2))
UNION ALL
SELECT name, false, false, pg_catalog.pg_get_viewdef(c.oid)
FROM unnest($1::text[]) name JOIN pg_catalog.pg_class c ON c.relname = substr(name, 2)::name
WHERE name LIKE '@%' AND c.relkind = 'v'
  AND c.relnamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace)";

/// Finds the functions that a view calls, at any depth. `pg_depend` does not record dependencies on
/// built-in functions, so those are found in the view's text.
const VIEW_FUNCTIONS_SQL: &str = r"
WITH RECURSIVE used(oid) AS (
  SELECT to_regclass($1)::oid
  UNION
  SELECT d.refobjid FROM used
  JOIN pg_catalog.pg_rewrite r ON r.ev_class = used.oid AND r.ev_type = '1'
  JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_rewrite'::regclass AND d.objid = r.oid
       AND d.refclassid = 'pg_catalog.pg_class'::regclass
), views AS (
  SELECT c.oid, pg_catalog.pg_get_viewdef(c.oid) AS text FROM pg_catalog.pg_class c
  WHERE c.oid = ANY (ARRAY(TABLE used)) AND c.relkind = 'v' AND c.relnamespace <> 'pg_catalog'::regnamespace
)
SELECT p.proname::text FROM views
JOIN pg_catalog.pg_rewrite r ON r.ev_class = views.oid
JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_rewrite'::regclass AND d.objid = r.oid
     AND d.refclassid = 'pg_catalog.pg_proc'::regclass
JOIN pg_catalog.pg_proc p ON p.oid = d.refobjid
JOIN pg_catalog.pg_language l ON l.oid = p.prolang
WHERE l.lanname NOT IN ('internal', 'c')
UNION
SELECT p.proname::text FROM views
CROSS JOIN LATERAL regexp_matches(views.text, '([a-z0-9_]+)\(', 'g') call
JOIN pg_catalog.pg_proc p ON p.proname = call[1] AND p.pronamespace = 'pg_catalog'::regnamespace
WHERE p.provolatile = 'v' AND NOT p.proname = ANY($2)";

/// Volatile built-in functions that write nothing that an undo would have to restore. They read
/// changing state such as the clock, sleep, take transaction-level locks, or draw sequence numbers,
/// which are never rolled back anyway.
pub(in crate::postgres) const HARMLESS_BUILT_INS: &[&str] = &[
    "array_sample",
    "array_shuffle",
    "bernoulli",
    "clock_timestamp",
    "current_query",
    "currtid2",
    "currval",
    "gen_random_uuid",
    "lastval",
    "nextval",
    "pg_advisory_xact_lock",
    "pg_advisory_xact_lock_shared",
    "pg_blocking_pids",
    "pg_database_size",
    "pg_indexes_size",
    "pg_is_in_recovery",
    "pg_last_committed_xact",
    "pg_lock_status",
    "pg_partition_ancestors",
    "pg_partition_tree",
    "pg_prepared_xact",
    "pg_relation_size",
    "pg_safe_snapshot_blocking_pids",
    "pg_sequence_last_value",
    "pg_sleep",
    "pg_sleep_for",
    "pg_sleep_until",
    "pg_table_size",
    "pg_tablespace_size",
    "pg_total_relation_size",
    "pg_try_advisory_xact_lock",
    "pg_try_advisory_xact_lock_shared",
    "pg_current_wal_flush_lsn",
    "pg_current_wal_insert_lsn",
    "pg_current_wal_lsn",
    "pg_xact_commit_timestamp",
    "pg_xact_commit_timestamp_origin",
    "pg_xact_status",
    "random",
    "random_normal",
    "setseed",
    "system",
    "timeofday",
    "txid_status",
    "uuidv4",
    "uuidv7",
];

/// Volatile functions of extensions that come with PostgreSQL and write nothing.
const HARMLESS_EXTENSION_FUNCTIONS: &[&str] = &[
    "uuid_generate_v1",
    "uuid_generate_v1mc",
    "uuid_generate_v4",
    "gen_random_uuid",
    "gen_random_bytes",
    "gen_salt",
    "moddatetime",
    "insert_username",
];

/// The definition of a function or view. Overloads and schemas can give one name several
/// definitions.
struct Definition {
    volatile: bool,
    native: bool,
    /// `None` if the body is not SQL or PL/pgSQL.
    body: Option<Words>,
}

impl Definition {
    fn uses(&self) -> impl Iterator<Item = String> {
        self.body.iter().flat_map(used_by)
    }
}

/// The names that a text may call, in the notation of [`DEFINITIONS_SQL`].
pub(in crate::postgres) fn used_by(words: &Words) -> impl Iterator<Item = String> {
    let attributes = words.attributes.iter().map(|name| format!(".{name}"));
    let views = words.all.iter().map(|name| format!("@{name}"));
    let calls = words.body.calls.iter().cloned();
    calls.chain(attributes).chain(views)
}

/// Determines the effects of each function, including those of everything it calls. Overloads and
/// schemas are not distinguished. `allowed` lists the functions that the application has allowed.
pub(in crate::postgres) async fn write_effects(
    connection: &mut PgConnection,
    names: &[String],
    allowed: &BTreeSet<String>,
) -> Result<Vec<Writes>, sqlx::Error> {
    let mut known: HashMap<String, Vec<Definition>> = HashMap::new();
    let mut unread = names.to_vec();
    while !unread.is_empty() {
        known.extend(unread.iter().map(|name| (name.clone(), Vec::new())));
        let rows = sqlx::query(DEFINITIONS_SQL)
            .bind(&unread)
            .bind(HARMLESS_EXTENSION_FUNCTIONS)
            .bind(HARMLESS_BUILT_INS);
        let mut used = BTreeSet::new();
        for row in &rows.fetch_all(&mut *connection).await? {
            let native: bool = row.try_get(2)?;
            let body: Option<&str> = row.try_get(3)?;
            let definition = Definition {
                volatile: row.try_get(1)?,
                native,
                body: body.filter(|_| !native).and_then(Words::of),
            };
            used.extend(definition.uses());
            known.entry(row.try_get(0)?).or_default().push(definition);
        }
        let is_new = |name: &String| {
            !known.contains_key(name) && !allowed.contains(name.trim_start_matches('.'))
        };
        unread = used.into_iter().filter(is_new).collect();
    }
    Ok(names.iter().map(|name| judge(name, &known)).collect())
}

fn judge(name: &str, known: &HashMap<String, Vec<Definition>>) -> Writes {
    let definitions = |name: &str| known.get(name).into_iter().flatten();
    if definitions(name).any(|own| own.native) {
        return Writes::Unknown;
    }
    let uses = |name: &String| definitions(name).flat_map(Definition::uses);
    let mut writes = false;
    for name in reachable([name.to_owned()], uses) {
        for definition in definitions(&name) {
            // Native code has no body to read, so only its name can show that it calls out.
            let is_remote = name.starts_with("dblink") || name.starts_with("http");
            if definition.native && (is_irreversible(&name) || is_remote) {
                return Writes::Irreversibly(name);
            }
            if definition
                .body
                .as_ref()
                .is_some_and(|words| words.body.effects.notifies)
            {
                return Writes::Irreversibly("NOTIFY".to_owned());
            }
            writes |= definition.body.as_ref().is_none_or(Words::may_write);
        }
    }
    match (writes, definitions(name).any(|own| own.volatile)) {
        (false, _) => Writes::Nothing,
        (true, true) => Writes::Rows,
        (true, false) => Writes::Undeclared,
    }
}

/// The functions that `table` calls if it is a view, except harmless built-in ones.
pub(in crate::postgres) async fn view_functions(
    connection: &mut PgConnection,
    table: &TableName,
) -> Result<Vec<String>, sqlx::Error> {
    sqlx::query_scalar(VIEW_FUNCTIONS_SQL)
        .bind(quoted_name(table))
        .bind(HARMLESS_BUILT_INS)
        .fetch_all(connection)
        .await
}
