SELECT json_build_object(
  'oid', c.oid::int8,
  'stamp', {stamp},
  'undo_logs', ARRAY(SELECT u.oid::int8 FROM pg_catalog.pg_class u
                     WHERE u.relname = 'undo_log' AND u.relkind IN ('r', 'p') ORDER BY 1),
  'leaves', ARRAY(SELECT json_build_array(p.oid::int8, p.relfilenode::int8)
                  FROM pg_catalog.pg_class p WHERE p.oid = ANY (tree.ids) AND p.relkind <> 'p'),
  'is_partition', c.relispartition,
  'rule', (SELECT r.rulename FROM pg_catalog.pg_rewrite r
           WHERE c.relhasrules AND r.ev_class = c.oid AND r.ev_type <> '1' AND r.ev_enabled <> 'D'
           LIMIT 1),
  'columns', ARRAY(
    SELECT json_build_object(
      'name', a.attname, 'number', a.attnum, 'type_oid', a.atttypid::int8,
      'type_name', format_type(a.atttypid, a.atttypmod),
      'type_hash', CASE WHEN a.atttypid < 16384 AND a.atttypmod < 0 THEN 0 ELSE (
        SELECT hashtext(concat_ws(' ', y.typname, y.typtype, a.atttypmod)) & 16777215
        FROM pg_catalog.pg_type y WHERE y.oid = a.atttypid) END,
      'is_nested', CASE WHEN a.atttypid < 16384 THEN false ELSE (
        SELECT y.typtype IN ('c', 'r', 'm') OR greatest(y.typelem, y.typbasetype) >= 16384
        FROM pg_catalog.pg_type y WHERE y.oid = a.atttypid) END,
      'altered_by', a.xmin::text::int8, 'generated', a.attgenerated <> '',
      -- A partitioned table has it only in its partitions.
      'missing', CASE WHEN c.relkind <> 'p' THEN array_to_string(a.attmissingval, '') ELSE (
        SELECT array_to_string(m.attmissingval, '') FROM pg_catalog.pg_attribute m
        WHERE a.atthasdef AND m.attrelid = ANY (tree.ids) AND m.attname = a.attname
          AND m.atthasmissing LIMIT 1) END)
    FROM pg_catalog.pg_attribute a
    WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum),
  'key_columns', ARRAY(
    SELECT a.attname FROM pg_catalog.pg_index i
    JOIN pg_catalog.pg_attribute a
      ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
    WHERE i.indrelid = ANY (tree.ids) AND i.indisunique
      AND i.indexprs IS NULL AND i.indpred IS NULL),
  -- The hash holds no oids, so that it survives a dump and restore.
  'triggers', ARRAY(
    SELECT json_build_object(
      'name', t.tgname, 'events', t.tgtype,
      'hash', hashtext(concat_ws(' ', t.tgname, t.tgtype, t.tgenabled, encode(t.tgargs, 'hex'),
                                 cardinality(t.tgattr::int2[]), t.tgqual IS NULL, p.proname,
                                 p.prosrc)) & 1073741823)
    FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
    WHERE t.tgrelid = ANY (tree.ids) AND (t.tgrelid = c.oid OR t.tgparentid = 0)
      AND NOT t.tgisinternal AND t.tgenabled <> 'D'
      AND p.oid <> 'pg_catalog.suppress_redundant_updates_trigger'::regproc
      AND NOT (t.tgname LIKE '%accede_capture_%' AND p.prosrc LIKE '%accede_capture.record(%')),
  -- Found through their triggers, because pg_constraint has no index on the referenced table.
  'constraints', ARRAY(
    SELECT json_build_object(
      'name', k.conname, 'is_exclusion', k.contype = 'x',
      'is_of_partition', c.oid NOT IN (k.conrelid, k.confrelid),
      'references_partition', k.confrelid <> c.oid AND k.confrelid = ANY (tree.ids),
      'passes_on', CASE WHEN k.confrelid = c.oid AND k.confupdtype IN ('c', 'n', 'd')
                        THEN k.confkey ELSE '{}' END)
    FROM pg_catalog.pg_constraint k
    WHERE k.oid = ANY (ARRAY(SELECT t.tgconstraint FROM pg_catalog.pg_trigger t
                             WHERE t.tgrelid = ANY (tree.ids) AND t.tgisinternal))
      AND k.conparentid = 0 AND k.contype IN ('f', 'x'))
)::text
FROM pg_catalog.pg_class c
CROSS JOIN LATERAL (
  SELECT CASE WHEN c.relkind = 'p'
              THEN ARRAY(SELECT relid::oid FROM pg_catalog.pg_partition_tree(c.oid))
              ELSE ARRAY[c.oid] END OFFSET 0) tree(ids)
WHERE c.oid = to_regclass($1)
