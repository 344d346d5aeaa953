-- For each table's name, a text that changes with everything that its metadata is read from.
SELECT concat_ws(' ', c.oid, current_user, current_schemas(false), row_security_active(c.oid),
  has_table_privilege(c.oid, 'SELECT'), has_any_column_privilege(c.oid, 'UPDATE'),
  -- The table and its partitions.
  (SELECT sum(hashtext(written_by::text)) FROM unnest(tree.ids) id, LATERAL (
     SELECT xmin FROM pg_catalog.pg_attrdef WHERE adrelid = id
     UNION ALL SELECT xmin FROM pg_catalog.pg_trigger WHERE tgrelid = id
     UNION ALL SELECT (SELECT xmin FROM pg_catalog.pg_class WHERE oid = indexrelid)
               FROM pg_catalog.pg_index WHERE indrelid = id
     OFFSET 0) catalog(written_by)),
  -- Those, and the other ends of their foreign keys. Only the keys' triggers have an index for both
  -- directions.
  (SELECT sum(hashtext(written_by::text))
   FROM unnest(tree.ids || pg_partition_root(c.oid)::oid || ARRAY(
     SELECT DISTINCT tgconstrrelid FROM unnest(tree.ids) id, LATERAL (
       SELECT tgconstrrelid FROM pg_catalog.pg_trigger WHERE tgrelid = id AND tgconstrrelid <> 0
       OFFSET 0) keys)) id, LATERAL (
     SELECT xmin FROM pg_catalog.pg_class WHERE oid = id
     UNION ALL SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = id AND attnum > 0
     UNION ALL SELECT xmin FROM pg_catalog.pg_constraint WHERE conrelid = id
     UNION ALL SELECT xmin FROM pg_catalog.pg_index WHERE indrelid = id
     UNION ALL SELECT xmin FROM pg_catalog.pg_inherits WHERE inhrelid = id
     OFFSET 0) catalog(written_by)),
  -- What any table may depend on. It is computed once, and a new table does not change it.
  (SELECT sum(hashtext(written_by::text)) FROM (
     SELECT xmin FROM pg_catalog.pg_proc WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_depend WHERE classid = 'pg_catalog.pg_proc'::regclass AND deptype = 'e'
     UNION ALL SELECT unnest(ARRAY[xmin, (SELECT xmin FROM pg_catalog.pg_class WHERE oid = ev_class AND relkind = 'v')])
               FROM pg_catalog.pg_rewrite WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_type WHERE oid >= 16384 AND typrelid = 0 AND typarray <> 0
     UNION ALL SELECT xmin FROM pg_catalog.pg_constraint WHERE conrelid = 0
     UNION ALL SELECT xmin FROM pg_catalog.pg_collation WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_operator WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_opclass WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_amproc WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_cast WHERE oid >= 16384
     UNION ALL SELECT xmin FROM pg_catalog.pg_namespace WHERE NOT starts_with(nspname, 'pg_')
     UNION ALL SELECT xmin FROM pg_catalog.pg_class WHERE relname = 'undo_log') catalog(written_by)))
FROM {names} asked(name, place)
-- A name in a schema that the role may not use would fail the whole query.
CROSS JOIN LATERAL (
  SELECT CASE WHEN cardinality(parts) = 1 OR has_schema_privilege(to_regnamespace(quote_ident(parts[1])), 'USAGE') IS NOT FALSE
              THEN to_regclass(name)::oid END
  FROM (SELECT parse_ident(name) OFFSET 0) parsed(parts) OFFSET 0) c(oid)
-- Unlike pg_partition_tree, this does not wait for a migration's lock.
CROSS JOIN LATERAL (SELECT ARRAY(
  WITH RECURSIVE tree(id) AS (
    SELECT c.oid UNION ALL
    SELECT unnest(ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = id)) FROM tree)
  TABLE tree) OFFSET 0) tree(ids)
ORDER BY place
