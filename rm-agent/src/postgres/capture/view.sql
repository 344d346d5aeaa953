-- The application's tables, and whether the capture is installed on them and all their partitions.
-- needs names the function that brings a table up to date, if this role can call it.
CREATE OR REPLACE VIEW accede_capture.tables AS
SELECT c.oid::regclass AS name, s.state, CASE
  WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN NULL
  WHEN s.state = 'missing' THEN 'install'
  WHEN NOT has_schema_privilege(n.oid, 'USAGE') THEN NULL
  WHEN s.state = 'kept' AND NOT EXISTS (
    SELECT FROM accede_capture.triggers t WHERE t.table_id = c.oid AND t.name = 'accede_capture_kept') THEN 'mark'
  -- It has an earlier capture, or has since got a TOAST table.
  WHEN s.state = 'captured' AND NOT EXISTS (
    SELECT FROM accede_capture.triggers t WHERE t.table_id = c.oid
      AND t.name = CASE c.reltoastrelid WHEN 0 THEN 'accede_capture_truncate' ELSE 'accede_capture_wide' END) THEN 'install'
  -- Its triggers call a function in another schema, so a dump of its own could not be restored.
  WHEN s.state = 'captured' AND accede_capture.recorder(c.oid) <> 'accede_capture.record' AND EXISTS (
    SELECT FROM accede_capture.triggers t
    JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_trigger'::regclass AND d.objid = t.id
    JOIN pg_catalog.pg_proc p ON d.refclassid = 'pg_catalog.pg_proc'::regclass AND p.oid = d.refobjid
    WHERE t.table_id = c.oid AND t.name = 'accede_capture_insert' AND p.pronamespace <> n.oid) THEN 'install'
  END AS needs
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL (SELECT CASE
  WHEN accede_capture.is_kept(c.oid) THEN 'kept'
  WHEN NOT EXISTS (
    SELECT FROM unnest(c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid))) p(id)
    WHERE NOT accede_capture.has_triggers(p.id))
    -- An earlier capture lacks it, and the conditions of its other triggers are outdated.
    AND EXISTS (SELECT FROM accede_capture.triggers t
                WHERE t.table_id = c.oid AND t.name = 'zz_accede_capture_attempt') THEN 'captured'
  WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN 'not owned'
  ELSE 'missing' END OFFSET 0) s (state)
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND NOT c.relispartition
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^(pg_|_timescaledb)'
  AND NOT accede_capture.is_own(c.oid)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid);
GRANT SELECT ON accede_capture.tables TO PUBLIC;

-- Earlier versions of the view call this.
DROP FUNCTION IF EXISTS accede_capture.is_own(name);
