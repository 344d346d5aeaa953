-- The facts about the functions and procedures with a name, for which the placeholder stands.
WITH named AS (
  SELECT p.oid, p.prosrc, p.prosqlbody IS NOT NULL AS is_parsed, l.lanname IN ('sql', 'plpgsql') AS is_readable
  FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang
  JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
  WHERE p.proname = $name AND (p.proname LIKE '%\_to\_xml%'
    OR n.nspname NOT IN ('pg_catalog', 'information_schema', 'accede_capture') AND p.proname NOT LIKE 'accede\_%'
      AND l.lanname NOT IN ('c', 'internal') AND p.provolatile <> 'i'))
SELECT 'reads', CASE WHEN is_parsed THEN pg_catalog.pg_get_function_sqlbody(oid) WHEN is_readable THEN prosrc END,
  NULL, NULL
FROM named
