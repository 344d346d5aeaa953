WITH RECURSIVE part(root, path, type_oid) AS (
  SELECT root, ''::text COLLATE "C", root FROM unnest($1::int8[]::oid[]) root
  UNION ALL
  SELECT part.root, part.path || '/' || inside.step, inside.type_oid
  FROM part
  CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = part.type_oid OFFSET 0) y
  CROSS JOIN LATERAL (
    SELECT concat_ws(' ', row_number() OVER (ORDER BY a.attnum), a.attname, a.atttypmod), a.atttypid
    FROM pg_catalog.pg_attribute a
    WHERE a.attrelid = y.typrelid AND a.attnum > 0 AND NOT a.attisdropped
    UNION ALL SELECT 'element', y.typelem WHERE y.typelem <> 0
    UNION ALL SELECT 'base', y.typbasetype WHERE y.typtype = 'd'
    -- PostgreSQL 13 has no column for multiranges.
    UNION ALL (SELECT 'bound', r.rngsubtype FROM pg_catalog.pg_range r
               WHERE y.typtype IN ('r', 'm')
                 AND y.oid::text IN (r.rngtypid::text, to_jsonb(r) ->> 'rngmultitypid') LIMIT 1)
  ) inside(step, type_oid)
  WHERE part.type_oid >= 16384
), typed AS (
  SELECT part.*, y.typname, y.typrelid, c.relnatts
  FROM part JOIN pg_catalog.pg_type y ON y.oid = part.type_oid
  LEFT JOIN pg_catalog.pg_class c ON c.oid = y.typrelid
)
SELECT json_build_object(
  'relations', found.relations::int8[],
  'stamp', {stamp},
  'layouts', ARRAY(
    SELECT json_build_object(
      'type_oid', root::int8,
      'hash', hashtext(string_agg(path || ' ' || CASE WHEN path <> '' THEN typname ELSE '' END,
                                  ',' ORDER BY path)) & 16777215,
      'numbered', sum(relnatts))
    FROM typed GROUP BY root HAVING bool_or(typrelid <> 0))
)::text
FROM (SELECT ARRAY(SELECT DISTINCT typrelid FROM typed WHERE typrelid <> 0) OFFSET 0) found(relations)
