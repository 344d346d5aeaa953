//! The SQL for PostgreSQL.

use accede_connect::server_version;
use uuid::Uuid;

use super::Dialect;

pub(super) const DIALECT: Dialect = Dialect {
    name: "PostgreSQL",
    version: "SHOW server_version",
    check_version: server_version::check_postgres,
    maintenance: &["postgres", "template0", "template1"],
    creates_from: ["postgres", "template1"],
    allow_creating: "give the role CREATEDB",
    quote: '"',
    now: "clock_timestamp()",
    take_over: "SET LOCAL lock_timeout = '2s'; SELECT pg_advisory_lock(11325, 11325)",
    is_wanted_alone: Some(IS_WANTED_ALONE),
    metas: METAS,
    contents: CONTENTS,
    fingerprints: FINGERPRINTS,
    place: "SELECT concat(oid, ' ', to_regclass('accede_meta')::oid)
            FROM pg_catalog.pg_database WHERE datname = current_database()",
    identity: "SELECT concat(database_id, '-', d.oid) FROM accede_meta, pg_catalog.pg_database d
               WHERE datname = current_database()",
    branches,
    forget_branches: "DELETE FROM undo_log, and COMMIT PREPARED or ROLLBACK PREPARED for the \
                      database's rows in pg_prepared_xacts",
};

/// A copy takes the weaker lock on the database, and DROP and RENAME take the stronger one.
const IS_WANTED_ALONE: &str = "
SELECT 1 FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.objid
WHERE l.classid = 'pg_catalog.pg_database'::regclass AND d.datname = current_database()
  AND l.mode IN ('ShareLock', 'AccessExclusiveLock')";

/// Selects Accede's `accede_meta` in every schema, because other roles have other search paths.
const METAS: &str = "
SELECT c.oid::regclass FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
WHERE c.relname = 'accede_meta' AND c.relkind = 'r' AND c.relpersistence <> 't'
  AND a.attname = 'cluster_id'";

const CONTENTS: &str = r"
SELECT to_regclass('accede_meta') IS NOT NULL, to_regclass('undo_log') IS NOT NULL,
       EXISTS (SELECT FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
               WHERE c.relkind IN ('r', 'p') AND n.nspname !~ '^(pg_|information_schema$|accede_capture$)'
                 AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                                 AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid))";

const FINGERPRINTS: &str = r"
SELECT concat_ws(' ', (SELECT concat(database_id, cluster_id) FROM accede_meta),
         (SELECT count(*) FROM accede_relay), to_regproc('accede_check_undone')::oid,
         to_regproc('accede_capture.start')::oid,
         sum(oid::int8) FILTER (WHERE relname = 'undo_log' OR relname LIKE 'accede\_%')),
       concat_ws(' ', count(*), sum(oid::int8),
         (SELECT concat(count(*), ' ', sum(oid::int8 + ascii(tgenabled::text))) FROM pg_catalog.pg_trigger))
FROM pg_catalog.pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't'";

fn branches(cluster: Uuid) -> String {
    format!(
        "SELECT lpad(to_hex(xid), 16, '0'), NULL FROM undo_log WHERE log_status = 0 UNION ALL
         SELECT split_part(gid, ':', 3), quote_literal(gid) FROM pg_catalog.pg_prepared_xacts
         WHERE database = current_database() AND starts_with(gid, 'accede:{}:')",
        cluster.simple()
    )
}
