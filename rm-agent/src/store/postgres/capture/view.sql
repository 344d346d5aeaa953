-- The application's tables, and whether the capture is installed on them and all their partitions.
CREATE OR REPLACE VIEW accede_capture.tables AS
SELECT c.oid::regclass AS name, CASE
  WHEN c.oid IN (SELECT name FROM accede_capture.kept) THEN 'kept'
  WHEN NOT EXISTS (
    SELECT FROM (SELECT c.oid UNION SELECT relid FROM pg_partition_tree(c.oid)) p(id)
    WHERE NOT accede_capture.has_triggers(p.id)) THEN 'captured'
  WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN 'not owned'
  ELSE 'missing' END AS state
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND NOT c.relispartition
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^(pg_|_timescaledb)'
  AND NOT accede_capture.is_own(c.oid)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid);
GRANT SELECT ON accede_capture.tables TO PUBLIC;

-- Earlier versions of the view call this.
DROP FUNCTION IF EXISTS accede_capture.is_own(name);
