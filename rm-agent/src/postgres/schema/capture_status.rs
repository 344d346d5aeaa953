//! Examines the installed capture, and the foreign keys of kept tables, which a rollback does not
//! undo.

use std::collections::HashSet;

use sqlx::{AssertSqlSafe, PgPool, Row as _, postgres::PgRow};

use crate::{
    engine::schema::{CaptureStatus, KeptKey},
    error::Error,
    postgres::{
        capture::{Setup, install::WRAPPERS},
        pooler::BEGIN_AND_DEALLOCATE,
    },
};

/// Finds the foreign keys between a kept (never undone) table and a table that is undone. Must
/// follow a CTE `kept` of table oids.
const KEYS: &str = "
SELECT k.conname::text, cn.nspname || '.' || c.relname, pn.nspname || '.' || p.relname,
       c.oid IN (TABLE kept),
       EXISTS (SELECT FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_proc f ON f.oid = t.tgfoid
               WHERE t.tgrelid = p.oid AND t.tgtype & 4 <> 0 AND t.tgenabled IN ('O', 'A')
                 AND lower(c.relname) IN (
                   SELECT found[1] FROM regexp_matches(lower(f.prosrc),
                     'insert[[:space:]]+into[[:space:]]+(?:[^[:space:](.]+[.])?\"?([[:alnum:]_]+)', 'g') found)),
       k.confupdtype NOT IN ('a', 'r'), k.confdeltype NOT IN ('a', 'r')
FROM pg_catalog.pg_constraint k
JOIN pg_catalog.pg_class c ON c.oid = coalesce(pg_partition_root(k.conrelid), k.conrelid)
JOIN pg_catalog.pg_class p ON p.oid = coalesce(pg_partition_root(k.confrelid), k.confrelid)
JOIN pg_catalog.pg_namespace cn ON cn.oid = c.relnamespace
JOIN pg_catalog.pg_namespace pn ON pn.oid = p.relnamespace
WHERE k.contype = 'f' AND k.conparentid = 0 AND (c.oid IN (TABLE kept)) <> (p.oid IN (TABLE kept))
ORDER BY 2, 1";

pub(super) async fn read(pool: &PgPool) -> Result<CaptureStatus, Error> {
    let read = async {
        let (problem, kept) = problem_and_kept_tables(pool).await?;
        let kept_keys = kept_keys(pool, &kept.unwrap_or_default()).await?;
        Ok(CaptureStatus { problem, kept_keys })
    };
    read.await.map_err(Error::database("checking the capture"))
}

/// Returns what is wrong with the installed capture, if anything, and the oids of the kept (never
/// undone) tables if this role can read them.
pub(super) async fn problem_and_kept_tables(
    pool: &PgPool,
) -> Result<(Option<String>, Option<HashSet<u32>>), sqlx::Error> {
    let query = format!(
        "SELECT CASE
           WHEN n.oid IS NULL THEN CASE WHEN EXISTS (SELECT {WRAPPERS}) THEN
             'the schema accede_capture is missing, as it is after a dump of other schemas' END
           WHEN n.nspacl IS NULL OR NOT readable THEN
             'the grants of the schema accede_capture are missing, as they are after a dump without privileges'
           WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'drop_notes' AND pronamespace = n.oid)
             THEN 'the capture is that of an earlier version' END,
           coalesce(readable, n.oid IS NOT NULL OR NOT EXISTS (SELECT {WRAPPERS}))
         FROM (SELECT) one LEFT JOIN pg_catalog.pg_namespace n ON n.nspname = 'accede_capture'
         LEFT JOIN pg_catalog.pg_class k ON k.relname = 'kept' AND k.relnamespace = n.oid,
         LATERAL (SELECT has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(k.oid, 'SELECT')) r (readable)"
    );
    let row = sqlx::raw_sql(AssertSqlSafe(query)).fetch_one(pool).await?;
    let problem: Option<String> = row.try_get(0)?;
    let problem =
        problem.map(|what| format!("{what}; run `accede schema capture URL` as the tables' owner"));
    let is_readable: bool = row.try_get(1)?;
    if !is_readable {
        return Ok((problem, None));
    }
    // Behind a pooler, only a transaction keeps its session.
    let mut connection = pool.acquire().await?;
    sqlx::raw_sql(BEGIN_AND_DEALLOCATE)
        .execute(&mut *connection)
        .await?;
    let setup = Setup::read(&mut connection).await;
    sqlx::raw_sql("ROLLBACK").execute(&mut *connection).await?;
    // The connection may have cached statements that DEALLOCATE ALL has removed.
    connection.close_on_drop();
    Ok((problem, Some(setup?.kept)))
}

pub(super) async fn kept_keys(
    pool: &PgPool,
    kept: &HashSet<u32>,
) -> Result<Vec<KeptKey>, sqlx::Error> {
    let ids: Vec<String> = kept.iter().map(u32::to_string).collect();
    let ids = ids.join(",");
    let query = format!("WITH kept AS (SELECT unnest('{{{ids}}}'::oid[])) {KEYS}");
    let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool).await?;
    rows.iter().map(read_key).collect()
}

fn read_key(row: &PgRow) -> Result<KeptKey, sqlx::Error> {
    let (child, parent): (String, String) = (row.try_get(1)?, row.try_get(2)?);
    let child_is_kept: bool = row.try_get(3)?;
    let reaches_child: [bool; 3] = [row.try_get(4)?, row.try_get(5)?, row.try_get(6)?];
    let has_action = reaches_child[1] || reaches_child[2];
    let consequence = match (child_is_kept, has_action) {
        (true, false) => format!(
            "{child} is kept, so a branch is refused if it inserts a row into {parent} that {child} \
             references"
        ),
        (true, true) => format!(
            "{child} is kept, so a branch is refused if it inserts a row into {parent} that {child} \
             references, or if the key passes a change of {parent} on to it"
        ),
        (false, _) => format!(
            "{parent} is kept, so a branch is refused if it removes both a row of {parent} and a \
             reference to it from {child}"
        ),
    };
    Ok(KeptKey {
        key: row.try_get(0)?,
        child,
        parent,
        child_is_kept,
        consequence,
        reaches_kept: reaches_child.map(|reaches| reaches && child_is_kept),
    })
}
