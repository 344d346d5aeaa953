-- What the foreign keys do that refer to the tables with a name. The placeholder stands for that name.
SELECT kind,
  CASE WHEN kind = 'delete' AND action = 'c' THEN pg_catalog.format('DELETE FROM %I', child.relname)
    ELSE pg_catalog.format('UPDATE %I SET %I = NULL', child.relname, referring.attname) END,
  referred.attname::text, NULL
FROM pg_catalog.pg_class parent
JOIN pg_catalog.pg_constraint f ON f.confrelid = parent.oid
JOIN pg_catalog.pg_class child ON child.oid = f.conrelid
JOIN pg_catalog.pg_attribute referred ON referred.attrelid = parent.oid AND referred.attnum = ANY (f.confkey)
JOIN pg_catalog.pg_attribute referring ON referring.attrelid = child.oid AND referring.attnum = ANY (f.conkey),
LATERAL (VALUES ('delete', f.confdeltype), ('cascade', f.confupdtype)) actions (kind, action)
WHERE parent.relname = $name AND action IN ('c', 'n', 'd')
