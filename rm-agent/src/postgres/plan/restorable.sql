-- The NOT VALID constraints of a table and its partitions, which an old row may violate although the
-- same values could not be written now. Each comes with a condition that finds such a row.
WITH tree(id) AS (
  SELECT $1::oid UNION SELECT unnest(ARRAY(SELECT relid::oid FROM pg_catalog.pg_partition_tree($1)))
)
SELECT s.kind, k.conname::text,
       concat(CASE WHEN s.own <> $1 THEN pg_catalog.pg_get_partition_constraintdef(s.own) || ' AND ' END,
              s.violated)
FROM pg_catalog.pg_constraint k
CROSS JOIN LATERAL (
  SELECT {key_join},
         (SELECT format('num_nulls(%s) < %s', string_agg(format('accede_child.%I', a.attname), ', '),
                        CASE WHEN k.confmatchtype = 'f' THEN count(*) ELSE 1 END)
          FROM pg_catalog.pg_attribute a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey))
) j(condition, needs_parent)
CROSS JOIN LATERAL (
  SELECT format('%s AND NOT EXISTS (SELECT FROM %s AS accede_parent WHERE %s)',
                j.needs_parent, k.confrelid::regclass, j.condition)
) o(is_orphan)
CROSS JOIN LATERAL (
  SELECT 'check', k.conrelid, format('(%s) IS FALSE', pg_catalog.pg_get_expr(k.conbin, k.conrelid))
  WHERE k.contype = 'c'
  UNION ALL
  SELECT 'check', k.conrelid, format('num_nulls(%I) > 0', a.attname) FROM pg_catalog.pg_attribute a
  WHERE k.contype = 'n' AND a.attrelid = k.conrelid AND a.attnum = k.conkey[1]
  UNION ALL
  SELECT 'references', k.conrelid, o.is_orphan WHERE k.contype = 'f'
  UNION ALL
  SELECT 'referenced', k.confrelid,
         format('EXISTS (SELECT FROM %s AS accede_child WHERE %s AND %s)',
                k.conrelid::regclass, j.condition, o.is_orphan)
  WHERE k.contype = 'f'
) s(kind, own, violated)
WHERE NOT k.convalidated AND s.own IN (TABLE tree) AND k.conparentid = 0
  AND (k.conislocal OR s.own = $1) AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true)
UNION ALL
-- What the conditions may need besides the recorded columns.
SELECT 'generated', a.attname::text, pg_catalog.pg_get_expr(d.adbin, d.adrelid)
FROM pg_catalog.pg_attribute a
JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
WHERE a.attrelid = $1 AND a.attgenerated <> '' AND EXISTS (
  SELECT FROM pg_catalog.pg_constraint k
  CROSS JOIN LATERAL (VALUES (k.conrelid, k.conkey), (k.confrelid, k.confkey)) s(id, columns)
  JOIN pg_catalog.pg_attribute b ON b.attrelid = s.id AND b.attname = a.attname
  WHERE NOT k.convalidated AND s.id IN (TABLE tree) AND ARRAY[0::int2, b.attnum] && s.columns
    AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true))
