-- The facts about the tables and views with a name. The placeholder stands for that name, its schema or
-- NULL, and the role that searches them or NULL. No part of this query locks a table of the service.
WITH given (name, schema, role) AS (SELECT $given),
named AS (
  SELECT c.oid, c.relkind, c.relrowsecurity, coalesce(pg_catalog.pg_partition_root(c.oid), c.oid) AS root
  FROM given, pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relname = given.name AND n.nspname = coalesce(given.schema, n.nspname)
    AND c.relkind IN ('r', 'p', 'v') AND c.relpersistence <> 't' AND c.oid >= 16384),
tables AS (SELECT * FROM named WHERE relkind <> 'v'),
roles AS (
  SELECT r.oid FROM given, pg_catalog.pg_roles login, pg_catalog.pg_roles r
  WHERE login.rolname = given.role AND pg_catalog.pg_has_role(login.oid, r.oid, 'MEMBER')),
used (owner, class, id) AS (
  SELECT named.oid, d.refclassid, d.refobjid
  FROM named JOIN pg_catalog.pg_rewrite r ON r.ev_class = named.oid
  JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_rewrite'::regclass AND d.objid = r.oid
  UNION SELECT named.oid, d.refclassid, d.refobjid
  FROM named JOIN pg_catalog.pg_policy p ON p.polrelid = named.oid AND named.relrowsecurity
  JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_policy'::regclass AND d.objid = p.oid
  UNION SELECT named.oid, 'pg_catalog.pg_class'::regclass, inhrelid
  FROM named JOIN pg_catalog.pg_inherits ON inhparent = named.oid AND relkind = 'r')
SELECT 'table', n.nspname::text, c.relname::text, NULL
FROM tables JOIN pg_catalog.pg_class c ON c.oid = root JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
UNION SELECT 'column', attname::text,
  CASE
    -- A wait must not reveal a value that the client may not read.
    WHEN attgenerated <> '' OR (SELECT role FROM given) IS NOT NULL AND NOT EXISTS (
      SELECT FROM roles WHERE pg_catalog.has_column_privilege(roles.oid, attrelid, attnum, 'SELECT')) THEN 'derived'
    WHEN t.typtype = 'e' THEN 'other'
    WHEN t.typnamespace <> 'pg_catalog'::regnamespace THEN 'presence'
    WHEN t.typname IN ('int2', 'int4', 'int8') THEN 'integer'
    WHEN t.typname = 'uuid' THEN 'uuid'
    WHEN t.typname IN ('text', 'varchar')
      AND (SELECT collisdeterministic FROM pg_catalog.pg_collation WHERE oid = attcollation) THEN 'text'
    WHEN t.typname IN ('text', 'varchar', 'bpchar', 'bool', 'numeric', 'float4', 'float8', 'bytea', 'date',
      'jsonb', 'inet', '_int4', '_int8', '_text', '_varchar', '_uuid', 'int4range', 'int8range', 'daterange')
      THEN 'other'
    ELSE 'presence' END,
  NULL
FROM tables JOIN pg_catalog.pg_attribute ON attrelid = tables.oid AND attnum > 0 AND NOT attisdropped
JOIN pg_catalog.pg_type declared ON declared.oid = atttypid
JOIN pg_catalog.pg_type t ON t.oid = coalesce(nullif(declared.typbasetype, 0), atttypid)
UNION SELECT 'key', attname::text, NULL, NULL
FROM tables JOIN pg_catalog.pg_index ON indrelid = tables.oid AND indisprimary
JOIN pg_catalog.pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey[0:indnkeyatts - 1])
UNION SELECT 'position', attname::text, attnum::text, NULL
FROM tables JOIN pg_catalog.pg_attribute ON attrelid = tables.oid AND attnum > 0 AND NOT attisdropped
UNION SELECT 'references', attname::text, parent.relname::text, NULL
FROM tables JOIN pg_catalog.pg_constraint f ON f.conrelid = tables.oid AND f.contype = 'f' AND f.convalidated
JOIN pg_catalog.pg_index ON indexrelid = f.conindid AND indisprimary
JOIN pg_catalog.pg_attribute ON attrelid = f.conrelid AND ARRAY[attnum] = f.conkey
JOIN pg_catalog.pg_class parent ON parent.oid = f.confrelid
UNION SELECT 'policies', pg_catalog.row_security_active(root)::text, NULL, NULL FROM tables WHERE relrowsecurity
UNION SELECT 'reads', pg_catalog.format('TABLE %I.%I', n.nspname, c.relname), NULL, NULL
FROM used JOIN pg_catalog.pg_class c ON class = 'pg_catalog.pg_class'::regclass AND c.oid = id AND id <> owner
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
UNION SELECT 'reads', pg_catalog.format('CALL %I', p.proname), NULL, NULL
FROM used JOIN pg_catalog.pg_proc p ON class = 'pg_catalog.pg_proc'::regclass AND p.oid = id
UNION SELECT event, pg_catalog.format('%s', p.prosrc), NULL, NULL
FROM named JOIN pg_catalog.pg_trigger t ON t.tgrelid = named.oid AND NOT t.tgisinternal AND t.tgenabled <> 'D'
JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
JOIN (VALUES (4, 'insert'), (8, 'delete'), (16, 'update')) events (flag, event) ON t.tgtype & flag <> 0
WHERE n.nspname NOT IN ('pg_catalog', 'accede_capture') AND p.proname NOT LIKE 'accede\_%'
