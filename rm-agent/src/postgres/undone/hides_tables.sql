-- Whether a statement may read a table that it does not name. The placeholder stands for two arrays: the
-- names through which it reads, and those of the tables that it only writes.
WITH given(read, written) AS (SELECT $names),
readers(name) AS NOT MATERIALIZED (
  SELECT p.proname FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang
  JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
  WHERE p.proname LIKE '%\_to\_xml%'
    OR n.nspname NOT IN ('pg_catalog', 'accede_capture') AND l.lanname NOT IN ('c', 'internal')
      AND p.provolatile <> 'i' AND p.prorettype <> 'trigger'::regtype)
SELECT EXISTS (
  SELECT FROM given, pg_catalog.pg_class c
  WHERE c.relname = ANY (read || written) AND c.relnamespace <> 'pg_catalog'::regnamespace
    AND c.relnamespace <> 'information_schema'::regnamespace
    AND (c.relkind IN ('v', 'f') OR c.relrowsecurity OR c.relhasrules AND c.relkind <> 'm'
      OR c.relname = ANY (read) AND (c.relispartition OR c.relkind = 'r' AND c.relhassubclass)
      OR c.relname = ANY (written) AND EXISTS (
        SELECT FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
        JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
        WHERE t.tgrelid = c.oid AND n.nspname NOT IN ('pg_catalog', 'accede_capture')
          AND p.proname <> 'accede_capture_record'
          AND (p.prosrc ~* '\m(select|perform|execute|call|returning|update\s+\S+\s.*\mfrom)\M'
            OR EXISTS (SELECT FROM readers r WHERE strpos(lower(p.prosrc), lower(r.name)) > 0))))
) OR EXISTS (SELECT FROM given, readers WHERE name = ANY (read))
