-- The facts about a table or a view. The placeholder stands for its name.
WITH named AS (
  SELECT type, name, sql, rootpage FROM main.sqlite_schema
  WHERE type IN ('table', 'view') AND name = $name COLLATE NOCASE),
columns AS (
  SELECT x.name, x.pk, x.hidden, upper(named.sql) LIKE '%COLLATE%' AS may_collate,
    CASE WHEN upper(x.type) LIKE '%INT%' THEN 'INTEGER'
      WHEN upper(x.type) LIKE '%CHAR%' OR upper(x.type) LIKE '%CLOB%' OR upper(x.type) LIKE '%TEXT%' THEN 'TEXT'
      WHEN upper(x.type) LIKE '%BLOB%' OR x.type = '' THEN 'BLOB'
      WHEN upper(x.type) LIKE '%REAL%' OR upper(x.type) LIKE '%FLOA%' OR upper(x.type) LIKE '%DOUB%' THEN 'REAL'
      -- The other types of this affinity, such as DATE, mostly hold texts.
      WHEN upper(x.type) LIKE 'NUMERIC%' OR upper(x.type) LIKE 'DECIMAL%' OR upper(x.type) LIKE 'BOOL%' THEN 'NUMERIC' END AS affinity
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
WHERE t.type = 'trigger' AND t.tbl_name = $name COLLATE NOCASE AND instr(lower(t.sql), event.column1)
