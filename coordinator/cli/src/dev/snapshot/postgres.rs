//! Digests the tables of a PostgreSQL database.

use accede_rm_agent::proxied::development::OWN_TABLES;

use crate::dev::session::Session;

/// Selects each table's name, whether all its rows can be read, and a query that returns its name
/// and digest unless it is empty.
const QUERIES: &str = r#"
SELECT n.nspname || '.' || c.relname,
       has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
         AND NOT row_security_active(c.oid),
       format($$SELECT %L, md5(string_agg(digest, '' ORDER BY digest COLLATE "C"))
                FROM (SELECT md5(ROW(t.*)::text) AS digest FROM %s %s t) rows HAVING count(*) > 0$$,
              n.nspname || '.' || c.relname, CASE c.relkind WHEN 'r' THEN 'ONLY' END, c.oid::regclass)
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.oid NOT IN (SELECT id FROM own)
  AND n.nspname !~ '^(pg_|information_schema$|accede_capture$)'
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t
                  WHERE t.tgrelid = c.oid AND t.tgname = 'accede_capture_kept')
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid)"#;

/// The name and the digest of each table that has rows.
pub(super) async fn digests(session: &mut Session) -> Result<Vec<Vec<String>>, String> {
    // With row security off, a policy makes a query fail instead of hiding rows.
    let list = format!("SET row_security = off; WITH own AS ({OWN_TABLES}) {QUERIES} ORDER BY 1");
    let tables = session.rows(&list).await?;
    let hidden = tables.iter().filter(|table| table[1] != "t");
    let hidden: Vec<_> = hidden.map(|table| &*table[0]).collect();
    let queries: Vec<_> = tables.iter().map(|table| &*table[2]).collect();
    if hidden.is_empty() {
        session.rows(&queries.join(";")).await.map_err(String::from)
    } else {
        Err(format!(
            "the role in its URL cannot read all rows of {}; use a superuser, or give the role \
         USAGE on the schema, SELECT, and BYPASSRLS for row-level security",
            hidden.join(", ")
        ))
    }
}
