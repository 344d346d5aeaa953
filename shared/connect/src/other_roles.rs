//! Finds other roles with privileges on tables in PostgreSQL, for the agent and the store.
//!
//! Default privileges can grant them implicitly. Supabase grants them to `anon`, a role that is
//! open to the internet.

/// Follows a CTE `names` of table names.
const OTHERS: &str = "
, tables AS (SELECT to_regclass(name)::oid AS oid FROM names)
, own AS (
    SELECT c.oid, c.relkind, c.relowner, c.relacl, format('%I.%I', n.nspname, c.relname) AS name
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid IN (SELECT oid FROM tables) OR c.relkind = 'S' AND c.oid IN (
        SELECT objid FROM pg_depend
        WHERE classid = 'pg_class'::regclass AND refobjid IN (SELECT oid FROM tables)))
, granted AS (
    SELECT own.*, a.grantee, a.privilege_type AS what
    FROM own, LATERAL (SELECT relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = own.oid) lists (acl),
        aclexplode(acl) a
    WHERE a.grantee <> own.relowner AND a.privilege_type NOT IN ('REFERENCES', 'MAINTAIN'))
, ways AS (
    SELECT grantee AS role, bool_or(what = 'SELECT') AS reads, bool_or(what <> 'SELECT') AS writes,
        -- The caller may have its own privileges only by way of this role.
        CASE WHEN (grantee = 0 OR pg_has_role(grantee, 'USAGE')) AND NOT bool_and(pg_has_role(relowner, 'USAGE'))
            THEN 'GRANT SELECT, INSERT, UPDATE, DELETE ON '
                || string_agg(DISTINCT name, ', ') FILTER (WHERE relkind <> 'S') || format(' TO %I;', current_user)
        END AS keep,
        format('REVOKE ALL ON %s FROM %s CASCADE;', string_agg(DISTINCT name, ', '),
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END) AS close
    FROM granted GROUP BY grantee
    UNION
    SELECT m.member, r.rolname <> 'pg_write_all_data', r.rolname <> 'pg_read_all_data', NULL,
        format('REVOKE %s FROM %s;', m.roleid::regrole, m.member::regrole)
    FROM pg_auth_members m JOIN pg_roles r ON r.oid = m.roleid
    WHERE r.rolname IN ('pg_read_all_data', 'pg_write_all_data') OR r.oid IN (SELECT relowner FROM own))
SELECT coalesce(r.rolname::text, 'PUBLIC'), bool_or(reads), bool_or(writes),
    ARRAY(SELECT o.rolname::text FROM pg_roles o
        WHERE o.oid <> r.oid AND NOT o.rolsuper AND pg_has_role(o.oid, r.oid, 'MEMBER') ORDER BY 1),
    array_remove(array_agg(keep) || array_agg(close ORDER BY close), NULL)
FROM ways LEFT JOIN pg_roles r ON r.oid = ways.role
WHERE r.oid IS NULL OR NOT r.rolsuper AND r.rolname <> current_user AND r.oid NOT IN (SELECT relowner FROM own)
GROUP BY r.oid, r.rolname ORDER BY 1";

/// Returns a query with a row for each role that has privileges on `tables`, a list of SQL strings,
/// and for each member of a role that has access without a GRANT. Its columns are the role, whether
/// it reads, whether it writes, its members, and the statements that end its access.
#[must_use]
pub fn query(tables: &str) -> String {
    format!("WITH names (name) AS (SELECT unnest(ARRAY[{tables}])) {OTHERS}")
}
