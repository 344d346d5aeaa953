-- The facts about a table or a view. The placeholder stands for its name.
WITH named AS (
  SELECT type, name, sql, rootpage FROM main.sqlite_schema
  WHERE type IN ('table', 'view') AND name = $name COLLATE NOCASE),
columns AS (
  SELECT x.name, x.pk, x.hidden, named.sql LIKE '%COLLATE%' AS may_collate,
    CASE WHEN x.type LIKE '%INT%' THEN 'INTEGER'
      WHEN x.type LIKE '%CHAR%' OR x.type LIKE '%CLOB%' OR x.type LIKE '%TEXT%' THEN 'TEXT'
      WHEN x.type LIKE '%BLOB%' OR x.type = '' THEN 'BLOB'
      WHEN x.type LIKE '%REAL%' OR x.type LIKE '%FLOA%' OR x.type LIKE '%DOUB%' THEN 'REAL'
      -- The other types of this affinity, such as DATE, mostly hold texts.
      WHEN x.type LIKE 'NUMERIC%' OR x.type LIKE 'DECIMAL%' OR x.type LIKE 'BOOL%' THEN 'NUMERIC' END AS affinity
  FROM named, pragma_table_xinfo(named.name, 'main') x WHERE named.rootpage > 0)
SELECT 'table', 'main', name, NULL FROM named WHERE rootpage > 0
UNION ALL SELECT 'column', name,
  CASE WHEN hidden > 0 THEN 'derived'
    -- The catalog does not tell a column's collation.
    WHEN affinity IS NULL OR may_collate AND affinity IN ('TEXT', 'BLOB') THEN 'presence'
    ELSE 'other' END,
  affinity
FROM columns
UNION ALL SELECT 'key', name, NULL, NULL FROM columns WHERE pk > 0
UNION ALL SELECT 'reads', sql, NULL, NULL FROM named WHERE type = 'view'
-- A virtual table may take its rows from any other, as a full-text index does.
UNION ALL SELECT 'reads', NULL, NULL, NULL FROM named WHERE type = 'table' AND rootpage = 0
UNION ALL SELECT event.column1, t.sql, NULL, NULL
FROM main.sqlite_schema t, (VALUES ('insert'), ('update'), ('delete')) event
WHERE t.type = 'trigger' AND t.tbl_name = $name COLLATE NOCASE AND t.sql LIKE '%' || event.column1 || '%'
